"""Role changes: promotion, demotion and the choice of the primary to replicate.

A primary that loses some slots deletes their keys, and one that loses its last slot becomes a replica of the new
owner. Its replicas follow it there.

As in Valkey, a primary without slots fails over too, because it may hold the keys of a slot that it is importing. Slot
claims cannot show which node leads such a shard, so its primary is the member that was promoted last.
"""

from collections.abc import Callable
from math import inf

from ..durability.leadership import Leadership
from ..model import slot_set
from ..model.config import ClusterConfig
from ..model.deltas import record_rumor
from ..model.effects import BecomePrimary, BecomeReplica, SlotMapChanged, SlotsLost
from ..model.interfaces import LocalReplication
from ..model.member import BEHIND, NEVER, NOT_A_PRIMARY, STOPPED, ClusterNode, NodeRecord
from ..model.messages import Kind
from ..model.position import LEADING, NO_DATA
from ..model.slot_map import drop_moves
from ..model.view import ClusterView
from ..ownership.key_migration import KeyMigration
from ..ownership.slot_handoff import SlotHandoff
from ..recovery.copies import Copies
from ..state.broadcast import EAGER_ALL_MAX
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records


class Roles:
    """Manages this node's role. It calls `on_role_changing` before each change."""

    def __init__(
        self, config: ClusterConfig, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox,
        records: Records, copies: Copies, handoff: SlotHandoff, key_migration: KeyMigration, leadership: Leadership,
        on_role_changing: Callable[[], None],
    ) -> None:  # fmt: skip
        self._config = config
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._records = records
        self._copies = copies
        self._handoff = handoff
        self._key_migration = key_migration
        self._leadership = leadership
        self._myself = view.myself
        self._slot_map = view.slot_map
        self._on_role_changing = on_role_changing
        self._replicating: tuple[str, str, int] | None = None
        self._last_owned = 0
        """The last non-empty set of slots of this replica's primary."""

    def on_slots_changed(self, changed: int, claimant: ClusterNode | None) -> None:
        """React to a change of owner of the `changed` slots, caused by a new record of `claimant`."""
        self._handoff.advance()
        if changed:
            self._outbox.emit(SlotMapChanged())
        self._key_migration.follow_failovers()
        mine, owned = self._myself.record.slots, self._myself.owned
        lost = 0 if mine == owned else mine & ~owned & ~self._slot_map.reassigned_slots()
        if lost:
            self._give_up_slots(lost, claimant)

    def _give_up_slots(self, lost: int, claimant: ClusterNode | None) -> None:
        reopened = self._key_migration.keep_unmoved_keys(lost)
        # CLUSTER SETSLOT has reported the hinted slots, which this node stopped serving then.
        self._leadership.on_slots_lost(lost & ~self._slot_map.hinted_slots())
        if claimant is not None:
            self._outbox.announce(claimant, origin=True)  # A peer that heard only of the release would see no owner.
        self._records.change_self(slots=self._myself.record.slots & ~lost)
        is_following = not self._myself.record.slots and self._follow_claimant(self._myself, claimant)
        if not is_following and lost != reopened:
            self._outbox.emit(SlotsLost(lost & ~reopened))

    def follow_if_drained(self, owner: ClusterNode | None) -> None:
        """Become a replica of `owner` if CLUSTER SETSLOT has moved this primary's last slot there."""
        if not self._myself.record.slots:
            self._follow_claimant(self._myself, owner)

    def _follow_claimant(self, old_primary: ClusterNode, claimant: ClusterNode | None) -> bool:
        """Become a replica of the node that took the last slots of `old_primary`, and return whether that happened.

        A successor in the same shard is preferred to `claimant`, which may only have imported some of the slots.
        """
        leader = self._view.successor(old_primary)
        is_free = not self._is_importing() and not self._slot_map.leaving  # A replica would reject SETSLOT NODE.
        if leader is None and self._config.allow_replica_migration and is_free:
            leader = claimant if claimant is not None and claimant.serves_slots else None
        if leader is None or leader is self._myself:
            return False
        self._reconfigure(leader)
        return True

    def _is_importing(self) -> bool:
        """Return whether this node has keys of a half-migrated slot, which a move to another shard would erase."""
        if self._myself.is_primary:
            return bool(self._slot_map.importing)
        return any(each.is_importing for each in self._replication.open_slots().values())

    def _reconfigure(self, primary: ClusterNode) -> None:
        self._outbox.log(
            "notice", f"Configuration change detected. Reconfiguring myself as a replica of {primary.label}"
        )
        self.set_primary(primary)

    def _follow_promotion(self, primary: ClusterNode) -> bool:
        """Follow the node that has replaced `primary`, if that has no slots, and return whether that happened."""
        if primary.owned or not primary.is_primary or (successor := self._view.successor(primary)) is None:
            return False
        # A node with an outdated view can take over from a primary that has already been replaced.
        is_shut_out = (
            primary is self._myself and not self._leadership.may_be_leading and successor.has_reported(LEADING)
        )
        if successor.promotion_epoch <= primary.promotion_epoch and not is_shut_out:
            return False
        self._reconfigure(successor)
        return True

    def tick(self) -> None:
        """Expire slot hints, advance handoffs, and step down if the shard has another leader."""
        if self._slot_map.hints:
            changed = self._slot_map.expire_hints(self._clock.now_ms, self._view.nodes.values())
            if changed:
                self.on_slots_changed(changed, None)
        self._handoff.advance()
        self._follow_promotion(self._myself)

    def set_primary(self, primary: ClusterNode) -> None:
        """Give up all slots and become a replica of `primary`."""
        assert primary is not self._myself
        self._copies.on_following(primary)
        if self._myself.is_primary:
            self._key_migration.abandon()
        self._on_role_changing()
        if primary.id != self._myself.primary_id:
            self._copies.synced_at_ms = NEVER
        self._last_owned = 0
        self._records.change_self(
            primary_id=primary.id,
            shard_id=primary.record.shard_id,
            slots=0,
            config_epoch=0,
            flags=self._myself.record.flags & ~BEHIND,
            **NOT_A_PRIMARY,
        )
        if self._slot_map.expire_hints(
            inf, self._view.nodes.values()
        ):  # They would hide slots from it after a promotion.
            self._outbox.emit(SlotMapChanged())
        self._leadership.on_role_changed()
        self.follow_primary()

    def promote(self, epoch: int, votes: int | None, *, claim_epoch: int, may_drop_tail: bool) -> None:
        """Take over the primary's slots under `epoch`. `votes` is None for CLUSTER FAILOVER TAKEOVER."""
        primary = self._view.my_primary()
        assert primary is not None and epoch > primary.config_epoch
        assert votes is None or votes >= self._view.majority(), "promotion without a majority"
        self._view.current_epoch = max(self._view.current_epoch, epoch)
        self._on_role_changing()
        self.become_primary(primary.id)
        self._records.change_self(
            primary_id="",
            shard_id=primary.record.shard_id,
            slots=primary.owned,
            config_epoch=epoch,
            claim_age=epoch - claim_epoch,
            promotion_epoch=epoch,
        )
        self._leadership.on_role_changed(
            is_recovering=not self._leadership.may_fail_over(), may_drop_tail=may_drop_tail
        )
        self._key_migration.inherit()
        self._handoff.await_release(self._myself.owned, succeeded=primary)
        if len(self._view.nodes) > EAGER_ALL_MAX:
            # Gossip takes a while in a large cluster, and the old primary's paused clients are waiting.
            self._outbox.send_to(primary, Kind.GOSSIP, (), (record_rumor(self._myself),))
        self._outbox.stats.promotions += 1
        self._outbox.log("notice", f"configEpoch set to {epoch} after successful failover")

    def resume(self, record: NodeRecord) -> bool:
        """Adopt what an earlier process of this node published and nodes.conf lacks. Return whether there was any.

        Otherwise nodes would replicate each other in a circle, slots would have no owner, or a copy would be lost.
        """
        if record.boot == self._view.boot:
            return False
        return self._resume_as_replica(record) if record.primary_id else self._resume_as_primary(record)

    def _resume_as_replica(self, record: NodeRecord) -> bool:
        mine, primary = self._myself.record, self._view.nodes.get(record.primary_id, self._myself)
        if record.version == mine.version or record.shard_id == mine.shard_id or primary is self._myself:
            return False
        self._outbox.log("notice", f"nodes.conf is outdated. Resuming as a replica of {primary.label}.")
        self._records.change_self(version=record.version + 1)
        self.set_primary(primary)
        return True

    def _resume_as_primary(self, record: NodeRecord) -> bool:
        mine = self._myself.record
        has_come_further = record.final_position > mine.final_position or record.shrink_position > mine.shrink_position
        is_later = (record.slots != mine.slots or has_come_further) and record.version > mine.version
        if self._myself.is_primary and (record.config_epoch, is_later) <= (mine.config_epoch, False):
            return False
        self._outbox.log(
            "notice", f"nodes.conf is outdated. Resuming as a master with configEpoch {record.config_epoch}."
        )
        self._on_role_changing()
        if not self._myself.is_primary:
            self.become_primary("")
        released = self._myself.owned & ~record.slots
        self._records.change_self(
            version=max(record.version, self._myself.record.version) + 1,
            primary_id="",
            shard_id=record.shard_id,
            slots=record.slots,
            config_epoch=record.config_epoch,
            claim_age=record.claim_age,
            promotion_epoch=record.promotion_epoch,
            final_position=record.final_position,
            shrink_position=record.shrink_position,
        )
        self._copies.check_final_position()
        drop_moves(self._slot_map.importing, self._myself.owned)
        self._leadership.on_role_changed(is_recovering=True)  # The data may be as old as nodes.conf.
        if not self._replication.loading():
            self._key_migration.inherit()
            if released:  # The load has kept their keys, because nodes.conf still had these slots.
                self._outbox.emit(SlotsLost(released))
        self._handoff.await_release(self._myself.owned)
        self.on_slots_changed(0, None)  # The claim may have lost to one that this node already knows.
        self.follow_primary()
        return True

    def become_primary(self, replaces: str) -> None:
        """Make the data plane stop replicating. The caller must update the record."""
        self._replicating = None
        self._outbox.emit(BecomePrimary(replaces))

    def set_stopped(self, *, is_stopped: bool) -> None:
        """Announce that this node is about to exit, or withdraw that.

        A primary publishes its final position, which its disk or a replica must have. A replica leaves the in-sync set.
        A recovering primary may lack writes, so it keeps the final position of its last shutdown.
        """
        if self._myself.is_stopped == is_stopped or (is_stopped and self._leadership.is_recovering):
            return
        position = self._copies.position() if is_stopped and self._view.is_serving() else NO_DATA
        self._records.change_self(flags=self._myself.record.flags ^ STOPPED, final_position=position)
        for node in self._view.nodes.values():  # An election could overtake the rumor.
            if node is not self._myself:
                self._outbox.send_to(node, Kind.GOSSIP, (), (record_rumor(self._myself),))
        if not is_stopped:
            self._leadership.require_new_epoch()  # Some nodes may still take that position for the epoch's end.

    def _follow_lost_slots(self, primary: ClusterNode) -> bool:
        """Follow the new owner if `primary` has lost all its slots, and return whether that happened.

        The primary's own record counts too, because this replica may have started after the primary was gone.
        """
        if primary.owned or self._is_importing():
            self._last_owned = primary.owned
            return False
        lost = primary.record.slots or self._last_owned
        return lost != 0 and self._follow_claimant(primary, self._slot_map.owners[next(slot_set.slots_of(lost))])

    def follow_primary(self) -> None:
        """Keep the data plane connected to the shard's primary. A replica of a replica moves up to that primary."""
        primary = self._view.my_primary()
        if primary is None:
            self._follow_promotion(self._myself)
            return
        if self._follow_promotion(primary) or self._follow_lost_slots(primary):
            return
        if primary.is_primary and primary.record.shard_id != self._myself.record.shard_id:
            self._records.change_self(shard_id=primary.record.shard_id)
        if primary.primary_id and primary.primary_id != self._myself.id:
            top_primary = self._view.nodes.get(primary.primary_id)
            if top_primary is not None and top_primary.is_primary:
                self.set_primary(top_primary)
                return
        host = primary.record.ip or primary.source[0]
        target = (primary.id, host, primary.record.client_port(self._config.tls_replication))
        if host and target != self._replicating:
            self._replicating = target
            self._outbox.emit(BecomeReplica(*target))
