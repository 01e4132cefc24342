"""The state-changing CLUSTER subcommands, with the error messages of Redis 7.2.

Each function validates its arguments before it changes the core, and raises ClusterError otherwise. The caller
applies the effects afterwards, and passes in any facts about the dataset.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address

from .core import ClusterCore
from .model.effects import DropData, SlotMapChanged
from .model.errors import AnswerPending, ClusterError, StaleEpoch
from .model.member import (
    BEHIND,
    COUNTER_STEP_MAX,
    LEARNER,
    NEVER,
    NOT_A_PRIMARY,
    ClusterNode,
    NodeRecord,
    is_valid_host,
    random_id,
)
from .model.nodes_conf import BUS_PORT_OFFSET
from .model.slot_map import drop_moves
from .model.slot_set import ALL_SLOTS
from .ownership.key_migration import ANY_SLOT

SETSLOT_ON_REPLICA = "SETSLOT only with masters"
"""The tools recognize this error of Redis by its words."""

_NO_EPOCH = "A majority has not granted this node an epoch for the slots, try again later"


def require_node(core: ClusterCore, node_id: str) -> ClusterNode:
    """Return the member with this ID, or raise ClusterError."""
    node = core.nodes.get(node_id)
    if node is None:
        raise ClusterError(f"Unknown node {node_id}")
    return node


def _require_data_node(core: ClusterCore) -> None:
    if core.myself.is_witness:
        raise ClusterError("This node is a witness: it votes, but holds no slots and no data")


def _require_primary_node(node: ClusterNode, role_error: str) -> ClusterNode:
    if not node.is_primary:
        raise ClusterError(role_error)
    if node.is_witness:
        raise ClusterError(f"Node {node.id} is a witness: it holds no slots and no data")
    return node


def meet(core: ClusterCore, host: str, port: int, bus_port: int | None, now_ms: float) -> None:
    """Start a handshake with the node at the IP address `host` (CLUSTER MEET)."""
    core.advance(now_ms)
    bus_port = port + BUS_PORT_OFFSET if bus_port is None else bus_port
    try:
        host = str(ip_address(host))
    except ValueError:
        raise ClusterError(f"Invalid node address specified: {host}:{port}") from None
    if not 0 < port <= 65535 or not 0 < bus_port <= 65535 or not is_valid_host(host):
        raise ClusterError(f"Invalid node address specified: {host}:{port}")
    core.membership.start_handshake((host, bus_port))


def forget(core: ClusterCore, node_id: str, now_ms: float) -> None:
    """Remove a member from the whole cluster until it is invited again (CLUSTER FORGET).

    Raises:
        AnswerPending: In sync mode, until a majority is known to have this node's state. Try again shortly.
    """
    core.advance(now_ms)
    node = core.nodes.get(node_id)
    if node is None:
        if core.removals.is_removed(node_id):
            return
        raise ClusterError(f"Unknown node {node_id}")
    if node is core.myself:
        raise ClusterError("I tried hard but I can't forget myself...")
    if node is core.my_primary():
        raise ClusterError("Can't forget my master!")
    if core.durability.is_sync and not core.config.allow_data_loss:
        _require_dispensable(core, node)
    core.membership.forget(node)


def require_unneeded(core: ClusterCore, node_id: str, now_ms: float, *, allows_majority_loss: bool) -> None:
    """Check that the cluster can spare a member. Unlike in Redis, one FORGET removes it everywhere.

    Raises:
        AnswerPending: Because the member may have just stopped, given its last slots away or been removed.
    """
    core.advance(now_ms)
    node = core.nodes.get(node_id)
    if node is None or node in (core.myself, core.my_primary()) or core.config.allow_data_loss:
        return
    if not node.failed and (reason := _describe_need(core, node, allows_majority_loss=allows_majority_loss)):
        raise AnswerPending(
            f"FORGET would remove node {node.id} from the whole cluster, but {reason}, "
            "or use CONFIG SET cluster-allow-data-loss yes"
        )


def _describe_need(core: ClusterCore, node: ClusterNode, *, allows_majority_loss: bool) -> str:
    # A suspicion says nothing about an owner, because this node may be the one that is cut off.
    if node.owned:  # In sync mode, `forget` rejects every owner.
        return "" if core.durability.is_sync else "it owns slots and is not marked FAIL. Move its slots first"
    if node.suspected:
        return ""
    # The catalog catches up with removals only through a majority of the members from before them.
    voters, majority = core.view.voters(), core.view.majority()
    working = [each for each in voters if not (each.failed or each.suspected)]
    can_spare_vote = allows_majority_loss or (len(working) > majority and core.catalog.has_caught_up)
    # Exactly half of the voters is no majority, but keeps serving.
    if node in working and core.view.blocking_quorum(0) <= len(working) < len(voters) and not can_spare_vote:
        return (
            "the cluster needs its vote. Start or remove the failed nodes first, "
            "add ALLOW-MAJORITY-LOSS (--allow-majority-loss in del-node)"
        )
    # An operator who wants to detach an empty node may make it forget all of its peers.
    primary = core.nodes.get(node.primary_id)
    if primary is not None and primary.owned and core.myself.is_primary and not core.myself.owned:
        return "it has a copy of a shard, and this node is empty. Send FORGET to a node with slots"
    return ""


def require_no_imported_keys(core: ClusterCore, node_id: str, now_ms: float) -> None:
    """Check that a primary without slots has no keys, which `redis-cli --cluster del-node` takes for granted.

    A node that seems to be down is not asked.

    Raises:
        AnswerPending: Until the node has answered.
    """
    core.advance(now_ms)
    node = core.nodes.get(node_id)
    if node is None or node is core.myself or not node.is_primary or node.owned or node.record.slots:
        return
    if node.failed or node.suspected:
        return
    keys = core.key_migration.count_keys_at(node, ANY_SLOT)
    if keys is None:
        raise AnswerPending(f"Node {node.id} has not confirmed that it is empty, try again later")
    if keys:
        raise ClusterError(f"Node {node.id} still holds {keys} keys. Move them with `pyredis-cluster fix`, or stop it")


def _require_other_copy(core: ClusterCore, node: ClusterNode) -> None:
    """Check that the shard of `node` has a leader besides it, and with that every committed write."""
    is_needed = node.owned != 0
    for sync_set in core.durability.sets.values():
        if sync_set.lists(node.id) and len(sync_set.members) > 1:
            leader = core.nodes.get(sync_set.leader_id)
            has_leader = leader is not None and leader.is_primary and not leader.failed and not leader.is_behind
            is_intact = leader is not None and core.durability.is_current_incarnation(leader, sync_set.members[0][1])
            is_needed |= leader is node or not has_leader or not is_intact
    if is_needed:
        raise _data_loss_error(f"Node {node.id} may have the only copy of acknowledged writes")


def _require_dispensable(core: ClusterCore, node: ClusterNode) -> None:
    """Check that neither committed writes nor the record of which nodes have them would leave with `node`."""
    _require_other_copy(core, node)
    since_ms = core.now_ms - core.config.node_timeout_ms
    agreeing = [
        each
        for each in core.view.voters()
        if each.answered_digest == core.view.digest and each.contact_at_ms > since_ms
    ]
    voters = core.view.voter_ids()
    if 2 * (len(agreeing) + (core.myself.id in voters)) <= len(voters) + core.view.pending_removals:
        core.detector.probe_voters()
        raise AnswerPending(str(_data_loss_error("A majority has not confirmed the latest in-sync sets")))


def _data_loss_error(reason: str) -> ClusterError:
    return ClusterError(f"{reason}. With cluster-durability sync, this needs CONFIG SET cluster-allow-data-loss yes")


def _require_async(core: ClusterCore, reason: str) -> None:
    """Reject a command that could lose committed writes in sync mode, unless `cluster-allow-data-loss` is set."""
    if core.durability.is_sync and not core.config.allow_data_loss:
        raise _data_loss_error(reason)


def set_durability(core: ClusterCore, *, is_sync: bool, now_ms: float) -> None:
    """Change the durability mode of the whole cluster (CONFIG SET cluster-durability)."""
    core.advance(now_ms)
    if is_sync == core.durability.is_sync:
        return
    core.durability.change_mode(is_sync=is_sync)


def replicate(core: ClusterCore, node_id: str, *, has_keys: bool, now_ms: float) -> None:
    """Become a replica of the given primary (CLUSTER REPLICATE)."""
    core.advance(now_ms)
    _require_data_node(core)
    node = require_node(core, node_id)
    if node is core.myself:
        raise ClusterError("Can't replicate myself")
    _require_primary_node(node, "I can only replicate a master, not a replica.")
    if core.myself.is_primary and (core.myself.owned or core.myself.record.slots or has_keys):
        raise ClusterError("To set a master the node must be empty and without assigned slots.")
    if node.record.shard_id != core.myself.record.shard_id:
        require_spare_replica(core)
    core.election.cancel_manual()
    core.roles.set_primary(node)


def require_spare_replica(core: ClusterCore) -> None:
    """Reject leaving the shard if this node is a replica that may have the last copy of committed writes."""
    primary = core.my_primary()
    if primary is not None and primary.serves_slots and not core.config.allow_data_loss:
        _require_other_copy(core, core.myself)


def failover(core: ClusterCore, mode: str, now_ms: float) -> None:
    """Replace this replica's primary (CLUSTER FAILOVER). `mode` is "", "force" or "takeover"."""
    core.advance(now_ms)
    if core.myself.is_primary:
        raise ClusterError("You should send CLUSTER FAILOVER to a replica")
    primary = core.my_primary()
    if primary is None:
        raise ClusterError("I'm a replica but my master is unknown to me")
    if core.copies.is_shutting_down:
        raise ClusterError("This node is shutting down")
    if not mode and (primary.failed or primary.refused_at_ms != NEVER):
        raise ClusterError("Master is down or failed, please use CLUSTER FAILOVER FORCE")
    if mode == "takeover":
        _require_async(core, "TAKEOVER bypasses the agreement on the in-sync set")
    is_forced = bool(mode) and (core.leadership.is_forced or not core.leadership.may_fail_over())
    if is_forced:
        _require_async(core, "This replica is not in sync")
    core.leadership.is_forced = is_forced
    if mode == "takeover":
        core.outbox.log("notice", "Taking over the master (user request).")
        core.election.take_over(primary)
    else:
        core.outbox.log("notice", f"{'Forced failover' if mode else 'Manual failover'} user request accepted.")
        core.election.start_manual(force=mode == "force")


