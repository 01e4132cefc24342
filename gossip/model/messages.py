"""Bus datagrams: their fields, encoding and authentication.

A datagram is a version byte, a 16-byte keyed BLAKE2b tag and a msgpack array, and has at most DATAGRAM_MAX_BYTES.
Anything else is dropped and counted before it can have an effect. The kinds and the trailing fields that a later
version adds are covered by the tag, and then ignored.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from hashlib import blake2b
from hmac import compare_digest
from typing import Any, Final

import msgpack

from .errors import Dropped
from .member import COUNTER_MAX, UNPACK_ERRORS, pack
from .position import CopyStatus
from .protocol import PROTOCOL_VERSION, is_compatible

DATAGRAM_MAX_BYTES = 1400
TAG_BYTES = 16
RUMORS_MAX_BYTES = 1150
"""The space for rumors in a datagram. The rest is for the tag, the header and the longest body."""
MEET_RECORD_MAX_BYTES = 1000
PING_PADDING: Final = bytes(16)
MEET_PADDED_BYTES = MEET_RECORD_MAX_BYTES + 80
"""The combined size of a MEET's record and padding, which keeps the reply to an unverified address from being larger.
"""
RUMOR_RECORD_MAX_BYTES = 1000
"""A larger record, with badly fragmented slots, is sent as a delta or fetched by a sync."""

ID_BYTES = 20


class Kind(IntEnum):
    """Datagram types. CLUSTER INFO uses Redis's names for those that Redis has."""

    PING = 0
    PONG = 1
    MEET = 2
    MEET_PONG = 3
    PING_REQ = 4
    RELAY = 5
    GOSSIP = 6
    REPORT = 7
    AUTH_REQUEST = 8
    AUTH_ACK = 9
    AUTH_NACK = 10
    MF_START = 11
    MF_OFFSET = 12
    MF_CANCEL = 13
    CHALLENGE = 14
    PROOF = 15
    EPOCH_REQUEST = 16
    MF_REQUEST = 19
    BUSY = 20
    PREPARE = 21
    PROMISE = 22
    SYNC_PROPOSE = 23
    SYNC_ACCEPTED = 24
    NOMINATE = 25
    CLAIM_REQUEST = 26
    CLAIM_ANSWER = 27
    LEASE_REQUEST = 28
    LEASE_GRANT = 29
    KEYS_REQUEST = 30
    KEYS_ANSWER = 31
    CATALOG_REQUEST = 32
    CATALOG_VOTE = 33


KIND_NAMES = {kind: kind.name.lower().replace("_request", "_req").replace("_", "-") for kind in Kind} | {
    Kind.GOSSIP: "update",
    Kind.REPORT: "fail-report",
    Kind.MF_START: "mfstart",
    Kind.MF_OFFSET: "mfoffset",
    Kind.MF_CANCEL: "mfcancel",
    Kind.MF_REQUEST: "mfrequest",
}
"""The names in CLUSTER INFO, such as `auth-req` for AUTH_REQUEST."""

BODIES: dict[int, tuple[type, ...]] = {
    Kind.PING: (int, bytes),  # sequence, padding to the size of a PONG
    Kind.PONG: (int, int, int),  # sequence, challenge or 0, the recipient's `successor_epoch`
    Kind.MEET: (int, str, bytes, bytes),  # nonce, the address that was dialled, the sender's record, padding
    Kind.MEET_PONG: (int, str, bytes, int),  # nonce, the address the MEET came from, the sender's record, challenge
    Kind.PING_REQ: (int, bytes),  # sequence, subject
    Kind.RELAY: (int, bytes, bool),  # sequence, subject, answered (or refused)
    Kind.GOSSIP: (),
    Kind.REPORT: (bytes, int, int),  # subject, its version, Evidence
    # election epoch, primary, epoch of its slots, digest of the slots, manual
    Kind.AUTH_REQUEST: (int, bytes, int, int, bool, int),
    Kind.AUTH_ACK: (int, bool),  # epoch, whether the voter knows an open offer of the slots
    Kind.AUTH_NACK: (int, int, bool),  # epoch, the voter's epoch floor, whether the slots differ
    Kind.MF_START: (int,),  # nonce
    Kind.MF_OFFSET: (int, int, int),  # nonce, the primary's offset while paused, its configEpoch
    Kind.MF_CANCEL: (int,),  # nonce
    Kind.CHALLENGE: (int, bool),  # nonce or a removed node's probe, whether the recipient is unknown to the sender
    Kind.PROOF: (int,),  # nonce
    Kind.EPOCH_REQUEST: (int, bytes, int),  # epoch, the primary that will use it, digest of the sender's slots
    Kind.MF_REQUEST: (bytes, int),  # the primary to replace, its configEpoch
    Kind.BUSY: (),
    Kind.PREPARE: (bytes, int, int),  # shard, epoch, digest of the members
    Kind.PROMISE: (int, bool, int),  # epoch, promised, the highest epoch that is taken
    Kind.SYNC_PROPOSE: (bytes, int),  # in-sync set, digest of the members
    Kind.SYNC_ACCEPTED: (int, int, bool, int),  # epoch, version, accepted, highest promised epoch
    Kind.NOMINATE: (int, int, int),  # the position of the recipient's copy
    Kind.CLAIM_REQUEST: (int, int, int),  # configEpoch, digest of the sender's slots, digest of the members
    Kind.CLAIM_ANSWER: (int, int, bool),  # configEpoch, digest of the slots, confirmed
    Kind.LEASE_REQUEST: (int, int),  # epoch, the sender's clock in microseconds
    Kind.LEASE_GRANT: (int, int, int),  # the same, and how many milliseconds the sender's fsyncs take
    Kind.KEYS_REQUEST: (int, int),  # slot or 16384 for all, nonce
    Kind.KEYS_ANSWER: (int, int, int, bool),  # slot, nonce, number of keys, a field that only protocol 10 reads
    # promised epoch, whether the recipient has that promise, digest of the members, their changes, CatalogStamp
    Kind.CATALOG_VOTE: (int, bool, int, int, int, int, int, int, int),
    Kind.CATALOG_REQUEST: (int, bool, int, int, int, int, int, int, int, int),  # the same, and an epoch or 0
}
_ADDED_FIELDS: Final[dict[int, tuple[Any, ...]]] = {Kind.AUTH_ACK: (True,), Kind.LEASE_GRANT: (0,)}
"""The defaults for the last fields of a body, which protocol 10 lacks."""

