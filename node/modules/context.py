"""The `Context` through which a module's command reaches the node and the cluster."""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from ..execution.client import CLIENT_ASKING, CLIENT_READONLY, CLIENT_SCRIPT, CLIENT_TRACKING, CLIENT_TRUSTED, Client
from ..execution.command import CHECK_DENYOOM, Command
from ..execution.interfaces import Reason
from ..execution.scope import served_slots, serves_database
from ..protocol.doubles import format_double
from ..protocol.errors import CommandError
from ..protocol.reply import RESP3, check_reply_size
from .linked_keys import find_linked
from .replies import EncodedReply, decode_reply, encode_reply, encode_text
from .services import Services
from .tasks import Task
from .values import Key, Value, check_is_running

if TYPE_CHECKING:
    from .shard_functions import ShardFunction


Argument = bytes | bytearray | str | int | float | Key[Any]

CALL_DEPTH_MAX: Final = 16
_INHERITED_FLAGS: Final = CLIENT_READONLY | CLIENT_ASKING | CLIENT_TRUSTED | CLIENT_TRACKING


class Context:
    """A running command's access to the node. It is valid until the command returns.

    A command receives it if its first parameter has this type.
    """

    __slots__ = ("_args", "_call_number", "_caller", "_encoded_bytes", "_services")

    def __init__(self, services: Services, caller: Client, args: list[bytes]) -> None:
        self._services = services
        self._caller = caller
        self._args = args
        self._call_number = caller.module_calls
        self._encoded_bytes = 0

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

    @property
    def permissions_id(self) -> object:
        """Identifies the caller's user and its current permissions on this node. Store it with kept results."""
        return self._caller.user.permissions_id

    @property
    def now_ms(self) -> int:
        """The node's Unix time. An in-place command that writes it must use `replicate_as`."""
        return self._caller.clock.unix_ms

    @property
    def metadata(self) -> Mapping[bytes, bytes]:
        """The module's metadata in the selected database. Outside a cluster-wide command, it may lag behind."""
        return MappingProxyType(self._caller.db.metadata.entries.get(self._command.module, {}))

    @property
    def slots(self) -> int:
        """The bitmap of the hash slots to answer for. During a migration, a node also has keys of other slots."""
        return served_slots(self._caller)

    @property
    def local_slot(self) -> int:
        """A hash slot that this node serves, or 0 if it serves none."""
        return max(0, served_slots(self._caller).bit_length() - 1)

    @property
    def is_local(self) -> bool:
        """Whether this node serves the whole database. If it stops doing so, a cluster-wide command starts again."""
        return serves_database(self._caller)

    @property
    def can_wait(self) -> bool:
        """Whether `NotReadyError` leads to a retry, which it does not in a transaction or a script."""
        return self._caller.may_block

    @property
    def is_replaying(self) -> bool:
        """Whether the command comes from the AOF, a primary or a slot migration, and so has been accepted before."""
        return bool(self._caller.flags & CLIENT_TRUSTED)

    @property
    def _command(self) -> Command:
        if self._caller.command is None:
            raise RuntimeError("This is available only to a running command")
        return self._caller.command

    def can_read(self, name: bytes) -> bool:
        """Return whether the caller may read a key of the selected database, and so learn its name."""
        return self._caller.user.can_read(name, self.database)

    def can_access_prefix(self, prefix: bytes, *, write: bool = False) -> bool:
        """Return whether the caller may read every key that starts with `prefix` and, with `write`, change it."""
        user = self._caller.user
        if user.is_unrestricted:
            return True
        # The pattern of `%R~*` matches all keys but the empty one, which matters only if that exists.
        wanted = prefix if prefix or self._caller.db.get_raw(b"") is not None else None
        return user.allows_keys(self._command, self._args, self.database, wanted, is_prefix=True, write=write)

    def check_prefix(self, prefix: bytes, *, write: bool = False) -> None:
        """Raise a `CommandError` with the code NOPERM, and add to the ACL log, unless `can_access_prefix` holds."""
        if not self.can_access_prefix(prefix, write=write):
            self._services.users.log.add(self._caller, self._command, Reason.KEY, prefix + b"*", self.user)
            raise CommandError("No permissions to access a key", "NOPERM")

    def check_key(self, name: bytes, *, write: bool = False) -> None:
        """Like `check_prefix`, for one key that is not an argument of the command."""
        user = self._caller.user
        if user.is_unrestricted:
            return
        if not user.allows_keys(self._command, self._args, self.database, name, is_prefix=False, write=write):
            self._services.users.log.add(self._caller, self._command, Reason.KEY, name, self.user)
            raise CommandError("No permissions to access a key", "NOPERM")

    def read_linked[V: Value](self, key: bytes, name: bytes, cls: type[V]) -> V | None:
        """Return the stored value of `name`, one of the `Value.linked_keys` of `key`. This checks no permissions.

        Returns:
            None unless the value has this type, links back to `key` and, in a cluster, is in the same slot.

        Raises:
            CommandError: If the key is missing, but may only have been migrated. So call this before any change.
        """
        value: V | None = find_linked(self._caller, key, name, cls._type.box)
        return value if value is not None and self._caller.db.exists(name) else None

    def mark_modified(self, name: bytes, event: bytes) -> None:
        """Report that an in-place command has changed a stored value, with one of its keyspace `events`."""
        check_is_running(self._caller, self._call_number)
        self._caller.db.mark_modified(name, event)

    def replicate_as(self, *args: bytes) -> None:
        """Replicate this request instead of the running in-place command. Several calls form a transaction.

        Call it after the change that it describes. Nothing is replicated unless a key has changed.
        """
        caller = self._caller
        check_is_running(caller, self._call_number)
        if caller.propagated is None:
            caller.propagated = [[*args]]
        else:
            caller.propagated.append([*args])

    def encode(self, value: object) -> EncodedReply:
        """Encode a part of the reply now, so that a long reply can be built in steps."""
        part = EncodedReply(encode_reply(value, self._caller.resp))
        self._encoded_bytes += len(part)
        check_reply_size(self._encoded_bytes)
        return part

    def start_task(self, task: Task) -> None:
        """Advance a generator between commands until it ends. It must not use the context, or change stored data.

        Clients wait during each step, so yield at least every few milliseconds.
        """
        self._services.module_tasks.start(task, self._command.module)

    async def fan_out[A, R](
        self, function: ShardFunction[A, R], argument: A, *, slot: int | None = None, skips_unserved: bool = False
    ) -> list[R]:
        """Call a shard function on the primaries until each slot of the database is covered exactly once.

        Args:
            skips_unserved: Do not wait for the slots that are migrating, or whose owner has failed or is down.
            argument: Data that MessagePack can encode, like the results. On this node, neither is copied.
            slot: Call it only for this slot.

        Returns:
            The results in any order. A node may contribute several, for different slots.

        Raises:
            CommandError: If the function raises it, or a shard rejects the command.
        """
        raise RuntimeError("Only a cluster-wide command can fan out")

    async def pause(self) -> None:
        """Let other clients run between the steps of a long command, if it `can_wait`, and restart its time limit."""
        raise RuntimeError("Only an async command can pause")

    async def update_metadata(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Atomically set entries of the module's metadata on all shards. None deletes one. Await nothing after this.

        If the metadata has changed since the command began, the command starts again instead.

        Raises:
            CommandError: If the metadata would exceed 16 MB, or a shard rejects the command.
        """
        raise RuntimeError("Only a cluster-wide command can change metadata")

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
        command = caller.context.table.resolve(request)
        client = self._create_client()
        if (rejection := self._check_admission(client, command, request)) is not None:
            command.rejected += 1
            raise CommandError(rejection.message, rejection.code)
        reply = dispatcher.call(client, command, request)
        caller.commands_processed += client.commands_processed
        if reply.startswith(b"-"):
            raise decode_reply(reply)
        return decode_reply(reply)

    def _create_client(self) -> Client:
        caller = self._caller
        client = Client(caller.context, caller.dispatcher, caller.user)
        client.flags = CLIENT_SCRIPT | caller.flags & _INHERITED_FLAGS
        client.db, client.silent, client.tracking = caller.db, caller.silent, caller.tracking
        client.resp = RESP3
        client.called_from = caller, self._args
        return client

    def _check_admission(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Check what the admission of the module's command has not covered."""
        dispatcher = client.dispatcher
        if not command.takes(len(args)):
            return command.arity_error()
        if "noscript" in command.flags or command.name == "select":
            return CommandError(f"A module cannot call '{command.name}'")
        if (error := self._check_nesting(command)) is not None:
            return error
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

    def _check_nesting(self, command: Command) -> CommandError | None:
        running = self._caller.command
        if running is not None and not running.calls_commands:
            return CommandError("An in-place command cannot call other commands")
        if running is not None and command.may_write and not running.is_write:
            return CommandError(f"'{running.name}' is read-only, so it cannot call '{command.name}'")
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
