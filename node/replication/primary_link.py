"""A replica's connection to its primary (Redis: syncWithMaster and readSyncBulkPayload).

A snapshot is loaded into separate databases, which replace the old ones only after its checksum has been verified.
Applying the stream advances the journal's offset by exactly the applied bytes.
"""

import enum
import logging
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

import trio
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model.transitions import Transitions

from ..execution.dispatch.replay import PartialTransactionError, Replayer, ReplayError
from ..execution.pausing import PausePurpose
from ..findings.reports import describe_sync_conflict
from ..host.logging import user_data
from ..host.system import HOST
from ..networking.link import Link, LinkError
from ..networking.outgoing import DisconnectReason, Outgoing, Owner
from ..protocol.errors import CommandError, is_internal_error, is_missing_dependency
from ..protocol.parser import RequestParser
from ..scripting.functions import Policy
from .identity import ID_LENGTH
from .lineage import Cause, Conflict, has_cause, parse_branches
from .restart_guard import Claim
from .transfer import Transfer, TransferError

if TYPE_CHECKING:
    from .replication import Replication

log = logging.getLogger("pyredis")

LINE_MAX_BYTES = 4096
OFFSET_DIGITS_MAX = 19
RETRY_INTERVAL_MS = 250
SNAPSHOT_RETRY_MAX_MS = 8_000
"""The delay doubles up to this while snapshots cannot be loaded, because each one costs the primary a fork."""
FAST_RETRY_MS = 1_000
"""For this long after the link went down, a primary that is not ready yet is retried on every cron tick."""

VALKEY_VERSION = b"9.0.0"
"""The version announced to Valkey, which sends hash field TTLs only to replicas from 9.0."""

VOLATILE = b"VOLATILE"
"""Marks an ACK for data that the AOF should have, but lacks. It commits nothing, and allows no FAILOVER."""
SAVING = b"SAVING"
"""In the ACK of a cluster replica with snapshots and no AOF: 1 while a snapshot is due or running, otherwise 0."""
NEW_SAVE = b"NEWSAVE"
"""Follows SAVING if the replica has started a snapshot since its previous ACK."""

RUN_ID = b"run-id:"
"""Followed by the ID of a replica's process, the capability by which its primary counts it only once."""
LACKS = b"lacks:"
"""Followed by a name, the capability of a replica that lacks the libraries of that module."""

ACK_INTERVAL_MS = 1000
OUTPUT_MAX_BYTES = 64 * 1024
"""The link is closed if the primary leaves more acknowledgements than this unread."""

UNSYNCED_MAX_BYTES = 8 << 20
"""The stream is not read while more of it than this is waiting for an fsync under `appendfsync always`."""

STREAM_BULK_MAX_BYTES = 1 << 40
"""Effectively unlimited, because the primary has already applied its own limit."""


_MULTI_HEADER = b"*1\r\n$5\r\n"
"""The first bytes of an encoded MULTI."""


class LinkState(enum.Enum):
    """The states of the link. The values are those of ROLE."""

    DOWN = "connect"
    CONNECTING = "connecting"
    HANDSHAKE = "handshake"
    """Lasts until the reply to PSYNC, which can wait for the start of a snapshot."""
    TRANSFER = "sync"
    CONNECTED = "connected"


_TRANSITIONS = Transitions(
    {
        LinkState.DOWN: {LinkState.CONNECTING, LinkState.DOWN},
        LinkState.CONNECTING: {LinkState.HANDSHAKE, LinkState.DOWN},
        LinkState.HANDSHAKE: {LinkState.TRANSFER, LinkState.CONNECTED, LinkState.DOWN},
        LinkState.TRANSFER: {LinkState.CONNECTED, LinkState.DOWN},
        LinkState.CONNECTED: {LinkState.DOWN},
    }
)


class _Order(enum.Enum):
    """Who has told this replica to follow its primary since the last sync, which decides what it may give up."""

    NONE = enum.auto()
    SENTINEL = enum.auto()
    SENTINEL_TO_STRAY = enum.auto()
    OPERATOR = enum.auto()


