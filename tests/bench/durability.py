"""Compare synchronous replication with asynchronous replication, and durable writes with those of the peers."""

import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product

from .closed_loop import Client, Group, Load, add_read_keys, compile_client
from .failover import time_until_write
from .servers import HOST, Programs, Samples, Server, form_shard, run_server, wait_for_replica

ASYNC, SYNC, REDIS_WAIT = CONTENDERS = ("async", "sync", "Redis with WAIT")
CLIENTS = 50
THROUGHPUT_TESTS = {
    f"{command}, pipelines of {depth}": [Group(command.encode(), CLIENTS, depth)]
    for command, depth in product(("SET", "GET"), (1, 16))
}
DURABLE_TESTS = {
    "One writer": [Group(b"SET", 1)],
    f"{CLIENTS} writers": [Group(b"SET", CLIENTS)],
    f"{CLIENTS} writers, pipelines of 16": [Group(b"SET", CLIENTS, 16)],
    "10 readers, beside 10 writers": [Group(b"GET", 10), Group(b"SET", 10)],
}
DURABLE = {"appendonly": "yes", "appendfsync": "always", "auto-aof-rewrite-percentage": "0"}
FAULTS = {
    "Primary killed": ("primary", signal.SIGKILL),
    "Primary frozen": ("primary", signal.SIGSTOP),
    "Replica killed": ("replica", signal.SIGKILL),
    "Replica frozen": ("replica", signal.SIGSTOP),
}

Results = dict[str, dict[str, list[Load]]]
"""The rounds of each contender, by the name of the test."""


def measure_throughput(ours: Sequence[str], redis: Sequence[str], rounds: int) -> Results:
    """Measure a primary with a replica, without persistence."""
    with ExitStack() as stack:
        shards = {mode: stack.enter_context(_run_shard(ours, mode)) for mode in (ASYNC, SYNC)}
        shards[REDIS_WAIT] = stack.enter_context(_run_peers(redis))
        return _take_turns(stack.enter_context(compile_client()), shards, THROUGHPUT_TESTS, {REDIS_WAIT}, rounds)


def measure_durable_writes(programs: Programs, ours: str, rounds: int) -> dict[str, Results]:
    """Return the results with `appendfsync always`, by the name of the topology and the disk."""
    results = {}
    with compile_client() as client:
        for has_replica, (disk, prefix) in product((True, False), {"this": [], "slow": client.slow_disk}.items()):
            with ExitStack() as stack:
                shards: dict[str, Sequence[Server]] = {}
                for name, program in programs.items():
                    command = [*prefix, *program]
                    if not has_replica:
                        shards[name] = [stack.enter_context(run_server(command, DURABLE))]
                    else:
                        shard = _run_shard(command, SYNC, DURABLE) if name == ours else _run_peers(command, DURABLE)
                        shards[name] = stack.enter_context(shard)
                waiting = shards.keys() - {ours} if has_replica else set()
                label = f"{'With a replica' if has_replica else 'Standalone'}, {disk} disk"
                results[label] = _take_turns(client, shards, DURABLE_TESTS, waiting, rounds)
    return results


def _take_turns(
    client: Client, shards: Mapping[str, Sequence[Server]], tests: Mapping[str, Sequence[Group]], waiting: set[str],
    rounds: int,
) -> Results:  # fmt: skip
    """Run each test on each shard's first server. The contenders in `waiting` get WAIT after their writes."""
    for primary, *_ in shards.values():
        add_read_keys(primary)
    results: Results = {label: {name: [] for name in shards} for label in tests}
    for (label, groups), _, (name, servers) in product(tests.items(), range(rounds), shards.items()):
        results[label][name].append(client.run(servers, groups, waits=name in waiting))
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
def _run_shard(program: Sequence[str], mode: str, more: Mapping[str, str] = {}) -> Iterator[tuple[Server, Server]]:
    """Yield a primary with all slots and its replica. A witness completes the cluster."""
    directives = {"cluster-enabled": "yes", "cluster-durability": mode, "repl-diskless-sync-delay": "0", **more}
    with ExitStack() as stack:
        primary, replica = (stack.enter_context(run_server(program, directives)) for _ in range(2))
        witness = stack.enter_context(run_server(program, directives | {"cluster-witness": "yes"}))
        form_shard(primary, replica, witness)
        yield primary, replica


@contextmanager
def _run_peers(program: Sequence[str], more: Mapping[str, str] = {}) -> Iterator[tuple[Server, Server]]:
    with (
        run_server(program, {"repl-diskless-sync-delay": "0", **more}) as primary,
        run_server(program, {"replicaof": f"{HOST} {primary.port}", **more}) as replica,
    ):
        wait_for_replica(primary, replica)
        yield primary, replica
