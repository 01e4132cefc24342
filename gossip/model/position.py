"""The position of a copy of a shard's data, and what a node reports about its copy."""

from dataclasses import dataclass
from typing import Final, NamedTuple


class Position(NamedTuple):
    """The config epoch and the epoch of the primary that made a copy's last write, and the replication offset.

    An epoch has one writer, so a higher offset in the same epoch has every write of a lower one. A later epoch starts
    from the copy that was chosen, and so outranks whatever an earlier one has beyond that.

    The config epoch decides only after a TAKEOVER, when the old primary may have won epochs that the new one has not
    heard of. The side that keeps the slots must keep its data too.
    """

    config_epoch: int
    epoch: int
    offset: int

    def __str__(self) -> str:
        return f"{self.config_epoch}:{self.epoch}:{self.offset}"


NO_DATA: Final = Position(0, 0, 0)
"""The position of a copy that is empty or belongs to another shard."""

LOADING: Final = 1
INTACT: Final = 2
UNHEALTHY: Final = 4
CAN_LEAD: Final = 8
LEADING: Final = 16
DAMAGED: Final = 32
CANDIDATE: Final = 64
RECEIVING: Final = 128
OUTDATED: Final = 256
"""The flags of a `CopyStatus`. The position of a copy that is LOADING, LEADING or RECEIVING may still rise.

A CANDIDATE has an open ballot to replace its primary. A RECEIVING replica has sent PSYNC on a link that is still open.
An OUTDATED primary has an old nodes.conf. See `recovery.rule.Copy` for the others.
"""
FLAG_NAMES: Final = {
    LOADING: "loading",
    INTACT: "intact",
    UNHEALTHY: "unhealthy",
    CAN_LEAD: "can-lead",
    LEADING: "leading",
    DAMAGED: "damaged",
}


@dataclass(slots=True, init=False)
class CopyStatus:
    """What a node says about its copy in each datagram. `shard` is the `shard_tag` of the data, not of the node."""

    shard: int
    config_epoch: int
    epoch: int
    offset: int
    flags: int

    # Written by hand so that mypyc compiles it. It runs for every datagram.
    def __init__(self, shard: int, config_epoch: int, epoch: int, offset: int, flags: int) -> None:
        self.shard = shard
        self.config_epoch = config_epoch
        self.epoch = epoch
        self.offset = offset
        self.flags = flags

    def position(self, shard_id: str) -> Position:
        """Return the position of the copy in the given shard."""
        return Position(self.config_epoch, self.epoch, self.offset) if self.shard == shard_tag(shard_id) else NO_DATA


def shard_tag(shard_id: str) -> int:
    """Return the first 60 bits of a shard ID, or 0 for ""."""
    return int(shard_id[:15] or "0", 16)


def parse_position(text: str) -> Position:
    """Parse what `Position.__str__` returns, or raise ValueError."""
    config_epoch, epoch, offset = map(int, text.split(":"))
    return Position(config_epoch, epoch, offset)
