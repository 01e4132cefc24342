"""Cluster members: the record that each publishes, and the local state about it.

Only a member changes its own record, and a higher `version` always replaces a lower one. A FAIL mark applies to one
version, so a member clears it everywhere by raising its version. Records and marks form a lattice: two nodes that have
exchanged their state agree.
"""

import re
from dataclasses import dataclass, field
from hashlib import blake2b
from math import inf
from sys import intern
from typing import Any, Final, NamedTuple

import msgpack

from . import slot_set
from .errors import Dropped
from .interfaces import Rng
from .position import NO_DATA, CopyStatus, Position

Address = tuple[str, int]

TEXT_MAX_BYTES = 255
EXTRAS_MAX_BYTES: Final = 512
COUNTER_MAX = 2**62
"""The highest accepted epoch, version or offset. It leaves room for increments within 64 bits."""
COUNTER_STEP_MAX: Final = 1 << 32
"""The most by which one datagram can raise an epoch or a version. One that reached COUNTER_MAX would stop the bus."""
_HOST: Final = re.compile(r"([\w:%-]{1,63}(\.|$))*", re.ASCII)
RECORDS_CACHED_MAX = 2048
DIGEST_BITS: Final = 60
"""Small enough for mypyc to keep a digest in a machine word."""
NOFAILOVER: Final = 1
WITNESS: Final = 2
LEARNER: Final = 4
BEHIND: Final = 8
"""Record flags.

A WITNESS votes, but has no slots, replicas or primary. A LEARNER is a new member that does not vote until a majority
knows it. A primary that is BEHIND has chosen the copy of one of its replicas, and waits to be replaced.
"""
STOPPED: Final = 16
"""The node is about to exit, and takes no more writes."""

VERSION_EPOCH_SHIFT: Final = 28
VERSION_EPOCH_MAX: Final = 1 << 32
VERSION_JUMP: Final = 1 << 10

UNPACK_ERRORS = (ValueError, TypeError, OverflowError, msgpack.UnpackException)
"""The exceptions that msgpack raises for invalid input."""

pack: Final = msgpack.Packer().pack
"""Like `msgpack.packb`, but twice as fast because it reuses the Packer."""

FORMER_BOOTS_MAX: Final = 16
NEVER: Final = -inf
"""The timestamp of an event that has not happened. Unlike None, it lets mypyc keep floats unboxed."""

DEFAULT_PRIORITY = 100
"""The default `replica-priority`. Lower values are preferred, and 0 disables automatic promotion."""

_FIELD_TYPES = (
    bytes, int, str, int, int, str, str, bytes, bytes, int, bytes, int, int, int, int, str, int, int, int, int,
    int, int, int, int, int, int, int, int, int, int, int,
)  # fmt: skip
_OMITTED_FIELDS: Final = [0, 0, 0, 0]
"""The last fields, which protocol 10 lacks. A record has one encoding, so it leaves them out while they are zero."""


class Removal(NamedTuple):
    """The removal of a node, or the end of it. Of two entries about one node, the greater wins.

    Attributes:
        version: Odd if the node is removed. It is above the version of every entry that the author had.
        author_id: The member that made this entry.
        author_version: The version of the entry about the author at that time, or 0.
        void_from: The removal is void if the node owns slots in this version of its record or a later one.
            If this is 0, the removal applies in any case.
    """

    version: int
    node_id: str
    author_id: str
    author_version: int
    void_from: int = 0

    @property
    def is_revocable(self) -> bool:
        """Whether this is a removal for which no operator has accepted a loss of data."""
        return self.void_from > 0


class CatalogStamp(NamedTuple):
    """Names a version of a cluster's catalog. `origin` and `change_id` are the IDs of its first and last changes.

    `removals` is the latest version of a `Removal` that its changes knew of. It comes before `version`, because:
    1. A majority is given up and removed. 2. It returns, and makes more changes than the others. 3. It is invited.

    `proposal_epoch` is the epoch of the proposal for the next version that a node has saved with this one, or 0.
    """

    origin: int = 0
    removals: int = 0
    version: int = 0
    change_id: int = 0
    proposal_epoch: int = 0

    @property
    def chosen(self) -> CatalogStamp:
        """The stamp of the version alone, without a proposal."""
        return CatalogStamp(self.origin, self.removals, self.version, self.change_id)

    def includes(self, other: CatalogStamp) -> bool:
        """Return whether a node with this stamp has nothing to fetch from a node with the other."""
        return other.origin in (0, self.origin) and self >= other


