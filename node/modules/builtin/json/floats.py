"""The FPHA option of JSON.SET, which rounds arrays of numbers to a floating-point type."""

import math
import re
from typing import Final, NamedTuple

from pyredis_cluster.node.modules.api import CommandError


class _Format(NamedTuple):
    name: str
    significant_bits: int
    exponent_max: int


_FORMATS: Final = {
    b"FP16": _Format("F16", 11, 16),
    b"BF16": _Format("BF16", 8, 128),
    b"FP32": _Format("F32", 24, 128),
    b"FP64": _Format("F64", 53, 1024),
}
_STRING_OR_NUMBERS: Final = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"|\[(\s*+[-\d][-+\d.eE,\s]*+)\]')


def round_arrays(text: bytes, type_name: bytes) -> bytes:
    """Rewrite each array of only numbers in valid JSON. Raise CommandError if a number does not fit the type."""
    target = _FORMATS.get(type_name.upper())
    if target is None:
        raise CommandError("invalid FPHA type")

    def rewrite(found: re.Match[bytes]) -> bytes:
        if found[1] is None:
            return found[0]
        numbers = [_round(float(each), target) for each in found[1].split(b",")]
        if not all(map(math.isfinite, numbers)):
            line, column = text.count(b"\n", 0, found.end()) + 1, found.end() - text.rfind(b"\n", 0, found.end()) - 1
            raise CommandError(f"value out of range for {target.name} at line {line} column {column}")
        return repr([_shorten(each, target) for each in numbers]).encode()

    return _STRING_OR_NUMBERS.sub(rewrite, text)


def _round(number: float, target: _Format) -> float:
    """Return the nearest number of the format, or infinity if there is none."""
    unit = max(math.frexp(number)[1], 3 - target.exponent_max) - target.significant_bits
    significand = round(math.ldexp(number, -unit))
    if significand.bit_length() + unit > target.exponent_max:
        return math.inf
    return math.copysign(math.ldexp(significand, unit), number)


def _shorten(number: float, target: _Format) -> float:
    """Return the shortest decimal that rounds to the number."""
    for digits in range(1, 10):
        decimal = float(f"{number:.{digits}g}")
        if math.isfinite(decimal) and _round(decimal, target) == number:
            return decimal
    return number
