"""Add nodes, remove nodes and fail over manually."""

import os
import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace as with_changes
from itertools import chain

from pyredis_cluster.client.protocol.error_texts import SAVE_IN_PROGRESS, UNKNOWN_COMMAND
from pyredis_cluster.node.cluster.catalog.model import USERS

from .._util.terminal import counted
from ..errors import NodeRefused, NodeUnreachable, OperatorError, PlanError
from .acl import list_users
from .catalog import NODE_LOGIN, change_catalog, read_catalog, read_status
from .connections import AdminConnection, in_parallel
from .durability import SYNC_SETTINGS, allowing_data_loss, unsafe_in_sync_mode
from .evictions import hold_eviction
from .libraries import copy_functions
from .losses import Loss, Risk, require_allowed
from .placement import Location, place_replica
from .plan import Address
from .recovery import choose_successor, describe_irreplaceable
from .settings import find_missing_settings, read_settings
from .topology import Member, NodeView, Topology, read_member
from .waiting import (
    describe_unjoined,
    describe_unready,
    describe_unsynced,
    wait_for,
    wait_for_catalog,
    wait_until_members,
)

JOIN_TIMEOUT_S = 30.0
FAILOVER_TIMEOUT_S = 60.0
# A node abandons a manual failover after 5 s. On slow machines it tries for longer, and ignores a repeated command.
FAILOVER_REPEAT_S = 5.5
FORGET_TIMEOUT_S = 30.0
SAVE_TIMEOUT_S = 1800.0


def describe_occupied(node: Member) -> str | None:
    """Describe why a node that has peers, slots or keys cannot join a cluster, or return None."""
    if peers := [view for view in node.views.values() if view.flags.isdisjoint(("myself", "handshake"))]:
        peer = peers[0].address or peers[0].node_id
        return f"{node.address} already belongs to a cluster, with {peer}. Run `CLUSTER RESET` on it first."
    if node.key_count:
        return f"{node.address} holds keys. If you do not need them, run `FLUSHALL` and `CLUSTER RESET` on it first."
    if node.myself.slot_count:
        return f"{node.address} already owns slots. Run `CLUSTER RESET` on it first."
    return None


def prepare_founders(nodes: Sequence[Member]) -> None:
    """Give the nodes of a new cluster distinct epochs, which avoids collisions. Raise PlanError if they differ."""
    name, holders = "cluster-unsharded-databases", [node for node in nodes if not node.myself.is_witness]
    replies = in_parallel(lambda node: node.connection.pipeline([("CONFIG", "GET", name)])[0], holders)
    for node, reply in zip(holders, replies, strict=True):
        if isinstance(reply, list) and reply != replies[0]:  # CONFIG may be forbidden.
            raise PlanError(f"{holders[0].address} and {node.address} differ in {name}. Give all the same value.")
    # A node that already has an epoch or peers rejects the command, which is harmless.
    epochs = {node.connection: epoch for epoch, node in enumerate(nodes, start=1)}
    in_parallel(lambda each: each.pipeline([("CLUSTER", "SET-CONFIG-EPOCH", epochs[each])]), [*epochs])


def prepare_node(topology: Topology, node: Member) -> list[str]:
    """Make a node ready to be invited. Return the entries that the catalog has gained for its sake.

    Raises:
        PlanError: If it has too few databases, or if the primaries have different users, so that any choice could
            expose the keys of one of them.
    """
    if topology.primaries and not node.myself.is_witness:
        _require_enough_databases(topology.primaries[0].connection, node.connection)
    return _complete_catalog(topology, node.connection) if node.has_catalog else []


