"""The primary's side of replication: PSYNC, full syncs, the stream and acknowledgements (Redis: replication.c).

The snapshot and stream that an `ONLINE` replica was sent are exactly this node's history up to its `next_offset`.
"""

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from ..execution.admission import Admission
from ..execution.client import Client
from ..execution.command import CHECK_WRITE, Command
from ..host.allocated import buffer_bytes
from ..host.logging import user_data
from ..host.system import HOST
from ..protocol.errors import CommandError
from ..protocol.reply import NO_REPLY
from ..storage.journal.backlog import Backlog
from .full_sync import FullSync
from .identity import ID_LENGTH
from .lineage import Cause, encode_branches
from .replica_link import ReplicaLink, SyncState

if TYPE_CHECKING:
    from .replication import Replication

log = logging.getLogger("pyredis")

REMOVED_LINK_MS = 3000
"""How long a removed replica keeps its link. A replica that is reset without a link first sets its keys aside."""

_SHORT_WRITE_BYTES = 32
_STILL_COMPARING = "Can't SYNC before it is known that no replica has more data"

FULL_SYNC_REASONS: Final = ("new", "history", "backlog")
"""The replica had no data, had another history, or needed more than the backlog holds."""
_NOT_ENOUGH_REPLICAS = CommandError("Not enough good replicas to write.", "NOREPLICAS")


