"""The ground truth of each key, whichever shard has it. Equal copies are not enough: a migration can damage them all."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from .contents import Entry, Key, may_expire_to
from .copies import Shard
from .history import Version


class _Write(NamedTuple):
    """An entry that a key has had. Once `version` is acknowledged, the earlier entries must not return."""

    entry: Entry | None
    shard: Shard | None
    version: Version | None = None


class Keys:
    def __init__(self) -> None:
        self._slots = defaultdict[int, dict[Key, list[_Write]]](dict)

    @property
    def slots(self) -> list[int]:
        """Those that have ever had a key."""
        return [*self._slots]

    @property
    def slot_count(self) -> int:
        return len(self._slots)

    def write(self, key: Key, entry: Entry | None, shard: Shard, version: Version | None) -> None:
        """Record a change. Without a version, it stays one possibility until a later write is acknowledged."""
        self._slots[key.slot].setdefault(key, [_Write(None, None)]).append(_Write(entry, shard, version))

    def was_last_written_in(self, key: Key, shard: Shard) -> bool:
        writes = self._slots[key.slot].get(key)
        return writes is not None and writes[-1].shard is shard

    def list_allowed(self, key: Key) -> Iterator[Entry | None]:
        """Yield the entries of the last acknowledged write and of all later ones, the latest first."""
        for write in reversed(self._slots[key.slot].get(key, [_Write(None, None)])):
            yield write.entry
            if write.version is not None and write.version.is_acknowledged:
                return

    def check(self, slot: int, shard: Shard, now_ms: int) -> str | None:
        """Compare the shard that owns a slot with the truth. From now on, only what it holds is true."""
        found = {entry.key: entry for entry in shard.history.head.content if entry.key.slot == slot}
        writes = self._slots[slot]
        for key in sorted(writes | found):
            entry, allowed = found.get(key), [*self.list_allowed(key)]
            if entry not in allowed and not any(may_expire_to(each, entry, now_ms) for each in allowed):
                return f"{key} is {entry} on {shard.leader}, not {allowed[0]}"
        self._slots[slot] = {key: [_Write(entry, shard)] for key, entry in found.items()}
        return None
