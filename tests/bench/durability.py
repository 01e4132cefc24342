"""Compare synchronous replication with asynchronous replication, and with Redis's WAIT."""

import select
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from random import Random
from statistics import quantiles

from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.errors import OperatorError

from .failover import time_until_write
from .servers import HOST, Samples, Server, form_shard, run_server, wait_for_replica

ASYNC, SYNC, REDIS_WAIT = CONTENDERS = ("async", "sync", "Redis with WAIT")
CLIENTS = 50
DEPTHS = (1, 16)
KEYS = 10_000
VALUE = b"v" * 100
ROUND_S = 1.0
FAULTS = {
    "Primary killed": ("primary", signal.SIGKILL),
    "Primary frozen": ("primary", signal.SIGSTOP),
    "Replica killed": ("replica", signal.SIGKILL),
    "Replica frozen": ("replica", signal.SIGSTOP),
}


@dataclass(frozen=True, slots=True)
class Load:
    """The result of one round. The latencies are those of a whole pipeline."""

    commands_per_s: float
    p50_ms: float
    p99_ms: float


def measure_throughput(ours: Sequence[str], redis: Sequence[str], rounds: int) -> dict[str, dict[str, list[Load]]]:
    """Return the rounds of each contender, by the name of the test."""
    results: dict[str, dict[str, list[Load]]] = {}
    with ExitStack() as stack:
        primaries = {mode: stack.enter_context(_run_shard(ours, mode))[0] for mode in (ASYNC, SYNC)}
        primaries[REDIS_WAIT] = stack.enter_context(_run_redis(redis))
        for primary in primaries.values():
            for number in range(KEYS):
                primary.link.call("SET", _key(number), VALUE)
        for command in (b"SET", b"GET"):
            for depth in DEPTHS:
                loads = results[f"{command.decode()}, pipelines of {depth}"] = {name: [] for name in primaries}
                for _ in range(rounds):
                    for name, primary in primaries.items():
                        waits = name == REDIS_WAIT and command == b"SET"
                        loads[name].append(_run_load(primary.port, command, depth, waits=waits))
    return results


def measure_pauses(ours: Sequence[str], rounds: int) -> dict[str, Samples]:
    """Return the seconds from each fault until a write is acknowledged again."""
    results: dict[str, Samples] = {label: {ASYNC: [], SYNC: []} for label in FAULTS}
    for label, (victim, number) in FAULTS.items():
        for _ in range(rounds):
            for mode, samples in results[label].items():
                with _run_shard(ours, mode) as (primary, replica):
                    primary.link.call(
                        "SET", "k", "before"
                    )  # In sync mode, this takes a read lease, which a successor must wait out.
                    failing, remaining = (primary, replica) if victim == "primary" else (replica, primary)
                    samples.append(time_until_write(failing, number, remaining))
    return results


@contextmanager
def _run_shard(program: Sequence[str], mode: str) -> Iterator[tuple[Server, Server]]:
    """Yield a primary with all slots and its replica. A witness completes the cluster."""
    directives = {"cluster-enabled": "yes", "cluster-durability": mode, "repl-diskless-sync-delay": "0"}
    with ExitStack() as stack:
        primary, replica = (stack.enter_context(run_server(program, directives)) for _ in range(2))
        witness = stack.enter_context(run_server(program, directives | {"cluster-witness": "yes"}))
        form_shard(primary, replica, witness)
        yield primary, replica


@contextmanager
def _run_redis(program: Sequence[str]) -> Iterator[Server]:
    with (
        run_server(program, {"repl-diskless-sync-delay": "0"}) as primary,
        run_server(program, {"replicaof": f"{HOST} {primary.port}"}) as replica,
    ):
        wait_for_replica(primary, replica)
        yield primary


def _key(number: int) -> bytes:
    return b"key:%05d" % number


def _run_load(port: int, command: bytes, depth: int, *, waits: bool) -> Load:
    """Keep one pipeline in flight on each connection for ROUND_S. With `waits`, each ends with WAIT."""
    rng = Random(0)
    arguments, reply = ([VALUE], b"+OK\r\n") if command == b"SET" else ([], b"$%d\r\n%b\r\n" % (len(VALUE), VALUE))
    last, expected = ([[b"WAIT", b"1", b"0"]], reply * depth + b":1\r\n") if waits else ([], reply * depth)
    requests = [
        encode_commands([*([command, _key(rng.randrange(KEYS)), *arguments] for _ in range(depth)), *last])
        for _ in range(KEYS // depth)
    ]
    latencies_s: list[float] = []
    with ExitStack() as stack, select.epoll() as epoll:
        sockets = [stack.enter_context(socket.create_connection((HOST, port))) for _ in range(CLIENTS)]
        start_s = now_s = time.perf_counter()
        in_flight = {sock.fileno(): (sock, start_s, b"") for sock in sockets}
        for sock in sockets:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            epoll.register(sock, select.EPOLLIN)
            sock.sendall(requests[0])
        while now_s - start_s < ROUND_S:
            for fd, _ in epoll.poll(ROUND_S):
                sock, sent_s, received = in_flight[fd]
                chunk = sock.recv(1 << 16)
                received += chunk
                if received == expected:
                    latencies_s.append((now_s := time.perf_counter()) - sent_s)
                    sock.sendall(requests[len(latencies_s) % len(requests)])
                    sent_s, received = now_s, b""
                elif not chunk or not expected.startswith(received):
                    raise OperatorError(f"unexpected reply to {command.decode()}: {received[:100]!r}")
                in_flight[fd] = sock, sent_s, received
            now_s = time.perf_counter()
    percentiles = quantiles(latencies_s, n=100)
    return Load(len(latencies_s) * depth / (now_s - start_s), percentiles[49] * 1000, percentiles[98] * 1000)
