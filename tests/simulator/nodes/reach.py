"""What a run has reached: the commands that had an effect on a primary, and the rare paths that the load aims at."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from pkgutil import resolve_name
from typing import Any

from pyredis_cluster.node.cluster.migration.job import JobState
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.execution.client import CLIENT_TRUSTED, Client
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.dispatch.dispatcher import Dispatcher
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.server.data_node import DataNode

from .edits import intercept
from .swarm.templates import NOT_GENERATED
from .timeline import Timeline, current_process
from .world import World

_CONTAINERS = frozenset({"exec", "eval", "evalsha", "fcall"})
"""Their effects are those of other commands."""


def _is_exporting(node: DataNode, *states: JobState) -> bool:
    return node.config.cluster_enabled and any(job.exporting and job.state in states for job in node.migrations.jobs())


def _is_leader(node: DataNode) -> bool:
    return node.config.cluster_enabled and bool(node.cluster.core.myself.owned)


WRITE_PATHS: dict[str, Callable[[DataNode, Client], object]] = {
    "write during a full sync": lambda node, _: node.replication.primary.full_sync,
    "write during an AOF rewrite": lambda node, _: node.append_only.rewriting.active,
    "write during a save": lambda node, _: node.persistence.child and not node.append_only.rewriting.active,
    "write to a half-migrated slot": lambda node, _: node.journal.open_slots.by_slot,
    "write through the gateway": lambda _, client: client.origin.backend,
    "blocked client served": lambda _, client: client.blocked,
}
"""Conditions that hold when a command has had an effect."""

CALL_PATHS: dict[str, tuple[str, Callable[..., object]]] = {
    "write in a migration's tail": ("cluster.migration.tail:JournalTail.pop", lambda _, tail: tail.size_bytes),
    "write during a migration's forked snapshot": (
        "cluster.migration.outgoing:OutgoingMigration._on_tail_data",
        lambda node, _: _is_exporting(node, JobState.SNAPSHOT),
    ),
    "transaction in a migration's tail": (
        "cluster.migration.tail:JournalTail.journal_entry",
        lambda _, tail, data, offset, database, args: args == [b"EXEC"] and tail.size_bytes,
    ),
    "write paused by a handoff": (
        "execution.blocking:Blocking._enter",
        lambda node, *args: args[-1].kind == "pause" and _is_exporting(node, JobState.PAUSED, JobState.HANDOFF),
    ),
    "blocked client released by a failover": (
        "execution.blocking:Blocking.complete",
        lambda node, _, client, reply: reply.startswith((b"-UNBLOCKED", b"-MOVED")) and not _is_leader(node),
    ),
    "blocked client redirected by a migration": (
        "execution.blocking:Blocking.complete",
        lambda node, _, client, reply: reply.startswith(b"-MOVED") and _is_leader(node),
    ),
    "active key expiry": ("storage.keyspace.database:Database.expire", lambda node, *_: not node.dispatcher.caller),
    "lazy key expiry": ("storage.keyspace.database:Database.expire", lambda node, *_: node.dispatcher.caller),
    "active field expiry": ("storage.types.hash.operations:_expire", lambda node, *_: not node.dispatcher.caller),
    "lazy field expiry": ("storage.types.hash.operations:_expire", lambda node, *_: node.dispatcher.caller),
    "key expired while loading": ("server.startup:Loader._journal_expired", lambda node, _, load: load.expired),
    "eviction": ("storage.keyspace.database:Database.reclaim", lambda _, *args: b"evicted" in args),
}
"""A function of node/, and a condition on the node and the positional arguments that holds before a call."""

LOG_PATHS = {
    "partial resync": "Successful partial resynchronization",
    "partial resync after a failover": "Master replication ID changed",
    "partial resync rejected": "Partial resynchronization not accepted",
    "torn AOF tail trimmed": "Truncating the AOF",
    "copy set aside": "Its data was saved in",
}
UNEQUAL_ELECTION = "election among replicas at different offsets"


def list_write_commands(server: DataNode) -> set[str]:
    """Return the names of the commands that the swarm must generate."""
    commands = [each for top in server.table.original.values() for each in (top, *top.subcommands.values())]
    return {each.name for each in commands if each.may_write and "pubsub" not in each.flags} - NOT_GENERATED.keys()


def list_unreached(reached: Counter[str]) -> list[str]:
    server = create_server(Config())
    assert isinstance(server, DataNode)
    return sorted(
        {*list_write_commands(server), *WRITE_PATHS, *CALL_PATHS, *LOG_PATHS, UNEQUAL_ELECTION} - reached.keys()
    )


class Reach:
    """Watches all nodes. It wraps functions of the product for good.

    Attributes:
        counts: By the name of a command or a path.
        writes: How many commands had an effect.
    """

    def __init__(self, world: World) -> None:
        self.counts = Counter[str]()
        self.writes = 0
        self._world = world
        world.timeline.watchers[self] = None
        intercept(Dispatcher, "call", self._on_command)
        for name, (function, condition) in CALL_PATHS.items():
            module, _, path = f"pyredis_cluster.node.{function}".partition(":")
            class_name, _, attribute = path.rpartition(".")
            intercept(resolve_name(f"{module}:{class_name}"), attribute, partial(self._count_call, name, condition))

    def on_change(self, timeline: Timeline) -> None:
        self.counts.update(name for name, text in LOG_PATHS.items() if text in timeline.lines[-1])
        if "Starting a failover election" in timeline.lines[-1] and self._has_unequal_replica():
            self.counts[UNEQUAL_ELECTION] += 1

    def _has_unequal_replica(self) -> bool:
        """Return whether the running node's primary has another replica, at another offset."""
        node, replicas = self._find_running_node(), [each.data for each in self._world.list_replicas()]
        return (
            node is not None
            and node.state.is_replica
            and any(
                other.cluster.core.myself.primary_id == node.cluster.core.myself.primary_id
                and other.journal.offset != node.journal.offset
                for other in replicas
            )
        )

    def _find_running_node(self) -> DataNode | None:
        machine = current_process(self._world.scheduler).machine
        server = next((node.server for node in self._world.nodes if node.machine is machine), None)
        return server if isinstance(server, DataNode) else None

    def _on_command(
        self, call: Callable[..., bytes], dispatcher: Dispatcher, client: Client, command: Command, args: list[bytes]
    ) -> bytes:
        keyspace = client.db.keyspace
        dirty, reply = keyspace.dirty, call(dispatcher, client, command, args)
        if keyspace.dirty != dirty and not client.flags & CLIENT_TRUSTED:  # That client replays what a primary has run.
            self._count_effect(client, command)
        return reply

    def _count_effect(self, client: Client, command: Command) -> None:
        self.counts[command.name] += 1
        if command.name not in _CONTAINERS and (node := self._find_running_node()):
            self.writes += 1
            for name, condition in WRITE_PATHS.items():
                if condition(node, client):
                    self.counts[name] += 1

    def _count_call(self, name: str, condition: Callable[..., object], call: Callable[..., Any], *args: Any) -> Any:
        if (node := self._find_running_node()) and condition(node, *args):
            self.counts[name] += 1
        return call(*args)
