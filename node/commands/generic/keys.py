"""Commands on keys of any type: DEL, EXISTS, TYPE, RENAME, COPY, MOVE and others (Redis: db.c).

Moved and copied values keep their TTL. UNLINK and the lazyfree directives free large values incrementally.
"""

from functools import partial
from itertools import repeat

from pyredis_cluster.client.protocol.error_texts import BAD_DATABASE

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import KeySpec, command, key, keys
from ...execution.scope import visible_keys, visible_slots
from ...modules.linked_keys import rename_in_linked_keys
from ...protocol.arguments.numbers import INT_MAX, parse_integer_between
from ...protocol.arguments.options import Options, flag, option
from ...protocol.errors import CommandError, NoSuchKeyError, RedirectError
from ...protocol.reply import OK, ONE, ZERO, bulk, integer, simple
from ...storage.keyspace.database import Database
from ...storage.keyspace.slots import random_key
from ...storage.types.base import copy_value, type_of

RANDOM_KEY_TRIES_MAX = 100
"""The limit on retries after RANDOMKEY draws an expired key (Redis: dbRandomKey)."""

_TWO_KEYS = (KeySpec("RW access delete", 1), KeySpec("OW update", 2))


@command(
    "del",
    arity=-2,
    flags="write",
    keys=keys("RM delete"),
    categories="keyspace",
    since="1.0.0",
    group="generic",
    tips=("request_policy:multi_shard", "response_policy:agg_sum"),
)
def del_(client: Client, args: list[bytes]) -> bytes:
    """DEL key [key ...] -> number of keys that were removed

    Deletes one or more keys.
    Complexity: O(N) where N is the number of keys, and for a key that holds a collection the number of its
    elements.
    """
    if client.config.lazyfree_lazy_user_del:
        return unlink(client, args)
    deleted = 0
    for name in args[1:]:
        if client.db.delete(name):
            deleted += 1
    return integer(deleted)


@command(
    "unlink",
    arity=-2,
    flags="write fast",
    keys=keys("RM delete"),
    categories="keyspace",
    since="4.0.0",
    group="generic",
    event="del",
    tips=("request_policy:multi_shard", "response_policy:agg_sum"),
)
def unlink(client: Client, args: list[bytes]) -> bytes:
    """UNLINK key [key ...] -> number of keys that were removed

    Asynchronously deletes one or more keys.
    Complexity: O(1) for each key removed regardless of its size. Then the node does O(N) work in small steps
    in order to reclaim memory, where N is the number of elements of the deleted values.
    """
    return integer(sum(map(client.db.delete, args[1:], repeat(1))))


@command(
    "exists",
    arity=-2,
    flags="readonly fast",
    keys=keys("RO"),
    categories="keyspace",
    since="1.0.0",
    group="generic",
    tips=("request_policy:multi_shard", "response_policy:agg_sum"),
)
def exists(client: Client, args: list[bytes]) -> bytes:
    """EXISTS key [key ...] -> number of keys that exist, counting duplicates

    Determines whether one or more keys exist.
    Complexity: O(N) where N is the number of keys to check.
    """
    found = 0
    for name in args[1:]:
        if client.db.lookup_notouch(name) is not None:
            found += 1
    return integer(found)


@command(
    "touch",
    arity=-2,
    flags="readonly fast",
    keys=keys("RO"),
    categories="keyspace",
    since="3.2.1",
    group="generic",
    tips=("request_policy:multi_shard", "response_policy:agg_sum"),
)
def touch(client: Client, args: list[bytes]) -> bytes:
    """TOUCH key [key ...] -> number of keys that exist

    Returns the number of existing keys out of those specified after updating the time they were last accessed.
    Complexity: O(N) where N is the number of keys that will be touched.
    """
    read = client.db.lookup_read
    return integer(sum(read(name) is not None for name in args[1:]))


@command(
    "type",
    arity=2,
    flags="readonly fast",
    keys=key("RO"),
    categories="keyspace",
    since="1.0.0",
    group="generic",
)
def type_(client: Client, args: list[bytes]) -> bytes:
    """TYPE key -> string | list | set | zset | hash | stream | none

    Determines the type of value stored at a key.
    Complexity: O(1)
    """
    value = client.db.lookup_notouch(args[1])
    return simple(b"none" if value is None else type_of(value).name)


@command(
    "randomkey",
    arity=1,
    flags="readonly",
    categories="keyspace",
    since="1.0.0",
    group="generic",
    tips=("request_policy:all_shards", "response_policy:special", "nondeterministic_output"),
)
def randomkey(client: Client, args: list[bytes]) -> bytes:
    """RANDOMKEY -> bulk | null

    Returns a random key name from the database.
    Complexity: O(1), or O(N) for a user that may read only a small part of the N keys.
    """
    db, slots, user = client.db, visible_slots(client), client.user
    for _ in range(RANDOM_KEY_TRIES_MAX):
        name = db.random_key() if slots is None else random_key(slots, sum(map(len, slots)), db.keyspace.rng)
        if name is None:
            break
        if (user.reads_all_data or user.can_read(name, db.index)) and db.exists(name):
            return bulk(name)
    names = () if user.reads_all_data else [name for name in visible_keys(client) if not db.is_expired(name)]
    return bulk(db.keyspace.rng.choice(names)) if names else client.resp.null


