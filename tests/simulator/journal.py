"""The data of a simulated host: a few keys that are spread over the slots, and the journal that led to them.

Each write extends the value that it finds, so a value shows all writes before it. Entries and values never change once
they are in a journal, so hosts, links and disks share them.
"""

from __future__ import annotations

from typing import Final

from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

KEYS: Final = 16
KEY_SLOTS: Final = tuple(key * SLOT_COUNT // KEYS for key in range(KEYS))


class Value:
    """The result of `depth` writes to a key, the last of which found `parent`. See `Ledger` for `losses_before`."""

    def __init__(self, parent: Value | None, losses_before: int = 0) -> None:
        self.losses_before = losses_before
        self.parent = parent
        self.depth: int = parent.depth + 1 if parent is not None else 0

    def ancestor(self, depth: int) -> Value:
        value = self
        while value.depth > depth and value.parent is not None:
            value = value.parent
        return value

    def contains(self, other: Value) -> bool:
        return self.ancestor(other.depth) is other

    def common_ancestor(self, other: Value) -> Value:
        """Return the latest value that both contain."""
        mine, theirs = self.ancestor(other.depth), other.ancestor(self.depth)
        while mine is not theirs and mine.parent is not None and theirs.parent is not None:
            mine, theirs = mine.parent, theirs.parent
        return mine


MISSING: Final = Value(None)
EMPTY: Final = [MISSING] * KEYS


def keys_in(slots: int) -> list[int]:
    return [key for key, slot in enumerate(KEY_SLOTS) if slots >> slot & 1]


class Entry:
    """A journal entry of `size` bytes, together with the state after it.

    Attributes:
        epoch_end: The offset at which the data stopped following the primary that started `epoch`, or -1.
        records: The records that this entry carries to the replicas.
        truth: What only the checks know about the data.
    """

    def __init__(self, parent: Entry | None, size: int = 1) -> None:
        self.parent = parent
        self.offset: int = parent.offset + size if parent is not None else 0
        self.values: list[Value] = parent.values if parent is not None else EMPTY
        self.shard_id: str = parent.shard_id if parent is not None else ""
        self.config_epoch: int = parent.config_epoch if parent is not None else 0
        self.epoch: int = parent.epoch if parent is not None else 0
        self.epoch_end: int = parent.epoch_end if parent is not None else -1
        self.records: list[NodeRecord] | None = None
        self.truth: Truth = parent.truth if parent is not None else Truth("", (0, 0.0), (0, 0.0), 0)

    def ancestor(self, offset: int) -> Entry:
        entry = self
        while entry.offset > offset and entry.parent is not None:
            entry = entry.parent
        return entry


class Truth:
    """Where data came from, regardless of its offset and of the epochs that the core has put into the journal.

    Attributes:
        shard_id: The shard of the last serving primary that appended to the journal.
        appended: That primary's config epoch, and the simulation's time.
        written: The same for the last change to a key.
        losses: The set of permitted losses that the data has been through. See `Ledger`.
    """

    def __init__(self, shard_id: str, appended: tuple[int, float], written: tuple[int, float], losses: int) -> None:
        self.shard_id = shard_id
        self.appended = appended
        self.written = written
        self.losses = losses

    def is_later_than(self, other: Truth, shard_id: str) -> bool:
        """Return whether this data has a write of the shard that is later than all of `other`."""
        return self.shard_id == shard_id and self.written > (other.appended if other.shard_id == shard_id else (0, 0.0))
