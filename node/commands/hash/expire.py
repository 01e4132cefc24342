"""Commands for hash field TTLs: the HEXPIRE and HTTL families, HPERSIST, HGETEX, HSETEX and HGETDEL (Redis: t_hash.c).

They are propagated with absolute times and without conditions. An expiry time in the past is propagated as HDEL, and
writes that involve no TTL as HSET or HDEL, which Redis 7 also understands.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from ...arguments.numbers import INT_MAX, integer_or_none, parse_integer
from ...arguments.options import Options, choice, flag, option
from ...dispatch.client import Client
from ...dispatch.command import command, key
from ...errors import CommandError, as_text
from ...keyspace.expiry_rule import ExpiryPolicy
from ...keyspace.field_expiry import put_packed_fields, set_field_expiry
from ...resp.reply import ONE, ZERO, array, integer
from ...values.expiring_hash import ExpiringHash
from ...values.hash import Hash
from ..generic.expire import Conditions
from .basic import read_hash, writable_hash

TIME_MAX_MS = (1 << 46) - 1
"""The latest allowed expiry time (Redis: HFE_MAX_ABS_TIME_MSEC)."""

NO_FIELD = -2
NO_TTL = -1
CONDITION_NOT_MET, TTL_SET, DELETED = 0, 1, 2
"""The replies of the HEXPIRE family for an existing field."""

_CONDITIONS = frozenset((b"FNX", b"FXX"))
_TTL_KEYWORDS = frozenset((b"EX", b"PX", b"EXAT", b"PXAT"))
_Time = tuple[int, int, bool]
"""(time, unit in ms, is relative)."""


def parse_fields(args: list[bytes], first: int) -> list[bytes]:
    """Parse `FIELDS numfields field ...`, which must end the command."""
    if args[first].upper() != b"FIELDS":
        raise CommandError("Mandatory argument FIELDS is missing or not at the right position")
    count = integer_or_none(args[first + 1])
    if count is None or count <= 0:
        raise CommandError("Number of fields must be a positive integer")
    fields = args[first + 2 :]
    if count != len(fields):
        raise CommandError("The `numfields` parameter must match the number of arguments")
    return fields


def fields_option(
    count_error: str, missing_error: str, *, arguments_min: int, arguments_each: int = 1
) -> Sequence[bytes]:
    """Declare a `FIELDS numfields ...` option.

    Args:
        count_error: The message for an invalid numfields.
        missing_error: The message if too few arguments follow FIELDS.
        arguments_min: The number of arguments that must follow FIELDS before numfields is read.
        arguments_each: The number of arguments per field.
    """

    def takes(args: list[bytes], first: int) -> int:
        if first + arguments_min > len(args):
            raise CommandError(missing_error)
        count = integer_or_none(args[first])
        if count is None or not 0 < count <= INT_MAX:
            raise CommandError(count_error)
        if first + 1 + count * arguments_each > len(args):
            raise CommandError("wrong number of arguments")
        return 1 + count * arguments_each

    return option("FIELDS", lambda _, *fields: [*fields], (), takes=takes, once=True)


def _option_error(word: bytes) -> CommandError:
    """Return the error for an unknown argument or a repeated FIELDS."""
    if word.upper() == b"FIELDS":
        return CommandError("FIELDS keyword specified multiple times")
    shown = word.partition(b"\0")[0]  # Redis prints it as a C string.
    return CommandError(f"unknown argument: {as_text(shown)}")


class _ExpireOptions(Conditions):
    """The options of the HEXPIRE family."""

    fields: Sequence[bytes] = fields_option(
        "Parameter `numFields` should be greater than 0",
        "FIELDS requires at least numfields and one field argument",
        arguments_min=2,
    )

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return an error that names the argument."""
        return _option_error(word)

    def check(self) -> None:
        """Require FIELDS and at most one condition."""
        if self.nx + self.xx + self.gt + self.lt > 1:
            raise CommandError("Multiple condition flags specified")
        if not self.fields:
            raise CommandError("missing FIELDS argument")


def parse_time(arg: bytes) -> int:
    """Parse a non-negative time in any unit."""
    when = parse_integer(arg)
    if when < 0:
        raise CommandError("invalid expire time, must be >= 0")
    return when


def field_expiry_ms(client: Client, when: int, unit_ms: int, *, relative: bool) -> int:
    """Convert a time to Unix milliseconds, or raise CommandError if it is too large."""
    when_ms = when * unit_ms + (client.clock.unix_ms if relative else 0)
    if when_ms > TIME_MAX_MS:
        assert client.command is not None
        raise _time_too_large(client.command.name)
    return when_ms


def _time_too_large(name: str) -> CommandError:
    return CommandError(f"invalid expire time in '{name}' command")


