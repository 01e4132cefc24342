"""Reply encoding, with one function for each RESP type. Command handlers return the encoded bytes.

Types that differ between RESP2 and RESP3 are methods of `Resp2` and `Resp3`, available as `client.resp`.

The encoders measure a large reply before they allocate it. During a read command, they raise `CommandError` if it
exceeds the client's limit (see `execution.output_limits`). Anything else that a read can cause, such as a journal
entry or a notification, must therefore be encoded with `encode_message` or `Resp2.push`, which have no limit.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol
from weakref import WeakSet

from ..native.binding import overridden_in_c
from .doubles import format_double

OK = b"+OK\r\n"
PONG = b"+PONG\r\n"
QUEUED = b"+QUEUED\r\n"
ZERO = b":0\r\n"
ONE = b":1\r\n"
MINUS_ONE = b":-1\r\n"
MINUS_TWO = b":-2\r\n"
EMPTY_BULK = b"$0\r\n\r\n"
EMPTY_ARRAY = b"*0\r\n"
NO_REPLY = b""
"""Send nothing now, because the client is blocked or the command replies by other means."""

_STRINGS = (bytes, bytearray)

LARGE_REPLY_BYTES = 64 << 10
"""Smaller replies are built without consulting a limit."""


class ReplyLimiter(Protocol):
    """Knows which command a node is running."""

    def check_running_reply(self, size_bytes: int) -> None:
        """Raise `CommandError` if that command must stop rather than build a reply of this size."""


limiters: WeakSet[ReplyLimiter] = WeakSet()
"""One for each node in this process."""


def check_reply_size(size_bytes: int) -> None:
    """Raise `CommandError` if a read command may not build a reply of this size.

    The encoders call this. Call it earlier if gathering the reply can copy the same data many times.
    """
    if size_bytes >= LARGE_REPLY_BYTES:
        for limiter in limiters:
            limiter.check_running_reply(size_bytes)


def collect(parts: Iterable[bytes]) -> list[bytes]:
    """List the encoded parts of a reply, and stop producing them at the limit. Use it if parts can repeat data."""
    found, size_bytes = [], 0
    for part in parts:
        found.append(part)
        if (size_bytes := size_bytes + len(part)) >= LARGE_REPLY_BYTES:
            check_reply_size(size_bytes)
    return found


@overridden_in_c("encode_message")
def encode_message(words: Sequence[bytes | bytearray]) -> bytes:
    """Encode an array of bulk strings that is not a reply, such as a request or a published message."""
    return b"*%d\r\n%b" % (len(words), b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words]))


@overridden_in_c("integer")
def integer(value: int) -> bytes:
    """Encode an integer."""
    return b":%d\r\n" % value


@overridden_in_c("bulk")
def bulk(value: bytes | bytearray) -> bytes:
    """Encode a bulk string."""
    if len(value) >= LARGE_REPLY_BYTES:
        check_reply_size(len(value))
    return b"$%d\r\n%b\r\n" % (len(value), value)


def simple(string: bytes) -> bytes:
    """Encode a simple string, which must not contain a line break."""
    return b"+%b\r\n" % string


@overridden_in_c("reply_array")
def array(items: Sequence[bytes]) -> bytes:
    """Encode an array of already encoded replies."""
    check_reply_size(sum(map(len, items)))
    return b"*%d\r\n%b" % (len(items), b"".join(items))


@overridden_in_c("bulk_array")
def bulk_array(values: Sequence[bytes | bytearray]) -> bytes:
    """Encode an array of bulk strings. Use `Resp2.bulks` if it may contain nulls."""
    check_reply_size(sum(map(len, values)) + len(values) * len(EMPTY_BULK))
    return encode_message(values)


@overridden_in_c("nullable_array")
def nullable_array(values: Sequence[object], null: bytes) -> bytes:
    """Encode an array of bulk strings, with `null` for each value that is not a string."""
    check_reply_size(sum([len(value) for value in values if isinstance(value, _STRINGS)]))
    return array([bulk(value) if isinstance(value, _STRINGS) else null for value in values])


@overridden_in_c("scored_array")
def scored_array(members: list[bytes], scores: list[float], nested: bool, is_resp3: bool) -> bytes:
    """Encode an array of alternating members and scores or, if `nested`, of [member, score] pairs."""
    check_reply_size(sum(map(len, members)))
    resp = RESP3 if is_resp3 else RESP2
    pairs = [(bulk(member), resp.double(score)) for member, score in zip(members, scores, strict=True)]
    return array([array(pair) for pair in pairs] if nested else [item for pair in pairs for item in pair])


class Resp2:
    """The RESP2 encoder. Maps, sets and pushes become arrays; booleans integers; other types bulk strings."""

    version = 2
    null = b"$-1\r\n"
    null_array = b"*-1\r\n"
    true = ONE
    false = ZERO

    def bulk_or_null(self, value: bytes | bytearray | None) -> bytes:
        """Encode a bulk string, or null for None."""
        return self.null if value is None else bulk(value)

    def bulks(self, values: Sequence[object]) -> bytes:
        """Encode an array of bulk strings, with null for each value that is not a string, as MGET does."""
        return nullable_array(values, self.null)

    def map(self, items: Sequence[bytes]) -> bytes:
        """Encode a map from alternating, already encoded keys and values."""
        return array(items)

    def bulk_map(self, items: Sequence[bytes | bytearray]) -> bytes:
        """Encode a map from alternating keys and values as bulk strings."""
        return bulk_array(items)

    def fields(self, fields: dict[bytes, bytes]) -> bytes:
        """Encode a map from names to already encoded values."""
        items = [b""] * (2 * len(fields))
        items[::2], items[1::2] = map(bulk, fields), fields.values()
        return self.map(items)

    def set(self, items: Sequence[bytes]) -> bytes:
        """Encode a set of already encoded replies."""
        return array(items)

    def bulk_set(self, values: Sequence[bytes | bytearray]) -> bytes:
        """Encode a set of bulk strings."""
        return bulk_array(values)

    def push(self, items: Sequence[bytes]) -> bytes:
        """Encode an out-of-band message of already encoded elements."""
        return b"*%d\r\n%b" % (len(items), b"".join(items))

    def double(self, value: float) -> bytes:
        """Encode a double."""
        return bulk(format_double(value))

    def decimal(self, digits: bytes) -> bytes:
        """Encode an already formatted double, which may have more precision than a float."""
        return bulk(digits)

    def boolean(self, value: bool) -> bytes:
        """Encode a boolean."""
        return self.true if value else self.false

    def big_number(self, digits: bytes) -> bytes:
        """Encode an integer of any size."""
        return bulk(digits)

    def verbatim(self, text: bytes, kind: bytes = b"txt") -> bytes:
        """Encode human-readable text. `kind` is `txt` or `mkd`."""
        return bulk(text)


class Resp3(Resp2):
    """The RESP3 encoder."""

    version = 3
    null = b"_\r\n"
    null_array = b"_\r\n"
    true = b"#t\r\n"
    false = b"#f\r\n"

    def map(self, items: Sequence[bytes]) -> bytes:
        return b"%%%d\r\n%b" % (len(items) // 2, b"".join(items))

    def bulk_map(self, items: Sequence[bytes | bytearray]) -> bytes:
        return b"%%%d\r%b" % (len(items) // 2, bulk_array(items).partition(b"\r")[2])

    def set(self, items: Sequence[bytes]) -> bytes:
        return b"~%d\r\n%b" % (len(items), b"".join(items))

    def bulk_set(self, values: Sequence[bytes | bytearray]) -> bytes:
        return b"~" + bulk_array(values)[1:]

    def push(self, items: Sequence[bytes]) -> bytes:
        return b">%d\r\n%b" % (len(items), b"".join(items))

    def double(self, value: float) -> bytes:
        return b",%b\r\n" % format_double(value)

    def decimal(self, digits: bytes) -> bytes:
        return b",%b\r\n" % digits

    def big_number(self, digits: bytes) -> bytes:
        return b"(%b\r\n" % digits

    def verbatim(self, text: bytes, kind: bytes = b"txt") -> bytes:
        return b"=%d\r\n%b:%b\r\n" % (len(text) + 4, kind, text)


RESP2 = Resp2()
RESP3 = Resp3()


def help_lines(lines: Iterable[str]) -> bytes:
    """Encode the reply of a HELP subcommand."""
    return array([simple(line.encode()) for line in lines])
