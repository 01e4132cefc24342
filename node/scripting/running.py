"""Script execution: calls into the server, the busy state, and killing a script.

One script runs at a time, with the clock frozen. Its commands pass the same admission checks as a client's. After its
first write, only permissions and routing can reject later writes. All writes reach the journal as one transaction.

After `busy-reply-threshold`, other clients are served again and get BUSY errors. The cluster bus keeps running.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import hiredis
from pyredis_cluster.client.protocol.error_texts import SCRIPT_REJECTED

from ..execution.acl.user import User
from ..execution.admission import Admission
from ..execution.client import (
    CLIENT_ASKING,
    CLIENT_NO_WRITES,
    CLIENT_READONLY,
    CLIENT_SCRIPT,
    CLIENT_TRACKING,
    CLIENT_TRUSTED,
    Client,
)
from ..execution.command import CHECK_ANY, CHECK_DENYOOM, CHECK_KEYS, Command
from ..execution.context import NodeContext
from ..execution.dispatch.dispatcher import Dispatcher
from ..execution.dispatch.permits import find_permit, grant_permit
from ..execution.memory.eviction import LARGE_BYTES
from ..host.internal_errors import report
from ..host.system import HOST
from ..networking.outgoing import Outgoing
from ..networking.reactor import Handler, Reactor
from ..protocol.arguments.numbers import integer_or_none
from ..protocol.errors import DOWN, DOWN_READS_ONLY, CommandError, InternalError, NotIntegerError, RedirectError
from ..protocol.reply import RESP2, RESP3
from ..storage.keyspace.slots import key_slot
from ..version import REDIS_VERSION, REDIS_VERSION_NUMBER
from .engine import (
    ENCODED,
    FAILED,
    INTERRUPTED,
    OUT_OF_MEMORY,
    UNCHECKED_STRING_BYTES,
    CallResult,
    Engine,
    LuaFunction,
    format_number,
)
from .flags import ScriptFlags

log = logging.getLogger("pyredis")

LOG_LEVELS = (logging.DEBUG, logging.INFO, logging.INFO, logging.WARNING)
REPLICAS = 2
"""The bit of redis.set_repl that selects replicas."""

LONG_CALL_NS = 5_000_000
"""Check for interruption after a command that takes longer. Lua's hook counts any command as one instruction."""

_INHERITED_FLAGS = CLIENT_READONLY | CLIENT_ASKING | CLIENT_TRUSTED | CLIENT_TRACKING
COMPILE_TIMEOUT_NS = 5_000_000_000
_KILLED = b"ERR Script killed by user with %b..."
_SENT_BY_PRIMARY = CommandError(
    "The busy script was sent by a master instance in the context of replication and cannot be killed.", "UNKILLABLE"
)
_UNKILLABLE = CommandError(
    "Sorry the script already executed write commands against the dataset. You can either wait the script "
    "termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
    "UNKILLABLE",
)


class _Rejected(Exception):
    """A script may not run a command. The message is Redis's."""


