"""Format doubles with the same digits and notation as Redis.

Redis uses Grisu2 (Florian Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers", 2010), whose
digits differ from those of `repr` for about one double in a thousand. Both parse to the same value, but the text is
data too: scripts store it, digests hash it, and Redis saves some array elements as the double that prints as them.
"""

from functools import cache
from math import ceil, floor, frexp, isfinite, ldexp, log2, log10

from ..native.binding import overridden_in_c

_INTEGRAL_MAX = float(1 << 62)
"""Integral doubles up to this are written as integers (Redis: double2ll)."""

_SUBNORMAL_EXPONENT = -1074
_FIRST_POWER = -300
_POWER_STEP = 8
"""Redis scales by every eighth power of ten. Another power would round differently."""


@overridden_in_c("format_double")
def format_double(value: float) -> bytes:
    """Format a double for a reply or a command, such as `100000000`, `0.1` or `-inf` (Redis: d2string)."""
    if value.is_integer() and -_INTEGRAL_MAX <= value <= _INTEGRAL_MAX:
        return b"%d" % value if value else b"%.0f" % value
    return format_grisu2(value)


def format_grisu2(value: float) -> bytes:
    """Like `format_double`, but an integer may have an exponent too, as in `1e+8` (Redis: fpconv_dtoa)."""
    if not value or not isfinite(value):
        return b"%.0f" % value
    significand, exponent = _to_decimal(abs(value))
    sign, digits = b"-" if value < 0 else b"", b"%d" % significand
    magnitude = exponent + len(digits) - 1
    if 0 <= exponent <= 7:
        return sign + digits + b"0" * exponent
    if exponent < 0 and (exponent > -7 or abs(magnitude) < 4):
        digits = digits.zfill(1 - exponent)
        return b"%b%b.%b" % (sign, digits[:exponent], digits[exponent:])
    return b"%b%b%b%be%+d" % (sign, digits[:1], b"." if len(digits) > 1 else b"", digits[1:], magnitude)


def _to_decimal(value: float) -> tuple[int, int]:
    """Return `digits` and `exponent` such that `digits * 10**exponent` parses to the positive `value`."""
    # As 64-bit integers: the value, and the midpoints between it and its neighbors.
    fraction, binary_exponent = frexp(value)
    binary_exponent -= 64
    middle = int(ldexp(fraction, 64))
    gap_above = 1 << max(10, _SUBNORMAL_EXPONENT - 1 - binary_exponent)
    gap_below = gap_above // 2 if fraction == 0.5 and gap_above == 1 << 10 else gap_above

    # Scale them to fixed point, and narrow the interval by the rounding error of that.
    power, factor, fraction_bits = _choose_scale(binary_exponent)
    product = middle * factor + (1 << 63)
    upper = ((product + gap_above * factor) >> 64) - 1
    width = upper - ((product - gap_below * factor) >> 64) - 1
    distance = upper - (product >> 64)

    # Truncate the upper end to the fewest digits that stay inside the interval.
    unit, exponent = 1 << fraction_bits, -power
    if upper % unit <= width:
        while upper % (unit * 10) <= width:
            unit *= 10
            exponent += 1
    else:
        while upper % unit >= width:
            upper, width, distance = upper * 10, width * 10, distance * 10
            exponent -= 1
    digits, rest = divmod(upper, unit)

    # Move the last digit toward the value.
    while rest + unit <= width and 2 * (distance - rest) > unit:
        digits -= 1
        rest += unit
    return digits, exponent


@cache
def _choose_scale(binary_exponent: int) -> tuple[int, int, int]:
    """Return the lowest power of ten that leaves at most 60 fraction bits, its first 64 bits, and that bit count."""
    power = _FIRST_POWER + _POWER_STEP * ceil(((-61 - binary_exponent) * log10(2) - _FIRST_POWER) / _POWER_STEP)
    shift = 63 - floor(power * log2(10))
    numerator, denominator = 10 ** max(power, 0) << max(shift, 0), 10 ** max(-power, 0) << max(-shift, 0)
    return power, (numerator + denominator // 2) // denominator, shift - binary_exponent - 64
