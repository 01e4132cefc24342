"""Reply encoding, with one function for each RESP type. Command handlers return the encoded bytes.

Types that differ between RESP2 and RESP3 are methods of `Resp2` and `Resp3`, available as `client.resp`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import copysign

from ..native.binding import overridden_in_c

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

INTEGRAL_DOUBLE_MAX = float((1 << 63) // 2)
"""Integral doubles up to this are written as integers (Redis: double2ll)."""

FIXED_NOTATION_DECIMALS = 7
"""A number with fewer decimals is never written with an exponent."""

UNIFORM_MIN_BULKS = 8
"""From this many elements, it pays to check for equal lengths, which allow encoding with a single join."""


@overridden_in_c("integer")
def integer(value: int) -> bytes:
    """Encode an integer."""
    return b":%d\r\n" % value


@overridden_in_c("bulk")
def bulk(value: bytes | bytearray) -> bytes:
    """Encode a bulk string."""
    return b"$%d\r\n%b\r\n" % (len(value), value)


def simple(string: bytes) -> bytes:
    """Encode a simple string, which must not contain a line break."""
    return b"+%b\r\n" % string


def array(items: Sequence[bytes]) -> bytes:
    """Encode an array of already encoded replies."""
    return b"*%d\r\n%b" % (len(items), b"".join(items))


@overridden_in_c("bulk_array")
def bulk_array(values: Sequence[bytes | bytearray]) -> bytes:
    """Encode an array of bulk strings. Use `Resp2.bulks` if it may contain nulls."""
    count = len(values)
    if count >= UNIFORM_MIN_BULKS and len(lengths := {*map(len, values)}) == 1:
        (length,) = lengths
        return b"*%d\r\n$%d\r\n%b\r\n" % (count, length, (b"\r\n$%d\r\n" % length).join(values))
    return b"*%d\r\n%b" % (len(values), b"".join([b"$%d\r\n%b\r\n" % (len(v), v) for v in values]))


@overridden_in_c("nullable_array")
def nullable_array(values: Sequence[object], null: bytes) -> bytes:
    """Encode an array of bulk strings, with `null` for each value that is not a string."""
    strings = (bytes, bytearray)
    return array([b"$%d\r\n%b\r\n" % (len(v), v) if isinstance(v, strings) else null for v in values])


@overridden_in_c("format_simple")
def format_simple(value: float) -> bytes | None:
    """Format an integral double, or in C a short decimal too. For other values, return None: use `format_shortest`."""
    if value.is_integer() and -INTEGRAL_DOUBLE_MAX <= value <= INTEGRAL_DOUBLE_MAX:
        return b"%d" % value if value else (b"0" if copysign(1.0, value) > 0 else b"-0")
    return None


@overridden_in_c("scored_simple")
def scored_simple(members: list[bytes], scores: list[float], nested: bool, is_resp3: bool) -> bytes | None:
    """Like `Resp2.scored_array`, but return None if `format_simple` does for any score."""
    formatted = [*filter(None, map(format_simple, scores))]
    return _scored_array(members, formatted, nested, is_resp3) if len(formatted) == len(scores) else None


def _scored_array(members: list[bytes], scores: list[bytes], nested: bool, is_resp3: bool) -> bytes:
    if not nested and not is_resp3:
        flat = [b""] * (2 * len(members))
        flat[::2], flat[1::2] = members, scores
        return bulk_array(flat)
    doubles = map(b",%b\r\n".__mod__ if is_resp3 else bulk, scores)
    pair = b"*2\r\n%b%b" if nested else b"%b%b"
    pairs = map(pair.__mod__, zip(map(bulk, members), doubles, strict=True))
    return b"*%d\r\n%b" % (len(members) if nested else 2 * len(members), b"".join(pairs))


def format_double(value: float) -> bytes:
    """Format a double as the shortest string that round-trips, in Redis's notation (d2string)."""
    formatted = format_simple(value)
    return format_shortest(value) if formatted is None else formatted


