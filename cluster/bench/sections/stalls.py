"""Measure the worst latency of a PING, sent every millisecond, during an expensive operation.

One thread sends and reads on both connections, so that the client never waits for anything but the server.
"""

from __future__ import annotations

import itertools
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice

from pyredis_cluster.client.protocol.resp import encode_command

from ...errors import OperatorError
from ..measure import Repeats
from ..results import Figure, Section
from ..servers import HOST, OURS, BenchServer
from ..site import Scale, Site
from .operations import SETTINGS, populate

CADENCE_S = 0.001
REPLY_TIMEOUT_S = 120.0
RECEIVE_BYTES = 1 << 20
SCHEDSTAT_BYTES = 128
REPLY_KEPT_BYTES = 8192
OBSERVED_AFTER_S = 1.0
"""PINGs continue this long after the reply, while the server frees memory in the background."""

QUESTION_INTERVAL_S = 0.05
IDLE_S = 2.0
STORM_S = 1.0
"""The interval in which all keys of the expiry storm expire."""

FILLS_MAX = 6
"""If keys expire before loading finishes, they are loaded again with more than twice the delay."""

FILL_MARGIN_S = 1.0
FILL_BATCH = 500
WRITES_S = 5.0
WRITES_PER_PING = 16
STALL_MAX_MS = 5.0
"""The target for the server's CPU time while one PING waits."""

KEYS_RATIO_MAX = 3.0
MARK = b"the end of it"
NOTES = (
    "The worst latency of a PING sent every millisecond during each operation and its cleanup, and the most CPU "
    "time that the server's main thread used during one PING. The second figure excludes noise from other "
    "processes. Standalone servers, not pinned, so that a forked child can use another core."
)

Command = list[bytes]


class Busy:
    """The connection that sends the expensive commands."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._waiting = False
        self.reply = b""
        """The last REPLY_KEPT_BYTES of the replies since the last `send`."""

    def send(self, *commands: Command) -> None:
        """Send commands without waiting for their replies."""
        self.reply = b""
        self._waiting = True
        self._sock.setblocking(True)
        self._sock.sendall(b"".join(map(encode_command, commands)) + encode_command([b"ECHO", MARK]))
        self._sock.setblocking(False)

    def answered(self) -> bool:
        """Read without blocking, and return whether all replies have arrived."""
        if self._waiting:
            try:
                data = self._sock.recv(RECEIVE_BYTES)
            except BlockingIOError:
                return False
            if not data:
                raise OperatorError("the connection beside the PINGs was closed")
            self.reply = (self.reply + data)[-REPLY_KEPT_BYTES:]
            self._waiting = not self.reply.endswith(MARK + b"\r\n")
        return not self._waiting


@contextmanager
def _connected(server: BenchServer) -> Iterator[socket.socket]:
    with socket.create_connection((HOST, server.port), REPLY_TIMEOUT_S) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield sock


Condition = Callable[[Busy], bool]


@dataclass(frozen=True, slots=True)
class Stall:
    """The longest PING latency, and the most CPU time that the server's main thread used during one PING."""

    wait_ms: float
    work_ms: float


class _MainThreadCpu:
    """The CPU time of a process's main thread. The kernel updates it on each tick and whenever the thread sleeps."""

    def __init__(self, pid: int) -> None:
        self._file = open(f"/proc/{pid}/task/{pid}/schedstat", "rb", buffering=0)  # noqa: SIM115

    def __enter__(self) -> _MainThreadCpu:
        return self

    def __exit__(self, *error: object) -> None:
        self._file.close()

    def ns(self) -> int:
        return int(os.pread(self._file.fileno(), SCHEDSTAT_BYTES, 0).split()[0])


