"""This node's replication role, and the transitions between primary and replica.

Both roles share one replication ID and one journal offset. A promotion starts a new history that shares the old one up
to the current offset.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple, Protocol

from ..execution.admission import Admission
from ..execution.blocking import Blocking
from ..execution.client import CLIENT_PRIMARY, Client
from ..execution.command import CHECK_ANY, CHECK_NOT_STALE, CHECK_WRITE, Command
from ..execution.commit.barrier import CommitBarrier
from ..execution.context import NodeContext
from ..execution.output_limits import OutputLimits
from ..execution.pubsub.channels import PubSub
from ..networking.outgoing import Connector
from ..networking.reactor import Reactor
from ..networking.traffic import Stats
from ..persistence.aof.manager import AppendOnlyFile
from ..persistence.aof.manifest import Manifest
from ..persistence.set_aside import SetAsideFiles
from ..persistence.snapshots import Persistence
from ..protocol.errors import READONLY, CommandError, LoadingError
from ..storage.journal.epoch import SENTINEL_SHARD_ID
from .identity import Identity
from .lineage import (
    BRANCHES_MAX,
    LINEAGE_AUX,
    UNKNOWN_OFFSET,
    Branch,
    Branches,
    Cause,
    Lineage,
    encode_branches,
    parse_branches,
)
from .local_expiry import expire_local_keys
from .primary import PrimarySide
from .primary_link import LinkState, PrimaryLink
from .restart_guard import MONITORED_AUX, RestartGuard, uses_data
from .role_swap import RoleSwap, SwapState
from .transfer import Transfer

log = logging.getLogger("pyredis")

_STALE = CommandError("Link with MASTER is down and replica-serve-stale-data is set to 'no'.", "MASTERDOWN")
_INCONSISTENT = CommandError("This replica failed to apply a transaction and needs a full sync.", "MASTERDOWN")
DAMAGED = CommandError(
    "This node's data files are damaged. It waits for a good copy. If there is none, stop it and run "
    "`pyredis-cluster inspect --repair` on its directory.",
    "MASTERDOWN",
)
_LOADING = LoadingError()
_DEMOTED = CommandError(
    "force unblock from blocking operation, instance state changed (master -> replica?)", "UNBLOCKED"
)


@lru_cache(maxsize=16)
def _encode_history(replid: str, branches: Branches) -> bytes:
    return b" ".join([replid.encode(), encode_branches(branches)]).rstrip()


class _Origin(NamedTuple):
    """The history that a node has left. Its data is still that of `offset` while the keyspace's `dirty` stays."""

    replid: str
    offset: int
    dirty: int


class Shard(Protocol):
    """The cluster's say in replication. See `cluster.durability`."""

    # On a primary
    @property
    def is_recovering(self) -> bool: ...
    def is_member(self, node_id: str) -> bool: ...
    def is_follower(self, node_id: str) -> bool: ...
    def on_stalled(self, node_id: str) -> None: ...
    def on_ack(self, node_id: str, incarnation: int, offset: int) -> None: ...
    def on_link_closed(self, node_id: str) -> None: ...

    # On a replica
    def replica_identity(self) -> tuple[str, int, int]: ...
    def set_aside_if_overridden(self, aux: Mapping[bytes, bytes]) -> bool: ...
    def on_full_sync_loaded(self) -> None: ...
    def announce_copy(self) -> None: ...
    def on_stream_record(self, packed: bytes) -> None: ...


class ReplicationHooks(Protocol):
    """What replication needs from the layers above."""

    run_id: str

    @property
    def shard(self) -> Shard | None: ...
    def create_replay_client(self) -> Client: ...
    def find_unusable_modules(self) -> set[str]: ...
    def on_role_change(self) -> None: ...
    def stop(self, status: int) -> None: ...


