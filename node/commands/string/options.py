"""SET, MSETEX and GETEX (Redis: t_string.c).

They are propagated with absolute times and without conditions, so that replicas reach the same state.
"""

from collections.abc import Sequence

from ...execution.client import Client
from ...execution.command import KeySpec, command, key
from ...protocol.arguments.numbers import INT_MAX, integer_or_none
from ...protocol.arguments.options import Options, flag, one_of
from ...protocol.errors import CommandError
from ...protocol.reply import OK, ONE, ZERO, bulk
from ...storage.types.string import operations as strings
from ..generic.expire import TIME_UNITS, Time, expire_at, expiry_ms
from .basic import get, set_expiring
from .compare_and_set import ComparisonOptions, has_comparison_word, is_met


class _TimeOptions(Options):
    time: Time | None = one_of(TIME_UNITS, group="time")


class _MsetexOptions(_TimeOptions):
    nx: bool = flag("NX", group="condition")
    xx: bool = flag("XX", group="condition")
    keep_ttl: bool = flag("KEEPTTL", group="time")


class _SetOptions(_MsetexOptions, ComparisonOptions):
    get: bool = flag("GET")


class _GetexOptions(_TimeOptions):
    persist: bool = flag("PERSIST", group="time")


def _key_flags(args: Sequence[bytes]) -> str:
    if b"GET" in map(bytes.upper, args[3:]):
        return "RW access update"
    return "RW update" if has_comparison_word(args[3:]) else "OW update"


@command(
    "set",
    arity=-3,
    flags="write denyoom",
    keys=(KeySpec("RW access update variable_flags", flags_of=_key_flags),),
    since="1.0.0",
    group="string",
)
def set_(client: Client, args: list[bytes]) -> bytes:
    """SET key value [NX | XX | IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] -> OK | null | bulk

    Sets the string value of a key, ignoring its type. The key is created if it doesn't exist.
    Complexity: O(1)
    """  # noqa: E501
    if len(args) == 3:
        client.db.set(args[1], args[2])
        return OK
    db, name = client.db, args[1]
    options = _SetOptions.parse(args, 3)
    when_ms = options.time and expiry_ms(client, options.time)
    before = get(client, args) if options.get else None
    if (options.nx or options.xx) and (db.lookup_write(name) is not None) is options.nx:
        return before or client.resp.null
    if options.comparison and not is_met(options.comparison, strings.lookup_write(db, name)):
        return before or client.resp.null
    if when_ms is None:
        _set(client, name, args[2], options.keep_ttl)
    elif when_ms > client.clock.unix_ms or not db.has_passed(when_ms):
        set_expiring(client, name, args[2], when_ms)
        if args[3] == b"pxat" and len(args) == 5:  # Redis propagates this as it was spelled.
            client.propagate_as([b"SET", *args[1:]])
    elif db.lookup_write(name) is not None:
        expire_at(client, name, when_ms)
    return before or OK


def _set(client: Client, name: bytes, value: bytes, keep_ttl: bool) -> None:
    """Set a key and keep or clear its TTL. Propagate as an unconditional SET."""
    if keep_ttl:
        old = client.db.lookup_write(name)
        if client.db.keyspace.reports_overwrites:
            client.db.notify_overwritten(name, old, value)
        client.db.put(name, value)
        client.propagated = [[b"SET", name, value, b"KEEPTTL"]]
    else:
        client.db.set(name, value)
        client.propagated = [[b"SET", name, value]]


@command(
    "msetex",
    arity=-4,
    flags="write denyoom",
    keys=(KeySpec("OW update", keynum=(0, 1, 2)),),
    since="8.4.0",
    group="string",
    event="set",
    tips=("request_policy:multi_shard", "response_policy:all_succeeded"),
)
def msetex(client: Client, args: list[bytes]) -> bytes:
    """MSETEX numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] -> 1 | 0

    Atomically sets multiple string keys with a shared expiration in a single operation.
    Complexity: O(N) where N is the number of keys to set.
    """  # noqa: E501
    count = integer_or_none(args[1])
    if count is None or not 0 < count <= INT_MAX:
        raise CommandError("invalid numkeys value")
    stop = 2 + 2 * count
    if stop > len(args):
        raise CommandError("wrong number of key-value pairs")
    options = _MsetexOptions.parse(args, stop)
    when_ms = options.time and expiry_ms(client, options.time)
    db = client.db
    names = args[2:stop:2]
    if (options.nx or options.xx) and any((db.lookup_write(name) is not None) is options.nx for name in names):
        return ZERO
    effects: list[list[bytes]] = []
    for name, value in zip(names, args[3:stop:2], strict=True):
        if when_ms is None:
            _set(client, name, value, options.keep_ttl)
        else:
            set_expiring(client, name, value, when_ms)
        effects += client.propagated or ()
    client.propagated = effects
    return ONE


@command(
    "getex",
    arity=-2,
    flags="write fast",
    keys=key("RW access update"),
    since="6.2.0",
    group="string",
    event="expire",
)
def getex(client: Client, args: list[bytes]) -> bytes:
    """GETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] -> bulk | null

    Returns the string value of a key after setting its expiration time.
    Complexity: O(1)
    """  # noqa: E501
    options = _GetexOptions.parse(args, 2)
    db, name = client.db, args[1]
    value = strings.lookup_read(db, name)
    if value is None:
        return client.resp.null
    if options.time:
        expire_at(client, name, expiry_ms(client, options.time))
    elif options.persist and db.clear_expiry(name):
        db.mark_modified(name, b"persist")
        client.propagate_as([b"PERSIST", name])
    return bulk(value)
