"""Commands for hash field TTLs: the HEXPIRE and HTTL families, HPERSIST, HGETEX, HSETEX and HGETDEL (Redis: t_hash.c).

They are propagated with absolute times and without conditions. An expiry time in the past is propagated as HDEL, and
writes that involve no TTL as HSET or HDEL, which Redis 7 also understands.
"""

from functools import partial
from typing import ClassVar

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import INT_MAX, format_integer, integer_or_none
from ...protocol.arguments.options import Options, choice, flag, one_of, option
from ...protocol.errors import CommandError, NotIntegerError, as_text
from ...protocol.reply import ONE, ZERO, array, integer
from ...storage.keyspace.observer import SubkeyEvent
from ...storage.types.hash import operations as hashes
from ...storage.types.hash.value import KEEP_TTL, NO_FIELD, NO_TTL, TIME_MAX_MS
from ..generic.expire import TIME_UNITS, Conditions, TimeUnit, invalid_time

CONDITION_NOT_MET, TTL_SET, DELETED = map(integer, (0, 1, 2))
"""The replies of the HEXPIRE family for an existing field."""

_Time = tuple[TimeUnit, int]

_CONDITIONS = frozenset((b"FNX", b"FXX"))
_TTL_KEYWORDS = frozenset((b"EX", b"PX", b"EXAT", b"PXAT"))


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


def fields_option(count_error: str, missing_error: str, *, arguments_min: int, arguments_each: int = 1) -> list[bytes]:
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

    return option("FIELDS", lambda _, *fields: [*fields], [], takes=takes, once=True)


def _option_error(word: bytes) -> CommandError:
    """Return the error for an unknown argument or a repeated FIELDS."""
    if word.upper() == b"FIELDS":
        return CommandError("FIELDS keyword specified multiple times")
    shown = word.partition(b"\0")[0]  # Redis prints it as a C string.
    return CommandError(f"unknown argument: {as_text(shown)}")


