"""Form a cluster from running nodes: assign slots and epochs, introduce the nodes and attach replicas.

Every step is idempotent, so compose files and Kubernetes jobs can run `create` repeatedly. It finishes an interrupted
run and leaves a complete cluster unchanged.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

from ..errors import NodeRefused, OperatorError
from .catalog import read_catalog, set_entries
from .connections import Access, AdminConnection, in_parallel
from .durability import AOF_SETTINGS, MIN_REPLICAS, Durability, durability_settings, wait_for_aof
from .plan import Address, ShardLayout, plan_layout
from .topology import Member, read_member
from .waiting import READY_TIMEOUT_S, describe_unjoined, describe_unready, wait_for_catalog, wait_until_members

Report = Callable[[str], None]
Members = Mapping[Address, Member]

_SWITCH_TO_SYNC = (
    "To switch it, run `config set appendonly yes appendfsync always` and `config set cluster-durability sync`."
)


@dataclass(frozen=True, slots=True)
class CreateResult:
    """The result of `create_cluster`.

    Attributes:
        shards: The layout, or None if the nodes already formed a cluster with another one.
    """

    shards: list[ShardLayout] | None
    members: Sequence[Member]


def create_cluster(
    addresses: Sequence[Address],
    replicas: int,
    access: Access,
    report: Report,
    answer_timeout_s: float = 0.0,
    durability: Durability = "async",
) -> CreateResult:
    """Form a cluster, and wait until every node is healthy and in sync.

    Witnesses join without being part of a shard. `report` is called before each step. Nodes have `answer_timeout_s` to
    start responding. With the default `durability`, the nodes' own configuration decides the mode.

    Raises:
        OperatorError: If a node is unreachable, holds data or belongs to another cluster, or the cluster is not ready
            within READY_TIMEOUT_S.
    """
    connections = {address: AdminConnection(address, access) for address in addresses}
    try:
        report("contacting the nodes")
        members = dict(zip(connections, _read_members(list(connections.values()), answer_timeout_s), strict=True))
        zones = {at: member.location.zone for at, member in members.items() if not member.myself.is_witness}
        shards = plan_layout(list(zones), replicas, zones)
        conflict = _find_conflict(members, shards)
        if conflict is not None and not _is_complete(members):
            raise OperatorError(conflict)
        _require_same_sharding([members[shard.primary] for shard in shards])
        if durability == "sync":
            _require_sync_support(members, is_running=conflict is not None)
        if conflict is None:
            _apply_layout(members, shards, report)
        report("waiting for the nodes to agree and the replicas to sync")
        ready = wait_until_members(list(connections.values()), describe_unready, READY_TIMEOUT_S)
        if durability == "sync" and conflict is None:
            report("enabling synchronous replication")
            try:
                ready = _enable_sync(ready, durability_settings(durability, replicas)[MIN_REPLICAS])
            except OperatorError as error:
                raise OperatorError(f"{error}\nThe cluster serves, but may not be durable. {_SWITCH_TO_SYNC}") from None
    finally:
        for connection in connections.values():
            connection.close()
    return CreateResult(None if conflict else shards, ready)


def _require_same_sharding(primaries: Sequence[Member]) -> None:
    name = "cluster-unsharded-databases"
    replies = in_parallel(lambda member: member.connection.pipeline([("CONFIG", "GET", name)])[0], primaries)
    for member, reply in zip(primaries, replies, strict=True):
        if isinstance(reply, list) and reply != replies[0]:  # CONFIG may be forbidden.
            raise OperatorError(
                f"{primaries[0].address} and {member.address} differ in {name}. Nothing was changed. "
                "Restart the nodes with the same value."
            )


def _require_sync_support(members: Members, *, is_running: bool) -> None:
    for member in members.values():
        if "cluster_durability" not in member.info:
            raise OperatorError(f"{member.address} does not support --durability sync. Nothing was changed.")
        if is_running and not member.is_sync:
            raise OperatorError(
                "the nodes already form an asynchronous cluster. Nothing was changed. " + _SWITCH_TO_SYNC
            )


def _enable_sync(members: Sequence[Member], minimum: str) -> list[Member]:
    """Switch a ready cluster to sync mode, and return its members. Settings that the catalog has are kept."""
    connections, catalog = [member.connection for member in members], read_catalog(members)

    def set_defaults(values: Mapping[str, str]) -> None:
        if missing := {name: value for name, value in values.items() if name not in catalog}:
            wait_for_catalog(connections, set_entries(members, missing))

    has_fsync_policy = all(member.info["aof_enabled"] == "1" for member in members if not member.myself.is_witness)
    set_defaults({"appendonly": "yes"} if has_fsync_policy else AOF_SETTINGS)
    in_parallel(wait_for_aof, connections)
    connections[0].call("CONFIG", "SET", "cluster-durability", "sync")  # It spreads by gossip.
    configured = max(member.min_sync_replicas for member in wait_until_members(connections, describe_unready))
    set_defaults({MIN_REPLICAS: str(configured or minimum)})
    return wait_until_members(connections, describe_unready)


def _read_members(connections: Sequence[AdminConnection], answer_timeout_s: float) -> list[Member]:
    if answer_timeout_s:
        return wait_until_members(connections, lambda _members: None, answer_timeout_s)
    return in_parallel(read_member, connections)


def _is_complete(members: Members) -> bool:
    """Return whether the nodes already form one cluster that covers every slot, in any layout."""
    first = next(iter(members.values()))
    return (
        describe_unjoined(list(members.values())) is None
        and sum(v.slot_count for v in first.views.values()) == SLOT_COUNT
    )


def _find_conflict(members: Members, shards: Sequence[ShardLayout]) -> str | None:
    """Describe the first node whose state conflicts with the planned layout, or return None."""
    ids = {member.node_id for member in members.values()}
    for member in members.values():
        others = [view for view in member.views.values() if view.node_id not in ids and "handshake" not in view.flags]
        for other in others:
            if other.address in members:
                return (
                    f"{other.address} was a member of this cluster and has lost its nodes.conf. "
                    "Use `add-node` to add it again and `del-node` to remove its old ID."
                )
            return (
                f"{member.address} belongs to another cluster, with {other.address or other.node_id}. "
                "Run `CLUSTER RESET` on it first."
            )
    planned: dict[Address, tuple[range, Address | None]] = {}
    for shard in shards:
        planned[shard.primary] = range(shard.first_slot, shard.last_slot + 1), None
        planned.update((replica, (range(0), shard.primary)) for replica in shard.replicas)
    for address, (slots, primary) in planned.items():
        member = members[address]
        if any(slot not in slots for slot in member.myself.slots):
            return f"{address} owns slots outside its planned range. Run `CLUSTER RESET` on it first."
        followed = member.myself.primary_id
        if followed is not None and (primary is None or followed != members[primary].node_id):
            return f"{address} is the replica of another node. Run `CLUSTER RESET` on it first."
        if _holds_keys(member) and followed is None and not member.myself.slot_count:
            return f"{address} holds keys. If you do not need them, run `FLUSHALL` on it first."
    return None


def _apply_layout(members: Members, shards: Sequence[ShardLayout], report: Report) -> None:
    """Make each step's changes together, so that the nodes can batch their gossip and their saves."""
    report("assigning slots")
    in_parallel(lambda shard: _assign_slots(members[shard.primary], shard), shards)
    # Distinct initial epochs avoid a series of epoch collisions. A node that already has an epoch or peers rejects
    # the command, which is harmless.
    epochs = {member.connection: epoch for epoch, member in enumerate(members.values(), start=1)}
    in_parallel(
        lambda connection: connection.pipeline([("CLUSTER", "SET-CONFIG-EPOCH", epochs[connection])]), [*epochs]
    )
    report("introducing the nodes to each other")
    first, *others = members.values()
    meet(first.connection, *(other for other in others if other.node_id not in first.views))
    wait_until_members([*epochs], describe_unjoined)
    report("attaching replicas")
    primary_ids = {
        members[replica].connection: members[shard.primary].node_id
        for shard in shards
        for replica in shard.replicas
        if members[replica].myself.primary_id is None
    }
    in_parallel(lambda connection: connection.call("CLUSTER", "REPLICATE", primary_ids[connection]), [*primary_ids])


