"""A client's state between commands: database, protocol, transaction, blocking and output.

This module does no I/O. Replication and AOF loading use a `Client` without a connection.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..protocol.reply import LARGE_REPLY_BYTES, NO_REPLY, QUEUED, RESP2, Resp2
from ..storage.keyspace.database import Database
from ..storage.keyspace.watch import Watch

if TYPE_CHECKING:
    from .command import Command
    from .connection import Connection
    from .context import NodeContext
    from .interfaces import (
        Executor,
        GatewayBackend,
        GatewayFrontend,
        Principal,
        Proof,
        ReplicaFeed,
        RunningScript,
        TrackingTable,
    )

CLIENT_AUTH = 1
CLIENT_MULTI = 2
CLIENT_REPLY = 4
CLIENT_ASKING = 8
CLIENT_READONLY = 16
CLIENT_PRIMARY = 32
CLIENT_BLOCKED = 64
CLIENT_CLOSING = 128
CLIENT_NO_TOUCH = 256
CLIENT_SCRIPT = 512
CLIENT_MIGRATION = 1024
CLIENT_REPLICA = 2048
CLIENT_PUBSUB = 4096
CLIENT_TRACKING = 8192
CLIENT_CACHING = 16384
CLIENT_MONITOR = 32768
CLIENT_NO_WRITES = 65536
CLIENT_FORWARDING = 1 << 17
CLIENT_SCOPED = 1 << 18
CLIENT_JOINING = 1 << 19
CLIENT_NO_LISTENERS = 1 << 20
CLIENT_RECEIVES_PUSHES = CLIENT_PUBSUB | CLIENT_TRACKING | CLIENT_MONITOR
CLIENT_TRUSTED = CLIENT_PRIMARY | CLIENT_MIGRATION
"""The bits of `Client.flags`, which must stay below `permits.DATABASE_SHIFT`.

CLIENT_AUTH: Has not authenticated yet.
CLIENT_REPLY: CLIENT REPLY OFF or SKIP is in effect.
CLIENT_MIGRATION: Carries the commands of an incoming slot migration.
CLIENT_TRUSTED: A stream from our primary or a migration source. It is never redirected or paused.
CLIENT_SCRIPT: Makes the calls of a running script or module, which must not block.
CLIENT_REPLICA: Receives the replication stream, and therefore no replies.
CLIENT_JOINING: A cluster replica in its handshake. Its replies must not wait for a commit, which may need it.
CLIENT_MONITOR: Receives all commands. Like a replica, it may not use the keyspace.
CLIENT_NO_WRITES: Makes the calls of a read-only script.
CLIENT_CACHING: CLIENT CACHING applies to its next command.
CLIENT_NO_TOUCH: Its commands do not update LRU or LFU metadata.
CLIENT_NO_LISTENERS: Its commands do not trigger the keyspace listeners of modules.
CLIENT_FORWARDING: Is waiting for another node, in a gateway or a fan-out. Its socket is not read meanwhile.
CLIENT_SCOPED: A gateway has restricted the current batch to certain slots, so keyless commands are routed too.
CLIENT_RECEIVES_PUSHES: May get messages between its replies, which must stay in order.
"""


class Transaction:
    """The commands queued by MULTI.

    `Client.db` follows a queued SELECT at once, so that the commands after it are checked in the right database.

    Attributes:
        first_database: The database that was selected at MULTI, to which EXEC and DISCARD return.
        selections: The database that each valid SELECT switches to, by its position in `commands`.
        aborted: Whether a command was rejected, so that EXEC will fail.
        input_bytes: What the C extension has read since MULTI. It checks no limit while that is little.
        exceeds_output_limit: Whether the client must be disconnected, once EXEC has run all the commands.
    """

    __slots__ = (
        "_measured",
        "aborted",
        "commands",
        "exceeds_output_limit",
        "first_database",
        "input_bytes",
        "selections",
    )

    def __init__(self, database: Database) -> None:
        self.first_database = database
        self.selections: dict[int, Database] = {}
        self.commands: list[tuple[Command, list[bytes]]] = []
        self.aborted = self.exceeds_output_limit = False
        self.input_bytes = 0
        self._measured = (0, 0)

    @property
    def size_bytes(self) -> int:
        """The total length of the queued arguments. Each is measured only once."""
        count, size_bytes = self._measured
        for _, args in self.commands[count:]:
            size_bytes += sum(map(len, args))
        self._measured = len(self.commands), size_bytes
        return size_bytes


@dataclass(slots=True, eq=False)
class BlockedState:
    """The state of a blocked client. See `Blocking.block` for the attributes. Times are Unix milliseconds."""

    kind: str
    command: Command
    args: list[bytes]
    database: Database
    keys: list[bytes]
    deadline_ms: int | None
    on_timeout: Callable[[Client], bytes]
    value_type: type | None = None
    wakes_on_delete: bool = False
    timer: tuple[int, int, Client] | None = None
    """The entry in `Blocking`'s timers, for the deadline or an earlier retry."""
    cancel: Callable[[], None] | None = None
    """Ends the task of a deferred command."""


