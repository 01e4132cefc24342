"""Commands on whole databases: KEYS, SCAN, DBSIZE, FLUSHDB, FLUSHALL and SWAPDB (Redis: db.c).

Each SCAN call does bounded work, and a full iteration returns every key that existed throughout. FLUSHDB and FLUSHALL
are always propagated, even if there were no keys.
"""

from pyredis_cluster.client.protocol.error_texts import BAD_DATABASE

from ...execution.client import Client
from ...execution.command import command
from ...execution.scope import check_script_scope, readable_keys, scan_database, visible_keys, visible_slots
from ...protocol.arguments.glob import literal_prefix, matcher
from ...protocol.arguments.numbers import INT_MAX, parse_cursor, parse_integer_between
from ...protocol.arguments.options import option
from ...protocol.arguments.scan_options import ScanOptions, scan_reply
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import OK, bulk_array, integer
from ...server.data_node import DataNode
from ...storage.types.base import type_of
from ..components import node_command
from .metadata import clear_metadata


@command(
    "dbsize",
    arity=1,
    flags="readonly fast",
    categories="keyspace",
    since="1.0.0",
    group="server",
    tips=("request_policy:all_shards", "response_policy:agg_sum"),
)
def dbsize(client: Client, args: list[bytes]) -> bytes:
    """DBSIZE -> number of keys

    Returns the number of keys in the database.
    Complexity: O(1)
    """
    slots = visible_slots(client)
    return integer(len(client.db) if slots is None else sum(map(len, slots)))


@command(
    "keys",
    arity=2,
    flags="readonly",
    categories="keyspace dangerous",
    since="1.0.0",
    group="generic",
    tips=("request_policy:all_shards", "nondeterministic_output_order"),
)
def keys_(client: Client, args: list[bytes]) -> bytes:
    """KEYS pattern -> array of bulk

    Returns all key names that match a pattern.
    Complexity: O(N) with N being the number of keys in the database.
    """
    db, keys = client.db, visible_keys(client)
    names = [*keys] if args[1] == b"*" else [*filter(matcher(args[1]), keys)]
    if db.expires.count:
        names = [name for name in names if not db.is_expired(name)]
    return bulk_array(names)


class KeyScanOptions(ScanOptions):
    """MATCH, COUNT and TYPE, for SCAN and CLUSTERSCAN."""

    type: bytes | None = option("TYPE", bytes.lower, None)

    def select_keys(self, client: Client, names: list[bytes]) -> list[bytes]:
        """Return the keys that match the filters, have not expired, and may be read by the client."""
        db, names = client.db, self.select_names(names)
        if not client.user.reads_all_data:
            names = [*readable_keys(client, names)]
        if db.expires.count:
            # `exists` applies the expiry policy, but takes longer.
            names = [name for name in names if not db.is_expired(name) or db.exists(name)]
        if self.type is not None:
            names = [
                name
                for name in names
                if (value := db.get_raw(name)) is not None and type_of(value).name.lower() == self.type
            ]
        return names


@command(
    "scan",
    arity=-2,
    flags="readonly",
    categories="keyspace",
    since="2.8.0",
    group="generic",
    tips=("nondeterministic_output", "request_policy:special", "response_policy:special"),
)
def scan(client: Client, args: list[bytes]) -> bytes:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type] -> [cursor, [key, ...]]

    Iterates over the key names in the database.
    Complexity: O(1) for every call. O(N) for a complete iteration, including enough command calls for the
    cursor to return back to 0. N is the number of elements inside the collection.
    """
    cursor = parse_cursor(args[1])
    options = KeyScanOptions.parse(args, 2) if len(args) > 2 else KeyScanOptions()
    cursor, names = scan_database(client, cursor, options.count, literal_prefix(options.pattern))
    return scan_reply(cursor, options.select_keys(client, names))


def _counts_as_lazy(client: Client, args: list[bytes]) -> bool:
    """Return whether a flush counts as lazy in the statistics, according to its option or the lazyfree directive.

    Memory is freed incrementally even with SYNC, so that a large flush does not stall the node.
    """
    if len(args) == 1:
        lazily: bool = client.config.lazyfree_lazy_user_flush
        return lazily
    word = args[1].upper()
    if len(args) > 2 or word not in (b"SYNC", b"ASYNC"):
        raise SyntaxError_
    return word == b"ASYNC"


@node_command(
    "flushdb",
    arity=-1,
    flags="write",
    categories="keyspace dangerous",
    since="1.0.0",
    group="server",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"),
)
def flushdb(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """FLUSHDB [ASYNC | SYNC] -> OK

    Removes all keys from the current database.
    Complexity: O(N) where N is the number of keys in the selected database
    """
    check_script_scope(client, client.db.pinned_slot)
    if not client.db.flush(lazily=True, counted=_counts_as_lazy(client, args)):
        client.db.keyspace.dirty += 1  # propagate anyway: a replica may still have keys
    clear_metadata(server, client, [client.db])
    return OK


@node_command(
    "flushall",
    arity=-1,
    flags="write",
    categories="keyspace dangerous",
    since="1.0.0",
    group="server",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"),
)
def flushall(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """FLUSHALL [ASYNC | SYNC] -> OK

    Removes all keys from all databases.
    Complexity: O(N) where N is the total number of keys in all databases
    """
    check_script_scope(client, None)
    if not client.db.keyspace.flush(lazily=True, counted=_counts_as_lazy(client, args)):
        client.db.keyspace.dirty += 1  # propagate anyway: a replica may still have keys
    clear_metadata(server, client, client.db.keyspace.databases)
    server.persistence.on_flushall()
    return OK


@command(
    "swapdb",
    arity=3,
    flags="write fast",
    categories="keyspace dangerous",
    since="4.0.0",
    group="server",
)
def swapdb(client: Client, args: list[bytes]) -> bytes:
    """SWAPDB index1 index2 -> OK

    Swaps two Redis databases.
    Complexity: O(N) where N is the count of clients watching or blocking on keys from both databases.
    """
    if client.config.cluster_enabled:
        raise CommandError("SWAPDB is not allowed in cluster mode")
    keyspace = client.db.keyspace
    first = parse_integer_between(args[1], -INT_MAX - 1, INT_MAX, "invalid first DB index")
    second = parse_integer_between(args[2], -INT_MAX - 1, INT_MAX, "invalid second DB index")
    if not all(0 <= index < len(keyspace.databases) for index in (first, second)):
        raise CommandError(BAD_DATABASE)
    if first == second:
        keyspace.dirty += 1
    else:
        keyspace.swap(first, second)
    return OK
