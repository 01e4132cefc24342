"""The `Context` through which a module calls other commands."""

from __future__ import annotations

from typing import Any, Final

from ..dispatch.client import CLIENT_ASKING, CLIENT_READONLY, CLIENT_SCRIPT, CLIENT_TRACKING, CLIENT_TRUSTED, Client
from ..dispatch.command import CHECK_DENYOOM, Command
from ..errors import CommandError
from ..resp.doubles import format_double
from ..resp.reply import RESP3
from .replies import decode_reply, encode_text
from .values import Key, check_is_running

Argument = bytes | bytearray | str | int | float | Key[Any]

CALL_DEPTH_MAX: Final = 16
_INHERITED_FLAGS: Final = CLIENT_READONLY | CLIENT_ASKING | CLIENT_TRUSTED | CLIENT_TRACKING


class Context:
    """A running command's access to the node. It is valid until the command returns.

    A command receives it if its first parameter has this type.
    """

    __slots__ = ("_args", "_call_number", "_caller")

    def __init__(self, caller: Client, args: list[bytes]) -> None:
        self._caller = caller
        self._args = args
        self._call_number = caller.module_calls

    @property
    def protocol(self) -> int:
        """The caller's RESP version, 2 or 3."""
        return self._caller.resp.version

    @property
    def database(self) -> int:
        """The number of the selected database."""
        return self._caller.db.index

    @property
    def user(self) -> bytes:
        """The name of the caller's ACL user."""
        return self._caller.user.name

    def check_memory(self, size_bytes: int, *, existing_bytes: int = 0) -> None:
        """Check that `maxmemory` allows an allocation that may be much larger than the request.

        Args:
            size_bytes: The memory that is about to be added.
            existing_bytes: The size of the value that it is added to.

        Raises:
            CommandError: With the code OOM, if it does not.
        """
        self._caller.dispatcher.admit_growth(self._caller, existing_bytes + size_bytes, size_bytes)

    def call(self, *args: Argument) -> Any:
        """Run a command with the caller's permissions, and return its reply.

        Strings are returned as bytes, and the other RESP3 types as None, bool, int, float, list and dict. As in a
        script, the command does not block, its keys must be on this node, and a later error does not undo it.

        Raises:
            CommandError: If the command fails or is not allowed.
        """
        caller = self._caller
        check_is_running(caller, self._call_number)
        dispatcher = caller.dispatcher
        request = [*map(_encode_argument, args)]
        command = dispatcher.table.resolve(request)
        client = self._create_client()
        if (rejection := self._check_admission(client, command, request)) is not None:
            command.rejected += 1
            raise CommandError(rejection.message, rejection.code)
        reply = dispatcher.call(client, command, request)
        if reply.startswith(b"-"):
            raise decode_reply(reply)
        return decode_reply(reply)

    def _create_client(self) -> Client:
        caller = self._caller
        client = Client(caller.dispatcher, caller.user)
        client.flags = CLIENT_SCRIPT | caller.flags & _INHERITED_FLAGS
        client.db, client.silent, client.tracking = caller.db, caller.silent, caller.tracking
        client.resp = RESP3
        client.called_from = caller, self._args
        return client

    def _check_admission(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Check what the admission of the module's command has not covered."""
        dispatcher, running = client.dispatcher, self._caller.command
        if not command.takes(len(args)):
            return command.arity_error()
        if "noscript" in command.flags or command.name == "select":
            return CommandError(f"A module cannot call '{command.name}'")
        if running is not None and not running.calls_commands:
            return CommandError("An in-place command cannot call other commands")
        if running is not None and command.may_write and not running.is_write:
            return CommandError(f"'{running.name}' is read-only, so it cannot call '{command.name}'")
        if _call_depth(client) > CALL_DEPTH_MAX:
            return CommandError("Calls between module commands are nested too deeply")
        if (denial := dispatcher.check_permissions(client, command, args)) is not None:
            return denial
        # A redirect would make the caller repeat a command that has partly run.
        if (router := dispatcher.router) is not None and router.redirect(client, command, args) is not None:
            return CommandError("A module attempted to access a key that this node does not serve")
        if command.check_mask & CHECK_DENYOOM:
            dispatcher.admit_growth(client, sum(map(len, args)), 0)
        return None


def _call_depth(client: Client) -> int:
    return 0 if client.called_from is None else 1 + _call_depth(client.called_from[0])


def _encode_argument(argument: Argument) -> bytes:
    if isinstance(argument, Key):
        return argument.name
    if isinstance(argument, bytes | bytearray):
        return bytes(argument)
    if isinstance(argument, str):
        return encode_text(argument)
    if isinstance(argument, float):
        return format_double(argument)
    if isinstance(argument, int) and not isinstance(argument, bool):
        return b"%d" % argument
    raise TypeError(f"Invalid argument type {type(argument).__name__!r}: expected bytes, str, int, float or Key")
