"""A script at work: its calls into the server, what the rest of the server sees of it, and how it is ended.

Laws: one script runs at a time. Its calls pass the same admission as a client's; once it has written, no state of the
server stops it half way. Its effects reach the journal as one. The clock stands still for it. After
`busy-reply-threshold` other clients are answered again, with BUSY; the cluster bus is served all the time.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from time import perf_counter_ns
from typing import TYPE_CHECKING, Any

import hiredis
from pyredis_cluster.gossip.model.slots import key_slot

from ..arguments.numbers import parse_integer
from ..dispatch.command import CHECK_ANY, CHECK_DENYOOM, CHECK_KEYS, Command
from ..dispatch.dispatcher import may_use_key
from ..errors import CommandError, RedirectError
from ..memory.eviction import LARGE_BYTES
from ..native.binding import overridden_in_c
from ..networking.client import (
    CLIENT_ASKING,
    CLIENT_READONLY,
    CLIENT_SCRIPT,
    CLIENT_TRACKING,
    CLIENT_TRUSTED,
    Client,
)
from ..networking.outgoing import Outgoing
from ..networking.reactor import Handler
from ..process.internal_errors import report
from ..resp.reply import RESP2, RESP3
from ..version import REDIS_VERSION, REDIS_VERSION_NUMBER
from .engine import (
    ENCODED,
    FAILED,
    INTERRUPTED,
    NO_ROOM,
    TEXT_UNCHECKED_BYTES,
    Answer,
    Engine,
    ScriptError,
    number_text,
)
from .flags import ScriptFlags

if TYPE_CHECKING:
    from ..server import Server

log = logging.getLogger("pyredis")

LOG_LEVELS = (logging.DEBUG, logging.INFO, logging.INFO, logging.WARNING)
REPLICAS = 2
"""The bit of redis.set_repl for replicas."""

LONG_CALL_NS = 5_000_000
"""After a command that took longer others have their turn: to Lua it was one instruction."""

_INHERITED = CLIENT_READONLY | CLIENT_ASKING | CLIENT_TRUSTED | CLIENT_TRACKING
LOAD_TIMEOUT_NS = 500_000_000
_BUSY_RANK = 80
_KILLED = b"ERR Error running script: Script killed by user with %b."
_PRIMARYS = CommandError(
    "The busy script was sent by a master instance in the context of replication and cannot be killed.", "UNKILLABLE"
)
_UNKILLABLE = CommandError(
    "Sorry the script already executed write commands against the dataset. You can either wait the script "
    "termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
    "UNKILLABLE",
)


class _Refused(Exception):
    """The script may not call this; the text is Redis's."""


