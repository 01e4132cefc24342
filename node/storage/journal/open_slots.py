"""The slots that CLUSTER SETSLOT has opened for migration, as part of the replicated data.

A promoted replica or a restarted primary must know them. Otherwise it would delete the keys that were imported, and
report as missing the keys that were moved away. As in Valkey, each change is a CLUSTER SETSLOT entry in the
journal, and a snapshot carries the whole state in an AUX field.
"""

from collections.abc import Mapping
from typing import Final

from pyredis_cluster.gossip.model.interfaces import OpenSlot
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...protocol.arguments.numbers import integer_or_none

_AUX_FIELD: Final = b"cluster-open-slots"


def is_setslot(args: list[bytes]) -> bool:
    return len(args) > 3 and args[0].upper() == b"CLUSTER" and args[1].upper() == b"SETSLOT"


class OpenSlots:
    """The open slots as of the journal's current offset."""

    def __init__(self) -> None:
        self.by_slot: dict[int, OpenSlot] = {}

    def update(self, current: dict[int, OpenSlot]) -> list[list[bytes]]:
        """Replace the state on a primary, and return the journal entries that do the same on its replicas."""
        closed = [_entry(slot, None) for slot in self.by_slot if slot not in current]
        opened = [_entry(slot, each) for slot, each in current.items() if self.by_slot.get(slot) != each]
        self.by_slot = current
        return closed + opened

    def entries(self) -> list[list[bytes]]:
        """Return the journal entries that recreate the state."""
        return [_entry(slot, each) for slot, each in self.by_slot.items()]

    def apply(self, args: list[bytes]) -> None:
        """Apply a CLUSTER SETSLOT entry from a primary or an AOF."""
        slot, state = integer_or_none(args[2]), args[3].upper()
        if slot is None or not 0 <= slot < SLOT_COUNT:
            return
        if state in (b"IMPORTING", b"MIGRATING") and len(args) > 4:
            self.by_slot[slot] = OpenSlot(state == b"IMPORTING", args[4].decode(errors="replace"))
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


def _entry(slot: int, mark: OpenSlot | None) -> list[bytes]:
    state = (
        [b"STABLE"] if mark is None else [b"IMPORTING" if mark.is_importing else b"MIGRATING", mark.node_id.encode()]
    )
    return [b"CLUSTER", b"SETSLOT", b"%d" % slot, *state]
