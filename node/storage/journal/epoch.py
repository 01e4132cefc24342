"""The shard and the epoch under which the data was written, as part of the replicated data.

Together with the journal's offset they are the data's position, which decides which copy of a shard survives. A
primary starts each epoch with a journal entry, and a snapshot carries the epoch in an AUX field.
"""

import re
from collections.abc import Mapping
from typing import Final

from ...host.system import HOST

EPOCH: Final = b"EPOCH"
"""The entry is `REPLCONF GETACK * EPOCH value`. Redis ignores the arguments after GETACK."""
_AUX_FIELD: Final = b"cluster-epoch"
_VALUE: Final = re.compile(
    rb"([0-9a-f]{40}):(\d{1,19}):(\d{1,19}):(\d{0,18}):([0-9a-f]{0,16})((?:,[0-9a-f]{0,16}:\d{0,18})*)"
)
ANCESTORS_MAX: Final = 16
SENTINEL_SHARD_ID: Final = "0" * 40
"""In the data files of 0.2.0 and 0.3.0, the only sign that Sentinel monitors a replica."""


class DataEpoch:
    """The epoch as of the journal's current offset. `shard_id` is "" if no cluster has granted one.

    Attributes:
        numbers: The config epoch and the epoch.
        end_offset: Where the data stopped following that epoch's writer, or None. Later entries were made by a primary
            that had not won an epoch yet. They were not acknowledged, and do not count.
        timeline: A random ID that changes with each promotion or restart of the writer. Epochs do not identify a
            history, because a TAKEOVER or a restored disk can repeat one.
        ancestors: The latest timelines that led to this one, each with the offset at which it was left, or with None
            if an election has dropped its tail.
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.shard_id = ""
        self.numbers = 0, 0
        self.end_offset: int | None = None
        self.timeline = b""
        self.ancestors: list[tuple[bytes, int | None]] = []

    def position(self, offset: int) -> tuple[str, int, int, int]:
        """Return the shard ID, `numbers` and the offset that counts, for a journal at `offset`."""
        return self.shard_id, *self.numbers, offset if self.end_offset is None else min(offset, self.end_offset)

    def start(self, shard_id: str, config_epoch: int, epoch: int, *, may_drop_tail: bool) -> None:
        """Start an epoch, and a new timeline if the last one has ended."""
        if shard_id != self.shard_id:
            self.timeline, self.ancestors = _new_timeline(), []
        elif self.end_offset is not None:
            parent = self.timeline, None if may_drop_tail else self.end_offset
            self.timeline, self.ancestors = _new_timeline(), [*self.ancestors, parent][-ANCESTORS_MAX:]
        self.shard_id, self.numbers, self.end_offset = shard_id, (config_epoch, epoch), None

    def end(self, offset: int) -> None:
        if self.end_offset is None:
            self.end_offset = offset

    def overrides(self, other: DataEpoch, offset: int) -> bool:
        """Return whether another copy, whose journal is at `offset`, may have writes that this one lacks.

        A tail that an election has dropped does not count.
        """
        if other.shard_id != self.shard_id:
            return True
        if other.timeline == self.timeline:
            return False
        left_at = dict(self.ancestors).get(other.timeline, -1)
        return left_at is not None and left_at < other.position(offset)[-1]

    def _encode(self) -> bytes:
        head = b"%b:%d:%d:%b:%b" % (self.shard_id.encode(), *self.numbers, _render(self.end_offset), self.timeline)
        return head + b"".join(b",%b:%b" % (timeline, _render(offset)) for timeline, offset in self.ancestors)

    def apply(self, value: bytes) -> None:
        """Apply the value of a journal entry or an AUX field. An invalid one means no epoch."""
        self.clear()
        if found := _VALUE.fullmatch(value):
            shard_id, config_epoch, epoch, end, self.timeline, ancestors = found.groups()
            self.shard_id, self.numbers, self.end_offset = (
                shard_id.decode(),
                (int(config_epoch), int(epoch)),
                _parse(end),
            )
            self.ancestors = [(name, _parse(offset)) for name, offset in re.findall(rb",(\w*):(\d*)", ancestors)]

    def entry(self) -> list[bytes]:
        return [b"REPLCONF", b"GETACK", b"*", EPOCH, self._encode()]

    def entries(self) -> list[list[bytes]]:
        """Return the journal entries that recreate the state."""
        return [self.entry()] if self.shard_id else []

    def to_aux(self) -> dict[bytes, bytes]:
        return {_AUX_FIELD: self._encode()} if self.shard_id else {}

    def load_aux(self, aux: Mapping[bytes, bytes]) -> None:
        self.apply(aux.get(_AUX_FIELD, b""))


def _new_timeline() -> bytes:
    return HOST.random_hex(8).encode()


def _render(offset: int | None) -> bytes:
    return b"" if offset is None else b"%d" % offset


def _parse(offset: bytes) -> int | None:
    return int(offset) if offset else None