def _complete_catalog(topology: Topology, new_node: AdminConnection) -> list[str]:
    """Add the users, login and sync settings that a new node would lack to the catalog, and return their names."""
    catalog, sources = read_catalog(topology.members.values()), topology.primaries or [*topology.members.values()]
    differing = find_missing_settings(topology, new_node) if topology.is_sync else {}
    needed = {name: value for name, value in differing.items() if name in SYNC_SETTINGS and value not in ("no", "0")}
    if USERS not in catalog:
        users, *others = (list_users(each.connection) for each in sources)
        if any(each != users for each in others):
            raise PlanError("the primaries have different ACL users. See `acl check`, and run `acl apply` first.")
        if list_users(new_node) != users:
            needed[USERS] = os.fsdecode(b"\n".join(users.values()))
    login, own = _compare_settings(sources[0].connection, new_node, NODE_LOGIN)
    lacks_login = login != own and login["masterauth"]
    if lacks_login and (USERS in catalog | needed or not own["masterauth"]):
        needed |= login
    if needed := {name: value for name, value in needed.items() if name not in catalog}:
        change_catalog(topology.members.values(), "SET", [*chain.from_iterable(needed.items()), "NX"])
    return [*needed]


def invite(topology: Topology, nodes: Sequence[Member], timeout_s: float = JOIN_TIMEOUT_S) -> None:
    """Add prepared nodes as primaries without slots, and wait until all reachable members know them."""
    members = [*topology.members.values()]
    inviter = max(members, key=lambda each: (each.state_ok, each.has_quorum))
    for node in nodes:
        # CLUSTER MEET accepts only IP addresses.
        inviter.connection.call(
            "CLUSTER", "MEET", node.connection.peer_ip(), node.address.port, node.myself.bus_port or 0
        )

    def describe_unknown(current: list[Member]) -> str | None:
        missing = (node for node in nodes if any(node.node_id not in each.views for each in current))
        hint = "Check its log, its cluster secret and its bus port."
        return next((f"{node.address} has not joined. {hint}" for node in missing), None)

    wait_until_members([each.connection for each in members], describe_unknown, timeout_s)


def add_node(topology: Topology, new_node: AdminConnection, primary: Member | None) -> Member:
    """Add a prepared node as a replica of `primary`, or as a primary without slots.

    Waits until all nodes know it and, for a replica, until it is in sync. `new_node` switches to the cluster's login.

    Raises:
        OperatorError: If the node does not join in time. It may still do so later.
    """
    node, connections = read_member(new_node), [known.connection for known in topology.members.values()]
    if primary is None and topology.primaries and not node.myself.is_witness:
        copy_functions(topology.primaries[0].connection, new_node)
    invite(topology, [node])
    if new_node.access != connections[0].access:
        new_node.close()
        new_node.access = connections[0].access
    connections.append(new_node)
    wait_until_members(connections, describe_unjoined, JOIN_TIMEOUT_S)
    if node.has_catalog:  # It must not get any data while it has its own users.
        wait_for_catalog([new_node], read_status(connections[0]).version)
    if primary is not None:
        # The shard may have failed over while the node was joining.
        view = read_member(new_node).views.get(primary.node_id, primary.myself)
        new_node.call("CLUSTER", "REPLICATE", view.primary_id or view.node_id)
    was_ready = describe_unready([*topology.members.values()]) is None

    def describe_problem(members: list[Member]) -> str | None:
        by_id = {each.node_id: each for each in members}
        return describe_unready(members) if was_ready else describe_unsynced(members[-1], by_id)

    return wait_until_members(connections, describe_problem)[-1]


def _compare_settings(member: AdminConnection, new_node: AdminConnection, names: Sequence[str]) -> list[dict[str, str]]:
    """Return the values of both nodes, or of neither if the cluster forbids or hides CONFIG."""
    try:
        values = read_settings(member, names)
    except NodeRefused as error:
        if error.code != "NOPERM" and UNKNOWN_COMMAND not in error.message:
            raise
        return [{}, {}]
    return [values, read_settings(new_node, names)]


def _require_enough_databases(member: AdminConnection, new_node: AdminConnection) -> None:
    name = "cluster-databases"
    needed, found = (int(each.get(name, 1)) for each in _compare_settings(member, new_node, [name]))
    if found < needed:
        raise PlanError(f"{new_node.address} has {counted(found, 'database')}. Set `cluster-databases {needed}`.")


def choose_primary(topology: Topology, location: Location) -> Member:
    """Return the primary that a new replica at `location` should follow."""
    return topology.members[place_replica(topology.locate_shards(), location)]