_HARMLESS_ERRORS = ("NOAUTH", "NOPERM", "ERR operation not permitted", "MISCONF", Conflict.BEHIND)
"""The errors that do not end the handshake if PING gets them. A primary with a full disk needs a replica most."""
_DISCONNECT_MESSAGES = {
    DisconnectReason.UNREACHABLE: "Unable to connect to MASTER",
    DisconnectReason.AUTH_FAILED: "Unable to AUTH to MASTER",
    DisconnectReason.CLOSED: "Connection with master lost",
    DisconnectReason.CONGESTED: "MASTER does not read our acknowledgements",
}
_TIMEOUT_MESSAGES = {
    LinkState.TRANSFER: "Timeout receiving bulk data from MASTER... If the problem persists try to set the "
    "'repl-timeout' parameter in redis.conf to a larger value.",
    LinkState.CONNECTED: "MASTER timeout: no data nor PING received...",
}


class PrimaryLink(Owner):
    """The state machine of the link. `cron` connects, reconnects and sends acknowledgements."""

    def __init__(self, replication: Replication, host: str, port: int, node_id: str = "") -> None:
        self._replication = replication
        self._context = replication.context
        self._blocking = replication.blocking
        self._config = replication.context.config
        self._clock = replication.context.clock
        self._journal = replication.context.journal
        self.host = host
        self.port = port
        self.node_id = node_id
        """The ID of the cluster node that is expected at the address, or ""."""
        self._shard = replication.hooks.shard if node_id else None
        self.state = LinkState.DOWN
        self.announced_incarnation: int | None = None
        """What this cluster replica has told its primary on the current connection."""
        self.down_since_ms = self._clock.monotonic_ms
        self.client = self._replication.hooks.create_replay_client()
        self.client.peer = f"{host}:{port}".encode()
        self.transfer: Transfer | None = None
        self._stream = Replayer(self.client, partial(_report_divergence, replication))
        self._parser = RequestParser(STREAM_BULK_MAX_BYTES)
        self._connection: Outgoing | None = None
        self._partial_line = b""
        self._handshake = trio.CancelScope()
        self._next_try_ms = 0
        self._snapshot_retry_ms = RETRY_INTERVAL_MS
        self._last_ack_ms = self._acknowledged_offset = 0
        self._owed_offset = 0
        """The primary is waiting for an ACK of this offset."""
        self._has_reported_wait = False
        """Whether the last ACK has reported a pending snapshot or an incomplete AOF, whose end the primary awaits."""
        self._reported_saves = replication.persistence.saves
        self.conflict: Conflict | None = None
        """Set if the last attempt to sync has ended because this replica has later data."""
        self._order = _Order.NONE
        self._refusal: Conflict | None = None
        """Set if this replica has kept its data since the last sync. Unlike `conflict`, it outlasts a failed attempt.

        It stays DIVERGED once the primary has declined to yield, so that a further restart cannot bring this copy back.
        """
        self._unapplied = bytearray()
        """Received bytes beyond the journal's offset: an incomplete command or an open transaction."""
        self._is_held = False
        self._postponed = bytearray()
        """The part of the stream that arrived during CLIENT PAUSE."""
        self._resume_ms = 0
        """If not 0, the time until which reading is suspended for `key-load-delay`."""

    # Decisions of an operator or a Sentinel, which apply until the next sync

    def give_up_data(self) -> None:
        """Accept the primary's data, even if it is older."""
        self._order = _Order.OPERATOR

    def on_sentinels_order(self, *, was_primary: bool) -> None:
        """Give up the writes of a stray primary, but no others: Sentinel may not know that its own has restarted."""
        # 1. A stops. 2. B is promoted by hand, and takes a write. 3. A returns. B's write is not later data.
        replication = self._replication
        last = replication.lineage.branches[-1:]
        # A branch that came from Sentinel's own primary is no stray's, even if an operator has chosen that primary.
        is_primarys = replication.branch_source == (last, (self.host, self.port))
        is_stray = was_primary or (has_cause(last, Cause.MANUAL) and not is_primarys)
        if self._order is not _Order.OPERATOR:
            self._order = _Order.SENTINEL_TO_STRAY if is_stray else _Order.SENTINEL

    # Connecting

    def connect(self) -> None:
        """Start connecting to the primary."""
        self.close()
        self._next_try_ms = self._clock.monotonic_ms + RETRY_INTERVAL_MS
        self.state = _TRANSITIONS.move(self.state, LinkState.CONNECTING)
        tls, connector = self._config.tls_replication, self._replication.connector
        link = Link(connector, (self.host, self.port), tls=tls, output_max_bytes=OUTPUT_MAX_BYTES)
        self._connection = link.connection
        self._handshake = connector.reactor.start_task(self, partial(self._shake_hands, link))

    async def _shake_hands(self, link: Link) -> None:
        """Introduce this replica and send PSYNC. Its reply is the start of the stream, which `on_data` reads."""
        try:
            await link.wait_until_connected()
            log.info("MASTER <-> REPLICA sync started: %s:%d", self.host, self.port)
            self.state = _TRANSITIONS.move(self.state, LinkState.HANDSHAKE)
            # Redis rejects a PSYNC that arrives while earlier replies are still in its output buffer.
            claim = self._make_claim()
            is_redis = False
            for command, request in [(each, link.send(each)) for each in self._list_introductions(claim)]:
                [reply] = await link.receive(request)
                is_redis |= command[1:2] == [b"claim"] and isinstance(reply, ResponseError)
                if isinstance(reply, ResponseError) and (reason := self._explain_rejection(command, reply.message)):
                    self.disconnect(reason)
                    return
            if claim and is_redis:
                if not isinstance(info := await link.call(b"INFO"), bytes):
                    log.warning(
                        "MASTER rejects INFO, so this replica cannot tell whether the master has lost data: %s. Give "
                        "masteruser the permission +info on the master.",
                        info,
                    )
                text = info.decode(errors="replace") if isinstance(info, bytes) else ""
                if conflict := claim.find_conflict_with_redis(text, is_promoted=self._order is not _Order.NONE):
                    self._keep_data(conflict)
                    return
            link.hand_over(self)
        except LinkError as error:
            self._report_loss(error.why, error.detail)
            return
        replid, offset = self._replication.position()
        failover_option = [b"FAILOVER"] if self._replication.role_swap.is_in_progress else []
        self._send([b"PSYNC", replid.encode(), b"%d" % offset, *failover_option])

    def _list_introductions(self, claim: Claim | None) -> Iterator[list[bytes]]:
        config, run_id = self._config, self._replication.hooks.run_id
        yield [b"PING"]
        if self.node_id:
            yield [b"REPLCONF", b"cluster-node-id", self.node_id.encode()]
        if self._shard:
            own_id, self.announced_incarnation, epoch = self._shard.replica_identity()
            yield [b"REPLCONF", b"cluster-replica", f"{own_id} {self.announced_incarnation} {epoch}".encode()]
        own_port = config.tls_port if config.tls_replication and config.tls_port else config.port
        yield [b"REPLCONF", b"listening-port", b"%d" % (config.replica_announce_port or own_port)]
        if config.replica_announce_ip:
            yield [b"REPLCONF", b"ip-address", config.replica_announce_ip.encode()]
        yield [b"REPLCONF", b"version", VALKEY_VERSION]
        if claim:
            yield [b"REPLCONF", b"claim", claim.encode()]
        for module in self._replication.hooks.find_unusable_modules():
            yield [b"REPLCONF", b"capa", LACKS + module.encode()]
        yield [b"REPLCONF", b"capa", b"eof", b"capa", b"psync2", b"capa", RUN_ID + run_id.encode()]

    def _make_claim(self) -> Claim | None:
        replication, lineage = self._replication, self._replication.lineage
        if self._order is _Order.OPERATOR or not replication.guard.is_monitored:
            return None
        # Redis's AOF and its first snapshot have keys, but no offset.
        offset = replication.guard.update_written_offset() or replication.primary.estimate_offset()
        can_lead = lineage.offset > 0 and self._config.replica_priority > 0 and self._refusal is not Conflict.DIVERGED
        is_stray = self._order is _Order.SENTINEL_TO_STRAY
        claim = Claim(lineage._replace(offset=offset), is_stray, can_lead, has_refused=self._refusal is not None)
        return claim if offset else None

    def _keep_data(self, conflict: Conflict) -> None:
        if conflict is not self.conflict:
            log.warning("This replica %s.", describe_sync_conflict(self.host, self.port))
        self.disconnect("")
        self.conflict = conflict
        if self._refusal is not Conflict.DIVERGED:  # A replica with priority 0 has not asked the primary to yield.
            self._refusal = conflict if self._config.replica_priority > 0 else Conflict.BEHIND

    def _explain_rejection(self, command: list[bytes], error: str) -> str:
        """Return why an error reply ends the handshake, or "" if it does not."""
        match command:
            case [b"PING"] if not error.startswith(_HARMLESS_ERRORS):  # A user who may not PING may still PSYNC.
                return f"Error reply to PING from master: '-{error}'"
            case [b"REPLCONF", b"cluster-node-id", _]:
                # Another node, possibly an empty one, may have taken this address. It must not overwrite the data.
                return f"The node at {self.host}:{self.port} is not our master: -{error}"
            case [b"REPLCONF", b"cluster-replica", _]:
                return f"MASTER cannot be replicated now: -{error}"
            case [b"REPLCONF", option, *_] if option not in (b"version", b"claim"):  # Redis rejects those.
                log.info("(Non critical) Master does not understand REPLCONF: -%s", error)
        return ""

    def on_data(self, data: bytes) -> None:
        self.client.last_interaction_ms = self._clock.monotonic_ms
        self._replication.stats.net_repl_input_bytes += len(data)
        self._on_received(data)

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        if why is DisconnectReason.CLOSED and self.state is LinkState.HANDSHAKE:
            log.warning("Master did not reply to PSYNC, will try later")
            if not self._replication.role_swap.on_psync_reply(accepted=False):
                return
        self._report_loss(why, detail)

    def _report_loss(self, why: DisconnectReason, detail: str) -> None:
        if why is DisconnectReason.TIMED_OUT:
            self.disconnect(_TIMEOUT_MESSAGES.get(self.state, "Timeout connecting to the MASTER..."))
        else:
            self.disconnect(f"{_DISCONNECT_MESSAGES[why]}: {detail}" if detail else _DISCONNECT_MESSAGES[why])

    @property
    def last_io_ms(self) -> int:
        """When data last arrived from the primary."""
        return self.client.last_interaction_ms

    @property
    def read_offset(self) -> int:
        """The offset up to which the stream has been received, including bytes that are not applied yet."""
        return self._journal.offset + len(self._unapplied) + len(self._postponed)

    @property
    def has_sent_psync(self) -> bool:
        """Whether the connection is open, and what arrives on it is data."""
        return self._connection is not None and self._connection.owner is self

    @property
    def streaming(self) -> bool:
        """Whether the sync is complete and the command stream is being received."""
        return self.state is LinkState.CONNECTED

    def _on_received(self, data: bytes) -> None:
        if self.streaming:
            self._on_stream_data(data)
        elif self.transfer is not None:
            self._on_snapshot_data(data)
        else:
            self._read_psync_reply(data)

    def _read_psync_reply(self, data: bytes) -> None:
        """Skip the newlines that keep the link alive, handle the reply, and pass on the data that follows it."""
        line, newline, rest = (self._partial_line + data).lstrip().partition(b"\n")
        self._partial_line = b"" if newline else line
        if len(self._partial_line) > LINE_MAX_BYTES:
            self.disconnect("the primary's reply is too long")
        elif newline and self._on_psync_reply(line.rstrip(b"\r")) and rest:
            self._on_received(rest)

    def _send(self, args: list[bytes]) -> None:
        if self._connection is not None:
            data = encode_command(args)
            self._replication.stats.net_repl_output_bytes += len(data)
            self.client.net_output_bytes += len(data)
            self._connection.send(data)

    def _on_psync_reply(self, line: bytes) -> bool:
        words = [word.decode(errors="replace") for word in line.split()]
        replication = self._replication
        if not replication.role_swap.on_psync_reply(accepted=words[0] in ("+FULLRESYNC", "+CONTINUE")):
            return False
        if words[0][1:] in Conflict.__members__:
            self._keep_data(Conflict(words[0][1:]))
            return False
        self.conflict = None
        if words[0] == "+FULLRESYNC" and len(words) == 3 and len(words[1]) == ID_LENGTH and words[2].isdecimal():
            log.info("Full resync from master: %s:%s", words[1], words[2])
            self._begin_transfer(words[1], int(words[2][:OFFSET_DIGITS_MAX]))
            return True
        if words[0] == "+CONTINUE":
            log.info("Successful partial resynchronization with master.")
            replid = words[1] if len(words) > 1 and len(words[1]) == ID_LENGTH else None
            replication.on_partial_sync(replid, parse_branches(line.split()[-1]))
            self._go_online()
            return True
        if line.startswith((b"-NOMASTERLINK", b"-LOADING")):
            log.info("MASTER is unable to PSYNC now: %s", line.decode("utf-8", "replace"))
            self.disconnect("")
            if self._clock.monotonic_ms - self.down_since_ms < FAST_RETRY_MS:
                self._next_try_ms = 0
            return False
        if line.startswith(b"-"):
            log.info("PSYNC was refused: %s", line.decode("utf-8", "replace"))
            self.disconnect("PSYNC was refused")
            return False
        self.disconnect(f"Unexpected reply to PSYNC from master: {line.decode(errors='replace')}")
        return False

    # Snapshot

    def _begin_transfer(self, replid: str, offset: int) -> None:
        self.state = _TRANSITIONS.move(self.state, LinkState.TRANSFER)
        self.transfer = Transfer(self._context.keyspace, self._config, replid, offset)

    def _on_snapshot_data(self, data: bytes) -> None:
        transfer = self.transfer
        assert transfer is not None
        started, keys = transfer.started, transfer.keys_loaded
        try:
            if (rest := transfer.feed(data)) is not None:
                is_replaceable = self._replication.set_aside_if_overridden(transfer)
                self._set_reading(is_replaceable)
                if not is_replaceable:
                    return  # `cron` comes back.
                self._replication.persistence.functions.restore_saved(transfer.functions, Policy.FLUSH)
        except (TransferError, CommandError, OSError) as error:
            log.warning("Failed trying to load the MASTER synchronization DB: %s", error)
            self.disconnect("the snapshot cannot be loaded")
            self._next_try_ms = self._clock.monotonic_ms + self._snapshot_retry_ms
            self._snapshot_retry_ms = min(2 * self._snapshot_retry_ms, SNAPSHOT_RETRY_MAX_MS)
            return
        if transfer.started != started:
            self._replication.update_admission_checks()
        if rest is None:
            self._slow_down(transfer.keys_loaded - keys)
            return
        self.transfer = None
        self._replication.on_snapshot_loaded(transfer)
        log.info("MASTER <-> REPLICA sync: Finished with success")
        self._go_online()
        self.acknowledge()
        if rest:
            self._on_stream_data(rest)
        if self._shard:  # This comes last, because the record can make this node follow another primary.
            self._shard.on_full_sync_loaded()

    def _slow_down(self, keys: int) -> None:
        """Stop reading for the `key-load-delay` of this many keys."""
        delay_ms = keys * self._config.key_load_delay // 1000
        if delay_ms > 0:
            self._resume_ms = self._clock.monotonic_ms + delay_ms
            self._set_reading(False)

    def _set_reading(self, reading: bool) -> None:
        if self._connection is not None:
            self._connection.reading = reading
            self._connection.watch()

    def _go_online(self) -> None:
        self.state = _TRANSITIONS.move(self.state, LinkState.CONNECTED)
        self._order, self._refusal = _Order.NONE, None
        self._replication.has_synced = True
        if (last := self._replication.lineage.branches[-1:]) != self._replication.branch_source[0]:
            self._replication.branch_source = last, (self.host, self.port)
        self._snapshot_retry_ms = RETRY_INTERVAL_MS
        self.client.created_ns = HOST.monotonic_ns()
        self._replication.clients[self.client.id] = self.client
        self._replication.link_changed()
        self.acknowledge()

    # Stream

    def hold_stream(self, *, is_held: bool) -> None:
        """Stop or resume applying the stream (DEBUG PAUSE-REPLICATION)."""
        self._is_held = is_held
        self._replication.reactor.continue_later(self)

    def on_time_slice(self) -> None:
        self._resume_input()

    def _is_paused(self) -> bool:
        return self._is_held or self._blocking.pauses.has(PausePurpose.CLIENT)

    def _on_stream_data(self, data: bytes) -> None:
        """Apply stream data, or buffer it during CLIENT PAUSE."""
        if self._postponed or self._is_paused():
            self._postponed += data
            if len(self._postponed) > self._config.client_query_buffer_limit:
                self.disconnect("too much replication data arrived during CLIENT PAUSE")
        else:
            self._apply(data)

    def _apply(self, data: bytes) -> None:
        unapplied, parser, stream = self._unapplied, self._parser, self._stream
        held = bool(unapplied)
        if held:
            unapplied += data
        commands = parser.feed(data)
        self.client.count_read(len(data), len(commands))
        if parser.error is not None:
            log.warning("Protocol error (Master using the inline protocol?) in the stream: %s", parser.error)
            self.disconnect("protocol error in the stream")
            return
        # Complete commands go into the journal byte for byte.
        read = unapplied if held else data
        complete = len(read) - parser.tail_bytes
        applied, epoch = 0, self._journal.epoch.numbers
        if complete:
            try:
                stream.apply(commands)
            except ReplayError as error:
                self._abandon_history(str(error), is_partial=isinstance(error, PartialTransactionError))
                return
            applied = complete - stream.held_bytes
            if stream.held_bytes and not read.startswith(_MULTI_HEADER, max(applied, 0)):
                self.disconnect("the stream is not made of RESP commands")
                return
            if applied:
                self._journal.append_raw(bytes(read[:applied]))
                self._replication.guard.update_written_offset()
        if held:
            del unapplied[:applied]
        elif applied < len(data):
            unapplied += data[applied:]
        if stream.emptied_slots:
            stream.save_wanted |= self._replication.persistence.may_have_saved(stream.emptied_slots)
            stream.emptied_slots = 0
        if stream.save_wanted:  # Before the ACK, which reports it.
            stream.save_wanted, append_only = False, self._replication.append_only
            self._replication.persistence.scheduled |= append_only.is_node_persistent and not append_only.is_on
        if stream.ack_wanted or (applied and self._context.state.is_synchronous):
            stream.ack_wanted, self._owed_offset = False, self._journal.offset
        if self._acknowledged_offset < self._owed_offset or self._config.appendonly:
            self.on_aof_progress()
        if self._shard and self._journal.epoch.numbers != epoch:
            self._shard.announce_copy()
        while stream.records and self._shard:
            self._shard.on_stream_record(stream.records.pop(0))
        stream.records.clear()

    def on_aof_progress(self) -> None:
        """Send an ACK that has waited for the disk, and read the stream only while the disk keeps up."""
        if self.state is LinkState.CONNECTED and self._connection is not None:
            durable = self._replication.append_only.durable_offset()
            if (is_reading := self._journal.offset - durable <= UNSYNCED_MAX_BYTES) != self._connection.reading:
                self._set_reading(is_reading)
            is_saving = self._replication.persistence.is_save_pending
            has_wait_ended = self._has_reported_wait and not (is_saving or self._is_volatile())
            if self._acknowledged_offset < min(durable, self._owed_offset) or has_wait_ended:
                self._send_ack(durable)

    def acknowledge(self) -> None:
        """Send REPLCONF ACK with the offset that is applied and, under `appendfsync always`, on disk."""
        self._owed_offset = self._journal.offset
        self._send_ack(self._replication.append_only.durable_offset())

    def _is_volatile(self) -> bool:
        """Return whether the primary must not count this replica, because its AOF is incomplete or failing."""
        append_only = self._replication.append_only
        if self._context.state.is_synchronous:
            return append_only.is_failing_to_sync
        return not self._shard and (append_only.error is not None or append_only.is_waiting)

    def _send_ack(self, offset: int) -> None:
        self._last_ack_ms, self._acknowledged_offset = self._clock.monotonic_ms, offset
        append_only = self._replication.append_only
        if is_volatile := self._is_volatile():
            more = [VOLATILE, b"1"]
        else:
            more = [b"FACK", b"%d" % synced] if (synced := append_only.synced_offset) >= 0 else []
        persistence = self._replication.persistence
        if not more and self._shard and (self._config.save or (persistence.saves and persistence.has_file)):
            more = [SAVING, b"%d" % persistence.is_save_pending]
            if persistence.saves != self._reported_saves:
                more += [NEW_SAVE, b"1"]
        self._has_reported_wait, self._reported_saves = is_volatile or more[:2] == [SAVING, b"1"], persistence.saves
        self._send([b"REPLCONF", b"ACK", b"%d" % offset, *more])

    # Disconnection and timers

    def on_fault(self) -> None:
        if self.streaming:
            self._abandon_history("internal error", is_partial=True)
        else:
            self._replication.identity.renew()  # A snapshot may have been adopted in part.
            self.disconnect("internal error")

    def _abandon_history(self, reason: str, *, is_partial: bool) -> None:
        """Disconnect after applying commands that have not reached the journal.

        A partial sync would repeat them, and the AOF and this node's own replicas lack them.
        `is_partial` means that the last command or transaction may have been applied in part.
        """
        self._journal.has_partial_transaction = is_partial
        self.disconnect(reason)
        self._replication.append_only.sync()
        self._replication.primary.disconnect_all("the replication stream failed")
        self._replication.record_origin(self._replication.identity.replid)
        self._replication.primary.close_backlog()
        self._replication.append_only.data_replaced()

    def disconnect(self, reason: str) -> None:
        """Close the connection and keep the data. `cron` reconnects."""
        was_up = self.state is LinkState.CONNECTED
        self.conflict = Conflict.DIVERGED if self._refusal is Conflict.DIVERGED else None
        self.close()
        if reason:
            log.warning("MASTER link: %s", reason)
        if was_up:
            self.down_since_ms = self._clock.monotonic_ms
        self._replication.link_changed()

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        if self.transfer is not None:
            log.warning("Internal error in RDB reading: the transfer ended after %d bytes", self.transfer.read_bytes)
            self.transfer.drop()
            self.transfer = None
        self._resume_ms = 0
        self.announced_incarnation = None
        self._replication.clients.pop(self.client.id, None)
        self.state = _TRANSITIONS.move(self.state, LinkState.DOWN)
        self._partial_line = b""
        self._handshake.cancel()
        self._unapplied.clear()
        self._postponed.clear()
        self._parser = RequestParser(STREAM_BULK_MAX_BYTES)
        self._stream.discard_open_transaction()

    def _resume_input(self) -> None:
        """Go on with what has had to wait for CLIENT PAUSE, or for the old data to be set aside."""
        if self._postponed and not self._is_paused():
            data = bytes(self._postponed)
            self._postponed.clear()
            self._apply(data)
        elif self._connection and self.transfer and self.transfer.rest is not None:
            self._connection.last_received_ms = self._clock.monotonic_ms
            self._replication.reactor.batch(partial(self._on_snapshot_data, b""))

    def cron(self) -> None:
        """Connect, time out, acknowledge and resume."""
        now_ms = self._clock.monotonic_ms
        try:
            self._resume_input()
        except Exception as error:
            self._replication.reactor.fault(self, error)
        connection = self._connection
        if connection is None:
            if now_ms >= self._next_try_ms:
                self.connect()
        elif self._resume_ms:
            connection.last_received_ms = now_ms
            if now_ms >= self._resume_ms:
                self._resume_ms = 0
                self._set_reading(True)
        else:
            connection.expire(self._config.repl_timeout * 1000)
            has_news = self._has_reported_wait or self._replication.persistence.saves != self._reported_saves
            if self.streaming and (has_news or now_ms - self._last_ack_ms >= ACK_INTERVAL_MS):
                self.acknowledge()
            elif self.state is LinkState.TRANSFER and now_ms - self._last_ack_ms >= ACK_INTERVAL_MS:
                self._last_ack_ms = now_ms
                connection.send(b"\n")


def _report_divergence(replication: Replication, reply: bytes, name: str) -> None:
    """Report a command that succeeded on the primary but failed here (Redis: afterErrorReply)."""
    log.critical(
        "== CRITICAL == This replica is sending an error to its master: '%s' after processing the command '%s'",
        user_data(reply[1:-2].decode(errors="replace")), name,
    )  # fmt: skip
    config = replication.context.config
    if config.propagation_error_behavior in ("panic", "panic-on-replicas") and config.replica_read_only:
        log.critical("This replica panicked sending an error to its master after processing the command '%s'", name)
        replication.hooks.stop(1)
        return
    if is_internal_error(reply):
        raise PartialTransactionError(f"the replicated command '{name}' failed with an internal error")
    if is_missing_dependency(reply):
        raise PartialTransactionError(f"the replicated command '{name}' needs a library that this node lacks")
    if replication.context.table.is_custom(name):  # It may have changed a value before it failed.
        raise PartialTransactionError(f"the replicated command '{name}' failed: load the primary's module version")
    # Otherwise this replica would count as a copy, and a failover to it would lose the write.
    raise ReplayError(f"the replicated command '{name}' failed, so a full sync is needed")