class TrackingState:
    """One client's CLIENT TRACKING options."""

    __slots__ = ("as_tuple", "client", "is_broadcast", "no_loop", "opt_in", "opt_out", "prefixes",
                 "redirect_broken", "redirect_id", "table")  # fmt: skip

    def __init__(self, client: Client, table: TrackingTable) -> None:
        self.client = client
        self.table = table
        self.redirect_id = 0
        """The ID of the client that receives the invalidations, or 0 for this client."""
        self.redirect_broken = False
        self.is_broadcast = self.opt_in = self.opt_out = self.no_loop = False
        self.prefixes: dict[bytes, None] = {}
        self.as_tuple: tuple[TrackingState, ...] = ()
        """A tuple shared by all keys that only this client tracks. As a reference cycle, it is set only meanwhile."""

    @property
    def caching(self) -> bool:
        """Whether CLIENT CACHING overrides the OPTIN or OPTOUT default for the current command."""
        return bool(self.client.flags & CLIENT_CACHING)

    @property
    def flags(self) -> list[bytes]:
        """The flags for CLIENT TRACKINGINFO."""
        marks = (
            (b"on", True),
            (b"bcast", self.is_broadcast),
            (b"optin", self.opt_in),
            (b"caching-yes", self.opt_in and self.caching),
            (b"optout", self.opt_out),
            (b"caching-no", self.opt_out and self.caching),
            (b"noloop", self.no_loop),
            (b"broken_redirect", self.redirect_broken),
        )
        return [mark for mark, holds in marks if holds]


