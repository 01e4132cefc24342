"""The slots that CLUSTER SETSLOT has opened for migration, as part of the replicated data.

A replica must know them before it is promoted. Otherwise it would delete the keys that its primary had imported, and
report as missing the keys that its primary had moved away. As in Valkey, each change is a CLUSTER SETSLOT entry in the
journal, and a snapshot carries the whole state in an AUX field.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..arguments.numbers import integer_or_none

IMPORTING: Final = b"IMPORTING"
MIGRATING: Final = b"MIGRATING"
_AUX_FIELD: Final = b"cluster-open-slots"


class OpenSlot(NamedTuple):
    """The direction of a slot's migration, and the ID of the node at the other end."""

    state: bytes
    node_id: bytes


def is_setslot(args: list[bytes]) -> bool:
    return len(args) > 3 and args[0].upper() == b"CLUSTER" and args[1].upper() == b"SETSLOT"


class OpenSlots:
    """The open slots as of the journal's current offset."""

    def __init__(self) -> None:
        self.by_slot: dict[int, OpenSlot] = {}

    def update(self, current: dict[int, OpenSlot]) -> list[list[bytes]]:
        """Replace the state on a primary, and return the journal entries that do the same on its replicas."""
        closed = [_entry(slot, b"STABLE") for slot in self.by_slot if slot not in current]
        opened = [_entry(slot, *each) for slot, each in current.items() if self.by_slot.get(slot) != each]
        self.by_slot = current
        return closed + opened

    def entries(self) -> list[list[bytes]]:
        """Return the journal entries that recreate the state."""
        return [_entry(slot, *each) for slot, each in self.by_slot.items()]

    def apply(self, args: list[bytes]) -> None:
        """Apply a CLUSTER SETSLOT entry from a primary or an AOF."""
        slot, state = integer_or_none(args[2]), args[3].upper()
        if slot is None or not 0 <= slot < SLOT_COUNT:
            return
        if state in (IMPORTING, MIGRATING) and len(args) > 4:
            self.by_slot[slot] = OpenSlot(state, args[4])
        else:
            self.by_slot.pop(slot, None)

    def to_aux(self) -> dict[bytes, bytes]:
        """Return the AUX fields for a snapshot."""
        return {_AUX_FIELD: b",".join(b" ".join(args) for args in self.entries())} if self.by_slot else {}

    def load_aux(self, aux: Mapping[bytes, bytes]) -> None:
        """Replace the state with that of a snapshot."""
        self.by_slot = {}
        for line in aux.get(_AUX_FIELD, b"").split(b","):
            if is_setslot(args := line.split()):
                self.apply(args)


def _entry(slot: int, *state: bytes) -> list[bytes]:
    return [b"CLUSTER", b"SETSLOT", b"%d" % slot, *state]