EPOCH_FIELDS: Final[dict[int, int]] = {
    Kind.AUTH_REQUEST: 0,
    Kind.AUTH_NACK: 1,
    Kind.EPOCH_REQUEST: 0,
    Kind.PREPARE: 1,
    Kind.PROMISE: 2,
    Kind.SYNC_ACCEPTED: 3,
}
"""The place in each body of an epoch that later ballots will have to exceed."""


class Evidence(IntEnum):
    """The kinds of failure report. CLEAR withdraws an earlier one."""

    CLEAR = 0
    SILENT = 1
    REFUSED = 2


class RumorKind(IntEnum):
    """The updates that any datagram can carry. They may be lost or duplicated."""

    RECORD = 0  # packed record
    NOTICE = 1  # id, version of a record that is too large for a datagram
    SUSPECT = 2  # id, version, Evidence
    FAIL = 3  # id, version
    REMOVAL = 4  # id, version, author, the author's version, void_from, digest of the earlier entries (see `removals`)
    DELTA = 5  # id, record without slots, digest of the record with them, steps (see `deltas`)
    UNSHARDED_DATABASES = 6  # bitmap of databases, its epoch
    MOVED = 7  # id, the IP in its record, the IP that its datagrams come from; sent only to that member
    DURABILITY = 8  # epoch of the mode, whether it is sync
    SYNC_SET = 9  # packed in-sync set


_RUMOR_FIELDS: dict[int, tuple[type, ...]] = {
    RumorKind.RECORD: (bytes,),
    RumorKind.NOTICE: (bytes, int),
    RumorKind.SUSPECT: (bytes, int, int),
    RumorKind.FAIL: (bytes, int),
    RumorKind.REMOVAL: (bytes, int, bytes, int, int, int),
    RumorKind.DELTA: (bytes, bytes, int, bytes),
    RumorKind.UNSHARDED_DATABASES: (bytes, int),
    RumorKind.MOVED: (bytes, bytes, bytes),
    RumorKind.DURABILITY: (int, bool),
    RumorKind.SYNC_SET: (bytes,),
}
Rumor = tuple[Any, ...]
"""A RumorKind followed by its fields. Node IDs are 20 raw bytes."""

_HEADER_TYPES = (int, bytes, int, int, int, tuple)
_COPY_TYPES = (int, int, int, int, int)
_HEADER_FIELDS = 9


@dataclass(slots=True, init=False)
class Message:
    """A decoded datagram. `epoch`, `digest` and `copy` describe the sender's current state."""

    kind: int
    sender: str
    boot: int
    sequence: int
    epoch: int
    digest: int
    copy: CopyStatus | None
    body: tuple[Any, ...]
    rumors: tuple[Rumor, ...]

    # Written by hand so that mypyc compiles it. It runs for every datagram.
    def __init__(
        self,
        kind: int,
        sender: str,
        boot: int,
        sequence: int,
        epoch: int,
        digest: int,
        copy: CopyStatus | None,
        body: tuple[Any, ...],
        rumors: tuple[Rumor, ...] = (),
    ) -> None:
        self.kind = kind
        self.sender = sender
        self.boot = boot
        self.sequence = sequence
        self.epoch = epoch
        self.digest = digest
        self.copy = copy
        self.body = body
        self.rumors = rumors

    @property
    def probe(self) -> int:
        """The number of the probe if this is a PING, or else 0."""
        return int(self.body[0]) if self.kind == Kind.PING else 0


