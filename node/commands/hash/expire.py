"""The times to live of a hash's fields: the HEXPIRE and HTTL families and HPERSIST (Redis: t_hash.c).

Law: times are propagated as absolute (HPEXPIREAT), without the condition that was met, and one that has passed as the
deletion that it is (HDEL).

HGETEX, HSETEX and HGETDEL: fields of a hash read or written together with their times to live (Redis: t_hash.c).

Law: what is propagated names absolute times and no condition; what Redis 7 has a command for goes as that one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import ClassVar

from ...arguments.numbers import INT_MAX, integer_or_none, parse_integer
from ...arguments.options import Options, choice, flag, option
from ...dispatch.command import command, key
from ...errors import CommandError, as_text
from ...keyspace.expiry_rule import ExpiryPolicy
from ...keyspace.field_expiry import set_field_expiry
from ...networking.client import Client
from ...resp.reply import ONE, ZERO, array, integer
from ...values.expiring_hash import ExpiringHash
from ...values.hash import Hash
from ..generic.expire import Conditions
from .basic import read_hash, writable_hash

TIME_MAX_MS = (1 << 46) - 1
"""No field gets a later time (Redis: HFE_MAX_ABS_TIME_MSEC)."""

NO_FIELD = -2
NO_TIME = -1
NOT_MET, EXPIRES, DELETED = 0, 1, 2
"""What HEXPIRE and its kin answer for a field that exists."""


def named_fields(args: list[bytes], first: int) -> list[bytes]:
    """named_fields(args, 2) -> the fields of `FIELDS numfields field ...`, which must be all that follows."""
    if args[first].upper() != b"FIELDS":
        raise CommandError("Mandatory argument FIELDS is missing or not at the right position")
    count = integer_or_none(args[first + 1])
    if count is None or count <= 0:
        raise CommandError("Number of fields must be a positive integer")
    fields = args[first + 2 :]
    if count != len(fields):
        raise CommandError("The `numfields` parameter must match the number of arguments")
    return fields


def fields_option(no_number: str, arguments_each: int = 1) -> Sequence[bytes]:
    """fields: Sequence[bytes] = fields_option("invalid number of fields", 2): FIELDS numfields field value ..., once.

    It may stand before other options and behind them. `no_number` is the error for a number that is none.
    """

    def takes(args: list[bytes], first: int) -> int:
        if first + 1 >= len(args):
            raise CommandError("FIELDS requires at least numfields and one field argument")
        count = integer_or_none(args[first])
        if count is None or not 0 < count <= INT_MAX:
            raise CommandError(no_number)
        if first + 1 + count * arguments_each > len(args):
            raise CommandError("wrong number of arguments")
        return 1 + count * arguments_each

    return option("FIELDS", lambda _, *fields: [*fields], (), takes=takes, once=True)


def refused(word: bytes) -> CommandError:
    """refused(b"FOO") -> the error for an argument that is no option, or FIELDS once more."""
    if word.upper() == b"FIELDS":
        return CommandError("FIELDS keyword specified multiple times")
    return CommandError(f"unknown argument: {as_text(word)}")


class _ExpireOptions(Conditions):
    """Of HEXPIRE and its kin."""

    fields: Sequence[bytes] = fields_option("Parameter `numFields` should be greater than 0")

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """As `Options.rejection`, with the word."""
        return refused(word)

    def check(self) -> None:
        """check() raises CommandError for two conditions, and without fields."""
        if self.nx + self.xx + self.gt + self.lt > 1:
            raise CommandError("Multiple condition flags specified")
        if not self.fields:
            raise CommandError("missing FIELDS argument")


def parse_time(text: bytes) -> int:
    """parse_time(b"10") -> 10: a time of a field, in any unit, which isn't negative."""
    when = parse_integer(text)
    if when < 0:
        raise CommandError("invalid expire time, must be >= 0")
    return when


def field_expiry_ms(client: Client, when: int, unit_ms: int, *, relative: bool) -> int:
    """field_expiry_ms(client, 10, 1000, relative=True) -> the Unix time in ms; an error names the command."""
    when_ms = when * unit_ms + (client.server.clock.now_ms if relative else 0)
    if when_ms > TIME_MAX_MS:
        assert client.command is not None
        raise CommandError(f"invalid expire time in '{client.command.full_name}' command")
    return when_ms


def has_passed(client: Client, when_ms: int) -> bool:
    """has_passed(client, when_ms) -> whether a field that gets that time is deleted; only a serving primary does it."""
    return when_ms <= client.server.clock.now_ms and client.db.keyspace.expiry_policy is ExpiryPolicy.DELETE


