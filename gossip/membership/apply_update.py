"""Apply received rumors to local state. Each names a record version, so duplicates and reordering are harmless."""

from typing import Final

from ..detection.detector import Detector
from ..model.deltas import apply_delta
from ..model.errors import Dropped
from ..model.member import ClusterNode, check_step
from ..model.messages import ID_BYTES, RUMOR_RECORD_MAX_BYTES, Rumor, RumorKind
from ..model.view import ClusterView
from ..state.records import Records
from ..state.registry import Registry
from .join import Membership
from .merging import Merger
from .rediscovery import Rediscovery
from .removals import unpack_removal
from .unsharded_databases import UnshardedDatabases

_RECORD: Final = int(RumorKind.RECORD)
"""The most frequent kind, as a plain integer for speed."""


class RumorHandler:
    """Passes each rumor to the component that it concerns."""

    def __init__(
        self, view: ClusterView, registry: Registry, records: Records, detector: Detector, merger: Merger,
        unsharded_databases: UnshardedDatabases, membership: Membership, rediscovery: Rediscovery,
    ) -> None:  # fmt: skip
        self._view = view
        self._registry = registry
        self._records = records
        self._detector = detector
        self._merger = merger
        self._unsharded_databases = unsharded_databases
        self._membership = membership
        self._rediscovery = rediscovery
        self._myself = view.myself

    def on_rumor(self, rumor: Rumor, sender: ClusterNode) -> None:
        """Apply one rumor, or raise Dropped if it is malformed."""
        kind = rumor[0]
        if kind == _RECORD:
            self._merger.merge(self._records.unpack(rumor[1]))
            return
        if kind == RumorKind.UNSHARDED_DATABASES:
            check_step(self._unsharded_databases.epoch, rumor[2])
            self._unsharded_databases.merge(rumor[2], int.from_bytes(rumor[1], "little"), sender)
            return
        if kind == RumorKind.DURABILITY:
            check_step(self._registry.mode_epoch, rumor[1])
            self._registry.merge_mode(rumor[1], rumor[2])
            return
        if kind == RumorKind.SYNC_SET:
            self._registry.merge_set(self._registry.unpack(rumor[1]))
            return
        if len(rumor[1]) != ID_BYTES:
            raise Dropped("malformed")
        node = self._view.nodes.get(rumor[1].hex())
        if kind == RumorKind.REMOVAL:
            self._membership.on_removal(unpack_removal(rumor[1:6]), rumor[6], sender)
        elif kind == RumorKind.MOVED:
            if node is self._myself:
                self._rediscovery.on_moved(rumor[2], rumor[3])
        elif kind == RumorKind.DELTA:
            self._on_delta(node, rumor, sender)
        elif kind == RumorKind.NOTICE:
            if node is None or node.record.version < rumor[2]:
                self._membership.fetch_record(node, sender)
        elif node is None or node.record.version != rumor[2]:
            return
        elif kind == RumorKind.FAIL:
            self._merger.mark_failed(node, origin=False)
        elif kind == RumorKind.SUSPECT and node is self._myself:
            self._detector.on_self_suspected()
        elif kind == RumorKind.SUSPECT:
            self._detector.on_suspicion(node, rumor[3])

    def _on_delta(self, node: ClusterNode | None, rumor: Rumor, sender: ClusterNode) -> None:
        header = self._records.unpack(rumor[2])
        if header.id != rumor[1].hex() or len(rumor[2]) + len(rumor[4]) > RUMOR_RECORD_MAX_BYTES:
            raise Dropped("malformed")
        if node is self._myself or (node is not None and header.version <= node.record.version):
            return
        record = apply_delta(node.record, rumor) if node is not None else None
        if node is None or record is None:
            self._membership.fetch_record(node, sender)
            return
        node.delta = (record.version, rumor)
        self._merger.merge(record)
