"""Estimate how much memory a plan moves and whether it fits on the targets."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from ..admin.plan import Move
from ..admin.topology import Member, Topology
from ..errors import NodeRefused, PlanError
from ..resharding.slot_keys import count_keys
from .render import format_bytes

SLOTS_PER_CALL = 512
"""Limits how long one CLUSTER SLOT-STATS call blocks the node, which samples keys in each slot."""


def slots_bytes(owner: Member, slots: Sequence[int]) -> int:
    """Estimate the memory that the keys of some slots use on their owner.

    Uses CLUSTER SLOT-STATS if `cluster-slot-stats-enabled` is set, and otherwise the slots' share of the node's keys.
    """
    if not owner.key_count:
        return 0
    reported = _read_slot_stats_bytes(owner, set(slots))
    if reported is not None:
        return reported
    return int(owner.info.get("used_memory_dataset", 0)) * sum(count_keys(owner.connection, slots)) // owner.key_count


def read_slot_stats(
    owner: Member, slots: set[int], per_call: int = SLOTS_PER_CALL
) -> Iterator[tuple[int, dict[bytes, int]]]:
    """Yield each of these slots with its CLUSTER SLOT-STATS, or raise NodeRefused."""
    for first in {slot - slot % per_call for slot in slots}:
        for slot, fields in owner.connection.call("CLUSTER", "SLOT-STATS", "SLOTSRANGE", first, first + per_call - 1):
            if slot in slots:
                yield slot, dict(zip(fields[::2], fields[1::2], strict=True))


def add_derived_memory(owner: Member, stats: Mapping[int, dict[bytes, int]]) -> None:
    """Spread the memory of a node's indexes over the `memory-bytes` of all of its slots, in proportion to them."""
    keys_bytes = sum(each.get(b"memory-bytes", 0) for each in stats.values())
    if keys_bytes and "module_observers" in owner.info:
        factor = max(1, int(owner.info["used_memory_dataset"]) / keys_bytes)
        for each in stats.values():
            each[b"memory-bytes"] = int(each[b"memory-bytes"] * factor)


def _read_slot_stats_bytes(owner: Member, slots: set[int]) -> int | None:
    try:
        stats = dict(read_slot_stats(owner, set(owner.myself.slots) if "module_observers" in owner.info else slots))
        add_derived_memory(owner, stats)
        return sum(stats[slot][b"memory-bytes"] for slot in slots)
    except NodeRefused, KeyError:
        return None


def require_capacity(topology: Topology, moved: Iterable[tuple[Move, int]]) -> None:
    """Raise PlanError if the moves, each with its bytes, would take a node over its memory limit."""
    if problems := "; ".join(find_memory_warnings(topology, moved)):
        raise PlanError(f"{problems}. Raise the limit, or spread the keys over more shards.")


def find_memory_warnings(topology: Topology, moved: Iterable[tuple[Move, int]]) -> Iterator[str]:
    """Yield a warning for each node that would exceed its memory limit. `moved` pairs each move with its bytes."""
    gains: Counter[str] = Counter()
    for move, size_bytes in moved:
        gains[move.target] += size_bytes  # What the node gives away may leave only afterwards.
    for node_id, gain_bytes in (+gains).items():
        member = topology.members[node_id]
        use = member.memory_use
        if use is not None and use.used_bytes + gain_bytes > use.limit_bytes:
            yield (
                f"{member.address} would hold about {format_bytes(use.used_bytes + gain_bytes)}, "
                f"over its {use.limit} of {format_bytes(use.limit_bytes)}"
            )