def format_shortest(value: float) -> bytes:
    """Format a double in the notation of fpconv_dtoa, such as `1e+8`."""
    text = repr(value)
    mantissa, _, exponent = text.partition("e")
    whole, _, fraction = mantissa.partition(".")
    if not exponent and len(fraction) < FIXED_NOTATION_DECIMALS and fraction != "0":
        return text.encode()
    sign = "-" if text.startswith("-") else ""
    digits = (whole.removeprefix("-") + fraction).lstrip("0")
    shift = int(exponent or 0) - len(fraction) + len(digits)
    digits = digits.rstrip("0")
    shift -= len(digits)
    if not digits:
        return (sign + "0").encode()
    exponent_10 = shift + len(digits) - 1
    if shift >= 0 and abs(exponent_10) < len(digits) + 7:
        body = digits + "0" * shift
    elif shift < 0 and (shift > -FIXED_NOTATION_DECIMALS or abs(exponent_10) < 4):
        padded = digits.zfill(1 - shift)
        body = f"{padded[:shift]}.{padded[shift:]}"
    else:
        body = f"{digits[0]}{'.' if len(digits) > 1 else ''}{digits[1:]}e{exponent_10:+d}"
    return (sign + body).encode()


class Resp2:
    """The RESP2 encoder. Maps, sets and pushes become arrays; booleans integers; other types bulk strings."""

    version = 2
    null = b"$-1\r\n"
    null_array = b"*-1\r\n"
    true = ONE
    false = ZERO

    def bulk_or_null(self, value: bytes | bytearray | None) -> bytes:
        """Encode a bulk string, or null for None."""
        return self.null if value is None else b"$%d\r\n%b\r\n" % (len(value), value)

    def bulks(self, values: Sequence[object]) -> bytes:
        """Encode an array of bulk strings, with null for each value that is not a string, as MGET does."""
        return nullable_array(values, self.null)

    def map(self, items: Sequence[bytes]) -> bytes:
        """Encode a map from alternating, already encoded keys and values."""
        return array(items)

    def bulk_map(self, items: Sequence[bytes | bytearray]) -> bytes:
        """Encode a map from alternating keys and values as bulk strings."""
        return bulk_array(items)

    def set(self, items: Sequence[bytes]) -> bytes:
        """Encode a set of already encoded replies."""
        return array(items)

    def bulk_set(self, values: Sequence[bytes | bytearray]) -> bytes:
        """Encode a set of bulk strings."""
        return bulk_array(values)

    def push(self, items: Sequence[bytes]) -> bytes:
        """Encode an out-of-band message of already encoded elements."""
        return array(items)

    def double(self, value: float) -> bytes:
        """Encode a double."""
        return bulk(format_double(value))

    def decimal(self, digits: bytes) -> bytes:
        """Encode an already formatted double, which may have more precision than a float."""
        return bulk(digits)

    def scored(self, member: bytes, score: float) -> bytes:
        """Encode a [member, score] pair."""
        return bulk_array([member, format_simple(score) or format_shortest(score)])

    def scored_array(self, members: list[bytes], scores: list[float], nested: bool) -> bytes:
        """Encode an array of alternating members and scores or, if `nested`, of [member, score] pairs."""
        is_resp3 = self.version == 3
        reply = scored_simple(members, scores, nested, is_resp3)
        return reply or _scored_array(members, [*map(format_double, scores)], nested, is_resp3)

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
        return self.map([bulk(item) for item in items])

    def set(self, items: Sequence[bytes]) -> bytes:
        return b"~%d\r\n%b" % (len(items), b"".join(items))

    def bulk_set(self, values: Sequence[bytes | bytearray]) -> bytes:
        return self.set([bulk(value) for value in values])

    def push(self, items: Sequence[bytes]) -> bytes:
        return b">%d\r\n%b" % (len(items), b"".join(items))

    def double(self, value: float) -> bytes:
        return b",%b\r\n" % format_double(value)

    def decimal(self, digits: bytes) -> bytes:
        return b",%b\r\n" % digits

    def scored(self, member: bytes, score: float) -> bytes:
        return b"*2\r\n" + bulk(member) + self.double(score)

    def big_number(self, digits: bytes) -> bytes:
        return b"(%b\r\n" % digits

    def verbatim(self, text: bytes, kind: bytes = b"txt") -> bytes:
        return b"=%d\r\n%b:%b\r\n" % (len(text) + 4, kind, text)


RESP2 = Resp2()
RESP3 = Resp3()


def help_lines(lines: Iterable[str]) -> bytes:
    """Encode the reply of a HELP subcommand."""
    return array([simple(line.encode()) for line in lines])
