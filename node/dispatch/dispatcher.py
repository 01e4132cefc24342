"""Dispatch: from a client's parsed commands to replies, the journal and parked clients.

Laws: an ordinary command costs one dict lookup and a handful of precomputed tests; whatever a server state
or a client state demands beyond that is decided on the slow path, `_admit`. What a command changed is in
the journal before its reply leaves.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import perf_counter_ns
from typing import TYPE_CHECKING, Protocol

from pyredis_cluster.gossip.model.slots import key_slot

from ..arguments.glob import matches
from ..errors import CommandError, RedirectError
from ..native.binding import overridden_in_c
from ..networking.client import (
    GUARD_ASKING,
    GUARD_AUTH,
    GUARD_CACHING,
    GUARD_CLOSING,
    GUARD_IMPORT,
    GUARD_MONITOR,
    GUARD_NO_TOUCH,
    GUARD_PARKED,
    GUARD_PUBSUB,
    GUARD_PUSHED,
    GUARD_RENAMED,
    GUARD_REPLICA,
    GUARD_REPLY,
    GUARD_TRACKING,
    Client,
    Parked,
)
from ..networking.cross_protocol import HTTP_WORDS
from ..resp.reply import NO_REPLY, RESP2
from .command import GATE_KEYS, Command, CommandTable

if TYPE_CHECKING:
    from ..keyspace.database import Database
    from ..pubsub.tracking import Tracking
    from ..security.user import Patterns
    from ..server import Server

log = logging.getLogger("pyredis")

GateCheck = Callable[[Client, Command, list[bytes]], CommandError | None]


class Router(Protocol):
    """The cluster's view as dispatch needs it (the bus provides it; None in standalone mode)."""

    def served_in(self, database: Database) -> bytearray:
        """served_in(database) -> 16,384 flags: 1 where a command on a single key that hashes to that slot may run here
        without another thought. They change in place.
        """

    def redirect(self, client: Client, command: Command, args: list[bytes]) -> RedirectError | None:
        """redirect(client, command, args) -> MOVED, ASK, TRYAGAIN, CROSSSLOT, CLUSTERDOWN, or None: run it.

        For EXEC, over the keys of all commands of the client's transaction.
        """


