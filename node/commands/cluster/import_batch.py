"""CLUSTER IMPORTBATCH, with which `pyredis-cluster import` applies writes together with their source offset."""

from typing import Final

from pyredis_cluster.client.protocol.error_texts import BAD_DATABASE

from ...execution.client import CLIENT_MIGRATION, Client
from ...execution.command import Command, key
from ...protocol.arguments.numbers import integer_or_none
from ...protocol.errors import CommandError, as_text
from ...protocol.parser import RequestParser
from ...protocol.reply import OK
from ...server.data_node import DataNode
from ...storage.keyspace.database import Database
from ..components import node_command
from .admin import require_cluster
from .restore_batch import NOT_SERVED, RESTORE_BATCH

_Write = tuple[Database, Command, list[bytes]]

_NO_IMPORT: Final = CommandError("No import is in progress on this node", "TRYAGAIN")
_CONFLICT: Final = CommandError("The checkpoint does not have the expected value", "TRYAGAIN")


@node_command(
    "cluster|importbatch",
    arity=6,
    flags="write denyoom admin noscript no_multi",
    keys=key("RW access update", 2),
    categories="dangerous",
    since="9.0.0",
    group="cluster",
    event="",
)
def import_batch(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER IMPORTBATCH checkpoint expected new commands -> OK

    An internal command of `pyredis-cluster import`. If the key `checkpoint` has the value `expected`, which is empty
    for a missing key, it runs the RESP-encoded commands as a replica would and sets the key to `new`, all in one
    transaction unless they are all CLUSTER RESTOREBATCH. If a command fails, it stops and deletes the key.
    Complexity: Depends on the commands
    """
    require_cluster(server)
    _, _, checkpoint, expected, new, encoded = args
    dispatcher, original_db = client.dispatcher, client.db
    if not client.context.expiry_rule.is_importing:
        raise _NO_IMPORT
    if (original_db.lookup_write(checkpoint) or b"") != expected:
        raise _CONFLICT
    writes = _parse_batch(client, encoded)
    # Replicas replay a transaction slowly. Restored keys need none, because restoring them again is harmless.
    is_transaction = any(write.name != RESTORE_BATCH for _, write, _ in writes)
    writes.append((original_db, client.context.table.original[b"set"], [b"SET", checkpoint, new]))
    before = client.context.keyspace.dirty
    client.flags |= CLIENT_MIGRATION
    if is_transaction:
        client.context.journal.begin()
    try:
        for client.db, write, write_args in writes:
            reply = dispatcher.call(client, write, write_args)
            if reply.startswith(b"-"):
                client.db = original_db
                dispatcher.call(client, client.context.table.original[b"del"], [b"DEL", checkpoint])
                if reply == NOT_SERVED.encode():
                    return reply
                # Not raised, because the earlier writes stand.
                return CommandError(f"{_describe(write_args)} failed: {as_text(reply[1:-2])}").encode()
        return OK
    finally:
        if is_transaction:
            client.context.journal.commit()
        client.flags &= ~CLIENT_MIGRATION
        client.db = original_db
        if client.context.keyspace.dirty != before:
            client.propagate_as()


def _parse_batch(client: Client, encoded: bytes) -> list[_Write]:
    """Return the writes of a batch, or raise CommandError unless the client may run all of them here."""
    dispatcher, original_db = client.dispatcher, client.db
    databases = client.context.keyspace.databases
    parser = RequestParser(len(encoded))
    commands = parser.feed(encoded) if encoded else []
    if parser.error is not None or parser.pending_bytes:
        raise CommandError("The batch is not a sequence of RESP commands")
    writes = []
    try:
        for args in commands:
            found = client.context.table.resolve(args, for_replay=True)
            if not found.takes(len(args)):
                raise found.arity_error()
            if (denial := dispatcher.check_permissions(client, found, args)) is not None:
                raise denial
            if found.name == "select":
                index = integer_or_none(args[1])
                if index is None or not 0 <= index < len(databases):
                    raise CommandError(BAD_DATABASE)
                client.db = databases[index]
                continue
            database = client.db
            writes.append((database, found, args))
            if found.name == RESTORE_BATCH:  # It checks its own keys.
                continue
            slots = {database.slot_of(args[at]) for at in found.key_positions(args)}
            if not found.changes_data or len(slots) != 1:
                raise CommandError(f"{_describe(args)} is not a write to one slot")
            assert database.served is not None
            if not database.served[slots.pop()]:
                raise NOT_SERVED
    finally:
        client.db = original_db
    return writes


def _describe(args: list[bytes]) -> str:
    return as_text(b" ".join(arg[:128] for arg in args[:2]))