def bump_epoch(core: ClusterCore, now_ms: float) -> bool:
    """Take the highest config epoch, or return False if this node already has it (CLUSTER BUMPEPOCH).

    Raises:
        AnswerPending: Until a majority has granted the epoch, if that needs a vote.
    """
    core.advance(now_ms)
    _require_async(core, "BUMPEPOCH can take slots from the node that has their data")
    _require_no_handoff_or_election(core)
    if core.config_epoch.is_highest():
        return False
    # With all replicas gone, `cluster-allow-data-loss` makes this a way out of a cluster that has no majority.
    replicas = core.member_index.replicas_of(core.myself.id)
    if any(not node.failed and not core.detector.evidence(node) for node in replicas):
        _require_current_role(core)
    if core.myself.is_primary and not core.config.allow_data_loss:
        _take_claim_epoch(core, ALL_SLOTS)
    else:
        core.config_epoch.raise_epoch(core.view.max_epoch() + 1)
    return True


def _take_claim_epoch(core: ClusterCore, slots: int) -> None:
    if not (epoch := core.config_epoch.request_claim_epoch(slots)):
        raise AnswerPending(_NO_EPOCH)
    core.config_epoch.raise_epoch(epoch)


def set_config_epoch(core: ClusterCore, epoch: int, now_ms: float) -> None:
    """Give a new node its first config epoch (CLUSTER SET-CONFIG-EPOCH)."""
    core.advance(now_ms)
    if not 0 <= epoch <= COUNTER_STEP_MAX:
        raise ClusterError(f"Invalid config epoch specified: {epoch}")
    if len(core.nodes) > 1:
        raise ClusterError("The user can assign a config epoch only when the node does not know any other node.")
    if core.myself.config_epoch:
        raise ClusterError("Node config epoch is already non-zero")
    core.view.current_epoch = max(core.current_epoch, epoch)
    core.change_self(config_epoch=epoch)