def forget_node(
    topology: Topology,
    node_id: str,
    *,
    allowed: Collection[Risk] = (),
    will_rejoin: bool = False,
    will_stop: bool = False,
) -> Address | None:
    """Remove a node from the cluster and return its address.

    Its replicas move to other primaries. The node is reset once all reachable members have forgotten it. Members that
    are down learn of the removal when they return.

    With `will_rejoin`, it gets a new ID and loses its connections, so that another process that is about to remove it
    too cannot hit it in its next role. With `will_stop`, the caller stops the node, so it is not reset and keeps all of
    its files.

    Raises:
        OperatorError: Before any change, if it owns slots, is a primary with keys, or is the target of a migration.
            Also if it is promoted meanwhile, in which case it stays a member.
        LossRefused: If its shard may still need it or its data files, or the majority needs its vote.
    """
    view = _require_removable(topology, node_id, allowed)
    if Risk.DATA not in allowed:
        require_allowed(_keep_copy_on_disk(topology, view), allowed)
    topology = topology.read_again()  # A snapshot can take minutes.
    _require_removable(topology, node_id, allowed)
    others = [other for other in topology.members.values() if other.node_id != node_id]
    for orphan in topology.replicas_of(node_id):
        remaining = with_changes(topology, members={other.node_id: other for other in others})
        orphan.connection.call("CLUSTER", "REPLICATE", choose_primary(remaining, orphan.location).node_id)
    recipients = [other for other in others if node_id in other.views]
    if all(other.is_pyredis for other in recipients):  # Redis before 7.2 does not gossip a removal.
        recipients = sorted(recipients, key=_rank_recipient)[:1]
    with allowing_data_loss(recipients if Risk.DATA in allowed else ()):
        for other in recipients:
            options = ["ALLOW-MAJORITY-LOSS"] if Risk.MAJORITY in allowed and other.is_pyredis else []
            try:
                other.connection.call("CLUSTER", "FORGET", node_id, *options)
            except NodeUnreachable:  # A primary that loses its quorum closes the connection instead of replying.
                other.connection.call("CLUSTER", "FORGET", node_id, *options)
    member = topology.members.get(node_id)

    def describe_still_known(members: list[Member]) -> str | None:
        if member:  # The last check comes after all have forgotten the node, and ignore its claims.
            _keep_if_promoted(member, others)
        knowing = [other for other in members if node_id in other.views]
        return f"{knowing[0].address} still knows the node" if knowing else None

    wait_until_members([other.connection for other in others], describe_still_known, FORGET_TIMEOUT_S)
    # 1. A member that has just been cut off accepts FORGET. 2. The others still need the node's vote and its data.
    if member and not will_stop:
        _reset_removed(member, others, will_rejoin=will_rejoin)
    return view.address


def _rank_recipient(member: Member) -> tuple[bool, bool, bool, str]:
    """Make concurrent tools choose the same node, which then checks each removal against those before it."""
    return not member.state_ok, not member.myself.ranges, member.is_primary, member.node_id


def _reset_removed(member: Member, others: Sequence[Member], *, will_rejoin: bool) -> None:
    # 1. The replica wins an election. 2. A member that has not heard of that accepts FORGET. 3. The slots are lost.
    condition = ["NOSLOTS"] if member.is_pyredis else []
    try:
        with allowing_data_loss([member]):  # Its check for other copies would use a stale view. Ours has passed.
            member.connection.call("CLUSTER", "RESET", "HARD" if will_rejoin else "SOFT", *condition)
    except NodeRefused, NodeUnreachable:
        _keep_if_promoted(member, others)
        raise
    if will_rejoin:
        member.connection.call("CLIENT", "KILL", "TYPE", "normal")


def _keep_if_promoted(member: Member, others: Sequence[Member]) -> None:
    # The read is retried, because in sync mode a new primary that cannot lead closes the connection.
    if wait_until_members([member.connection], lambda _: None, FORGET_TIMEOUT_S)[0].myself.ranges:
        invite(Topology({each.node_id: each for each in others}), [member])
        raise OperatorError(
            f"{member.address} has just taken over slots, so it stays a member. To remove it, first fail "
            "over or move its slots away."
        ) from None


