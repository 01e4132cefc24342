"""One client's state between commands: selected database, protocol, transaction, parking, output.

Law: nothing here does I/O. The reactor's connection fills `out` into the socket; replication and loading
use a `Client` that has none.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ..keyspace.database import Database
from ..keyspace.watch import Watch
from ..resp.reply import NO_REPLY, QUEUED, RESP2, Resp2

if TYPE_CHECKING:
    from ..dispatch.command import Command
    from ..gateway.backend import Backend
    from ..gateway.frontend import Frontend
    from ..gateway.sentinel import Sentinel
    from ..pubsub.channels import PubSub, Topic
    from ..pubsub.tracking import Tracked
    from ..security.user import User
    from ..server import Server
    from .connection import Connection

GUARD_AUTH = 1
GUARD_MULTI = 2
GUARD_REPLY = 4
GUARD_ASKING = 8
GUARD_READONLY = 16
GUARD_PRIMARY = 32
GUARD_PARKED = 64
GUARD_CLOSING = 128
GUARD_NO_TOUCH = 256
GUARD_SCRIPT = 512
GUARD_IMPORT = 1024
GUARD_REPLICA = 2048
GUARD_PUBSUB = 4096
GUARD_TRACKING = 8192
GUARD_CACHING = 16384
GUARD_MONITOR = 32768
GUARD_RENAMED = 65536
GUARD_FORWARDING = 1 << 17
GUARD_SCOPED = 1 << 18
GUARD_PUSHED = GUARD_PUBSUB | GUARD_TRACKING
GUARD_TRUSTED = GUARD_PRIMARY | GUARD_IMPORT
"""Reasons why a client's commands take the slow path; `Client.guard` is 0 for an ordinary one.