def reset(core: ClusterCore, *, hard: bool, has_keys: bool, now_ms: float) -> None:
    """Forget all members and slots (CLUSTER RESET). With `hard`, also take a new ID and reset the epochs.

    The node starts a shard of its own. Otherwise it would follow its old shard's primary if it joined again.
    """
    core.advance(now_ms)
    if core.myself.is_primary and has_keys:
        raise ClusterError("CLUSTER RESET can't be called with master nodes containing keys")
    if core.myself.owned and not core.health.is_isolated:
        _require_current_role(core)
    if not core.myself.is_primary:
        core.election.cancel_manual()
        core.roles.become_primary("")
        core.outbox.emit(DropData())
    core.election.reset()
    core.key_migration.abandon()
    for node in [node for node in core.nodes.values() if node is not core.myself]:
        core.merger.remove_node(node)
    core.membership.reset()
    core.replay_protection.reset()
    core.unsharded_databases.forget()
    core.durability.forget()
    core.records.drop_catalog()
    core.records.give_up_catalog_votes()
    core.outbox.rumors.clear()
    if hard:
        core.view.current_epoch = 0
        core.voter.forget()
        _rename(core, replace(core.myself.record, id=random_id(core.rng), version=0, config_epoch=0))
    flags = core.myself.record.flags & ~(LEARNER | BEHIND)
    core.change_self(primary_id="", shard_id=random_id(core.rng), slots=0, flags=flags, **NOT_A_PRIMARY)
    core.leadership.on_role_changed()


