"""Replay a journal stream, from the primary or from an AOF, on the keyspace.

A transaction is applied completely or not at all. Keys do not expire during replay, because the stream contains their
deletions. As in Redis, a command that fails is reported and the replay continues, except on a replica in a cluster.
A module or database that this node lacks always stops the replay, before the transaction that needs it.
Any replica stops at an internal error, or if a custom module's command fails: it may have another module version.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING

from pyredis_cluster.client.protocol.resp import encode_command

from ..datatypes.payload import load_value
from ..encodings import rdb
from ..encodings.errors import RdbFormatError
from ..errors import CommandError, is_internal_error
from ..journal.epoch import EPOCH
from ..journal.open_slots import is_setslot
from ..journal.optional import unwrap_optional
from ..native.binding import overridden_in_c
from ..process.logging import user_data

if TYPE_CHECKING:
    from ..server import Server
    from .client import Client
    from .command import Command

log = logging.getLogger("pyredis")

TRANSACTION_MAX_BYTES = 1 << 32
"""The size limit of a transaction, which is buffered until its EXEC arrives."""

RECORD = b"RECORD"
"""`REPLCONF GETACK * RECORD value` carries a cluster member's record (address, role, slots), encoded as on the bus."""

UNKNOWN = "<unknown>"
_SPECIAL = (b"MULTI", b"PING", b"REPLCONF", b"EVAL")
"""Commands that control the stream itself, and EVAL, which may wrap a command that older replicas skip."""
_CHECKED = (b"RESTORE", b"RESTORE-ASKING", b"SELECT", b"MOVE", b"COPY", b"SWAPDB")
"""Commands that may need a value type or a database that this node lacks."""

_MODULE_PAYLOAD = bytes([rdb.TYPE_MODULE_2])

_PANICS = ("panic", "panic-on-replicas")


class ReplayError(Exception):
    """The stream cannot be replayed any further."""


class PartialTransactionError(ReplayError):
    """A transaction or a command may have been applied in part, leaving a state that the primary never had."""


