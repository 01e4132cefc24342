"""Set commands (Redis: t_set.c).

Removing a set's last member deletes its key. In commands on several sets, a missing key is an empty set and a key of
another type is always an error.
"""

from ..execution.client import Client
from ..execution.command import command, key, keys, numkeys
from ..execution.scope import scan_collection
from ..protocol.arguments.multi_key import CardinalityOptions
from ..protocol.arguments.numbers import INT64_MAX, parse_cursor, parse_integer_between, parse_non_negative
from ..protocol.arguments.scan_options import ScanOptions, scan_reply
from ..protocol.errors import CommandError, SyntaxError_
from ..protocol.reply import EMPTY_ARRAY, ONE, ZERO, array, bulk, bulk_array, integer
from ..storage.types.rewrite import is_long_name
from ..storage.types.set import operations as sets
from ._sampling import sample_reply

POP_BATCH_MEMBERS = 1024
"""SPOP with a count is propagated as SREMs of this many members, or in one SREM if the key is long."""

_UNORDERED_TIPS = ("nondeterministic_output_order",)
_STORE_KEYS = key("OW update") + keys("RO access", 2)


@command(
    "sadd",
    arity=-3,
    flags="write denyoom fast",
    keys=key("RW insert"),
    since="1.0.0",
    group="set",
)
def sadd(client: Client, args: list[bytes]) -> bytes:
    """SADD key member [member ...] -> number of members added

    Adds one or more members to a set. Creates the key if it doesn't exist.
    Complexity: O(1) for each element added
    """
    return integer(sets.add(client.db, args[1], args[2:]))


@command(
    "srem",
    arity=-3,
    flags="write fast",
    keys=key("RW delete"),
    since="1.0.0",
    group="set",
)
def srem(client: Client, args: list[bytes]) -> bytes:
    """SREM key member [member ...] -> number of members removed

    Removes one or more members from a set. Deletes the set if the last member was removed.
    Complexity: O(N) where N is the number of members to be removed
    """
    return integer(sets.remove(client.db, args[1], args[2:]))


@command(
    "smove",
    arity=4,
    flags="write fast",
    keys=key("RW access delete") + key("RW insert", 2),
    since="1.0.0",
    group="set",
    event="",
)
def smove(client: Client, args: list[bytes]) -> bytes:
    """SMOVE source destination member -> 1 if it was moved, 0 if it was not in the source

    Moves a member from one set to another.
    Complexity: O(1)
    """
    _, source, destination, member = args
    db = client.db
    origin = sets.lookup_write(db, source)
    if not sets.length(origin):
        return ZERO
    target = sets.lookup_write(db, destination)
    if source == destination:
        return ONE if sets.contains(origin, member) else ZERO
    if not sets.remove(db, source, [member], b"srem", origin):
        return ZERO
    sets.add(db, destination, [member], b"sadd", target)
    return ONE


@command(
    "sismember",
    arity=3,
    flags="readonly fast",
    keys=key("RO"),
    since="1.0.0",
    group="set",
)
def sismember(client: Client, args: list[bytes]) -> bytes:
    """SISMEMBER key member -> 1 or 0

    Determines whether a member belongs to a set.
    Complexity: O(1)
    """
    return ONE if sets.contains(sets.lookup_read(client.db, args[1]), args[2]) else ZERO


@command(
    "smismember",
    arity=-3,
    flags="readonly fast",
    keys=key("RO access"),
    since="6.2.0",
    group="set",
)
def smismember(client: Client, args: list[bytes]) -> bytes:
    """SMISMEMBER key member [member ...] -> array of 1 and 0

    Determines whether multiple members belong to a set.
    Complexity: O(N) where N is the number of elements being checked for membership
    """
    value = sets.lookup_read(client.db, args[1])
    return array([ONE if sets.contains(value, member) else ZERO for member in args[2:]])


