"""The data that `status` prints as a table or as JSON."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.findings.reports import find_write_rejection

from .._util.terminal import counted
from ..admin.durability import Durability, describe_replica_shortage
from ..admin.topology import Member, MemoryUse, Topology, UnreachableNode
from .bus_status import BusStatus, gather_bus
from .hot_keys import HotKey

HOT_SLOTS_SHOWN = 5

# The states of an unreachable node: marked as failed by the cluster, or not yet.
FAILED, NO_ANSWER = "failed", "no answer"


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One node. `lag_bytes` is how far it is behind its primary. Unknown values are None."""

    node_id: str
    address: str
    role: str
    state: str
    pid: int | None
    replication_offset: int | None
    lag_bytes: int | None
    keys: int | None
    memory_bytes: int | None
    ops_per_s: int | None
    clients: int | None
    memory_use: MemoryUse | None = None

    @property
    def is_responding(self) -> bool:
        return self.state not in (FAILED, NO_ANSWER)


@dataclass(frozen=True, slots=True)
class SyncStatus:
    """A shard in sync mode, as its primary reports it. `members` are the IDs in the in-sync set, the leader first."""

    members: tuple[str, ...]
    min_replicas: int
    commit_lag_bytes: int
    commit_lag_ms: int


@dataclass(frozen=True, slots=True)
class ShardStatus:
    """A primary, which may be unreachable, with its replicas and slots."""

    primary: NodeStatus
    replicas: tuple[NodeStatus, ...]
    ranges: tuple[tuple[int, int], ...]
    migrating: dict[int, str]
    importing: dict[int, str]
    sync: SyncStatus | None = None

    @property
    def slot_count(self) -> int:
        return sum(last - first + 1 for first, last in self.ranges)


