"""A shard's in-sync set, and its encoding for datagrams and nodes.conf."""

from dataclasses import dataclass
from hashlib import blake2b
from struct import Struct
from struct import error as StructError  # noqa: N812
from typing import Final

from .errors import Dropped
from .member import COUNTER_MAX, DIGEST_BITS

MEMBERS_MAX: Final = 12
"""The most members of a set, which keeps it within a datagram. Further replicas are asynchronous."""
FORMER: Final = 0
"""The incarnation of a node that has fallen out of sync, but may still have every acknowledged write."""

_HEADER: Final = Struct(">20sQQQ")
_MEMBER: Final = Struct(">20sQ")


@dataclass(frozen=True, slots=True)
class SyncSet:
    """The nodes that have every committed write of a shard. A higher (epoch, version) replaces a lower one.

    Attributes:
        mode_epoch: The epoch of the durability mode. A change of mode voids the set.
        epoch: The epoch under which the leader proposed it.
        version: Counts the proposals within the epoch.
        members: The ID and the incarnation of each node, starting with the leader. A node takes a new incarnation when
            it restarts, so a matching one proves that the node has not lost data since it was added.
    """

    shard_id: str
    mode_epoch: int
    epoch: int
    version: int
    members: tuple[tuple[str, int], ...]

    @property
    def leader_id(self) -> str:
        return self.members[0][0]

    def lists(self, node_id: str) -> bool:
        return any(each == node_id for each, _ in self.members)

    def in_sync_ids(self) -> list[str]:
        """Return the IDs of the leader and its in-sync replicas."""
        return [node_id for node_id, incarnation in self.members if incarnation != FORMER]

    def supersedes(self, other: SyncSet | None) -> bool:
        return other is None or (self.epoch, self.version) > (other.epoch, other.version)

    def pack(self) -> bytes:
        members = b"".join(_MEMBER.pack(bytes.fromhex(node_id), incarnation) for node_id, incarnation in self.members)
        return _HEADER.pack(bytes.fromhex(self.shard_id), self.mode_epoch, self.epoch, self.version) + members

    def digest(self) -> int:
        return int.from_bytes(blake2b(self.pack(), digest_size=8).digest(), "big") >> 64 - DIGEST_BITS


def unpack_sync_set(data: bytes) -> SyncSet:
    """Decode the result of `SyncSet.pack`, or raise Dropped."""
    try:
        shard, mode_epoch, epoch, version = _HEADER.unpack_from(data)
        members = tuple((raw.hex(), incarnation) for raw, incarnation in _MEMBER.iter_unpack(data[_HEADER.size :]))
    except StructError:
        raise Dropped("malformed") from None
    if not 0 < len(members) <= MEMBERS_MAX or max(epoch, version) > COUNTER_MAX:
        raise Dropped("malformed")
    return SyncSet(shard.hex(), mode_epoch, epoch, version, members)