@command(
    "scard",
    arity=2,
    flags="readonly fast",
    keys=key("RO"),
    since="1.0.0",
    group="set",
)
def scard(client: Client, args: list[bytes]) -> bytes:
    """SCARD key -> number of members

    Returns the number of members in a set.
    Complexity: O(1)
    """
    return integer(sets.length(sets.lookup_read(client.db, args[1])))


@command(
    "smembers",
    arity=2,
    flags="readonly",
    keys=key("RO access"),
    since="1.0.0",
    group="set",
    tips=_UNORDERED_TIPS,
)
def smembers(client: Client, args: list[bytes]) -> bytes:
    """SMEMBERS key -> set of bulks

    Returns all members of a set.
    Complexity: O(N) where N is the set cardinality
    """
    return client.resp.bulk_set(sets.members_of(sets.lookup_read(client.db, args[1])))


@command(
    "spop",
    arity=-2,
    flags="write fast",
    keys=key("RW access delete"),
    since="1.0.0",
    group="set",
    tips=("nondeterministic_output",),
)
def spop(client: Client, args: list[bytes]) -> bytes:
    """SPOP key [count] -> bulk or null; with a count, a set of bulks

    Returns one or more random members from a set after removing them. Deletes the set with the last member.
    Complexity: Without the count argument O(1), otherwise O(N) where N is the value of the passed count
    """
    if len(args) != 2:
        return _pop_count(client, args)
    member = sets.pop(client.db, args[1])
    if member is None:
        return client.resp.null
    if client.context.journal.active:
        client.propagated = [[b"SREM", args[1], member]]
    return bulk(member)


def _pop_count(client: Client, args: list[bytes]) -> bytes:
    if len(args) > 3:
        raise SyntaxError_
    count = parse_non_negative(args[2])
    db, name = client.db, args[1]
    value = sets.lookup_write(db, name)
    members = sets.sample(db, value, count)
    if 0 < count < sets.length(value):
        sets.remove(db, name, members, None, value)
        size = count if is_long_name(name) else POP_BATCH_MEMBERS
        client.propagated = [[b"SREM", name, *members[at : at + size]] for at in range(0, count, size)]
    elif members:
        db.notify(name, b"spop")
        db.drop(name)
        db.keyspace.dirty += len(members) - 1
        client.propagate_as([b"UNLINK" if client.config.lazyfree_lazy_server_del else b"DEL", name])
    return client.resp.bulk_set(members)


@command(
    "srandmember",
    arity=-2,
    flags="readonly",
    keys=key("RO access"),
    since="1.0.0",
    group="set",
    tips=("nondeterministic_output",),
)
def srandmember(client: Client, args: list[bytes]) -> bytes:
    """SRANDMEMBER key [count] -> bulk or null; with a count, an array of bulks

    Returns one or more random members from a set. A negative count allows repeated members.
    Complexity: Without the count argument O(1), otherwise O(N) where N is its absolute value
    """
    db = client.db
    if len(args) == 2:
        member = sets.random_member(db, sets.lookup_read(db, args[1]))
        return client.resp.null if member is None else bulk(member)
    if len(args) > 3:
        raise SyntaxError_
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    value = sets.lookup_read(db, args[1])
    if not sets.length(value):
        return EMPTY_ARRAY
    return sample_reply(client, count, lambda count: bulk_array(sets.sample(db, value, count)))


@command(
    "sscan",
    arity=-3,
    flags="readonly",
    keys=key("RO access"),
    since="2.8.0",
    group="set",
    tips=("nondeterministic_output",),
)
def sscan(client: Client, args: list[bytes]) -> bytes:
    """SSCAN key cursor [MATCH pattern] [COUNT count] -> [cursor, [member ...]]

    Iterates over members of a set.
    Complexity: O(1) for every call. O(N) for a complete iteration
    """
    cursor = parse_cursor(args[2])
    value = sets.lookup_read(client.db, args[1])
    if not sets.length(value):
        return scan_reply(0, [])
    options = ScanOptions.parse(args, 3)
    cursor, members = scan_collection(client, cursor, lambda at: sets.scan(value, at, options.count))
    return scan_reply(cursor, options.select_names(members))