class Client:
    """A client session."""

    __slots__ = (
        "authenticated",
        "backend",
        "blocked",
        "blocking",
        "called_from",
        "clock",
        "close_reason",
        "command",
        "commands_processed",
        "config",
        "connection",
        "context",
        "created_ns",
        "db",
        "dispatcher",
        "feed",
        "flags",
        "frontend",
        "id",
        "is_stranger",
        "last_command",
        "last_interaction_ms",
        "lib_name",
        "lib_version",
        "login",
        "module_calls",
        "name",
        "net_input_bytes",
        "net_output_bytes",
        "no_evict",
        "only_slot",
        "out",
        "peer",
        "pipelined_commands",
        "pipelines",
        "propagated",
        "pushed",
        "reads_processed",
        "reply_mode",
        "resp",
        "revealed_offset",
        "running",
        "script",
        "silent",
        "subscriptions",
        "tracking",
        "transaction",
        "user",
        "waiting_offset",
        "watch",
    )

    def __init__(self, context: NodeContext, dispatcher: Executor, user: Principal, identifier: int = 0) -> None:
        self.context = context
        self.dispatcher = dispatcher
        self.config = context.config
        self.clock = context.clock
        self.blocking = dispatcher.blocking
        self.id = identifier
        self.connection: Connection | None = None
        self.db: Database = context.keyspace.databases[0]
        self.resp: Resp2 = RESP2
        self.out = bytearray()
        self.flags = 0
        self.authenticated = True
        self.login: Proof | None = None
        """None for a client that has not logged in, and for the node's internal clients."""
        self.is_stranger = False
        """Whether the client has never logged in, which limits its buffers. RESET does not make it a stranger again."""
        self.user = user
        self.name = b""
        self.lib_name = b""
        self.lib_version = b""
        self.no_evict = False
        self.created_ns = 0
        self.last_interaction_ms = context.clock.monotonic_ms
        self.command: Command | None = None
        """The running command."""
        self.last_command: Command | None = None
        self.running = False
        """Whether one of the client's commands is running. Closing the client then waits for it to end."""
        self.transaction: Transaction | None = None
        self.watch: Watch | None = None
        self.blocked: BlockedState | None = None
        self.peer = b""
        """The address that CLIENT LIST shows. For a gateway's connection, it is that of the gateway's client."""
        self.propagated: list[list[bytes]] | None = None
        """The commands to journal in place of the running one, or None to journal it unchanged."""
        self.silent = False
        """Whether `Dispatcher.call` skips the journal, as in a replay or after redis.set_repl."""
        self.reply_mode = b"on"
        self.feed: ReplicaFeed | None = None
        """Set for a replica, from the start of its handshake."""
        self.waiting_offset = 0
        """The journal offset after the client's last write, which WAIT waits for."""
        self.revealed_offset = 0
        """The offset of the latest write of another client that the pending output may reveal."""
        self.close_reason = ""
        self.subscriptions: dict[bytes, dict[bytes, None]] = {}
        """The subscribed names by `Topic.word`. Kinds without any are left out."""
        self.tracking: TrackingState | None = None
        """The tracking options, or None if tracking is off."""
        self.pushed: list[bytes] = []
        """Messages that wait for the reply to the running command."""
        self.frontend: GatewayFrontend | None = None
        """Set for a client of this node's gateway."""
        self.backend: GatewayBackend | None = None
        """Set for a gateway's connection to this node."""
        self.script: RunningScript | None = None
        self.called_from: tuple[Client, list[bytes]] | None = None
        """For a call that a module makes: the client that is running the module's command, and its request."""
        self.only_slot: int | None = None
        """The slot to which a script is confined, or -1 until it uses a key. None if it may use any."""
        self.module_calls = 0
        """The number of module commands started, which identifies the running one."""
        self.net_input_bytes = self.net_output_bytes = self.reads_processed = 0
        self.commands_processed = 0
        """The number of finished commands, including those in transactions and scripts."""
        self.pipelines = self.pipelined_commands = 0
        """The number of reads that completed a request, and the number of those requests."""

    def count_read(self, size_bytes: int, requests: int) -> None:
        """Count a read from the socket and the requests that it completed."""
        self.net_input_bytes += size_bytes
        self.reads_processed += 1
        if requests:
            self.pipelines += 1
            self.pipelined_commands += requests

    def await_all_writes(self) -> None:
        """Keep the pending output back until every write so far is committed, because it may reveal any of them."""
        self.revealed_offset = sys.maxsize

    def push(self, message: bytes) -> None:
        """Send an out-of-band message: a published message, an invalidation or a MONITOR line."""
        self.await_all_writes()
        if self.backend is not None:
            self.backend.push(message)
        elif self.frontend is not None:
            self.frontend.push(message)
        else:
            self.send_between_replies(message)

    def send_between_replies(self, message: bytes) -> None:
        """Queue a message, after the reply to the client's own command if one is running."""
        if self.running and self.flags & CLIENT_RECEIVES_PUSHES:
            self.pushed.append(message)
        elif self.connection is not None:
            self.connection.push(message)

    def answer(self, reply: bytes) -> bytes:
        """Return the part of a reply to append to the output now.

        If messages are waiting, the reply is queued in its place among them instead.
        """
        connection = self.connection
        if connection is None or not (self.pushed or connection.messages):
            return reply
        pushed, self.pushed = self.pushed, []
        for data in (reply, *pushed):
            if data:
                connection.push(data)
        return NO_REPLY

    def resume(self, first: list[list[bytes]] | None = None) -> None:
        """Continue after being blocked: run `first`, then the commands that have arrived meanwhile."""
        if self.connection is not None:
            self.connection.resume(first)

    def stop_pushes(self, flag: int) -> None:
        """Clear a flag of CLIENT_RECEIVES_PUSHES, keeping unsent messages ahead of later replies."""
        self.flags &= ~flag
        if self.connection is not None:
            self.connection.merge_messages()

    @property
    def enclosing_call(self) -> tuple[Client, list[bytes]] | None:
        """Inside a script or a module's command, the client that is running it and its request."""
        script = self.script
        return self.called_from if script is None or script.caller is None else (script.caller, script.args)

    @property
    def origin(self) -> Client:
        """The client that sent the request: inside a script or a module's command, the outermost caller."""
        call = self.enclosing_call
        return self if call is None else call[0].origin

    @property
    def may_block(self) -> bool:
        """Whether a command may block: not in EXEC, a script or a replicated stream."""
        return self.transaction is None and not self.flags & (CLIENT_TRUSTED | CLIENT_SCRIPT)

    def admit_reply(self, size_bytes: int) -> None:
        """Raise `CommandError` if a reply of this size is too large.

        The encoders do this for reads. A write whose reply can repeat stored data calls it before changing anything.
        """
        if size_bytes >= LARGE_REPLY_BYTES:
            self.dispatcher.output_limits.admit_reply(self, size_bytes)

    def propagate_as(self, *commands: list[bytes]) -> None:
        """Journal `commands` in place of the running command, or nothing if there are none.

        The most frequent commands assign `propagated` directly, to save this call.
        """
        self.propagated = list(commands)

    def select(self, index: int) -> None:
        """Switch to a database. The caller must have checked the index."""
        self.db = self.context.keyspace.databases[index]

    def begin_transaction(self) -> None:
        self.transaction = Transaction(self.db)
        self.flags |= CLIENT_MULTI

    def queue(self, command: Command, args: list[bytes]) -> bytes:
        """Add a command to the transaction, unless that is aborted, and return the reply."""
        transaction, self.last_command = self.transaction, command
        if transaction is not None and not transaction.aborted:
            transaction.commands.append((command, args))
        return QUEUED

    def queued_commands(self) -> list[tuple[Command, list[bytes]]]:
        """Return the commands of the transaction, if any, with their effective flags."""
        commands = () if self.transaction is None else self.transaction.commands
        return [(command.with_effective_flags(self, args), args) for command, args in commands]

    def switch_user(self, user: Principal) -> None:
        """Switch users, with effect from the next command of the current batch."""
        if user is not self.user:
            if self.tracking is not None:
                self.prepare_tracking_for(user)
            self.user = user
            self.flags &= ~CLIENT_NO_LISTENERS

    def prepare_tracking_for(self, rules: Principal) -> None:
        """Update the client's cache before its permissions become those of `rules`."""
        if self.tracking is not None:
            table = self.tracking.table
            table.send_broadcasts()  # The new permissions could hide some of them.
            if self.tracking is not None and not rules.includes(self.user):
                table.restart(self)

    def end_transaction(self) -> None:
        """Discard the transaction and all watched keys."""
        if self.transaction is not None and self.transaction.selections:
            self.db = self.transaction.first_database
        self.transaction = None
        self.flags &= ~CLIENT_MULTI
        if self.watch is not None:
            self.drop_watches()

    def set_watch(self, key: bytes) -> None:
        """Watch a key in the selected database."""
        if self.watch is None:
            self.watch = Watch()
        self.db.watch(key, self.watch)

    def drop_watches(self) -> None:
        if self.watch is not None:
            for database, key in self.watch.keys:
                database.unwatch(key, self.watch)
            self.watch = None