class PrimarySide:
    """Serves this node's replicas. The backlog is created when the first one connects."""

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._context = replication.context
        self._blocking = replication.blocking
        self._config = replication.context.config
        self._clock = replication.context.clock
        self._journal = replication.context.journal
        self.identity = replication.identity
        self.backlog: Backlog | None = None
        self.sendable_offset = 0
        """The replicas get the stream up to here. It advances only in `flush`, after the AOF has been written."""
        self.links: dict[Client, ReplicaLink] = {}
        """The replicas that have sent PSYNC or SYNC, oldest first."""
        self._all_links: dict[Client, ReplicaLink] = {}
        """Unlike `links`, this includes the clients that have not asked for the stream yet."""
        self.has_had_replicas = False
        self.full_sync: FullSync | None = None
        self.full_syncs = dict.fromkeys(FULL_SYNC_REASONS, 0)
        self.partial_syncs = 0
        self.partial_syncs_rejected = 0
        self.replica_saves = 0
        """How often a replica has reported that it has started a snapshot."""
        self._backlog_needed_at_ms = 0
        self._last_ping_ms = self._clock.monotonic_ms
        self._waiting_since_ms = 0
        self._acks_wanted = False

    # Journal

    def flush(self) -> None:
        """Send new journal data to the replicas."""
        backlog, append_only = self.backlog, self._replication.append_only
        if backlog is None:
            return
        if self._acks_wanted:
            self._acks_wanted = False
            backlog.quiet = False
            self._journal.append_control([b"REPLCONF", b"GETACK", b"*"])
            append_only.flush()
        backlog.quiet = True
        self.sendable_offset = sendable = append_only.logged_offset()
        for link in [*self.links.values()] if self.links else ():
            link.push(backlog, sendable)
            offset, connection = link.next_offset, link.client.connection
            if offset is not None and offset <= sendable and connection is not None:
                self._replication.output_limits.check(connection)

    def on_fault(self) -> None:
        """Disconnect all replicas after a bug in `flush`, because they may have missed part of the stream."""
        self._acks_wanted = False
        if self.backlog is not None:
            self.backlog.quiet = True
        self.disconnect_all("internal error")

    def on_drained(self, client: Client) -> None:
        """Send more of the stream or the snapshot after a replica's output has drained."""
        if (link := self.links.get(client)) is None:
            return
        if self.backlog is not None:
            link.push(self.backlog, self.sendable_offset)
        if self.full_sync is not None:
            self.full_sync.on_drained()

    def count_limited_bytes(self, client: Client) -> int:
        """Return how much of a replica's unsent stream counts against its `client-output-buffer-limit`.

        A replica that writes wait for has room for the largest request as well. It is dropped soon if it lags.
        """
        link, shard = self.links.get(client), self._replication.hooks.shard
        if link is None or self.backlog is None:
            return 0
        room_bytes = self._config.client_query_buffer_limit if shard and shard.is_follower(link.node_id) else 0
        return int(link.unsent_bytes(self.backlog) - room_bytes)

    @property
    def buffered_bytes(self) -> int:
        """The memory taken by data that replicas have yet to read, beyond the backlog's configured size."""
        excess_bytes = 0 if self.backlog is None else self.backlog.excess_bytes
        return excess_bytes + sum(buffer_bytes(each.out) for each in self.links)

    def _needed_from(self) -> int | None:
        """Return the oldest offset that a replica or the AOF still needs."""
        offsets = [link.next_offset for link in self.links.values()] + [self._replication.append_only.needed_from]
        return min((offset for offset in offsets if offset is not None), default=None)

    def open_backlog(self) -> None:
        """Create the backlog if there is none. From then on the journal's offset advances."""
        if self.backlog is None:
            if not (self._config.cluster_enabled or self._context.state.is_replica) and self.identity.second_offset < 0:
                # Otherwise a copy of all the keys so far would have the offset of an empty server.
                self._journal.offset += self.estimate_offset()
            size_bytes = self._config.repl_backlog_size
            on_data = partial(self._replication.reactor.schedule, self)
            self.backlog = Backlog(size_bytes, self._journal.offset + 1, self._needed_from, on_data)
            self._journal.subscribe(self.backlog)
            self.sendable_offset = self._journal.offset
            self._backlog_needed_at_ms = self._clock.monotonic_ms

    def estimate_offset(self) -> int:
        """Return about the least offset at which a server can have this many keys."""
        return _SHORT_WRITE_BYTES * self._replication.guard.count_keys()

    def close_backlog(self) -> None:
        """Free the backlog and take a new replication ID."""
        if self.backlog is not None:
            self._journal.unsubscribe(self.backlog)
            self.backlog = None
            self.identity.renew()

    def restart_backlog(self) -> None:
        """Start an empty backlog at the journal's offset, after the dataset was replaced."""
        if self.backlog is not None:
            self._journal.unsubscribe(self.backlog)
        self.backlog = None
        self.open_backlog()

    # Commands

    def link_of(self, client: Client) -> ReplicaLink:
        """Return a client's replica link, creating it if necessary."""
        if client.feed is None:
            client.feed, self._all_links[client] = self, ReplicaLink(client)
        return self._all_links[client]

    def psync(self, client: Client, replid: str, offset: int) -> bytes:
        """Handle PSYNC with a partial sync if possible, or else a full one. The reply is sent separately."""
        link = self.link_of(client)
        if link.state is not None:
            return NO_REPLY
        if self._replication.hooks.shard and self._replication.hooks.shard.is_recovering:
            raise CommandError(_STILL_COMPARING, "NOMASTERLINK")
        guard, lineage = self._replication.guard, self._replication.lineage
        is_redis = link.is_redis and replid != self.identity.replid
        claim = guard.infer_claim(lineage, replid, offset - 1) if is_redis else link.claim
        if claim:
            self.open_backlog()
        guard.admit_replica(lineage, link.address, claim)
        backlog = self.backlog
        if backlog is not None and self.identity.shares_history(replid, offset) and backlog.holds(offset):
            self._enter(link)
            reply = f"+CONTINUE {self.identity.replid}" if link.accepts_psync2 else "+CONTINUE"
            branches = encode_branches(self._replication.branches) if link.run_id else b""
            client.out += b" ".join([reply.encode(), branches]).rstrip() + b"\r\n"
            link.resume(offset, self._clock.monotonic_ms)
            link.push(backlog, self.sendable_offset)
            self.partial_syncs += 1
            log.info("Partial resynchronization request from %s accepted. Sending %d bytes of backlog "
                     "starting from offset %d.", link.name, backlog.end - offset, offset)  # fmt: skip
            self.update_admission_check()
            return NO_REPLY
        reason = "new"
        if len(replid) == ID_LENGTH:
            reason = "backlog" if self.identity.shares_history(replid, offset) else "history"
            self.partial_syncs_rejected += 1
            log.info("Partial resynchronization not accepted from %s: it asked for '%s' at offset %d, we are '%s' "
                     "and '%s' up to %d", link.name, replid, offset, self.identity.replid, self.identity.replid2,
                     self.identity.second_offset)  # fmt: skip
        return self.sync(client, reason, answers_psync=True)

    def sync(self, client: Client, reason: str = "new", *, answers_psync: bool = False) -> bytes:
        """Queue a replica for a full sync. With `answers_psync`, +FULLRESYNC precedes the snapshot."""
        link = self.link_of(client)
        if link.state is not None:
            return NO_REPLY
        if self._replication.hooks.shard and self._replication.hooks.shard.is_recovering:
            raise CommandError(_STILL_COMPARING, "NOMASTERLINK")
        if link.is_redis and not answers_psync:  # Redis answers a rejected PSYNC with SYNC, which would bypass it.
            raise CommandError("This master has rejected the replica's PSYNC, and so also rejects its SYNC")
        link.answers_psync = answers_psync
        if self._replication.hooks.shard and link.node_id:
            self._replication.hooks.shard.on_stalled(link.node_id)
        self.full_syncs[reason] += 1
        if self.backlog is None:
            self.identity.renew()
            self._replication.start_branch(Cause.START)
            self._journal.database = -1
            self.open_backlog()
            if self._config.cluster_enabled and not self._journal.offset:
                self._journal.append_control([b"PING"])  # A replica at offset 0 is not listed to clients.
            log.info("Replication backlog created, my new replication IDs are '%s' and '%s'",
                     self.identity.replid, self.identity.replid2)  # fmt: skip
        if not self.waiting_replicas():
            self._waiting_since_ms = self._clock.monotonic_ms
        link.become(SyncState.WAIT_SNAPSHOT)
        self._enter(link)
        sync = self.full_sync
        if sync is not None and sync.is_joinable and sync.links:
            self._attach(link, sync)
        else:
            self.start_full_sync()
        return NO_REPLY

    def _enter(self, link: ReplicaLink) -> None:
        link.enter(no_delay=not self._config.repl_disable_tcp_nodelay)
        if link.is_redis:
            self._replication.guard.on_redis_replica(self._replication.branches)
        for other in self.links.values():
            other.on_replica_connected(link)
        self.links[link.client], self.has_had_replicas = link, True
        self.update_admission_check()

    def _attach(self, link: ReplicaLink, sync: FullSync) -> None:
        """Let a replica share the RDB file that is being written for others."""
        log.info("Waiting for end of BGSAVE for SYNC")
        self._begin(link, sync.offset)
        sync.links.append(link)

    def forget(self, client: Client) -> None:
        """Remove a replica whose connection has closed."""
        client.feed = None
        del self._all_links[client]
        link = self.links.pop(client, None)
        if link is None:
            return
        log.info("Connection with replica %s lost.", link.name)
        has_reconnected = any(it.node_id == link.node_id and it.client.id > client.id for it in self.links.values())
        if self._replication.hooks.shard and link.node_id and not has_reconnected:
            self._replication.hooks.shard.on_link_closed(link.node_id)
        if self.full_sync is not None and link in self.full_sync.links:
            self.full_sync.forget(link)
        self._backlog_needed_at_ms = self._clock.monotonic_ms
        if self.backlog is not None:
            self.backlog.trim()
        self.update_admission_check()

    def disconnect_all(self, reason: str) -> None:
        """Disconnect all replicas. They reconnect, with a partial sync if possible."""
        for link in [*self.links.values()]:
            link.close(reason)

    def on_unexpected_reply(self, client: Client, args: list[bytes], reply: bytes) -> None:
        """Disconnect a replica whose command produced a reply, which would corrupt the stream."""
        command = self._context.table.find(args) if args else None  # A protocol error has no command.
        name = command.name if command is not None else "<unknown>"
        if reply.startswith(b"-"):
            log.critical("== CRITICAL == This master is sending an error to its replica: '%s' after processing the "
                         "command '%s'", user_data(reply[1:-2].decode(errors="replace")), name)  # fmt: skip
        log.warning("Replica generated a reply to command '%s', disconnecting it: %s", name, client.peer.decode())
        if client.connection is not None:
            client.out.clear()
            client.connection.finish("a replica generated a reply")

    # Full sync

    def waiting_replicas(self) -> list[ReplicaLink]:
        """Return the replicas whose snapshot has not begun."""
        return [link for link in self.links.values() if link.state is SyncState.WAIT_SNAPSHOT]

    def start_full_sync(self) -> None:
        """Start a snapshot for the waiting replicas, unless the node cannot fork or the sync delay has not passed."""
        self._send_keyless_snapshots()
        waiting = self.waiting_replicas()
        if not waiting or self.full_sync is not None or not self._replication.persistence.can_fork:
            return
        config = self._config
        enough = config.repl_diskless_sync_max_replicas
        takes_stream = all(link.accepts_eof for link in waiting)
        may_wait = config.repl_diskless_sync and takes_stream and not (enough and len(waiting) >= enough)
        may_wait &= not all(link.snapshot_only for link in waiting)  # Our tools pause writes until the fork.
        waited_ms = self._clock.monotonic_ms - self._waiting_since_ms
        if may_wait and waited_ms < config.repl_diskless_sync_delay * 1000:
            return
        diskless = takes_stream and (config.repl_diskless_sync or self._replication.has_disk_error())
        marker = HOST.random_hex(ID_LENGTH // 2).encode() if diskless else None
        offset = self._journal.offset
        for link in waiting:
            self._begin(link, offset)
        self.full_sync = FullSync(
            self._replication.reactor,
            self._replication.persistence,
            config,
            waiting,
            marker,
            offset,
            self._full_sync_ended,
        )
        self.full_sync.start()

    def _send_keyless_snapshots(self) -> None:
        """Serve clients that want a snapshot without keys, which needs no fork."""
        for link in self.waiting_replicas():
            if link.snapshot_parts is not None:
                snapshot = self._replication.persistence.snapshot_without_keys(
                    with_functions=b"functions" in link.snapshot_parts
                )
                self._begin(link, self._journal.offset)
                link.send_snapshot(b"$%d\r\n%b" % (len(snapshot), snapshot))
                link.snapshot_sent(wait_for_ack=False, now_ms=self._clock.monotonic_ms)

    def _begin(self, link: ReplicaLink, offset: int) -> None:
        # The stream after the snapshot must begin with a SELECT.
        self._journal.database = -1
        link.begin(offset)
        if link.answers_psync:
            link.send_snapshot(f"+FULLRESYNC {self.identity.replid} {offset}\r\n".encode())

    def _full_sync_ended(self, ok: bool) -> None:
        sync = self.full_sync
        self.full_sync = None
        if sync is None:
            return
        now_ms = self._clock.monotonic_ms
        for link in [*sync.links]:
            if ok:
                link.snapshot_sent(wait_for_ack=sync.marker is not None, now_ms=now_ms)
                log.info("Synchronization with replica %s succeeded", link.name)
                if self.backlog is not None:
                    link.push(self.backlog, self.sendable_offset)
            else:
                link.close("full sync failed")
        self.update_admission_check()
        self._waiting_since_ms = now_ms
        self.start_full_sync()

    # Acknowledgements

    def acknowledge(
        self,
        client: Client,
        offset: int,
        synced_offset: int = -1,
        *,
        is_volatile: bool = False,
        is_saving: bool | None = None,
        has_new_save: bool = False,
    ) -> None:
        """Handle REPLCONF ACK. `synced_offset` is the offset that the replica has fsynced."""
        link = self.links.get(client)
        if link is not None:
            link.has_acknowledged = True
            link.is_saving, link.is_volatile = is_saving, is_volatile
            self.replica_saves += has_new_save
            link.synced_offset = max(link.synced_offset, synced_offset)
            link.acknowledge(offset, self._clock.monotonic_ms)
            if (shard := self._replication.hooks.shard) and link.node_id:
                if is_volatile:
                    shard.on_stalled(link.node_id)
                else:
                    shard.on_ack(link.node_id, link.incarnation, offset)
            if self.backlog is not None:
                link.push(self.backlog, self.sendable_offset)

    def _list_online(self) -> list[ReplicaLink]:
        """Return the links that count as copies. A node that its cluster has removed can no longer take over."""
        return [link for link in self.links.values() if link.in_sync and not self._is_removed(link)]

    def _is_removed(self, link: ReplicaLink) -> bool:
        shard = self._replication.hooks.shard
        return bool(shard and link.node_id and not shard.is_member(link.node_id))

    def count_acknowledged(self, offset: int) -> int:
        """Return how many online replicas have acknowledged `offset`."""
        return len(
            {link.replica for link in self._list_online() if link.has_acknowledged and link.ack_offset >= offset}
        )

    def count_synced(self, offset: int) -> int:
        """Return how many online replicas have fsynced `offset`."""
        return len({link.replica for link in self._list_online() if link.synced_offset >= offset})

    def request_acks(self) -> None:
        """Send one REPLCONF GETACK at the end of this event-loop iteration."""
        if self.links:
            self._acks_wanted = True
            self._replication.reactor.schedule(self)

    def good_replicas(self) -> int:
        """Return how many online replicas have sent an ACK within `min-replicas-max-lag`."""
        config = self._config
        oldest_ms = self._clock.monotonic_ms - config.min_replicas_max_lag * 1000
        return len({link.replica for link in self._list_online() if link.ack_time_ms >= oldest_ms})

    def update_admission_check(self) -> None:
        """Reject or allow writes according to `min-replicas-to-write`, and to what the replicas can apply."""
        config, admission = self._config, self._context.admission
        # As in Redis, setting either directive to 0 disables the check.
        needed = config.min_replicas_to_write if config.min_replicas_max_lag else 0
        is_short = needed > 0 and not self._context.state.is_replica and self.good_replicas() < needed
        admission.toggle(Admission.MIN_REPLICAS, CHECK_WRITE, self._reject_write, on=is_short)
        lacks_libraries = any(link.unusable_modules for link in self.links.values())
        admission.toggle(Admission.REPLICA_LIBRARIES, CHECK_WRITE, self._reject_unreplicable, on=lacks_libraries)

    def _reject_unreplicable(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Reject a write at which a working replica would stop, so that a failover would lose all later ones."""
        for link in self.links.values():
            if command.is_write and link.has_acknowledged and command.module in link.unusable_modules:
                return CommandError(
                    f"The replica {link.name} lacks the libraries of the module {command.module}. "
                    "Install them there, and restart it."
                )
        return None

    @staticmethod
    def _reject_write(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        return _NOT_ENOUGH_REPLICAS if command.is_write else None

    # Timers

    def cron(self) -> None:
        """Ping and time out replicas, start delayed full syncs, and free an idle backlog."""
        config = self._config
        now_ms = self._clock.monotonic_ms
        self._drop_silent(now_ms, config.repl_timeout * 1000)
        self._drop_removed(now_ms)
        if not self.links:
            self._last_ping_ms = now_ms
        elif now_ms - self._last_ping_ms >= config.repl_ping_replica_period * 1000:
            self._last_ping_ms = now_ms
            self._ping()
        self.start_full_sync()
        self.update_admission_check()
        ttl_ms = config.repl_backlog_ttl * 1000
        is_needed = (
            self.links or self._context.state.is_replica or self._replication.append_only.needed_from is not None
        )
        if is_needed or self._replication.has_position:
            self._backlog_needed_at_ms = now_ms
        elif self.backlog is not None and 0 < ttl_ms < now_ms - self._backlog_needed_at_ms:
            self.close_backlog()
            log.info("Replication backlog freed after %d seconds without connected replicas.", config.repl_backlog_ttl)

    def _ping(self) -> None:
        """Send keepalives: PING in the stream, and a newline to replicas whose transfer has not begun."""
        if not self._context.state.is_replica and not self._blocking.pauses.is_offset_final:
            self._journal.append_control([b"PING"])
        to_file = self.full_sync is None or self.full_sync.marker is None
        for link in self.links.values():
            if link.state is SyncState.WAIT_SNAPSHOT or (link.state is SyncState.IN_SNAPSHOT and to_file):
                link.send_snapshot(b"\n")

    def _drop_removed(self, now_ms: int) -> None:
        """A removed node gets no changes of users any more, so it would show new writes to revoked logins."""
        for link in [*self.links.values()]:
            link.removed_at_ms = (link.removed_at_ms or now_ms) if self._is_removed(link) else None
            if link.removed_at_ms is not None and now_ms - link.removed_at_ms >= REMOVED_LINK_MS:
                link.close("the cluster has removed the replica")

    def _drop_silent(self, now_ms: int, timeout_ms: int) -> None:
        for link in [*self.links.values()]:
            if link.in_sync:
                if link.accepts_psync2 and now_ms - link.ack_time_ms > timeout_ms:
                    log.warning("Disconnecting timedout replica (streaming sync): %s", link.name)
                    link.close("replica timed out")
            elif link.stalled_ms(now_ms) > timeout_ms:
                log.warning("Disconnecting timedout replica (full sync): %s", link.name)
                link.close("replica timed out")
