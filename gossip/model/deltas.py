"""Delta encoding for records that are too large for a datagram because their slots are fragmented.

A delta has the record's other fields, its last few slot changes and the hash of the result. A node that has none of
the base versions requests a full sync instead.
"""

from collections import deque
from dataclasses import replace
from typing import Any

import msgpack

from . import slot_set
from .errors import Dropped
from .member import UNPACK_ERRORS, ClusterNode, NodeRecord, unpack_record
from .messages import RUMOR_RECORD_MAX_BYTES, Rumor, RumorKind

STEPS_MAX = 16
"""The most changes in one delta."""


class SlotChanges:
    """The recent slot changes of this node's own record."""

    def __init__(self, record: NodeRecord) -> None:
        # After a restart, the peers most likely have the last saved version.
        self._steps: deque[tuple[int, int]] = deque([(max(record.version - 1, 0), 0)], STEPS_MAX)
        self._version = record.version

    def record_change(self, before: NodeRecord, after: NodeRecord) -> None:
        if before.version != self._version:
            self._steps.clear()
        self._version = after.version
        self._steps.append((before.version, before.slots ^ after.slots))

    def delta(self, record: NodeRecord) -> tuple[int, Rumor] | None:
        """Return the record's version and a DELTA rumor with as many changes as fit.

        Returns None if the record needs no delta, or if not even one change fits.
        """
        if len(record.packed) <= RUMOR_RECORD_MAX_BYTES:
            return None
        raw, header = bytes.fromhex(record.id), replace(record, slots=0).packed
        steps = [(version, slot_set.encode(slots)) for version, slots in self._steps]
        while steps:
            packed: bytes = msgpack.packb(steps)
            if len(header) + len(packed) <= RUMOR_RECORD_MAX_BYTES:
                return record.version, (int(RumorKind.DELTA), raw, header, record.digests[0], packed)
            del steps[0]
        return None


def apply_delta(record: NodeRecord, rumor: Rumor) -> NodeRecord | None:
    """Return the updated record, or None if the delta does not apply to `record`.

    Raises:
        Dropped: If the delta is malformed.
    """
    _, _, header, digest, packed = rumor
    slots = record.slots
    known = False
    for version, changed in _steps(packed):
        known = known or version == record.version
        if known:
            slots ^= slot_set.decode(changed)
    found = replace(unpack_record(header), slots=slots)
    return found if known and found.digests[0] == digest else None


def _steps(packed: bytes) -> list[tuple[int, bytes]]:
    try:
        steps: Any = msgpack.unpackb(packed, use_list=False)
    except UNPACK_ERRORS:
        raise Dropped("malformed") from None
    if type(steps) is not tuple or len(steps) > STEPS_MAX:
        raise Dropped("malformed")
    for step in steps:
        if type(step) is not tuple or [type(part) for part in step] != [int, bytes]:
            raise Dropped("malformed")
    return list(steps)


def record_rumor(node: ClusterNode) -> Rumor:
    """Return a rumor with the node's record or, if that is too large, with a delta or only its version."""
    record = node.record
    if len(record.packed) <= RUMOR_RECORD_MAX_BYTES:
        return int(RumorKind.RECORD), record.packed
    if node.delta is not None and node.delta[0] == record.version:
        return node.delta[1]
    return int(RumorKind.NOTICE), bytes.fromhex(record.id), record.version