def _rename(core: ClusterCore, record: NodeRecord) -> None:
    """Take a new identity. The caller must announce it with `change_self`."""
    core.nodes.clear()
    core.member_index.on_leave(core.myself)
    core.myself.record = record
    core.nodes[record.id] = core.myself
    core.member_index.on_join(core.myself)
    core.view.digest = core.myself.digest


def add_slots(core: ClusterCore, slots: Sequence[int], now_ms: float, *, is_bumped: bool = False) -> None:
    """Claim unassigned slots (CLUSTER ADDSLOTS and ADDSLOTSRANGE).

    `is_bumped` means that the same transaction has taken a new epoch, to override the claims of other nodes.
    """
    core.advance(now_ms)
    _require_data_node(core)
    _require_current_role(core)
    mask = 0
    for slot in slots:
        if core.slot_map.owners[slot] is not None:
            raise ClusterError(f"Slot {slot} is already busy")
        if mask >> slot & 1:
            raise ClusterError(f"Slot {slot} specified multiple times")
        mask |= 1 << slot
    claimants = [node for node in core.nodes.values() if node.record.slots & mask]
    # 1. `redis-cli --cluster fix` queues DELSLOTS, ADDSLOTS and BUMPEPOCH. 2. Before EXEC, the slot's owner takes a
    # later epoch. 3. This node would acknowledge writes to the slot, until that epoch took the slot back.
    is_outranked = any(node.config_epoch >= core.myself.config_epoch for node in claimants)
    if is_bumped and (is_outranked or not core.myself.is_primary):
        raise ClusterError("Another node has taken a later epoch since BUMPEPOCH was queued, try again")
    may_override = core.config.allow_data_loss and (is_bumped or all(node.failed for node in claimants))
    if core.durability.is_sync and claimants and not may_override:
        raise ClusterError("A node still claims these slots. Run CLUSTER DELSLOTS on it first, or forget it")
    drop_moves(core.slot_map.importing, mask)
    core.change_self(slots=core.myself.record.slots | mask)
    core.unsharded_databases.establish()
    core.durability.establish()


def outrank_unseen_claims(core: ClusterCore, slots: Iterable[int], now_ms: float, *, may_wait: bool) -> bool:
    """Take a new epoch by vote before claiming unassigned slots, and return True.

    A node that is alone or cannot wait returns False, and claims the slots under its current epoch, as in Redis.

    Raises:
        AnswerPending: Until a majority has voted.
    """
    # 1. A claims a slot that B takes for free: A is cut off, has been removed, or has forgotten that it released it.
    # 2. B claims the slot, and serves writes. 3. A returns. If A's epoch were higher, B would delete those writes.
    core.advance(now_ms)
    if len(core.nodes) == 1 or not core.myself.is_primary or any(core.slot_map.owners[slot] for slot in slots):
        return False
    if not may_wait:
        _require_async(core, "Inside MULTI, a claim cannot wait for a majority")
        return False
    _require_data_node(core)
    _require_current_role(core)
    if core.handoff.is_in_progress() or not core.config_epoch.renew_epoch():
        raise AnswerPending(_NO_EPOCH)
    return True


def del_slots(core: ClusterCore, slots: Sequence[int], now_ms: float) -> None:
    """Give up this node's slots, and briefly unassign those of others (CLUSTER DELSLOTS and DELSLOTSRANGE)."""
    core.advance(now_ms)
    mask = 0
    for slot in slots:
        if core.slot_map.owners[slot] is None:
            raise ClusterError(f"Slot {slot} is already unassigned")
        if mask >> slot & 1:
            raise ClusterError(f"Slot {slot} specified multiple times")
        mask |= 1 << slot
    _unassign(core, mask)


