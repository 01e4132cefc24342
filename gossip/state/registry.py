"""The cluster-wide durability mode and the in-sync set of each shard, as this node knows them.

Each set is a Paxos register whose acceptors are the voters. `durability` has the acceptor and the proposer.
The mode and the sets also spread by gossip, and are part of the state digest.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

from ..model.config import ClusterConfig
from ..model.effects import DurabilityChanged
from ..model.errors import Dropped
from ..model.interfaces import LocalReplication
from ..model.member import COUNTER_MAX, DIGEST_BITS, ClusterNode, check_step
from ..model.messages import Rumor, RumorKind
from ..model.nodes_conf import SavedState
from ..model.sync_set import SyncSet, unpack_sync_set
from ..model.view import ClusterView
from .outbox import Outbox

SHARD_CHANGES_MAX: Final = 1024
"""An incarnation is its process's random boot ID plus the number of times that the process has changed shards."""


class Registry:
    """Holds the mode, the sets and the promises.

    Attributes:
        is_sync: Whether the cluster replicates synchronously.
        mode_epoch: Counts the changes of the mode. The later epoch wins, and voids all sets.
        sets: The latest known in-sync set by shard ID. It has been proposed, but perhaps not chosen.
        promises: The highest epoch promised for each shard, and the boot ID of its proposer.
        incarnation: Identifies this node's copy of its shard's data. See `SyncSet.members`.
    """

    def __init__(
        self, config: ClusterConfig, replication: LocalReplication, view: ClusterView, outbox: Outbox,
        saved: SavedState | None, on_mode_changed: Callable[[], None],
    ) -> None:  # fmt: skip
        self._config = config
        self._replication = replication
        self._view = view
        self._outbox = outbox
        self._myself = view.myself
        self._on_mode_changed = on_mode_changed
        self.is_sync = False
        self.mode_epoch = 0
        self.sets: dict[str, SyncSet] = {}
        self.promises: dict[str, tuple[int, int]] = {}
        self.incarnation = view.boot
        self.digest = 0
        """This state's contribution to the core's digest."""
        if saved is not None and saved.durability is not None:
            self._set_mode(*saved.durability)
            for sync_set in saved.sync_sets:
                self._store(sync_set)
        if saved is not None:
            self.promises = {shard_id: (epoch, 0) for shard_id, epoch in saved.promises.items()}

    # The mode

    def establish(self) -> None:
        """Make the configured mode the cluster's, because this node has claimed unassigned slots."""
        if self._config.sync_durability and not self.mode_epoch:
            self.change_mode(is_sync=True)

    def withdraw_mode(self) -> None:
        """Drop the mode that this node set while it was alone, so that it cannot override a cluster's."""
        if self.mode_epoch:
            self.forget()

    def change_mode(self, *, is_sync: bool) -> None:
        """Publish a mode under the next epoch."""
        self.merge_mode(self.mode_epoch + 1, is_sync, origin=True)

    def merge_mode(self, epoch: int, is_sync: bool, *, origin: bool = False) -> None:
        if epoch > COUNTER_MAX:
            raise Dropped("malformed")
        if epoch and (epoch, is_sync) > (self.mode_epoch, self.is_sync):
            self._set_mode(epoch, is_sync)
            self._outbox.persist()
            self._outbox.broadcast(self.mode_rumor(), b"", origin=origin)
            self._outbox.log("notice", f"Replication is {'synchronous' if is_sync else 'asynchronous'} from now on.")
            self._on_mode_changed()
            self._outbox.emit(DurabilityChanged())

    def forget(self) -> None:
        """Return to the state of a new node (CLUSTER RESET)."""
        self._set_mode(0, False)
        self._on_mode_changed()
        self._outbox.emit(DurabilityChanged())

    def _set_mode(self, epoch: int, is_sync: bool) -> None:
        self.mode_epoch, self.is_sync = epoch, is_sync
        self.sets, self.promises = {}, {}
        hashed = int.from_bytes(
            blake2b(b"%d %d" % (epoch, is_sync), digest_size=8, person=b"durability").digest(), "big"
        )
        self._mix_digest(self.digest ^ (hashed >> 64 - DIGEST_BITS if epoch else 0))

    def _mix_digest(self, change: int) -> None:
        self.digest ^= change
        self._view.digest ^= change

    def mode_rumor(self) -> Rumor:
        return int(RumorKind.DURABILITY), self.mode_epoch, self.is_sync

    # The sets

    def set_of(self, node: ClusterNode) -> SyncSet | None:
        """Return the set of a member's shard, or None if it has none."""
        return self.sets.get(node.record.shard_id)

    def is_intact(self) -> bool:
        """Return whether this node is in its shard's set, and has lost no data since it was added."""
        known = self.set_of(self._myself)
        return known is not None and (self._myself.id, self.incarnation) in known.members

    @staticmethod
    def is_current_incarnation(node: ClusterNode, incarnation: int) -> bool:
        """Return whether `incarnation` belongs to the running process of `node`, and not to an earlier one."""
        return 0 <= incarnation - node.boot < SHARD_CHANGES_MAX

    def highest_epoch(self) -> int:
        """Return the highest epoch that this node has seen a leader of its shard use, or 0."""
        known = self.set_of(self._myself)
        position = self._replication.position_in(self._myself.record.shard_id)
        return max(position.epoch, known.epoch if known is not None else 0)

    def unpack(self, packed: bytes) -> SyncSet:
        """Decode a set from a datagram, or raise Dropped if it is malformed or implausible."""
        sync_set = unpack_sync_set(packed)
        check_step(self.mode_epoch, sync_set.mode_epoch)
        check_step(self._view.current_epoch, sync_set.epoch)
        return sync_set

    def merge_set(self, sync_set: SyncSet) -> None:
        """Adopt a set if it is later than the known one."""
        self.merge_mode(sync_set.mode_epoch, True)
        is_relevant = sync_set.mode_epoch == self.mode_epoch and self._view.member_index.shard(sync_set.shard_id)
        if is_relevant and sync_set.supersedes(self.sets.get(sync_set.shard_id)):
            self._store(sync_set)
            self._outbox.persist()
            self._outbox.broadcast(set_rumor(sync_set), bytes.fromhex(sync_set.shard_id), origin=False)

    def _store(self, sync_set: SyncSet) -> None:
        before = self.sets.get(sync_set.shard_id)
        self.sets[sync_set.shard_id] = sync_set
        self._mix_digest(sync_set.digest() ^ (before.digest() if before is not None else 0))

    def on_shard_changed(self, node: ClusterNode, old_shard_id: str) -> None:
        if node is self._myself:
            self.incarnation += 1
        self.drop_if_empty(old_shard_id)

    def drop_if_empty(self, shard_id: str) -> None:
        """Forget a shard that no member belongs to any more."""
        if not self._view.member_index.shard(shard_id):
            self.promises.pop(shard_id, None)
            if (dropped := self.sets.pop(shard_id, None)) is not None:
                self._mix_digest(dropped.digest())

    def export(self) -> list[Any]:
        """Return the mode and all sets, for anti-entropy."""
        return [self.mode_epoch, self.is_sync, [sync_set.pack() for sync_set in self.sets.values()]]

    def differs_from(self, state: Any) -> bool:
        """Return whether a peer's `export` has another mode, or a set that this node lacks."""
        mine = self.export()
        if type(state) is not list or state[:2] != mine[:2] or type(state[-1]) is not list:
            return True
        return any(packed not in mine[2] for packed in state[-1])

    def merge_export(self, state: Any) -> None:
        """Merge a peer's `export`, or raise Dropped."""
        if type(state) is not list or [type(part) for part in state] != [int, bool, list] or state[0] < 0:
            raise Dropped("malformed")
        self.merge_mode(state[0], state[1])
        for packed in state[2]:
            if type(packed) is not bytes:
                raise Dropped("malformed")
            self.merge_set(unpack_sync_set(packed))

    # Quorums and promises

    def quorum(self) -> int:
        """Return how many voters must agree to a promise, a set or a claim.

        In sync mode that takes a majority of all members, because learners may already have become voters. In async
        mode half of the voters is enough, because the other half cannot elect a successor.
        """
        # 1. A and B are cut off from C, D and E. 2. A removes D, while B removes E. 3. They must not be two of three.
        members = len(self._view.nodes) + self._view.pending_removals
        return members // 2 + 1 if self.is_sync else self._view.blocking_quorum(0)

    def membership_digest(self) -> int:
        """Return a hash of the mode and, in sync mode, the member IDs. Only nodes with the same one form a quorum."""
        digest = self.mode_epoch
        if self.is_sync:
            for node_id in self._view.nodes:
                digest ^= int(node_id[: DIGEST_BITS // 4], 16)
        return digest

    def promised_epoch(self, shard_id: str) -> int:
        """Return the epoch below which this node supports no leader of the shard."""
        known = self.sets.get(shard_id)
        return max(self.promises.get(shard_id, (0, 0))[0], known.epoch if known is not None else 0)


def set_rumor(sync_set: SyncSet) -> Rumor:
    return int(RumorKind.SYNC_SET), sync_set.pack()
