"""The interfaces that the driver provides to the core."""

from abc import ABC, abstractmethod
from typing import NamedTuple, Protocol

from .position import NO_DATA, Position


class Rng(Protocol):
    """The subset of `random.Random` that the core uses."""

    def random(self) -> float: ...
    def getrandbits(self, k: int, /) -> int: ...
    def shuffle(self, x: list[str], /) -> None: ...
    def randrange(self, stop: int, /) -> int: ...


class OpenSlot(NamedTuple):
    """The direction of a slot's migration with CLUSTER SETSLOT, and the ID of the node at the other end."""

    is_importing: bool
    node_id: str


class LocalReplication(ABC):
    """The current state of the data plane.

    This is not a Protocol because every datagram reads the offset, and mypyc calls class methods much faster.
    """

    @abstractmethod
    def offset(self) -> int:
        """Return the replication offset."""

    def sent_offset(self) -> int:
        """Return how much of the stream the replicas can have. The rest waits for this node's disk."""
        return self.offset()

    def durable_offset(self) -> int:
        """Return how much of the stream is as durable as this node's `appendfsync` demands before a reply."""
        return self.offset()

    @abstractmethod
    def position(self) -> tuple[str, int, int, int]:
        """Return the shard ID of the last `EpochStarted` in the data, and the fields of its `Position`."""

    def position_in(self, shard_id: str) -> Position:
        """Return the position of the data as a copy of the given shard."""
        own_shard_id, config_epoch, epoch, offset = self.position()
        return Position(config_epoch, epoch, offset) if own_shard_id == shard_id else NO_DATA

    @abstractmethod
    def loading(self) -> bool:
        """Return whether the dataset is still being loaded, so that the offset is not known yet."""

    @abstractmethod
    def in_sync(self) -> bool:
        """Return whether this replica's link to its primary is up."""

    def is_receiving(self) -> bool:
        """Return whether a snapshot or writes can still arrive on this replica's link."""
        return self.in_sync()

    def has_partial_transaction(self) -> bool:
        """Return whether this replica has applied only part of a transaction."""
        return False

    def is_damaged(self) -> bool:
        """Return whether this node has no data because its files are damaged."""
        return False

    def is_persistent(self) -> bool:
        """Return whether this node is configured to keep its data across a restart."""
        return False

    def has_disk_error(self) -> bool:
        """Return whether this node would reject writes as a primary, because it cannot save them."""
        return False

    @abstractmethod
    def is_handing_off(self) -> bool:
        """Return whether a migration target may be claiming slots of this node right now."""

    def has_stranded_keys(self) -> bool:
        """Return whether there are keys that no handoff is moving, and of which no other copy is known."""
        return False

    @abstractmethod
    def open_slots(self) -> dict[int, OpenSlot]:
        """Return the slots that the data marks as migrating or importing."""

    @abstractmethod
    def count_keys(self, slot: int | None) -> int:
        """Return the number of keys in a slot, or in all slots for None, over all databases."""

    @abstractmethod
    def age_ms(self) -> float:
        """Return the time since this replica last heard from its primary."""
