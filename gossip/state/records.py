"""Store members' records, and publish this node's own."""

from dataclasses import replace
from typing import Any

from ..model.deltas import SlotChanges
from ..model.effects import CatalogsChanged, DropCatalog, SlotMapChanged
from ..model.member import (
    COUNTER_STEP_MAX,
    NO_CATALOG,
    VERSION_JUMP,
    ClusterNode,
    NodeRecord,
    check_step,
    first_version,
    unpack_record,
)
from ..model.messages import MEET_RECORD_MAX_BYTES
from ..model.position import NO_DATA
from ..model.slot_map import drop_moves
from ..model.view import ClusterView
from .clock import Clock
from .outbox import Outbox
from .registry import Registry


class Records:
    """Keeps the indexes, the digest and the slot map in step with the records."""

    def __init__(self, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry) -> None:
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._myself = view.myself
        self._slot_map = view.slot_map
        self._history = SlotChanges(self._myself.record)
        self._myself.delta = self._history.delta(self._myself.record)

    def add_node(self, record: NodeRecord) -> ClusterNode:
        self._clock.mark_dirty()
        node = ClusterNode(record, boot=record.boot, joined_at_ms=self._clock.now_ms)
        self._view.nodes[record.id] = node
        self._view.member_changes += 1
        self._view.member_index.on_join(node)
        self._view.digest ^= node.digest
        self._slot_map.update(node, self._view.nodes.values())
        self.compare_catalog(record)
        return node

    def compare_catalog(self, record: NodeRecord) -> None:
        """Notify the driver if a record that comes or goes has another catalog than this node."""
        if record.catalog != self._myself.record.catalog:
            self._outbox.emit(CatalogsChanged())

    def drop_catalog(self) -> None:
        self._outbox.emit(DropCatalog())
        if self._myself.record.catalog != NO_CATALOG:
            self.change_self(catalog=NO_CATALOG)

    def give_up_catalog_votes(self) -> None:
        """Become a new member as far as the catalog is concerned, so that no majority relies on earlier votes."""
        self.change_self(generation=self._myself.record.generation + 1)
        self._outbox.persist()

    def replace_record(self, node: ClusterNode, record: NodeRecord) -> int:
        """Store a new record of `node`, and return the slots whose owner changed."""
        self._clock.mark_dirty()
        self._view.digest ^= node.digest
        before, node.record = node.record, record
        self._view.member_index.on_record_changed(node, before)
        self._view.digest ^= node.digest
        self.compare_catalog(before)
        self.compare_catalog(record)
        if record.generation != before.generation:
            self._view.member_changes += 2  # A removal and a join.
        if record.shard_id != before.shard_id:
            self._registry.on_shard_changed(node, before.shard_id)
        if record.boot:
            node.switch_boot(record.boot)
        return self._slot_map.update(node, self._view.nodes.values(), before.slots)

    def change_self(self, **fields: Any) -> int:
        """Update, save and announce this node's record, and return the slots whose owner changed.

        A new config epoch or a new slot also raises the claim epoch, unless the caller passes `claim_age`.
        """
        before = self._myself.record
        slots = fields.get("slots", before.slots)
        if "config_epoch" in fields or slots & ~before.slots:
            fields.setdefault("claim_age", 0)
        has_position = any(fields.get(name, NO_DATA) != NO_DATA for name in ("final_position", "shrink_position"))
        is_major = has_position or slots != before.slots or fields.get("shard_id", before.shard_id) != before.shard_id
        version = fields.get("version", before.version + (VERSION_JUMP if is_major else 1))
        fields["version"] = max(version, first_version(fields.get("config_epoch", 0)))
        # Epochs, roles and slots must survive a power cut. Otherwise the node could serve a slot whose keys have moved
        # away, or give up a new slot to its previous owner's old claim. Other changes only need to survive the process.
        self._outbox.persist(durable="config_epoch" in fields or "primary_id" in fields or "slots" in fields)
        changed = self.replace_record(self._myself, replace(before, **fields))
        self._history.record_change(before, self._myself.record)
        self._myself.delta = self._history.delta(self._myself.record)
        self._outbox.announce(self._myself, origin=True)
        given_up = before.slots & ~slots
        drop_moves(self._slot_map.leaving, slots & ~before.slots)
        drop_moves(self._slot_map.arriving, given_up)
        has_ended_migration = drop_moves(self._slot_map.migrating, given_up)
        if changed or has_ended_migration:
            self._outbox.emit(SlotMapChanged())
        return changed

    def observe_epoch(self, epoch: int) -> None:
        """Raise the current epoch towards that of a datagram."""
        if epoch > self._view.current_epoch:
            self._view.current_epoch = min(epoch, self._view.current_epoch + COUNTER_STEP_MAX)
            self._outbox.persist_lazily()

    def unpack(self, packed: bytes) -> NodeRecord:
        """Decode a record from a datagram, or raise Dropped if it is malformed or implausible."""
        record = unpack_record(packed)
        node, epoch = self._view.nodes.get(record.id), self._view.current_epoch
        if node is None or node.record is not record:
            check_step(epoch, record.config_epoch)
            version = first_version(max(epoch, record.config_epoch))
            check_step(version if node is None else max(version, node.record.version), record.version)
        return record

    def introduction(self) -> bytes:
        """Return this node's packed record, without its slots if they do not fit into a datagram."""
        record = self._myself.record
        if len(record.packed) > MEET_RECORD_MAX_BYTES:
            record = replace(record, version=0, slots=0)
        return record.packed
