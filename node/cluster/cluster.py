"""The cluster as the rest of the node sees it: who owns which slots, and the few changes a slot handover makes.

Law: everything here reads or changes the core's state at once, and the bus has told the others (and the disk)
when a method returns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TypeVar

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.membership.convergence import ConvergenceCheck
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import ClusterError, Dropped, StaleEpoch
from pyredis_cluster.gossip.model.member import unpack_record

from ..dispatch.pausing import PausePurpose
from ..errors import CommandError
from .bus import Bus

if TYPE_CHECKING:
    from ..server import Server

T = TypeVar("T")
STALE_EPOCH = "STALEEPOCH"
"""The error code where slots are to be claimed under an epoch that has been left behind: a later one will do."""


class Cluster:
    """Cluster(server): `bus` drives the node's part in the cluster; `core` is its state, `router` its redirects."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.bus = Bus(server)
        self.core = self.bus.core
        self.router = self.bus.router
        self._requests = 0

    @property
    def my_id(self) -> str:
        """This node's id."""
        return self.core.myself.id

    def primary_address(self, node_id: str) -> tuple[str, int]:
        """primary_address(id) -> (host, port) for other nodes. CommandError unless it is a known primary."""
        node = self.core.nodes.get(node_id)
        if node is None:
            raise CommandError(f"Unknown node {node_id}")
        if not node.is_primary:
            raise CommandError("Target node is not a master")
        if node.is_witness:
            raise CommandError(f"Node {node_id} is a witness: it holds no slots and no data")
        return self.router.ip(node), node.record.client_port(self._server.config.tls_cluster)

    def owns_all(self, slots: Iterable[int]) -> bool:
        """owns_all(slots) -> whether this node is the owner of each."""
        owned = self.core.slot_map.owned
        return all(owned[slot] for slot in slots)

    def owner_id(self, slot: int) -> str | None:
        """owner_id(slot) -> the id of its owner, or None."""
        owner = self.core.slot_map.owners[slot]
        return owner.id if owner is not None else None

    def is_owned_by(self, slots: Iterable[int], node_id: str) -> bool:
        """is_owned_by(slots, id) -> whether that node is the owner of each."""
        owners = self.core.slot_map.owners
        node = self.core.nodes.get(node_id)
        return node is not None and all(owners[slot] is node for slot in slots)

    def has_open_slots(self, slots: Iterable[int]) -> bool:
        """has_open_slots(slots) -> whether any of them is migrating or importing by CLUSTER SETSLOT."""
        slot_map = self.core.slot_map
        return any(slot in slot_map.migrating or slot in slot_map.importing for slot in slots)

    def is_ours(self, slot: int) -> bool:
        """is_ours(slot) -> whether its keys belong here: it is served here, or being moved here."""
        owner = self.core.slot_map.owners[slot]
        wanted = slot in self.core.slot_map.importing or slot in self._server.keyspace.importing_slots
        return owner is self.core.myself or wanted

    def is_foreign(self, slot: int) -> bool:
        """is_foreign(slot) -> whether its keys have no place here: by its own word a living primary owns it."""
        owner = self.core.slot_map.owners[slot]
        if owner is None or self.is_ours(slot):
            return False
        return not owner.failed and bool(owner.record.slots >> slot & 1)

    def start_convergence_check(self) -> ConvergenceCheck:
        """agreement() -> what is `reached()` when a majority has this node's picture of the cluster, from now on."""
        self.core.advance(self.bus.now_ms())
        return ConvergenceCheck(self.core)

    def is_handoff_in_progress(self) -> bool:
        """is_handoff_in_progress() -> whether slots are between this node and another one: it can't claim more now."""
        return self.core.handoff.is_in_progress()

    def is_awaiting_release(self) -> bool:
        """is_awaiting_release() -> whether slots that this node has claimed are still to be ceded."""
        return self.core.slot_map.unreleased != 0

    def can_serve_full_sync(self) -> bool:
        """can_serve_full_sync() -> whether replicas may replace their data by this node's: none of them has more of it."""
        return self.core.health.has_served

    def can_hand_off(self) -> bool:
        """can_hand_off() -> whether slots may change hands: the cluster is up and no manual failover is under way."""
        pauses = self._server.blocking.pauses
        return self.core.health.ok and not pauses.holds(PausePurpose.FAILOVER)

    def request_failover(self) -> bool:
        """Ask this primary's replicas to take over in a manual failover. Return False if none can.

        Repeat the call until this node is a replica: each one asks the next candidate, the most suitable first.
        """
        core = self.core
        replicas = [
            node
            for node in core.member_index.replicas_of(self.my_id)
            if node.electable and not node.failed and not core.detector.evidence(node)
        ]
        if not replicas or not core.myself.serves_slots or core.health.is_isolated:
            return False
        if not core.election.pause.is_active:
            replicas.sort(key=lambda node: (node.record.priority, node.id))
            core.advance(self.bus.now_ms())
            core.election.request_manual(replicas[self._requests % len(replicas)], self.my_id, core.myself.config_epoch)
            self._requests += 1
            self.bus.apply_effects()
        return True

    def set_stopped(self, *, is_stopped: bool) -> None:
        """Announce that a complete copy of this primary's data remains, so that no replica with less is elected."""
        self.core.advance(self.bus.now_ms())
        self.core.roles.set_stopped(is_stopped=is_stopped and self.core.myself.serves_slots)
        self.bus.apply_effects()

    def reserve_epoch(self, node_id: str) -> int:
        """reserve_epoch(id) -> an epoch for that node to claim slots of ours under; 0 while there is none.

        Then ask again; `Migrations.epoch_reserved` is told when it is worth while. CommandError for an unknown node.
        """
        if not self.can_hand_off():
            return 0
        return self.run(lambda: admin.reserve_epoch(self.core, node_id, self.bus.now_ms()))

    def claim_slots(self, slots: Iterable[int], epoch: int) -> None:
        """claim_slots(slots, epoch): this node owns them, under that epoch. CommandError on a replica, and with the
        code STALE_EPOCH.
        """
        self.run(lambda: admin.claim_slots(self.core, slot_set.mask_of(slots), epoch, self.bus.now_ms()))

    def on_stream_epoch(self, config_epoch: int) -> None:
        """on_stream_epoch(config_epoch): our primary has taken that one, it says in the replication stream."""
        self.core.roles.on_stream_epoch(config_epoch)

    def my_record(self) -> bytes:
        """my_record() -> what this node tells of itself on the bus."""
        return self.core.myself.record.packed

    def apply_claim(self, data: bytes, slots: Iterable[int], node_id: str) -> bool:
        """apply_claim(data, slots, id) -> whether that node's record, from its `my_record`, takes `slots` over."""
        try:
            record = unpack_record(data)
        except Dropped:
            return False
        if record.id != node_id:
            return False
        self.run(lambda: admin.apply_claim(self.core, record, self.bus.now_ms()))
        return self.is_owned_by(slots, node_id)

    def apply_release(self, data: bytes) -> None:
        """apply_release(data): a source's `my_record`, without the slots that were claimed here. CommandError."""
        try:
            record = unpack_record(data)
        except Dropped:
            raise CommandError("Invalid node record") from None
        self.run(lambda: admin.apply_release(self.core, record, self.bus.now_ms()))

    def take_back_slots(self) -> bool:
        """take_back_slots() -> whether those that a target may have claimed unheard are ours again; ask until then."""
        return self.run(lambda: admin.take_back_slots(self.core, self.bus.now_ms()))

    def run(self, operation: Callable[[], T]) -> T:
        """run(operation) -> its result; an operator's request, its effects carried out. Raises CommandError."""
        try:
            return operation()
        except ClusterError as error:
            raise CommandError(str(error), STALE_EPOCH if isinstance(error, StaleEpoch) else None) from None
        finally:
            self.bus.apply_effects()