class Observer(Protocol):
    """Who is told of each command that runs, those of transactions and scripts included."""

    def began(self, client: Client, command: Command, args: list[bytes]) -> None:
        """began(client, command, args): it runs now, for the first time or again, as a parked one."""

    def ended(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """ended(...): it ran, and `reply` is what it says; nothing if it was parked."""


UNLIMITED = 1 << 62
ERROR_CODES_MAX = 128
ERROR_CODE_LENGTH_MAX = 31
_KEYSPACE_FLAGS = frozenset({"readonly", "may_replicate"})
NO_MULTI = frozenset({"exec", "discard", "multi", "watch", "quit", "reset"})
"""Commands that run at once inside MULTI instead of being queued."""

ANSWERED_BY_MESSAGES = frozenset(
    ("subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe")
)
SUBSCRIBERS_COMMANDS = ANSWERED_BY_MESSAGES | {"ping", "quit", "reset"}
"""What a subscribed client of RESP2 may run: other replies could be taken for messages."""

_NO_AUTH = CommandError("Authentication required.", "NOAUTH")
_NO_MULTI = CommandError("Command not allowed inside a transaction")
_REPLICA_ASKS = CommandError("Replica can't interact with the keyspace")


def not_while_subscribed(name: str) -> CommandError:
    """not_while_subscribed("get") -> why a client of RESP2 may not run that."""
    return CommandError(
        f"Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed "
        "in this context"
    )


def may_use_key(command: Command, args: list[bytes], reads: Patterns, writes: Patterns) -> bool:
    """may_use_key(command, args, reads, writes) -> whether it has one key, which a pattern allows for what it does."""
    patterns = writes if command.is_write else reads
    if patterns is None or not command.single_key:
        return patterns is None
    key = args[command.single_key]
    return any(matches(pattern, key) for pattern in patterns)


class Dispatcher:
    """Runs commands. `gates` is the union of the bits that `close_gate` closed; 0 in the normal state."""

    __slots__ = (
        "_checks",
        "by_name",
        "caller",
        "errors",
        "gates",
        "journal",
        "keyspace",
        "observers",
        "reply_max_bytes",
        "router",
        "server",
        "slow_ns",
        "table",
        "tracking",
    )

    def __init__(self, server: Server, table: CommandTable) -> None:
        self.server = server
        self.keyspace = server.keyspace
        self.journal = server.journal
        self.table = table
        self.by_name = table.by_name
        self.gates = 0
        self.router: Router | None = None
        self.caller: Client | None = None
        """Whose command runs now: `caller.command`."""
        self.errors: dict[str, int] = {}
        """Error replies by code, for INFO errorstats."""
        self.tracking: Tracking | None = None
        """Remembers what clients with GUARD_TRACKING read."""
        self._checks: dict[str, tuple[int, int, GateCheck]] = {}
        self.slow_ns = self.reply_max_bytes = UNLIMITED
        """What takes so long, or answers so much, stands out: `observation` is told."""
        self.observers: tuple[Observer, ...] = ()
        """Who is told of every command. `observation` sets it, with a gate that sends all of them on the slow path."""

    def route(self, router: Router) -> None:
        """route(router): from now on a command runs only where the router allows it."""
        self.router = router
        for database in self.keyspace.databases:
            database.served = router.served_in(database)

    # -- gates

    def close_gate(self, name: str, bits: int, rank: int, check: GateCheck) -> None:
        """close_gate("readonly", GATE_WRITE, 50, check): commands with these bits are asked `check` first.

        `check(client, command, args)` gives the error that refuses the command, or None. Lower ranks are asked
        first (the order of Redis's processCommand).
        """
        self._checks[name] = (rank, bits, check)
        self._sum_gates()

    def open_gate(self, name: str) -> None:
        """open_gate("readonly") undoes `close_gate`; nothing happens if it was open."""
        if self._checks.pop(name, None) is not None:
            self._sum_gates()

    def _sum_gates(self) -> None:
        self._checks = dict(sorted(self._checks.items(), key=lambda item: item[1][0]))
        self.gates = 0
        for _, bits, _ in self._checks.values():
            self.gates |= bits

    # -- the hot path

    @overridden_in_c("dispatcher_run")
    def run(self, client: Client, commands: list[list[bytes]]) -> int:
        """run(client, commands) -> how many of them were run; fewer when the client was parked or is closing.

        Replies are appended to `client.out`. Equal commands in a row are counted together: their statistics are up to
        date when another command begins.
        """
        keyspace = self.keyspace
        journal = self.journal
        table, reads, writes = client.user.plain_calls(client.db.index)
        out = client.out
        slow_ns, reply_max_bytes = self.slow_ns, self.reply_max_bytes
        before = keyspace.dirty
        timed: Command | None = None
        done = counted = 0
        started_ns = began_ns = perf_counter_ns()
        client.running = True
        outer, self.caller = self.caller, client
        for args in commands:
            command = table.get(args[0])
            if (
                command is None
                or client.guard
                or command.gates & self.gates
                or command.subcommands
                or not command.args_min <= len(args) <= command.args_max
                or (
                    (served := client.db.served) is not None
                    and command.gates & GATE_KEYS
                    and not (command.single_key and served[key_slot(args[command.single_key])])
                )
                or (writes is not None and command.gates & GATE_KEYS and not may_use_key(command, args, reads, writes))
            ):
                if timed is not None:
                    timed.count(done - counted, began_ns - started_ns)
                counted, started_ns = done, began_ns
                reply = self._admit(client, args)
                timed = client.command
                slow_ns, reply_max_bytes = self.slow_ns, self.reply_max_bytes
                table, reads, writes = client.user.plain_calls(client.db.index)
            else:
                if command is not timed:
                    if timed is not None:
                        timed.count(done - counted, began_ns - started_ns)
                    counted, started_ns = done, began_ns
                    client.command = timed = command
                try:
                    reply = command.function(client, args)
                except Exception as error:
                    reply = self._raised(client, command, args, error)
            done += 1
            if keyspace.dirty != before:
                if timed is not None and (journal.active or keyspace.ready or client.propagated is not None):
                    self._changed(client, args)
                before = keyspace.dirty
            ended_ns = perf_counter_ns()
            if ended_ns - began_ns >= slow_ns or len(reply) >= reply_max_bytes:
                self.stood_out(client, timed, args, ended_ns - began_ns, reply)
            began_ns = ended_ns
            if reply:
                out += reply
            elif client.guard & (GUARD_PARKED | GUARD_CLOSING):
                break
        if timed is not None:
            # A parked command counts when it ends.
            timed.count(done - counted - (client.parked is not None), began_ns - started_ns)
        client.running = False
        self.caller = outer
        client.last_command = client.command or client.last_command
        return done

    def stood_out(self, client: Client, command: Command | None, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """stood_out(client, command, args, took_ns, reply): that took long, or has a large reply.

        A parked command has not ended; one that was refused (None) never began.
        """
        if command is not None and (reply or client.parked is None):
            self.server.observation.stood_out(client, command, args, took_ns, len(reply))

    @overridden_in_c("dispatcher__changed")
    def _changed(self, client: Client, args: list[bytes]) -> None:
        """After a command that raised `dirty`: journal it, and serve who waits for the keys it changed."""
        server = self.server
        journal = server.journal
        propagated = client.propagated
        if journal.active:
            if propagated is None:
                journal.append(client.db.index, args)
            elif len(propagated) == 1:
                journal.append(client.db.index, propagated[0])
            else:
                journal.begin()
                for entry in propagated:
                    journal.append(client.db.index, entry)
                journal.commit()
            client.waiting_offset = journal.offset
        client.propagated = None
        if server.keyspace.ready and journal.held is None:
            server.blocking.serve_ready()

    # -- the slow path

    def _admit(self, client: Client, args: list[bytes]) -> bytes:
        """The reply to a command that needs more than a lookup: what `_process` says, and what it leaves of ASKING."""
        client.command = None
        client.guard &= ~GUARD_RENAMED
        if client.guard & GUARD_CLOSING:
            return NO_REPLY
        asking = client.guard & GUARD_ASKING
        if client.guard & GUARD_NO_TOUCH and args[0].lower() != b"touch":
            with self.server.eviction.unnoted():
                reply = self._process(client, args)
        else:
            reply = self._process(client, args)
        goes_on = client.transaction is not None or client.parked is not None
        if asking and not goes_on and (client.command is None or client.command.name != "asking"):
            client.guard &= ~GUARD_ASKING  # it holds for one command, or for one transaction (Redis: resetClient)
        reply = self.filtered(client, args, reply)
        if not client.guard & GUARD_PUSHED and not client.pushed:
            return reply
        if client.guard & GUARD_CACHING and not goes_on and (client.command is None or client.command.parent is None):
            client.guard &= ~GUARD_CACHING  # for one command, as ASKING
        return client.answer(reply)

    def _process(self, client: Client, args: list[bytes]) -> bytes:
        """Everything that may stand between a command and its execution (Redis: processCommand)."""
        try:
            command = self.table.resolve(args, for_replay=bool(client.guard & GUARD_IMPORT))
        except CommandError as unknown:
            return self.reject_unknown(client, args, unknown)
        refusal = self.refusal(client, command, args) if command.takes(len(args)) else command.arity_error()
        if refusal is not None:
            return self.reject(client, command, refusal)
        if self.server.blocking.holds_back and self.server.blocking.postpone(client, command, args):
            return NO_REPLY
        if client.transaction is not None and (command.parent or command.name not in NO_MULTI):
            return client.transaction.queue(command, command.judged(client, args), args)
        client.command = command
        return self.execute(client, command, args)

    def refusal(
        self, client: Client, command: Command, args: list[bytes], *, runs_here: bool = True
    ) -> CommandError | None:
        """refusal(client, command, args) -> why the client may not run the command here and now; None: it may.

        For all ways to a command: a client's request, a parked one that is run again, a script's call. In the order
        of Redis's processCommand. O(keys), and for EXEC all of its transaction's.

        With `runs_here=False`, only the client's state and permissions count, not this node's slots or condition.
        """
        client.cluster_aware |= command.group == "cluster"  # even if the ACL denies the command
        guard = client.guard
        if guard & GUARD_AUTH and "no_auth" not in command.flags:
            return _NO_AUTH
        judged = command.judged(client, args)
        if client.transaction is not None and "no_multi" in judged.flags:
            return _NO_MULTI
        denial = self.denial(client, command, args)
        if denial is not None:
            return denial
        command = judged
        if self.router is not None and runs_here:
            redirect = self.router.redirect(client, command, args)
            if redirect is not None:
                return redirect
        if self.gates and runs_here:
            queued = client.transaction if command.name == "exec" else None
            wanted = [(command, args)]
            if queued is not None and not queued.aborted:
                wanted += [(each.judged(client, its_args), its_args) for each, its_args in queued.commands]
            for _, bits, check in self._checks.values():
                for each, its_args in wanted:
                    error = check(client, each, its_args) if each.gates & bits else None
                    if error is not None:
                        return error
        if guard & GUARD_PUBSUB and client.resp is RESP2 and command.name not in SUBSCRIBERS_COMMANDS:
            return not_while_subscribed(command.full_name)
        uses_keyspace = command.is_write or not _KEYSPACE_FLAGS.isdisjoint(command.flags)
        if guard & (GUARD_REPLICA | GUARD_MONITOR) and uses_keyspace:
            return _REPLICA_ASKS
        return None

    def denial(
        self, client: Client, command: Command, args: list[bytes], *, queued: bool = False
    ) -> CommandError | None:
        """denial(client, command, args) -> NOPERM if the client's user may not run that; None: it may.

        `queued`: MULTI queued it, when it was allowed. O(1) for who may do everything, else O(keys * patterns).
        """
        if client.user.commands is self.by_name:
            return None
        return self.server.users.refusal(client, command, args, queued=queued)

    def reject_unknown(self, client: Client, args: list[bytes], error: CommandError) -> bytes:
        """Return the reply to an unknown command, or disconnect a client that speaks HTTP."""
        if args[0].lower() in HTTP_WORDS:
            self.server.http_requests.abort(client)
            return NO_REPLY
        return self.reject(client, None, error)

    def reject(self, client: Client, command: Command | None, error: CommandError) -> bytes:
        """The reply to a command that was not admitted. It aborts a transaction that is being queued, and ends the one
        whose EXEC it was (Redis: rejectCommand)."""
        if client.backend is not None and client.backend.hand_back(error):
            return NO_REPLY
        if command is not None:
            command.rejected += 1
        if command is not None and command.name == "exec":
            if client.transaction is not None:
                # Its MULTI was shown to those who watch (Redis: execCommandAbort).
                self.server.observation.monitors.ended(client, command, [b"EXEC"], 0, NO_REPLY)
            client.end_transaction()
            if not isinstance(error, RedirectError):
                reason = error.message if error.code == CommandError.code else str(error)
                error = CommandError(f"Transaction discarded because of: {reason}", "EXECABORT")
        elif client.transaction is not None:
            client.transaction.aborted = True
        self.count_error(error.code)
        return error.encode()

    def filtered(self, client: Client, args: list[bytes], reply: bytes) -> bytes:
        """filtered(client, args, reply) -> what of it is sent, with CLIENT REPLY OFF and SKIP in mind: messages are.

        In the stream to a replica there is no place for replies.
        """
        if client.guard & GUARD_REPLICA and reply:
            self.server.replication.primary.replied(client, args, reply)
            return NO_REPLY
        if client.guard & GUARD_REPLY and client.parked is None and client.reply_mode != b"on":
            is_message = client.command is not None and client.command.name in ANSWERED_BY_MESSAGES
            if client.reply_mode == b"skipped":
                client.reply_mode = b"on"
                client.guard &= ~GUARD_REPLY
            elif client.reply_mode == b"skip":
                client.reply_mode = b"skipped"
            return reply if is_message else NO_REPLY
        return reply

    @property
    def commands_processed(self) -> int:
        """commands_processed -> how many commands ran since the statistics began; refused and queued ones did not."""
        return sum(command.calls for command in self.table.original.values())

    def execute(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """execute(client, command, args) -> the reply of an admitted command; errors become error replies."""
        observers = self.observers
        if observers:
            for observer in observers:
                observer.began(client, command, args)
            started_ns = perf_counter_ns()
        try:
            reply = command.function(client, args)
        except Exception as error:
            reply = self._raised(client, command, args, error)
        if client.guard & GUARD_TRACKING and self.tracking is not None:
            self.tracking.remember(client, command, args)
        if observers:
            took_ns = perf_counter_ns() - started_ns
            for observer in observers:
                observer.ended(client, command, args, took_ns, reply)
        return reply

    def run_again(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """run_again(client, command, args) -> the reply of a parked command; what may refuse it is asked anew."""
        refusal = self.refusal(client, command, args)
        return self.call(client, command, args) if refusal is None else self.reject(client, command, refusal)

    @overridden_in_c("dispatcher_call")
    def call(self, client: Client, command: Command, args: list[bytes]) -> bytes:
        """call(client, command, args) -> the reply; with statistics and the journal, without admission.

        For commands that come from elsewhere than a client's batch: EXEC's queue, a parked command, a script.
        """
        before = self.server.keyspace.dirty
        started_ns = perf_counter_ns()
        outer, outer_caller = client.command, self.caller
        client.command, self.caller = command, client
        reply = self.execute(client, command, args)
        if self.server.keyspace.dirty != before:
            if client.silent:
                client.propagated = []
            self._changed(client, args)
        took_ns = perf_counter_ns() - started_ns
        # A parked command counts when it ends.
        command.count(1 if reply or client.parked is None else 0, took_ns)
        if took_ns >= self.slow_ns or len(reply) >= self.reply_max_bytes:
            self.stood_out(client, command, args, took_ns, reply)
        client.command, self.caller = outer, outer_caller
        return reply

    def ended(self, client: Client, parked: Parked) -> None:
        """ended(client, parked): a parked command ends without having been run again; what it did before is counted."""
        parked.command.count(1, 0)
        if self.slow_ns <= 0:
            self.server.observation.stood_out(client, parked.command, parked.args, 0, 0)

    @contextmanager
    def transaction(self, client: Client) -> Iterator[None]:
        """with transaction(client): what is called meanwhile takes effect as one, and stands for the client's command.

        The journal gets it as one transaction. They nest: a script runs in EXEC.
        """
        before = self.keyspace.dirty
        self.journal.begin()
        try:
            yield
        finally:
            self.journal.commit()
            if self.keyspace.dirty != before:
                client.propagate_as()

    # -- errors

    def failed(self, command: Command, error: CommandError) -> bytes:
        """failed(command, error) -> the error reply of a command that ran and failed; counted."""
        command.failed += 1
        self.count_error(error.code)
        return error.encode()

    def count_error(self, code: str) -> None:
        """count_error("WRONGTYPE"): one more of those. Scripts make up their own: what goes too far counts as ERR."""
        if code not in self.errors and (len(code) > ERROR_CODE_LENGTH_MAX or len(self.errors) >= ERROR_CODES_MAX):
            code = CommandError.code
        self.errors[code] = self.errors.get(code, 0) + 1

    def _raised(self, client: Client, command: Command, args: list[bytes], error: Exception) -> bytes:
        """The reply to what a command's function raised; a bug is logged with its traceback, and the node lives on."""
        client.propagated = None
        if not isinstance(error, CommandError):
            log.error("Command %s with %d arguments raised", command.full_name, len(args) - 1, exc_info=error)
            error = CommandError("internal error, see the server's log")
        error.__traceback__ = None  # an error that is a constant would gather the frames of all who raised it
        return self.failed(command, error)
