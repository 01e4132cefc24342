"""METADATA subcommands, which replay and restore the metadata of modules. See `keyspace.metadata`."""

from collections.abc import Iterable

from pyredis_cluster.client.protocol.error_texts import BAD_DATABASE

from ...execution.client import CLIENT_PRIMARY, Client
from ...execution.command import command
from ...modules import replies
from ...modules.fan_out import Coordinator, run_cluster_wide
from ...protocol.arguments.numbers import INT64_MAX, parse_integer_between
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.reply import OK
from ...server.data_node import DataNode
from ...storage.keyspace import metadata
from ...storage.keyspace.database import Database
from ...storage.keyspace.metadata import Changes, Metadata
from ..components import node_command
from ..docs import container_help

_WRITE = "write admin noscript no_multi"


def clear_metadata(server: DataNode, client: Client, databases: Iterable[Database]) -> None:
    """Delete the metadata of flushed databases."""
    if client.flags & CLIENT_PRIMARY or server.state.is_replica:
        return
    for database in databases:
        if server.catalog is not None:
            server.catalog.flush(database)
        elif database.metadata.entries:
            metadata.replace(database, Metadata(metadata.next_version(database)), server.journal)


def _has_replace(options: list[bytes]) -> bool:
    if [word.upper() for word in options] not in ([], [b"REPLACE"]):
        raise SyntaxError_
    return bool(options)


def _parse(client: Client, args: list[bytes]) -> tuple[Database, int, Changes]:
    databases = client.db.keyspace.databases
    index = parse_integer_between(args[2], 0, len(databases) - 1, BAD_DATABASE)
    version = parse_integer_between(args[3], 0, INT64_MAX, "Invalid version")
    return databases[index], version, metadata.decode_changes(args[4])


@command("metadata|update", arity=5, flags=_WRITE, since="9.0.0", group="server")
def metadata_update(client: Client, args: list[bytes]) -> bytes:
    """METADATA UPDATE index version changes -> OK

    An internal command that records a change of a database's metadata for replicas and the AOF.
    Complexity: O(N) where N is the size of the metadata
    """
    if not client.flags & CLIENT_PRIMARY:
        raise CommandError("METADATA UPDATE is valid only in a replication stream or an AOF")
    database, version, changes = _parse(client, args)
    metadata.replace(database, database.metadata.apply(changes, version), None)
    return OK


@node_command("metadata|restore", arity=-3, flags=f"{_WRITE} denyoom", since="9.0.0", group="server")
def metadata_restore(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """METADATA RESTORE entries [REPLACE] -> OK

    An internal command that adds metadata from a backup to the selected database, on all shards.
    Complexity: O(N) where N is the size of the metadata
    """
    may_replace, changes = _has_replace(args[3:]), metadata.decode_changes(args[2])

    async def restore(context: Coordinator) -> replies.Status:
        context.check_prefix(b"", write=True)
        conflicts = [
            f"'{as_text(name)}' of the module {module}"
            for module, existing in client.db.metadata.entries.items()
            for name, value in changes.get(module, {}).items()
            if existing.get(name, value) != value
        ]
        if conflicts and not may_replace:
            raise CommandError(f"another version of {', '.join(conflicts)}", "BUSYKEY")
        await context.apply_changes(changes)
        return replies.OK

    return run_cluster_wide(server, client, args, restore)


@command("metadata|help", arity=2, flags="loading stale", since="9.0.0", group="server")
def metadata_help(client: Client, args: list[bytes]) -> bytes:
    """METADATA HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
