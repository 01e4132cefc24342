"""Replay a journal stream, from the primary or from an AOF, on the keyspace.

A transaction is applied completely or not at all. Keys do not expire during replay, because the stream contains their
deletions. A module or database that this node lacks stops the replay before the transaction that needs it. For any
other failure the caller decides, and a replica always stops.
"""

from collections.abc import Callable
from contextlib import suppress

from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import Dropped

from ...host.logging import user_data
from ...native.binding import overridden_in_c
from ...protocol.errors import CommandError
from ...protocol.reply import encode_message
from ...storage.codecs import rdb
from ...storage.codecs.errors import RdbFormatError
from ...storage.journal.epoch import EPOCH
from ...storage.journal.journal import RECORD
from ...storage.journal.open_slots import is_setslot
from ...storage.journal.optional import unwrap_optional
from ...storage.keyspace.database import Database
from ...storage.types.payload import load_value
from ..client import Client
from ..command import Command

TRANSACTION_MAX_BYTES = 1 << 32
"""The size limit of a transaction, which is buffered until its EXEC arrives."""

SAVE = b"SAVE"
"""`REPLCONF GETACK * SAVE` follows keys that have come from another shard. For slots that arrive without keys, their
encoded set is a further argument, and only a snapshot that may have old keys of them needs replacing."""

UNKNOWN = "<unknown>"
_SPECIAL = (b"MULTI", b"PING", b"REPLCONF", b"EVAL")
"""Commands that control the stream itself, and EVAL, which may wrap a command that older replicas skip."""
_CHECKED = (b"RESTORE", b"RESTORE-ASKING", b"SELECT", b"MOVE", b"COPY", b"SWAPDB")
"""Commands that may need a value type or a database that this node lacks."""

_MODULE_PAYLOAD = bytes([rdb.TYPE_MODULE_2])
_ERROR = ord("-")
PREFETCHED_KEYS = 16


@overridden_in_c("prefetch")
def _prefetch(database: Database, commands: list[list[bytes]]) -> None:
    """Load the keys of a few commands into the CPU cache. Only the C version has an effect."""


class ReplayError(Exception):
    """The stream cannot be replayed any further."""


class PartialTransactionError(ReplayError):
    """A transaction or a command may have been applied in part, leaving a state that the primary never had."""