NO_CATALOG: Final = CatalogStamp()


@dataclass(frozen=True)
class NodeRecord:
    """The facts that a member publishes about itself.

    Attributes:
        primary_id: The member's primary, or "" if it is a primary.
        slots: The slots that it claims, as a `slot_set` bitmap.
        boot: The boot ID of its process, or 0 if the record was loaded from nodes.conf.
        promotion_epoch: The epoch in which this primary was promoted, or 0.
        final_position: Where this primary last shut down, with all its writes on its disk or a replica.
        catalog: The version of the catalog on its disk.
        generation: How often it has given up its votes on the catalog. Each time, it counts as a new member.
        protocol: The protocol version of its process, or 0 if the record was loaded from nodes.conf.
        claim_age: By how much elections and other votes have raised the config epoch above `claim_epoch`.
        shrink_position: How far this primary's disk had come when it last dropped a node from the in-sync set.
        extras: The fields that later versions append. Every node relays them, so that the digests agree.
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
    promotion_epoch: int = 0
    final_position: Position = NO_DATA
    catalog: CatalogStamp = NO_CATALOG
    generation: int = 0
    protocol: int = 0
    claim_age: int = 0
    shrink_position: Position = NO_DATA
    extras: tuple[Any, ...] = field(default=(), hash=False)
    # Not cached_property, which mypyc compiles as an ordinary property without a cache.
    address: Address | None = field(init=False, repr=False, compare=False)
    """The bus address, or None if the member does not know its own IP."""
    _packed: bytes = field(init=False, repr=False, compare=False)
    _digests: tuple[int, int] | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        # Interning makes the frequent lookups by these strings faster.
        object.__setattr__(self, "id", intern(self.id))
        object.__setattr__(self, "ip", intern(self.ip))
        object.__setattr__(self, "primary_id", intern(self.primary_id))
        object.__setattr__(self, "address", (self.ip, self.bus_port) if self.ip else None)
        object.__setattr__(self, "_packed", b"")
        object.__setattr__(self, "_digests", None)

    @property
    def packed(self) -> bytes:
        """The wire encoding of the record."""
        if not self._packed:
            object.__setattr__(self, "_packed", self._pack())
        return self._packed

    @property
    def claim_epoch(self) -> int:
        """The config epoch under which this primary's shard last took slots, or took them back. See `slot_map`."""
        return self.config_epoch - self.claim_age

    def client_port(self, tls: bool) -> int:
        """Return the TLS or plaintext client port, or 0 if there is none."""
        return self.tls_port if tls else self.port

    def _pack(self) -> bytes:
        last = [self.claim_age, *self.shrink_position, *self.extras]
        data: bytes = pack(
            [
                bytes.fromhex(self.id),
                self.version,
                self.ip,
                self.port,
                self.bus_port,
                self.hostname,
                self.human_nodename,
                bytes.fromhex(self.shard_id),
                bytes.fromhex(self.primary_id),
                self.config_epoch,
                slot_set.encode(self.slots),
                self.flags,
                self.priority,
                self.boot,
                self.tls_port,
                self.zone,
                self.promotion_epoch,
                *self.final_position,
                *self.catalog,
                self.generation,
                self.protocol,
                *([] if last == _OMITTED_FIELDS else last),
            ]
        )
        return data

    @property
    def digests(self) -> tuple[int, int]:
        """The record's hashes without and with a FAIL mark."""
        if self._digests is None:
            object.__setattr__(self, "_digests", (self._digest(b""), self._digest(b"fail")))
        assert self._digests is not None
        return self._digests

    def _digest(self, person: bytes) -> int:
        return int.from_bytes(blake2b(self.packed, digest_size=8, person=person).digest(), "big") >> 64 - DIGEST_BITS

    def supersedes(self, other: NodeRecord) -> bool:
        """Return whether this record should replace `other`. The order is total, so arrival order does not matter.

        The higher version wins. Within a version, a received record beats one from nodes.conf, which has fewer fields.
        """
        if self.version != other.version:
            return self.version > other.version
        return (self.config_epoch, bool(self.boot), self.packed) > (other.config_epoch, bool(other.boot), other.packed)


NOT_A_PRIMARY: Final = {"claim_age": 0, "promotion_epoch": 0, "final_position": NO_DATA, "shrink_position": NO_DATA}
"""The fields that a node clears when it stops leading its shard."""