@dataclass(frozen=True, slots=True)
class HotSlot:
    """A slot whose commands used much CPU time. Requires `cluster-slot-stats-enabled`."""

    slot: int
    address: str
    cpu_us: int


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The status of a cluster.

    Attributes:
        state: "ok", "degraded" (all slots are served, but a node is unhealthy) or "fail".
        reasons: Why slots are not served, or reject writes.
        slow_commands: The number of the applications' commands in each node's slow log, by address.
    """

    state: str
    slots_covered: int
    epoch: int
    shards: tuple[ShardStatus, ...]
    bus: BusStatus | None = None
    reasons: tuple[str, ...] = ()
    hot_slots: tuple[HotSlot, ...] = ()
    slow_commands: dict[str, int] = field(default_factory=dict)
    hot_keys: tuple[HotKey, ...] = ()
    durability: Durability = "async"
    is_standalone: bool = False

    def to_json(self) -> dict[str, Any]:
        """Return the status as dicts and lists."""
        return asdict(self)


def gather_status(
    topology: Topology, hot_keys: tuple[HotKey, ...] = (), slow_commands: dict[str, int] | None = None
) -> ClusterStatus:
    """Summarize a topology."""
    shards = [_member_shard(topology, primary) for primary in topology.primaries + topology.witnesses]
    known = {*topology.members, *(node_id for node_id, node in topology.unreachable.items() if node.view.is_primary)}
    shards += [
        _absent_shard(topology, unreachable_node)
        for unreachable_node in topology.unreachable.values()
        if unreachable_node.view.is_primary or unreachable_node.view.primary_id not in known
    ]
    nodes = [node for shard in shards for node in (shard.primary, *shard.replicas)]
    serving = all(
        member.state_ok and not member.lacks_leadership for member in topology.primaries if member.myself.slot_count
    )
    covered = sum(1 for owner in topology.owners.values() if owner in topology.members)
    if covered < SLOT_COUNT or not serving:
        state = "fail"
    elif all(node.state == "ok" for node in nodes):
        state = "ok"
    else:
        state = "degraded"
    epochs = [member.current_epoch for member in topology.members.values()]
    bus = None if topology.is_standalone else gather_bus(topology.members.values())
    reasons = tuple(_reasons(topology, shards)) if state == "fail" and not topology.is_standalone else ()
    for primary in topology.primaries:
        if primary.myself.slot_count and (rejection := find_write_rejection(str(primary.address), primary.info)):
            reasons += (str(rejection),)
    return ClusterStatus(
        state,
        covered,
        max(epochs, default=0),
        tuple(shards),
        bus,
        reasons,
        tuple(sorted(_hot_slots(topology), key=lambda found: -found.cpu_us)[:HOT_SLOTS_SHOWN]),
        slow_commands or {},
        hot_keys,
        "sync" if topology.is_sync else "async",
        topology.is_standalone,
    )


def _hot_slots(topology: Topology) -> Iterator[HotSlot]:
    for primary in topology.primaries:
        for part in filter(None, primary.info.get("cluster_hot_slots", "").split(",")):
            slot, cpu_us = map(int, part.split("="))
            yield HotSlot(slot, str(primary.address), cpu_us)


def _reasons(topology: Topology, shards: Sequence[ShardStatus]) -> Iterator[str]:
    """Explain an outage: which nodes and slots are affected, and why no replica has taken over."""
    for shard in shards:
        if shard.ranges and not shard.primary.is_responding:
            yield f"{shard.primary.address} is unreachable and owns {counted(shard.slot_count, 'slot')}"
    for primary in topology.primaries:
        if primary.myself.slot_count and primary.lacks_leadership:
            yield f"{primary.address} is not the leader of its shard: run `check` for the remedy"
    unowned = SLOT_COUNT - len(topology.owners)
    if unowned:
        yield f"{counted(unowned, 'slot')} without an owner: run `fix` to assign them"
    answering, silent = len(topology.members), len(topology.unreachable)
    if silent and answering <= silent:
        yield f"{answering} of {answering + silent} nodes are reachable: a failover needs a majority"


def _member_shard(topology: Topology, primary: Member) -> ShardStatus:
    offset = primary.replication_offset
    replicas = [_member_status(replica, offset) for replica in topology.replicas_of(primary.node_id)]
    replicas += _absent_replicas(topology, primary.node_id)
    view = primary.myself
    return ShardStatus(
        _member_status(primary, None),
        tuple(replicas),
        view.ranges,
        dict(view.migrating),
        dict(view.importing),
        _sync_status(primary),
    )


def _absent_replicas(topology: Topology, primary_id: str) -> list[NodeStatus]:
    return [_absent_status(node) for node in topology.unreachable.values() if node.view.primary_id == primary_id]


def _sync_status(primary: Member) -> SyncStatus | None:
    if not primary.is_sync or primary.myself.is_witness:
        return None
    lag_bytes, lag_ms = (int(primary.info[f"cluster_commit_lag_{unit}"]) for unit in ("bytes", "ms"))
    return SyncStatus(tuple(primary.sync_members), primary.min_sync_replicas, lag_bytes, lag_ms)


def _absent_shard(topology: Topology, unreachable_node: UnreachableNode) -> ShardStatus:
    view = unreachable_node.view
    replicas = [_member_status(replica, None) for replica in topology.replicas_of(view.node_id)]
    replicas += _absent_replicas(topology, view.node_id)
    # Slots that another node has taken over are listed under that node only.
    still_owns = bool(view.ranges) and topology.owners.get(view.ranges[0][0]) == view.node_id
    return ShardStatus(
        _absent_status(unreachable_node),
        tuple(replicas) if view.is_primary else (),
        view.ranges if still_owns else (),
        {},
        {},
    )


def _member_status(member: Member, primary_offset: int | None) -> NodeStatus:
    info = member.info
    offset = member.replication_offset
    if not member.state_ok:
        state = "cluster down"
    elif not member.link_up or member.sync_state == "out_of_sync":
        state = "not in sync"
    elif member.lacks_leadership:
        state = member.sync_state or "recovering"
    elif member.myself.slot_count and describe_replica_shortage(member):
        state = "read-only"
    elif member.write_error:
        state = member.write_error
    elif not member.copy.is_healthy:
        state = "unhealthy"
    elif member.myself.slot_count and info.get("paused_reason") == "client_pause":
        state = "paused"
    else:
        state = "ok"
    return NodeStatus(
        node_id=member.node_id,
        address=str(member.address),
        role="replica" if member.is_standalone and info.get("role") == "slave" else member.myself.role,
        state=state,
        pid=_number(info, "process_id"),
        replication_offset=offset,
        # The two offsets were read at slightly different times, so the difference can be negative.
        lag_bytes=None if primary_offset is None else max(0, primary_offset - offset),
        keys=member.key_count,
        memory_bytes=_number(info, "used_memory"),
        ops_per_s=_number(info, "instantaneous_ops_per_sec"),
        clients=_number(info, "connected_clients"),
        memory_use=member.memory_use,
    )


def _absent_status(unreachable_node: UnreachableNode) -> NodeStatus:
    view = unreachable_node.view
    return NodeStatus(
        node_id=view.node_id,
        address=str(view.address or "?"),
        role=view.role,
        state=FAILED if view.failed else NO_ANSWER,
        pid=None,
        replication_offset=None,
        lag_bytes=None,
        keys=None,
        memory_bytes=None,
        ops_per_s=None,
        clients=None,
    )


def _number(info: Any, name: str) -> int | None:
    value = info.get(name)
    return int(value) if value is not None and value.isdecimal() else None