def _unassign(core: ClusterCore, mask: int) -> None:
    _require_async(core, "Another node could claim these slots without their keys")
    if mask & core.myself.record.slots:
        _require_current_role(core)
    drop_moves(core.slot_map.importing, mask)
    if mask & core.myself.record.slots:
        core.change_self(slots=core.myself.record.slots & ~mask)
    if foreign := mask & ~core.slot_map.unassigned:  # This includes slots that have just fallen to a weaker claimant.
        core.slot_map.hint(foreign, None, core.now_ms)
        core.outbox.emit(SlotMapChanged())


def flush_slots(core: ClusterCore, *, has_keys: bool, now_ms: float) -> None:
    """Give up all slots (CLUSTER FLUSHSLOTS)."""
    core.advance(now_ms)
    if has_keys:
        raise ClusterError("DB must be empty to perform CLUSTER FLUSHSLOTS.")
    _unassign(core, core.myself.owned)


def mark_arriving(core: ClusterCore, slot: int, node_id: str) -> None:
    """Record that a node is about to move a whole slot here (CLUSTER SETSLOT IMPORTING). This changes no routing."""
    require_primary(core)
    if slot not in core.slot_map.arriving:  # Otherwise this is a repeat, which may come after the move.
        _require_not_owner(core, slot)
    core.slot_map.arriving[slot] = _move_partner(core, node_id)
    core.slot_map.leaving.pop(slot, None)


def check_leaving(core: ClusterCore, slot: int, node_id: str) -> ClusterNode:
    """Return the node to which CLUSTER SETSLOT MIGRATING may move a whole slot, or is moving it, or has moved it."""
    require_primary(core)
    if slot not in core.slot_map.leaving:
        _require_owner(core, slot)
    return _find_target(core, slot, node_id, core.slot_map.leaving)


def set_slot_migrating(core: ClusterCore, slot: int, node_id: str) -> None:
    """Let MIGRATE move a slot to a node key by key (CLUSTER SETSLOT MIGRATING)."""
    require_primary(core)
    _require_owner(core, slot)
    _require_current_role(core)
    core.slot_map.migrating[slot] = _find_target(core, slot, node_id, core.slot_map.migrating)
    _on_move_changed(core)


def set_slot_importing(core: ClusterCore, slot: int, node_id: str) -> None:
    """Serve the keys of a slot that arrives key by key to clients that send ASKING (CLUSTER SETSLOT IMPORTING)."""
    require_primary(core)
    _require_not_owner(core, slot)
    _require_current_role(core)
    core.slot_map.importing[slot] = _move_partner(core, node_id)
    core.slot_map.leaving.pop(slot, None)
    _on_move_changed(core)


def require_may_open_stray_keys(core: ClusterCore) -> None:
    """Reject opening a slot for the sake of keys that no migration accounts for, if that could lose writes."""
    _require_async(core, "This node has stray keys in the slot, and MIGRATE is not atomic across a failover")


def _require_owner(core: ClusterCore, slot: int) -> None:
    if core.slot_map.owners[slot] is not core.myself:
        raise ClusterError(f"I'm not the owner of hash slot {slot}")


def _require_not_owner(core: ClusterCore, slot: int) -> None:
    if core.slot_map.owners[slot] is core.myself:
        raise ClusterError(f"I'm already the owner of hash slot {slot}")


def _find_target(core: ClusterCore, slot: int, node_id: str, targets: Mapping[int, ClusterNode]) -> ClusterNode:
    target = _move_partner(core, node_id)
    earlier = targets.get(slot, target)
    if earlier.record.shard_id != target.record.shard_id:
        raise ClusterError(f"Hash slot {slot} is already migrating to {earlier.id}. Run `pyredis-cluster fix` first")
    return target


def set_slot_stable(core: ClusterCore, slot: int, now_ms: float) -> None:
    """Clear all marks of a slot (CLUSTER SETSLOT STABLE)."""
    core.advance(now_ms)
    require_primary(core)
    core.slot_map.importing.pop(slot, None)
    core.slot_map.migrating.pop(slot, None)
    _on_move_changed(core)
    _end_whole_move(core, slot)