class ScriptRunner:
    """Runs scripts on one engine, and serves as that engine's `Host`."""

    __slots__ = (
        "_client",
        "_context",
        "_dispatcher",
        "_engine",
        "_killed",
        "_load_ends_ns",
        "_must_replicate",
        "_on_busy",
        "_reactor",
        "_started_ns",
        "_started_us",
        "_wrote",
        "allows_oom",
        "args",
        "caller",
        "is_busy",
        "kill_command",
        "name",
    )

    def __init__(
        self,
        context: NodeContext,
        dispatcher: Dispatcher,
        reactor: Reactor,
        user: User,
        kill_command: str,
        on_busy: Callable[[], None],
        must_replicate: Callable[[], bool],
    ) -> None:
        """`on_busy` is called regularly during a busy script. While `must_replicate`, redis.set_repl fails."""
        self._reactor = reactor
        self._on_busy = on_busy
        self._must_replicate = must_replicate
        self._context = context
        self._dispatcher = dispatcher
        self._engine: Engine | None = None
        self.kill_command = kill_command
        self._client = Client(context, dispatcher, user)
        self._client.script = self
        self._client.flags = CLIENT_SCRIPT
        self.caller: Client | None = None
        """The client whose script is running, or None."""
        self.name = b""
        self.args: list[bytes] = []
        self.allows_oom = False
        """Whether the running script has the `allow-oom` flag."""
        self._wrote = False
        self._started_ns = self._started_us = 0
        self.is_busy = False
        self._killed = False
        self._load_ends_ns: int | None = None

    @property
    def engine(self) -> Engine:
        """The Lua interpreter, created on first use."""
        if self._engine is None:
            self._engine = Engine(self, self._context.config.lua_memory_max)
        return self._engine

    @property
    def memory_bytes(self) -> int:
        """The memory that the interpreter holds."""
        return self._engine.memory_bytes if self._engine is not None else 0

    def reset(self) -> None:
        """Discard the interpreter."""
        self._engine = None

    # -- Running

    def run(
        self,
        caller: Client,
        args: list[bytes],
        function: Any,
        name: bytes,
        flags: ScriptFlags | None,
        read_only: bool,
        is_eval: bool,
    ) -> bytes:
        """Run a script for an EVAL or FCALL request `args`, and return the encoded reply.

        `flags` is None if the script declares none. Each command that it calls is then checked individually.

        Raises:
            CommandError: If the script cannot start.
        """
        keys = number_of_keys(args, is_eval)
        client, journal = self._client, self._context.journal
        client.db, client.user, client.silent = caller.db, caller.user, False
        client.flags = CLIENT_SCRIPT | caller.flags & _INHERITED_FLAGS | (CLIENT_NO_WRITES if read_only else 0)
        client.only_slot, self.allows_oom = None, False
        if flags is not None:
            self._apply_flags(flags, args[3] if keys else None)
        client.tracking = caller.tracking
        self.caller, self.name, self.args = caller, name, args
        self._wrote = self.is_busy = self._killed = False
        self._started_ns, self._started_us = HOST.monotonic_ns(), 0
        journal.begin()
        try:
            reply = (self._engine or self.engine).run(function, is_eval, caller.resp.version, keys, args[3:])
            return reply if isinstance(reply, bytes) else self._error_reply(caller, *reply)
        finally:
            journal.commit()
            self.caller, client.resp, client.tracking = None, RESP2, None
            self.args, caller.propagated = [], []
            caller.commands_processed += client.commands_processed
            client.commands_processed = 0
            if self.is_busy:
                self._context.admission.remove(Admission.BUSY_SCRIPT)

    def _apply_flags(self, flags: ScriptFlags, first_key: bytes | None) -> None:
        client, names = self._client, flags.names
        if b"no-cluster" in names and client.config.cluster_enabled:
            raise CommandError("Can not run script on cluster, 'no-cluster' flag is set.")
        if b"no-writes" in names:
            client.flags |= CLIENT_NO_WRITES
        elif client.flags & CLIENT_NO_WRITES:
            raise CommandError("Can not execute a script with write flag using *_ro command.")
        if b"allow-cross-slot-keys" not in names and client.db.pinned_slot is None:
            client.only_slot = -1 if first_key is None else key_slot(first_key)
        self.allows_oom = b"allow-oom" in names

    def _error_reply(self, caller: Client, message: bytes, counted: bool, source: bytes, line: int) -> bytes:
        """Build and count the error reply of a failed script."""
        if source:
            message += b" script: %b, on %b:%d." % (self.name, source, line)
        message = message.replace(b"\r", b" ").replace(b"\n", b" ")
        # Returned rather than raised: the script may have written, and a raised error implies no effect.
        assert caller.command is not None
        caller.command.failed += 1
        if not counted:
            self._dispatcher.count_error(message.partition(b" ")[0].decode("utf-8", "surrogateescape"))
        return b"-%b\r\n" % message

    # -- The `Host` protocol

    def call(self, *args: bytes | float) -> CallResult:
        try:
            return self._run_command([value if isinstance(value, bytes) else format_number(value) for value in args])
        except Exception as error:
            return self._internal_error(error)

    @staticmethod
    def _internal_error(error: Exception) -> CallResult:
        """Log an unexpected exception, and return an error for the script."""
        report("a script's call of a command", error)
        return str(InternalError()).encode(), FAILED

    def call_packed(self, request: bytes) -> CallResult:
        return self._run_command(_parse_request(request))

    def _run_command(self, args: list[bytes]) -> CallResult:
        """Run a script's command. With a permit and short arguments, lua_call.c calls the dispatcher itself."""
        dispatcher = self._dispatcher
        if (permit := find_permit(self._client, args)) is not None and sum(map(len, args)) < LARGE_BYTES:
            command = permit.command
        else:
            try:
                command = self._admit(args)
            except _Rejected as rejection:
                dispatcher.count_error(CommandError.code)
                return b"ERR " + str(rejection).encode("utf-8", "surrogateescape"), FAILED
            except CommandError as error:
                dispatcher.count_error(error.code)
                error.__traceback__ = None  # A shared error object would accumulate every call's frames.
                return error.encode()[1:-2], FAILED
        if command.is_write:
            self._wrote = True
        spent_ns = command.nanoseconds
        reply = dispatcher.call(self._client, command, args)
        return (
            self._decode_reply(reply)
            if command.nanoseconds - spent_ns <= LONG_CALL_NS
            else self._after_slow_command(reply)
        )

    def _after_slow_command(self, reply: bytes) -> CallResult:
        """Let other clients run, and possibly kill the script, before returning a reply."""
        return self._decode_reply(reply) if self.interrupt() is None else (b"", INTERRUPTED)

    def _decode_reply(self, reply: bytes) -> CallResult:
        """Convert a RESP reply for Lua. Only strings, which may be large, and errors are decoded here."""
        if len(reply) > UNCHECKED_STRING_BYTES and not self.engine.has_memory_for(len(reply)):
            return b"", OUT_OF_MEMORY
        kind = reply[:1]
        if kind == b"$":
            return reply[reply.index(b"\n") + 1 : -2] if reply[1] != 45 else False  # 45 is the `-` of a null.
        if kind == b"-":
            return reply[1:-2], FAILED
        return (reply, ENCODED) if reply else False

    def _admit(self, args: list[bytes]) -> Command:
        """Return the command if the script may run it now. Raises _Rejected or CommandError otherwise."""
        try:
            command = self._context.table.resolve(args)
        except CommandError:
            raise _Rejected("Unknown Redis command called from script") from None
        try:
            self._check_admission(command, args)
        except _Rejected, CommandError:
            command.rejected += 1
            raise
        if "noscript" not in command.flags:  # DEBUG can allow these for a while.
            grant_permit(self._client, command, args[0])
        return command

    def _check_admission(self, command: Command, args: list[bytes]) -> None:
        dispatcher = self._dispatcher
        if not command.takes(len(args)):
            raise _Rejected("Wrong number of args calling Redis command from script")
        if "noscript" in command.flags and not self._context.state.allows_noscript:
            raise _Rejected("This Redis command is not allowed from script")
        rejection: CommandError | None
        if self._client.flags & CLIENT_NO_WRITES and command.may_write:
            if (rejection := dispatcher.check_permissions(self._client, command, args)) is None:
                raise _Rejected("Write commands are not allowed from read-only scripts.")
        elif not self._wrote or not command.is_write:
            rejection = dispatcher.check_admission(self._client, command, args)
        else:
            rejection = dispatcher.check_permissions(self._client, command, args)
            if rejection is None and dispatcher.router is not None:
                rejection = dispatcher.router.redirect(self._client, command, args)
        if isinstance(rejection, RedirectError):
            raise _Rejected(_redirect_message(rejection))
        if rejection is not None and rejection.code == "MASTERDOWN":
            raise _Rejected("Can not execute the command on a stale replica")
        if rejection is not None:
            if rejection.code == "NOPERM":
                raise _Rejected(f"ACL failure in script: {rejection.message}")
            raise rejection
        if dispatcher.router is not None and command.check_mask & CHECK_KEYS:
            self._check_slots(command, args)
        if command.check_mask & CHECK_DENYOOM:
            dispatcher.admit_growth(self._client, sum(map(len, args)), 0)

    def _check_slots(self, command: Command, args: list[bytes]) -> None:
        """Restrict a script that declares flags to one slot, unless it has `allow-cross-slot-keys`."""
        client = self._client
        if client.only_slot is None:
            return
        for position in command.key_positions(args):
            slot = key_slot(args[position])
            if client.only_slot < 0:
                client.only_slot = slot
            elif client.only_slot != slot:
                raise _Rejected(f"{SCRIPT_REJECTED} access keys that do not hash to the same slot")

    def admit_reply(self, size_bytes: int) -> bool:
        assert self.caller is not None
        connection = self.caller.connection
        return connection is None or self.caller.dispatcher.output_limits.check(connection, size_bytes)

    def setresp(self, version: int) -> None:
        self._client.resp = RESP3 if version == 3 else RESP2

    def set_repl(self, flags: int) -> bool:
        is_silent = not int(flags) & REPLICAS
        if is_silent and self._must_replicate():
            return False  # Without the hidden write they could fail on replay, which stops replicas and AOF loads.
        self._client.silent = is_silent
        return True

    def acl_check_cmd(self, request: bytes) -> bool | None:
        args = _parse_request(request)
        try:
            command = self._context.table.resolve(args)
        except CommandError:
            return None
        if not command.takes(len(args)):
            return None
        return self._client.user.denial(command, args, self._client.db.index) is None

    def log(self, level: int, message: bytes) -> None:
        log.log(LOG_LEVELS[int(level)], "%s", message.decode("utf-8", "backslashreplace"))

    def version(self) -> bytes:
        return REDIS_VERSION.encode()

    def version_number(self) -> int:
        return REDIS_VERSION_NUMBER

    # -- Interruption

    @property
    def started_us(self) -> int:
        """The Unix time in microseconds at which the script started. TIME returns this inside the script."""
        if not self._started_us:
            real_us = self._context.clock.uncached_unix_us() - (HOST.monotonic_ns() - self._started_ns) // 1000
            self._started_us = self._context.clock.to_data_us(real_us)
        return self._started_us

    @property
    def duration_ms(self) -> int:
        """How long the script has been running."""
        return (HOST.monotonic_ns() - self._started_ns) // 1_000_000

    def interrupt(self) -> bytes | None:
        now_ns = HOST.monotonic_ns()
        if self.caller is None:
            late = self._load_ends_ns is not None and now_ns > self._load_ends_ns
            return b"ERR FUNCTION LOAD timeout" if late else None
        threshold_ms = self._context.config.busy_reply_threshold
        if not self.is_busy and (not threshold_ms or self.duration_ms < threshold_ms):
            return None
        if not self.is_busy:
            self._enter_busy_state()
        self._reactor.serve_others(self._must_wait)
        self._on_busy()
        if self._context.state.is_stopping:
            self._context.journal.discard()
            return b"ERR Script aborted because the server is shutting down"
        return _KILLED % self.kill_command.encode() if self._killed else None

    def _must_wait(self, handler: Handler | None) -> bool:
        """Return whether a handler must not run while the script is busy.

        That applies to the script's own client and to links that carry data. A replication stream would change data
        under the script, and a slot migration would read writes that are not in the journal yet.
        """
        assert self.caller is not None
        return handler is self.caller.connection or (isinstance(handler, Outgoing) and handler.carries_data)

    def _enter_busy_state(self) -> None:
        log.warning(
            "Slow script detected: still in execution after %d milliseconds. You can try killing the script using the "
            "%s command. Script name is: %s.",
            self.duration_ms,
            self.kill_command,
            self.name.decode("utf-8", "backslashreplace"),
        )
        busy = self.busy_error

        def reject(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
            # Unlike in Redis, SELECT is allowed, so that a client configured with a database can connect and kill.
            is_allowed = client is self._client or "allow_busy" in command.flags or command.name == "select"
            return None if is_allowed else busy

        self._context.admission.add(Admission.BUSY_SCRIPT, CHECK_ANY, reject)
        # Earlier commands' replies reach the commit barrier first. It lets the replies after them pass.
        try:
            self._reactor.serve_others(lambda handler: True)
        finally:
            self.is_busy = True  # Otherwise the admission check would outlive the script.

    @property
    def busy_error(self) -> CommandError:
        """The error that other clients get while the script is busy."""
        return CommandError(
            f"Redis is busy running a script. You can only call {self.kill_command} or SHUTDOWN NOSAVE.", "BUSY"
        )

    def check_killable(self) -> None:
        """Raise CommandError if the script has written or was sent by this node's primary."""
        assert self.caller is not None
        if self.caller.flags & CLIENT_TRUSTED:
            raise _SENT_BY_PRIMARY
        if self._wrote:
            raise _UNKILLABLE

    def kill(self) -> None:
        """End the script at its next interruption check."""
        self._killed = True

    # -- Loading

    def compile(self, source: bytes, name: bytes, *, is_library: bool = False) -> LuaFunction:
        """Call `Engine.compile` within COMPILE_TIMEOUT_NS, since no client can kill a script that has not started."""
        with self.time_limit(COMPILE_TIMEOUT_NS):
            return self.engine.compile(source, name, is_library=is_library)

    @contextmanager
    def time_limit(self, timeout_ns: int) -> Iterator[None]:
        """Interrupt the compiler or the library that runs inside this context after `timeout_ns`."""
        self._load_ends_ns = HOST.monotonic_ns() + timeout_ns
        try:
            yield
        finally:
            self._load_ends_ns = None


def _parse_request(request: bytes) -> list[bytes]:
    reader = hiredis.Reader()
    reader.feed(request)
    found: list[bytes] = reader.gets()
    return found


def number_of_keys(args: list[bytes], is_eval: bool) -> int:
    """Parse the numkeys of EVAL or FCALL."""
    if (keys := integer_or_none(args[2])) is None:
        raise NotIntegerError(None if is_eval else "Bad number of keys provided")
    if keys > len(args) - 3:
        raise CommandError("Number of keys can't be greater than number of args")
    if keys < 0:
        raise CommandError("Number of keys can't be negative")
    return keys


def _redirect_message(redirect: RedirectError) -> str:
    """Translate a redirect into a script error (Redis: scriptVerifyClusterState)."""
    if redirect is DOWN_READS_ONLY:
        return f"{SCRIPT_REJECTED} execute a write command while the cluster is down and readonly"
    if redirect is DOWN:
        return f"{SCRIPT_REJECTED} execute a command while the cluster is down"
    return f"{SCRIPT_REJECTED} access a non local key in a cluster node"
