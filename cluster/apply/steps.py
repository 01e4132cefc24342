"""The changes that a plan consists of. Each can be interrupted, repeated, or run by two processes at once."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from pyredis_cluster.node.cluster.catalog.model import USERS

from .._util.terminal import counted
from ..admin import membership
from ..admin.acl import DEFAULT_USER
from ..admin.catalog import change_catalog, read_catalog, set_entries
from ..admin.connections import in_parallel
from ..admin.durability import Durability
from ..admin.plan import Move
from ..admin.topology import Topology
from ..diagnostics.slot_memory import require_capacity, slots_bytes
from ..errors import ClusterUnready, NodeRefused, OperatorError, PlanError
from ..resharding.migrate_slots import list_jobs
from ..resharding.reshard import Resharder, plan_goals
from .observe import Observation
from .spec import Revision
from .state import ClusterState, Node, Receipt, fingerprint

STEP_TIMEOUT_S = 7.0
"""How long a step waits for its effect. Meanwhile nothing else is repaired."""
SLOTS_PER_STEP = 1024


class FileRejected(PlanError):
    """The cluster cannot take a file's users or settings. Nothing was changed."""


class Step(ABC):
    @abstractmethod
    def describe(self) -> list[str]:
        """Return a line for each change, in the imperative."""

    @abstractmethod
    def predict(self, state: ClusterState) -> ClusterState:
        """Return the state once the step has taken effect."""

    @abstractmethod
    def run(self, cluster: Observation) -> None:
        """Make the change. Raise PlanError if that is impossible, or another OperatorError if a retry may succeed."""


def _create_catalog(cluster: Observation) -> None:
    if not cluster.state.owners and not cluster.state.catalog:
        change_catalog(cluster.topology.members.values(), "CREATE", ())


@dataclass(frozen=True)
class ApplyFile(Step):
    """Give the catalog the entries of a file, and withdraw those that only the previous file had."""

    revision: Revision
    entries: Mapping[str, str] = field(repr=False, hash=False)
    dropped: tuple[str, ...]

    def describe(self) -> list[str]:
        changes = (("set", self.entries), ("unset", self.dropped))
        return [f"{verb} {', '.join(names)}" for verb, names in changes if names] or ["record this file in the catalog"]

    def predict(self, state: ClusterState) -> ClusterState:
        catalog = {**state.catalog, **self.entries}
        return replace(state, catalog=catalog | self._confirm(catalog))

    def run(self, cluster: Observation) -> None:
        _create_catalog(cluster)
        members = cluster.topology.members.values()
        pending = Receipt(*self.revision, (*self.entries, *self.dropped)).to_entry()
        entries = {**({USERS: ""} if USERS in self.dropped else {}), **self.entries, **pending}
        # No user may disable itself. So `default` first creates the operator's user, who then does the rest.
        if is_partial := cluster.is_anonymous and f"user {cluster.user} " in entries.get(USERS, ""):
            entries[USERS] = re.sub(rf"(?m)^user {DEFAULT_USER} .*", "", entries[USERS])
        try:
            set_entries(members, entries)
        except NodeRefused as error:
            if error.message.startswith(("ERR", "NOPERM")) and " may " not in error.message:
                raise FileRejected(self._name_key(error.message)) from None
            raise
        cluster.fence_other_files()
        if settings := [name for name in self.dropped if name != USERS]:
            change_catalog(members, "UNSET", settings)
        if not is_partial and (catalog := read_catalog(members)).items() >= pending.items():
            set_entries(members, self._confirm(catalog))

    def _confirm(self, catalog: Mapping[str, str]) -> dict[str, str]:
        return Receipt(*self.revision, tuple(self.entries), fingerprint(catalog, self.entries)).to_entry()

    def _name_key(self, message: str) -> str:
        """Reword a node's error, which refers to users by their line numbers."""
        names = [line.split()[1] for line in self.entries.get(USERS, "").splitlines()]
        text = message.removeprefix("ERR ").partition("WARNING")[0].strip()
        return "the file was rejected: " + re.sub(r"users:(\d+):", lambda at: f"users.{names[int(at[1]) - 1]}:", text)


@dataclass(frozen=True)
class SetEntries(Step):
    entries: Mapping[str, str] = field(hash=False)

    def describe(self) -> list[str]:
        return [f"set {name} to {value}" for name, value in self.entries.items()]

    def predict(self, state: ClusterState) -> ClusterState:
        return replace(state, catalog={**state.catalog, **self.entries})

    def run(self, cluster: Observation) -> None:
        _create_catalog(cluster)
        set_entries(cluster.topology.members.values(), self.entries)


@dataclass(frozen=True)
class SetDurability(Step):
    mode: Durability

    def describe(self) -> list[str]:
        return [f"switch to {self.mode} mode"]

    def predict(self, state: ClusterState) -> ClusterState:
        return replace(state, is_sync=self.mode == "sync")

    def run(self, cluster: Observation) -> None:
        cluster.topology.primaries[0].connection.call("CONFIG", "SET", "cluster-durability", self.mode)


@dataclass(frozen=True)
class AssignSlots(Step):
    """Give the primaries of a new cluster their inclusive ranges, in order."""

    ranges: tuple[tuple[Node, tuple[int, int]], ...]

    def describe(self) -> list[str]:
        return [f"assign slots {first}-{last} to {node}" for node, (first, last) in self.ranges]

    def predict(self, state: ClusterState) -> ClusterState:
        for node, (first, last) in self.ranges:
            state = state.changed([node], slots=tuple(range(first, last + 1)))
        return state

    def run(self, cluster: Observation) -> None:
        if not cluster.state.owners:
            membership.prepare_founders([*cluster.nodes.values()])
        for node, bounds in self.ranges:
            cluster.nodes[node.id].connection.call("CLUSTER", "ADDSLOTSRANGE", *bounds)