GUARD_TRUSTED: the stream of our primary, or of a slot migration's source; it is neither redirected nor paused.
GUARD_SCRIPT: it stands for a running script's calls, which must not block.
GUARD_REPLICA: its connection carries the stream to a replica; it may ask for nothing that has a reply.
GUARD_MONITOR: it is sent every command that runs. Like a replica it may not use the keyspace.
GUARD_RENAMED: it has become another user, and dispatch hasn't seen that yet.
GUARD_PUBSUB: it has subscriptions. GUARD_TRACKING: CLIENT TRACKING is on; GUARD_CACHING: CLIENT CACHING said the
opposite of its rule for the next command.
GUARD_NO_TOUCH: its commands aren't noted as uses of the keys.
GUARD_FORWARDING: a gateway client is waiting for another node. Its socket is not read in the meantime.
GUARD_SCOPED: a gateway has restricted the current batch to certain slots, so keyless commands are routed too.
GUARD_PUSHED: it may get messages between the replies, and each has its place.
"""


class Transaction:
    """MULTI's queue: `commands` in order; `aborted` after a queueing error (EXECABORT).

    `has_write`: one of them writes; `may_write`: one of them may, as a script that doesn't say.
    """

    __slots__ = ("aborted", "commands", "has_write", "may_write", "size_bytes")

    def __init__(self) -> None:
        self.commands: list[tuple[Command, list[bytes]]] = []
        self.aborted = False
        self.size_bytes = 0
        """The total length of the queued arguments."""
        self.has_write = self.may_write = False

    def queue(self, command: Command, judged: Command, args: list[bytes]) -> bytes:
        """queue(command, command.judged(...), args) -> QUEUED. Once the transaction is aborted, nothing is kept."""
        if not self.aborted:
            self.commands.append((command, args))
            self.size_bytes += sum(map(len, args))
        self.has_write = self.has_write or judged.is_write
        self.may_write = self.may_write or judged.may_write
        return QUEUED


class Parked:
    """A blocking command waiting for keys (or for something else): what to run again, and until when.

    `deadline_ms` is Unix time in milliseconds or None; `on_timeout` gives the reply when it passes. At `again_ms`, if
    that isn't None, the command is run again though nothing has changed.
    """

    __slots__ = (
        "again_ms",
        "args",
        "command",
        "database",
        "deadline_ms",
        "keys",
        "kind",
        "on_timeout",
        "since_ns",
        "until_gone",
        "value_type",
    )

    def __init__(
        self,
        kind: str,
        command: Command,
        args: list[bytes],
        database: Database,
        keys: list[bytes],
        deadline_ms: int | None,
        on_timeout: Callable[[Client], bytes],
        since_ns: int,
        value_type: type | None = None,
        until_gone: bool = False,
    ) -> None:
        self.kind = kind
        self.command = command
        self.args = args
        self.database = database
        self.keys = keys
        self.deadline_ms = deadline_ms
        self.again_ms: int | None = None
        self.on_timeout = on_timeout
        self.since_ns = since_ns
        self.value_type = value_type
        """The class of values it waits for; None: of any."""
        self.until_gone = until_gone
        """Whether it is run again, too, when the key is gone or holds something else."""


class Client:
    """A session. `guard` is a bit set of GUARD_*; 0 means that commands may take the fast path."""

    __slots__ = (
        "authenticated",
        "backend",
        "close_reason",
        "cluster_aware",
        "command",
        "connection",
        "created_ns",
        "db",
        "flags",
        "frontend",
        "guard",
        "id",
        "last_command",
        "last_interaction_ms",
        "lib_name",
        "lib_version",
        "name",
        "no_evict",
        "out",
        "parked",
        "peer",
        "propagated",
        "pushed",
        "replica",
        "reply_mode",
        "resp",
        "running",
        "server",
        "silent",
        "subscriptions",
        "tracking",
        "transaction",
        "user",
        "waiting_offset",
        "watch",
    )

    def __init__(self, server: Server, identifier: int, connection: Connection | None = None) -> None:
        self.server = server
        self.id = identifier
        self.connection = connection
        self.db: Database = server.keyspace.databases[0]
        self.resp: Resp2 = RESP2
        self.out = bytearray()
        self.guard = 0
        self.flags: set[str] = set()
        """What CLIENT LIST shows beyond what other fields say: "primary", "replica", "no-touch", ..."""
        self.cluster_aware = False
        """Exempts the client from Sentinel emulation: it always gets cluster redirects and survives a demotion.

        Set by any CLUSTER subcommand, ASKING, READONLY and READWRITE. RESET does not clear it.
        """
        self.authenticated = True
        self.user = server.users.default
        self.name = b""
        self.lib_name = b""
        self.lib_version = b""
        self.no_evict = False
        self.created_ns = 0
        self.last_interaction_ms = server.clock.now_ms
        self.command: Command | None = None
        """The command that runs now."""
        self.last_command: Command | None = None
        self.running = False
        """True while one of this client's commands is executed; closing it then waits for the end."""
        self.transaction: Transaction | None = None
        self.watch: Watch | None = None
        self.parked: Parked | None = None
        self.peer = b""
        self.propagated: list[list[bytes]] | None = None
        """None: the command is propagated as it came; else the commands that stand for it (maybe none)."""
        self.silent = False
        """True: what `Dispatcher.call` runs for it isn't journalled (redis.set_repl)."""
        self.reply_mode = b"on"
        self.replica: object | None = None
        """The replication state of a replica's link, kept by replication/."""
        self.waiting_offset = 0
        """The journal offset after this client's last write, which WAIT waits for."""
        self.close_reason = ""
        self.subscriptions: dict[Topic, dict[bytes, None]] = {}
        """Kept by pubsub/, without empty ones."""
        self.tracking: Tracked | None = None
        """Kept by pubsub/; None while it doesn't track keys."""
        self.pushed: list[bytes] = []
        """Messages that wait until the command that runs has its reply."""
        self.frontend: Frontend | None = None
        """Set for a client of this node's gateway."""
        self.backend: Backend | None = None
        """Set for a gateway's connection to this node."""

    def push(self, message: bytes) -> None:
        """Send an out-of-band message: a published message, an invalidation or a MONITOR line."""
        if self.backend is not None:
            self.backend.push(message)
        elif self.frontend is not None:
            self.frontend.push(message)
        else:
            self.send_between_replies(message)

    def send_between_replies(self, message: bytes) -> None:
        """Queue a message, after the reply to the client's own command if one is running."""
        if self.running and self.guard & GUARD_PUSHED:
            self.pushed.append(message)
        elif self.connection is not None:
            self.connection.push(message)

    def answer(self, reply: bytes) -> bytes:
        """answer(reply) -> what of it joins the output now, which is all of it unless messages wait.

        They keep their places: those that wait for the socket come first, those that waited for the reply behind it.
        """
        connection = self.connection
        if connection is None or not (self.pushed or connection.messages):
            return reply
        pushed, self.pushed = self.pushed, []
        for data in (reply, *pushed):
            if data:
                connection.push(data)
        return NO_REPLY

    def stop_pushes(self, flag: int) -> None:
        """Clear GUARD_PUBSUB or GUARD_TRACKING, keeping unsent messages ahead of later replies."""
        self.guard &= ~flag
        if self.connection is not None:
            self.connection.merge_messages()

    @property
    def origin(self) -> Client:
        """The client that sent the request: inside a script, the script's caller."""
        running = self.server.scripting.running if self.guard & GUARD_SCRIPT else None
        return self if running is None or running.caller is None else running.caller

    @property
    def sentinel(self) -> Sentinel | None:
        """The Sentinel service if the client is connected to `sentinel-port`, otherwise None."""
        sentinel = self.server.sentinel
        if sentinel is None or self.connection is None:
            return None
        return sentinel if self.connection.dispatcher is sentinel else None

    @property
    def pubsub(self) -> PubSub:
        """The channel namespace that the client subscribes in. The Sentinel port has its own."""
        return (self.sentinel or self.server).pubsub

    @property
    def may_block(self) -> bool:
        """Whether a blocking command may park: not inside EXEC or a script, and not in a trusted stream."""
        return self.transaction is None and not self.guard & (GUARD_TRUSTED | GUARD_SCRIPT)

    def propagate_as(self, *commands: list[bytes]) -> None:
        """propagate_as([b"SREM", key, member], ...): these stand in the journal for the running command.

        Without arguments, nothing is propagated although `dirty` rose. The most used commands set `propagated`
        themselves: a call less on a hot path.
        """
        self.propagated = list(commands)

    def select(self, index: int) -> None:
        """select(index): later commands use that database. The caller checked the range."""
        self.db = self.server.keyspace.databases[index]

    def begin_transaction(self) -> None:
        """begin_transaction(): MULTI; commands are queued from now on."""
        self.transaction = Transaction()
        self.guard |= GUARD_MULTI

    def become(self, user: User) -> None:
        """become(user): its next command is admitted as that user's, also in the batch that is being run."""
        if user is not self.user:
            self.user = user
            self.guard |= GUARD_RENAMED

    def end_transaction(self) -> None:
        """end_transaction(): EXEC, DISCARD or RESET; watched keys are forgotten, too."""
        self.transaction = None
        self.guard &= ~GUARD_MULTI
        self.drop_watches()

    def set_watch(self, key: bytes) -> None:
        """set_watch(key): WATCH one key of the selected database."""
        if self.watch is None:
            self.watch = Watch()
        self.db.watch(key, self.watch)

    def drop_watches(self) -> None:
        """drop_watches(): UNWATCH; also after EXEC and DISCARD, and when the client goes."""
        if self.watch is not None:
            for database, key in self.watch.keys:
                database.unwatch(key, self.watch)
            self.watch = None
