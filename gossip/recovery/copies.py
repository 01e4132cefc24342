"""Describe this node's copy of its shard to the other nodes, and all copies to `rule.choose`.

This is where the durability modes differ. Each has a section that says which copies are intact and which are required.
A shard in sync mode follows the async policy until it has an in-sync set.
"""

from collections.abc import Callable, Container, Iterator
from dataclasses import replace

from ..model.config import ClusterConfig
from ..model.interfaces import LocalReplication, Rng
from ..model.member import NEVER, ClusterNode
from ..model.messages import Kind
from ..model.position import (
    CAN_LEAD,
    DAMAGED,
    INTACT,
    LEADING,
    LOADING,
    NO_DATA,
    OUTDATED,
    RECEIVING,
    UNHEALTHY,
    CopyStatus,
    Position,
    shard_tag,
)
from ..model.sync_set import SyncSet
from ..model.view import ClusterView
from ..state.broadcast import EAGER_ALL_MAX
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry
from .rule import Copy

_Reports = dict[ClusterNode, Copy]


class Copies:
    """What this node knows about the copies of its shard.

    Attributes:
        has_aof: Whether this node has completed an AOF, and has not turned it off since. nodes.conf keeps this.
        is_shutting_down: Whether this node is about to exit, and so must not become a primary.
        synced_at_ms: When this process's link to its current primary last came up.
    """

    def __init__(
        self, config: ClusterConfig, rng: Rng, replication: LocalReplication, clock: Clock, view: ClusterView,
        outbox: Outbox, registry: Registry, may_be_leading: Callable[[], bool], *, has_aof: bool,
    ) -> None:  # fmt: skip
        self._config = config
        self._rng = rng
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._myself = view.myself
        self._may_be_leading = may_be_leading
        self.has_aof = has_aof
        self.is_shutting_down = self._has_old_volume = False
        self.synced_at_ms = NEVER
        self._keeper: tuple[ClusterNode, int] | None = None
        """The node that had this copy's writes when this one left their shard, and its boot ID."""

    # This node's copy

    def position(self) -> Position:
        return self._replication.position_in(self._myself.record.shard_id)

    def status(self) -> CopyStatus:
        data = self._replication
        if data.loading():
            return CopyStatus(0, 0, 0, 0, LOADING)
        if self.is_damaged():  # An operator may yet save a part of it, so it outranks an empty copy.
            return CopyStatus(shard_tag(self._myself.record.shard_id), 0, 0, 1, DAMAGED | UNHEALTHY)
        is_partial = data.has_partial_transaction()
        flags = UNHEALTHY if is_partial or data.has_disk_error() else 0
        if self._myself.is_primary:
            flags |= LEADING if self._may_be_leading() else CAN_LEAD | (OUTDATED if self.has_old_nodes_conf() else 0)
        else:
            flags |= CAN_LEAD if self._may_stand() else 0
            flags |= INTACT if not is_partial and self._is_intact() else 0
            flags |= RECEIVING if data.is_receiving() else 0
        shard_id, config_epoch, epoch, offset = data.position()
        return CopyStatus(shard_tag(shard_id), config_epoch, epoch, offset, flags)

    def is_damaged(self) -> bool:
        """Return whether this node's files are corrupt, or are known to lack acknowledged writes."""
        is_rolled_back = self._has_old_volume and self.position() < self._myself.record.final_position
        return is_rolled_back or self._replication.is_damaged()

    def has_old_nodes_conf(self) -> bool:
        """Return whether this primary's data is from a config epoch that nodes.conf has no trace of.

        That ends when a peer restores the later record, or when this node is confirmed and promises itself a new epoch.
        """
        promised = self._registry.promised_epoch(self._myself.record.shard_id)
        return self._myself.is_primary and self.position().config_epoch > max(self._myself.config_epoch, promised)

    def check_final_position(self) -> None:
        """Compare the loaded data with a final position that nodes.conf lacked, as the load would have done."""
        # 1. A leads alone in sync mode, and shuts down. 2. Its whole volume is restored, with an old nodes.conf.
        # 3. Only the other nodes know how far A had come. If A or a stale replica led, it would serve old data.
        is_guaranteed = self.has_aof and self._registry.set_of(self._myself) is not None
        is_behind = not self._replication.loading() and self.position() < self._myself.record.final_position
        if is_guaranteed and is_behind and not self._config.allow_data_loss:
            self._has_old_volume = True
            self._outbox.log("warning", "The data files are from before this node's last shutdown. Check the volume.")

    def _may_stand(self) -> bool:
        is_willing = self._myself.electable and not self._config.replica_no_failover
        return is_willing and not self._myself.is_learner and not self.is_shutting_down

    def _is_intact(self) -> bool:
        return self._registry.is_intact() if self._registry.set_of(self._myself) else self._has_followed_recently()

    def is_redundant(self) -> bool:
        """Return whether this copy's writes are known to be on its primary, or on the target of its last slots."""
        primary = self._view.my_primary()
        if primary is None:
            # 1. A has stranded keys. 2. A hands off its last slots, and follows their target, which lacks those keys.
            return self._replication.is_handing_off() and not self._replication.has_stranded_keys()
        is_recent = self._clock.now_ms - primary.copy_at_ms < self._config.absence_max_ms
        if primary.copy is None or not _is_answering(primary) or not is_recent:
            return False
        mine, theirs = self.position(), primary.copy.position(self._myself.record.shard_id)
        is_same_history = (mine.config_epoch, mine.epoch) == (theirs.config_epoch, theirs.epoch)
        return is_same_history and (primary.has_reported(LEADING) or theirs >= mine)

    def on_following(self, primary: ClusterNode) -> None:
        """Record who keeps this copy's writes, if this node is about to leave their shard to follow `primary`."""
        shard_id, old_primary = self._replication.position()[0], self._view.my_primary() or self._myself
        if shard_id == primary.record.shard_id:
            self._keeper = None
        elif shard_id == self._myself.record.shard_id:
            is_drained = not old_primary.owned and not self._replication.open_slots()
            keeper = primary if is_drained or old_primary is self._myself else old_primary
            self._keeper = (keeper, keeper.boot) if self.is_redundant() else None

    def is_released(self) -> bool:
        """Return whether this node has left the shard of its data, and another node still has this copy's writes.

        A released copy may be overwritten without being set aside. The other node can lose the writes in a restart, so
        the release holds only while the same process keeps answering.
        """
        return self._keeper is not None and self._keeper[0].boot == self._keeper[1] and _is_answering(self._keeper[0])

    def on_aof_changed(self, *, has_aof: bool) -> None:
        self.has_aof = has_aof
        self._outbox.persist_lazily()

    def on_synced(self) -> None:
        """Record that the replication link has come up."""
        self.synced_at_ms, self._keeper = self._clock.now_ms, None
        self.announce()

    def announce(self) -> None:
        """Report the copy at once, because it has been loaded or has reached a new epoch."""
        self._view.current_epoch = max(self._view.current_epoch, self.position().epoch)
        if not self._myself.is_primary:
            for node in self._view.member_index.pick(
                self._rng, EAGER_ALL_MAX, lambda node: node is not self._myself and not node.failed
            ):
                self._outbox.send_to(node, Kind.GOSSIP, ())

    # All copies

    def offset_of(self, node: ClusterNode) -> int:
        """Return a member's replication offset, or 0 if its data is from before its shard's last failover."""
        position = self.position() if node is self._myself else node.position
        primary = self._view.nodes.get(node.primary_id, node)
        return position.offset if position.config_epoch >= primary.promotion_epoch else 0

    def holders(self, primary: ClusterNode) -> list[ClusterNode]:
        """Return the nodes that may have data of the shard of `primary`, including itself."""
        known = self._registry.set_of(primary)
        nodes = self._view.member_index.shard(primary.record.shard_id)
        if known is not None:
            listed = [self._view.nodes[node_id] for node_id, _ in known.members if node_id in self._view.nodes]
            nodes = [*nodes, *listed]
        else:
            nodes = [node for node in nodes if not _is_rival(self._view.nodes.get(node.primary_id, node), primary)]
        return [*dict.fromkeys([primary, *self._view.member_index.replicas_of(primary.id), *nodes])]

    def describe(self, node: ClusterNode, primary: ClusterNode) -> Copy:
        """Return what a node has last reported about its copy of the shard of `primary`."""
        status = self.status() if node is self._myself else node.copy
        is_member = node.record.shard_id == primary.record.shard_id
        if status is None or status.flags & LOADING or (is_member and status.flags & LEADING):
            return Copy(node.id, None)
        is_member &= not node.is_down
        return Copy(
            node.id,
            status.position(primary.record.shard_id),
            can_lead=is_member and bool(status.flags & CAN_LEAD),
            is_intact=is_member and node.primary_id == primary.id and bool(status.flags & INTACT),
            is_healthy=not status.flags & UNHEALTHY,
            is_primary=node is primary,
            priority=node.record.priority,
        )

    def after_failure(self, primary: ClusterNode) -> list[Copy]:
        """Return the copies as a replica of the failed `primary` sees them."""
        reports = {node: self.describe(node, primary) for node in self.holders(primary)}
        reports[primary] = Copy(primary.id, None)  # It may have written more since its last report.
        if (known := self._registry.set_of(primary)) is not None:
            return list(self._sync_after_failure(reports, primary, known))
        return list(self._async_after_failure(reports, primary))

    def before_leading(self, asked_at_ms: float, promised: Container[str]) -> list[Copy]:
        """Return the copies as this primary sees them, which has been asking for an epoch since `asked_at_ms`."""
        reports = {node: self.describe(node, self._myself) for node in self.holders(self._myself)}
        if (known := self._registry.set_of(self._myself)) is not None:
            return list(self._sync_before_leading(reports, asked_at_ms, known, promised))
        return list(self._async_before_leading(reports, asked_at_ms))

    def _is_in_time(self, node: ClusterNode, asked_at_ms: float) -> bool:
        return self._clock.now_ms < max(asked_at_ms, node.heard_at_ms) + self._config.rejoin_delay_ms

    def _has_lost_its_files(self) -> bool:
        # 1. A shard with persistence crashes. 2. Its primary returns first, on a new disk. It must not lead empty.
        return self._replication.is_persistent() and self._myself.owned != 0 and self.position() == NO_DATA

    # Sync mode: a member of the in-sync set is intact until it restarts, or if it has reached the end of the epoch.

    def _has_whole_epoch(self, copy: Copy, known: SyncSet) -> bool:
        """Return whether the last leader has shut down cleanly, and `copy` has all that it wrote."""
        leader = self._view.nodes.get(known.leader_id)
        final = leader.record.final_position if leader is not None else NO_DATA
        return NO_DATA < final <= (copy.position or NO_DATA) and final.epoch >= known.epoch and copy.is_healthy

    def _sync_after_failure(self, reports: _Reports, primary: ClusterNode, known: SyncSet) -> Iterator[Copy]:
        """Require the members of the in-sync set, and let only a member lead.

        The primary has acknowledged writes without waiting for the other replicas, so those replicas may lack writes.
        """
        for node, copy in reports.items():
            can_lead = copy.can_lead and _is_live_replica(node, primary) and known.lists(node.id)
            is_intact = copy.is_intact or self._has_whole_epoch(copy, known)
            yield replace(copy, can_lead=can_lead, is_intact=is_intact, is_required=known.lists(node.id))

    def _sync_before_leading(
        self, reports: _Reports, asked_at_ms: float, known: SyncSet, promised: Container[str]
    ) -> Iterator[Copy]:
        """Require the members of the in-sync set without a deadline, and the other nodes until a deadline.

        After a crash of the whole shard, any member may be the only node whose disk has kept a write. If this primary
        knows that it has lost data, the other nodes have no deadline either.
        """
        # 1. A drops its dead replica B from the set. 2. A returns on an older volume. 3. Only B has the writes.
        record, is_damaged = self._myself.record, self.is_damaged()
        final = record.final_position
        has_lost_data = self.position() < max(final, record.shrink_position) or self._has_lost_its_files()
        if is_damaged and final > NO_DATA:
            # The right files have reached the final position. A copy below it may be from the same wrong volume.
            reports[self._myself] = replace(reports[self._myself], position=final)
        for node, copy in reports.items():
            is_in_time = self._is_in_time(node, asked_at_ms)
            is_expected = is_in_time and not node.is_down
            if known.lists(node.id):
                # A member counts as reported only once it has promised to support no earlier leader.
                position = copy.position if node is self._myself or node.id in promised else None
                is_intact = copy.is_intact or self._has_whole_epoch(copy, known)
                yield replace(copy, position=position, is_intact=is_intact, is_required=True, is_expected=is_expected)
            else:
                is_required = node is self._myself or is_in_time or has_lost_data
                # The final position covers all writes only if this primary has not led since.
                can_lead = copy.can_lead and (not is_damaged or final.epoch >= known.epoch)
                yield replace(
                    copy, can_lead=can_lead, is_intact=False, is_required=is_required, is_expected=is_expected
                )

    # Async mode: a replica is intact if it has recently followed the primary.

    def _async_after_failure(self, reports: _Reports, primary: ClusterNode) -> Iterator[Copy]:
        """Require the failed primary, so that only an intact replica can lead.

        1. The whole shard crashes. 2. Replica B returns first, with an old snapshot. 3. If B led now, the primary would
        return and overwrite its later data with B's.
        """
        intact = self._find_intact(reports, primary, reported_since_ms=primary.failed_at_ms)
        for node, copy in reports.items():
            can_lead = copy.can_lead and _is_live_replica(node, primary)
            yield replace(copy, can_lead=can_lead, is_intact=node in intact, is_required=node is primary)

    def _async_before_leading(self, reports: _Reports, asked_at_ms: float) -> Iterator[Copy]:
        """Require every node until a deadline, or without a deadline if this primary has lost its files.

        A restarted primary may have loaded an old snapshot, so any replica may have later data. The deadline keeps a
        dead replica from holding the shard down.
        """
        if self._clock.now_ms < asked_at_ms + self._config.rejoin_delay_ms:
            # 1. A sends data to B, and crashes. 2. A restarts without that data. 3. B reports before it has read the
            # data. If A led now, it would overwrite the later copy that B is about to have.
            reports |= {node: Copy(node.id, None) for node in reports if node.has_reported(RECEIVING)}
        intact = self._find_intact(reports, self._myself, reported_since_ms=NEVER)
        for node, copy in reports.items():
            is_in_time = self._is_in_time(node, asked_at_ms)
            is_expected = is_in_time and not node.is_down
            # Silence is no reason to give up what may be the only copy, until a majority has marked it FAIL.
            may_be_needed = not node.failed and (copy.position is not None or not self.offset_of(self._myself))
            is_required = node is self._myself or is_in_time or may_be_needed or self._has_lost_its_files()
            yield replace(copy, is_intact=node in intact, is_required=is_required, is_expected=is_expected)

    def _find_intact(self, reports: _Reports, primary: ClusterNode, reported_since_ms: float) -> list[ClusterNode]:
        """Return the nodes whose copies are intact in async mode.

        A replica that has recently followed `primary` lacks at most the unreplicated tail. The same holds for a healthy
        node with at least as much data.

        Planned operations must not lose even the tail. So an intact copy must also have reached the primary's final
        position, which covers a clean shutdown, and the primary's config epoch, which covers imported slots. If the
        primary has failed, a validity factor of 0 waives the config epoch.
        """
        positions = {node: copy.position for node, copy in reports.items() if copy.position is not None}
        current = [node for node in positions if node is self._myself or node.copy_at_ms >= reported_since_ms]
        followers = [node for node in current if reports[node].is_intact]
        if not followers:
            return []
        is_waived = primary.failed and not self._config.replica_validity_factor
        published = max(primary.record.final_position, NO_DATA if is_waived else Position(primary.config_epoch, 0, 0))
        floor = max(published, min(positions[node] for node in followers))
        sound = [node for node in positions if node in followers or reports[node].is_healthy]
        return [node for node in sound if positions[node] >= floor]

    def _has_followed_recently(self) -> bool:
        config, primary = self._config, self._view.my_primary()
        if primary is None:
            return False
        if not config.replica_validity_factor:
            return primary.failed or self.synced_at_ms != NEVER
        age_ms = self._replication.age_ms()
        if self._replication.in_sync():
            age_ms = min(age_ms, self._clock.now_ms - primary.busy_at_ms)  # A busy primary sends nothing on the link.
        limit_ms = config.repl_ping_replica_period_ms + config.node_timeout_ms * (config.replica_validity_factor + 1)
        return self.synced_at_ms != NEVER and age_ms <= limit_ms


def _is_live_replica(node: ClusterNode, primary: ClusterNode) -> bool:
    return node.primary_id == primary.id and not node.failed


def _is_answering(node: ClusterNode) -> bool:
    return not node.failed and not node.suspected and node.refused_at_ms == NEVER


def _is_rival(node: ClusterNode, primary: ClusterNode) -> bool:
    """Return whether `node` is another primary with the same shard ID that is not going to follow `primary`."""
    if node is primary or not node.is_primary:
        return False
    # 1. B wins an election, writes, and crashes before any node has heard of that. 2. A restarts, and overrides B's
    # claim. 3. B returns while A waits for it. B is about to follow A, so A must compare its copy with B's.
    has_lost_claim = node.record.slots & primary.owned != 0
    return node.owned != 0 or (node.promotion_epoch >= primary.promotion_epoch and not has_lost_claim)
