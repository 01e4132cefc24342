"""Commands for key TTLs: the EXPIRE and TTL families and PERSIST (Redis: expire.c).

Expiry times are propagated as PEXPIREAT, or as a deletion if they are in the past.
"""

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import INT64_MAX, INT64_MIN, format_integer, integer_or_none
from ...protocol.arguments.options import Options, flag
from ...protocol.errors import CommandError, NotIntegerError, as_text
from ...protocol.reply import MINUS_ONE, MINUS_TWO, ONE, ZERO, integer

TimeUnit = tuple[int, bool]
"""The milliseconds per unit, and whether the time is relative to now."""

Time = tuple[TimeUnit, bytes]

TIME_UNITS: dict[str, TimeUnit] = {"EX": (1000, True), "PX": (1, True), "EXAT": (1000, False), "PXAT": (1, False)}


def invalid_time(client: Client) -> CommandError:
    assert client.command is not None
    return CommandError(f"invalid expire time in '{client.command.name}' command")


def expiry_ms(client: Client, time: Time) -> int:
    """Parse the positive time of SET and related commands into Unix ms (Redis: getExpireMillisecondsOrReply)."""
    (unit_ms, is_relative), arg = time
    when = integer_or_none(arg)
    if when is None:
        raise NotIntegerError
    when_ms = when * unit_ms + (client.clock.unix_ms if is_relative else 0)
    if when <= 0 or when_ms > INT64_MAX:
        raise invalid_time(client)
    return when_ms


def expire_at(client: Client, name: bytes, when_ms: int) -> None:
    """Set an existing key's expiry time, or delete the key if that time has passed.

    Replicas and loading nodes keep the key and wait for a DEL (Redis: checkAlreadyExpired). The change is propagated
    as PEXPIREAT, DEL or UNLINK.
    """
    db = client.db
    if when_ms <= client.clock.unix_ms and db.has_passed(when_ms):
        db.drop(name)
        client.propagate_as([b"UNLINK" if client.config.lazyfree_lazy_expire else b"DEL", name])
        return
    db.set_expiry(name, when_ms)
    db.mark_modified(name)
    if client.context.journal.active:
        client.propagated = [[b"PEXPIREAT", name, format_integer(when_ms)]]


