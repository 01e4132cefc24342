"""Drills of replication links and of planned failovers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.errors import NodeUnreachable, OperatorError
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.node.execution.dispatch.replay import ReplayError

from ...datagrams import drop_kinds
from ...machine.process import MEMORY_BYTES
from ...settings import Settings
from ...truth.contents import LOCAL_PREFIX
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


def _has_fast_replicas(settings: Settings) -> bool:
    """Select the seeds for the drills that hold a link up for a fixed time."""
    return settings.replicas > 0 and not settings.is_slow


def _has_fast_elections(settings: Settings) -> bool:
    return settings.is_cluster and _has_fast_replicas(settings)


def _require_partial_syncs(run: Injection, first_line: int) -> None:
    wait_for_recovery(run)
    if run.world.settings.directives["repl-backlog-size"] == "1mb":
        require_not_logged(run, first_line, "Full resync")


def _count_replicas(run: Injection, primary: Node) -> int:
    """Count the nodes that follow a primary directly."""
    links = (node.data.replication.link for node in run.world.list_replicas())
    return sum(link is not None and link.port == primary.address.port for link in links)


@contextmanager
def _disconnected(run: Injection, replica: Node) -> Iterator[None]:
    with run.world.stall_streams([replica], run.world.data_nodes):
        replica.call("CLIENT", "KILL", "TYPE", "master")
        yield


# Failovers


@drill(lambda settings: settings.replicas and settings.topology != "standalone")
def fail_over(run: Injection) -> None:
    world, first_line = run.world, len(run.world.timeline.lines)
    primary, *replicas = choose_shard(run, size_min=2)
    if world.sentinels:
        run.hit_one(world.sentinels).call("SENTINEL", "FAILOVER", SERVICE_NAME)
    else:
        run.hit_one(replicas).call("CLUSTER", "FAILOVER")
    require(run, lambda: primary.data.state.is_replica, f"{primary} stays the primary")
    _require_partial_syncs(run, first_line)


@drill(_has_fast_elections, stops_nodes=True)
def hand_over_at_shutdown(run: Injection) -> None:
    primary, *_ = choose_shard(run, size_min=2)
    for _ in shut_down(run, primary, "FAILOVER"):
        if not primary.data.state.is_replica:
            raise OperatorError(f"{primary} has exited as the primary")


@drill(lambda settings: _has_fast_elections(settings) and not settings.is_sync)
def take_over(run: Injection) -> None:
    primary, replica, *_ = choose_shard(run, size_min=2)
    run.truth.rules.on_forced(replica)
    replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    require(run, lambda: primary.data.state.is_replica, f"{primary} stays the primary")


@drill(_has_fast_elections)
def cancel_cluster_failover(run: Injection) -> None:
    """Keep a replica from winning, and give it other orders. The primary must resume its writes at once."""
    primary, replica, *_ = choose_shard(run, size_min=2)
    with run.world.network.filter_datagrams(drop_kinds([Kind.AUTH_ACK])):
        replica.call("CLUSTER", "FAILOVER")
        require(run, lambda: primary.core.election.pause.is_active, f"{primary} does not pause")
        run.world.scheduler.sleep(0.05)
        replica.call("CLUSTER", "REPLICATE", primary.core.myself.id)
    primary.call("INCR", choose_key(run, primary))


@drill(lambda settings: settings.topology == "standalone" and _has_fast_replicas(settings))
def abort_failover(run: Injection) -> None:
    """Run FAILOVER to a replica that cannot catch up."""
    primary, replica, *_ = choose_shard(run, size_min=2)
    command, key = ("FAILOVER", "TO", *replica.client_endpoint), choose_key(run, primary)
    primary.call("WAIT", _count_replicas(run, primary), 500)
    with run.world.stall_streams([replica], [primary]):
        primary.call("INCR", key)
        primary.call(*command)
        require_rejected(primary, "already in progress", *command)
        run.sleep_up_to(0.2)
        primary.call("FAILOVER", "ABORT")
        primary.call(*command, "TIMEOUT", 50)
        primary.call("INCR", key)


# Syncs


@drill(lambda settings: settings.replicas)
def reconnect(run: Injection) -> None:
    first_line = len(run.world.timeline.lines)
    choose_shard(run, size_min=2)[1].call("CLIENT", "KILL", "TYPE", "master")
    run.load.burst()
    _require_partial_syncs(run, first_line)


@drill(lambda settings: _has_fast_replicas(settings) and settings.persistence != "none", stops_nodes=True)
def restart_replica(run: Injection) -> None:
    first_line, (_, replica, *_) = len(run.world.timeline.lines), choose_shard(run, size_min=2)
    for _ in shut_down(run, replica):
        run.load.burst()
    if not run.world.settings.sentinel.has_read_only_configs:  # Otherwise it may return as a primary.
        _require_partial_syncs(run, first_line)


@drill(lambda settings: _has_fast_replicas(settings) and not settings.is_sync)
def enlarge_backlog(run: Injection) -> None:
    primary, replica, *_ = choose_shard(run, size_min=2)
    key = f"large-{choose_key(run, primary)}"
    with configured(primary, "repl-backlog-size", "2mb"):
        offset, first_line = primary.data.journal.offset, len(run.world.timeline.lines)
        require(run, lambda: replica.data.journal.offset >= offset, f"{replica} lags")
        with _disconnected(run, replica):
            primary.call("SET", key, bytes(40_000))
            primary.call("DEL", key)
        wait_for_recovery(run)
        require_not_logged(run, first_line, f"{replica}  Full resync")


@drill(_has_fast_replicas)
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
    replicas, timeout_ms = _count_replicas(run, primary), 10 * settings.timeout_ms
    is_aof = settings.persistence in ("always", "everysec") and run.rng.random() < 0.5
    command, counts = ("WAITAOF", [1, replicas]) if is_aof else ("WAIT", [replicas])
    with primary.connect() as connection:
        connection.call("INCR", choose_key(run, primary))
        reply = connection.call(command, *counts, timeout_ms, timeout_ms=2 * timeout_ms)
    if reply != (counts if is_aof else replicas):
        raise OperatorError(f"{command} returns {reply}")


@drill(_has_fast_replicas)
def demand_replicas(run: Injection) -> None:
    primary, replica, *_ = choose_shard(run, size_min=2)
    replicas, key = _count_replicas(run, primary), choose_key(run, primary)
    with _disconnected(run, replica):  # The primary keeps the old link for a while, and must not count it.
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
    primary.machine.used_memory_bytes = 2 << 30
    require(run, lambda: not primary.call("EXISTS", key), f"{key} is not evicted")
    primary.machine.used_memory_bytes = MEMORY_BYTES


@drill(_has_fast_replicas)
def read_without_a_link(run: Injection) -> None:
    _, replica, *_ = choose_shard(run, size_min=2)
    with configured(replica, "replica-serve-stale-data", "no"):
        with _disconnected(run, replica):
            require_rejected(replica, "MASTERDOWN", "KEYS", "drill:*")
        wait_for_recovery(run)
        replica.call("KEYS", "drill:*")


@drill(lambda settings: settings.topology == "standalone" and _has_fast_replicas(settings), stops_nodes=True)
def write_to_replica(run: Injection) -> None:
    """Only the replica can expire its own keys, and a restart discards them."""
    *_, replica = choose_shard(run, size_min=2)
    lasting, brief = LOCAL_PREFIX + b"lasting", LOCAL_PREFIX + b"brief"
    with configured(replica, "replica-read-only", "no"):
        replica.call("SET", lasting, 1, "EX", 10**6)
        replica.call("SET", brief, 1, "PX", 150)
        require(run, lambda: replica.data.keyspace.databases[0].get_raw(brief) is None, f"{brief!r} stays")
        if not (replica.call("EXISTS", lasting) or run.load.wipes_databases):
            raise OperatorError(f"{lasting!r} has expired early")
    for _ in shut_down(run, replica):
        run.load.burst()