def expire_fields_at(client: Client, name: bytes, value: Hash, fields: list[bytes], when_ms: int) -> None:
    """expire_fields_at(client, key, hash, fields, when_ms): they exist; they get that time, or go if it has passed."""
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
    """persist_fields(client, key, hash, fields) -> those that had a time; they have none now."""
    persisted = [field for field in fields if type(value) is ExpiringHash and value.fields.persist(field)]
    if persisted:
        client.db.mark_modified(name, b"hpersist")
        client.propagate_as([b"HPERSIST", name, b"FIELDS", b"%d" % len(persisted), *persisted])
    return persisted


def time_of(value: Hash, field: bytes) -> int | None:
    """time_of(hash, field) -> when the field dies, in Unix ms, or None."""
    return value.fields.times.get(field) if type(value) is ExpiringHash else None


def _expire(client: Client, args: list[bytes], unit_ms: int, *, relative: bool) -> bytes:
    name = args[1]
    value = writable_hash(client, name)
    when_ms = field_expiry_ms(client, parse_time(args[2]), unit_ms, relative=relative)
    options = _ExpireOptions.parse(args, 3)
    options.check()
    passed = has_passed(client, when_ms)
    chosen: dict[bytes, None] = {}
    answers = []
    for field in options.fields:
        if field not in value.fields or (passed and field in chosen):
            answers.append(NO_FIELD)
        elif options.permit(when_ms if field in chosen else time_of(value, field), when_ms):
            chosen[field] = None
            answers.append(DELETED if passed else EXPIRES)
        else:
            answers.append(NOT_MET)
    expire_fields_at(client, name, value, [*chosen], when_ms)
    return array([*map(integer, answers)])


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