def _assign_slots(primary: Member, shard: ShardLayout) -> None:
    if missing := set(range(shard.first_slot, shard.last_slot + 1)).difference(primary.myself.slots):
        primary.connection.call("CLUSTER", "ADDSLOTSRANGE", *(bound for pair in slot_ranges(missing) for bound in pair))


def _holds_keys(member: Member) -> bool:
    return any(name.startswith("db") and name[2:].isdecimal() for name in member.info)


def require_empty(member: Member) -> None:
    """Raise OperatorError if a node has peers, slots or keys."""
    if int(member.cluster_info.get("cluster_known_nodes", "1")) > 1:
        raise OperatorError(f"{member.address} already belongs to a cluster. Run `CLUSTER RESET` on it first.")
    if member.myself.slot_count:
        raise OperatorError(f"{member.address} already owns slots. Run `CLUSTER RESET` on it first.")
    if _holds_keys(member):
        raise OperatorError(f"{member.address} holds keys. If you do not need them, run `FLUSHALL` on it first.")


def meet(connection: AdminConnection, *others: Member) -> None:
    """Send CLUSTER MEET for each of `others` to the node at `connection`."""
    for reply in connection.pipeline([_meet_command(other) for other in others]):
        if isinstance(reply, ResponseError):
            raise NodeRefused(connection.address, "CLUSTER MEET", reply.message)


def _meet_command(other: Member) -> list[str | int]:
    host, port = other.address.host, other.address.port
    try:
        # CLUSTER MEET accepts only IP addresses.
        ip = str(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][4][0])
    except socket.gaierror as error:
        raise OperatorError(f"cannot resolve {host}: {error.strerror}") from error
    bus_port = other.myself.bus_port
    return ["CLUSTER", "MEET", ip, port, *([bus_port] if bus_port else [])]
