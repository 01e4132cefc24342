"""Command execution: from parsed requests to replies, journal entries and blocked clients.

`process` decides whether a request may run, and leaves a permit so that the same command can skip it next time. `call`
runs every command, whether it comes from a client, a transaction, a script or the journal.
"""

from collections.abc import Callable
from typing import Protocol

from ...host.internal_errors import report
from ...host.system import HOST
from ...native.binding import overridden_in_c
from ...networking.reactor import Reactor
from ...protocol.errors import SLOT_UNRELEASED, CommandError, InternalError, RedirectError
from ...protocol.quoting import field_name
from ...protocol.reply import LARGE_REPLY_BYTES, NO_REPLY, RESP2, limiters
from ..acl.users import Users
from ..blocking import Blocking
from ..client import (
    CLIENT_ASKING,
    CLIENT_AUTH,
    CLIENT_BLOCKED,
    CLIENT_CACHING,
    CLIENT_CLOSING,
    CLIENT_JOINING,
    CLIENT_MIGRATION,
    CLIENT_MONITOR,
    CLIENT_NO_TOUCH,
    CLIENT_PUBSUB,
    CLIENT_RECEIVES_PUSHES,
    CLIENT_REPLICA,
    CLIENT_REPLY,
    CLIENT_TRACKING,
    BlockedState,
    Client,
)
from ..command import NO_MULTI, Command
from ..connection import TIME_SLICE_OUTPUT_BYTES
from ..context import NodeContext
from ..interfaces import OutputLimiter, Router
from ..scope import SPANS_SHARDS, serves_database
from .cross_protocol import HTTP_WORDS, HttpRequests
from .partial_writes import journal_written_keys
from .permits import find_permit, grant_permit


class DispatchHooks(Protocol):
    """What the dispatcher needs from the layers above."""

    def admit_growth(self, client: Client, size_bytes: int, more_bytes: int) -> None: ...
    def track_read(self, client: Client, command: Command, args: list[bytes]) -> None: ...
    def on_exec_rejected(self, client: Client, command: Command) -> None: ...
    def on_slow_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, size: int) -> None: ...


