"""Find the heaviest items of a stream in bounded memory: Space-Saving (Metwally, Agrawal and El Abbadi, 2005).

Every item that weighs more than `total / entries_max` is retained. Reported weights are lower bounds.
"""

import heapq


class HeavyHitters:
    """Tracks the approximate weights of up to `entries_max` items."""

    def __init__(self, entries_max: int) -> None:
        self._entries_max = entries_max
        self._weights: dict[bytes, list[int]] = {}
        """For each item: an upper bound on its weight, and the part of that inherited from evicted items."""
        self._lightest: list[tuple[int, bytes]] = []
        """A min-heap of (weight, item). The weights may be stale."""
        self.total = 0

    def add(self, item: bytes, weight: int) -> None:
        """Add `weight` to the item. Amortized O(log entries)."""
        self.total += weight
        known = self._weights.get(item)
        if known is not None:
            known[0] += weight
            return
        inherited = self._drop_lightest() if len(self._weights) >= self._entries_max else 0
        self._weights[item] = [inherited + weight, inherited]
        heapq.heappush(self._lightest, (inherited + weight, item))

    def _drop_lightest(self) -> int:
        """Evict the lightest item and return its weight."""
        while True:
            heap_weight, item = self._lightest[0]
            current = self._weights[item][0]
            if current == heap_weight:
                heapq.heappop(self._lightest)
                del self._weights[item]
                return current
            heapq.heapreplace(self._lightest, (current, item))

    def top(self, count: int) -> list[tuple[bytes, int]]:
        """Return the heaviest items, each with a lower bound on its weight. O(entries log entries)."""
        certain = [(item, weight - inherited) for item, (weight, inherited) in self._weights.items()]
        found = heapq.nlargest(count, certain, key=lambda each: each[1])
        return [each for each in found if each[1]]