def _require_removable(topology: Topology, node_id: str, allowed: Collection[Risk]) -> NodeView:
    if (view := topology.views.get(node_id)) is None:
        raise OperatorError(f"the cluster has no node {node_id}. Run `status` to list the nodes.")
    name, member = view.address or node_id, topology.members.get(node_id)
    if node_id in topology.owners.values():
        if member is None:
            raise OperatorError(f"{name} still owns slots, and is unreachable. Run `check` to see how to recover them.")
        raise OperatorError(f"{name} still owns slots. Move them first with `rebalance --weight {node_id[:8]}=0`")
    remedy = "Nothing was changed. Run `fix`, then remove the node again."
    if view.importing or any(node_id in other.myself.migrating.values() for other in topology.members.values()):
        raise OperatorError(f"{name} is the target of an unfinished slot migration. {remedy}")
    if member is not None and member.is_primary and member.key_count:
        raise OperatorError(f"{member.address} owns no slots but still holds keys. {remedy}")
    require_allowed([*_list_shard_losses(topology, view), *_list_majority_losses(topology, view)], allowed)
    return view


def _list_majority_losses(topology: Topology, leaving: NodeView) -> Iterator[Loss]:
    voters = {node_id for node_id, view in topology.views.items() if view.is_voter}
    running = {node_id for node_id, member in topology.members.items() if node_id in voters and member.is_pyredis}
    # Exactly half of the voters is no majority, but keeps serving.
    if leaving.node_id in running and voters != running and len(voters) <= 2 * len(running) <= len(voters) + 2:
        yield Loss(
            Risk.MAJORITY,
            f"without {leaving.address}, only {len(running) - 1} of the {len(voters)} current voters would respond",
            f"Start or remove {', '.join(sorted(map(topology.name_of, voters - running)))} first",
        )


def _list_shard_losses(topology: Topology, leaving: NodeView) -> Iterator[Loss]:
    """Yield a loss if a replica may have the only copy of writes, or its shard needs it to accept any."""
    if leaving.primary_id is None:
        return
    node_id, name = leaving.node_id, leaving.address or leaving.node_id
    member, primary = topology.members.get(node_id), topology.members.get(leaving.primary_id)
    if not topology.is_sync:
        is_serving = primary is not None and primary.state_ok
        has_reported = member is not None and member.copy.position is not None
        if not is_serving and not has_reported and leaving.primary_id in topology.key_holders:
            doubt = f"{name} may have the best copy of a shard that is down, and cannot report its position"
            yield Loss(Risk.DATA, doubt, "Restore the shard first")
        elif member is not None and (reason := describe_irreplaceable(topology, member)):
            yield Loss(Risk.DATA, reason, "Promote it with `failover --force`")
    elif primary is None or primary.sync_state != "leader":
        # A dead replica still names a primary that has been replaced. The nodes know its shard, and check for it.
        if not leaving.failed or leaving.primary_id in topology.owners.values():
            yield unsafe_in_sync_mode(f"the shard of {name} has no leader")
    elif primary.myself.slot_count and node_id in primary.sync_members and not leaving.failed:
        needed = counted(primary.min_sync_replicas, "replica")
        if len({*primary.sync_members[1:]} - {node_id}) < primary.min_sync_replicas:
            shortage = f"without {name}, {primary.address} would reject writes: it needs {needed} in sync"
            yield Loss(Risk.DATA, shortage, "Add a replica first, lower `min-sync-replicas`")


