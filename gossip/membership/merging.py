"""Apply what peers report about a member: its record, its failure or its removal."""

from ..detection.detector import Detector
from ..failover.roles import Roles
from ..model.effects import RivalSeen, SlotMapChanged
from ..model.member import ClusterNode, NodeRecord
from ..model.view import ClusterView
from ..ownership.config_epoch import ConfigEpoch
from ..state.broadcast import EAGER_ALL_MAX
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records
from ..state.registry import Registry
from .removals import Removals


class Merger:
    """Updates the view, and then this node's role and suspicions."""

    def __init__(
        self, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry, records: Records, detector: Detector,
        config_epoch: ConfigEpoch, roles: Roles, removals: Removals,
    ) -> None:  # fmt: skip
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._records = records
        self._detector = detector
        self._config_epoch = config_epoch
        self._roles = roles
        self._removals = removals
        self._myself = view.myself
        self._slot_map = view.slot_map

    def merge(self, record: NodeRecord, *, failed: bool = False) -> None:
        """Merge a peer's copy of a member's record, which may be older than the local one."""
        if record.config_epoch > self._view.current_epoch:
            self._view.current_epoch = record.config_epoch
            self._outbox.persist_lazily()
        if record.id == self._myself.id:
            self._refute(record, failed=failed)
            return
        node = self._view.nodes.get(record.id)
        if node is None:
            if self._removals.is_removed(record.id):
                return
            node = self._records.add_node(record)
            # After a restart, datagrams from an unsaved member might be dropped.
            self._outbox.persist(durable=record.primary_id == self._myself.id)
            if len(self._view.nodes) <= EAGER_ALL_MAX:
                self._detector.probe(node)
            self._on_record_merged(node, node.owned)
        elif record is not node.record and record.supersedes(node.record):
            if record.primary_id == self._myself.id != node.primary_id:
                self._outbox.persist()  # A restarted primary waits only for the data of the replicas that it knows of.
            is_newer = record.version > node.record.version
            if is_newer:
                self._detector.on_new_version(node, has_restarted=record.boot != node.record.boot)
            changed = self._records.replace_record(node, record)
            if is_newer and node.failed:
                self._detector.set_failed(node, failed=False)
                self._outbox.log("notice", f"Clear FAIL state for node {node.label}: it is reachable again.")
            self._on_record_merged(node, changed)
        if failed and record.version == node.record.version:
            self.mark_failed(node, origin=False)

    def _on_record_merged(self, node: ClusterNode, changed: int) -> None:
        self._outbox.announce(node, origin=False)
        self._outbox.persist_lazily()
        self._roles.on_slots_changed(changed, node)
        self._config_epoch.check_epoch_collision(node)
        self._roles.follow_primary()

    def mark_failed(self, node: ClusterNode, *, origin: bool) -> None:
        """Mark a member as FAIL, or refute the mark if it is this node."""
        if node is self._myself:
            self._refute(node.record, failed=True)
        else:
            self._detector.mark_failed(node, origin=origin)

    def _refute(self, record: NodeRecord, *, failed: bool) -> None:
        """Correct a peer's conflicting copy of this node's record by announcing a higher version."""
        mine = self._myself.record
        if record.version < mine.version or (record.packed == mine.packed and not failed):
            return
        if record.boot != mine.boot and (record.ip, record.bus_port) != (mine.ip, mine.bus_port):
            self._outbox.emit(RivalSeen(record))
        if not self._roles.resume(record):
            self._records.change_self(version=record.version + 1)

    def remove_node(self, node: ClusterNode) -> None:
        self._clock.mark_dirty()
        del self._view.nodes[node.id]
        self._view.member_index.on_leave(node)
        self._view.failed.pop(node.id, None)
        self._view.digest ^= node.digest
        self._registry.drop_if_empty(node.record.shard_id)
        self._detector.forget(node)
        self._records.compare_catalog(node.record)
        changed = self._slot_map.forget(node, self._view.nodes.values())
        for other in self._view.nodes.values():
            other.reports.pop(node.id, None)
        if changed:
            self._outbox.emit(SlotMapChanged())
