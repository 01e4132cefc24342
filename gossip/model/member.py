"""A cluster member: the record that only it may change and everybody copies, and what this node thinks of it.

A record is replaced by one with a higher `version`, never by a lower one. FAIL belongs to a version: a member
that answers again raises its version and thereby clears the mark everywhere. Records and marks together form
a lattice, so that any two nodes which exchanged what they know agree.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import blake2b
from math import inf
from sys import intern
from typing import Any, Final

import msgpack

from . import slot_set
from .errors import Dropped

Address = tuple[str, int]

TEXT_MAX_CHARS = 255
COUNTER_MAX = 2**62
"""Epochs, versions and offsets above it are nobody's: one more than any that is believed can still be sent."""
RECORDS_CACHED_MAX = 2048
DIGEST_BITS: Final = 60
"""Every datagram has a digest; up to this length it is a plain number in a machine word wherever Python is compiled."""
NOFAILOVER: Final = 1
WITNESS: Final = 2
LEARNER: Final = 4
BEHIND: Final = 8
"""Flags of a record. A witness votes, but has no data: it never owns slots and neither has nor is a replica. A learner
is no voter yet: a newcomer that a majority of the voters has still to get to know. Who is behind has come back as a
primary with less data than a replica of it has: it serves nobody, and wants to be replaced.
"""
STOPPED: Final = 16
"""The primary has shut down, and its disk or a replica has all its writes. No replica with fewer may replace it."""

# Two 16-bit fields live in a record's flags: older nodes relay unknown flags, but reject a record with extra fields.
SENTINEL_PORT_SHIFT: Final = 16
SENTINEL_PORT_MASK: Final = 0xFFFF << SENTINEL_PORT_SHIFT
SHARD_NUMBER_SHIFT: Final = 32
SHARD_NUMBER_MASK: Final = 0xFFFF << SHARD_NUMBER_SHIFT

ZONE_SEPARATOR: Final = "@"
"""For the same reason the zone travels in the node name field, as `name@zone`. A name cannot contain this character."""

UNPACK_ERRORS = (ValueError, TypeError, OverflowError, msgpack.UnpackException)
"""What msgpack raises for bytes that are not msgpack."""

pack: Final = msgpack.Packer().pack
"""pack(value) -> bytes, as `msgpack.packb`, which makes a Packer each time: that costs as much as its use."""

NEVER: Final = -inf
"""When something happened that has not. Not None: what is a float always, mypyc keeps in place."""

DEFAULT_PRIORITY = 100
"""Redis's replica-priority: the lower goes first, 0 never runs by itself."""

_FIELD_TYPES = (bytes, int, str, int, int, str, str, bytes, bytes, int, bytes, int, int, int, int)
_FIELDS_MIN = len(_FIELD_TYPES) - 1
"""The last one, the TLS port, is left out where there is none."""


