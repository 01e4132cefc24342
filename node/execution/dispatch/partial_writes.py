"""Keep replicas and the AOF identical to a node on which a write has failed halfway.

Replaying such a command would apply all of it, and skipping it none. The journal gets its keys as they are instead.
"""

import logging
from collections.abc import Collection

from ...host.internal_errors import panic, report
from ...storage.keyspace.database import Database
from ...storage.types.array.value import Array
from ...storage.types.base import Limits
from ...storage.types.module import Box
from ...storage.types.packed import COLLECTIONS, packed
from ...storage.types.payload import dump_value, load_value
from ...storage.types.stream.value import Stream
from ..client import Client
from ..command import WRITING_KEY_FLAGS, Command

log = logging.getLogger("pyredis")

_NEVER_EMPTY = (COLLECTIONS - {Stream}) | {Array}
_WHOLE_DATABASE_WRITES = ("flushall", "flushdb", "swapdb")


def journal_written_keys(client: Client, command: Command, args: list[bytes]) -> None:
    """Journal each key that a failed write may have changed, in place of the command. O(n) in their size.

    If that fails too, or the write changes whole databases, the process exits, as Redis does after any such error. The
    replicas and the AOF still have the data from before the command.
    """
    keyspace, journal = client.db.keyspace, client.context.journal
    if journal.active and command.name in _WHOLE_DATABASE_WRITES:
        panic(f"the command '{command.name}' may have been applied in part")
    accesses = command.key_accesses(args)
    # XREADGROUP changes keys that it declares as read-only.
    written = [each for each in accesses if not WRITING_KEY_FLAGS.isdisjoint(each[1].split())] or accesses
    if not written:
        return
    indexes = {client.db.index, *(index for index, _ in command.named_databases(args))}
    databases = [each for each in keyspace.databases if each.index in indexes]
    journal_keys(client, command.name, databases, dict.fromkeys(args[position] for position, _ in written))


def journal_keys(client: Client, command_name: str, databases: list[Database], names: Collection[bytes]) -> None:
    """Like `journal_written_keys`, for keys that need not be arguments of the command."""
    keyspace, journal = client.db.keyspace, client.context.journal
    journal.begin()
    try:
        for database in databases:
            for name in names:
                entry = _capture_key(database, name, client.config)
                if not client.silent:
                    journal.append(database.index, entry)
    except Exception as error:
        if journal.active:
            panic(f"the keys of the failed command '{command_name}' cannot be journaled")
        report(f"serializing the keys of the failed command '{command_name}'", error)
    finally:
        journal.commit()
    keyspace.dirty += 1
    client.propagate_as()


def store_as_restored(database: Database, name: bytes, value: object, limits: Limits) -> list[bytes]:
    """Return a RESTORE command for a value, and store exactly what that will decode. The key keeps its TTL."""
    payload = dump_value(value)
    restored = packed(load_value(payload, limits, verify_checksum=False))
    database.put(name, restored)
    database.index_field_ttls(name, restored)
    return [b"RESTORE", name, b"%d" % (database.expiry_ms(name) or 0), payload, b"REPLACE", b"ABSTTL"]


def _capture_key(database: Database, name: bytes, limits: Limits) -> list[bytes]:
    """Return the command that recreates a key. Delete the key if it would make snapshots impossible to load."""
    value = database.lookup_write(name)
    if value is not None and (type(value) not in _NEVER_EMPTY or len(value)):
        try:
            return store_as_restored(database, name, value, limits)
        except Exception as error:
            if not isinstance(value, Box) or isinstance(error.__cause__ or error, MemoryError):
                raise
            report("serializing a module's value", error)
            log.critical("Deleting a value that its module has damaged and can no longer serialize")
    database.delete(name)
    return [b"DEL", name]
