"""Start, pin, measure and stop the servers under test."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import psutil

from ..admin.connections import Access, NodeLink
from ..admin.plan import Address
from ..admin.topology import parse_info
from ..admin.waiting import wait_for
from ..errors import LaunchError, OperatorError
from ..local import processes
from ..local.ports import BUS_PORT_OFFSET, require_free_ports
from ..local.processes import ProcessHandle
from .interrupts import INTERRUPTS

HOST = "127.0.0.1"
START_TIMEOUT_S = 20.0
CALL_TIMEOUT_MS = 120_000.0
READY_INTERVAL_S = 0.002
LOG_NAME = "log"
OURS, REDIS = "pyredis-node", "redis-server"
PORT_ATTEMPTS_MAX = 100
SETTLE_TIMEOUT_S = 3.0
SETTLE_INTERVAL_S = 0.01
SETTLED_CPU_NS = 500_000
"""A server that uses no more CPU than this per interval is idle, and has freed the previous test's data."""

_LOG_TAIL_LINES = 12


@dataclass(frozen=True, slots=True)
class Cores:
    """The cores for the servers and for the clients. They overlap only on a single-core machine."""

    server: frozenset[int]
    clients: frozenset[int]

    @classmethod
    def choose(cls) -> Cores:
        """Give the last available core to the servers and the others to the clients."""
        usable = sorted(os.sched_getaffinity(0))
        return cls(frozenset(usable[-1:]), frozenset(usable[:-1] or usable))


