"""Applying a journal's stream to the keyspace: the primary's, or that of an append-only file.

Laws: a transaction is applied whole or not at all; expiry is the business of who wrote the stream, so keys are seen as
they are; a command that fails here is told to `on_error`, and the stream goes on, as in Redis.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING

from pyredis_cluster.client.protocol.resp import encode_command

from ..arguments.numbers import integer_or_none
from ..errors import CommandError
from ..native.binding import overridden_in_c
from .optional import unwrap_optional

if TYPE_CHECKING:
    from ..dispatch.command import Command
    from ..networking.client import Client
    from ..server import Server

log = logging.getLogger("pyredis")

TRANSACTION_MAX_BYTES = 1 << 32
"""A transaction of more is refused: it is held until its EXEC comes."""

UNKNOWN = "<unknown>"
_UNUSUAL = (b"MULTI", b"PING", b"REPLCONF", b"EVAL")
"""Commands that control the stream itself, and EVAL, which may wrap an optional command."""

_PANICS = ("panic", "panic-on-replicas")


class StreamError(Exception):
    """The stream can't be followed any further; the text says why."""


class Stream:
    """apply(commands) in order. `ack_wanted` is set when the primary asked for an acknowledgement.

    `on_error(reply, name)` is told of a command that failed; its name is UNKNOWN if there is no such command.
    """

    __slots__ = ("_client", "_dispatcher", "_on_error", "_open", "_server", "_unusual", "ack_wanted", "held_bytes")

    def __init__(self, server: Server, client: Client, on_error: Callable[[bytes, str], None] | None = None) -> None:
        self._on_error = on_error
        self._server = server
        self._dispatcher = server.dispatcher
        self._client = client
        self._open: list[list[bytes]] | None = None
        """The commands since MULTI."""
        self.held_bytes = 0
        """The size of the transaction that is open, MULTI included: read, but not applied."""
        self.ack_wanted = False
        table = server.dispatcher.table
        self._unusual = frozenset((*map(table.get, _UNUSUAL), *table.renamed))

    def discard_open_transaction(self) -> None:
        """discard_open_transaction(): the link was lost in the middle of one; it comes again from its MULTI on."""
        self._open = None
        self.held_bytes = 0

    def apply(self, commands: list[list[bytes]]) -> None:
        """apply([[name, argument, ...], ...]). O(commands), besides what they do. Raises StreamError."""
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
                self._apply_unusual(commands[done])
                done += 1

    @overridden_in_c("stream__run_ordinary")
    def _run_ordinary(self, commands: list[list[bytes]], done: int) -> int:
        """Run the commands from that place on -> the place of the first one that is not ordinary, or their number."""
        by_name = self._dispatcher.by_name
        unusual = self._unusual
        while self._open is None and done < len(commands):
            args = commands[done]
            command = by_name.get(args[0])
            if (
                command is None
                or command in unusual
                or command.subcommands
                or not command.args_min <= len(args) <= command.args_max
            ):
                break
            self._run(command, args)
            done += 1
        return done

    def _apply_unusual(self, args: list[bytes]) -> None:
        """What is part of a transaction, is about the stream, or has to be looked at."""
        if self._open is not None:
            self._hold(self._open, args)
        elif len(args) == 1 and args[0].upper() == b"MULTI":
            self._open = []
            self.held_bytes = len(encode_command(args))
        else:
            self._apply_one(args)

    def _hold(self, transaction: list[list[bytes]], args: list[bytes]) -> None:
        """One command of an open transaction; with EXEC all of them are applied."""
        if len(args) == 1 and args[0].upper() == b"EXEC":
            self.discard_open_transaction()
            for queued in transaction:
                self._apply_one(queued)
            return
        transaction.append(args)
        self.held_bytes += len(encode_command(args))
        if self.held_bytes > TRANSACTION_MAX_BYTES:
            raise StreamError("the primary's transaction is too large")

    def _apply_one(self, args: list[bytes]) -> None:
        server = self._server
        if args[0] == b"REPLCONF" or args[0] == b"PING":
            if len(args) > 1 and args[1].upper() == b"GETACK":
                self.ack_wanted = True
                epoch = integer_or_none(args[-1])
                if epoch is not None and server.config.cluster_enabled:
                    server.cluster.on_stream_epoch(epoch)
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
            self._failing(error.encode(), UNKNOWN)
            return
        self._run(command, args)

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
            self._failing(reply, command.full_name)

    def _failing(self, reply: bytes, name: str) -> None:
        if self._on_error is not None:
            self._on_error(reply, name)
        else:
            self._diverged(reply, name)

    def _diverged(self, reply: bytes, name: str) -> None:
        """The primary could do what we can't: our data differ from its (Redis: afterErrorReply)."""
        log.critical(
            "== CRITICAL == This replica is sending an error to its master: '%s' after processing the command '%s'",
            reply[1:-2].decode(errors="replace"), name,
        )  # fmt: skip
        config = self._server.config
        if config.propagation_error_behavior in _PANICS and config.replica_read_only:
            log.critical("This replica panicked sending an error to its master after processing the command '%s'", name)
            self._server.stop(1)