class Runner:
    """The host of one engine. `engine` is made when the first script comes."""

    __slots__ = (
        "_busy",
        "_client",
        "_dispatcher",
        "_engine",
        "_keeps_slot",
        "_killed",
        "_load_ends_ns",
        "_no_flags",
        "_plain",
        "_read_only",
        "_server",
        "_slot",
        "_started_ns",
        "_started_us",
        "_wrote",
        "allows_oom",
        "args",
        "caller",
        "kill_command",
        "name",
    )

    def __init__(self, server: Server, kill_command: str) -> None:
        self._server = server
        self._dispatcher = server.dispatcher
        self._engine: Engine | None = None
        self.kill_command = kill_command
        self._client = Client(server, 0)
        self._client.flags = CLIENT_SCRIPT
        self.caller: Client | None = None
        """Whose script runs now; None: no script does."""
        self.name = b""
        self.args: list[bytes] = []
        self.allows_oom = False
        """Whether the running script has the `allow-oom` flag."""
        self._read_only = False
        self._plain = False
        """Whether it may write: then ordinary commands need no second look."""
        self._wrote = False
        self._started_ns = self._started_us = 0
        self._busy = False
        self._killed = False
        self._no_flags = ScriptFlags(0)
        """The only one of its kind: the compiled data plane compares with it."""
        self._keeps_slot = False
        self._slot: int | None = None
        """The slot that it keeps to, once it has used one."""
        self._load_ends_ns: int | None = None

    @property
    def engine(self) -> Engine:
        """engine -> the Lua interpreter."""
        if self._engine is None:
            self._engine = Engine(self, self._server.config.lua_memory_max)
        return self._engine

    @property
    def memory_bytes(self) -> int:
        """memory_bytes -> what the interpreter holds."""
        return self._engine.memory_bytes if self._engine is not None else 0

    def reset(self) -> None:
        """reset(): the next script gets a new interpreter."""
        self._engine = None

    # -- running

    @overridden_in_c("runner_run")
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
        """run(caller, [b"EVAL", ..., b"1", key, argument], function, sha1, flags, ...) -> the encoded reply.

        `flags` None: the script declares none, and is judged by what it calls. Raises CommandError.
        """
        keys = _number_of_keys(args, is_eval)
        if flags is not None:
            self._check_flags(flags, read_only)
        client, journal, keyspace = self._client, self._server.journal, self._server.keyspace
        client.db, client.user, client.silent = caller.db, caller.user, False
        client.flags = CLIENT_SCRIPT | caller.flags & _INHERITED
        client.tracking = caller.tracking
        self.caller, self.name, self.args = caller, name, args
        self._read_only = read_only or (flags is not None and ScriptFlags.NO_WRITES in flags)
        self._plain = not self._read_only
        self.allows_oom = flags is not None and ScriptFlags.ALLOW_OOM in flags
        self._wrote = self._busy = self._killed = False
        self._started_ns, self._started_us = perf_counter_ns(), 0
        may_cross = flags is None or ScriptFlags.ALLOW_CROSS_SLOT_KEYS in flags or client.db.pinned_slot is not None
        self._keeps_slot = not may_cross
        self._slot = key_slot(args[3]) if keys and self._keeps_slot else None
        dirty = keyspace.dirty
        journal.begin()
        try:
            return self.engine.run(function, args[3:], keys, caller.resp.version, is_eval=is_eval)
        except ScriptError as error:
            return self._failed(caller, error.text, error.counted, error.source, error.line)
        finally:
            journal.commit()
            self.caller, client.resp, client.tracking = None, RESP2, None
            self.allows_oom = False
            if self._busy:
                self._idle_again()
            if keyspace.dirty != dirty:
                caller.propagated = []

    def _check_flags(self, flags: ScriptFlags, read_only: bool) -> None:
        if ScriptFlags.NO_CLUSTER in flags and self._server.config.cluster_enabled:
            raise CommandError("Can not run script on cluster, 'no-cluster' flag is set.")
        if read_only and ScriptFlags.NO_WRITES not in flags:
            raise CommandError("Can not execute a script with write flag using *_ro command.")

    def _failed(self, caller: Client, text: bytes, counted: bool, source: bytes, line: int) -> bytes:
        """The reply to a script that ended with a ScriptError of these parts."""
        if source:
            text += b" script: %b, on %b:%d." % (self.name, source, line)
        text = text.replace(b"\r", b" ").replace(b"\n", b" ")
        # Not raised: the script may have written, and a raised error stands for no effect at all.
        if not counted:
            assert caller.command is not None
            caller.command.failed += 1
            self._dispatcher.count_error(text.partition(b" ")[0].decode("utf-8", "surrogateescape"))
        return b"-%b\r\n" % text

    # -- calls: the engine's `Host`

    def call(self, *args: bytes | float) -> Answer:
        try:
            arguments = [value if isinstance(value, bytes) else number_text(value) for value in args]
        except TypeError:
            return b"ERR Lua redis lib command arguments must be strings or integers", FAILED
        try:
            return self._answer(arguments)
        except Exception as error:
            return self._broken(error)

    @staticmethod
    def _broken(error: Exception) -> Answer:
        """What Lua gets after a bug of ours."""
        report("a script's call of a command", error)
        return b"ERR internal error, see the server's log", FAILED

    def call_packed(self, request: bytes) -> Answer:
        return self._answer(_unpacked(request))

    def _answer(self, args: list[bytes]) -> Answer:
        dispatcher = self._dispatcher
        commands, reads, writes = self._client.user.fast_path_rules(self._client.db.index)
        command = commands.get(args[0])
        served = self._client.db.served
        if (
            command is None
            or command.subcommands
            or not command.args_min <= len(args) <= command.args_max
            or command.check_mask & dispatcher.check_mask
            or not (command.scriptable and self._plain)
            or (command.check_mask & CHECK_DENYOOM and sum(map(len, args)) >= LARGE_BYTES)
            or (
                served is not None
                and command.check_mask & CHECK_KEYS
                and not (command.single_key and self._is_served(key_slot(args[command.single_key]), served))
            )
            or (
                writes is not None and command.check_mask & CHECK_KEYS and not may_use_key(command, args, reads, writes)
            )
        ):
            try:
                command = self._admitted(args)
            except _Refused as rejection:
                dispatcher.count_error(CommandError.code)
                return b"ERR " + str(rejection).encode("utf-8", "surrogateescape"), FAILED
            except CommandError as error:
                dispatcher.count_error(error.code)
                error.__traceback__ = None  # a constant would gather the frames of all calls, with their arguments
                return error.encode()[1:-2], FAILED
        if command.is_write:
            self._wrote = True
        spent_ns = command.nanoseconds
        reply = dispatcher.call(self._client, command, args)
        return self._decoded(reply) if command.nanoseconds - spent_ns <= LONG_CALL_NS else self._overdue(reply)

    def _is_served(self, slot: int, served: bytearray) -> bool:
        """Whether the script may use the slot without another thought."""
        return bool(served[slot]) and (slot == self._slot or not self._keeps_slot)

    def _overdue(self, reply: bytes) -> Answer:
        """What Lua gets after a command that took long: others have their turn, and may end the script."""
        return self._decoded(reply) if self.interrupt() is None else (b"", INTERRUPTED)

    def _decoded(self, reply: bytes) -> Answer:
        """What Lua gets for an encoded reply."""
        if len(reply) > TEXT_UNCHECKED_BYTES and not self.engine.has_room(len(reply)):
            return b"", NO_ROOM
        kind = reply[:1]
        if kind == b":":
            return int(reply[1:-2])
        if kind == b"$":
            return reply[reply.index(b"\n") + 1 : -2] if reply[1] != 45 else False
        if kind == b"-":
            return reply[1:-2], FAILED
        return (reply, ENCODED) if reply else False

    def _admitted(self, args: list[bytes]) -> Command:
        """The command that `args` name, if the script may call it now. Raises _Refused or CommandError."""
        dispatcher = self._dispatcher
        try:
            command = dispatcher.table.resolve(args)
        except CommandError:
            raise _Refused("Unknown Redis command called from script") from None
        if not command.takes(len(args)):
            raise _Refused("Wrong number of args calling Redis command from script")
        if "noscript" in command.flags and not self._server.scripting.allow_noscript:
            raise _Refused("This Redis command is not allowed from script")
        if self._read_only and (command.may_write):
            raise _Refused("Write commands are not allowed from read-only scripts.")
        rejection: CommandError | None
        if not self._wrote or not command.is_write:
            rejection = dispatcher.check_admission(self._client, command, args)
        else:
            rejection = dispatcher.check_permissions(self._client, command, args)
            if rejection is None and dispatcher.router is not None:
                rejection = dispatcher.router.redirect(self._client, command, args)
        if isinstance(rejection, RedirectError):
            raise _Refused(_cluster_text(rejection))
        if rejection is not None and rejection.code == "MASTERDOWN":
            raise _Refused("Can not execute the command on a stale replica")
        if rejection is not None:
            command.rejected += 1
            if rejection.code == "NOPERM":
                raise _Refused(f"ACL failure in script: {rejection.message}")
            raise rejection
        if dispatcher.router is not None and command.check_mask & CHECK_KEYS:
            self._check_slots(command, args)
        if command.check_mask & CHECK_DENYOOM:
            self._server.eviction.admit(self._client, sum(map(len, args)), 0)
        return command

    def _check_slots(self, command: Command, args: list[bytes]) -> None:
        """A script with flags keeps to one slot, unless they say otherwise."""
        if not self._keeps_slot:
            return
        for position in command.key_positions(args):
            slot = key_slot(args[position])
            if self._slot is None:
                self._slot = slot
            elif self._slot != slot:
                raise _Refused("Script attempted to access keys that do not hash to the same slot")

    def setresp(self, version: int) -> None:
        self._client.resp = RESP3 if version == 3 else RESP2

    def set_repl(self, flags: int) -> None:
        self._client.silent = not int(flags) & REPLICAS

    def acl_check_cmd(self, request: bytes) -> bool | None:
        args = _unpacked(request)
        try:
            command = self._dispatcher.table.resolve(args)
        except CommandError:
            return None
        return self._client.user.denial(command, args, self._client.db.index) is None

    def log(self, level: int, text: bytes) -> None:
        log.log(LOG_LEVELS[int(level)], "%s", text.decode("utf-8", "backslashreplace"))

    def version(self) -> bytes:
        return REDIS_VERSION.encode()

    def version_number(self) -> int:
        return REDIS_VERSION_NUMBER

    # -- interruption

    @property
    def started_us(self) -> int:
        """started_us -> the Unix time in microseconds at which the script began: its present, for TIME."""
        if not self._started_us:
            self._started_us = self._server.clock.present_us() - (perf_counter_ns() - self._started_ns) // 1000
        return self._started_us

    @property
    def duration_ms(self) -> int:
        """duration_ms -> how long the script has been running."""
        return (perf_counter_ns() - self._started_ns) // 1_000_000

    def interrupt(self) -> bytes | None:
        server, now_ns = self._server, perf_counter_ns()
        if self.caller is None:
            late = self._load_ends_ns is not None and now_ns > self._load_ends_ns
            return b"ERR FUNCTION LOAD timeout" if late else None
        threshold_ms = server.config.busy_reply_threshold
        if not self._busy and (not threshold_ms or self.duration_ms < threshold_ms):
            return None
        if not self._busy:
            self._become_busy()
        server.reactor.serve_others(self._must_wait)
        if server.stopping:
            server.journal.discard()
            return b"ERR the server ends"
        return _KILLED % self.kill_command.encode() if self._killed else None

    def _must_wait(self, handler: Handler | None) -> bool:
        """The script's own client; and the links to other nodes: our primary's stream would change the data under the
        script, and a slot's export would read what it has half done, and the journal tells of that later."""
        assert self.caller is not None
        return handler is self.caller.connection or (isinstance(handler, Outgoing) and handler.carries_data)

    def _become_busy(self) -> None:
        log.warning(
            "Slow script detected: still in execution after %d milliseconds. You can try killing the script using the "
            "%s command. Script name is: %s.",
            self.duration_ms,
            self.kill_command,
            self.name.decode("utf-8", "backslashreplace"),
        )
        self._busy = True
        busy = self.busy_error

        def refuse(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
            # SELECT, unlike in Redis: who connects to a database may want to kill the script.
            is_allowed = client is self._client or "allow_busy" in command.flags or command.name == "select"
            return None if is_allowed else busy

        self._dispatcher.add_admission_check("busy", CHECK_ANY, _BUSY_RANK, refuse)

    def _idle_again(self) -> None:
        self._dispatcher.remove_admission_check("busy")

    @property
    def busy_error(self) -> CommandError:
        """busy_error -> what others hear meanwhile."""
        return CommandError(
            f"Redis is busy running a script. You can only call {self.kill_command} or SHUTDOWN NOSAVE.", "BUSY"
        )

    def check_killable(self) -> None:
        """check_killable() raises CommandError if the script has written, or is our primary's."""
        assert self.caller is not None
        if self.caller.flags & CLIENT_TRUSTED:
            raise _PRIMARYS
        if self._wrote:
            raise _UNKILLABLE

    def kill(self) -> None:
        """kill() ends the script at its next step."""
        self._killed = True

    @contextmanager
    def loading(self, *, limited: bool) -> Iterator[None]:
        """with loading(limited=True): a library runs, for LOAD_TIMEOUT_NS at most."""
        self._load_ends_ns = perf_counter_ns() + LOAD_TIMEOUT_NS if limited else None
        try:
            yield
        finally:
            self._load_ends_ns = None


def _unpacked(request: bytes) -> list[bytes]:
    reader = hiredis.Reader()
    reader.feed(request)
    found: list[bytes] = reader.gets()
    return found


def _number_of_keys(args: list[bytes], is_eval: bool) -> int:
    keys = parse_integer(args[2], None if is_eval else "Bad number of keys provided")
    if keys > len(args) - 3:
        raise CommandError("Number of keys can't be greater than number of args")
    if keys < 0:
        raise CommandError("Number of keys can't be negative")
    return keys


def _cluster_text(redirect: RedirectError) -> str:
    """What a script hears where a client would be sent elsewhere (Redis: scriptVerifyClusterState)."""
    if redirect.message.endswith("only accepts read commands"):
        return "Script attempted to execute a write command while the cluster is down and readonly"
    if redirect.message == "The cluster is down":
        return "Script attempted to execute a command while the cluster is down"
    return "Script attempted to access a non local key in a cluster node"
