"""Plan slot moves that even out a load, such as memory or CPU time. This is deterministic and does no I/O.

The best plan is a bin-packing problem, so this is a heuristic. A slot that exceeds any share gets a node to itself.
Then each node above its share gives slots that fit to the nodes below theirs, which moves no more load than it must.
If large slots leave an imbalance, pairs of nodes trade slots for as long as that brings them closer.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import nlargest
from itertools import combinations, islice, pairwise
from math import log

from .plan import Move, apportion, complete_weights

LARGE_SLOT_SHARE = 0.01
"""Slots with more than this part of the largest share are placed first. The others move in contiguous ranges."""
DENSITY_STEP = 8
"""Loads per byte are compared in powers of this. Finer steps would select for noise, and scatter the slots."""
EXCHANGES_MAX = 16
"""How many slots a node offers to another in exchange for smaller ones."""
ROUNDS_MAX = 32


@dataclass(frozen=True, slots=True)
class SlotUsage:
    """A slot's part of the load to balance, and the data that moves with it."""

    load: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class Balance:
    """A plan, with each node's share of the load and the slots that it owns afterwards."""

    moves: list[Move]
    shares: dict[str, float]
    owned: dict[str, set[int]]


def plan_balance(
    owned: Mapping[str, Sequence[int]],
    usage: Mapping[int, SlotUsage],
    weights: Mapping[str, float],
    threshold_percent: float,
) -> Balance:
    """Make the loads proportional to the weights, as far as whole slots allow.

    The default weight is 1, and weight 0 empties a node. Otherwise slots move only if that brings a node which is more
    than `threshold_percent` from its share noticeably closer. The search repeats on its own result, so that a second
    plan finds nothing to move.
    """
    weights = complete_weights(owned, weights)
    result = {node: set(slots) for node, slots in owned.items()}
    for _ in range(ROUNDS_MAX):
        search = _Search(result, usage, weights, threshold_percent / 100)
        if not search.improve():
            break
        # A primary that gave up its last slot would become a replica, even if it were about to receive others.
        if any(slots and weights[node] and search.owned[node].isdisjoint(slots) for node, slots in owned.items()):
            break
        result = search.owned
    moves = [
        Move(source, target, tuple(sorted(moved)))
        for source, slots in owned.items()
        for target in owned
        if source != target and (moved := result[target].intersection(slots))
    ]
    return Balance(moves, _divide(sum(usage[slot].load for slots in owned.values() for slot in slots), weights), result)


def _divide(load: int, weights: Mapping[str, float]) -> dict[str, float]:
    weight_sum = sum(weights.values())
    return {node: load * weight / weight_sum for node, weight in weights.items()}