@dataclass(eq=False)
class Replication:
    """Owns both sides of replication. `follow` makes this node a replica and `promote` a primary."""

    context: NodeContext
    blocking: Blocking
    reactor: Reactor
    barrier: CommitBarrier
    connector: Connector
    clients: dict[int, Client]
    stats: Stats
    output_limits: OutputLimits
    pubsub: PubSub
    persistence: Persistence
    append_only: AppendOnlyFile
    hooks: ReplicationHooks

    def __post_init__(self) -> None:
        self._config = self.context.config
        self._journal = self.context.journal
        self._state = self.context.state
        self.identity = Identity()
        self.primary = PrimarySide(self)
        self.link: PrimaryLink | None = None
        """The link to the primary, or None on a primary."""
        self.on_link_change: list[Callable[[], None]] = []
        """Called when the link comes up or goes down."""
        self.on_replica_lost: list[Callable[[], None]] = []
        """Called in the next event-loop iteration after a replica's connection has closed."""
        self.role_swap = RoleSwap(self)
        self.guard = RestartGuard(self.context, self.pubsub)
        self.branches: Branches = ()
        """Empty in a cluster. On a replica these are its primary's, so it may not have reached the last ones yet."""
        self.branch_source: tuple[Branches, tuple[str, int] | None] = (), None
        """The last branch as of the last sync, and the server from which this replica first got it."""
        self.set_aside = SetAsideFiles(self.persistence)
        self.has_synced = False
        """Whether this process has ever been in sync with a primary."""
        self._origin: _Origin | None = None
        self._data_loaded = False
        config = self._config
        config.on_change("repl-backlog-size", self._resize_backlog)
        for name in ("min-replicas-to-write", "min-replicas-max-lag"):
            config.on_change(name, self.primary.update_admission_check)
        for name in ("replica-read-only", "replica-serve-stale-data"):
            config.on_change(name, self.update_admission_checks)

    @property
    def link_up(self) -> bool:
        """Whether the link to the primary is up and in sync."""
        return self.link is not None and self.link.state is LinkState.CONNECTED

    @property
    def offset(self) -> int:
        """The replication offset, in bytes of the stream."""
        return self._journal.offset

    @property
    def lineage(self) -> Lineage:
        reached = max(self.offset, UNKNOWN_OFFSET)
        return Lineage(tuple(each for each in self.branches if each.offset <= reached), self.offset)

    def _set_branches(self, branches: Branches) -> None:
        self.branches = () if self._config.cluster_enabled else branches[-BRANCHES_MAX:]

    def start_branch(self, cause: Cause) -> None:
        """Record that the current replication ID begins here."""
        self._set_branches((*self.lineage.branches, Branch.of(self.identity.replid, self.offset, cause)))

    def on_sentinel_hello(self) -> bool:
        """Return whether to pass it on. One hello tells the replicas, and more would make offsets measure time."""
        if self.link is None:
            self.primary.open_backlog()
        return self.guard.mark_monitored() and self.primary.has_had_replicas

    def has_disk_error(self) -> bool:
        """Return whether this node would reject writes as a primary, because it cannot save them."""
        return self.append_only.error is not None or self.append_only.was_deleted or self.persistence.rejects_writes

    def snapshot_aux(self) -> dict[bytes, bytes]:
        monitored = {MONITORED_AUX: b"1"} if self.guard.is_monitored else {}
        return {LINEAGE_AUX: encode_branches(self.branches), **monitored} if self.snapshot_id else {}

    @property
    def async_loading(self) -> bool:
        """Whether a snapshot of the same history is loading while the old data is served (INFO async_loading)."""
        return self._transfer_kind == "async"

    @property
    def loading(self) -> bool:
        """Whether a snapshot is loading directly from the socket in any other way (INFO loading)."""
        return self._transfer_kind == "other"

    @property
    def _transfer_kind(self) -> str:
        """The kind of the current transfer under `repl-diskless-load`. It is "file" if Redis would use a file."""
        transfer = self.link.transfer if self.link is not None else None
        if transfer is None or not transfer.started:
            return "none"
        mode = self._config.repl_diskless_load
        if mode == "disabled" or (mode == "on-empty-db" and any(map(len, self.context.keyspace.databases))):
            return "file"
        same = transfer.replid == self.identity.replid and self.primary.backlog is not None
        return "async" if mode == "swapdb" and same else "other"

    @property
    def stream_database(self) -> int:
        """The database in which the stream continues after a snapshot, in either role."""
        return max(0, self._journal.database) if self.link is None else self.link.client.db.index

    @property
    def snapshot_id(self) -> str:
        """The replication ID for an RDB file, or "" if the offset does not advance."""
        return self.identity.replid if self.link is not None or self.primary.backlog is not None else ""

    @property
    def has_shared_history(self) -> bool:
        """Whether another server may have some of this history."""
        return self.link is not None or self.primary.has_had_replicas or self.identity.second_offset > 0

    def history(self) -> bytes:
        """Return the replication ID and the branches for the AOF, or b"" if no replica could make use of them."""
        is_useful = self.has_position or self.has_shared_history
        return _encode_history(self.identity.replid, self.branches) if is_useful else b""

    @property
    def has_position(self) -> bool:
        """Whether a recovery will compare this node's offset, which must then advance even without replicas."""
        return self._config.cluster_enabled or self.guard.is_monitored

    def set_synchronous(self, is_synchronous: bool, incarnation: int) -> None:
        """Switch the durability mode. A replica reconnects if the incarnation that it has announced has changed."""
        was_synchronous, self._state.is_synchronous = self._state.is_synchronous, is_synchronous
        if is_synchronous != was_synchronous:
            self.update_admission_checks()
        if self.link is not None:
            if self.link.announced_incarnation not in (None, incarnation):
                self.link.disconnect("this node has changed shards")
            elif self.link_up and is_synchronous and not was_synchronous:
                self.link.acknowledge()

    # Role changes

    def follow(self, host: str, port: int, node_id: str = "", *, connect: bool = True) -> None:
        """Become a replica of the given node, with a partial sync if possible.

        If `connect` is False or the dataset is still loading, the connection is made later.
        """
        down_since_ms, database = self.context.clock.monotonic_ms, self.stream_database
        if self.link is not None:
            if (self.link.host, self.link.port, self.link.node_id) == (host, port, node_id):
                return
            if node_id and node_id == self.link.node_id and not self.link_up:
                down_since_ms = self.link.down_since_ms  # A new address does not make the data any fresher.
            self.link.close()
        else:
            # A primary's held replies end with its role, because its successor may lack their writes.
            self.barrier.discard("this node has been replaced")  # A planned failover waits until there are none.
            # The router hands a gateway's blocked commands back, so that they continue on the new primary.
            self.blocking.abort_all(_DEMOTED, keep=lambda client: client.backend is not None)
        self._journal.set_frozen(True)
        self.link = PrimaryLink(self, host, port, node_id)
        self._state.is_replica = True
        self.guard.on_role_assigned()
        self.link.down_since_ms = down_since_ms
        # After a partial sync, the stream continues in the selected database.
        self.link.client.db = self.context.keyspace.databases[database]
        if not self._config.cluster_enabled:
            self._config.replicaof = (host, port)
        self.hooks.on_role_change()
        # Replicas stay connected, and are dropped only if the replication ID changes.
        self.update_admission_checks()
        self.primary.update_admission_check()
        log.info("REPLICAOF %s:%d enabled", host, port)
        if connect and self._data_loaded:
            self.link.connect()

    def promote(self, cause: Cause = Cause.FAILOVER) -> None:
        """Become a primary whose data has been chosen, so that replicas with later data give that up."""
        if self.link is not None:
            self._leave_primary(self.link, cause)
        elif self.branches and self.branches[-1].cause is not cause:
            self.branches = (*self.branches[:-1], self.branches[-1]._replace(cause=cause))
            if self.guard.is_monitored:
                self.primary.disconnect_all("the replicas have to learn that this master was chosen")
        self.guard.on_role_assigned()

    def _leave_primary(self, link: PrimaryLink, cause: Cause) -> None:
        link.close()
        self.link = None
        self._state.is_replica = False
        self._accept_partial_transaction()
        if not self._config.cluster_enabled:
            self._config.replicaof = None
        self.hooks.on_role_change()
        self.record_origin(self.identity.replid)
        self.identity.shift(self.offset)
        self.start_branch(cause)
        self._journal.set_frozen(False)
        self._journal.database = -1
        self.primary.disconnect_all("this node became a primary")
        self.update_admission_checks()
        self.primary.update_admission_check()
        self.primary.open_backlog()
        self._drop_cluster_epoch()
        if self._journal.has_local_writes:
            # Later writes may depend on them, so the AOF and other replicas need them too.
            self._journal.has_local_writes = False
            self.identity.clear_secondary()
            self.append_only.sync()
            self.append_only.data_replaced()
        log.info("Setting secondary replication ID to %s, valid up to offset: %d. New replication ID is %s",
                 self.identity.replid2, self.identity.second_offset, self.identity.replid)  # fmt: skip
        log.info("MASTER MODE enabled")

    def _drop_cluster_epoch(self) -> None:
        """Keep a standalone primary's writes from counting as those of the cluster that its data has come from."""
        # 1. A stale replica's files are served without the cluster, and their offset grows. 2. They return to it.
        # 3. They seem to be the latest copy, and replace all others.
        epoch = self._journal.epoch
        if epoch.shard_id and not self._config.cluster_enabled:
            epoch.clear()
            self._journal.append_control(epoch.entry())

    def _accept_partial_transaction(self) -> None:
        """Clear the mark, in the files too, because a primary's data is authoritative."""
        if self._journal.has_partial_transaction:
            log.warning(
                "This node failed to apply its primary's last command, which may have taken effect in part. "
                "This node is now the primary. Find that command earlier in the log, and check its keys."
            )
            self._journal.has_partial_transaction = False
            self.persistence.scheduled |= bool(self._config.save)
            if self._config.appendonly:
                self.append_only.rewriting.schedule()

    def on_data_loaded(self) -> None:
        self._data_loaded = True
        self.guard.on_data_loaded(self._origin.offset if self._origin else 0)
        if self._journal.has_local_writes:  # No primary's history shows that it has them, so they are set aside.
            self._origin = None
        if self._journal.epoch.shard_id == SENTINEL_SHARD_ID:
            self._journal.epoch.clear()
            if self.link is not None:
                self.guard.mark_monitored()
        if self.link is None:
            if not self.branches:
                loaded = UNKNOWN_OFFSET if self.guard.count_keys() else 0
                self._set_branches((Branch.of(self.identity.replid, loaded, Cause.START),))
            if self.guard.is_monitored:
                self.primary.open_backlog()
            self._drop_cluster_epoch()
            self._accept_partial_transaction()
            if self._journal.has_local_writes:  # Other replicas of the same history lack them.
                self._journal.has_local_writes = False
                self.identity.clear_secondary()
        else:
            if self._journal.has_local_writes:  # A full sync discards them, as a restart does in Redis.
                self.primary.close_backlog()
            self.link.connect()
        self.update_admission_checks()

    def record_origin(self, replid: str) -> None:
        self._origin = _Origin(replid, self.offset, self.context.keyspace.dirty)

    def restore(self, replid: str, offset: int, stream_database: int, branches: bytes = b"") -> None:
        """Restore the replication state that was saved with the loaded dataset."""
        self._journal.offset = offset
        self.record_origin(replid)
        self._set_branches(parse_branches(branches) or (Branch.of(replid, offset),))
        if self.link is not None:
            self.identity.replid = replid
            self.link.client.select(stream_database)
            self.primary.restart_backlog()
        else:
            self._journal.epoch.end(offset)
            self.identity.replid2 = replid
            self.identity.second_offset = offset + 1
            self.start_branch(Cause.START)
            self.primary.open_backlog()

    # Callbacks from the link

    def position(self) -> tuple[str, int]:
        """Return the ID and offset to send in PSYNC, or ("?", -1) to ask for a full sync."""
        if self.primary.backlog is None or self._journal.has_partial_transaction:
            return "?", -1
        return self.identity.replid, self.offset + 1

    def on_partial_sync(self, replid: str | None, branches: Branches) -> None:
        """Handle +CONTINUE, which may carry a new replication ID and the primary's branches."""
        self.primary.open_backlog()
        if replid is not None and self.identity.adopt(replid, self.offset):
            log.info("Master replication ID changed to %s", replid)
            self.primary.disconnect_all("the replication ID changed")
            self.start_branch(Cause.FAILOVER)
        self._set_branches(branches or self.branches)

    def set_aside_if_overridden(self, transfer: Transfer) -> bool:
        """Save the data if the snapshot may erase its last copy. Return False while that goes on. Raises OSError."""
        self._set_damaged_files_aside()
        if self.hooks.shard:
            return self.hooks.shard.set_aside_if_overridden(transfer.aux)
        # Outside a cluster, the replication IDs are the timelines.
        own, origin = (self.identity.replid, self.offset), self._origin
        is_unchanged = origin is not None and origin.dirty == self.context.keyspace.dirty
        if transfer.includes(*own) or (origin and is_unchanged and transfer.includes(origin.replid, origin.offset)):
            return True
        try:
            return self.set_aside.save_in_background(f"{self.identity.replid[:16]}-{self.offset}")
        except OSError as error:
            if self.append_only.is_node_persistent:
                raise
            log.warning(
                "Discarding the data of this node, which has no persistence: %s. To keep a copy before the "
                "next full sync, give the node a writable dir with free space.",
                error,
            )
            return True

    def _set_damaged_files_aside(self) -> None:
        if self._state.is_damaged:
            files, snapshots = self.append_only.files, self.persistence
            paths = [snapshots.rdb_path] * snapshots.has_file + (files.list_paths() if files.has_own_data else [])
            self.set_aside.move(f"damaged-{snapshots.last_save.unix_ms}", paths)
            files.manifest, files.has_own_data = Manifest(), False

    def on_snapshot_loaded(self, transfer: Transfer) -> None:
        """Replace the keys with the primary's snapshot."""
        keyspace = self.context.keyspace
        for ours, theirs in zip(keyspace.databases, transfer.staging.databases, strict=True):
            ours.swap_contents(theirs)
        keyspace.locally_expiring.clear()
        transfer.drop()
        self._origin, self._state.is_damaged = None, False
        self._journal.load_aux(transfer.aux)
        self.identity.replid = transfer.replid
        self.identity.clear_secondary()
        self._journal.offset = transfer.offset
        self._set_branches(transfer.lineage.branches)
        self.guard.on_data_loaded(transfer.offset)
        self.guard.has_redis_aof = False
        if MONITORED_AUX in transfer.aux:
            self.guard.mark_monitored()
        self.primary.disconnect_all("the data set was replaced")
        self.primary.restart_backlog()
        if self.link is not None:
            self.link.client.select(transfer.stream_database)
        self.persistence.data_replaced()
        self.append_only.data_replaced()

    def link_changed(self) -> None:
        """Notify the listeners that the link has come up or gone down."""
        self.update_admission_checks()
        for callback in self.on_link_change:
            callback()

    # Admission checks

    def update_admission_checks(self) -> None:
        config, admission = self._config, self.context.admission
        self.context.expiry_rule.update()
        if self.link is not None and (config.replica_read_only or self._state.is_synchronous):
            admission.add(Admission.READ_ONLY, CHECK_WRITE, self._reject_write)
        elif self.link is not None:
            admission.add(Admission.READ_ONLY, CHECK_WRITE, self._record_local_write)
        else:
            admission.remove(Admission.READ_ONLY)
        if self.link is not None and not self.link_up and not config.replica_serve_stale_data:
            admission.add(Admission.STALE_REPLICA, CHECK_NOT_STALE, self._reject_stale)
        elif self._journal.has_partial_transaction:
            admission.add(Admission.STALE_REPLICA, CHECK_ANY, self._reject_data_command)
        else:
            admission.remove(Admission.STALE_REPLICA)
        admission.toggle(Admission.DAMAGED, CHECK_ANY, self._reject_while_damaged, on=self._state.is_damaged)
        admission.toggle(Admission.ASYNC_LOADING, CHECK_ANY, self._reject_while_loading, on=self.async_loading)

    @staticmethod
    def _reject_while_damaged(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        return DAMAGED if uses_data(command) or command.name == "cluster|failover" else None

    @staticmethod
    def _reject_while_loading(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        return _LOADING if "no_async_loading" in command.flags else None

    @staticmethod
    def _reject_write(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        return READONLY if command.is_write and not client.flags & CLIENT_PRIMARY else None

    def _record_local_write(self, client: Client, command: Command, args: list[bytes]) -> None:
        self._journal.has_local_writes |= command.is_write

    @staticmethod
    def _reject_stale(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        return None if client.flags & CLIENT_PRIMARY else _STALE

    @staticmethod
    def _reject_data_command(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        return _INCONSISTENT if command.is_data_command else None

    # Other callbacks

    def on_aof_progress(self) -> None:
        """Pass on what the AOF has written to the replicas, and acknowledge what it has synced."""
        if self.link is not None:
            self.link.on_aof_progress()
        elif self.role_swap.state is SwapState.WAITING:
            self.reactor.continue_later(self.role_swap)  # By then, the barrier has released the replies.
        self.reactor.schedule(self.primary)

    def forget(self, client: Client) -> None:
        """Clean up after a client has disconnected, if it was a replica."""
        if client.feed is not None:
            self.primary.forget(client)
            self.reactor.continue_later(self)

    def on_time_slice(self) -> None:
        for callback in self.on_replica_lost:
            callback()

    def _resize_backlog(self) -> None:
        if self.primary.backlog is not None:
            self.primary.backlog.resize(self._config.repl_backlog_size)

    def cron(self) -> None:
        """Run the periodic work of both roles."""
        if self.link is not None:
            self.link.cron()
        self.role_swap.check()
        expire_local_keys(self.context.keyspace)
        self.primary.cron()
