"""Apply the core's decisions on leadership and durability to commands, replies and the replication stream."""

import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.effects import DiscardUncommitted, EpochStarted
from pyredis_cluster.gossip.model.errors import ClusterError, Dropped
from pyredis_cluster.gossip.model.member import unpack_record
from pyredis_cluster.gossip.model.position import FLAG_NAMES

from ..config.kinds import ConfigError
from ..execution.admission import Admission
from ..execution.blocking import Blocking
from ..execution.client import CLIENT_JOINING, CLIENT_PRIMARY, Client
from ..execution.command import CHECK_ANY, Command
from ..execution.commit.barrier import CommitBarrier
from ..execution.connection import close_unanswered
from ..execution.context import NodeContext
from ..networking.reactor import Reactor
from ..protocol.errors import DOWN, CommandError
from ..protocol.reply import OK
from ..replication.replication import Replication
from ..storage.journal.epoch import DataEpoch
from ..storage.journal.journal import RECORD_AUX, record_entry
from .core_setup import CORE_DIRECTIVES
from .critical import CORE_INPUT, CORE_SECTION
from .driver import CoreDriver
from .in_sync import InSyncReplicas

log = logging.getLogger("pyredis")

HANDSHAKE_WAIT_MS: Final = 1000
"""How long a replica's handshake waits for this node to become the leader."""

SWITCH_LAG_MAX_MS: Final = 100
"""At a switch to async mode, held replies are sent unless they have been stuck for longer than this."""

_NO_FSYNC: Final = (
    "The cluster is in sync mode, but this node does not sync each write to an AOF. If all nodes of its shard crash, "
    "acknowledged writes can be lost. Set `appendonly yes` and `appendfsync always`."
)
_NOT_ENOUGH_REPLICAS: Final = CommandError("Not enough in-sync replicas to write.", "NOREPLICAS")
_UNREPLICATED: Final = CommandError(
    "The latest writes are not on enough replicas to be read. Run `pyredis-cluster check` to find "
    "the missing replicas.",
    "NOREPLICAS",
)
_NOT_LEADER: Final = CommandError(
    "This node is not known to have all committed writes, so it admits no replica yet. If"
    " that lasts, run `pyredis-cluster check`",
    "NOMASTERLINK",
)
_REMOVED: Final = CommandError("The cluster has removed this replica. Stop it, or add it again", "NOMASTERLINK")