def ping_while(server: BenchServer, should_continue: Condition, *commands: Command) -> Stall:
    """Send `commands` on a second connection, send PINGs while `should_continue` holds, and return the worst stall."""
    request = encode_command([b"PING"])
    server.settle()
    try:
        with _connected(server) as pings, _connected(server) as command_socket, _MainThreadCpu(server.pid) as work:
            busy = Busy(command_socket)
            pings.sendall(request)
            pings.recv(RECEIVE_BYTES)
            busy.send(*commands)
            worst_s, worst_ns = 0.0, 0
            while should_continue(busy):
                worked_ns, sent = work.ns(), time.perf_counter()
                pings.sendall(request)
                if not pings.recv(RECEIVE_BYTES):
                    raise OperatorError(f"{server.name} closed the connection of the PINGs")
                now = time.perf_counter()
                worst_s, worst_ns = max(worst_s, now - sent), max(worst_ns, work.ns() - worked_ns)
                time.sleep(max(0.0, CADENCE_S - (now - sent)))
            return Stall(worst_s * 1000, worst_ns / 1e6)
    except OSError as error:
        raise OperatorError(f"{server.name} did not answer a PING: {error}") from error


def seconds(duration_s: float) -> Condition:
    """Continue for a fixed time."""
    ends: float | None = None

    def should_continue(busy: Busy) -> bool:
        nonlocal ends
        busy.answered()
        now = time.perf_counter()
        ends = ends or now + duration_s
        return now < ends

    return should_continue


def until_answered(observed_after_s: float | None = None) -> Condition:
    """Continue until shortly after the commands have been answered."""
    ends = float("inf")

    def should_continue(busy: Busy) -> bool:
        nonlocal ends
        now = time.perf_counter()
        if ends == float("inf") and busy.answered():
            ends = now + (OBSERVED_AFTER_S if observed_after_s is None else observed_after_s)
        return now < ends

    return should_continue


def until_says(question: Command, answer: bytes) -> Condition:
    """Continue until the reply to `question`, which is polled, contains `answer`."""
    ask_at = 0.0
    asked = False
    gives_up_at = time.perf_counter() + REPLY_TIMEOUT_S

    def should_continue(busy: Busy) -> bool:
        nonlocal ask_at, asked
        if not busy.answered():
            return True
        if asked and answer in busy.reply:
            return False
        now = time.perf_counter()
        if now > gives_up_at:
            raise OperatorError(f"{question[0].decode()} did not say {answer.decode()} in time")
        if now >= ask_at:
            ask_at, asked = now + QUESTION_INTERVAL_S, True
            busy.send(question)
        return True

    return should_continue


def writing(duration_s: float) -> Condition:
    """Continue for a fixed time, and write new hashes along with each PING."""
    numbers = itertools.count()
    should_continue = seconds(duration_s)

    def write_and_check(busy: Busy) -> bool:
        if busy.answered():
            busy.send(*([b"HSET", b"new:%d" % number, b"field", b"x"] for number in islice(numbers, WRITES_PER_PING)))
        return should_continue(busy)

    return write_and_check


def _fill_set(server: BenchServer, keys: int) -> None:
    server.link.pipeline(
        [b"SADD", b"set", *(b"element:%012d" % number for number in range(first, first + FILL_BATCH))]
        for first in range(0, keys, FILL_BATCH)
    )


def _storm(server: BenchServer, keys: int) -> Stall:
    fill_s = 0.0
    for _ in range(FILLS_MAX):
        fill_s = 2 * fill_s + FILL_MARGIN_S
        began = time.time()
        _fill_for_storm(server, keys, began + fill_s)
        left_s = began + fill_s - time.time()
        if left_s > 0:
            time.sleep(left_s)
            return ping_while(server, until_says([b"DBSIZE"], b":0\r\n"))
        fill_s -= left_s
    raise OperatorError(f"{server.name} took {fill_s:.0f} s to be filled: the keys have expired meanwhile")


