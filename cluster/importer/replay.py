"""Turn the commands of a source shard's replication stream into writes to single slots of the target."""

from collections.abc import Callable, Collection, Sequence
from itertools import product

from pyredis_cluster.client.protocol.multi_slot import split_by_slot
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.commands.generic.sort import SortOptions, pattern_slot
from pyredis_cluster.node.execution.acl.database_rules import databases_used, names_databases
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.journal.open_slots import is_setslot
from pyredis_cluster.node.storage.journal.optional import unwrap_optional
from pyredis_cluster.node.storage.types.payload import has_newer_version, load_value

from ..admin.connections import command_text
from ..admin.values import prepare_decoding, to_payload
from ..errors import OperatorError
from ..resharding.slot_keys import slot_in
from .destination import BATCH_MAX_BYTES, Destination, Position, reject_reserved_keys
from .errors import CopyNeeded
from .indexes import changes_definitions, deletes_documents
from .modules import TargetCommands
from .refetch import SourceKey, UncertainKeys, is_reproducible
from .stream import StreamEntry

_KEYLESS_COMMANDS = frozenset(
    {b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH", b"SCRIPT", b"FUNCTION", b"METADATA", b"EXEC"}
)
"""Commands that change no key. Functions and indexes are copied separately, because every shard repeats them."""

_NEED_COPY = frozenset({b"SWAPDB", b"CLUSTER", b"TRIMSLOTS", b"SFLUSH"})
"""Commands that move or drop whole databases or slots."""

_ALL_OR_NOTHING = frozenset({"msetnx", "json.mset"})
"""Commands that a client must not split. They are replicated only if they have set all keys, so the importer can."""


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
        commands: TargetCommands,
        uncertain: UncertainKeys,
    ) -> None:
        self.position = position
        self._destination = destination
        self._slots = slots
        self._map_database = map_database
        self._commands = commands
        self._uncertain = uncertain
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
        self._replace_uncertain_keys()
        self._commit()

    @property
    def is_exact(self) -> bool:
        """Whether the target is known to equal the source at `position`."""
        return not self._uncertain

    def _commit(self) -> None:
        position = Position(self.position.replid, self._offset, self._database)
        self._destination.commit(position, is_resumable=self.is_exact)
        self.position = position

    def _replace_uncertain_keys(self) -> None:
        destination = self._destination
        while dumps := self._uncertain.take_dumps(self._offset):
            for (source_database, key), dump in dumps.items():
                if dump is None:
                    args = [b"UNLINK", key]
                else:
                    args = [b"RESTORE", key, b"%d" % (dump.expiry_ms or 0), dump.payload, b"ABSTTL", b"REPLACE"]
                    args = _convert_restore(args)
                database = self._map_database(source_database)
                destination.add(
                    database, slot_in(database, key, destination.unsharded), encode_command(args), self._offset
                )
                if destination.queued_bytes > BATCH_MAX_BYTES:
                    destination.commit(None)

    def _apply(self, args: list[bytes], encoded: bytes, offset: int) -> None:
        name = args[0].upper()
        if name == b"SELECT":
            self._database = int(args[1])
        elif self._changes_no_key(name, args):
            pass
        elif name in (b"FLUSHALL", b"FLUSHDB"):
            self._commit()
            self._uncertain.discard_dumps()
            self._destination.delete_keys(self._map_database(self._database) if name == b"FLUSHDB" else None, offset)
        elif b"FT." in name and changes_definitions(args):
            if deletes_documents(args):
                raise CopyNeeded(f"the source ran {command_text(args)}")
        elif name in _NEED_COPY:
            raise CopyNeeded(f"the source ran {command_text(args[:2])}")
        else:
            self._write(args, encoded, offset)
        self._offset = offset

    def _changes_no_key(self, name: bytes, args: list[bytes]) -> bool:
        # A database that cannot be imported is empty, because its first key would have stopped the import.
        if name in (b"FLUSHDB", b"DEL", b"UNLINK"):
            return not self._can_import(self._database)
        if name == b"SWAPDB":
            return args[1] == args[2] or not any(self._can_import(int(arg)) for arg in args[1:])
        return name in _KEYLESS_COMMANDS or is_setslot(args)

    def _can_import(self, database: int) -> bool:
        try:
            self._map_database(database)
        except OperatorError:
            return False
        return True

    def _write(self, original: list[bytes], encoded: bytes, offset: int) -> None:
        args = unwrap_optional(original)
        command = self._commands.find(args)
        if command is None or not command.changes_data or not (positions := command.key_positions(args)):
            raise OperatorError(
                f"the source ran `{command_text(args[:2])}`, which this cluster does not support. "
                "Load its module and run the import again. Or stop using it, delete such keys at the source, "
                "run `import --abandon` and start again."
            )
        if command.name in ("restore", "restore-asking"):
            args = _convert_restore(args)
        database, unsharded = self._map_database(self._database), self._destination.unsharded
        keys = [args[position] for position in positions]
        reject_reserved_keys(keys)
        slots = {slot_in(database, key, unsharded) for key in keys}
        patterns = SortOptions.leading(args, 2)[0].key_patterns if command.name == "sort" else []
        uncertain = self._find_uncertain_results(command, args, keys, has_patterns=bool(patterns))
        if names_databases(command):
            args = self._map_arguments(command, args)
            used = [index for index, _ in databases_used(command, args, database)]
            slots.update(slot_in(index, keys[-1], unsharded) for index in used)
        elif patterns and database not in unsharded:
            slots.update(-1 if slot is None else slot for slot in map(pattern_slot, patterns))
        if len(slots) == 1:
            parts = {slots.pop(): encoded if args is original else encode_command(args)}
        else:
            parts = {slot: encode_command(part) for slot, part in _split(command, args, positions).items()}
        # Skip slots that are still migrating into the source shard. Once it owns them, it is copied again.
        owned = [slot for slot in parts if slot in self._slots]
        if owned and uncertain:
            self._uncertain.add(uncertain)
        else:
            for slot in owned:
                self._destination.add(database, slot, parts[slot], offset)

    def _find_uncertain_results(
        self, command: Command, args: list[bytes], keys: Sequence[bytes], *, has_patterns: bool
    ) -> list[SourceKey]:
        """Return the keys to read from the source instead of replaying the command, or none if it can be replayed."""
        is_certain = is_reproducible(args)
        if is_certain and not self._uncertain:
            return []
        databases = {database for database, _ in databases_used(command, args, self._database)}
        if is_certain and not has_patterns and not any(key in self._uncertain for key in product(databases, keys)):
            return []
        written = [args[position] for position, flags in command.key_accesses(args) if "RO" not in flags.split()]
        return [*product(databases, written or keys)]  # XREADGROUP changes keys that it declares as read-only.

    def _map_arguments(self, command: Command, args: list[bytes]) -> list[bytes]:
        mapped = [*args]
        for database, position in databases_used(command, args, self._database):
            if position:
                mapped[position] = b"%d" % self._map_database(database)
        return mapped