def has_passed(client: Client, when_ms: int) -> bool:
    """Return whether this expiry time deletes a field immediately. Replicas and loading nodes wait for an HDEL."""
    return when_ms <= client.clock.unix_ms and client.db.keyspace.expiry_policy is ExpiryPolicy.DELETE


def expire_fields_at(client: Client, name: bytes, value: Hash, fields: list[bytes], when_ms: int) -> None:
    """Set the expiry time of existing fields, or delete them if it has passed."""
    if not fields:
        return
    if has_passed(client, when_ms):
        for field in fields:
            value.fields.pop(field, None)
        client.db.mark_shrunk(name, value, b"hdel")
        client.propagate_as([b"HDEL", name, *fields])
    else:
        set_field_expiry(client.db, name, value, fields, when_ms)
        client.db.mark_modified(name, b"hexpire")
        client.propagate_as([b"HPEXPIREAT", name, b"%d" % when_ms, b"FIELDS", b"%d" % len(fields), *fields])
    client.db.keyspace.dirty += len(fields) - 1


def persist_fields(client: Client, name: bytes, value: Hash, fields: list[bytes]) -> list[bytes]:
    """Clear the TTLs of fields and return the fields that had one."""
    if type(value) is not ExpiringHash:
        return []
    expiries = {field: when_ms for field in fields if (when_ms := field_expiry(value, field)) is not None}
    persisted = [*filter(value.fields.persist, expiries)]
    if persisted:
        client.db.mark_modified(name, b"hpersist")
        selection = [b"FIELDS", b"%d" % len(persisted), *persisted]
        # A migration or an import can apply this after the expiry time. A Redis replica would then ignore it.
        is_late = min(expiries.values()) <= client.clock.unix_ms
        extension = [[b"HPEXPIREAT", name, b"%d" % TIME_MAX_MS, *selection]] if is_late else []
        client.propagate_as(*extension, [b"HPERSIST", name, *selection])
    return persisted


def field_expiry(value: Hash, field: bytes) -> int | None:
    """Return a field's expiry time in Unix milliseconds, or None."""
    return value.fields.expiries.get(field) if type(value) is ExpiringHash else None


def _expire(client: Client, args: list[bytes], unit_ms: int, *, relative: bool) -> bytes:
    name = args[1]
    value = writable_hash(client, name)
    when_ms = field_expiry_ms(client, parse_time(args[2]), unit_ms, relative=relative)
    options = _ExpireOptions.parse(args, 3)
    options.check()
    passed = has_passed(client, when_ms)
    chosen: dict[bytes, None] = {}
    replies = []
    for field in options.fields:
        if field not in value.fields or (passed and field in chosen):
            replies.append(NO_FIELD)
        elif options.allows(when_ms if field in chosen else field_expiry(value, field), when_ms):
            chosen[field] = None
            replies.append(DELETED if passed else TTL_SET)
        else:
            replies.append(CONDITION_NOT_MET)
    expire_fields_at(client, name, value, [*chosen], when_ms)
    return array([*map(integer, replies)])


@command("hexpire", arity=-6, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash")
def hexpire(client: Client, args: list[bytes]) -> bytes:
    """HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets the time to live of hash fields in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, 1000, relative=True)


@command("hpexpire", arity=-6, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash", event="hexpire")
def hpexpire(client: Client, args: list[bytes]) -> bytes:
    """HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets the time to live of hash fields in milliseconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, 1, relative=True)


@command("hexpireat", arity=-6, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash", event="hexpire")
def hexpireat(client: Client, args: list[bytes]) -> bytes:
    """HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets when hash fields expire, as a Unix timestamp in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, 1000, relative=False)


@command(
    "hpexpireat",
    arity=-6,
    flags="write fast",
    keys=key("RW update"),
    since="7.4.0",
    group="hash",
    event="hexpire",
)
def hpexpireat(client: Client, args: list[bytes]) -> bytes:
    """HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets when hash fields expire, as a Unix timestamp in milliseconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, 1, relative=False)


