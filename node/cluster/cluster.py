"""The interface between the cluster core and the rest of the node.

A method that changes the core has also saved and announced the change when it returns.
"""

from collections.abc import Callable, Iterable

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.detection.convergence import ConvergenceCheck
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import AnswerPending, ClusterError, Dropped
from pyredis_cluster.gossip.model.member import unpack_record

from ..execution.blocking import Blocking
from ..execution.client import Client
from ..execution.context import NodeContext
from ..execution.dispatch.dispatcher import Dispatcher
from ..execution.pausing import PausePurpose
from ..persistence.checkpoints import CHECKPOINT_TIMEOUT_MS, NOT_SAVED, Checkpoint
from ..protocol.errors import CommandError
from ..protocol.reply import OK
from .critical import CORE_INPUT, CORE_SECTION
from .driver import CoreDriver
from .durability import Durability
from .routing import ClusterRouter

ANSWER_WAIT_MS = 2000
"""How long the CLUSTER subcommands wait for answers from other nodes."""


class Cluster:
    """Slot ownership queries and the cluster operations that migration, replication and shutdown need."""

    def __init__(
        self,
        driver: CoreDriver,
        context: NodeContext,
        *,
        blocking: Blocking,
        dispatcher: Dispatcher,
        router: ClusterRouter,
        durability: Durability,
    ) -> None:
        self.driver = driver
        self.core = driver.core
        self.router = router
        self.durability = durability
        self._context = context
        self._blocking = blocking
        self._dispatcher = dispatcher

    @property
    def my_id(self) -> str:
        """This node's ID."""
        return self.core.myself.id

    @property
    def config_epoch(self) -> int:
        return self.core.myself.config_epoch

    def stretch_ms(self, timeout_ms: int) -> int:
        """Lengthen a timeout for another node by the delays that the bus has seen."""
        return int(self.core.clock.stretch_ms(timeout_ms))

    def primary_address(self, node_id: str) -> tuple[str, int]:
        """Return the host and port at which other nodes reach a primary, or raise CommandError if it is not one."""
        node = self.core.nodes.get(node_id)
        if node is None:
            raise CommandError(f"Unknown node {node_id}")
        if not node.is_primary:
            raise CommandError("Target node is not a master")
        if node.is_witness:
            raise CommandError(f"Node {node_id} is a witness: it holds no slots and no data")
        return node.known_ip, node.record.client_port(self._context.config.tls_cluster)

    def owns_all(self, slots: Iterable[int]) -> bool:
        """Return whether this node owns all of `slots`."""
        owned = self.core.slot_map.owned
        return all(owned[slot] for slot in slots)

    def is_owned_by(self, slots: Iterable[int], node_id: str) -> bool:
        """Return whether the given node owns all of `slots`."""
        owners = self.core.slot_map.owners
        node = self.core.nodes.get(node_id)
        return node is not None and all(owners[slot] is node for slot in slots)

    def owner_id(self, slot: int) -> str:
        """Return the ID of the node that owns `slot`, or "" if it is unassigned."""
        owner = self.core.slot_map.owners[slot]
        return "" if owner is None else owner.id

    def has_open_slots(self, slots: Iterable[int]) -> bool:
        """Return whether CLUSTER SETSLOT has opened any of `slots` for a move key by key."""
        slot_map = self.core.slot_map
        return any(slot in slot_map.migrating or slot in slot_map.importing for slot in slots)

    def is_ours(self, slot: int) -> bool:
        """Return whether this node owns or is importing `slot`."""
        owner = self.core.slot_map.owners[slot]
        wanted = slot in self.core.slot_map.importing or slot in self._context.keyspace.importing_slots
        return owner is self.core.myself or wanted

    def is_foreign(self, slot: int) -> bool:
        """Return whether another live primary owns `slot` and has announced that, so its local keys can go."""
        owner = self.core.slot_map.owners[slot]
        if owner is None or self.is_ours(slot) or not self.core.leadership.may_purge_slots_of(owner):
            return False
        return not owner.failed and bool(owner.record.slots >> slot & 1)

    def slots_of_other_shards(self) -> int:
        """Return the bitmap of slots that other shards own, except those that CLUSTER SETSLOT has opened for import."""
        core, slots = self.core, 0
        for node in core.nodes.values():
            if node.record.shard_id != core.myself.record.shard_id:
                slots |= node.owned
        replicated = self._context.journal.open_slots.by_slot
        return slots & ~slot_set.mask_of(core.slot_map.importing if core.myself.is_primary else replicated)

    def start_convergence_check(self) -> ConvergenceCheck:
        """Start checking that a majority shares this node's view of the cluster."""
        with CORE_SECTION:
            self.core.advance(self.driver.now_ms())
        return self.core.start_convergence_check()

    def is_handoff_in_progress(self) -> bool:
        """Return whether slots are being handed to or from this node, so that it cannot claim others."""
        return self.core.handoff.is_in_progress()

    def is_awaiting_release(self) -> bool:
        """Return whether this node has claimed slots that their source has not released yet."""
        return self.core.slot_map.unreleased != 0

    def can_hand_off(self) -> bool:
        """Return whether slots may change owner: the cluster is up and no manual failover is in progress."""
        pauses = self._blocking.pauses
        return self.core.health.ok and not pauses.has(PausePurpose.FAILOVER)

    def is_claim_confirmed(self) -> bool:
        """Return False while, in sync mode, the voters have yet to confirm this node's latest epoch and slots."""
        return not self.durability.is_sync or self.core.leadership.claims.is_confirmed(self.core.myself.owned)

    def request_failover(self) -> bool:
        """Ask a replica to take over, or return False if none can. Repeat the call until this node is a replica."""
        with self.driver.changing() as core:
            core.advance(self.driver.now_ms())
            return core.handover.request()

    def set_shutting_down(self, *, is_shutting_down: bool) -> None:
        """Keep this node from replacing its primary while it is shutting down."""
        self.core.copies.is_shutting_down = is_shutting_down
        if is_shutting_down:
            with self.driver.changing() as core:
                core.election.cancel_manual()

    def set_stopped(self, *, is_stopped: bool) -> None:
        """Announce that this node is about to exit. On a primary, a complete copy of its data must remain."""
        with self.driver.changing() as core:
            core.advance(self.driver.now_ms())
            core.roles.set_stopped(is_stopped=is_stopped)

    def is_awaited_by_primary(self) -> bool:
        """Return whether this is a replica without whose acknowledgements its running primary cannot commit."""
        primary = self.core.my_primary()
        is_running = primary is not None and not (primary.failed or primary.is_stopped or primary.suspected)
        return is_running and self.core.durability.is_intact() and not self.core.health.is_isolated

    def run_when_answered(
        self,
        client: Client,
        args: list[bytes],
        operation: Callable[[], bytes | None],
        after: Checkpoint | None = None,
        *,
        is_queuing: bool = False,
    ) -> bytes:
        """Run an operation on the core and return its reply, or OK. The client waits while it raises AnswerPending.

        It does not run before the checkpoint `after` has succeeded. A client in MULTI can wait only if it `is_queuing`
        the command.
        """
        command = client.command
        assert command is not None
        clock, deadline_ms = self._context.clock, 0

        def attempt(*, may_wait: bool = True) -> bytes | None:
            nonlocal deadline_ms
            if after is not None and not after.is_saved:
                return None if may_wait and after.is_saved is None else self._dispatcher.fail(command, NOT_SAVED)
            deadline_ms = deadline_ms or clock.monotonic_ms + self.stretch_ms(ANSWER_WAIT_MS)
            if may_wait and not self.driver.can_take_input:
                return None
            try:
                with CORE_INPUT:
                    return operation() or OK
            except ClusterError as error:
                is_waiting = may_wait and isinstance(error, AnswerPending) and clock.monotonic_ms < deadline_ms
                return None if is_waiting else self._dispatcher.fail(command, CommandError(str(error)))
            except CommandError as error:
                return self._dispatcher.fail(command, error)
            finally:
                self.driver.apply_effects()

        timeout_ms = self.stretch_ms(ANSWER_WAIT_MS) if after is None else CHECKPOINT_TIMEOUT_MS
        return attempt(may_wait=client.may_block or is_queuing) or self._blocking.block_until(
            client, args, timeout_ms, attempt, lambda _: attempt(may_wait=False) or OK
        )

    def reserve_epoch(self, node_id: str) -> int:
        """Return an epoch under which the given node may claim slots of this one, or 0 if there is none yet.

        `Migrations.advance_outgoing` signals when to try again. Raises CommandError for an unknown node.
        """
        if not self.can_hand_off():
            return 0
        with self.driver.changing() as core:
            return admin.reserve_epoch(core, node_id, self.driver.now_ms())

    def claim_slots(self, slots: Iterable[int], epoch: int) -> None:
        """Claim `slots` under `epoch`, or raise CommandError. The code STALE_EPOCH asks for a later epoch."""
        with self.driver.changing() as core:
            admin.claim_slots(core, slot_set.mask_of(slots), epoch, self.driver.now_ms())

    def my_record(self) -> bytes:
        """Return this node's packed bus record."""
        return self.core.myself.record.packed

    def apply_claim(self, data: bytes, slots: Iterable[int], node_id: str) -> bool:
        """Merge a migration target's packed record, and return whether that node now owns `slots`."""
        try:
            record = unpack_record(data)
        except Dropped:
            return False
        if record.id != node_id:
            return False
        with self.driver.changing() as core:
            admin.apply_claim(core, record, self.driver.now_ms())
        return self.is_owned_by(slots, node_id)

    def apply_release(self, data: bytes) -> None:
        """Merge the packed record with which a migration source releases slots. Raises CommandError if invalid."""
        try:
            record = unpack_record(data)
        except Dropped:
            raise CommandError("Invalid node record") from None
        with self.driver.changing() as core:
            admin.apply_release(core, record, self.driver.now_ms())

    def take_back_slots(self) -> bool:
        """Try to override any unannounced claim on this node's slots. Repeat the call until it returns True."""
        with self.driver.changing() as core:
            return admin.take_back_slots(core, self.driver.now_ms())
