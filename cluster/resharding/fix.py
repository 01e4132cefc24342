"""Apply slot repairs: assign owners, finish interrupted migrations, collect stray keys and close open slots."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from pyredis_cluster.client.protocol.errors import ResponseError

from ..admin.topology import Member, Topology
from ..errors import NodeRefused, OperatorError
from .fix_plan import SlotRepair
from .migrate_keys import CALL_TIMEOUT_MS, announce_owner, collect_keys, move_slot

# Slots per transaction. Each transaction costs one epoch and one write of nodes.conf.
ASSIGN_SLOTS_MAX = 512


@dataclass(slots=True)
class FixOutcome:
    """What a fix has done so far."""

    slots_fixed: int = 0
    keys_moved: int = 0

    def count_keys(self, number: int) -> None:
        self.keys_moved += number


def fix_slots(
    topology: Topology,
    repairs: Sequence[SlotRepair],
    on_repaired: Callable[[SlotRepair], None],
    *,
    discard_hidden: bool = False,
) -> FixOutcome:
    """Apply repairs, calling `on_repaired` after each one.

    The first failure raises OperatorError. Finished repairs are kept, so running `fix` again resumes. A key that has
    different values on two nodes is a failure, unless `discard_hidden` allows deleting the hidden copy.
    """
    outcome = FixOutcome()
    for repair in repairs:
        _protect_stray_keys(topology, repair)
    for owner_id, batch in _assignments(repairs):
        owner = topology.members[owner_id]
        slots = [repair.slot for repair in batch]
        _assign(slots, owner)
        announce_owner(slots, owner_id, topology.primaries)
    for repair in repairs:
        _fix_slot(topology, repair, outcome, discard_hidden=discard_hidden)
        outcome.slots_fixed += 1
        on_repaired(repair)
    return outcome


def _protect_stray_keys(topology: Topology, repair: SlotRepair) -> None:
    """Mark a slot as importing wherever it has stray keys.

    Otherwise a node would drop them when it loses that slot, or loses its last one and becomes a replica.
    """
    sources = dict.fromkeys(repair.collect_from, repair.owner)
    if repair.finish_from is not None:
        sources[repair.owner] = repair.finish_from
    for node_id, source_id in sources.items():
        holder = topology.members[node_id]
        if repair.slot in holder.myself.slots:  # A node cannot import its own slot.
            holder.connection.pipeline([("CLUSTER", "DELSLOTS", repair.slot)])
        holder.connection.call("CLUSTER", "SETSLOT", repair.slot, "IMPORTING", source_id)


def _assignments(repairs: Sequence[SlotRepair]) -> Iterator[tuple[str, list[SlotRepair]]]:
    """Yield batches of slots to assign, each with its owner's ID."""
    by_owner: dict[str, list[SlotRepair]] = {}
    for repair in repairs:
        if repair.assign:
            by_owner.setdefault(repair.owner, []).append(repair)
    for owner_id, batch in by_owner.items():
        for start in range(0, len(batch), ASSIGN_SLOTS_MAX):
            yield owner_id, batch[start : start + ASSIGN_SLOTS_MAX]


def _fix_slot(topology: Topology, repair: SlotRepair, outcome: FixOutcome, *, discard_hidden: bool) -> None:
    slot, owner = repair.slot, topology.members[repair.owner]
    if repair.finish_from is not None:
        source = topology.members[repair.finish_from]
        others = [primary for primary in topology.primaries if primary not in (source, owner)]
        move_slot(slot, source, owner, others, outcome.count_keys, discard_hidden=discard_hidden)
    for node_id in repair.collect_from:
        collect_keys(slot, topology.members[node_id], owner, outcome.count_keys, discard_hidden=discard_hidden)
    for node_id in repair.close:
        topology.members[node_id].connection.call("CLUSTER", "SETSLOT", slot, "STABLE")


def _assign(slots: Sequence[int], owner: Member) -> None:
    """Make a node claim slots with a new, highest epoch.

    Slots without an owner are only added, so the node rejects them if they have got one since the plan was made.
    Others take a transaction, as in redis-cli, because gossip could set another owner between DELSLOTS and ADDSLOTS.
    """
    if {*slots}.isdisjoint(slot for view in owner.views.values() for slot in view.slots):
        owner.connection.call("CLUSTER", "ADDSLOTS", *slots, timeout_ms=CALL_TIMEOUT_MS)
        owner.connection.call("CLUSTER", "BUMPEPOCH")
        return
    *_, replies = owner.connection.pipeline(
        [
            ("MULTI",),
            *(("CLUSTER", "DELSLOTS", slot) for slot in slots),
            ("CLUSTER", "ADDSLOTS", *slots),
            *(("CLUSTER", "SETSLOT", slot, "STABLE") for slot in slots if slot in owner.myself.migrating),
            ("CLUSTER", "BUMPEPOCH"),
            ("EXEC",),
        ],
        CALL_TIMEOUT_MS,
    )
    if isinstance(replies, ResponseError):
        raise NodeRefused(owner.address, "CLUSTER ADDSLOTS", replies.message)
    if not isinstance(replies, list):
        raise OperatorError(f"{owner.address} did not run CLUSTER ADDSLOTS")
    # Ignore the DELSLOTS replies: it fails for a slot that is already unassigned.
    for reply in replies[len(slots) :]:
        if isinstance(reply, ResponseError):
            raise NodeRefused(owner.address, "CLUSTER ADDSLOTS", reply.message)
