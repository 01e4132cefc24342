"""Operations that nothing disturbs, and that must therefore work, however slow the machines are.

Beside other faults, an operation may fail. So only a drill notices one that can never succeed, or a fixed timeout that
is too short. Every run ends with some.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.chaos.workloads import tag_slot
from pyredis_cluster.errors import NodeRefused, OperatorError

from ..checks import find_unrecovered
from ..settings import Settings
from ..world import Node
from .injection import Injection, fault
from .operations import move_keys, plan_move, run_reshard

DRILLS_PER_FAULT = 4


class _Drill(NamedTuple):
    """An operation that raises OperatorError unless it has its effect."""

    name: str
    perform: Callable[[Injection], None]
    applies: Callable[[Settings], object]


_DRILLS: list[_Drill] = []


def _drill(applies: Callable[[Settings], object]) -> Callable[[Callable[[Injection], None]], None]:
    return lambda perform: _DRILLS.append(_Drill(perform.__name__.replace("_", "-"), perform, applies))


@fault(1, is_planned=True, runs_alone=True)
def drills(run: Injection) -> None:
    world, label = run.world, run.label
    usable = [each for each in _DRILLS if each.applies(world.settings)]
    for drill in run.rng.sample(usable, min(DRILLS_PER_FAULT, len(usable))):
        run.label, first_line = f"{label}: {drill.name}", len(world.timeline.lines)
        with world.requiring_progress(f"the drill {drill.name}"):
            drill.perform(run)
            world.wait_until("unavailable", lambda: find_unrecovered(world))
            _require_not_logged(run, first_line, "as failing", "+sdown", "MASTER timeout", "Disconnecting timedout")


def _require(run: Injection, condition: Callable[[], object], problem: str) -> None:
    run.load.burst()
    run.world.wait_until("stalled", lambda: None if condition() else f"{run.label}: {problem}", 0.005)


def _find_line(run: Injection, first_line: int, *texts: str) -> str | None:
    return next((line for line in run.world.timeline.lines[first_line:] if any(text in line for text in texts)), None)


def _require_not_logged(run: Injection, first_line: int, *texts: str) -> None:
    if line := _find_line(run, first_line, *texts):
        raise OperatorError(f"it has caused {line.strip()!r}")


def _list_shards(run: Injection, *, size_min: int = 1) -> list[list[Node]]:
    """Return the shards that have slots."""
    shards = [each for each in run.world.list_shards() if len(each) >= size_min]
    return [each for each in shards if not run.world.settings.is_cluster or each[0].core.myself.owned]


# Replication


def _require_partial_syncs(run: Injection, first_line: int) -> None:
    run.world.wait_until("unavailable", lambda: find_unrecovered(run.world))
    if run.world.settings.directives["repl-backlog-size"] == "1mb":
        _require_not_logged(run, first_line, "Full resync")


@_drill(lambda settings: settings.replicas and settings.topology != "standalone")
def fail_over(run: Injection) -> None:
    world, first_line = run.world, len(run.world.timeline.lines)
    for primary, *replicas in run.rng.sample(shards := _list_shards(run, size_min=2), min(1, len(shards))):
        if world.sentinels:
            run.hit_one(world.sentinels).call("SENTINEL", "FAILOVER", SERVICE_NAME)
        else:
            run.hit_one(replicas).call("CLUSTER", "FAILOVER")
        _require(run, lambda: primary.data.state.is_replica, f"{primary} stays the primary")  # noqa: B023
        _require_partial_syncs(run, first_line)


@_drill(lambda settings: settings.replicas)
def reconnect(run: Injection) -> None:
    first_line = len(run.world.timeline.lines)
    for replica in run.world.list_replicas()[:1]:
        run.hit(replica)
        replica.call("CLIENT", "KILL", "TYPE", "master")
        run.load.burst()
        _require_partial_syncs(run, first_line)


@_drill(lambda settings: settings.replicas or settings.has_aof)
def wait(run: Injection) -> None:
    settings = run.world.settings
    primary, *_ = run.rng.choice(_list_shards(run))
    run.hit(primary)
    replicas, timeout_ms = len(primary.data.replication.primary.links), 10 * settings.timeout_ms
    is_aof = settings.persistence in ("always", "everysec") and run.rng.random() < 0.5
    command, counts = ("WAITAOF", [1, replicas]) if is_aof else ("WAIT", [replicas])
    tags = [tag for tag in run.load.tags if not settings.is_cluster or primary.data.cluster.owns_all([tag_slot(tag)])]
    with primary.connect() as connection:
        for tag in tags[:1]:
            connection.call("INCR", f"drill:{{{tag}}}")
        reply = connection.call(command, *counts, timeout_ms, timeout_ms=2 * timeout_ms)
    if reply != (counts if is_aof else replicas):
        raise OperatorError(f"{command} returns {reply}")


# Files


@_drill(lambda settings: settings.persistence != "none")
def save(run: Injection) -> None:
    """Rewrite the AOF, or get a snapshot: by a save point if there is one that comes soon."""
    world, settings = run.world, run.world.settings
    if run.load.wipes_databases:  # FLUSHALL kills the child.
        return
    node = run.hit_one([primary for primary, *_ in _list_shards(run)])
    first_line = len(world.timeline.lines)
    with suppress(NodeRefused):  # One may be under way.
        if settings.has_aof:
            node.call("BGREWRITEAOF")
        elif settings.directives["save"] != "1 1" or not node.data.persistence.changes:
            node.call("BGSAVE")
    text = f"{node}  Background {'AOF rewrite finished' if settings.has_aof else 'saving terminated with'} success"
    _require(run, lambda: _find_line(run, first_line, text), f"{node} does not save")


# Slots and the catalog


def _move(run: Injection, start: Callable[[Node, Node, int], object]) -> None:
    """Move a slot, unless a client ends that with a flush. An empty primary may lack the replicas to be a target."""
    if not run.load.wipes_databases and len(shards := _list_shards(run)) > 1:
        source, target, slot = plan_move(run, [primary for primary, *_ in shards])
        first_line = len(run.world.timeline.lines)
        run.load.swarm.hammer(slot)
        start(source, target, slot)
        _require(
            run,
            lambda: target.data.cluster.owns_all([slot]) or _find_line(run, first_line, "the database was flushed"),
            f"{target} does not get slot {slot}",
        )


@_drill(lambda settings: settings.shards > 1)
def migrate_slots(run: Injection) -> None:
    def start(source: Node, target: Node, slot: int) -> None:
        if run.rng.random() < 0.3:
            target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
        else:
            source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)

    _move(run, start)


@_drill(lambda settings: settings.shards > 1)
def reshard(run: Injection) -> None:
    _move(run, lambda _, target, slot: run_reshard(run, target, slot))


@_drill(lambda settings: settings.shards > 1 and not settings.is_sync)
def migrate_keys(run: Injection) -> None:
    _move(run, lambda *move: move_keys(run, *move))


@_drill(lambda settings: settings.is_cluster)
def change_catalog(run: Injection) -> None:
    run.hit_one(run.world.data_nodes).call(
        "CATALOG", "SET", "latency-monitor-threshold", run.rng.randrange(10**6, 10**7)
    )