def _keep_copy_on_disk(topology: Topology, leaving: NodeView) -> Iterator[Loss]:
    """Make sure that the keys on a replica's disk are on another one too, or yield the loss."""
    member, shard = topology.members.get(leaving.node_id), topology.shard_of(leaving.primary_id or "")
    if not any(each.key_count for each in shard) or (member is not None and not member.has_persistence):
        return
    # The files of a node that does not respond do not count, because they may have been deleted.
    others = [each for each in shard if each is not member]
    current = [each for each in others if each.link_up or (member and not member.copy.is_better_than(each.copy))]
    keepers = [each for each in current if each.has_persistence]
    if any(map(_has_working_aof, keepers)):
        return
    if keepers and _take_snapshot(keepers[0]):
        return
    if keepers or member is not None:  # Otherwise nothing shows that the shard has ever had a data file.
        doubt = f"{leaving.address or leaving.node_id} may have its shard's only copy on disk"
        yield Loss(
            Risk.DATA, doubt, f"Run SAVE on {current[0].address} first" if current else "Restore the shard first"
        )


def save_keys(node: Member) -> None:
    """Make sure that a node's keys are on its disk, even with `save ""`. Raises OperatorError."""
    if node.key_count and not _has_working_aof(node) and not _take_snapshot(node):
        raise OperatorError(f"the snapshot of {node.address} has failed. Its log has the reason")


def _has_working_aof(member: Member) -> bool:
    is_complete = member.info["aof_enabled"] == "1" and member.info.get("aof_initial_rewrite_pending") != "1"
    return is_complete and member.copy.is_healthy


def _take_snapshot(member: Member) -> bool:
    """Run BGSAVE after any running snapshot, and return whether it succeeds."""

    def try_to_start() -> str | None:
        try:
            member.connection.call("BGSAVE")
        except NodeRefused as error:
            if SAVE_IN_PROGRESS not in error.message:
                raise
            return str(error)
        return None

    def describe_saving(members: list[Member]) -> str | None:
        return f"{member.address} is still saving" if members[0].info["rdb_bgsave_in_progress"] == "1" else None

    wait_for(try_to_start, SAVE_TIMEOUT_S)
    [saved] = wait_until_members([member.connection], describe_saving, SAVE_TIMEOUT_S)
    return saved.info["rdb_last_bgsave_status"] == "ok"


def fail_over(topology: Topology, node_id: str, mode: str | None, *, allowed: Collection[Risk] = ()) -> Member:
    """Promote a replica and return it.

    Args:
        topology: The cluster.
        node_id: The replica, or a primary, which selects the replica with the best copy.
        mode: None for a lossless failover, "FORCE" to skip the primary, or "TAKEOVER" to also skip the election.
        allowed: `Risk.DATA` permits forcing a replica that lacks writes, and TAKEOVER in sync mode.
            `Risk.EVICTION` lets the new primary shrink to its `maxmemory`.
    """
    replica = choose_successor(topology, node_id, mode, allowed=allowed)
    with allowing_data_loss([replica] if Risk.DATA in allowed else ()):
        promoted = promote(replica, mode)
    if Risk.EVICTION in allowed:
        hold_eviction(topology, [promoted], allows_eviction=True)
    return promoted


def promote(replica: Member, mode: str | None, timeout_s: float = FAILOVER_TIMEOUT_S) -> Member:
    """Run CLUSTER FAILOVER on a replica until it is the primary, and return it."""
    command = ("CLUSTER", "FAILOVER", *([mode] if mode else []))
    try:
        replica.connection.call(*command)
    except NodeUnreachable:
        # In sync mode the new primary holds its reply, and closes the connection if it cannot become the leader.
        if not (replica.is_sync and mode == "TAKEOVER"):
            raise
    asked_s = time.monotonic()

    def describe_unpromoted(members: list[Member]) -> str | None:
        nonlocal asked_s
        if members[0].is_primary:
            # After a takeover without a majority it cannot become the leader, so do not wait for that.
            is_starting = members[0].sync_state == "starting" and mode != "TAKEOVER"
            return f"{replica.address} is not the leader of its shard yet" if is_starting else None
        if time.monotonic() - asked_s > FAILOVER_REPEAT_S:
            # The attempt timed out, for example because the voters had just voted in another election.
            replica.connection.call(*command)
            asked_s = time.monotonic()
        return f"{replica.address} is still a replica"

    return wait_until_members([replica.connection], describe_unpromoted, timeout_s)[0]