@contextmanager
def pinned(cores: frozenset[int]) -> Iterator[None]:
    """Restrict this process, and any that it starts, to `cores` inside the block."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@dataclass(frozen=True, slots=True)
class Programs:
    """The programs to run. Directives are appended to the `node` and `server` command lines."""

    node: tuple[str, ...]
    server: tuple[str, ...]
    benchmark: str
    cli: str

    def servers(self) -> list[tuple[str, tuple[str, ...]]]:
        """Return the name and command line of each server, pyredis-node first."""
        return [(OURS, self.node), (REDIS, self.server)]


@dataclass(frozen=True, slots=True)
class CpuTime:
    """CPU time: a precise total, and its coarse split into user and system time."""

    total_ns: int
    user_s: float
    system_s: float

    def since(self, before: CpuTime) -> CpuTime:
        """Return the difference from an earlier reading."""
        return CpuTime(
            self.total_ns - before.total_ns,
            self.user_s - before.user_s,
            self.system_s - before.system_s,
        )

    @property
    def user_share(self) -> float:
        """The fraction of user time, or 1 if the interval was shorter than a clock tick."""
        total_s = self.user_s + self.system_s
        return self.user_s / total_s if total_s else 1.0


class Running(Protocol):
    """Anything with a process ID."""

    @property
    def pid(self) -> int: ...


def cpu_time(handles: Iterable[Running]) -> CpuTime:
    """Return the CPU time of all threads of some processes, or raise OperatorError if one has exited.

    The total comes from /proc/PID/task/*/schedstat, because psutil's clock ticks are too coarse for a one-second run.
    """
    total_ns, user_s, system_s = 0, 0.0, 0.0
    for handle in handles:
        try:
            for task in Path(f"/proc/{handle.pid}/task").iterdir():
                total_ns += int((task / "schedstat").read_text().split()[0])
            times = psutil.Process(handle.pid).cpu_times()
        except (OSError, psutil.Error) as error:
            raise OperatorError(f"cannot read the CPU time of process {handle.pid}: {error}") from error
        user_s += times.user
        system_s += times.system
    return CpuTime(total_ns, user_s, system_s)


def peak_rss_bytes(pid: int) -> int:
    """Return a process's peak RSS, which psutil does not offer, or 0 if it has exited."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return 0
    return next((int(line.split()[1]) * 1024 for line in lines if line.startswith("VmHWM:")), 0)


@dataclass(frozen=True, slots=True)
class BenchServer:
    """A server or cluster under test. `link` connects to the first primary."""

    name: str
    primaries: tuple[ProcessHandle, ...]
    link: NodeLink
    replicas: tuple[ProcessHandle, ...] = ()

    @property
    def port(self) -> int:
        return self.link.address.port

    @property
    def pid(self) -> int:
        return self.primaries[0].pid

    def rss_bytes(self) -> int:
        """Return the RSS of the first process."""
        return psutil.Process(self.pid).memory_info().rss

    def settle(self) -> None:
        """Wait until the processes are idle, for at most SETTLE_TIMEOUT_S."""
        everything = self.primaries + self.replicas
        idle_ns = SETTLED_CPU_NS * len(everything)
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        before = cpu_time(everything)
        while time.monotonic() < deadline:
            time.sleep(SETTLE_INTERVAL_S)
            now = cpu_time(everything)
            if now.since(before).total_ns <= idle_ns:
                return
            before = now

    def info(self, section: str) -> dict[str, str]:
        """Return the fields of an INFO section."""
        return parse_info(self.link.text("INFO", section))


def free_port() -> int:
    """Return a port that is free together with its bus port, or raise LaunchError."""
    for _ in range(PORT_ATTEMPTS_MAX):
        with socket.socket() as probe:
            probe.bind((HOST, 0))
            port: int = probe.getsockname()[1]
        if port + BUS_PORT_OFFSET <= 65535:
            try:
                require_free_ports(HOST, port)
            except LaunchError:
                continue
            return port
    raise LaunchError(f"no free port was found in {PORT_ATTEMPTS_MAX} attempts")


def directives(port: int, directory: Path, clustered: bool, settings: Mapping[str, str]) -> list[str]:
    """Return the command-line directives for either server, with persistence off by default."""
    given = {"port": str(port), "bind": HOST, "dir": str(directory), "save": "", "appendonly": "no"}
    given |= {"cluster-enabled": "yes"} if clustered else {}
    return [word for name, value in (given | dict(settings)).items() for word in (f"--{name}", value)]


@dataclass(frozen=True, slots=True)
class Launch:
    """The parameters for starting a server."""

    name: str
    program: Sequence[str]
    directory: Path
    cores: frozenset[int]
    clustered: bool = False
    settings: Mapping[str, str] = field(default_factory=dict)


@contextmanager
def running(launch: Launch) -> Iterator[BenchServer]:
    """Yield a ready server on a free port, and stop it afterwards. In cluster mode it owns all slots."""
    with spawned(launch) as server:
        wait_until_ready(server, launch.directory)
        if launch.clustered:
            server.link.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            wait_for(lambda: _not_ok(server.link), START_TIMEOUT_S)
        yield server


@contextmanager
def spawned(launch: Launch) -> Iterator[BenchServer]:
    """Yield a server without waiting for it to be ready, and stop it afterwards."""
    launch.directory.mkdir(parents=True, exist_ok=True)
    port = free_port()
    command = [*launch.program, *directives(port, launch.directory, launch.clustered, launch.settings)]
    try:
        with pinned(launch.cores):
            process = INTERRUPTS.start(command, launch.directory / LOG_NAME)
    except OSError as error:
        raise LaunchError(f"cannot run {launch.program[0]}: {error.strerror}") from error
    link = NodeLink(Address(HOST, port), Access(timeout_ms=CALL_TIMEOUT_MS))
    try:
        yield BenchServer(launch.name, (process,), link)
    finally:
        link.close()
        INTERRUPTS.stop(process)


def wait_until_ready(server: BenchServer, directory: Path, timeout_s: float = START_TIMEOUT_S) -> None:
    """Wait until a server has loaded its data and answers PING, or raise LaunchError."""
    deadline = time.monotonic() + timeout_s
    while (problem := _unanswered(server, directory)) is not None:
        if time.monotonic() > deadline:
            raise LaunchError(f"{server.name} did not start: {problem}")
        time.sleep(READY_INTERVAL_S)


def _unanswered(server: BenchServer, directory: Path) -> str | None:
    if not processes.is_alive(server.primaries[0]):
        tail = processes.log_tail(directory / LOG_NAME, _LOG_TAIL_LINES)
        raise LaunchError(f"{server.name} exited during start-up:\n{tail}")
    try:
        server.link.call("PING")
    except OperatorError as error:
        return str(error)
    return None


def _not_ok(link: NodeLink) -> str | None:
    return None if "cluster_state:ok" in link.text("CLUSTER", "INFO") else "cluster_state is not ok"
