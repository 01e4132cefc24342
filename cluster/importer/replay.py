"""Turn the commands of a source shard's replication stream into writes to single slots of the target."""

from __future__ import annotations

from collections.abc import Callable, Collection

from pyredis_cluster.client.protocol.command_table import COMMAND_TABLE, Target
from pyredis_cluster.client.protocol.multi_slot import split_by_slot
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model.slots import hash_tag
from pyredis_cluster.node.dispatch.command import Command, CommandTable
from pyredis_cluster.node.journal.open_slots import is_setslot
from pyredis_cluster.node.journal.optional import unwrap_optional
from pyredis_cluster.node.security.database_rules import databases_used, names_databases

from ..admin.connections import command_text
from ..errors import OperatorError
from ..resharding.slot_keys import slot_in
from .destination import BATCH_MAX_BYTES, Destination, Position, reject_reserved_keys
from .errors import CopyNeeded
from .modules import ModuleCommands
from .stream import StreamEntry

_KEYLESS_COMMANDS = frozenset({b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH", b"SCRIPT", b"FUNCTION"})
"""Commands that change no key. Function libraries are copied separately, because every shard repeats them."""

_NEED_COPY = frozenset({b"SWAPDB", b"CLUSTER", b"TRIMSLOTS", b"SFLUSH"})
"""Commands that move or drop whole databases or slots."""


class Replayer:
    """Applies a stream to a destination from `position` on.

    Args:
        slots: The slots of the source shard.
        map_database: Returns the target database for a source database, or raises OperatorError.

    Attributes:
        position: What has been committed.
    """

    def __init__(
        self,
        destination: Destination,
        position: Position,
        slots: Collection[int],
        map_database: Callable[[int], int],
        table: CommandTable,
        modules: ModuleCommands,
    ) -> None:
        self.position = position
        self._destination = destination
        self._slots = slots
        self._map_database = map_database
        self._table = table
        self._modules = modules
        self._offset, self._database = position.offset, position.database
        self._transaction: list[StreamEntry] | None = None
        """The commands since MULTI, which are held back so that each target node gets its share in one batch."""

    def apply(self, entries: list[StreamEntry]) -> None:
        """Apply and commit commands, apart from those of an unfinished transaction.

        Raises:
            CopyNeeded: If a command can be applied only by copying the shard again.
            OperatorError: If it cannot be applied at all, or the target fails.
        """
        for entry in entries:
            name = entry[0][0].upper()
            if name == b"MULTI":
                self._transaction = []
            elif self._transaction is None:
                self._apply(*entry)
            else:
                self._transaction.append(entry)
                if name == b"EXEC" or entry[2] - self._offset > BATCH_MAX_BYTES:
                    for held in self._transaction:
                        self._apply(*held)
                    self._transaction = None if name == b"EXEC" else []
        self._commit()

    def _commit(self) -> None:
        position = Position(self.position.replid, self._offset, self._database)
        self._destination.commit(position)
        self.position = position

    def _apply(self, args: list[bytes], encoded: bytes, offset: int) -> None:
        name = args[0].upper()
        if name == b"SELECT":
            self._database = int(args[1])
        elif name in (b"FLUSHALL", b"FLUSHDB"):
            self._commit()
            self._destination.delete_keys(self._map_database(self._database) if name == b"FLUSHDB" else None, offset)
        elif name in _NEED_COPY:
            if not is_setslot(args):
                raise CopyNeeded(f"the source ran {command_text(args[:2])}")
        elif name not in _KEYLESS_COMMANDS and name != b"EXEC":
            self._write(args, encoded, offset)
        self._offset = offset

    def _write(self, original: list[bytes], encoded: bytes, offset: int) -> None:
        args = unwrap_optional(original)
        command = self._table.find_for_replay(args)
        if command is None:
            positions = self._modules.key_positions(args)
        else:
            positions = command.key_positions(args) if command.changes_data else []
        if not positions:
            raise OperatorError(
                f"the source ran `{command_text(args[:2])}`, which this cluster does not support. "
                "Load its module and run the import again. Or stop using it, delete such keys at the source, "
                "run `import --abandon` and start again."
            )
        database, unsharded = self._map_database(self._database), self._destination.unsharded
        keys = [args[position] for position in positions]
        reject_reserved_keys(keys)
        slots = {slot_in(database, key, unsharded) for key in keys}
        if command is not None and names_databases(command):
            args = self._map_arguments(command, args)
            used = [index for index, _ in databases_used(command, args, database)]
            slots.update(slot_in(index, keys[-1], unsharded) for index in used)
        elif command is not None and command.name == "sort" and database not in unsharded:
            # A pattern without a fixed hash tag can match keys in any slot.
            patterns = [arg for at, arg in enumerate(args) if b"*" in arg and at not in positions]
            slots.update(-1 if b"*" in hash_tag(each) else slot_in(database, each, ()) for each in patterns)
        if len(slots) == 1:
            parts = {slots.pop(): encoded if args is original else encode_command(args)}
        else:
            parts = {slot: encode_command(part) for slot, part in _split(args).items()}
        for slot, part in parts.items():
            # Skip slots that are still migrating into the source shard. Once it owns them, it is copied again.
            if slot in self._slots:
                self._destination.add(database, slot, part, offset)

    def _map_arguments(self, command: Command, args: list[bytes]) -> list[bytes]:
        mapped = [*args]
        for database, position in databases_used(command, args, self._database):
            if position:
                mapped[position] = b"%d" % self._map_database(database)
        return mapped


def _split(args: list[bytes]) -> dict[int, list[bytes]]:
    """Return the command for each slot, or raise OperatorError if its keys depend on each other."""
    name = args[0].upper()
    if name == b"MSETNX":  # It is replicated only if it has set all keys.
        name = b"MSET"
    spec = COMMAND_TABLE.get(name)
    if spec is None or spec.target is not Target.SPLIT:
        raise OperatorError(
            f"the source ran `{command_text(args)}`, whose keys are in different slots of this cluster. Give them "
            "a common {hash tag}, or use --map-db to import into an unsharded database. "
            "Then run `import --abandon` and start again."
        )
    return split_by_slot([name, *args[1:]], spec.step)[0]
