"""Plan slot repairs from what the primaries report, following the rules of `redis-cli --cluster fix`.

After the repairs every slot is closed, has one owner, and has all of its keys on that owner.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from pyredis_cluster.gossip.model.slots import SLOT_COUNT


@dataclass(frozen=True, slots=True)
class PrimaryState:
    """One reachable primary's owned slots, open slots and key count per slot."""

    node_id: str
    config_epoch: int
    owned: frozenset[int]
    migrating: Mapping[int, str]
    importing: Mapping[int, str]
    key_counts: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class SlotRepair:
    """The steps that repair one slot, in order.

    Attributes:
        problem: A description for the user.
        assign: Whether to make `owner` the owner first.
        finish_from: The source of an interrupted migration to finish.
        collect_from: The nodes whose keys move to the owner.
        close: The nodes that get CLUSTER SETSLOT STABLE.
        is_vacant: Whether no reachable primary claims the slot, has it open or has keys in it.
    """

    slot: int
    problem: str
    owner: str
    assign: bool = False
    finish_from: str | None = None
    collect_from: tuple[str, ...] = ()
    close: tuple[str, ...] = ()
    is_vacant: bool = False

    @property
    def only_closes(self) -> bool:
        """Whether the repair changes no owner and moves no key."""
        return not (self.assign or self.finish_from or self.collect_from)


def plan_fix(primaries: Iterable[PrimaryState], owned_elsewhere: frozenset[int]) -> list[SlotRepair]:
    """Return a repair for each slot that needs one, in ascending order.

    `owned_elsewhere` are the slots of unreachable primaries, which are skipped. Empty unassigned slots go to the
    primaries with the fewest slots, in contiguous runs.
    """
    states = list(primaries)
    if not states:
        return []
    used = {slot for each in states for slot in (*each.owned, *each.key_counts, *each.migrating, *each.importing)}
    repairs = [repair for slot in used - owned_elsewhere if (repair := _plan_slot(slot, states))]
    slot_counts = Counter({primary.node_id: len(primary.owned) for primary in states})
    slot_counts.update(repair.owner for repair in repairs if repair.assign)
    vacant = sorted({*range(SLOT_COUNT)} - used - owned_elsewhere)
    owners = []
    for _ in vacant:
        owners.append(min(slot_counts, key=lambda node_id: (slot_counts[node_id], node_id)))
        slot_counts[owners[-1]] += 1
    repairs += (
        SlotRepair(slot, "has no owner", owner, assign=True, is_vacant=True)
        for slot, owner in zip(vacant, sorted(owners), strict=True)
    )
    return sorted(repairs, key=lambda repair: repair.slot)


def _plan_slot(slot: int, states: list[PrimaryState]) -> SlotRepair | None:
    claimants = [primary for primary in states if slot in primary.owned]
    holders = [primary for primary in states if slot in primary.key_counts]
    open_on = [primary for primary in states if slot in primary.migrating or slot in primary.importing]
    if len(claimants) == 1 and not open_on and all(holder is claimants[0] for holder in holders):
        return None
    if len(claimants) == 1:
        return _plan_owned(slot, claimants[0], holders, open_on)
    if claimants:
        problem = f"is claimed by {len(claimants)} nodes"
        owner = max(claimants, key=lambda claimant: (_keys(claimant, slot), claimant.config_epoch))
    else:
        problem = "has no owner"
        owner = max(holders or open_on, key=lambda primary: (_keys(primary, slot), primary.config_epoch))
    collect = tuple(primary.node_id for primary in states if primary is not owner and primary in (*holders, *claimants))
    close = tuple(p.node_id for p in open_on if p is not owner and p.node_id not in collect)
    return SlotRepair(slot, problem, owner.node_id, True, None, collect, close)


def _plan_owned(slot: int, owner: PrimaryState, holders: list[PrimaryState], open_on: list[PrimaryState]) -> SlotRepair:
    target_id = owner.migrating.get(slot)
    target = next((p for p in open_on if p.node_id == target_id and p.importing.get(slot) == owner.node_id), None)
    if target is None and target_id is not None:
        # The target lost its IMPORTING state, for example in a failover. Finish the migration anyway: closing the
        # slot first would let clients see the keys that have already moved as missing.
        candidates = [holder for holder in holders if holder is not owner]
        target = max(candidates, key=lambda p: (p.node_id == target_id, _keys(p, slot)), default=None)
    stray_holders = [holder for holder in holders if holder not in (owner, target)]
    collect = tuple(holder.node_id for holder in stray_holders)
    if target is not None:
        close = tuple(p.node_id for p in open_on if p not in (owner, target, *stray_holders))
        problem = "has an unfinished migration"
        return SlotRepair(slot, problem, target.node_id, False, owner.node_id, collect, close)
    close = tuple(p.node_id for p in open_on if p not in stray_holders)
    problem = "is open" if open_on else "has keys on a node that does not own it"
    return SlotRepair(slot, problem, owner.node_id, False, None, collect, close)


def _keys(primary: PrimaryState, slot: int) -> int:
    return primary.key_counts.get(slot, 0)
