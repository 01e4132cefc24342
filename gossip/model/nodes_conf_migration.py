"""Bring the `vars` line of an earlier release's nodes.conf to the current format."""

from struct import Struct
from typing import Final

_TERM_HEADER: Final = Struct(">20sIIII")
"""The shard, the term as the mode's epoch and a counter, and the two halves of the version."""
_EPOCH_HEADER: Final = Struct(">20sQQII")


def upgrade_var(name: str, value: str) -> tuple[str, str]:
    """Return a variable's current name and value, or raise ValueError.

    The other variables that have been dropped are skipped like any unknown one. `syncPromises` bound only the
    elections of running nodes, and the position in the data files replaces `generationFlags` and `promotionFlags`.
    """
    if name == "syncSets":  # Before 0.2.0
        return "inSyncSets", ",".join(map(_upgrade_sync_set, value.split(",")))
    if name == "removals":  # 0.3.0 lacked the last field.
        return name, ",".join(entry + ":0" * (entry.count(":") == 3) for entry in value.split(","))
    return name, value


def _upgrade_sync_set(entry: str) -> str:
    """Terms were not epochs. So the set gets epoch 0, below that of any new set, and its version keeps the order."""
    data = bytes.fromhex(entry)
    if len(data) < _TERM_HEADER.size:
        raise ValueError("an in-sync set is too short")
    shard, mode_epoch, counter, _, version = _TERM_HEADER.unpack_from(data)
    return (_EPOCH_HEADER.pack(shard, mode_epoch, 0, counter, version) + data[_TERM_HEADER.size :]).hex()