def _times_left(client: Client, args: list[bytes], unit_ms: int, since_ms: int) -> bytes:
    value = read_hash(client, args[1])
    answers = []
    for field in named_fields(args, 2):
        if value is None or field not in value.fields:
            answers.append(NO_FIELD)
        elif (when_ms := time_of(value, field)) is None:
            answers.append(NO_TIME)
        else:
            answers.append((when_ms - since_ms + unit_ms - 1) // unit_ms)
    return array([*map(integer, answers)])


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
    return _times_left(client, args, 1000, client.server.clock.now_ms)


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
    return _times_left(client, args, 1, client.server.clock.now_ms)


@command("hexpiretime", arity=-5, flags="readonly fast", keys=key("RO access"), since="7.4.0", group="hash")
def hexpiretime(client: Client, args: list[bytes]) -> bytes:
    """HEXPIRETIME key FIELDS numfields field [field ...] -> array of unix-time-seconds | -1 | -2

    Returns when hash fields expire, as a Unix timestamp in seconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _times_left(client, args, 1000, 0)


@command("hpexpiretime", arity=-5, flags="readonly fast", keys=key("RO access"), since="7.4.0", group="hash")
def hpexpiretime(client: Client, args: list[bytes]) -> bytes:
    """HPEXPIRETIME key FIELDS numfields field [field ...] -> array of unix-time-milliseconds | -1 | -2

    Returns when hash fields expire, as a Unix timestamp in milliseconds.
    Complexity: O(N) where N is the number of specified fields
    """
    return _times_left(client, args, 1, 0)


@command("hpersist", arity=-5, flags="write fast", keys=key("RW update"), since="7.4.0", group="hash")
def hpersist(client: Client, args: list[bytes]) -> bytes:
    """HPERSIST key FIELDS numfields field [field ...] -> array of 1 | -1 | -2

    Removes the time to live of hash fields.
    Complexity: O(N) where N is the number of specified fields
    """
    value = writable_hash(client, args[1])
    fields = named_fields(args, 2)
    present = {field: None for field in fields if field in value.fields}
    persisted = {*persist_fields(client, args[1], value, [*present])}
    answers = []
    for field in fields:
        answers.append(1 if field in persisted else NO_TIME if field in present else NO_FIELD)
        persisted.discard(field)
    return array([*map(integer, answers)])


_Time = tuple[int, int, bool]
"""(time, milliseconds in its unit, whether it is relative)."""


def _in(unit_ms: int, relative: bool) -> Callable[[bytes], _Time]:
    return lambda text: (parse_time(text), unit_ms, relative)


_CONDITIONS = frozenset((b"FNX", b"FXX"))
_TIMES = frozenset((b"EX", b"PX", b"EXAT", b"PXAT"))


class _TimeOptions(Options):
    """One of EX, PX, EXAT and PXAT, once, or what a subclass has in their place."""

    instead: ClassVar[str]

    ex: _Time | None = option("EX", _in(1000, True), None, group="time", once=True)
    px: _Time | None = option("PX", _in(1, True), None, group="time", once=True)
    exat: _Time | None = option("EXAT", _in(1000, False), None, group="time", once=True)
    pxat: _Time | None = option("PXAT", _in(1, False), None, group="time", once=True)

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Why the command takes no such option, or not any more."""
        if word.upper() in _CONDITIONS & cls._words.keys():
            return CommandError("Only one of FXX or FNX arguments can be specified")
        if word.upper() in _TIMES or word.upper() == cls.instead.encode():
            return CommandError(f"Only one of EX, PX, EXAT, PXAT or {cls.instead} arguments can be specified")
        return refused(word)

    def when_ms(self, client: Client) -> int | None:
        """when_ms(client) -> the Unix time in ms that was given, or None."""
        given = self.ex or self.px or self.exat or self.pxat
        if given is None:
            return None
        when, unit_ms, relative = given
        return field_expiry_ms(client, when, unit_ms, relative=relative)


class _GetOptions(_TimeOptions):
    instead = "PERSIST"
    persist: bool = flag("PERSIST", group="time", once=True)
    fields: Sequence[bytes] = fields_option("invalid number of fields")


class _SetOptions(_TimeOptions):
    instead = "KEEPTTL"
    keep_ttl: bool = flag("KEEPTTL", group="time", once=True)
    present: bool | None = choice({"FNX": False, "FXX": True}, None, group="condition", once=True)
    """Whether all fields must be there, or none."""
    fields: Sequence[bytes] = fields_option("invalid number of fields", 2)
    """Each with its value behind it."""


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
    """  # noqa: E501 - COMMAND DOCS reads the syntax from one line
    name = args[1]
    value = writable_hash(client, name)
    options = _GetOptions.parse(args, 2)
    when_ms = options.when_ms(client)
    fields = options.fields
    if not fields:
        raise CommandError("missing FIELDS argument")
    texts = [value.fields.get(field) for field in fields]
    present = [*dict.fromkeys(field for field, text in zip(fields, texts, strict=True) if text is not None)]
    if when_ms is not None:
        if has_passed(client, when_ms):
            texts = _each_once(fields, texts)
        expire_fields_at(client, name, value, present, when_ms)
    elif options.persist:
        persist_fields(client, name, value, present)
    return client.resp.bulks(texts)


def _each_once(fields: Sequence[bytes], texts: list[bytes | None]) -> list[bytes | None]:
    """The fields' texts, for fields that go when they are read: one that is named again isn't there any more."""
    left = dict(zip(fields, texts, strict=True))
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
    fields = named_fields(args, 2)
    texts = _each_once(fields, [value.fields.get(field) for field in fields])
    deleted = [field for field, text in zip(fields, texts, strict=True) if text is not None]
    for field in deleted:
        value.fields.pop(field)
    if deleted:
        client.db.mark_shrunk(args[1], value)
        client.db.keyspace.dirty += len(deleted) - 1
        client.propagate_as([b"HDEL", args[1], *deleted])
    return client.resp.bulks(texts)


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

    Sets hash fields with a time to live, if all of them exist (FXX) or none (FNX). 0: they weren't set.
    Complexity: O(N) where N is the number of fields being set.
    """  # noqa: E501 - COMMAND DOCS reads the syntax from one line
    options = _SetOptions.parse(args, 2)
    when_ms = options.when_ms(client)
    pairs = options.fields
    if not pairs:
        raise CommandError("missing FIELDS argument")
    value = writable_hash(client, args[1])
    fields = pairs[::2]
    if options.present is not None and any((field in value.fields) is not options.present for field in fields):
        return ZERO
    dirty = client.db.keyspace.dirty
    _set(client, args[1], pairs, keeps_times=options.keep_ttl or when_ms is not None)
    if when_ms is not None:
        value = writable_hash(client, args[1])
        if has_passed(client, when_ms):
            expire_fields_at(client, args[1], value, [*dict.fromkeys(fields)], when_ms)
        else:
            set_field_expiry(client.db, args[1], value, fields, when_ms)
            client.db.notify(args[1], b"hexpire")
            client.propagate_as([b"HSETEX", args[1], b"PXAT", b"%d" % when_ms, b"FIELDS", b"%d" % len(fields), *pairs])
    client.db.keyspace.dirty = dirty + len(fields)
    return ONE


def _set(client: Client, name: bytes, pairs: Sequence[bytes], *, keeps_times: bool) -> None:
    """Set the fields as HSET does; it is propagated as that, unless their times are kept."""
    value: Hash = writable_hash(client, name)
    is_new_key = not value.fields
    keeps_times = keeps_times and type(value) is ExpiringHash
    config = client.server.config
    for field, text in zip(pairs[::2], pairs[1::2], strict=True):
        put = value.update if keeps_times and type(value) is ExpiringHash else value.set
        put(field, text, config.hash_max_listpack_entries, config.hash_max_listpack_value)
    if is_new_key:
        client.db.put(name, value)
    else:
        client.db.mark_modified(name)
    if keeps_times:
        client.propagate_as([b"HSETEX", name, b"KEEPTTL", b"FIELDS", b"%d" % (len(pairs) // 2), *pairs])
    else:
        client.propagate_as([b"HSET", name, *pairs])
