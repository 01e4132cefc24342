"""The queue of unpacked collections, which lets a background task (`Reclaimer`) pack them without a full scan.

A key is queued when a collection is stored or unpacked under it. It comes due after an idle time, or sooner if the
queue is long. By then the key may hold another value, or none.
"""

from typing import Final

IDLE_MS: Final = 2000
"""The minimum time for which a collection stays unpacked, unless the queue is long."""

QUEUED_MIN: Final = 512
QUEUED_MAX: Final = 8192
QUEUED_SHARE: Final = 32
"""The queue is long if it has more than 1/32 of the keys, within these bounds. Unpacking ten elements costs 1 KB."""

URGENT_FACTOR: Final = 3
"""Packing is falling behind if the queue exceeds its limit by this factor. A factor of two is normal."""


def queue_limit(keys: int) -> int:
    """Return the queue length beyond which keys are due immediately, in a database with `keys` keys."""
    return min(QUEUED_MAX, max(QUEUED_MIN, keys // QUEUED_SHARE))


class PackingQueue:
    """The queue of one database. Add a key with `recent[key] = None`."""

    __slots__ = ("_aging", "_rotated_ms", "recent")

    def __init__(self) -> None:
        self.recent: dict[bytes, None] = {}
        self._aging: dict[bytes, None] = {}
        self._rotated_ms = 0

    def __len__(self) -> int:
        return len(self.recent) + len(self._aging)

    def __contains__(self, key: object) -> bool:
        return key in self.recent or key in self._aging

    def is_behind(self, keys: int) -> bool:
        """Return whether packing is falling behind, in a database with `keys` keys."""
        return len(self) > URGENT_FACTOR * queue_limit(keys)

    def due(self, now_ms: int, keys: int, limit: int) -> list[bytes]:
        """Remove and return up to `limit` keys that are due for packing. `keys` is the size of the database."""
        if not self._aging:
            if len(self.recent) <= queue_limit(keys) and (not self.recent or now_ms - self._rotated_ms < IDLE_MS):
                if not self.recent:
                    self._rotated_ms = now_ms
                return []
            self._aging, self.recent = self.recent, self._aging
            self._rotated_ms = now_ms
        aging = self._aging
        return [aging.popitem()[0] for _ in range(min(limit, len(aging)))]