@dataclass(frozen=True)
class NodeRecord:
    """What a member says about itself.

    `slots` is a set as in `bitmap`; `primary_id` is "" for a primary; `boot` is its process's id, 0 where that is
    not known (from nodes.conf).
    """

    id: str
    version: int = 1
    ip: str = ""
    port: int = 0
    bus_port: int = 0
    hostname: str = ""
    human_nodename: str = ""
    shard_id: str = ""
    primary_id: str = ""
    config_epoch: int = 0
    slots: int = 0
    flags: int = 0
    priority: int = DEFAULT_PRIORITY
    boot: int = 0
    tls_port: int = 0
    zone: str = ""
    # Not cached_property, which mypyc takes for a plain property: each use would compute them again.
    address: Address | None = field(init=False, repr=False, compare=False)
    """Where to send bus datagrams, or None where the member did not know that itself."""
    _packed: bytes = field(init=False, repr=False, compare=False)
    _digests: tuple[int, int] | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        # Members are looked up by these all the time: equal strings that are one object need not be compared.
        object.__setattr__(self, "id", intern(self.id))
        object.__setattr__(self, "ip", intern(self.ip))
        object.__setattr__(self, "primary_id", intern(self.primary_id))
        object.__setattr__(self, "address", (self.ip, self.bus_port) if self.ip else None)
        object.__setattr__(self, "_packed", b"")
        object.__setattr__(self, "_digests", None)

    @property
    def packed(self) -> bytes:
        """The record's bytes on the bus."""
        if not self._packed:
            object.__setattr__(self, "_packed", self._pack())
        return self._packed

    def client_port(self, tls: bool) -> int:
        """The port for clients with or without TLS; 0 where it has none."""
        return self.tls_port if tls else self.port

    def _pack(self) -> bytes:
        suffix = ZONE_SEPARATOR + self.zone if self.zone else ""
        data: bytes = pack(
            [
                bytes.fromhex(self.id),
                self.version,
                self.ip,
                self.port,
                self.bus_port,
                self.hostname,
                self.human_nodename[: TEXT_MAX_CHARS - len(suffix)] + suffix,
                bytes.fromhex(self.shard_id),
                bytes.fromhex(self.primary_id),
                self.config_epoch,
                slot_set.encode(self.slots),
                self.flags,
                self.priority,
                self.boot,
                *([self.tls_port] if self.tls_port else []),
            ]
        )
        return data

    @property
    def digests(self) -> tuple[int, int]:
        """Hashes of the record, of DIGEST_BITS, while it is well and while it is marked FAIL."""
        if self._digests is None:
            object.__setattr__(self, "_digests", (self._digest(b""), self._digest(b"fail")))
        assert self._digests is not None
        return self._digests

    def _digest(self, person: bytes) -> int:
        return int.from_bytes(blake2b(self.packed, digest_size=8, person=person).digest(), "big") >> 64 - DIGEST_BITS

    def supersedes(self, other: NodeRecord) -> bool:
        """Later version first; of one version, what was heard rather than what nodes.conf told, which holds less.

        Of two contents of one version (a disk that went back) the one with the later epoch holds more; or else any.
        """
        if self.version != other.version:
            return self.version > other.version
        if bool(self.boot) is not bool(other.boot):
            return bool(self.boot)
        if self.config_epoch != other.config_epoch:
            return self.config_epoch > other.config_epoch
        return self.packed > other.packed


_unpacked: Final[dict[bytes, NodeRecord]] = {}
"""Every record comes many times, from many peers. Not an lru_cache: its bookkeeping costs several times a lookup."""


def unpack_record(data: bytes) -> NodeRecord:
    """unpack_record(data) -> NodeRecord. Raises Dropped("malformed") where a field has no sense."""
    record = _unpacked.get(data)
    if record is None:
        record = _unpacked[data] = _unpack_record(data)
        while len(_unpacked) > RECORDS_CACHED_MAX:
            del _unpacked[next(iter(_unpacked))]
    return record


def _unpack_record(data: bytes) -> NodeRecord:
    try:
        fields: Any = msgpack.unpackb(data)
    except UNPACK_ERRORS:
        raise Dropped("malformed") from None
    if not isinstance(fields, list) or not _FIELDS_MIN <= len(fields) <= len(_FIELD_TYPES):
        raise Dropped("malformed")
    for value, kind in zip(fields, _FIELD_TYPES, strict=False):
        if type(value) is not kind or (isinstance(value, int) and not 0 <= value <= COUNTER_MAX):
            raise Dropped("malformed")
        if isinstance(value, str) and len(value) > TEXT_MAX_CHARS:
            raise Dropped("malformed")
    node_id, version, ip, port, bus_port, hostname, nodename, shard, primary, epoch, slots, *rest = fields
    if len(node_id) != 20 or len(shard) != 20 or len(primary) not in (0, 20) or max(port, bus_port, *rest[3:]) > 65535:
        raise Dropped("malformed")
    nodename, _, zone = nodename.partition(ZONE_SEPARATOR)
    flags, priority, boot, *tls_port = rest
    return NodeRecord(
        node_id.hex(), version, ip, port, bus_port, hostname, nodename, shard.hex(), primary.hex(), epoch,
        slot_set.decode(slots), flags, priority, boot, tls_port[0] if tls_port else 0, zone,
    )  # fmt: skip


@dataclass(slots=True, eq=False)
class SavedLine:
    """What nodes.conf says of a member, and its text once it was written: used while it is true (see `nodesconf`)."""

    record: NodeRecord
    is_own: bool
    failed: bool
    owned: int
    text: tuple[str, str] | None = None