# Intersection, union and difference


@command(
    "sinter",
    arity=-2,
    flags="readonly",
    keys=keys("RO access"),
    since="1.0.0",
    group="set",
    tips=_UNORDERED_TIPS,
)
def sinter(client: Client, args: list[bytes]) -> bytes:
    """SINTER key [key ...] -> set of bulks

    Returns the intersection of multiple sets.
    Complexity: O(N*M) where N is the cardinality of the smallest set and M is the number of sets
    """
    return client.resp.bulk_set(sets.intersection(client.db, args[1:]))


@command(
    "sinterstore",
    arity=-3,
    flags="write denyoom",
    keys=_STORE_KEYS,
    since="1.0.0",
    group="set",
)
def sinterstore(client: Client, args: list[bytes]) -> bytes:
    """SINTERSTORE destination key [key ...] -> number of members stored

    Stores the intersection of multiple sets in a key.
    Complexity: O(N*M) where N is the cardinality of the smallest set and M is the number of sets
    """
    return integer(sets.store(client.db, args[1], sets.intersection(client.db, args[2:])))


@command(
    "sintercard",
    arity=-3,
    flags="readonly movablekeys",
    keys=numkeys("RO access"),
    since="7.0.0",
    group="set",
)
def sintercard(client: Client, args: list[bytes]) -> bytes:
    """SINTERCARD numkeys key [key ...] [LIMIT limit] -> size of the intersection, at most the limit

    Returns the number of members of the intersection of multiple sets.
    Complexity: O(N*M) where N is the cardinality of the smallest set and M is the number of sets
    """
    number = parse_integer_between(args[1], 1, INT64_MAX, "numkeys should be greater than 0")
    if number > len(args) - 2:
        raise CommandError("Number of keys can't be greater than number of args")
    limit = CardinalityOptions.parse(args, 2 + number).limit
    return integer(len(sets.intersection(client.db, args[2 : 2 + number], limit)))


@command(
    "sunion",
    arity=-2,
    flags="readonly",
    keys=keys("RO access"),
    since="1.0.0",
    group="set",
    tips=_UNORDERED_TIPS,
)
def sunion(client: Client, args: list[bytes]) -> bytes:
    """SUNION key [key ...] -> set of bulks

    Returns the union of multiple sets.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return client.resp.bulk_set(sets.union(client.db, args[1:]))


@command(
    "sunionstore",
    arity=-3,
    flags="write denyoom",
    keys=_STORE_KEYS,
    since="1.0.0",
    group="set",
)
def sunionstore(client: Client, args: list[bytes]) -> bytes:
    """SUNIONSTORE destination key [key ...] -> number of members stored

    Stores the union of multiple sets in a key.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return integer(sets.store(client.db, args[1], sets.union(client.db, args[2:])))


@command(
    "sdiff",
    arity=-2,
    flags="readonly",
    keys=keys("RO access"),
    since="1.0.0",
    group="set",
    tips=_UNORDERED_TIPS,
)
def sdiff(client: Client, args: list[bytes]) -> bytes:
    """SDIFF key [key ...] -> set of bulks

    Returns the difference of multiple sets.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return client.resp.bulk_set(sets.difference(client.db, args[1:]))


@command(
    "sdiffstore",
    arity=-3,
    flags="write denyoom",
    keys=_STORE_KEYS,
    since="1.0.0",
    group="set",
)
def sdiffstore(client: Client, args: list[bytes]) -> bytes:
    """SDIFFSTORE destination key [key ...] -> number of members stored

    Stores the difference of multiple sets in a key.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return integer(sets.store(client.db, args[1], sets.difference(client.db, args[2:])))
