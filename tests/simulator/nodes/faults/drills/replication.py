"""Drills of replication links."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

from pyredis_cluster.errors import NodeUnreachable, OperatorError
from pyredis_cluster.node.execution.dispatch.replay import ReplayError

from ...machine.process import MEMORY_BYTES
from ...settings import Settings
from ...world import Node
from ..injection import Injection
from ..operations import shut_down
from .drill import (
    choose_key,
    choose_shard,
    configured,
    drill,
    find_line,
    require,
    require_not_logged,
    require_rejected,
    wait_for_recovery,
)


def has_fast_replicas(settings: Settings) -> bool:
    """Select the seeds for the drills that hold a link up for a fixed time."""
    return settings.replicas > 0 and not settings.is_slow


def require_partial_syncs(run: Injection, first_line: int) -> None:
    wait_for_recovery(run)
    if run.world.settings.directives["repl-backlog-size"] == "1mb":
        require_not_logged(run, first_line, "Full resync")


def count_replicas(run: Injection, primary: Node) -> int:
    """Count the nodes that follow a primary directly."""
    links = (node.data.replication.link for node in run.world.list_replicas())
    return sum(link is not None and link.port == primary.address.port for link in links)


@contextmanager
def disconnected(run: Injection, replica: Node) -> Iterator[None]:
    with run.world.stall_streams([replica], run.world.data_nodes):
        replica.call("CLIENT", "KILL", "TYPE", "master")
        yield


# Syncs


@drill(lambda settings: settings.replicas)
def reconnect(run: Injection) -> None:
    first_line = len(run.world.timeline.lines)
    choose_shard(run, size_min=2)[1].call("CLIENT", "KILL", "TYPE", "master")
    run.load.burst()
    require_partial_syncs(run, first_line)


@drill(lambda settings: has_fast_replicas(settings) and settings.persistence != "none", stops_nodes=True)
def restart_replica(run: Injection) -> None:
    first_line, (_, replica, *_) = len(run.world.timeline.lines), choose_shard(run, size_min=2)
    for _ in shut_down(run, replica):
        run.load.burst()
    if not run.world.settings.sentinel.has_read_only_configs:  # Otherwise it may return as a primary.
        require_partial_syncs(run, first_line)


@drill(lambda settings: has_fast_replicas(settings) and not settings.is_sync)
def enlarge_backlog(run: Injection) -> None:
    primary, replica, *_ = choose_shard(run, size_min=2)
    key = f"large-{choose_key(run, primary)}"
    with configured(primary, "repl-backlog-size", "2mb"):
        offset, first_line = primary.data.journal.offset, len(run.world.timeline.lines)
        require(run, lambda: replica.data.journal.offset >= offset, f"{replica} lags")
        with disconnected(run, replica):
            primary.call("SET", key, bytes(40_000))
            primary.call("DEL", key)
        wait_for_recovery(run)
        require_not_logged(run, first_line, f"{replica}  Full resync")


@drill(has_fast_replicas)
def fail_to_apply(run: Injection) -> None:
    """Let a replica stop at a transaction, as it does if it lacks a module. A full sync must repair it."""
    first_line, (primary, replica, *_) = len(run.world.timeline.lines), choose_shard(run, size_min=2)
    link, increment = replica.data.replication.link, ["INCR", choose_key(run, primary)]
    assert link is not None

    def fail_once(commands: object) -> NoReturn:
        del vars(link._stream)["_apply_transaction"]
        raise ReplayError("a module is missing")

    vars(link._stream)["_apply_transaction"] = fail_once
    with primary.connect() as connection, suppress(NodeUnreachable):  # In sync mode, the replies wait for the replica.
        connection.pipeline([increment, ["MULTI"], increment, increment, ["EXEC"]])
    require(run, lambda: find_line(run, first_line, f"{replica}  Full resync"), f"{replica} asks for no full sync")


# What clients see


@drill(lambda settings: settings.replicas or settings.has_aof)
def wait(run: Injection) -> None:
    settings, (primary, *_) = run.world.settings, choose_shard(run)
    replicas, timeout_ms = count_replicas(run, primary), 10 * settings.timeout_ms
    is_aof = settings.persistence in ("always", "everysec") and run.rng.random() < 0.5
    command, counts = ("WAITAOF", [1, replicas]) if is_aof else ("WAIT", [replicas])
    with primary.connect() as connection:
        connection.call("INCR", choose_key(run, primary))
        reply = connection.call(command, *counts, timeout_ms, timeout_ms=2 * timeout_ms)
    if reply != (counts if is_aof else replicas):
        raise OperatorError(f"{command} returns {reply}")


@drill(has_fast_replicas)
def demand_replicas(run: Injection) -> None:
    primary, replica, *_ = choose_shard(run, size_min=2)
    replicas, key = count_replicas(run, primary), choose_key(run, primary)
    with disconnected(run, replica):  # The primary keeps the old link for a while, and must not count it.
        run.world.scheduler.sleep(0.02)
    wait_for_recovery(run)
    with configured(primary, "min-replicas-to-write", replicas + 1):
        require_rejected(primary, "NOREPLICAS", "INCR", key)
        primary.call("GET", key)
    with configured(primary, "min-replicas-to-write", primary.call("WAIT", replicas, 500)):
        primary.call("INCR", key)


@drill(lambda settings: settings.directives["maxmemory"] and settings.directives["maxmemory-policy"] != "noeviction")
def evict(run: Injection) -> None:
    """Exceed `maxmemory` while a key has a TTL. The replicas and the files must lose that key too."""
    primary, *_ = choose_shard(run)
    key = f"volatile-{choose_key(run, primary)}"
    primary.call("SET", key, 1, "EX", 10**6)
    require(run, lambda: not primary.data.eviction.hold.is_active(), "an earlier step still holds eviction")
    primary.machine.used_memory_bytes = 2 << 30
    require(run, lambda: not primary.call("EXISTS", key), f"{key} is not evicted")
    primary.machine.used_memory_bytes = MEMORY_BYTES


@drill(has_fast_replicas)
def read_without_a_link(run: Injection) -> None:
    _, replica, *_ = choose_shard(run, size_min=2)
    with configured(replica, "replica-serve-stale-data", "no"):
        with disconnected(run, replica):
            require_rejected(replica, "MASTERDOWN", "KEYS", "drill:*")
        wait_for_recovery(run)
        replica.call("KEYS", "drill:*")