@dataclass(eq=False, kw_only=True)
class Durability:
    """Journals this primary's epochs, and enforces `cluster-durability sync` on its commands and replies."""

    driver: CoreDriver
    context: NodeContext
    blocking: Blocking
    reactor: Reactor
    clients: dict[int, Client]
    barrier: CommitBarrier
    replication: Replication

    def __post_init__(self) -> None:
        driver = self.driver
        self._config = self.context.config
        self._journal = self.context.journal
        self._core = driver.core
        self._in_sync = InSyncReplicas(self.context, self.reactor, self.barrier, driver, self.replication.primary)
        self._set_aside = self.replication.set_aside
        self._rejects_writes = False
        self._has_unreplicated_writes = False
        """Whether writes were in flight when too few replicas remained. They may be undone, so reads are rejected."""
        self._config.on_change("cluster-durability", self._on_config_set)
        for name in CORE_DIRECTIVES:
            self._config.on_change(name, self.apply)
        driver.handle(EpochStarted, self.start_epoch)
        driver.handle(DiscardUncommitted, lambda effect: self.discard(effect.reason))

    @property
    def is_sync(self) -> bool:
        return self._core.durability.is_sync

    def _on_config_set(self) -> None:
        is_sync = self._config.cluster_durability == "sync"
        try:
            with CORE_INPUT:
                admin.set_durability(self._core, is_sync=is_sync, now_ms=self.driver.now_ms())
        except ClusterError as error:
            raise ConfigError(str(error)) from None
        self.driver.apply_effects()

    # Commands and replies

    def apply(self) -> None:
        """Hold, reject or allow commands according to the core's state."""
        core = self._core
        was_synchronous = self.context.state.is_synchronous
        self.replication.set_synchronous(self.is_sync, core.durability.incarnation)
        halt_reason = core.leadership.halt_reason
        holds_output = self.is_sync and core.myself.is_primary and not core.myself.is_witness and not halt_reason
        if self.is_sync and not was_synchronous and not core.myself.is_witness and not self._syncs_each_write():
            log.warning(_NO_FSYNC)
        if holds_output:
            if not was_synchronous:
                self._in_sync.replicated_changes, self._has_unreplicated_writes = self.context.keyspace.dirty, False
            self._update_replica_count()
            self._in_sync.enable()
        else:
            if not self._may_send_held_output():
                self.discard(halt_reason or "this node is not the leader any more")
            self._set_rejects_writes(rejects_writes=False)
            self._in_sync.disable()
        self.context.admission.toggle(Admission.SYNC_HALTED, CHECK_ANY, _reject_data_command, on=bool(halt_reason))
        self.blocking.check_conditions()

    def _syncs_each_write(self) -> bool:
        return bool(self._config.appendonly and self._config.appendfsync == "always")

    def _may_send_held_output(self) -> bool:
        """Return whether the cluster has switched to async mode, in which this node would have sent that output."""
        myself, epoch = self._core.myself, self._journal.epoch
        has_switched = not self.is_sync and self._core.durability.mode_epoch > 0
        # 1. B is elected in sync mode, and runs a write before its epoch starts. 2. The mode changes, and B replies.
        # 3. B crashes. The write does not count towards B's position, so a copy without the write can be chosen.
        has_epoch = myself.is_primary and epoch.shard_id == myself.record.shard_id and epoch.end_offset is None
        return has_switched and has_epoch and self.barrier.lag_ms <= SWITCH_LAG_MAX_MS

    def discard(self, reason: str) -> None:
        """Disconnect the clients whose pending output may reveal writes that will never be committed."""
        if self._in_sync.is_enabled:
            self.barrier.discard(reason)
            if self.reactor.is_working:  # This iteration's output has not reached the barrier yet.
                close_unanswered(self.clients, reason)

    def _in_sync_ids(self) -> list[str]:
        """Return the members of this shard's in-sync set, the leader first."""
        core = self._core
        sync_set = core.leadership.chosen or core.durability.set_of(core.myself)
        return sync_set.in_sync_ids() if sync_set is not None else []

    def _update_replica_count(self) -> None:
        """Reject or allow writes according to `min-sync-replicas`."""
        is_short = len(self._in_sync_ids()[1:]) < self._config.min_sync_replicas
        if is_short and not self._rejects_writes and self._in_sync.replicated_offset < self._journal.offset:
            self.discard("too few replicas are in sync")
            self._has_unreplicated_writes |= self._in_sync.replicated_changes != self.context.keyspace.dirty
        self._has_unreplicated_writes = self._has_unreplicated_writes and is_short and self._may_have_writes()
        self._set_rejects_writes(rejects_writes=is_short)

    def _may_have_writes(self) -> bool:
        """Return False for a primary with neither slots nor replicas, such as a node that has just joined."""
        myself = self._core.myself
        is_drained = bool(self._core.slot_map.leaving)  # Its replicas are about to follow its last slot.
        return myself.owned != 0 or (len(self._core.copies.holders(myself)) > 1 and not is_drained)

    def _set_rejects_writes(self, *, rejects_writes: bool) -> None:
        self._rejects_writes = rejects_writes
        self.context.admission.toggle(
            Admission.MIN_SYNC_REPLICAS, CHECK_ANY, self._reject_for_shortage, on=rejects_writes
        )

    def _reject_for_shortage(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        if command.is_write:
            return _NOT_ENOUGH_REPLICAS
        return _UNREPLICATED if self._has_unreplicated_writes and command.reveals_data else None

    def start_commit(self) -> int:
        """Append an empty entry and return its offset. Once that is committed, no follower was promoted before now."""
        if not self.is_sync:
            return 0
        self._journal.append_control([b"PING"])
        return self._journal.offset

    def is_committed(self, offset: int) -> bool:
        return not self.is_sync or self._in_sync.find_replicated_offset() >= offset

    # The journal

    def start_epoch(self, effect: EpochStarted) -> None:
        if self.is_sync:
            self.replication.primary.open_backlog()
        self._journal.epoch.start(
            effect.shard_id, effect.config_epoch, effect.epoch, may_drop_tail=effect.may_drop_tail
        )
        self._append_epoch()
        self._core.leadership.followers.epoch_offset = self._journal.offset
        self.replication.primary.flush()
        self.blocking.check_conditions()

    def end_epoch(self) -> None:
        """End the data's epoch. Later entries do not raise its position until this primary has won a new one."""
        journal = self._journal
        journal.epoch.end(journal.offset)
        # 1. A has a write that too few replicas have. 2. A restarts, or a replica with that write replaces it.
        # 3. The others drop out before they have synced. The write is still in flight, so no client may read it.
        may_have_writes = self._may_have_writes()
        self._in_sync.replicated_changes = -1 if may_have_writes else self.context.keyspace.dirty
        self._has_unreplicated_writes = may_have_writes and self._rejects_writes
        self._append_epoch()

    def _append_epoch(self) -> None:
        for entry in self._journal.epoch.entries():
            self._journal.append_control(entry)

    def journal_slots(self, lost: int = 0) -> None:
        """Journal which slots this primary has, so that a copy of its data shows which slots it has the keys of.

        Call this after a claim, and before the keys of `lost` slots are deleted. Their new owners' records come first.
        """
        if self.is_sync:
            for node in (*self._core.slot_map.owners_of(lost), self._core.myself):
                self._journal.record = node.record.packed
                self._journal.append_control(record_entry(node.record.packed))

    def snapshot_aux(self) -> dict[bytes, bytes]:
        """Return this primary's record as an AUX field, because a full sync skips the `journal_slots` entries."""
        myself = self._core.myself
        return {RECORD_AUX: myself.record.packed} if self.is_sync and myself.is_primary else {}

    def set_aside_if_overridden(self, aux: Mapping[bytes, bytes]) -> bool:
        incoming = DataEpoch()
        incoming.load_aux(aux)
        is_redundant = self._core.copies.is_released() or not incoming.overrides(
            self._journal.epoch, self.replication.offset
        )
        return is_redundant or self._set_aside.save_in_background(self._label_copy())

    def set_aside_before_reset(self) -> None:
        """Save a replica's keys, which a reset drops, unless another node is known to have them.

        Raises:
            CommandError: If the save fails.
        """
        # 1. Only replica B has a write, because its primary is down. 2. B is removed and reset. 3. The write is gone.
        copies = self._core.copies
        if self._core.myself.is_primary or copies.is_released() or (self.replication.link_up and copies.is_redundant()):
            return
        try:
            self.set_data_aside()
        except OSError as error:
            raise CommandError(
                f"This replica may have the last copy of some writes, and its data cannot be set aside: {error}. "
                "Repair its disk and repeat the reset, or stop the node."
            ) from None

    def set_data_aside(self) -> None:
        """Save any keys in a file of their own, or raise OSError."""
        self._set_aside.save(self._label_copy())

    def _label_copy(self) -> str:
        return f"{self._journal.epoch.timeline.decode()}-{self._journal.epoch.position(self.replication.offset)[-1]}"

    def on_full_sync_loaded(self) -> None:
        self.on_stream_record(self._journal.record)

    def on_files_loaded(self) -> None:
        """Correct an old nodes.conf that lacks the last move of slots to or from this shard."""
        with suppress(Dropped):
            record, core = unpack_record(self._journal.record), self._core
            if record.id in core.nodes and record.shard_id == core.myself.record.shard_id:
                core.merge(record)

    def on_stream_record(self, packed: bytes) -> None:
        """Merge a record from `journal_slots` or `snapshot_aux`."""
        try:
            record = unpack_record(packed)
        except Dropped:
            return
        with self.driver.changing() as core:
            core.advance(self.driver.now_ms())
            core.merge(record)
            core.outbox.persist()

    # Replicas

    @property
    def is_recovering(self) -> bool:
        """Whether this is a primary that may not have the best copy of its shard, so that no replica may sync."""
        return self._core.leadership.is_recovering

    def announce_copy(self) -> None:
        """Report that the replication stream has reached a new epoch."""
        with CORE_SECTION:
            self._core.copies.announce()
        self.driver.apply_effects_soon()

    def replica_identity(self) -> tuple[str, int, int]:
        """Return the value of REPLCONF cluster-replica: this node's ID, its incarnation and its highest epoch."""
        registry = self._core.durability
        return self._core.myself.id, registry.incarnation, registry.highest_epoch()

    def admit_replica(self, client: Client, args: list[bytes], node_id: str, epoch: int) -> bytes:
        """Reply to REPLCONF cluster-replica, once syncing from this node cannot lose a committed write."""

        def reply() -> bytes | None:
            with CORE_SECTION:
                return OK if self._core.leadership.admit_replica(node_id, epoch) else None

        client.flags |= CLIENT_JOINING
        rejection = (_REMOVED if self._core.removals.is_removed(node_id) else _NOT_LEADER).encode()
        if not client.may_block:
            return reply() or rejection
        return reply() or self.blocking.block_until(client, args, HANDSHAKE_WAIT_MS, reply, lambda _: rejection)

    def is_member(self, node_id: str) -> bool:
        return node_id in self._core.nodes

    def is_follower(self, node_id: str) -> bool:
        return self._core.leadership.followers.has(node_id)

    def on_ack(self, node_id: str, incarnation: int, offset: int) -> None:
        if self.is_sync:
            with CORE_SECTION:
                if self._core.leadership.followers.on_ack(node_id, incarnation, offset):
                    self.driver.apply_effects_soon()
            self._in_sync.on_ack()

    def on_stalled(self, node_id: str) -> None:
        if self.is_sync:
            with CORE_SECTION:
                self._core.leadership.followers.on_stalled(node_id)
            self.driver.apply_effects_soon()

    def on_link_closed(self, node_id: str) -> None:
        with CORE_SECTION:
            self._core.leadership.followers.on_link_closed(node_id)

    def info_fields(self) -> dict[str, str | int]:
        """Return the fields for INFO cluster."""
        core = self._core
        fields: dict[str, str | int] = {"cluster_durability": "sync" if self.is_sync else "async"}
        fields |= self._recovery_fields()
        if not self.is_sync:
            return fields
        members = self._in_sync_ids()
        self._in_sync.find_replicated_offset()
        lag_bytes = self._journal.offset - self._in_sync.replicated_offset
        return fields | {
            "cluster_sync_state": self._state(),
            "cluster_sync_members": ",".join(members),
            "cluster_sync_replicas": len(members[1:]),
            "cluster_min_sync_replicas": self._config.min_sync_replicas,
            "cluster_allow_data_loss": int(core.config.allow_data_loss),
            "cluster_commit_lag_bytes": lag_bytes if self._in_sync.is_enabled else 0,
            "cluster_commit_lag_ms": round(self.barrier.lag_ms),
            "cluster_held_output_bytes": self.barrier.held_bytes,
        }

    def _recovery_fields(self) -> dict[str, str | int]:
        core = self._core
        status = core.copies.status()
        awaited = core.leadership.awaited or core.election.choice().awaited
        is_leader = core.myself.is_primary and core.health.confirmed and not core.leadership.is_recovering
        return {
            "cluster_is_leader": int(
                is_leader and self._state() in ("leader", "witness") if self.is_sync else is_leader
            ),
            "cluster_data_position": str(status.position(core.myself.record.shard_id)),
            "cluster_data_flags": ",".join(name for flag, name in FLAG_NAMES.items() if status.flags & flag),
            "cluster_awaited_nodes": ",".join(copy.node_id for copy in awaited),
            "cluster_set_aside_files": ",".join(map(str, self._set_aside.paths())),
            "cluster_set_aside_error": ""
            if self.replication.link_up or core.myself.is_primary
            else self._set_aside.error,
        }

    def _state(self) -> str:
        core = self._core
        if core.myself.is_witness:
            return "witness"
        if not core.myself.is_primary:
            return "in_sync" if core.durability.is_intact() else "out_of_sync"
        if core.leadership.halt_reason:
            return "halted"
        return "leader" if core.leadership.can_commit() else "starting"


def _reject_data_command(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
    uses_data = command.is_write or command.reveals_data or (command.may_write and "pubsub" not in command.flags)
    return DOWN if uses_data and not client.flags & CLIENT_PRIMARY else None