def first_version(config_epoch: int) -> int:
    """Return the lowest version of a record with this config epoch.

    A node that restarts from an older nodes.conf reuses versions, and must not overtake a later claim of its own before
    it hears of it. So versions jump with each epoch, and by VERSION_JUMP with each new shard, slots or position.
    """
    return min(config_epoch, VERSION_EPOCH_MAX) << VERSION_EPOCH_SHIFT


def is_valid_text(text: str) -> bool:
    """Return whether a record's field fits into a datagram, and cannot break a line of nodes.conf."""
    return text.isprintable() and " " not in text and "," not in text and len(text.encode()) <= TEXT_MAX_BYTES


def is_valid_host(host: str) -> bool:
    """Return whether a string is empty, or has the form of an IP address or a hostname."""
    return is_valid_text(host) and _HOST.fullmatch(host) is not None


def check_step(known: int, received: int) -> None:
    """Raise Dropped if a datagram's counter is implausibly far ahead. A sync can still bring it."""
    if received > known + COUNTER_STEP_MAX:
        raise Dropped("malformed")


def random_id(rng: Rng) -> str:
    """Return a new node ID or shard ID."""
    return rng.getrandbits(160).to_bytes(20, "big").hex()


_unpacked: Final[dict[bytes, NodeRecord]] = {}
"""A cache, because each record arrives from many peers. `lru_cache` would cost several times as much per lookup."""


def unpack_record(data: bytes) -> NodeRecord:
    """Decode a record, or raise Dropped if it is malformed."""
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
    if isinstance(fields, list) and len(fields) + len(_OMITTED_FIELDS) == len(_FIELD_TYPES):
        fields += _OMITTED_FIELDS
    if not isinstance(fields, list) or len(fields) < len(_FIELD_TYPES):
        raise Dropped("malformed")
    for value, kind in zip(fields, _FIELD_TYPES, strict=False):
        if type(value) is not kind or (isinstance(value, int) and not 0 <= value <= COUNTER_MAX):
            raise Dropped("malformed")
        if isinstance(value, str) and not is_valid_text(value):
            raise Dropped("malformed")
    node_id, version, ip, port, bus_port, hostname, nodename, shard, primary, epoch, slots, *rest = fields
    flags, priority, boot, tls_port, zone, promotion_epoch = rest[:6]
    if len(node_id) != 20 or len(shard) != 20 or len(primary) not in (0, 20) or max(port, bus_port, tls_port) > 65535:
        raise Dropped("malformed")
    if not is_valid_host(ip) or primary == node_id:
        raise Dropped("malformed")
    return NodeRecord(
        node_id.hex(), version, ip, port, bus_port, hostname, nodename, shard.hex(), primary.hex(), epoch,
        slot_set.decode(slots), flags, priority, boot, tls_port, zone, promotion_epoch, Position(*rest[6:9]),
        CatalogStamp(*rest[9:14]), rest[14], rest[15], rest[16], Position(*rest[17:20]),
        _check_extras(tuple(rest[20:])),
    )  # fmt: skip