def _end_whole_move(core: ClusterCore, slot: int) -> None:
    core.slot_map.arriving.pop(slot, None)
    if core.slot_map.leaving.pop(slot, None) is not None:
        core.roles.follow_if_drained(core.slot_map.owners[slot])


def confirm_slot_owner(core: ClusterCore, slot: int, node_id: str, now_ms: float) -> bool:
    """Handle CLUSTER SETSLOT NODE and return True, if the slot has moved to that node already. This saves nothing."""
    core.advance(now_ms)
    slot_map = core.slot_map
    owner = slot_map.owners[slot]
    is_open = slot in slot_map.migrating or slot in slot_map.importing
    if is_open or owner is None or owner.id != node_id or not owner.record.slots >> slot & 1:
        return False
    _end_whole_move(core, slot)
    return True


def require_all_keys_imported(core: ClusterCore, slot: int, now_ms: float) -> None:
    """Check that a slot's owner has no keys left in it, which this node's claim would cut off from clients.

    redis-cli leaves such keys behind, because it migrates only database 0. A failed owner is not asked.

    Raises:
        AnswerPending: Until the owner has answered.
    """
    core.advance(now_ms)
    for node, claimed in core.slot_map.owned_without_hints(core.nodes.values()).items():
        may_have_keys = node is not core.myself and (claimed | node.owned) >> slot & 1
        if not may_have_keys or node.failed:
            continue
        keys = core.key_migration.count_keys_at(node, slot)
        if keys is None:
            # This check is repeated while the claim waits for its vote.
            raise AnswerPending(
                f"Node {node.id} has not confirmed that hash slot {slot} is empty, or a majority has not granted an "
                "epoch for it, try again later"
            )
        if keys:
            raise ClusterError(
                f"Can't take hashslot {slot} while node {node.id} still holds {keys} keys for it. Migrate the keys of "
                "all databases, for example with `pyredis-cluster fix`"
            )


def set_slot_node(
    core: ClusterCore, slot: int, node_id: str, *, keys: int, now_ms: float, may_wait: bool = True
) -> None:
    """Assign a slot (CLUSTER SETSLOT NODE). `keys` is the number of local keys in it.

    The new owner claims the slot under a new epoch. Any other node keeps the assignment as a hint until that claim
    arrives.

    Raises:
        AnswerPending: Until a majority has granted the new owner's epoch, if that needs a vote.
    """
    core.advance(now_ms)
    require_primary(core)
    node = _require_primary_node(require_node(core, node_id), "Target node is not a master")
    owner = core.slot_map.owners[slot]
    if core.myself in (owner, node):
        _require_current_role(core)
    if owner is core.myself and node is not core.myself and keys:
        raise ClusterError(
            f"Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
        )
    if node is core.myself:
        _take_slot(core, slot, keys=keys, may_wait=may_wait)
        return
    if owner is core.myself and slot not in core.slot_map.migrating:
        _require_async(core, "CLUSTER SETSLOT MIGRATING has not moved this slot")
    core.slot_map.hint(1 << slot, node, now_ms)
    core.outbox.emit(SlotMapChanged())
    if owner is core.myself:
        # If the claim never arrives, the slot falls back to this shard, which must not report its keys as missing.
        core.slot_map.migrating[slot] = node
        core.outbox.persist()
        core.leadership.on_slots_lost(1 << slot)
        core.roles.on_slots_changed(0, node)
    _end_whole_move(core, slot)


def _take_slot(core: ClusterCore, slot: int, *, keys: int, may_wait: bool) -> None:
    slot_map = core.slot_map
    is_import = slot in slot_map.importing or slot_map.owners[slot] not in (None, core.myself)
    if is_import:
        if slot not in slot_map.importing:
            _require_async(core, "CLUSTER SETSLOT MIGRATING has not moved this slot")
        _require_no_handoff_or_election(core)
    has_new_epoch = outrank_unseen_claims(core, [slot], core.now_ms, may_wait=may_wait)
    # Under the same epoch, a replica without the slot's keys could be elected, and would erase their only copy.
    if is_import and not has_new_epoch and (keys or not core.config_epoch.is_highest()):
        _take_claim_epoch(core, 1 << slot)
    slot_map.importing.pop(slot, None)
    slot_map.arriving.pop(slot, None)
    if not keys or not slot_map.owned[slot]:
        slot_map.migrating.pop(slot, None)
    slot_map.assign(1 << slot, core.myself)
    core.change_self(slots=core.myself.record.slots | 1 << slot)
    core.outbox.emit(SlotMapChanged())  # `change_self` saw no change, because the slot was already assigned.