def _fill_for_storm(server: BenchServer, keys: int, dies_at_s: float) -> None:
    """Write keys whose expiry times are spread over STORM_S, starting at `dies_at_s`."""
    step_ms = STORM_S * 1000 / keys
    server.link.pipeline(
        [b"SET", b"key:%d" % number, b"x", b"PXAT", b"%d" % (dies_at_s * 1000 + number * step_ms)]
        for number in range(keys)
    )


def _populated(should_continue: Callable[[], Condition], *commands: Command) -> Callable[[BenchServer, int], Stall]:
    def measure(server: BenchServer, keys: int) -> Stall:
        populate(server, keys)
        return ping_while(server, should_continue(), *commands)

    return measure


def _with_set(*commands: Command) -> Callable[[BenchServer, int], Stall]:
    def measure(server: BenchServer, keys: int) -> Stall:
        _fill_set(server, keys)
        return ping_while(server, until_answered(), *commands)

    return measure


@dataclass(frozen=True, slots=True)
class Case:
    """An operation to measure. `measure(server, keys)` gets an empty server."""

    what: str
    measure: Callable[[BenchServer, int], Stall]
    many: bool = False
    """Whether it uses `Scale.keys_many` instead of `Scale.keys`."""

    ours_max_ms: float | None = STALL_MAX_MS
    ratio_max: float | None = None


CASES = (
    Case("nothing", lambda server, keys: ping_while(server, seconds(IDLE_S)), ours_max_ms=None),
    Case("FLUSHALL of {keys} keys", _populated(until_answered, [b"FLUSHALL"])),
    Case("DEL of a set of {keys}", _with_set([b"DEL", b"set"])),
    Case("UNLINK of a set of {keys}", _with_set([b"UNLINK", b"set"])),
    Case("SET over a set of {keys}", _with_set([b"SET", b"set", b"x"])),
    Case("RENAME over a set of {keys}", _with_set([b"SET", b"other", b"x"], [b"RENAME", b"other", b"set"])),
    Case("{keys} keys expire within a second", _storm),
    Case(
        "KEYS * on {keys} keys", _populated(until_answered, [b"KEYS", b"*"]), ours_max_ms=None, ratio_max=KEYS_RATIO_MAX
    ),
    Case(
        "BGSAVE of {keys} keys",
        _populated(lambda: until_says([b"INFO", b"persistence"], b"rdb_bgsave_in_progress:0"), [b"BGSAVE"]),
        ours_max_ms=None,
    ),
    Case("writes of new hashes, with {keys} keys loaded", _populated(lambda: writing(WRITES_S)), many=True),
)


def measure_stalls(site: Site, scale: Scale, repeats: Repeats) -> Section:
    section = Section("stalls", "Stalls", NOTES)
    cases = [(case, scale.keys_many if case.many else scale.keys) for case in CASES]
    pause = Figure("longest pause of the garbage collector, over all of that", "ms", ours_max=STALL_MAX_MS)
    waits, works = [], []
    for case, keys in cases:
        what = case.what.format(keys=f"{keys:,}")
        waits.append(Figure(f"worst PING: {what}", "ms", ratio_max=case.ratio_max))
        works.append(Figure(f"server's work meanwhile: {what}", "ms", ours_max=case.ours_max_ms))
    section.figures = [*(figure for pair in zip(waits, works, strict=True) for figure in pair), pause]
    for repeat in range(repeats.count):
        for (case, keys), wait, work in zip(cases, waits, works, strict=True):
            for name, _ in site.programs.servers():
                if not repeats.should_repeat(repeat):
                    return section
                site.report(f"{wait.what}: {name}")
                with site.server(name, settings=SETTINGS, anywhere=True) as server:
                    stall = case.measure(server, keys)
                    paused_ms = int(server.info("memory").get("gc_pause_max_usec", "0")) / 1000
                ours = name == OURS
                for figure, value in ((wait, stall.wait_ms), (work, stall.work_ms)):
                    (figure.ours if ours else figure.redis).append(value)
                found = pause.ours if ours else pause.redis
                found[:] = [max(paused_ms, *found)] if found else [paused_ms]
    return section
