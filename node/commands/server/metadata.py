"""METADATA subcommands, which move the metadata of modules between nodes. See `keyspace.metadata`."""

from __future__ import annotations

from collections.abc import Iterable

from ...cluster.gateway.identity import require_node
from ...execution.client import CLIENT_PRIMARY, Client
from ...execution.command import command
from ...modules import replies
from ...modules.fan_out import Coordinator, run_cluster_wide
from ...protocol.arguments.numbers import INT64_MAX, parse_integer_between
from ...protocol.errors import READONLY, CommandError, SyntaxError_, as_text
from ...protocol.reply import OK, array, integer
from ...server.data_node import DataNode
from ...storage.keyspace import metadata
from ...storage.keyspace.database import Database
from ...storage.keyspace.metadata import Changes, Metadata
from ..components import node_command
from ..docs import container_help

_WRITE = "write admin noscript no_multi"


def clear_metadata(client: Client, databases: Iterable[Database]) -> None:
    """Delete the metadata of flushed databases, if this node is the primary that owns their home slots."""
    dispatcher = client.dispatcher
    if client.flags & CLIENT_PRIMARY or client.context.state.is_replica:
        return
    for database in databases:
        if dispatcher.router is None or dispatcher.router.is_in_shard(database.home_slot):
            database.was_metadata_flushed = True
            if database.metadata.entries:
                metadata.replace(database, Metadata(metadata.next_version(database)), client.context.journal)


def _has_replace(options: list[bytes]) -> bool:
    if [word.upper() for word in options] not in ([], [b"REPLACE"]):
        raise SyntaxError_
    return bool(options)


def _parse(client: Client, args: list[bytes]) -> tuple[Database, int, Changes]:
    databases = client.db.keyspace.databases
    index = parse_integer_between(args[2], 0, len(databases) - 1, "DB index is out of range")
    version = parse_integer_between(args[3], 0, INT64_MAX, "Invalid version")
    return databases[index], version, metadata.decode_changes(args[4])


@command("metadata|versions", arity=2, flags="admin noscript", since="9.0.0", group="server")
def metadata_versions(client: Client, args: list[bytes]) -> bytes:
    """METADATA VERSIONS -> array of integers

    Returns the version of the modules' metadata in each database.
    Complexity: O(N) where N is the number of databases
    """
    return array([integer(database.metadata.version) for database in client.db.keyspace.databases])


@node_command("metadata|offer", arity=-5, flags=_WRITE, since="9.0.0", group="server")
def metadata_offer(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """METADATA OFFER index version entries [REPLACE] -> array of integers

    An internal command that offers another shard's copy of a database's metadata. Replies as METADATA VERSIONS does.
    Complexity: O(N) where N is the size of the metadata
    """
    require_node(client)
    if client.context.state.is_replica:
        raise CommandError(READONLY.message, READONLY.code)
    database, version, entries = _parse(client, args)
    is_home = server.cluster.owns_all([database.home_slot])
    may_replace = _has_replace(args[5:]) and not is_home
    if version != database.metadata.version and (may_replace or not database.metadata.version):
        if is_home and database.was_metadata_flushed:  # since it restarted without a copy
            version, entries = metadata.next_version(database), {}
        metadata.replace(database, Metadata().apply(entries, version), client.context.journal)
        client.propagate_as()
    return metadata_versions(client, args)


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
        for module, existing in () if may_replace else client.db.metadata.entries.items():
            for name, value in changes.get(module, {}).items():
                if existing.get(name, value) != value:
                    raise CommandError(f"The module {module} already has a different '{as_text(name)}'", "BUSYKEY")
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