class Conditions(Options):
    """The NX, XX, GT and LT conditions for replacing an expiry time."""

    nx: bool = flag("NX")
    xx: bool = flag("XX")
    gt: bool = flag("GT")
    lt: bool = flag("LT")

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return an error that names the argument."""
        return CommandError(f"Unsupported option {as_text(word)}")

    def check(self) -> None:
        """Reject incompatible conditions."""
        if self.nx and (self.xx or self.gt or self.lt):
            raise CommandError("NX and XX, GT or LT options at the same time are not compatible")
        if self.gt and self.lt:
            raise CommandError("GT and LT options at the same time are not compatible")

    def allows(self, current_ms: int | None, when_ms: int) -> bool:
        """Return whether the new expiry time may be set. No TTL compares as infinite."""
        if current_ms is None:
            return not (self.xx or self.gt)
        return not (self.nx or (self.gt and when_ms <= current_ms) or (self.lt and when_ms >= current_ms))


def _expire(client: Client, args: list[bytes], unit_ms: int, base_ms: int) -> bytes:
    conditions = None
    if len(args) > 3:
        conditions = Conditions.parse(args, 3)
        conditions.check()
    when = integer_or_none(args[2])  # saves a call to parse_integer on this hot path
    if when is None:
        raise NotIntegerError
    when_ms = when * unit_ms + base_ms
    if when_ms > INT64_MAX or (when < 0 and when * unit_ms < INT64_MIN):
        raise invalid_time(client)
    name = args[1]
    db = client.db
    if db.lookup_write(name) is None:
        return ZERO
    if conditions is not None and not conditions.allows(db.expiry_ms(name), when_ms):
        return ZERO
    expire_at(client, name, when_ms)
    return ONE


@command(
    "expire",
    arity=-3,
    flags="write fast",
    keys=key("RW update"),
    categories="keyspace",
    since="1.0.0",
    group="generic",
)
def expire(client: Client, args: list[bytes]) -> bytes:
    """EXPIRE key seconds [NX | XX | GT | LT] -> 1 | 0

    Sets the expiration time of a key in seconds.
    Complexity: O(1)
    """
    return _expire(client, args, 1000, client.clock.unix_ms)


@command(
    "pexpire",
    arity=-3,
    flags="write fast",
    keys=key("RW update"),
    categories="keyspace",
    since="2.6.0",
    group="generic",
    event="expire",
)
def pexpire(client: Client, args: list[bytes]) -> bytes:
    """PEXPIRE key milliseconds [NX | XX | GT | LT] -> 1 | 0

    Sets the expiration time of a key in milliseconds.
    Complexity: O(1)
    """
    return _expire(client, args, 1, client.clock.unix_ms)


@command(
    "expireat",
    arity=-3,
    flags="write fast",
    keys=key("RW update"),
    categories="keyspace",
    since="1.2.0",
    group="generic",
    event="expire",
)
def expireat(client: Client, args: list[bytes]) -> bytes:
    """EXPIREAT key unix-time-seconds [NX | XX | GT | LT] -> 1 | 0

    Sets the expiration time of a key to a Unix timestamp.
    Complexity: O(1)
    """
    return _expire(client, args, 1000, 0)


@command(
    "pexpireat",
    arity=-3,
    flags="write fast",
    keys=key("RW update"),
    categories="keyspace",
    since="2.6.0",
    group="generic",
    event="expire",
)
def pexpireat(client: Client, args: list[bytes]) -> bytes:
    """PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] -> 1 | 0

    Sets the expiration time of a key to a Unix milliseconds timestamp.
    Complexity: O(1)
    """
    return _expire(client, args, 1, 0)


def _ttl(client: Client, name: bytes, unit_ms: int, since_ms: int) -> bytes:
    db = client.db
    if db.lookup_notouch(name) is None:
        return MINUS_TWO
    when_ms = db.expires.get(name)
    if when_ms is None:
        return MINUS_ONE
    left_ms = when_ms - since_ms if when_ms > since_ms else 0
    return integer(left_ms if unit_ms == 1 else (left_ms + 500) // 1000)


@command(
    "ttl",
    arity=2,
    flags="readonly fast",
    keys=key("RO access"),
    categories="keyspace",
    since="1.0.0",
    group="generic",
    tips=("nondeterministic_output",),
)
def ttl(client: Client, args: list[bytes]) -> bytes:
    """TTL key -> seconds | -1 | -2

    Returns the expiration time in seconds of a key.
    Complexity: O(1)
    """
    return _ttl(client, args[1], 1000, client.clock.unix_ms)


@command(
    "pttl",
    arity=2,
    flags="readonly fast",
    keys=key("RO access"),
    categories="keyspace",
    since="2.6.0",
    group="generic",
    tips=("nondeterministic_output",),
)
def pttl(client: Client, args: list[bytes]) -> bytes:
    """PTTL key -> milliseconds | -1 | -2

    Returns the expiration time in milliseconds of a key.
    Complexity: O(1)
    """
    return _ttl(client, args[1], 1, client.clock.unix_ms)


@command(
    "expiretime",
    arity=2,
    flags="readonly fast",
    keys=key("RO access"),
    categories="keyspace",
    since="7.0.0",
    group="generic",
)
def expiretime(client: Client, args: list[bytes]) -> bytes:
    """EXPIRETIME key -> unix-time-seconds | -1 | -2

    Returns the expiration time of a key as a Unix timestamp.
    Complexity: O(1)
    """
    return _ttl(client, args[1], 1000, 0)


@command(
    "pexpiretime",
    arity=2,
    flags="readonly fast",
    keys=key("RO access"),
    categories="keyspace",
    since="7.0.0",
    group="generic",
)
def pexpiretime(client: Client, args: list[bytes]) -> bytes:
    """PEXPIRETIME key -> unix-time-milliseconds | -1 | -2

    Returns the expiration time of a key as a Unix milliseconds timestamp.
    Complexity: O(1)
    """
    return _ttl(client, args[1], 1, 0)


@command(
    "persist",
    arity=2,
    flags="write fast",
    keys=key("RW update"),
    categories="keyspace",
    since="2.2.0",
    group="generic",
)
def persist(client: Client, args: list[bytes]) -> bytes:
    """PERSIST key -> 1 | 0

    Removes the expiration time of a key.
    Complexity: O(1)
    """
    db = client.db
    if db.lookup_write(args[1]) is None or not db.clear_expiry(args[1]):
        return ZERO
    db.mark_modified(args[1])
    return ONE