class Observer(Protocol):
    """Receives every executed command, including those in transactions and scripts."""

    def before_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Handle the start of a command. A blocked command starts again each time it is retried."""

    def after_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """Handle the end of a command. The reply is empty if the command blocked."""


UNLIMITED = 1 << 59
ERROR_CODES_MAX = 128
ERROR_CODE_LENGTH_MAX = 31
_KEYSPACE_FLAGS = frozenset({"readonly", "may_replicate"})
FINISH_FLAGS = CLIENT_ASKING | CLIENT_CACHING | CLIENT_RECEIVES_PUSHES | CLIENT_REPLICA | CLIENT_REPLY
"""The client flags that need attention after each request."""

SUBSCRIPTION_COMMANDS = frozenset(
    ("subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe")
)
ALLOWED_WHILE_SUBSCRIBED = SUBSCRIPTION_COMMANDS | {"ping", "quit", "reset"}
"""The commands allowed to a subscribed RESP2 client, which could mistake other replies for messages."""

_NO_AUTH = CommandError("Authentication required.", "NOAUTH")
_NO_MULTI = CommandError("Command not allowed inside a transaction")
_REPLICA_USES_KEYSPACE = CommandError("Replica can't interact with the keyspace")


def not_while_subscribed(name: str) -> CommandError:
    """Return the error for a command that a subscribed RESP2 client may not run."""
    return CommandError(
        f"Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed "
        "in this context"
    )


class Dispatcher:
    """Checks, runs and counts commands."""

    __slots__ = (
        "__weakref__",
        "_admission",
        "_clock",
        "_hooks",
        "_http_requests",
        "_journal",
        "_keyspace",
        "_table",
        "_users",
        "blocking",
        "caller",
        "committed_offset",
        "errors",
        "observers",
        "on_slow_command",
        "on_uncommitted_read",
        "output_limits",
        "reply_max_bytes",
        "router",
        "slow_ns",
    )

    def __init__(
        self, context: NodeContext, reactor: Reactor, users: Users, output_limits: OutputLimiter, hooks: DispatchHooks
    ) -> None:
        self._clock = context.clock
        self._keyspace = context.keyspace
        self._journal = context.journal
        self._table = context.table
        self._admission = context.admission
        self._users = users
        self._hooks = hooks
        self.output_limits = output_limits
        self.on_slow_command = hooks.on_slow_command
        self.blocking = Blocking(context, self, reactor)
        self._http_requests = HttpRequests(self._clock)
        self.router: Router | None = None
        self.caller: Client | None = None
        """The client whose command is running."""
        self.errors: dict[str, int] = {}
        """The number of error replies by code, for INFO errorstats."""
        self.slow_ns = self.reply_max_bytes = UNLIMITED
        """Latency and reply-size thresholds for the command logs."""
        self.committed_offset = UNLIMITED
        self.on_uncommitted_read: Callable[[Client, Command, list[bytes], int], None] | None = None
        """Follows each command that changes nothing while the journal is beyond `committed_offset`."""
        self.observers: tuple[Observer, ...] = ()
        limiters.add(self)

    def route(self, router: Router) -> None:
        """Check all further commands with `router`."""
        self.router = router
        for database in self._keyspace.databases:
            database.served = router.served_in(database)

    # The loop. It makes no decisions of its own, so its C version can follow it line by line.

    @overridden_in_c("dispatcher_run")
    def run(self, client: Client, commands: list[list[bytes]]) -> int:
        """Append the replies to `client.out`, and return how many commands ran.

        Stop when the client blocks or closes, or when its output fills a time slice.
        """
        done = 0
        client.running = True
        outer, self.caller = self.caller, client
        try:
            for args in commands:
                if HOST.monotonic_ns() >= self._clock.stale_at_ns:
                    self._clock.update_if_stale()
                client.command = None
                if (permit := find_permit(client, args)) is None:
                    reply = self.process(client, args)
                elif permit.action is not None:
                    reply = permit.action(client, permit.command, args)
                else:
                    client.command = permit.command
                    reply = self.call(client, permit.command, args)
                done += 1
                if self._keyspace.ready:
                    self.blocking.serve_after(client)
                if client.pushed or client.flags & FINISH_FLAGS:
                    reply = self._finish(client, args, reply)
                if is_large := len(reply) >= LARGE_REPLY_BYTES:
                    reply = self.admit_output(client, reply)
                if reply:
                    client.out += reply
                    if is_large and self.has_filled_time_slice(client):
                        break
                elif client.flags & (CLIENT_BLOCKED | CLIENT_CLOSING) or self.has_filled_time_slice(client):
                    break  # The reply may have been queued among pushes.
        finally:
            client.running, self.caller = False, outer
        client.last_command = client.command or client.last_command
        return done

    @overridden_in_c("dispatcher_call")
    def call(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """Run, journal and count an admitted command, and return its reply (Redis: call)."""
        keyspace, journal = self._keyspace, self._journal
        dirty, began_offset, began_ns = keyspace.dirty, journal.offset, HOST.monotonic_ns()
        outer_command, outer_caller = client.command, self.caller
        client.command, self.caller = command, client
        try:
            is_observed = self.observers or client.tracking is not None
            reply = self.execute(client, command, args) if is_observed else command.function(client, args)
        except Exception as error:
            reply = self._reply_to_exception(client, command, args, error)
        entries, client.propagated = client.propagated, None
        if keyspace.dirty == dirty:
            if journal.offset > self.committed_offset:
                assert self.on_uncommitted_read is not None
                self.on_uncommitted_read(client, command, args, began_offset)
        elif journal.active and not client.silent:
            if entries is not None:
                journal.append_all(client.db.index, entries)
            elif command.may_write:  # CLUSTER RESET, for example, deletes keys but must not be replayed.
                journal.append(client.db.index, args)
            client.waiting_offset = journal.offset
        if reply or client.blocked is None:  # A blocked command is counted when it ends.
            command.count(took_ns := HOST.monotonic_ns() - began_ns)
            client.commands_processed += 1
            if took_ns >= self.slow_ns or len(reply) >= self.reply_max_bytes:
                self.on_slow_command(client, command, args, took_ns, len(reply))
        client.command, self.caller = outer_command, outer_caller
        return reply

    # Admission

    def process(self, client: Client, args: list[bytes]) -> bytes:
        """Handle a request that has no permit."""
        if client.flags & CLIENT_CLOSING:
            return NO_REPLY
        if client.flags & CLIENT_NO_TOUCH and args[0].lower() != b"touch":
            with self._keyspace.without_touching():
                return self._admit(client, args)
        return self._admit(client, args)

    def _admit(self, client: Client, args: list[bytes]) -> bytes:
        """Check, then reject, postpone, queue or call a command (Redis: processCommand)."""
        try:
            client.last_command = command = self._table.resolve(args, for_replay=bool(client.flags & CLIENT_MIGRATION))
        except CommandError as unknown:
            return self.reject_unknown(client, args, unknown)
        rejection = self.check_admission(client, command, args) if command.takes(len(args)) else command.arity_error()
        blocking = self.blocking
        if (
            blocking.pauses.active
            and rejection in (None, SLOT_UNRELEASED)
            and blocking.postpone(client, command, args, even_if_read=rejection is not None)
        ):
            return NO_REPLY
        if rejection is not None:
            return self.reject(client, command, rejection)
        if client.transaction is not None and command.name not in NO_MULTI:
            queue = self._queue_cluster_wide if command.is_cluster_wide else command.queue or Client.queue
            grant_permit(client, command, args[0], queue)
            return queue(client, command, args)
        grant_permit(client, command, args[0], self._route_exec if command.name == "exec" and self.router else None)
        client.command = command
        return self.call(client, command, args)

    def _queue_cluster_wide(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        return client.queue(command, args) if serves_database(client) else self.reject(client, command, SPANS_SHARDS)

    def _route_exec(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """Call EXEC if the keys of its queued commands, which no permit describes, are served here."""
        assert self.router is not None
        if (redirect := self.router.redirect(client, command, args)) is not None:
            return self.reject(client, command, redirect)
        client.command = command
        return self.call(client, command, args)

    def check_admission(
        self, client: Client, command: Command, args: list[bytes], *, runs_here: bool = True
    ) -> CommandError | None:
        """Return the error with which to reject a command, or None if it may run.

        This applies to requests, retried blocking commands and calls from scripts, in the order of Redis's
        processCommand. With `runs_here=False`, only the client's state and permissions count, not this node's state.
        """
        flags = client.flags
        if flags & CLIENT_AUTH and "no_auth" not in command.flags:
            return _NO_AUTH
        effective = command.with_effective_flags(client, args)
        if client.transaction is not None and "no_multi" in effective.flags:
            return _NO_MULTI
        denial = self.check_permissions(client, command, args)
        if denial is not None:
            return denial
        command = effective
        if self.router is not None and runs_here:
            redirect = self.router.redirect(client, command, args)
            if redirect is not None:
                return redirect
        if self._admission.mask and runs_here and (error := self._admission.find_error(client, command, args)):
            return error
        if flags & CLIENT_PUBSUB and client.resp is RESP2 and command.name not in ALLOWED_WHILE_SUBSCRIBED:
            return not_while_subscribed(command.name)
        uses_keyspace = command.is_write or not _KEYSPACE_FLAGS.isdisjoint(command.flags)
        if flags & (CLIENT_REPLICA | CLIENT_JOINING | CLIENT_MONITOR) and uses_keyspace:
            return _REPLICA_USES_KEYSPACE
        return None

    def check_permissions(
        self, client: Client, command: Command, args: list[bytes], *, queued: bool = False
    ) -> CommandError | None:
        """Return the NOPERM error if the client's user may not run the command. `queued` is true during EXEC."""
        if client.user.is_unrestricted:
            return None
        return self._users.check_permissions(client, command, args, queued)

    def admit_growth(self, client: Client, size_bytes: int, more_bytes: int) -> None:
        """Raise OOM unless a value may grow by `more_bytes` to `size_bytes`."""
        self._hooks.admit_growth(client, size_bytes, more_bytes)

    def check_running_reply(self, size_bytes: int) -> None:
        """Stop the running command if its reply is too large, unless that could leave a change unfinished."""
        client = self.caller
        if client is not None and client.command is not None and client.command.is_interruptible:
            self.output_limits.admit_reply(client, size_bytes)

    def admit_output(self, client: Client, reply: bytes) -> bytes:
        """Return a finished reply, or nothing if it does not fit after the earlier ones and closes the connection."""
        connection = client.connection
        return reply if connection is None or self.output_limits.check(connection, len(reply)) else NO_REPLY

    def has_filled_time_slice(self, client: Client) -> bool:
        """Return whether a client's output should be sent before its next command runs."""
        if client.connection is None or client.flags & CLIENT_MIGRATION:
            return False  # Nothing would run the remaining commands.
        return client.connection.unsent_bytes >= TIME_SLICE_OUTPUT_BYTES

    def reject_unknown(self, client: Client, args: list[bytes], error: CommandError) -> bytes:
        """Return the reply to an unknown command, or disconnect a client that speaks HTTP."""
        client.last_command = None
        if args[0].lower() in HTTP_WORDS:
            self._http_requests.abort(client)
            return NO_REPLY
        return self.reject(client, None, error)

    def reject(self, client: Client, command: Command | None, error: CommandError) -> bytes:
        """Return the reply to a rejected command, and abort the client's transaction (Redis: rejectCommand)."""
        client.await_all_writes()  # ASK, for example, shows that a key is missing.
        if client.backend is not None and client.backend.hand_back(error):
            return NO_REPLY
        if command is not None:
            command.rejected += 1
        if command is not None and command.name == "exec":
            if client.transaction is not None:
                # Monitors have already seen the MULTI (Redis: execCommandAbort).
                self._hooks.on_exec_rejected(client, command)
            client.end_transaction()
            if not isinstance(error, RedirectError):
                reason = error.message if error.code == CommandError.code else str(error)
                error = CommandError(f"Transaction discarded because of: {reason}", "EXECABORT")
        elif client.transaction is not None:
            client.transaction.aborted = True
        self.count_error(error.code)
        return error.encode()

    def _finish(self, client: Client, args: list[bytes], reply: bytes) -> bytes:
        """Reset the flags that cover one command or transaction (Redis: resetClient), and return what to send now."""
        if client.flags & (CLIENT_ASKING | CLIENT_CACHING) and client.transaction is None and client.blocked is None:
            if client.command is None or client.command.name != "asking":
                client.flags &= ~CLIENT_ASKING
            if client.command is None or client.command.parent is None:
                client.flags &= ~CLIENT_CACHING
        return client.answer(self.filter_reply(client, args, reply))

    def filter_reply(self, client: Client, args: list[bytes], reply: bytes) -> bytes:
        """Return what to send of a reply, given CLIENT REPLY. Replicas get no replies."""
        if client.flags & CLIENT_REPLICA and reply and client.feed is not None:
            client.feed.on_unexpected_reply(client, args, reply)
            return NO_REPLY
        if client.flags & CLIENT_REPLY and client.blocked is None and client.reply_mode != b"on":
            is_message = client.command is not None and client.command.name in SUBSCRIPTION_COMMANDS
            if client.reply_mode == b"skipped":
                client.reply_mode = b"on"
                client.flags &= ~CLIENT_REPLY
            elif client.reply_mode == b"skip":
                client.reply_mode = b"skipped"
            return reply if is_message else NO_REPLY
        return reply

    @property
    def commands_processed(self) -> int:
        """The number of executed commands, excluding rejected and queued ones."""
        return sum(command.calls for command in self._table.original.values())

    def execute(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """Run a handler, notify the observers and track the keys that it reads. Errors are encoded as replies."""
        observers = self.observers
        if observers:
            for observer in observers:
                observer.before_command(client, command, args)
            started_ns = HOST.monotonic_ns()
        try:
            reply = command.function(client, args)
        except Exception as error:
            reply = self._reply_to_exception(client, command, args, error)
        if client.flags & CLIENT_TRACKING:
            self._hooks.track_read(client, command, args)
        if observers:
            took_ns = HOST.monotonic_ns() - started_ns
            for observer in observers:
                try:
                    observer.after_command(client, command, args, took_ns, reply)
                except Exception as error:  # The command must still be journaled.
                    report(type(observer).__name__, error)
        return reply

    def run_again(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """Retry a blocked command, including its admission checks."""
        rejection = self.check_admission(client, command, args)
        return self.call(client, command, args) if rejection is None else self.reject(client, command, rejection)

    def count_unblocked(self, client: Client, blocked: BlockedState, took_ns: int = 0, reply_bytes: int = 0) -> None:
        """Count a blocked command that ends without being retried."""
        blocked.command.count(took_ns)
        client.commands_processed += 1
        if took_ns >= self.slow_ns or reply_bytes > self.reply_max_bytes:
            self.on_slow_command(client, blocked.command, blocked.args, took_ns, reply_bytes)

    # Errors

    def fail(self, command: Command, error: CommandError) -> bytes:
        """Count a failed command and return its error reply."""
        command.failed += 1
        self.count_error(error.code)
        return error.encode()

    def count_error(self, code: str) -> None:
        """Count an error reply.

        Scripts can invent codes. So each is escaped for INFO and the metrics, and long codes and those beyond the limit
        count as ERR.
        """
        if code not in self.errors:
            code = CommandError.code if len(code) > ERROR_CODE_LENGTH_MAX else field_name(code)
            if code not in self.errors and len(self.errors) >= ERROR_CODES_MAX:
                code = CommandError.code
        self.errors[code] = self.errors.get(code, 0) + 1

    def _reply_to_exception(self, client: Client, command: Command, args: list[bytes], error: Exception) -> bytes:
        """Return the reply for an exception in a handler. Report it unless it is a `CommandError`."""
        if client.propagated:  # An empty list stays: it marks a script that has journaled its own effects.
            client.propagated = None
        if not isinstance(error, CommandError):
            report(f"the command {command.name}", error)
            error = InternalError()
            if command.changes_data:
                journal_written_keys(client, command, args)
        error.__traceback__ = None  # a shared error object would otherwise accumulate frames
        return self.fail(command, error)