def _check_extras(extras: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the fields, or raise Dropped if they are too large or too deeply nested to be relayed."""
    try:
        size_bytes = len(pack(extras))
    except UNPACK_ERRORS:
        raise Dropped("malformed") from None
    if size_bytes > EXTRAS_MAX_BYTES:
        raise Dropped("malformed")
    return extras


@dataclass(slots=True, eq=False)
class SavedLine:
    """A member's entry in nodes.conf, with its rendered text cached."""

    record: NodeRecord
    is_own: bool
    failed: bool
    owned: int
    text: tuple[str, str] | None = None


@dataclass(slots=True, eq=False)
class ClusterNode:
    """A member as this node sees it. Times are in milliseconds of the driver's clock."""

    # For cache locality, the fields that every datagram uses come first, then those that every PONG uses.
    record: NodeRecord
    boot: int = 0
    """The boot ID of its current process, or 0 if unknown."""
    sequence: int = 0
    window: int = 0
    """Bit n is set if datagram `sequence - n` has been received under `boot`."""
    source: Address = ("", 0)
    """The source address of its last datagram, which is used until its record has an address."""
    heard_at_ms: float = NEVER
    """When its last datagram of any kind arrived."""
    copy: CopyStatus | None = None
    """What it last reported about its data."""
    copy_at_ms: float = NEVER
    failed: bool = False
    suspected: bool = False

    contact_at_ms: float = NEVER
    """When it last answered a direct probe."""
    answered: int = 0
    """The sequence number of the last direct probe that it answered."""
    agreed: int = 0
    """The sequence number of the last probe that it answered with this node's state digest."""
    answered_digest: int = 0
    """Its state digest in its last reply to a probe."""
    ping_sent_ms: float = NEVER
    unanswered_since_ms: float = NEVER
    """When the oldest probe since its last reply was sent."""
    refused_at_ms: float = NEVER
    reported_at_ms: float = NEVER
    rtt_ms: float = 0.0
    """The moving average of its probe round-trip times."""
    rtt_min_ms: float = 0.0
    rtt_max_ms: float = 0.0

    owned: int = 0
    """Its slots by the local slot map: `record.slots` without those that a stronger claim has taken."""
    saved_line: SavedLine | None = None
    delta: tuple[int, tuple[Any, ...]] | None = None
    """The record version that its last DELTA rumor produces, and that rumor."""
    joined_at_ms: float = 0.0
    failed_at_ms: float = NEVER
    suspected_at_ms: float = NEVER
    """When the current suspicion began."""
    disagreed_at_ms: float = NEVER
    """When it last answered a probe with another digest."""
    busy_at_ms: float = NEVER
    """When it last reported that a slow command keeps it from answering."""
    busy_sequence: int = 0
    """The sequence number of that report."""
    reports: dict[str, tuple[float, int]] = field(default_factory=dict)
    """Failure reports about it by voter ID: the time and the record version of each."""
    contested_at_ms: float = NEVER
    """When a replica last asked for this node's vote to replace it."""
    contested_epoch: int = 0
    """The highest epoch of such a request."""
    voted_at_ms: float = NEVER
    """When this node last voted for it as a candidate."""
    reserved_epoch: int = 0
    """The highest epoch that this node has granted to it or to a successor. The next successor needs a higher one."""
    successor_epoch: int = 0
    """The highest epoch of this node's open votes for another node to replace it. See `SuccessorVotes`."""
    former_sequences: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The last sequence numbers under its most recent other boot IDs."""

    def switch_boot(self, boot: int) -> None:
        """Expect datagrams from another process. Those that were already accepted from it stay rejected."""
        # 1. A's new process is verified. 2. A late record names its old process. 3. A datagram of either is replayed.
        if boot != self.boot:
            self.former_sequences[self.boot] = self.sequence, self.busy_sequence
            self.sequence, self.busy_sequence = self.former_sequences.pop(boot, (0, 0))
            self.boot, self.window = boot, ~0 if self.sequence else 0
            if len(self.former_sequences) > FORMER_BOOTS_MAX:
                del self.former_sequences[next(iter(self.former_sequences))]

    @property
    def known_ip(self) -> str:
        """The IP in the node's record, or else the source IP of its datagrams."""
        return self.record.ip or self.source[0]

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def label(self) -> str:
        """The ID and the human-readable name, as Redis logs them."""
        return f"{self.record.id} ({self.record.human_nodename})"

    @property
    def is_primary(self) -> bool:
        return not self.record.primary_id

    @property
    def serves_slots(self) -> bool:
        """Whether it is a primary that owns slots."""
        return not self.record.primary_id and self.owned != 0

    @property
    def is_witness(self) -> bool:
        return bool(self.record.flags & WITNESS)

    @property
    def is_learner(self) -> bool:
        return bool(self.record.flags & LEARNER)

    @property
    def promotion_epoch(self) -> int:
        return self.record.promotion_epoch

    @property
    def position(self) -> Position:
        """The position that it last reported in its shard."""
        return NO_DATA if self.copy is None else self.copy.position(self.record.shard_id)

    def has_reported(self, flags: int) -> bool:
        """Return whether it is not marked FAIL, and its last `CopyStatus` has all these flags."""
        return not self.failed and self.copy is not None and self.copy.flags & flags == flags

    @property
    def is_down(self) -> bool:
        """Whether it is marked FAIL, and has not been heard from since."""
        return self.failed and self.heard_at_ms <= self.failed_at_ms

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

    @property
    def replaceable(self) -> bool:
        """Whether a replica may replace this primary, because it has failed or has lost data."""
        return self.failed or self.is_behind

    @property
    def primary_id(self) -> str:
        return self.record.primary_id

    @property
    def config_epoch(self) -> int:
        return self.record.config_epoch

    @property
    def address(self) -> Address | None:
        """The bus address, or None if it is unknown."""
        return self.record.address or (self.source if self.source[0] else None)

    @property
    def digest(self) -> int:
        return self.record.digests[self.failed]