def _field_ttls(client: Client, args: list[bytes], unit_ms: int, since_ms: int) -> bytes:
    value = read_hash(client, args[1])
    replies = []
    for field in parse_fields(args, 2):
        if value is None or field not in value.fields:
            replies.append(NO_FIELD)
        elif (when_ms := field_expiry(value, field)) is None:
            replies.append(NO_TTL)
        else:
            replies.append((when_ms - since_ms + unit_ms - 1) // unit_ms)
    return array([*map(integer, replies)])


@command(
    "httl",
    arity=-5,
    flags="readonly fast",
    keys=key("RO access"),
    since="7.4.0",
    group="hash",
    tips=("nondeterministic_output",),
)
def httl(client: Client, args: list[bytes]) -> bytes:
    """HTTL key FIELDS numfields field [field ...] -> array of seconds | -1 | -2

    Returns the time to live of hash fields in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _field_ttls(client, args, 1000, client.clock.unix_ms)


@command(
    "hpttl",
    arity=-5,
    flags="readonly fast",
    keys=key("RO access"),
    since="7.4.0",
    group="hash",
    tips=("nondeterministic_output",),
)
def hpttl(client: Client, args: list[bytes]) -> bytes:
    """HPTTL key FIELDS numfields field [field ...] -> array of milliseconds | -1 | -2

    Returns the time to live of hash fields in milliseconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _field_ttls(client, args, 1, client.clock.unix_ms)


@command("hexpiretime", arity=-5, flags="readonly fast", keys=key("RO access"), since="7.4.0", group="hash")
def hexpiretime(client: Client, args: list[bytes]) -> bytes:
    """HEXPIRETIME key FIELDS numfields field [field ...] -> array of unix-time-seconds | -1 | -2

    Returns when hash fields expire, as a Unix timestamp in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _field_ttls(client, args, 1000, 0)


@command("hpexpiretime", arity=-5, flags="readonly fast", keys=key("RO access"), since="7.4.0", group="hash")
def hpexpiretime(client: Client, args: list[bytes]) -> bytes:
    """HPEXPIRETIME key FIELDS numfields field [field ...] -> array of unix-time-milliseconds | -1 | -2

    Returns when hash fields expire, as a Unix timestamp in milliseconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _field_ttls(client, args, 1, 0)


@command("hpersist", arity=-5, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash")
def hpersist(client: Client, args: list[bytes]) -> bytes:
    """HPERSIST key FIELDS numfields field [field ...] -> array of 1 | -1 | -2

    Removes the time to live of hash fields.
    Complexity: O(N) where N is the number of specified fields
    """
    value = writable_hash(client, args[1])
    fields = parse_fields(args, 2)
    present = {field: None for field in fields if field in value.fields}
    persisted = {*persist_fields(client, args[1], value, [*present])}
    replies = []
    for field in fields:
        replies.append(1 if field in persisted else NO_TTL if field in present else NO_FIELD)
        persisted.discard(field)
    return array([*map(integer, replies)])


# HGETEX, HGETDEL and HSETEX


def _time_option(name: str, word: str) -> _Time | None:
    """Declare EX, PX, EXAT or PXAT for the command `name`."""
    unit_ms, relative = 1000 if word.startswith("EX") else 1, not word.endswith("AT")

    def parse(arg: bytes) -> _Time:
        when = parse_time(arg)
        if when * unit_ms > TIME_MAX_MS:
            raise _time_too_large(name)
        return when, unit_ms, relative

    return option(word, parse, None, group="time", once=True)


class _TimeOptions(Options):
    """At most one of EX, PX, EXAT, PXAT and the subclass's `alternative` keyword."""

    alternative: ClassVar[str]

    ex: _Time | None
    px: _Time | None
    exat: _Time | None
    pxat: _Time | None

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return the error for an unknown or conflicting option."""
        if word.upper() in _CONDITIONS & cls._words.keys():
            return CommandError("Only one of FXX or FNX arguments can be specified")
        if word.upper() in _TTL_KEYWORDS or word.upper() == cls.alternative.encode():
            return CommandError(f"Only one of EX, PX, EXAT, PXAT or {cls.alternative} arguments can be specified")
        return _option_error(word)

    def when_ms(self, client: Client) -> int | None:
        """Return the given expiry time in Unix milliseconds, or None."""
        given = self.ex or self.px or self.exat or self.pxat
        if given is None:
            return None
        when, unit_ms, relative = given
        return field_expiry_ms(client, when, unit_ms, relative=relative)


class _GetOptions(_TimeOptions):
    alternative = "PERSIST"
    ex, px, exat, pxat = (_time_option("hgetex", word) for word in ("EX", "PX", "EXAT", "PXAT"))
    persist: bool = flag("PERSIST", group="time", once=True)
    fields: Sequence[bytes] = fields_option(
        "invalid number of fields", "wrong number of arguments for 'hgetex' command", arguments_min=1
    )


class _SetOptions(_TimeOptions):
    alternative = "KEEPTTL"
    ex, px, exat, pxat = (_time_option("hsetex", word) for word in ("EX", "PX", "EXAT", "PXAT"))
    keep_ttl: bool = flag("KEEPTTL", group="time", once=True)
    present: bool | None = choice({"FNX": False, "FXX": True}, None, group="condition", once=True)
    """True if all fields must exist, False if none may."""
    fields: Sequence[bytes] = fields_option(
        "invalid number of fields", "wrong number of arguments for 'hsetex' command", arguments_min=1, arguments_each=2
    )
    """Alternating fields and values."""


@command(
    "hgetex",
    arity=-5,
    flags="write fast",
    keys=key("RW access update"),
    since="8.0.0",
    group="hash",
    event="hexpire",
)
def hgetex(client: Client, args: list[bytes]) -> bytes:
    """HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...] -> array of bulk | null

    Returns the values of hash fields, and sets or removes their time to live.
    Complexity: O(N) where N is the number of specified fields
    """  # noqa: E501
    name = args[1]
    value = writable_hash(client, name)
    options = _GetOptions.parse(args, 2)
    when_ms = options.when_ms(client)
    fields = options.fields
    if not fields:
        raise CommandError("missing FIELDS argument")
    values = [value.fields.get(field) for field in fields]
    present = [*dict.fromkeys(field for field, string in zip(fields, values, strict=True) if string is not None)]
    if when_ms is not None:
        if has_passed(client, when_ms):
            values = _null_repeats(fields, values)
        expire_fields_at(client, name, value, present, when_ms)
    elif options.persist:
        persist_fields(client, name, value, present)
    return client.resp.bulks(values)


def _null_repeats(fields: Sequence[bytes], values: list[bytes | None]) -> list[bytes | None]:
    """Replace the values of repeated fields with None, because the first occurrence deletes the field."""
    left = dict(zip(fields, values, strict=True))
    return [left.pop(field, None) for field in fields]


@command(
    "hgetdel",
    arity=-5,
    flags="write fast",
    keys=key("RW access delete"),
    since="8.0.0",
    group="hash",
    event="hdel",
)
def hgetdel(client: Client, args: list[bytes]) -> bytes:
    """HGETDEL key FIELDS numfields field [field ...] -> array of bulk | null

    Returns the values of hash fields and deletes them. Deletes the hash if no fields remain.
    Complexity: O(N) where N is the number of specified fields
    """
    value = writable_hash(client, args[1])
    fields = parse_fields(args, 2)
    values = _null_repeats(fields, [value.fields.get(field) for field in fields])
    deleted = [field for field, string in zip(fields, values, strict=True) if string is not None]
    for field in deleted:
        value.fields.pop(field)
    if deleted:
        client.db.mark_shrunk(args[1], value)
        client.db.keyspace.dirty += len(deleted) - 1
        client.propagate_as([b"HDEL", args[1], *deleted])
    return client.resp.bulks(values)


@command(
    "hsetex",
    arity=-6,
    flags="write denyoom fast",
    keys=key("RW update"),
    since="8.0.0",
    group="hash",
    event="hset",
)
def hsetex(client: Client, args: list[bytes]) -> bytes:
    """HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...] -> 1 | 0

    Sets hash fields and their time to live. Sets nothing if FXX is given and a field is missing, or if FNX is given and
    a field exists.
    Complexity: O(N) where N is the number of fields being set.
    """  # noqa: E501
    options = _SetOptions.parse(args, 2)
    when_ms = options.when_ms(client)
    pairs = options.fields
    if not pairs:
        raise CommandError("missing FIELDS argument")
    db, name = client.db, args[1]
    if options.present is not None:
        value = writable_hash(client, name)
        if any((field in value.fields) is not options.present for field in pairs[::2]):
            return ZERO
    count = len(pairs) // 2
    dirty = db.keyspace.dirty
    if when_ms is None:
        if type(_set(client, name, pairs, keep_ttls=options.keep_ttl)) is ExpiringHash and options.keep_ttl:
            client.propagate_as([b"HSETEX", name, b"KEEPTTL", b"FIELDS", b"%d" % count, *pairs])
        else:
            client.propagate_as([b"HSET", name, *pairs])
    elif has_passed(client, when_ms):
        value = _set(client, name, pairs, keep_ttls=True)
        expire_fields_at(client, name, value, [*dict.fromkeys(pairs[::2])], when_ms)
    else:
        config = client.config
        entries_max, value_max_bytes = config.hash_max_listpack_entries, config.hash_max_listpack_value
        if not put_packed_fields(db, name, pairs, when_ms, entries_max, value_max_bytes):
            set_field_expiry(db, name, _set(client, name, pairs, keep_ttls=True), pairs[::2], when_ms)
        db.notify(name, b"hexpire")
        client.propagated = [[b"HSETEX", name, b"PXAT", b"%d" % when_ms, b"FIELDS", b"%d" % count, *pairs]]
    db.keyspace.dirty = dirty + count
    return ONE


def _set(client: Client, name: bytes, pairs: Sequence[bytes], *, keep_ttls: bool) -> Hash:
    """Set fields in the unpacked hash, and return it."""
    value = writable_hash(client, name)
    is_new_key = not value.fields
    config = client.config
    for at in range(0, len(pairs), 2):
        put = value.update if keep_ttls and type(value) is ExpiringHash else value.set
        put(pairs[at], pairs[at + 1], config.hash_max_listpack_entries, config.hash_max_listpack_value)
    if is_new_key:
        client.db.put(name, value)
    else:
        client.db.mark_modified(name)
    return value
