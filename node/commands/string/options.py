"""SET, MSETEX and GETEX (Redis: t_string.c).

They are propagated with absolute times and without conditions, so that replicas reach the same state.
"""

from __future__ import annotations

from collections.abc import Sequence

from ...arguments.numbers import INT_MAX, integer_or_none
from ...arguments.options import flag
from ...dispatch.client import Client
from ...dispatch.command import KeySpec, command, key
from ...errors import CommandError, WrongTypeError
from ...keyspace.expiry_rule import ExpiryPolicy
from ...resp.reply import ONE, ZERO
from ..generic.expire import TimeOptions, expire_at, expiry_ms
from .basic import get, set_expiring
from .compare_and_set import Comparison, has_comparison_word

_TTL_KEYWORDS = {
    **dict.fromkeys((b"EX", b"ex"), (1000, True)),
    **dict.fromkeys((b"PX", b"px"), (1, True)),
    **dict.fromkeys((b"EXAT", b"exat"), (1000, False)),
    **dict.fromkeys((b"PXAT", b"pxat"), (1, False)),
}
"""Maps a TTL keyword to (unit in ms, is relative), so that the most common calls can skip the options parser."""


class _MsetexOptions(TimeOptions):
    nx: bool = flag("NX", group="condition")
    xx: bool = flag("XX", group="condition")
    keep_ttl: bool = flag("KEEPTTL", group="time")


class _SetOptions(_MsetexOptions, Comparison):
    get: bool = flag("GET")


class _GetexOptions(TimeOptions):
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
        return b"+OK\r\n"
    if len(args) == 5 and (ttl_format := _TTL_KEYWORDS.get(args[3])) is not None:
        when_ms = expiry_ms(client, args[4], *ttl_format)
        if ttl_format[1]:
            return set_expiring(client, args[1], args[2], when_ms)
        return _set_until(client, args[1], args[2], when_ms, args[3] if ttl_format[0] == 1 else b"PXAT")
    return _set_with_options(client, args, _SetOptions.parse(args, 3))


def _set_with_options(client: Client, args: list[bytes], options: _SetOptions) -> bytes:
    name, value = args[1], args[2]
    db = client.db
    when_ms = options.when_ms(client)
    before = get(client, args) if options.get else None
    if (options.nx or options.xx) and (db.lookup_write(name) is not None) is options.nx:
        return client.resp.null if before is None else before
    if options.has_comparison and not options.is_met_by(db.lookup_write(name)):
        return client.resp.null if before is None else before
    if when_ms is None:
        _set(client, name, value, None, options.keep_ttl)
    else:
        _set_until(client, name, value, when_ms)
    return b"+OK\r\n" if before is None else before


def _set_until(client: Client, name: bytes, value: bytes, when_ms: int, word: bytes = b"PXAT") -> bytes:
    """Set a key with an expiry time. If that has passed, a primary deletes the key, as Redis 8 and Valkey 9 do."""
    db = client.db
    if when_ms > client.clock.unix_ms or db.keyspace.expiry_policy is not ExpiryPolicy.DELETE:
        return set_expiring(client, name, value, when_ms, word)
    if db.lookup_write(name) is not None:
        expire_at(client, name, when_ms)
    return b"+OK\r\n"


def _set(client: Client, name: bytes, value: bytes, when_ms: int | None, keep_ttl: bool) -> None:
    """Set a key and set, keep or clear its TTL. Propagate as an unconditional SET."""
    if when_ms is not None:
        set_expiring(client, name, value, when_ms)
    elif keep_ttl:
        client.db.lookup_write(name)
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
    when_ms = options.when_ms(client)
    db = client.db
    names = args[2:stop:2]
    if (options.nx or options.xx) and any((db.lookup_write(name) is not None) is options.nx for name in names):
        return ZERO
    effects: list[list[bytes]] = []
    for name, value in zip(names, args[3:stop:2], strict=True):
        _set(client, name, value, when_ms, options.keep_ttl)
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
    ttl_format = _TTL_KEYWORDS.get(args[2]) if len(args) == 4 else None
    options = _GetexOptions.parse(args, 2) if ttl_format is None and len(args) > 2 else None
    name = args[1]
    db = client.db
    value = db.lookup_read(name)
    if value is None:
        return client.resp.null
    if type(value) is not bytes and type(value) is not bytearray:
        raise WrongTypeError
    reply = b"$%d\r\n%b\r\n" % (len(value), value)
    if ttl_format is not None:
        when_ms: int | None = expiry_ms(client, args[3], *ttl_format)
    else:
        when_ms = None if options is None else options.when_ms(client)
    if when_ms is not None:
        expire_at(client, name, when_ms)
    elif options is not None and options.persist and db.clear_expiry(name):
        db.mark_modified(name, b"persist")
        client.propagate_as([b"PERSIST", name])
    return reply
