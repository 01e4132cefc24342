"""The timeout argument of blocking commands."""

from ..errors import CommandError
from .long_double import from_ratio, parse_long_double
from .numbers import INT64_MAX

_FAST_PATH_MAX_CHARS = 9
"""A whole number of seconds with up to this many digits cannot overflow, and needs no long double arithmetic."""


def parse_timeout_ms(arg: bytes, unix_ms: int) -> int:
    """Convert a timeout from seconds to milliseconds, rounding up. Zero means no timeout.

    Redis: getTimeoutFromObjectOrReply with UNIT_SECONDS, which computes in long double.
    """
    if len(arg) <= _FAST_PATH_MAX_CHARS and arg.isdigit():
        return int(arg) * 1000
    seconds = parse_long_double(arg, "timeout is not a float or out of range")
    if seconds is None:
        timeout_ms = -1 if arg.startswith(b"-") else INT64_MAX + 1
    else:
        mantissa, shift = from_ratio(seconds[0] * 1000, 1)
        exponent = seconds[1] + shift
        timeout_ms = mantissa << exponent if exponent >= 0 else -(-mantissa >> -exponent)
    if timeout_ms < 0:
        raise CommandError("timeout is negative")
    if timeout_ms > INT64_MAX - unix_ms:
        raise CommandError("timeout is out of range")
    return timeout_ms