class Replayer:
    """Replays commands. `ack_wanted` is set when the primary asks for an acknowledgement.

    Args:
        on_error: Called with the reply and the name of a failed command, or UNKNOWN. It may raise ReplayError.
    """

    def __init__(self, client: Client, on_error: Callable[[bytes, str], None]) -> None:
        self._on_error = on_error
        self._context = client.context
        self._blocking = client.blocking
        self._dispatcher = client.dispatcher
        self._client = client
        client.silent = True
        self._open: list[list[bytes]] | None = None
        """The commands since MULTI."""
        self.held_bytes = 0
        """The size of the open transaction, including its MULTI."""
        self.save_wanted = False
        self.emptied_slots = 0
        self.ack_wanted = False
        self.records: list[bytes] = []
        """The member records that have arrived, for the caller to take."""
        table = self._context.table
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
        if self._context.keyspace.ready:
            self._blocking.serve_ready()

    def _apply_in_order(self, commands: list[list[bytes]]) -> None:
        client, dispatcher = self._client, self._dispatcher
        with self._context.expiry_rule.applying():
            for first in range(0, len(commands), PREFETCHED_KEYS):
                batch = commands[first : first + PREFETCHED_KEYS]
                _prefetch(client.db, batch)
                for command, args in self._resolve(batch):
                    if self._open is not None:
                        self._hold(self._open, args)
                    elif command is None:
                        self._apply_special(args)
                    else:  # `_call` is inlined, because this runs for every write.
                        client.last_command = command
                        if (reply := dispatcher.call(client, command, args)) and reply[0] == _ERROR:
                            self._on_error_reply(reply, command.name)

    def _resolve(self, requests: list[list[bytes]]) -> list[tuple[Command | None, list[bytes]]]:
        """Pair each request with its command, or with None if it is special or needs a full lookup."""
        by_name, special = self._context.table.by_name, self._special
        resolved = []
        for args in requests:
            command = by_name.get(args[0])
            if command is not None and (
                command in special or command.subcommands or not command.args_min <= len(args) <= command.args_max
            ):
                command = None
            resolved.append((command, args))
        return resolved

    def _apply_special(self, args: list[bytes]) -> None:
        if len(args) == 1 and args[0].upper() == b"MULTI":
            self._open = []
            self.held_bytes = len(encode_message(args))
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
        self.held_bytes += len(encode_message(args))
        if self.held_bytes > TRANSACTION_MAX_BYTES:
            raise ReplayError("the primary's transaction is too large")

    def _apply_transaction(self, commands: list[list[bytes]]) -> None:
        resolved = self._resolve(commands)
        self._check_requirements([args for command, args in resolved if command is None])
        failure = ""
        for command, args in resolved:
            try:
                if command is None:
                    self._apply_one(args)
                else:
                    self._call(command, args)
            except ReplayError as error:  # As in EXEC, the other commands still run.
                failure = failure or str(error)
        if failure:
            raise PartialTransactionError(failure)

    def _check_requirements(self, commands: list[list[bytes]]) -> None:
        """Raise ReplayError if a command needs a module or a database that this node lacks."""
        may_skip = self._context.state.is_loading and self._context.config.aof_skip_failed_commands
        for args in commands:
            command = self._context.table.find_for_replay(args)
            if b"." in args[0] and (command is None or (command.module and not (may_skip or command.takes(len(args))))):
                name = user_data(args[0][:64].decode(errors="replace"))
                raise ReplayError(f"no loaded module has the command '{name}': load the version that wrote it")
            if command is None or command not in self._special or not command.takes(len(args)):
                continue
            if command.name in ("restore", "restore-asking") and args[3].startswith(_MODULE_PAYLOAD):
                try:
                    load_value(args[3], self._context.config, verify_checksum=False)
                except RdbFormatError as error:
                    raise ReplayError(error.reason) from None
            if any(index >= len(self._context.keyspace.databases) for index, _ in command.named_databases(args)):
                raise ReplayError(
                    "a replicated command selects a database that this node lacks: configure more databases"
                )

    def _apply_one(self, args: list[bytes]) -> None:
        if args[0] == b"REPLCONF" or args[0] == b"PING":
            if len(args) > 1 and args[1].upper() == b"GETACK":
                self._on_getack(args[2:])
            return
        if is_setslot(args):
            self._context.journal.open_slots.apply(args)
            if self._dispatcher.router is not None:
                self._dispatcher.router.update_replicated_slots()
            return
        table, unwrapped = self._context.table, unwrap_optional(args)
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
        self._call(command, args)

    def _call(self, command: Command, args: list[bytes]) -> None:
        self._client.last_command = command
        if (reply := self._dispatcher.call(self._client, command, args)) and reply[0] == _ERROR:
            self._on_error_reply(reply, command.name)

    def _on_getack(self, args: list[bytes]) -> None:
        """Handle REPLCONF GETACK, whose extra arguments carry an epoch, a member record or a request to save."""
        self.ack_wanted = True
        match args:
            case [_, kind] if kind == SAVE:
                self.save_wanted = True
            case [_, kind, value] if kind == SAVE:
                with suppress(Dropped):
                    self.emptied_slots |= slot_set.decode(value)
            case [_, kind, value] if kind == EPOCH:
                self._context.journal.epoch.apply(value)
            case [_, kind, value] if kind == RECORD:
                self._context.journal.record = value
                if not self._context.state.is_loading:
                    self.records.append(value)

    def _on_error_reply(self, reply: bytes, name: str) -> None:
        if name in ("select", "metadata|update"):  # Later entries depend on them.
            raise ReplayError(
                f"a replicated {name.upper().replace('|', ' ')} failed: {reply[1:-2].decode(errors='replace')}"
            )
        self._on_error(reply, name)