def reserve_epoch(core: ClusterCore, node_id: str, now_ms: float) -> int:
    """Return an epoch under which the given primary may claim slots of this node, or 0 if there is none yet.

    No epoch is requested while this node is itself waiting for slots to be released, or in sync mode, while it is not
    known to have all committed writes.
    """
    core.advance(now_ms)
    node = require_node(core, node_id)
    may_lack_writes = core.durability.is_sync and not core.leadership.can_commit()
    return 0 if core.slot_map.unreleased or may_lack_writes else core.reservation.request_epoch(node)


def claim_slots(core: ClusterCore, slots: int, epoch: int, now_ms: float) -> None:
    """Claim a set of slots under the epoch that their owner reserved. They are served once it releases them.

    Raises:
        StaleEpoch: If either node has already reached `epoch`. A higher one cannot be substituted, because the
            source must be able to override the claim.
    """
    core.advance(now_ms)
    require_primary(core)
    _require_no_handoff_or_election(core, reserved_epoch=epoch)
    if epoch > core.current_epoch + COUNTER_STEP_MAX:
        raise ClusterError(f"Invalid config epoch specified: {epoch}")
    for node in core.nodes.values():
        if node.owned & slots:
            _require_uncontested(core, node, epoch)
        if (node.owned & slots or node is core.myself) and node.config_epoch >= epoch:
            raise StaleEpoch(f"{node.id} has a configEpoch above {epoch}")
    drop_moves(core.slot_map.importing, slots)
    drop_moves(core.slot_map.migrating, slots)
    # A recent SETSLOT NODE that gave one of these slots away must not override the claim.
    core.slot_map.hints = {slot: hint for slot, hint in core.slot_map.hints.items() if not slots >> slot & 1}
    core.config_epoch.raise_epoch(epoch, slots)
    core.handoff.await_release(slots)


def apply_claim(core: ClusterCore, record: NodeRecord, now_ms: float) -> None:
    """Merge the record with which a migration target has claimed slots of this node."""
    core.advance(now_ms)
    core.merge(record)


def apply_release(core: ClusterCore, record: NodeRecord, now_ms: float) -> None:
    """Merge the record with which a migration source has released the slots that this node claimed."""
    core.advance(now_ms)
    if core.handoff.is_awaiting(record.id):
        core.merge(record)


def take_back_slots(core: ClusterCore, now_ms: float) -> bool:
    """Try to override any unannounced claim on this primary's slots with a later epoch.

    That needs votes, so repeat the call until it returns True or the claim arrives.
    """
    core.advance(now_ms)
    return core.config_epoch.renew_epoch()


def _on_move_changed(core: ClusterCore) -> None:
    core.outbox.emit(SlotMapChanged())
    core.outbox.persist()  # A node that forgot an IMPORTING slot in a crash would delete its keys.


def _require_no_handoff_or_election(core: ClusterCore, *, reserved_epoch: int = 0) -> None:
    """Reject a new epoch while it would decide the outcome of a slot handoff or an election."""
    if core.handoff.is_in_progress():
        raise ClusterError("Slots are being handed off, try again later")
    _require_uncontested(core, core.myself, reserved_epoch)


def _require_current_role(core: ClusterCore) -> None:
    """Reject a change of slots on a primary that may have been replaced, which would split or roll back its shard."""
    core.update_health()
    if core.health.may_be_replaced:
        raise ClusterError(f"This master may have been replaced ({core.health.reason}), try again later")


def _require_uncontested(core: ClusterCore, primary: ClusterNode, reserved_epoch: int) -> None:
    """Reject an epoch change during an election to replace `primary`, because one would undo the other's writes."""
    if core.voter.is_contested(primary, reserved_epoch):
        raise ClusterError(f"A replica of {primary.id} asks for votes to take its place, try again later")


def require_primary(core: ClusterCore) -> None:
    """Raise ClusterError on a replica or a witness."""
    if not core.myself.is_primary:
        raise ClusterError(f"Please use {SETSLOT_ON_REPLICA}.")
    _require_data_node(core)


def _move_partner(core: ClusterCore, node_id: str) -> ClusterNode:
    node = core.nodes.get(node_id)
    if node is None:
        raise ClusterError(f"I don't know about node {node_id}")
    return _require_primary_node(node, "Target node is not a master")
