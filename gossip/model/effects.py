"""The actions that the core asks its driver to perform, in order.

`Persist` always comes first, so that no datagram, promotion or reply depends on a vote or an epoch that a crash could
undo. Role changes and pauses come next, and sends last.
"""

from collections.abc import Callable
from dataclasses import dataclass

from .member import Address, NodeRecord
from .messages import Message


@dataclass(frozen=True, slots=True)
class Persist:
    """Write nodes.conf atomically.

    Attributes:
        render: Returns the contents as of the creation of this effect.
        durable: Whether the new file must survive a power cut before the next effect.
        is_required: Whether any later effect depends on the save.
    """

    render: Callable[[], str]
    durable: bool
    is_required: bool = True


@dataclass(slots=True, init=False)
class Send:
    """Send one datagram, ignoring errors. The class is not frozen because that would double its construction time."""

    address: Address
    message: Message

    def __init__(self, address: Address, message: Message) -> None:
        self.address = address
        self.message = message


@dataclass(frozen=True, slots=True)
class Sync:
    """Exchange full state with a peer over TCP, ignoring errors."""

    address: Address
    peer_id: str


@dataclass(frozen=True, slots=True)
class Resolve:
    """Resolve a member's hostname in the background and call `ClusterCore.on_resolved`, ignoring errors."""

    node_id: str
    hostname: str


@dataclass(frozen=True, slots=True)
class RivalSeen:
    """Another process has used this node's ID at another address. If it still runs, this one may be a duplicate."""

    record: NodeRecord


@dataclass(frozen=True, slots=True)
class BecomePrimary:
    """Stop replicating and keep the data. `replaces` is the ID of the previous primary, or ""."""

    replaces: str


@dataclass(frozen=True, slots=True)
class BecomeReplica:
    """Replicate this primary. The effect is repeated when its address changes."""

    node_id: str
    host: str
    port: int


@dataclass(frozen=True, slots=True)
class PauseWrites:
    """Pause client writes for a manual failover, until `until_ms`, a role change or `ResumeWrites`."""

    until_ms: float
    is_final: bool = False
    """Whether the replica takes over during this pause, which the core then ends itself. Others throttle writes."""


@dataclass(frozen=True, slots=True)
class ResumeWrites:
    """End the pause of a manual failover."""


@dataclass(frozen=True, slots=True)
class SlotsLost:
    """Delete the keys of this set of slots, which another primary owns now."""

    slots: int


@dataclass(frozen=True, slots=True)
class SlotMapChanged:
    """Refresh the routing tables and redirect blocked clients."""


@dataclass(frozen=True, slots=True)
class EpochStarted:
    """Mark the start of this primary's epoch in the journal, and send that to the replicas before any datagram.

    Attributes:
        may_drop_tail: Whether an election has chosen this copy as intact, so that others need not set aside what their
            former primary wrote beyond it.
    """

    shard_id: str
    config_epoch: int
    epoch: int
    may_drop_tail: bool


@dataclass(frozen=True, slots=True)
class EpochReserved:
    """Poll `EpochReservation.request_epoch` again, because a ballot has been won."""


@dataclass(frozen=True, slots=True)
class KeysCounted:
    """Poll `KeyMigration.count_keys_at` again, because an answer has arrived."""


@dataclass(frozen=True, slots=True)
class StateChanged:
    """React to a change of `cluster_state`."""

    ok: bool


@dataclass(frozen=True, slots=True)
class UnshardedDatabasesChanged:
    """Apply the new value of `core.unsharded_databases.databases`."""


@dataclass(frozen=True, slots=True)
class DurabilityChanged:
    """React to a change of the durability mode, of the followers, or of whether this node can commit."""


@dataclass(frozen=True, slots=True)
class DiscardUncommitted:
    """Close the connections whose replies are waiting for a commit, because they must never be sent."""

    reason: str


@dataclass(frozen=True, slots=True)
class DropData:
    """Flush the dataset, because CLUSTER RESET has turned this replica into an empty primary."""


@dataclass(frozen=True, slots=True)
class CatalogsChanged:
    """Compare the catalog with those that the members announce, and read the state of its agreement."""


@dataclass(frozen=True, slots=True)
class DropCatalog:
    """Empty the catalog, because this node has left its cluster or is joining one."""


@dataclass(slots=True, init=False)
class Log:
    """Log a line at the level "verbose", "notice" or "warning". Like `Send`, it is not frozen for speed."""

    level: str
    text: str

    def __init__(self, level: str, text: str) -> None:
        self.level = level
        self.text = text


Effect = (
    Persist
    | Send
    | Sync
    | Resolve
    | RivalSeen
    | BecomePrimary
    | BecomeReplica
    | PauseWrites
    | ResumeWrites
    | SlotsLost
    | SlotMapChanged
    | EpochStarted
    | EpochReserved
    | KeysCounted
    | StateChanged
    | UnshardedDatabasesChanged
    | DurabilityChanged
    | DiscardUncommitted
    | DropData
    | CatalogsChanged
    | DropCatalog
    | Log
)
