"""The reactor on real sockets: pipelines, fragments, garbage, blocked clients and fairness."""

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from statistics import median
from time import perf_counter_ns, sleep
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.host.clock import Clock
from pyredis_cluster.node.networking.reactor import (
    DRAIN_TARGET_NS,
    EVENTS_PER_POLL_MIN,
    LINGER_MS,
    STALL_NS,
    YIELD_INTERVAL_MAX_NS,
    YIELD_INTERVAL_NS,
    Reactor,
)
from pyredis_cluster.node.persistence.rdb.load import FileLoad
from pyredis_cluster.node.storage.codecs.errors import LoadError, RdbFormatError

from tests.support.processes import wait_until

Processes = Any

TIMEOUT_S = 60.0
WORK_NS = DRAIN_TARGET_NS // 4


def connect(port: int) -> socket.socket:
    sock = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S)
    sock.settimeout(TIMEOUT_S)
    return sock


def receive(sock: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        chunk = sock.recv(size - len(data))
        if not chunk:
            break
        data += chunk
    return data


def test_pipeline_larger_than_a_batch_is_answered_in_order(processes: Processes) -> None:
    node = processes.node()
    count = 5000
    with Connection("127.0.0.1", node.port) as link:
        replies = link.pipeline([("SET", f"k{i}", i) for i in range(count)] + [("GET", f"k{i}") for i in range(count)])
    assert replies == [b"OK"] * count + [b"%d" % i for i in range(count)]


def test_every_command_of_a_pipeline_runs_once_while_the_slices_grow(processes: Processes) -> None:
    node = processes.node(enable_debug_command="yes")
    with Connection("127.0.0.1", node.port) as link:
        # A slow command shrinks the connection's batch size, which then doubles again.
        link.pipeline([("DEBUG", "SLEEP", "0.02"), ("PING",)])
        for count in (2, 3, 7, 50, 51, 64, 100):
            before = int(link.call("GET", "n") or 0)
            assert link.pipeline([("INCR", "n")] * count) == [*range(before + 1, before + count + 1)]


def test_value_of_many_megabytes_comes_back_whole(processes: Processes) -> None:
    node = processes.node()
    value = bytes(range(256)) * 40_000
    with Connection("127.0.0.1", node.port) as link:
        assert link.call("SET", "k", value) == b"OK"
        assert link.call("GET", "k") == value


def test_commands_pipelined_after_a_blocked_one_run_after_it(processes: Processes) -> None:
    node = processes.node()
    with connect(node.port) as sock:
        sock.sendall(encode_command([b"BLPOP", b"q", b"0"]) + encode_command([b"SET", b"after", b"1"]))
        assert node.call("GET", "after") is None
        assert node.call("RPUSH", "q", "x") == 1
        expected = b"*2\r\n$1\r\nq\r\n$1\r\nx\r\n+OK\r\n"
        assert receive(sock, len(expected)) == expected
    assert node.call("GET", "after") == b"1"


def test_protocol_error_replies_to_earlier_commands_and_closes(processes: Processes) -> None:
    node = processes.node()
    with connect(node.port) as sock:
        sock.sendall(b"PING\r\n*1\r\n:5\r\n")
        assert receive(sock, 1000) == b"+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"


@pytest.fixture(scope="module")
def fuzzed(module_processes: Processes) -> Any:
    return module_processes.node()


fragments = st.lists(
    st.one_of(
        st.binary(min_size=1, max_size=60),
        st.lists(st.binary(max_size=12), min_size=1, max_size=4).map(encode_command),
        st.sampled_from([b"*3\r\n", b"$5\r\n", b"*-1\r\n", b"$-1\r\n", b"*99999999\r\n", b"\r\n", b"GET ", b'"']),
        st.lists(
            st.sampled_from([b"SET", b"GET", b"LPUSH", b"ZADD", b"HSET", b"a", b"1", b"-1", b"inf", b"MULTI", b"EXEC"]),
            min_size=1, max_size=5,
        ).map(encode_command),
    ),
    min_size=1, max_size=8,
)  # fmt: skip


@settings(max_examples=150, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(parts=fragments)
def test_any_bytes_give_replies_or_a_close_and_no_traceback(fuzzed: Any, parts: list[bytes]) -> None:
    with connect(fuzzed.port) as sock:
        with suppress(OSError):
            for part in parts:
                sock.sendall(part)
            sock.shutdown(socket.SHUT_WR)
        with suppress(ConnectionError):
            while sock.recv(65536):
                pass
    assert fuzzed.call("PING") == b"PONG"
    assert "Traceback" not in fuzzed.log()


class Spinning:
    """A slow handler that always has input. It appends to `trace` on each call."""

    def __init__(self, trace: list[str]) -> None:
        self.trace = trace

    def on_readable(self) -> None:
        ends_ns = perf_counter_ns() + WORK_NS
        while perf_counter_ns() < ends_ns:
            pass
        self.trace.append("work")

    def on_writable(self) -> None:
        raise AssertionError

    def on_fault(self) -> None:
        raise AssertionError


@contextmanager
def busy_reactor(trace: list[str]) -> Iterator[Reactor]:
    """A reactor whose sockets are always ready."""
    reactor = Reactor(Clock())
    pairs = [socket.socketpair() for _ in range(64)]
    for ours, theirs in pairs:
        ours.setblocking(False)
        theirs.send(b"x")
        reactor.add(ours.fileno(), Spinning(trace))
    yield reactor
    for pair in pairs:
        for sock in pair:
            sock.close()


def longest_work(trace: list[str], other: str) -> int:
    """Return the longest recent run of work between two `other` marks."""
    return max(map(len, "".join(mark[0] for mark in trace[-1000:]).split(other)))


async def test_urgent_work_runs_between_few_busy_connections() -> None:
    """However many sockets are ready, the batch shrinks until it fits the time target."""
    trace: list[str] = []
    enough = trio.Event()

    def urgent() -> None:
        trace.append("urgent")
        if trace.count("work") > 1000:
            enough.set()

    with busy_reactor(trace) as reactor:
        reactor.urgent = urgent
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reactor.run)
            await enough.wait()
            nursery.cancel_scope.cancel()
    # If the process is preempted during `urgent`, the reactor waits as long again. So one long run proves nothing.
    runs = "".join(mark[0] for mark in trace[-400:]).split("u")
    assert median(map(len, runs)) <= 2 * EVENTS_PER_POLL_MIN


async def test_task_waiting_on_socket_is_not_starved_by_busy_connections() -> None:
    trace: list[str] = []
    ours, theirs = socket.socketpair()
    theirs.send(b"x")
    with busy_reactor(trace) as reactor, ours, theirs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reactor.run)
            while trace.count("work") < 1500:
                await trio.lowlevel.wait_readable(ours)
                trace.append("other")
            nursery.cancel_scope.cancel()
    # Trio may run the reactor once more in the iteration in which it finds the socket ready.
    assert longest_work(trace, "o") <= 2 * (YIELD_INTERVAL_MAX_NS // WORK_NS + 4 * EVENTS_PER_POLL_MIN)


async def test_a_wake_makes_the_reactor_yield_only_once() -> None:
    """A task that waited without `Reactor.wait` once made every later iteration pass through Trio twice."""
    trace: list[str] = []
    event = trio.Event()
    with busy_reactor(trace) as reactor:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(event.wait)
            await trio.testing.wait_all_tasks_blocked()
            reactor.wake(event)
            nursery.start_soon(reactor.run)
            while len(trace) < 200:
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
    assert not reactor._must_yield


def test_reactor_does_not_linger_while_loading(make_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Loading yields after each step. A reactor that lingered there made it four times as slow."""
    server = make_node().server
    seen = []

    def steps(load: FileLoad) -> Iterator[int]:
        seen.append(server.reactor.linger_ms)
        yield 0
        raise RdbFormatError("no more", 0)

    monkeypatch.setattr(FileLoad, "steps", steps)
    server.loader._set_loading(server.loader._file_load())
    with pytest.raises(LoadError):
        trio.run(server.loader.load)
    assert [*seen, server.reactor.linger_ms] == [0, LINGER_MS]


async def test_task_with_due_deadline_runs_sooner() -> None:
    trace: list[str] = []
    with busy_reactor(trace) as reactor:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reactor.run)
            while trace.count("work") < 1500:
                await trio.sleep(YIELD_INTERVAL_NS / 2e9)
                trace.append("other")
            nursery.cancel_scope.cancel()
    assert trace.count("other") > 2 * trace.count("work") * WORK_NS // YIELD_INTERVAL_MAX_NS


def test_primary_with_a_connected_replica_exits_cleanly(processes: Processes) -> None:
    processes.forks_nodes = False  # The exit status is checked.
    primary = processes.node()
    replica = processes.node(replicaof=f"127.0.0.1 {primary.port}")
    wait_until(lambda: replica.info("replication")["master_link_status"] == "up", "the replica is in sync")
    primary.process.terminate()
    assert primary.process.wait(TIMEOUT_S) == 0, primary.log()
    assert "Traceback" not in primary.log()


@pytest.mark.parametrize("is_holding", [False, True])
def test_output_that_a_hook_schedules_joins_the_running_flush(is_holding: bool) -> None:
    reactor, first, second, barrier = Reactor(Clock()), Mock(), Mock(), Mock()
    reactor.commit_barrier = reactor.flush_all if is_holding else None
    reactor.before_send.append(lambda: reactor.schedule(second))
    reactor.before_commit.append(barrier)
    with closing(reactor._poller):
        reactor.schedule(first)
    assert (barrier.call_count, first.flush.call_count, second.flush.call_count) == (1, 1, 1)


def test_event_that_a_nested_iteration_has_handled_is_ignored() -> None:
    reactor, handler = Reactor(Clock()), Mock()
    with closing(reactor._poller), closing(reactor._resume_queue):
        reactor.continue_later(handler)
        reactor.serve_others(lambda _: False)
        reactor._resume_queue.on_readable()
    assert handler.on_time_slice.call_count == 1


def test_fence_runs_between_a_nested_iteration_and_the_next_replies() -> None:
    """`update_clock` skips the fence during a busy script, so it must run again however soon the script ends."""
    reactor, steps = Reactor(Clock()), []

    def run_script() -> None:
        sleep(STALL_NS / 1e9)
        reactor.serve_others(lambda _: True)
        steps.clear()
        reactor.schedule(script)

    script = Mock(on_time_slice=run_script, flush=lambda: steps.append("reply"))
    reactor.update_clock = lambda: (reactor.clock.update(), steps.append("fence"))
    with closing(reactor._poller), closing(reactor._resume_queue):
        for _ in range(3):
            reactor.continue_later(script)
            reactor._iterate()
            assert steps == ["fence", "reply"]
