"""The changes that a plan consists of. Each can be interrupted, repeated, or run by two processes at once."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from .._util.terminal import counted
from ..admin import membership
from ..admin.catalog import change_catalog, set_entries
from ..admin.connections import in_parallel
from ..admin.durability import MODE, Durability
from ..admin.evictions import list_placement_losses
from ..admin.losses import Loss, LossRefused
from ..admin.persistence import list_departure_losses
from ..admin.plan import Move
from ..admin.topology import Topology
from ..diagnostics.slot_memory import require_capacity, slots_bytes
from ..errors import ClusterUnready, OperatorError
from ..resharding.migrate_slots import list_jobs
from ..resharding.reshard import Resharder, plan_goals
from .observe import Observation
from .state import ClusterState, Node

STEP_TIMEOUT_S = 7.0
"""How long a step waits for its effect. Meanwhile nothing else is repaired."""
SLOTS_PER_STEP = 1024

Changes = Mapping[str, str | None]
"""New values of catalog entries. None unsets an entry."""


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

    def list_losses(self, cluster: Observation, state: ClusterState, changes: Changes) -> Iterable[Loss]:
        """Return what the step would lose in an observed or predicted state, once the catalog has `changes`."""
        return ()


def _create_catalog(cluster: Observation) -> None:
    """Give a new cluster its ID."""
    members = cluster.topology.members.values()
    if not cluster.state.catalog_version and all(each.has_catalog for each in members):
        change_catalog(members, "CREATE", ())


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
        cluster.topology.primaries[0].connection.call("CONFIG", "SET", MODE, self.mode)


@dataclass(frozen=True)
class AssignSlots(Step):
    """Give the primaries of a new cluster their inclusive ranges, in order.

    Attributes:
        mode: What the first slots make the cluster's mode, in place of their node's `cluster-durability`.
    """

    ranges: tuple[tuple[Node, tuple[int, int]], ...]
    mode: Durability | None = None

    def describe(self) -> list[str]:
        return [f"assign slots {first}-{last} to {node}" for node, (first, last) in self.ranges]

    def predict(self, state: ClusterState) -> ClusterState:
        for node, (first, last) in self.ranges:
            state = state.changed([node], slots=tuple(range(first, last + 1)))
        return replace(state, is_sync=self.mode == "sync") if self.mode else state

    def run(self, cluster: Observation) -> None:
        if not cluster.state.owners:
            membership.prepare_founders([*cluster.nodes.values()])
            _create_catalog(cluster)
        for node, bounds in self.ranges:
            if self.mode:
                cluster.nodes[node.id].connection.call("CONFIG", "SET", MODE, self.mode)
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

    def list_losses(self, cluster: Observation, state: ClusterState, changes: Changes) -> Iterator[Loss]:
        for node, primary in self.pairs:
            yield from list_placement_losses(
                cluster.topology, cluster.nodes[node.id], primary=cluster.nodes.get(primary.id), changes=changes
            )
            yield from Remove(node).list_losses(cluster, state, changes)  # It also leaves its current shard.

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

    def list_losses(self, cluster: Observation, state: ClusterState, changes: Changes) -> Iterator[Loss]:
        if self.node.is_up:
            shard = (cluster.nodes[each.id] for each in state.shard_of(self.node) if each.is_up)
            yield from list_departure_losses(cluster.nodes[self.node.id], shard, changes)

    def run(self, cluster: Observation) -> None:
        if self.node.is_up and any(job.active for job in list_jobs(cluster.nodes[self.node.id].connection)):
            raise ClusterUnready(f"{self.node} is migrating slots")
        try:
            membership.forget_node(cluster.topology, self.node.id, will_rejoin=self.node.is_listed)
        except LossRefused as error:
            raise LossRefused(f"{error} Give that flag to `del-node {self.node.id}`.") from None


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

    def list_losses(self, cluster: Observation, state: ClusterState, changes: Changes) -> Iterator[Loss]:
        for target_id in dict.fromkeys(move.target for move in self.moves):
            yield from list_placement_losses(cluster.topology, cluster.nodes[target_id], changes=changes)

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
        source = cluster.nodes[move.source]
        seeds = [source.address, *(each.address for each in cluster.topology.members.values())]
        goals = plan_goals([move], cluster.topology)

        def require_connection(_: object) -> None:
            """Stop the resharder, which would reconnect, if a new desired state has fenced this run off."""
            try:
                source.connection.call("PING")
            except OperatorError as error:
                raise ClusterUnready(str(error)) from None

        Resharder(seeds, source.connection.access, goals, require_connection, self.max_bytes_per_s).run()