class _Search:
    """One attempt to improve an assignment of slots. A node with a weight keeps its least loaded slot."""

    def __init__(
        self,
        owned: Mapping[str, set[int]],
        usage: Mapping[int, SlotUsage],
        weights: Mapping[str, float],
        tolerance: float,
    ) -> None:
        self.owned = {node: set(slots) for node, slots in owned.items()}
        self._before, self._usage, self._weights, self._tolerance = owned, usage, weights, tolerance
        self._kept = {
            min((usage[slot].load, slot) for slot in slots)[1]
            for node, slots in owned.items()
            if slots and weights[node]
        }
        self._loads = {node: self._load_of(slots) for node, slots in owned.items()}
        total = sum(self._loads.values())
        self._loads_before = dict(self._loads)
        self._shares = dict.fromkeys(owned, 0.0) | self._isolate_oversized(total)
        self._receivers = [node for node, share in self._shares.items() if share]

    def _isolate_oversized(self, load: int) -> dict[str, float]:
        """Return the shares: one oversized slot for some nodes, and the rest of the load for the others."""
        shares: dict[str, float] = {}
        free = {node: weight for node, weight in self._weights.items() if weight}
        by_load = ((self._usage[slot].load, slot, node) for node, slots in self._before.items() for slot in slots)
        largest = nlargest(len(free) - 1, by_load)
        owners = {owner for _, _, owner in largest}
        for slot_load, slot, owner in largest:
            if slot_load <= max(_divide(load, free).values()):
                break
            host = owner if owner in free else min(free, key=lambda node: (node in owners, self._loads[node]))
            self._move(owner, host, [slot])
            self._kept.add(slot)
            shares[host] = slot_load
            load -= slot_load
            del free[host]
        return shares | _divide(load, free)

    def improve(self) -> bool:
        """Change `owned`, and return whether the result is worth a migration."""
        errors = {node: abs(self._loads_before[node] / self._shares[node] - 1) for node in self._receivers}
        errors = {node: error for node, error in errors.items() if error > self._tolerance}
        emptied = [node for node, slots in self._before.items() if slots and not self._weights[node]]
        if not errors and not emptied:
            return False
        self._give_surpluses()
        for node in emptied:
            for slot in self._candidates(node):
                self._move(node, min(self._receivers, key=self._level), [slot])
        for _ in range(ROUNDS_MAX):
            pairs = combinations(sorted(self._receivers, key=self._level), 2)
            if not sum(self._trade(high, low) for low, high in pairs):
                break
        self._close_gaps()
        for node in emptied:
            rest = iter(sorted(self.owned[node]))
            for target, count in apportion(self._weights, len(self.owned[node]), {}).items():
                self._move(node, target, [*islice(rest, count)])
        return bool(emptied) or any(error - self._error(node) > self._tolerance / 2 for node, error in errors.items())

    def _give_surpluses(self) -> None:
        nodes = sorted(self.owned, key=self._surplus)
        for source in reversed(nodes):
            for target in nodes:
                if (amount := min(self._surplus(source), -self._surplus(target))) > 0:
                    self._move(source, target, self._fit(self._candidates(source), amount))

    def _trade(self, high: str, low: str) -> bool:
        """Bring two nodes closer to the same level, and return whether that was needed and possible."""
        gap = self._level(high) - self._level(low)
        if gap <= self._tolerance / 2 or max(self._error(high), self._error(low)) <= self._tolerance:
            return False
        gap_per_load = 1 / self._shares[high] + 1 / self._shares[low]
        amount = gap / gap_per_load
        for given, taken in self._offers(high, low, amount):
            gain = amount - abs(amount - self._load_of(given) + self._load_of(taken))
            # Half a unit of load is more than any rounding error.
            if gain > max(0.5, self._tolerance / (1 if taken else 4) / gap_per_load):
                self._move(high, low, given)
                self._move(low, high, taken)
                return True
        return False

    def _offers(self, high: str, low: str, amount: float) -> Iterator[tuple[list[int], list[int]]]:
        """Yield slots to give and slots to take back that shift about `amount`, the smallest trade first."""
        candidates = self._candidates(high)
        yield self._fit(candidates, amount), []
        too_large = {load: slot for slot in candidates if (load := self._usage[slot].load) > amount}
        returnable = self._candidates(low)
        for load in sorted(too_large)[:EXCHANGES_MAX]:
            yield [too_large[load]], []
            yield [too_large[load]], self._fit(returnable, load - amount)
            yield [too_large[load]], self._fit(returnable, load - amount / 2)

    def _candidates(self, node: str) -> list[int]:
        """Return the slots that can take load off a node: those that move anyway, then the most load per byte."""

        def rank(slot: int) -> tuple[bool, int, int, int]:
            usage = self._usage[slot]
            density = int(log(usage.load / max(1, usage.size_bytes) / load_per_byte, DENSITY_STEP))
            is_large = usage.load > LARGE_SLOT_SHARE * largest_share
            return slot not in self._before[node], density, usage.load * is_large, slot

        load_per_byte = self._loads[node] / max(1, sum(self._usage[slot].size_bytes for slot in self.owned[node]))
        largest_share = max(self._shares.values())
        return sorted((slot for slot in self.owned[node] - self._kept if self._usage[slot].load), key=rank)[::-1]

    def _fit(self, slots: Iterable[int], amount: float) -> list[int]:
        chosen = []
        for slot in slots:
            if self._usage[slot].load <= amount:
                chosen.append(slot)
                amount -= self._usage[slot].load
        return chosen

    def _close_gaps(self) -> None:
        """Move the unused slots between two that go to the same node, so that the slot map has few ranges."""
        owners = {slot: node for node, slots in self.owned.items() for slot in slots}
        for source, slots in self._before.items():
            used = sorted(slot for slot in slots if self._usage[slot] != SlotUsage(0, 0) or slot in self._kept)
            for first, last in pairwise(used):
                if owners[first] == owners[last] != source:
                    self._move(source, owners[first], [*slots.intersection(range(first + 1, last))])

    def _move(self, source: str, target: str, slots: list[int]) -> None:
        self.owned[source].difference_update(slots)
        self.owned[target].update(slots)
        self._loads[source] -= self._load_of(slots)
        self._loads[target] += self._load_of(slots)

    def _load_of(self, slots: Iterable[int]) -> int:
        return sum(self._usage[slot].load for slot in slots)

    def _surplus(self, node: str) -> float:
        return self._loads[node] - self._shares[node]

    def _level(self, node: str) -> float:
        return self._loads[node] / self._shares[node]

    def _error(self, node: str) -> float:
        return abs(self._level(node) - 1)