class Replayer:
    """Replays commands. `ack_wanted` is set when the primary asks for an acknowledgement.

    Args:
        on_error: Called with the reply and the name of a failed command, or UNKNOWN. By default the error is logged.
    """

    __slots__ = (
        "_client",
        "_dispatcher",
        "_on_error",
        "_open",
        "_server",
        "_special",
        "ack_wanted",
        "held_bytes",
        "records",
    )

    def __init__(self, server: Server, client: Client, on_error: Callable[[bytes, str], None] | None = None) -> None:
        self._on_error = on_error
        self._server = server
        self._dispatcher = server.dispatcher
        self._client = client
        self._open: list[list[bytes]] | None = None
        """The commands since MULTI."""
        self.held_bytes = 0
        """The size of the open transaction, including its MULTI."""
        self.ack_wanted = False
        self.records: list[bytes] = []
        """The member records that have arrived, for the caller to take."""
        table = server.dispatcher.table
        self._special = frozenset((*map(table.get, _SPECIAL + _CHECKED), *table.renamed))

    def discard_open_transaction(self) -> None:
        """Drop an incomplete transaction after the link was lost. The primary resends it from its MULTI."""
        self._open = None
        self.held_bytes = 0

    def apply(self, commands: list[list[bytes]]) -> None:
        """Apply commands in order, or raise ReplayError."""
        dispatcher = self._dispatcher
        outer, dispatcher.caller = dispatcher.caller, self._client
        try:
            self._apply_in_order(commands)
        finally:
            dispatcher.caller = outer
        if self._server.keyspace.ready:
            self._server.blocking.serve_ready()

    def _apply_in_order(self, commands: list[list[bytes]]) -> None:
        with self._server.expiry_rule.applying():
            done, count = 0, len(commands)
            while (done := self._run_ordinary(commands, done)) < count:
                self._apply_special(commands[done])
                done += 1

    @overridden_in_c("replayer__run_ordinary")
    def _run_ordinary(self, commands: list[list[bytes]], done: int) -> int:
        """Run commands from index `done`, and return the index of the first that needs `_apply_special`."""
        by_name = self._dispatcher.by_name
        special = self._special
        while self._open is None and done < len(commands):
            args = commands[done]
            command = by_name.get(args[0])
            if (
                command is None
                or command in special
                or command.subcommands
                or not command.args_min <= len(args) <= command.args_max
            ):
                break
            self._run(command, args)
            done += 1
        return done

    def _apply_special(self, args: list[bytes]) -> None:
        """Handle a command that is part of a transaction, controls the stream or needs a full lookup."""
        if self._open is not None:
            self._hold(self._open, args)
        elif len(args) == 1 and args[0].upper() == b"MULTI":
            self._open = []
            self.held_bytes = len(encode_command(args))
        else:
            self._check_requirements([args])
            self._apply_one(args)

    def _hold(self, transaction: list[list[bytes]], args: list[bytes]) -> None:
        """Buffer a command of the open transaction, or apply the transaction at its EXEC."""
        if len(args) == 1 and args[0].upper() == b"EXEC":
            self.discard_open_transaction()
            self._apply_transaction(transaction)
            return
        transaction.append(args)
        self.held_bytes += len(encode_command(args))
        if self.held_bytes > TRANSACTION_MAX_BYTES:
            raise ReplayError("the primary's transaction is too large")

    def _apply_transaction(self, commands: list[list[bytes]]) -> None:
        self._check_requirements(commands)
        failure = ""
        for args in commands:
            try:
                self._apply_one(args)
            except ReplayError as error:  # As in EXEC, the other commands still run.
                failure = failure or str(error)
        if failure:
            raise PartialTransactionError(failure)

    def _check_requirements(self, commands: list[list[bytes]]) -> None:
        """Raise ReplayError if a command needs a module or a database that this node lacks."""
        may_skip = self._server.loading and self._server.config.aof_skip_failed_commands
        for args in commands:
            command = self._dispatcher.table.find_for_replay(args)
            if b"." in args[0] and (command is None or (command.module and not (may_skip or command.takes(len(args))))):
                name = user_data(args[0][:64].decode(errors="replace"))
                raise ReplayError(f"no loaded module has the command '{name}': load the version that wrote it")
            if command is None or command not in self._special or not command.takes(len(args)):
                continue
            if command.name in ("restore", "restore-asking") and args[3].startswith(_MODULE_PAYLOAD):
                try:
                    load_value(args[3], self._server.config, verify_checksum=False)
                except RdbFormatError as error:
                    raise ReplayError(error.reason) from None
            if any(index >= len(self._server.keyspace.databases) for index, _ in command.named_databases(args)):
                raise ReplayError(
                    "a replicated command selects a database that this node lacks: configure more databases"
                )

    def _apply_one(self, args: list[bytes]) -> None:
        server = self._server
        if args[0] == b"REPLCONF" or args[0] == b"PING":
            if len(args) > 1 and args[1].upper() == b"GETACK":
                self._on_getack(args[2:])
            return
        if is_setslot(args):
            server.journal.open_slots.apply(args)
            if server.config.cluster_enabled:
                server.cluster.router.update_replicated_slots()
            return
        table, unwrapped = server.dispatcher.table, unwrap_optional(args)
        if unwrapped is not args and table.find_for_replay(unwrapped) is None:
            return  # An optional command of a later version.
        args = unwrapped
        try:
            command = table.resolve(args, for_replay=True)
            if not command.takes(len(args)):
                raise command.arity_error()
        except CommandError as error:
            self._on_error_reply(error.encode(), UNKNOWN)
            return
        self._run(command, args)

    def _on_getack(self, args: list[bytes]) -> None:
        """Handle REPLCONF GETACK, whose extra arguments carry an epoch or a member record."""
        server = self._server
        self.ack_wanted = True
        match args:
            case [_, kind, value] if kind == EPOCH:
                server.journal.epoch.apply(value)
            case [_, kind, value] if kind == RECORD and not server.loading:
                self.records.append(value)

    def _run(self, command: Command, args: list[bytes]) -> None:
        client = self._client
        client.command = command
        began_ns = perf_counter_ns()
        reply = self._dispatcher.execute(client, command, args)
        client.propagated = None
        command.calls += 1
        took_ns = perf_counter_ns() - began_ns
        if took_ns >= self._dispatcher.slow_ns:
            self._dispatcher.log_slow_command(client, command, args, took_ns, reply)
        if reply.startswith(b"-"):
            self._on_error_reply(reply, command.name)

    def _on_error_reply(self, reply: bytes, name: str) -> None:
        if name == "select":  # Keys would end up in another database.
            raise ReplayError(f"a replicated SELECT failed: {reply[1:-2].decode(errors='replace')}")
        if self._on_error is not None:
            self._on_error(reply, name)
        else:
            self._report_divergence(reply, name)

    def _report_divergence(self, reply: bytes, name: str) -> None:
        """Report a command that succeeded on the primary but failed here (Redis: afterErrorReply)."""
        log.critical(
            "== CRITICAL == This replica is sending an error to its master: '%s' after processing the command '%s'",
            user_data(reply[1:-2].decode(errors="replace")), name,
        )  # fmt: skip
        config = self._server.config
        if config.propagation_error_behavior in _PANICS and config.replica_read_only:
            log.critical("This replica panicked sending an error to its master after processing the command '%s'", name)
            self._server.stop(1)
            return
        if is_internal_error(reply):
            raise PartialTransactionError(f"the replicated command '{name}' failed with an internal error")
        if self._server.modules.is_custom_command(name):  # It may have changed a value before it failed.
            raise PartialTransactionError(f"the replicated command '{name}' failed: load the primary's module version")
        is_read_only = config.replica_read_only or self._server.replication.is_synchronous
        if config.cluster_enabled and is_read_only and config.replica_ignore_maxmemory:
            # Otherwise this replica would count as an exact copy, and a failover to it would lose the write.
            raise ReplayError(f"the replicated command '{name}' failed, so a full sync is needed")