@dataclass(slots=True, eq=False)
class Node:
    """A member as this node sees it. Times are in milliseconds of the driver's clock."""

    # What each datagram needs comes first, then what each answer needs: so it takes the fewest lines of the cache.
    record: NodeRecord
    boot: int = 0
    """The boot id of its process, as its record says or it has proved; 0 while it is not known."""
    sequence: int = 0
    window: int = 0
    """The greatest number heard under `boot`, and the ones before it that were: bit n for `sequence - n`."""
    source: Address = ("", 0)
    """Where its last datagram came from; used until it knows its own address."""
    heard_at_ms: float = NEVER
    """When the last datagram came from it, of whatever kind."""
    offset: int = 0
    offset_at_ms: float = NEVER
    failed: bool = False
    suspected: bool = False

    contact_at_ms: float = NEVER
    """When it last answered a probe of ours, directly."""
    answered: int = 0
    """The number of the probe of ours that it last answered, directly; they rise."""
    agreed: int = 0
    """The same, of its last answer that had the same digest as ours."""
    ping_sent_ms: float = NEVER
    unanswered_since_ms: float = NEVER
    """When the oldest probe was sent that nothing from it has answered since."""
    refused_at_ms: float = NEVER
    reported_at_ms: float = NEVER
    rtt_ms: float = 0.0
    """The moving average of its direct answers to probes."""
    rtt_min_ms: float = 0.0
    rtt_max_ms: float = 0.0

    owned: int = 0
    """The slots it owns by this node's slot map; differs from `record.slots` where somebody's claim is newer.
    """
    saved_line: SavedLine | None = None
    delta: tuple[int, tuple[Any, ...]] | None = None
    """The rumor that told of a change of a long record, and the version it leads to."""
    joined_at_ms: float = 0.0
    failed_at_ms: float = NEVER
    suspected_at_ms: float = NEVER
    """When this node began to suspect it, unless that was refuted."""
    busy_at_ms: float = NEVER
    """When it last reported that a slow command keeps it from answering."""
    reports: dict[str, tuple[float, int]] = field(default_factory=dict)
    """Failure reports on this node: voter id -> (when, version of this node that it was about)."""
    contested_at_ms: float = NEVER
    """When a replica last asked this node for its vote, to take this primary's place."""
    reserved_epoch: int = 0
    """The greatest in which this node voted for it to stay: no successor gets its vote up to that one."""

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def label(self) -> str:
        """The id and the operator's name for it, as Redis logs them."""
        return f"{self.record.id} ({self.record.human_nodename})"

    @property
    def is_primary(self) -> bool:
        return not self.record.primary_id

    @property
    def serves_slots(self) -> bool:
        """Whether it is a primary with slots: where primaries alone vote, these do."""
        return not self.record.primary_id and self.owned != 0

    @property
    def is_witness(self) -> bool:
        return bool(self.record.flags & WITNESS)

    @property
    def is_learner(self) -> bool:
        return bool(self.record.flags & LEARNER)

    @property
    def sentinel_port(self) -> int:
        """The node's `sentinel-port`, or 0."""
        return (self.record.flags & SENTINEL_PORT_MASK) >> SENTINEL_PORT_SHIFT

    @property
    def shard_number(self) -> int:
        """The number in the Sentinel master name of the node's shard, or 0 if it has claimed none."""
        return (self.record.flags & SHARD_NUMBER_MASK) >> SHARD_NUMBER_SHIFT

    @property
    def electable(self) -> bool:
        """Whether it stands for election once its primary has failed (`replica-priority`, `replica-no-failover`)."""
        return bool(self.record.priority) and not self.record.flags & NOFAILOVER

    @property
    def is_behind(self) -> bool:
        return bool(self.record.flags & BEHIND)

    @property
    def is_stopped(self) -> bool:
        return bool(self.record.flags & STOPPED)

    def has_saved_beyond(self, offset: int) -> bool:
        """Return whether this primary has shut down with writes that a replica at `offset` lacks."""
        return self.is_stopped and self.offset > offset

    @property
    def replaceable(self) -> bool:
        """Whether a replica may take the place of this primary: it has failed, or it lacks data that a replica has."""
        return self.failed or self.is_behind

    @property
    def primary_id(self) -> str:
        return self.record.primary_id

    @property
    def config_epoch(self) -> int:
        return self.record.config_epoch

    @property
    def address(self) -> Address | None:
        """Where to send bus datagrams, or None while that is unknown."""
        return self.record.address or (self.source if self.source[0] else None)

    @property
    def digest(self) -> int:
        return self.record.digests[self.failed]