class _ExpireOptions(Conditions):
    """The options of the HEXPIRE family."""

    fields: list[bytes] = fields_option(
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


def _parse_time(name: str, unit: TimeUnit, arg: bytes) -> int:
    """Parse a non-negative time of the command `name` into milliseconds."""
    when = integer_or_none(arg)
    if when is None:
        raise NotIntegerError
    if when < 0:
        raise CommandError("invalid expire time, must be >= 0")
    if (time_ms := when * unit[0]) > TIME_MAX_MS:
        raise CommandError(f"invalid expire time in '{name}' command")
    return time_ms


def _expiry_ms(client: Client, time: _Time) -> int:
    """Convert a parsed time to Unix milliseconds."""
    (_, is_relative), when_ms = time
    if is_relative and (when_ms := when_ms + client.clock.unix_ms) > TIME_MAX_MS:
        raise invalid_time(client)
    return when_ms


def _delete_fields(client: Client, name: bytes, fields: list[bytes], value: hashes.Found | None = None) -> None:
    """Delete distinct, existing fields."""
    if hashes.delete(client.db, name, fields, value):
        client.propagated = [[b"HDEL", name, *fields]]


def _expire_fields(client: Client, name: bytes, fields: list[bytes], when_ms: int, value: hashes.Found) -> None:
    """Set the expiry time of existing fields. As in Redis, a repeated field is counted and reported each time."""
    if fields:
        hashes.set_expiry(client.db, name, fields, when_ms, value)
        client.db.keyspace.dirty += len(fields) - 1
        if client.context.journal.active:
            count = format_integer(len(fields))
            client.propagated = [[b"HPEXPIREAT", name, format_integer(when_ms), b"FIELDS", count, *fields]]


def _persist_fields(client: Client, name: bytes, fields: list[bytes], value: hashes.Found) -> list[bytes]:
    """Clear the TTLs of fields, and return HPERSIST's reply for each."""
    persisted: dict[bytes, int] = {}
    replies = []
    for at, when_ms in enumerate(hashes.expiry_times(client.db, name, fields, value)):
        if when_ms < 0 or fields[at] in persisted:
            replies.append(integer(min(when_ms, NO_TTL)))
        else:
            persisted[fields[at]] = when_ms
            replies.append(ONE)
    if persisted:
        hashes.set_expiry(client.db, name, [*persisted], NO_TTL, value)
        selection = [b"FIELDS", format_integer(len(persisted)), *persisted]
        client.propagated = [[b"HPERSIST", name, *selection]]
        # A migration or an import can apply this after the expiry time. A Redis replica would then ignore it.
        if min(persisted.values()) <= client.clock.unix_ms:
            client.propagated.insert(0, [b"HPEXPIREAT", name, b"%d" % TIME_MAX_MS, *selection])
    return replies


def _expire(client: Client, args: list[bytes], command_name: str, unit: TimeUnit) -> bytes:
    name = args[1]
    value = hashes.lookup_write(client.db, name)
    when_ms = _expiry_ms(client, (unit, _parse_time(command_name, unit, args[2])))
    options, fields = None, args[5:]
    if args[3] != b"FIELDS" or integer_or_none(args[4]) != len(fields):  # Most calls have no condition.
        options = _ExpireOptions.parse(args, 3)
        options.check()
        fields = options.fields
    passed = client.db.has_passed(when_ms)
    chosen: dict[bytes, int] = {}
    changed: list[bytes] = []
    replies: list[bytes] = []
    for stored_ms in hashes.expiry_times(client.db, name, fields, value):
        field = fields[len(replies)]
        current_ms = chosen.get(field, stored_ms)
        if current_ms == NO_FIELD:
            replies.append(integer(NO_FIELD))
        elif options is None or options.allows(None if current_ms == NO_TTL else current_ms, when_ms):
            chosen[field] = NO_FIELD if passed else when_ms
            changed.append(field)
            replies.append(DELETED if passed else TTL_SET)
        else:
            replies.append(CONDITION_NOT_MET)
    if passed:
        _delete_fields(client, name, changed, value)
    else:
        _expire_fields(client, name, changed, when_ms, value)
    return array(replies)


@command("hexpire", arity=-6, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash")
def hexpire(client: Client, args: list[bytes]) -> bytes:
    """HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets the time to live of hash fields in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, "hexpire", TIME_UNITS["EX"])


@command("hpexpire", arity=-6, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash", event="hexpire")
def hpexpire(client: Client, args: list[bytes]) -> bytes:
    """HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets the time to live of hash fields in milliseconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, "hpexpire", TIME_UNITS["PX"])


@command("hexpireat", arity=-6, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash", event="hexpire")
def hexpireat(client: Client, args: list[bytes]) -> bytes:
    """HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...] -> array of integer

    Sets when hash fields expire, as a Unix timestamp in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _expire(client, args, "hexpireat", TIME_UNITS["EXAT"])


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
    return _expire(client, args, "hpexpireat", TIME_UNITS["PXAT"])


def _field_ttls(client: Client, args: list[bytes], unit_ms: int, since_ms: int) -> bytes:
    value = hashes.lookup_read(client.db, args[1])
    times = hashes.expiry_times(client.db, args[1], parse_fields(args, 2), value)
    replies = []
    for when in times:  # a comprehension would cost a call and a closure
        replies.append(integer(when if when < 0 else -((since_ms - when) // unit_ms)))  # noqa: PERF401
    return array(replies)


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
    value = hashes.lookup_write(client.db, args[1])
    return array(_persist_fields(client, args[1], parse_fields(args, 2), value))


# HGETEX, HGETDEL and HSETEX


class _TimeOptions(Options):
    """At most one of EX, PX, EXAT, PXAT and the subclass's `alternative` keyword."""

    alternative: ClassVar[str]

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return the error for an unknown or conflicting option."""
        if word.upper() in _CONDITIONS & cls._words.keys():
            return CommandError("Only one of FXX or FNX arguments can be specified")
        if word.upper() in _TTL_KEYWORDS or word.upper() == cls.alternative.encode():
            return CommandError(f"Only one of EX, PX, EXAT, PXAT or {cls.alternative} arguments can be specified")
        return _option_error(word)


class _GetOptions(_TimeOptions):
    alternative = "PERSIST"
    time: _Time | None = one_of(TIME_UNITS, group="time", once=True, parse=partial(_parse_time, "hgetex"))
    persist: bool = flag("PERSIST", group="time", once=True)
    fields: list[bytes] = fields_option(
        "invalid number of fields", "wrong number of arguments for 'hgetex' command", arguments_min=1
    )


class _SetOptions(_TimeOptions):
    alternative = "KEEPTTL"
    time: _Time | None = one_of(TIME_UNITS, group="time", once=True, parse=partial(_parse_time, "hsetex"))
    keep_ttl: bool = flag("KEEPTTL", group="time", once=True)
    present: bool | None = choice({"FNX": False, "FXX": True}, None, group="condition", once=True)
    """True if all fields must exist, False if none may."""
    fields: list[bytes] = fields_option(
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
    value = hashes.lookup_write(client.db, name)
    options = _GetOptions.parse(args, 2)
    when_ms = options.time and _expiry_ms(client, options.time)
    fields = options.fields
    if not fields:
        raise CommandError("missing FIELDS argument")
    if when_ms is not None and client.db.has_passed(when_ms):
        return _get_and_delete(client, name, fields, value)
    strings = hashes.get_many(client.db, name, fields, value)
    if len(strings) > 1:
        client.admit_reply(sum(map(len, filter(None, strings))))
    if when_ms is not None:
        existing = [fields[at] for at, string in enumerate(strings) if string is not None]
        _expire_fields(client, name, existing, when_ms, value)
    elif options.persist:
        _persist_fields(client, name, fields, value)
    return client.resp.bulks(strings)


def _get_and_delete(client: Client, name: bytes, fields: list[bytes], value: hashes.Found) -> bytes:
    """Run HGETDEL. A repeated field is null, because its first occurrence deletes it."""
    strings = hashes.get_many(client.db, name, fields, value)
    existing = {fields[at]: string for at, string in enumerate(strings) if string is not None}
    _delete_fields(client, name, [*existing], value)
    return client.resp.bulks([existing.pop(field, None) for field in fields])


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
    value = hashes.lookup_write(client.db, args[1])
    return _get_and_delete(client, args[1], parse_fields(args, 2), value)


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
    when_ms = options.time and _expiry_ms(client, options.time)
    pairs = options.fields
    if not pairs:
        raise CommandError("missing FIELDS argument")
    db, name = client.db, args[1]
    value = hashes.lookup_write(db, name)
    if options.present is not None:
        missing = hashes.get_many(db, name, pairs[::2], value).count(None)
        if missing != (0 if options.present else len(pairs) // 2):
            return ZERO
    if options.keep_ttl and hashes.has_ttls(value):
        hashes.put(db, name, pairs, KEEP_TTL, value)
        client.propagated = [[b"HSETEX", name, b"KEEPTTL", b"FIELDS", format_integer(len(pairs) // 2), *pairs]]
    elif when_ms is None:
        hashes.put(db, name, pairs, NO_TTL, value)
        client.propagated = [[b"HSET", name, *pairs]]
    elif client.db.has_passed(when_ms):
        hashes.put(db, name, pairs, NO_TTL, value)
        fields = [*dict.fromkeys(pairs[::2])]
        _delete_fields(client, name, fields)
        db.keyspace.dirty -= len(fields)  # each pair counts once
    else:
        hashes.put(db, name, pairs, when_ms, value)
        if db.listener is not None:
            db.notify(name, SubkeyEvent(b"hexpire", pairs[::2]) if db.keyspace.reports_subkeys else b"hexpire")
        if client.context.journal.active:
            count = format_integer(len(pairs) // 2)
            client.propagated = [[b"HSETEX", name, b"PXAT", format_integer(when_ms), b"FIELDS", count, *pairs]]
    return ONE
