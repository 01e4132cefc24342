"""The sans-IO exchange of full state between two members, in three frames.

The initiator sends a summary. The peer replies with the records that the initiator lacks and the IDs that it wants,
and the initiator sends those records. A frame is a 4-byte length, an authentication tag and a msgpack payload. Each
side chooses a nonce that the other's next frame must repeat, so a replayed exchange has no effect.
"""

from collections.abc import Callable
from typing import Any

import msgpack

from ..model.errors import Dropped
from ..model.interfaces import Rng
from ..model.member import COUNTER_MAX, UNPACK_ERRORS, NodeRecord, Removal, unpack_record
from ..model.messages import ID_BYTES, TAG_BYTES, Keyring
from ..model.protocol import PROTOCOL_VERSION, is_compatible
from ..model.view import ClusterView
from ..state.registry import Registry
from .join import Membership
from .removals import Removals, unpack_removal
from .unsharded_databases import UnshardedDatabases, pack_databases

FRAME_MAX_BYTES = 4 * 1024 * 1024
MEMBERS_MAX = 16_384
_PURPOSE = b"sync"
_FRAME_TYPES = [bytes, int, int, int, int, bytes, list, list, list, int]


class SyncExchange:
    """One side of an exchange.

    The initiator first sends the result of `start`. `feed` takes received bytes and returns bytes to send, or raises
    Dropped if they are invalid. Apply the core's effects after each call, and close the connection once `done` is set.
    """

    def __init__(
        self, rng: Rng, view: ClusterView, registry: Registry, unsharded_databases: UnshardedDatabases,
        removals: Removals, membership: Membership, advance: Callable[[float], None], keyring: Keyring,
        *, initiator: bool,
    ) -> None:  # fmt: skip
        self.view = view
        self._registry = registry
        self._unsharded_databases = unsharded_databases
        self._removals = removals
        self._membership = membership
        self._myself = view.myself
        self._advance = advance
        """Sets the time before a valid frame is applied."""
        self._keyring = keyring
        self._initiator = initiator
        self._buffer = bytearray()
        self._frames = 0
        self._nonce = rng.getrandbits(62)
        self._their_nonce = 0
        self._their_durability: list[Any] = []
        """The peer's `Registry.export`, from its last frame."""
        self._their_removals: list[Removal] = []
        self.done = False

    def start(self) -> bytes:
        return self._frame([self._membership.summary()])

    def feed(self, data: bytes, now_ms: float) -> bytes:
        self._buffer += data
        payload = self._take_frame()
        if payload is None:
            return b""
        self._frames += 1
        epoch, body = self._open(payload)
        self._advance(now_ms)
        if self._initiator:
            return self._on_answer(epoch, body)
        if self._frames == 1:
            return self._on_summary(body)
        self._merge(epoch, body[0])
        self.done = True
        return b""

    def _on_summary(self, body: list[Any]) -> bytes:
        summary = _checked_list(body[0])
        for entry in summary:
            types = [type(part) for part in _checked_list(entry)]
            if types != [bytes, int, bool, int] or len(entry[0]) != ID_BYTES:
                raise Dropped("malformed")
        lacking, wanted = self._membership.answer_summary(summary)
        lacks_removals = any(map(self._removals.is_new, self._their_removals))
        if not wanted and summary and (lacks_removals or self._registry.differs_from(self._their_durability)):
            wanted = [summary[0][0]]  # The first frame may be a replay, so ask for a third one, with any record.
        self.done = not wanted
        return self._frame([lacking, wanted])

    def _on_answer(self, epoch: int, body: list[Any]) -> bytes:
        if len(body) != 2:
            raise Dropped("malformed")
        wanted = _checked_list(body[1])
        if not all(isinstance(raw, bytes) and len(raw) == ID_BYTES for raw in wanted):
            raise Dropped("malformed")
        # Merge first, so that the reply has the newest records.
        self._merge(epoch, body[0])
        self.done = True
        return self._frame([self._membership.records(wanted)]) if wanted else b""

    def _merge(self, epoch: int, packed: Any) -> None:
        records: list[tuple[NodeRecord, bool]] = []
        for entry in _checked_list(packed):
            if [type(part) for part in _checked_list(entry)] != [bytes, bool]:
                raise Dropped("malformed")
            records.append((unpack_record(entry[0]), entry[1]))
        self._membership.merge_all(epoch, records, self._their_removals)
        self._registry.merge_export(self._their_durability)

    def _frame(self, body: list[Any]) -> bytes:
        unsharded = self._unsharded_databases
        header = [bytes.fromhex(self._myself.id), self.view.current_epoch, self._nonce, self._their_nonce]
        header += [unsharded.epoch, pack_databases(unsharded.databases)]
        trailer = [self._registry.export(), self._removals.export(), PROTOCOL_VERSION]
        payload: bytes = msgpack.packb([*header, body, *trailer])
        tag = self._keyring.tag(payload, _PURPOSE)
        return (len(payload) + TAG_BYTES).to_bytes(4, "big") + tag + payload

    def _take_frame(self) -> bytes | None:
        if len(self._buffer) < 4:
            return None
        size = int.from_bytes(self._buffer[:4], "big")
        if not TAG_BYTES < size <= FRAME_MAX_BYTES:
            raise Dropped("oversized")
        if len(self._buffer) < 4 + size:
            return None
        frame = bytes(self._buffer[4 : 4 + size])
        del self._buffer[: 4 + size]
        return frame

    def _open(self, frame: bytes) -> tuple[int, list[Any]]:
        payload = frame[TAG_BYTES:]
        if not self._keyring.verify(payload, frame[:TAG_BYTES], _PURPOSE):
            raise Dropped("tag")
        try:
            fields: Any = msgpack.unpackb(payload)
        except UNPACK_ERRORS:
            raise Dropped("malformed") from None
        if type(fields) is not list or [type(part) for part in fields[: len(_FRAME_TYPES)]] != _FRAME_TYPES:
            raise Dropped("malformed")
        sender, epoch, theirs, ours, unsharded_epoch, unsharded, body, durability, removals, protocol, *_ = fields
        if not is_compatible(protocol):
            raise Dropped("version")
        if (
            not 0 <= min(epoch, theirs, unsharded_epoch) <= max(epoch, theirs, unsharded_epoch) <= COUNTER_MAX
            or not body
        ):
            raise Dropped("malformed")
        if sender.hex() not in self.view.nodes:
            raise Dropped("unknown_sender")
        if (self._initiator or self._frames > 1) and ours != self._nonce:
            raise Dropped("replayed")
        self._their_removals = [unpack_removal(entry) for entry in _checked_list(removals)]
        if ours == self._nonce:  # Not the first frame, which may be a replay.
            self._unsharded_databases.merge(
                unsharded_epoch, int.from_bytes(unsharded, "little"), self.view.nodes[sender.hex()]
            )
        self._their_nonce, self._their_durability = theirs, durability
        return epoch, body


def _checked_list(value: Any) -> list[Any]:
    if not isinstance(value, list) or len(value) > MEMBERS_MAX:
        raise Dropped("malformed")
    return value