@dataclass(frozen=True)
class Join(Step):
    nodes: tuple[Node, ...]

    def describe(self) -> list[str]:
        return [f"add {node}" for node in self.nodes]

    def predict(self, state: ClusterState) -> ClusterState:
        return state.changed(self.nodes, is_member=True)

    def run(self, cluster: Observation) -> None:
        prepared, errors = [], []
        for node in (cluster.nodes[each.id] for each in self.nodes):
            try:
                membership.prepare_node(cluster.topology, node)
                prepared.append(node)
            except OperatorError as error:
                errors.append(error)
        membership.invite(cluster.topology, prepared, STEP_TIMEOUT_S)
        if errors:
            raise errors[0]


@dataclass(frozen=True)
class Replicate(Step):
    """Make the first node of each pair a replica of the second."""

    pairs: tuple[tuple[Node, Node], ...]

    def describe(self) -> list[str]:
        return [f"make {node} a replica of {primary}" for node, primary in self.pairs]

    def predict(self, state: ClusterState) -> ClusterState:
        for node, primary in self.pairs:
            followers = (each for each in state.nodes if each.primary_id == node.id)
            state = state.changed([node, *followers], primary_id=primary.id)
        return state

    def run(self, cluster: Observation) -> None:
        primary_ids = {cluster.nodes[node.id].connection: primary.id for node, primary in self.pairs}
        in_parallel(lambda each: each.call("CLUSTER", "REPLICATE", primary_ids[each]), [*primary_ids])


@dataclass(frozen=True)
class Promote(Step):
    node: Node

    def describe(self) -> list[str]:
        return [f"promote {self.node}"]

    def predict(self, state: ClusterState) -> ClusterState:
        shard = state.shard_of(self.node)
        state = state.changed(shard, primary_id=self.node.id, slots=())
        return state.changed([self.node], primary_id=None, slots=shard[0].slots)

    def run(self, cluster: Observation) -> None:
        membership.promote(cluster.nodes[self.node.id], None, STEP_TIMEOUT_S)


@dataclass(frozen=True)
class Remove(Step):
    """Remove a member that no shard needs. If it is listed, it then joins again as a spare."""

    node: Node

    def describe(self) -> list[str]:
        if not self.node.is_up:
            return [f"remove the failed member {self.node.id[:8]}, which was at {self.node}"]
        return [f"reset the surplus replica {self.node}" if self.node.is_listed else f"remove {self.node}"]

    def predict(self, state: ClusterState) -> ClusterState:
        if self.node.is_listed:
            return state.changed([self.node], is_member=False, primary_id=None)
        return replace(state, nodes=tuple(each for each in state.nodes if each.id != self.node.id))

    def run(self, cluster: Observation) -> None:
        if self.node.is_up and any(job.active for job in list_jobs(cluster.nodes[self.node.id].connection)):
            raise ClusterUnready(f"{self.node} is migrating slots")
        membership.forget_node(cluster.topology, self.node.id, will_rejoin=self.node.is_listed)


@dataclass(frozen=True)
class MoveSlots(Step):
    """All remaining moves. A run makes only a part of them, so that repairs and new files need not wait."""

    moves: tuple[Move, ...] = field(repr=False)
    names: Mapping[str, str] = field(compare=False)
    max_bytes_per_s: int = 0

    def describe(self) -> list[str]:
        return [
            f"move {counted(len(move.slots), 'slot')} from {self.names[move.source]} to {self.names[move.target]}"
            for move in self.moves
        ]

    def predict(self, state: ClusterState) -> ClusterState:
        for move in self.moves:
            for node in [each for each in state.nodes if each.id in (move.source, move.target)]:
                state = state.changed([node], slots=tuple(sorted({*node.slots} ^ {*move.slots})))
        return state

    def require_capacity(self, topology: Topology) -> None:
        """Raise PlanError if the keys would not fit on the targets that are members already."""
        members = topology.members
        moves = [each for each in self.moves if each.target in members and members[each.target].memory_use]
        sizes = [(move, slots_bytes(members[topology.owners[move.slots[0]]], move.slots)) for move in moves]
        require_capacity(topology, sizes)

    def first_part(self) -> MoveSlots:
        move = max(self.moves, key=lambda each: each.slots[-1])
        return replace(self, moves=(replace(move, slots=move.slots[-SLOTS_PER_STEP:]),))

    def run(self, cluster: Observation) -> None:
        self.require_capacity(cluster.topology)
        [move] = self.first_part().moves
        source, target = cluster.nodes[move.source], cluster.nodes[move.target]
        if not target.myself.ranges:
            membership.copy_functions(source.connection, target.connection)
        seeds = [source.address, *(each.address for each in cluster.topology.members.values())]
        goals = plan_goals([move], cluster.topology)

        def require_connection(_: object) -> None:
            """Stop the resharder, which would reconnect, if a newer file has fenced this run off."""
            try:
                source.connection.call("PING")
            except OperatorError as error:
                raise ClusterUnready(str(error)) from None

        Resharder(seeds, source.connection.access, goals, require_connection, self.max_bytes_per_s).run()