def _convert_restore(args: list[bytes]) -> list[bytes]:
    """Return a RESTORE with a payload whose version the nodes accept, or raise OperatorError."""
    if not has_newer_version(args[3]):
        return args
    try:
        return [*args[:3], to_payload(load_value(args[3], prepare_decoding())), *args[4:]]
    except RdbFormatError as error:
        raise OperatorError(f"the source's `{command_text(args[:2])}` cannot be imported: {error.reason}") from error


def _split(command: Command, args: list[bytes], positions: Sequence[int]) -> dict[int, list[bytes]]:
    """Return the command for each slot, or raise OperatorError if its keys depend on each other."""
    if "request_policy:multi_shard" not in command.tips and command.name not in _ALL_OR_NOTHING:
        advice = "Give them a common {hash tag}, or use --map-db to import into an unsharded database."
        if names_databases(command):
            advice += " A key cannot be moved or copied between a sharded and an unsharded database."
        raise OperatorError(
            f"the source ran `{command_text(args)}`, whose keys are in different slots of this cluster. {advice} "
            "Then run `import --abandon` and start again."
        )
    step = positions[1] - positions[0]
    end = positions[-1] + step
    parts, _ = split_by_slot([args[0], *args[positions[0] : end]], step)
    for part in parts.values():
        if command.key_specs[0].keynum is not None:
            part.insert(1, b"%d" % ((len(part) - 1) // step))
        part += args[end:]
    return parts