def _move(source: Database, name: bytes, target: Database, new_name: bytes, event: bytes) -> None:
    """Move a value and its TTL, overwriting the target. Count one change and emit `<event>_from` and `<event>_to`."""
    keyspace = source.keyspace
    before = keyspace.dirty
    when_ms = source.expires.get(name)
    value = source.remove(name, b"")
    old = target.replace(new_name, value)
    if when_ms is not None:
        target.set_expiry(new_name, when_ms)
    if keyspace.observers:
        source.notify(name, event + b"_from")
        target.notify(new_name, event + b"_to")
        target.notify_overwritten(new_name, old, value)
    keyspace.dirty = before + 1


@command(
    "rename",
    arity=3,
    flags="write",
    keys=_TWO_KEYS,
    categories="keyspace",
    since="1.0.0",
    group="generic",
    event="",
)
def rename(client: Client, args: list[bytes]) -> bytes:
    """RENAME key newkey -> OK

    Renames a key and overwrites the destination.
    Complexity: O(1)
    """
    db = client.db
    if db.lookup_write(args[1]) is None:
        raise NoSuchKeyError
    if args[1] != args[2]:
        db.lookup_write(args[2])  # an expired destination emits its event first
        rename_in_linked_keys(client, args[1], args[2])
        _move(db, args[1], db, args[2], b"rename")
    return OK


@command(
    "renamenx",
    arity=3,
    flags="write fast",
    keys=(KeySpec("RW access delete", 1), KeySpec("OW insert", 2)),
    categories="keyspace",
    since="1.0.0",
    group="generic",
    event="",
)
def renamenx(client: Client, args: list[bytes]) -> bytes:
    """RENAMENX key newkey -> 1 | 0

    Renames a key only when the target key name doesn't exist.
    Complexity: O(1)
    """
    db = client.db
    if db.lookup_write(args[1]) is None:
        raise NoSuchKeyError
    if db.lookup_write(args[2]) is not None:
        return ZERO
    rename_in_linked_keys(client, args[1], args[2])
    _move(db, args[1], db, args[2], b"rename")
    return ONE


_parse_index = partial(parse_integer_between, low=-INT_MAX - 1, high=INT_MAX)


def _database(client: Client, index: int) -> Database:
    databases = client.db.keyspace.databases
    if not 0 <= index < len(databases):
        raise CommandError(BAD_DATABASE)
    return databases[index]


def _check_slot(client: Client, name: bytes, target: Database, new_name: bytes) -> None:
    """Reject a move between slots, which is possible in a cluster if one of the databases is unsharded.

    A replayed command is exempt, because the database may have been sharded differently when it first ran.
    """
    is_checked = client.db.served is not None and not client.flags & CLIENT_TRUSTED
    if is_checked and client.db.slot_of(name) != target.slot_of(new_name):
        raise RedirectError("Keys in request don't hash to the same slot", "CROSSSLOT")


@command(
    "move",
    arity=3,
    flags="write fast",
    keys=key("RW access update"),
    categories="keyspace",
    since="1.0.0",
    group="generic",
    event="",
)
def move(client: Client, args: list[bytes]) -> bytes:
    """MOVE key db -> 1 | 0

    Moves a key to another database.
    Complexity: O(1)
    """
    if client.config.cluster_enabled and client.config.cluster_databases == 1:
        raise CommandError("MOVE is not allowed in cluster mode")
    target = _database(client, _parse_index(args[2]))
    if target is client.db:
        raise CommandError("source and destination objects are the same")
    _check_slot(client, args[1], target, args[1])
    if client.db.lookup_write(args[1]) is None or target.lookup_write(args[1]) is not None:
        return ZERO
    _move(client.db, args[1], target, args[1], b"move")
    return ONE


class _CopyOptions(Options):
    database: int | None = option("DB", _parse_index, None)
    replace: bool = flag("REPLACE")


@command(
    "copy",
    arity=-3,
    flags="write denyoom",
    keys=(KeySpec("RO access", 1), KeySpec("OW update", 2)),
    categories="keyspace",
    since="6.2.0",
    group="generic",
    event="copy_to",
)
def copy(client: Client, args: list[bytes]) -> bytes:
    """COPY source destination [DB destination-db] [REPLACE] -> 1 | 0

    Copies the value of a key to a new key.
    Complexity: O(N) worst case for collections, where N is the number of nested items. O(1) for strings.
    """
    db = target = client.db
    options, end = _CopyOptions.leading(args, 3)
    if options.database is not None:
        target = _database(client, options.database)
    if end < len(args):
        raise options.rejection(args[end])
    name, new_name = args[1], args[2]
    if target is db and name == new_name:
        raise CommandError("source and destination objects are the same")
    _check_slot(client, name, target, new_name)
    value = db.lookup_read(name)
    if value is None or (target.lookup_write(new_name) is not None and not options.replace):
        return ZERO
    when_ms = db.expiry_ms(name)
    if (old := target.replace(new_name, copy_value(value))) is not None:
        target.notify_overwritten(new_name, old, value)
    if when_ms is not None:
        target.set_expiry(new_name, when_ms)
    return ONE
