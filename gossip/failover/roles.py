"""Who this node is and what follows from slots changing hands: promotion, demotion, whom to replicate from.

A primary that loses its last slot to a successor becomes its replica; one that loses some deletes their keys;
a replica goes where its primary's slots went. Epochs that collide are taken apart by Redis's rule.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from ..membership.broadcast import EAGER_ALL_MAX
from ..model import slot_set
from ..model.deltas import record_rumor
from ..model.effects import BecomePrimary, BecomeReplica, EpochTaken, SlotMapChanged, SlotsLost
from ..model.member import BEHIND, NEVER, SHARD_NUMBER_MASK, STOPPED, Node, NodeRecord
from ..model.messages import Kind

if TYPE_CHECKING:
    from ..core import ClusterCore


class Roles:
    """The part of a ClusterCore that decides its own role."""

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._replicating: tuple[str, str, int] | None = None
        self._last_owned = 0
        """The slots that the primary of this replica had when it last had any."""
        self._may_collide = False
        """Whether a primary with this one's configEpoch has been heard of."""
        self._history: tuple[str, int] | None = None
        """Whose data this replica holds, all of them up to some moment: the primary's id, and its configEpoch then."""
        self.synced_at_ms = NEVER
        """When this process's replication link last came up. Before that, data loaded from disk is of unknown age."""
        self._stream_epoch = 0
        """The configEpoch that this replica's primary last told of in the replication stream."""

    def on_slots_changed(self, changed: int, claimant: Node | None) -> None:
        """`claimant`'s record is new and `changed` slots have other owners than before."""
        core = self._core
        core.handoff.settle()
        if changed:
            core.emit(SlotMapChanged())
            self._follow_moved_slots()
        mine, owned = core.myself.record.slots, core.myself.owned
        lost = 0 if mine == owned else mine & ~owned & ~self._reassigned_slots()
        if lost:
            self._give_up_slots(lost, claimant)

    def _give_up_slots(self, lost: int, claimant: Node | None) -> None:
        core = self._core
        core.change_self(slots=core.myself.record.slots & ~lost)
        if core.myself.record.slots or not self._follow_claimant(core.myself, claimant):
            core.emit(SlotsLost(lost))

    def _reassigned_slots(self) -> int:
        """Slots an operator gave away here whose new owner has not claimed them yet: no longer served, not
        lost.
        """
        if not self._core.slot_map.hints:
            return 0
        return slot_set.mask_of(
            slot
            for slot, (node, _) in self._core.slot_map.hints.items()
            if node is not None and not node.record.slots >> slot & 1
        )

    def _follow_claimant(self, old_primary: Node, claimant: Node | None) -> bool:
        """Become a replica of `claimant`, who took the last slots of `old_primary`, where the rules want it.

        The shard's own primary goes first: another shard may have taken slots of it too, by a reshard, and
        its claim may have been the last to arrive.
        """
        core = self._core
        claimant = self._successor(old_primary) or claimant
        if claimant is None or claimant is core.myself or not claimant.is_primary or not claimant.owned:
            return False
        if not core.config.allow_replica_migration and claimant.record.shard_id != old_primary.record.shard_id:
            return False
        core.log("notice", f"Configuration change detected. Reconfiguring myself as a replica of {claimant.label}")
        self.set_primary(claimant)
        return True

    def _successor(self, old_primary: Node) -> Node | None:
        """The primary, other than `old_primary` itself, that serves slots in its shard."""
        others = (
            node
            for node in self._core.nodes.values()
            if node is not old_primary and node.serves_slots
            if node.record.shard_id == old_primary.record.shard_id
        )
        return max(others, key=lambda node: node.config_epoch, default=None)

    def _follow_moved_slots(self) -> None:
        """A slot being moved keeps its partner when the partner's shard fails over to another node."""
        core = self._core
        for moves in (core.slot_map.migrating, core.slot_map.importing):
            for slot, partner in list(moves.items()):
                successor = core.nodes.get(partner.primary_id)
                if successor is not None and successor.is_primary and successor is not core.myself:
                    moves[slot] = successor

    def check_epoch_collision(self, node: Node) -> None:
        """check_epoch_collision(node): its record is new."""
        mine = self._core.myself
        if node.config_epoch == mine.config_epoch and node.is_primary and mine.is_primary:
            self._may_collide = True

    def _collides(self) -> bool:
        """Whether another primary has this one's configEpoch, and the greater id: then this one needs a new epoch
        (Redis's rule).
        """
        mine = self._core.myself
        return mine.is_primary and any(
            node.is_primary and node.config_epoch == mine.config_epoch and node.id > mine.id
            for node in self._core.nodes.values()
        )

    def tick(self) -> None:
        """What a handover waits for, or has kept waiting; and an operator's word about slots that has run out."""
        core = self._core
        if core.slot_map.hints:
            changed = core.slot_map.expire_hints(core.now_ms, core.nodes.values())
            if changed:
                self.on_slots_changed(changed, None)
        core.handoff.settle()
        if self._may_collide and not core.handoff.is_in_progress():  # a new epoch decides whose slots are
            self._may_collide = self._collides() and not self.renew_epoch()
        if core.handoff.blocks_failover() and not core.handoff.is_in_progress():
            self.renew_epoch()

    def max_epoch(self) -> int:
        """max_epoch() -> the greatest epoch this node knows of."""
        core = self._core
        return max(core.current_epoch, *(node.config_epoch for node in core.nodes.values()))

    def bump_without_consensus(self) -> bool:
        """bump_without_consensus() -> whether this node took a new, highest configEpoch by itself."""
        core = self._core
        if core.myself.config_epoch and core.myself.config_epoch == self.max_epoch():
            return False
        self.raise_epoch(self.max_epoch() + 1)
        return True

    def renew_epoch(self) -> bool:
        """renew_epoch() -> whether this primary has a new configEpoch; the voters are asked, so ask again until it has.

        What others have claimed unheard is outbid.
        """
        epoch = self._core.reservation.request_epoch(self._core.myself)
        if epoch:
            self.raise_epoch(epoch)
        return epoch != 0

    def raise_epoch(self, epoch: int, claimed: int = 0) -> None:
        """raise_epoch(epoch[, claimed]): a new configEpoch for the slots of this primary, and those that it claims.

        What an operator gave to a node whose claim has not been heard yet is left out: it would be taken back.
        """
        core = self._core
        core.current_epoch = max(core.current_epoch, epoch)
        core.emit(EpochTaken(epoch))
        core.change_self(config_epoch=epoch, slots=core.myself.record.slots & ~self._reassigned_slots() | claimed)
        core.handoff.settle()

    def set_primary(self, primary: Node) -> None:
        """Turn into a replica of `primary`; whatever this node claimed is given up."""
        core = self._core
        assert primary is not core.myself
        if core.myself.is_primary:
            core.slot_map.migrating.clear()
            core.slot_map.importing.clear()
        core.election.reset()
        self._last_owned = self._stream_epoch = 0
        flags = core.myself.record.flags & ~(BEHIND | SHARD_NUMBER_MASK) | primary.record.flags & SHARD_NUMBER_MASK
        core.change_self(primary_id=primary.id, shard_id=primary.record.shard_id, slots=0, config_epoch=0, flags=flags)
        self.follow_primary()

    def promote(self, epoch: int, votes: int | None) -> None:
        """Take over the primary's slots with configEpoch `epoch`; `votes` is None for an operator's TAKEOVER."""
        core = self._core
        primary = core.my_primary()
        assert primary is not None and epoch > primary.config_epoch
        assert votes is None or votes >= core.majority(), "promotion without a majority"
        core.current_epoch = max(core.current_epoch, epoch)
        core.stats.last_failover = core.election.build_timeline(primary, epoch, votes)
        core.election.reset()
        self.become_primary(primary.id)
        core.change_self(primary_id="", slots=primary.owned, config_epoch=epoch)
        core.handoff.await_release(core.myself.owned, succeeded=primary)
        if len(core.nodes) > EAGER_ALL_MAX:
            # In a large cluster the word gets around; but clients that were held back wait for this node.
            core.send_to(primary, Kind.GOSSIP, (), (record_rumor(core.myself),))
        core.stats.promotions += 1
        core.log("notice", f"configEpoch set to {epoch} after successful failover")

    def resume(self, record: NodeRecord) -> bool:
        """resume(record) -> whether this replica is a primary again.

        It is where others know from an earlier process that it was elected, and its disk has not kept that. They follow
        it, and would follow each other in a circle.
        """
        core = self._core
        if core.myself.is_primary or record.primary_id or not record.slots or record.boot in (0, core.boot):
            return False
        core.log("notice", "Others know of a later role of this node than its disk: it is a master again.")
        core.election.reset()
        self.become_primary("")
        core.change_self(
            version=record.version + 1,
            primary_id="",
            shard_id=record.shard_id,
            slots=record.slots,
            config_epoch=record.config_epoch,
        )
        core.handoff.await_release(core.myself.owned)
        return True

    def become_primary(self, replaces: str) -> None:
        """Tell the data plane to stop replicating; the record is the caller's to change."""
        self._core.health.has_served = True
        self._replicating = None
        self._history = None
        self._core.emit(BecomePrimary(replaces))

    def on_synced(self) -> None:
        """The data plane holds what the present primary has, and is being fed the rest."""
        primary = self._core.my_primary()
        if primary is not None:
            self._history = (primary.id, primary.config_epoch)
            self.synced_at_ms = self._core.now_ms

    def announce_offset(self) -> None:
        """announce_offset(): the others hear now how far this replica is: they send clients to it from then on."""
        core = self._core
        for node in core.member_index.pick(
            core.rng, EAGER_ALL_MAX, lambda node: node is not core.myself and not node.failed
        ):
            core.send_to(node, Kind.GOSSIP, ())

    def on_stream_epoch(self, config_epoch: int) -> None:
        """on_stream_epoch(config_epoch): the primary took it, says the replication stream; what came before belongs to it.

        The bus may tell of it when the link is gone.
        """
        self._stream_epoch = config_epoch

    def restore_history(self, primary_id: str, config_epoch: int) -> None:
        """recall(primary_id, config_epoch): data were loaded that `history` told of when they were saved."""
        self._history = (primary_id, config_epoch)

    def history(self) -> tuple[str, int] | None:
        """history() -> (id, configEpoch) of the primary whose data this replica holds, or None."""
        return self._history if self._has_history() else None

    def _has_history(self) -> bool:
        """Return whether the local data was replicated from the current primary, under any of its epochs."""
        primary = self._core.my_primary()
        if primary is None:
            return not self._core.myself.record.primary_id
        return self._history is not None and primary.is_primary and self._history[0] == primary.id

    def offset(self) -> int:
        """offset() -> the replication offset, or 0 on a replica that has never been in step with its primary.

        What it has is of another history, and being far in that says nothing: a primary that was cut off may have
        gone further than its successor, with writes that nobody else has.
        """
        return self._core.replication.offset() if self._has_history() else 0

    def data_age_ms(self) -> float:
        """Return the age of this replica's copy of its primary's data, or infinity if it is missing or unknown."""
        core, primary = self._core, self._core.my_primary()
        history = self.history()
        if primary is None or history is None or self.synced_at_ms == NEVER:
            return inf
        if history[1] < primary.config_epoch:
            return inf  # The primary took a new epoch while the link was down, so it may have imported slots.
        age_ms = core.replication.age_ms()
        # A busy primary sends nothing on the replication link.
        return min(age_ms, core.now_ms - primary.busy_at_ms) if core.replication.in_sync() else age_ms

    def set_stopped(self, *, is_stopped: bool) -> None:
        """Announce that this primary takes no more writes and that a complete copy remains, or withdraw that."""
        core = self._core
        if core.myself.is_stopped != is_stopped:
            core.change_self(flags=core.myself.record.flags ^ STOPPED)
            # Gossip relays the record but not the offset, which is in the header of each datagram.
            for node in core.nodes.values():
                if node is not core.myself:
                    core.send_to(node, Kind.GOSSIP, (), (record_rumor(core.myself),))

    def _follow_lost_slots(self, primary: Node) -> bool:
        """Whether this replica has gone where the last slots of `primary` went; one that never had any has lost none.

        What it says of itself counts too: a replica may have started after its primary was gone.
        """
        if primary.owned:
            self._last_owned = primary.owned
            return False
        lost = primary.record.slots or self._last_owned
        return lost != 0 and self._follow_claimant(primary, self._core.slot_map.owners[next(slot_set.slots_of(lost))])

    def follow_primary(self) -> None:
        """Keep the data plane replicating from the right place; a replica of a replica moves to the primary."""
        core = self._core
        primary = core.my_primary()
        if primary is None:
            return
        if self._follow_lost_slots(primary):
            return
        is_continuous = core.replication.in_sync() or primary.config_epoch == self._stream_epoch
        if is_continuous and self._history is not None and primary.id == self._history[0]:
            self._history = (primary.id, max(self._history[1], primary.config_epoch))  # it may have a new epoch
        if primary.primary_id and primary.primary_id != core.myself.id:
            top_primary = core.nodes.get(primary.primary_id)
            if top_primary is not None and top_primary.is_primary:
                self.set_primary(top_primary)
                return
        host = primary.record.ip or primary.source[0]
        target = (primary.id, host, primary.record.client_port(core.config.tls_replication))
        if host and target != self._replicating:
            self._replicating = target
            if self._history is not None and primary.id != self._history[0]:
                self._history = None  # even if it comes back: the earlier primary may have another history by then
            core.emit(BecomeReplica(*target))
