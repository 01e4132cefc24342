"""Making one cluster out of running nodes: slots, epochs, introductions, replicas.

Each step does what is still missing of the plan, so a `create` that was interrupted is finished by the next one, and
one for a cluster that is whole changes nothing: what compose files and Kubernetes jobs run again and again.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

from ..errors import OperatorError
from .connections import Access, NodeLink, in_parallel
from .plan import Address, ShardLayout, plan_layout
from .topology import Member, read_member
from .waiting import READY_TIMEOUT_S, unjoined, unready, wait_until_members

Report = Callable[[str], None]
Members = Mapping[Address, Member]


@dataclass(frozen=True, slots=True)
class Created:
    """What `create_cluster` leaves behind: the shards it has laid out; None if the nodes were a cluster before."""

    shards: list[ShardLayout] | None
    voters: int


def create_cluster(
    addresses: Sequence[Address], replicas: int, access: Access, report: Report, answer_timeout_s: float = 0.0
) -> Created:
    """create_cluster(addresses, replicas, access, report) -> Created, once every node is in sync and ok.

    Nodes that run as witnesses join without being part of a shard. `report` is told each step. Nodes have
    `answer_timeout_s` to begin to answer. OperatorError where one doesn't, where one holds data or belongs to
    another cluster, or where the cluster does not come up within READY_TIMEOUT_S.
    """
    links = {address: NodeLink(address, access) for address in addresses}
    try:
        report("asking the nodes who they are")
        members = dict(zip(links, _read_members(list(links.values()), answer_timeout_s), strict=True))
        zones = {at: member.location.zone for at, member in members.items() if not member.myself.is_witness}
        shards = plan_layout(list(zones), replicas, zones)
        misfit = _misfit(members, shards)
        if misfit is None:
            _carry_out(members, shards, report)
        elif not _is_whole(members):
            raise OperatorError(misfit)
        report("waiting until all nodes agree and every replica is in sync")
        voters = len(wait_until_members(list(links.values()), unready, READY_TIMEOUT_S))
    finally:
        for link in links.values():
            link.close()
    return Created(None if misfit else shards, voters)


def _read_members(links: Sequence[NodeLink], answer_timeout_s: float) -> list[Member]:
    if answer_timeout_s:
        return wait_until_members(links, lambda _members: None, answer_timeout_s)
    return in_parallel(read_member, links)


def _is_whole(members: Members) -> bool:
    """Whether the nodes are one cluster that owns every slot, in whatever shape it is by now."""
    first = next(iter(members.values()))
    return unjoined(list(members.values())) is None and sum(v.slot_count for v in first.views.values()) == SLOT_COUNT


def _misfit(members: Members, shards: Sequence[ShardLayout]) -> str | None:
    """What a node is or has that the planned cluster can't be made with; None if nothing stands in its way."""
    ids = {member.node_id for member in members.values()}
    for member in members.values():
        others = [view for view in member.views.values() if view.node_id not in ids and "handshake" not in view.flags]
        for other in others:
            if other.address in members:
                return (
                    f"{other.address} was a member of this cluster and has lost its nodes.conf: "
                    "`add-node` takes it in again, `del-node` forgets what it was"
                )
            return (
                f"{member.address} belongs to another cluster, with {other.address or other.node_id}; "
                "`CLUSTER RESET` on it makes it free again"
            )
    planned: dict[Address, tuple[range, Address | None]] = {}
    for shard in shards:
        planned[shard.primary] = range(shard.first_slot, shard.last_slot + 1), None
        planned.update((replica, (range(0), shard.primary)) for replica in shard.replicas)
    for address, (slots, primary) in planned.items():
        member = members[address]
        if any(slot not in slots for slot in member.myself.slots):
            return f"{address} owns other slots than it would get; `CLUSTER RESET` on it makes it free again"
        followed = member.myself.primary_id
        if followed is not None and (primary is None or followed != members[primary].node_id):
            return f"{address} is the replica of another node; `CLUSTER RESET` on it makes it free again"
        if _holds_keys(member) and followed is None and not member.myself.slot_count:
            return f"{address} holds keys; `FLUSHALL` on it if they are not needed any more"
    return None


def _carry_out(members: Members, shards: Sequence[ShardLayout], report: Report) -> None:
    report("assigning slots")
    _assign_slots(members, shards)
    report("introducing the nodes to each other")
    first, *others = members.values()
    for other in others:
        if other.node_id not in first.views:
            meet(first.link, other)
    wait_until_members([member.link for member in members.values()], unjoined)
    report("attaching replicas")
    for shard in shards:
        for replica in shard.replicas:
            if members[replica].myself.primary_id is None:
                members[replica].link.call("CLUSTER", "REPLICATE", members[shard.primary].node_id)


def _assign_slots(members: Members, shards: Sequence[ShardLayout]) -> None:
    for shard in shards:
        primary = members[shard.primary]
        missing = set(range(shard.first_slot, shard.last_slot + 1)).difference(primary.myself.slots)
        if missing:
            bounds = [bound for pair in slot_ranges(missing) for bound in pair]
            primary.link.call("CLUSTER", "ADDSLOTSRANGE", *bounds)
    # Different epochs from the start spare the nodes the collisions they would have to resolve one by one. A node that
    # has an epoch, or knows others already, refuses, which is as good.
    for epoch, member in enumerate(members.values(), start=1):
        member.link.pipeline([("CLUSTER", "SET-CONFIG-EPOCH", epoch)])


def _holds_keys(member: Member) -> bool:
    return any(name.startswith("db") and name[2:].isdecimal() for name in member.info)


def require_empty(member: Member) -> None:
    """require_empty(member): OperatorError unless the node knows nobody and holds nothing."""
    if int(member.cluster_info.get("cluster_known_nodes", "1")) > 1:
        raise OperatorError(f"{member.address} already belongs to a cluster; `CLUSTER RESET` on it makes it free again")
    if member.myself.slot_count:
        raise OperatorError(f"{member.address} already owns slots; `CLUSTER RESET` on it makes it free again")
    if _holds_keys(member):
        raise OperatorError(f"{member.address} holds keys; `FLUSHALL` on it if they are not needed any more")


def meet(link: NodeLink, other: Member) -> None:
    """meet(link, other): have the node at `link` introduce itself to `other`."""
    host, port = other.address.host, other.address.port
    try:
        # CLUSTER MEET takes addresses, no names.
        ip = str(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][4][0])
    except socket.gaierror as error:
        raise OperatorError(f"{host} can't be resolved: {error.strerror}") from error
    bus_port = other.myself.bus_port
    link.call("CLUSTER", "MEET", ip, port, *([bus_port] if bus_port else []))