def rumor_size(rumor: Rumor) -> int:
    """Return an upper bound of a rumor's encoded size in bytes."""
    return 4 + sum(len(part) + 3 if isinstance(part, bytes) else 9 for part in rumor)


class Keyring:
    """Up to two cluster secrets. The first one signs and both are accepted, which allows rotation without downtime.

    Without a secret the tag is only a checksum, and any host that reaches the port can send valid datagrams.
    """

    SECRETS_MAX = 2

    def __init__(self, secrets: Iterable[bytes] = ()) -> None:
        given = [bytes(secret) for secret in secrets] or [b""]
        if len(given) > self.SECRETS_MAX:
            raise ValueError("at most two cluster secrets")
        self.keys = [_key(secret) for secret in given]
        self.has_secret = all(given)

    def tag(self, data: bytes, purpose: bytes) -> bytes:
        return blake2b(data, digest_size=TAG_BYTES, key=self.keys[0], person=purpose).digest()

    def verify(self, data: bytes, tag: bytes, purpose: bytes) -> bool:
        return any(
            compare_digest(blake2b(data, digest_size=TAG_BYTES, key=key, person=purpose).digest(), tag)
            for key in self.keys
        )


def _key(secret: bytes) -> bytes:
    return blake2b(secret, digest_size=32, person=b"bus key").digest() if secret else b""


_PURPOSE = b"datagram"


def encode(message: Message, keyring: Keyring) -> bytes:
    """Encode and sign a datagram."""
    copy = message.copy
    payload: bytes = pack(
        (
            int(message.kind),
            bytes.fromhex(message.sender),
            message.boot,
            message.sequence,
            message.epoch,
            message.digest,
            () if copy is None else (copy.shard, copy.config_epoch, copy.epoch, copy.offset, copy.flags),
            message.body,
            message.rumors,
        )
    )
    data = bytes([PROTOCOL_VERSION]) + keyring.tag(payload, _PURPOSE) + payload
    assert len(data) <= DATAGRAM_MAX_BYTES, f"datagram of {len(data)} bytes"
    return data


def decode(data: bytes, keyring: Keyring) -> Message:
    """Verify and decode a datagram, or raise Dropped."""
    if len(data) > DATAGRAM_MAX_BYTES:
        raise Dropped("oversized")
    if len(data) <= 1 + TAG_BYTES:
        raise Dropped("truncated")
    if not is_compatible(data[0]):
        raise Dropped("version")
    payload = data[1 + TAG_BYTES :]
    if not keyring.verify(payload, data[1 : 1 + TAG_BYTES], _PURPOSE):
        raise Dropped("tag")
    try:
        fields: Any = msgpack.unpackb(payload, use_list=False)
    except UNPACK_ERRORS:
        raise Dropped("malformed") from None
    if not isinstance(fields, tuple) or len(fields) < _HEADER_FIELDS:
        raise Dropped("malformed")
    kind, sender, boot, sequence, epoch, digest, copy, body, rumors = fields[:_HEADER_FIELDS]
    _take_fields((kind, sender, boot, sequence, epoch, copy), _HEADER_TYPES)
    if type(digest) is not int or digest < 0 or epoch > COUNTER_MAX:
        raise Dropped("malformed")
    if type(body) is not tuple or type(rumors) is not tuple or len(sender) != ID_BYTES:
        raise Dropped("malformed")
    if kind not in BODIES:
        kind = int(Kind.GOSSIP)  # Its header and its rumors still count.
    if len(body) < len(BODIES[kind]):
        body += _ADDED_FIELDS.get(kind, ())
    body = _take_fields(body, BODIES[kind])
    status = CopyStatus(*_take_fields(copy, _COPY_TYPES)) if copy else None
    if status is not None and status.offset > COUNTER_MAX:
        raise Dropped("malformed")
    return Message(kind, sender.hex(), boot, sequence, epoch, digest, status, body, _take_rumors(rumors))


def _take_rumors(rumors: tuple[Any, ...]) -> tuple[Rumor, ...]:
    """Validate and return the rumors of known kinds."""
    known: list[Rumor] = []
    for rumor in rumors:
        if not isinstance(rumor, tuple) or not rumor or type(rumor[0]) is not int:
            raise Dropped("malformed")
        if rumor[0] in _RUMOR_FIELDS:
            known.append(rumor[:1] + _take_fields(rumor[1:], _RUMOR_FIELDS[rumor[0]]))
    return tuple(known)


def _take_fields(values: tuple[Any, ...], types: tuple[type, ...]) -> tuple[Any, ...]:
    """Validate and return the known fields, which come first."""
    known = values[: len(types)]
    if tuple(map(type, known)) != types:
        raise Dropped("malformed")
    for value in known:
        if type(value) is int and value < 0:
            raise Dropped("malformed")
    return known
