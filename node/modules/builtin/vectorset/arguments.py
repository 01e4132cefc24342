"""The arguments of VADD, VSIM and VRANGE, with Redis's errors."""

import math
import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from pyredis_cluster.node.modules.api import (
    CommandError,
    Options,
    choice,
    flag,
    option,
    parse_float,
    parse_integer_between,
)

DIMENSION_MAX: Final = 65536
M_MIN, M_MAX = 4, 4096
EF_MAX: Final = 1_000_000
INVALID_VECTOR: Final = "invalid vector specification"


class Quantization(IntEnum):
    """The options of VADD, with their numbers in payloads."""

    NOQUANT = 0
    Q8 = 1
    BIN = 2

    @property
    def label(self) -> str:
        """The name in replies."""
        return ("f32", "int8", "bin")[self]


class Layout(NamedTuple):
    """What the first VADD fixes. `input_dimension` is the dimension before REDUCE, or 0 without it."""

    quantization: Quantization
    m: int
    dimension: int
    input_dimension: int


def _integer(word: str, low: int = 1, high: int = 2**63 - 1) -> Callable[[bytes], int]:
    return lambda arg: parse_integer_between(arg, low, high, f"invalid {word}")


def _parse_epsilon(arg: bytes) -> float:
    if (epsilon := parse_float(arg, "invalid EPSILON")) <= 0:
        raise CommandError("invalid EPSILON")
    return epsilon


class Addition(Options):
    """The arguments of VADD. The vector has the format of FP32."""

    vector: bytes
    name: bytes
    reduced_dimension: int
    quantization: Quantization = choice(Quantization.__members__, Quantization.Q8)
    m: int = option("M", _integer("M", M_MIN, M_MAX), 16)
    ef: int = option("EF", _integer("EF", 1, EF_MAX), 200)
    attributes: bytes | None = option("SETATTR", bytes, None)
    _cas: bool = flag("CAS")  # Neighbors are always found in the background.

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        return CommandError("invalid option after element")

    @property
    def layout(self) -> Layout:
        given, reduced = len(self.vector) // 4, self.reduced_dimension
        return Layout(self.quantization, self.m, reduced or given, given if reduced else 0)

    def check_layout(self, layout: Layout) -> None:
        """Raise CommandError unless the element fits into a set with this layout."""
        given = len(self.vector) // 4
        if self.quantization != layout.quantization:
            raise CommandError("asked quantization mismatch with existing vector set")
        if self.m != layout.m:
            raise CommandError("asked M value mismatch with existing vector set")
        if (self.reduced_dimension if layout.input_dimension else given) != layout.dimension:
            raise dimension_error(given, layout._replace(input_dimension=0))
        if self.reduced_dimension and not layout.input_dimension:
            raise CommandError("cannot add projection to existing set without projection")
        if self.reduced_dimension and given != layout.input_dimension:
            raise dimension_error(given, layout)


class SearchOptions(Options):
    """The options of VSIM."""

    count: int = option("COUNT", _integer("COUNT"), 10)
    ef: int = option("EF", _integer("EF", 1, EF_MAX), 100)
    epsilon: float = option("EPSILON", _parse_epsilon, math.inf)
    filter: bytes | None = option("FILTER", bytes, None)
    filter_ef: int | None = option("FILTER-EF", _integer("FILTER-EF"), None)
    is_exact: bool = flag("TRUTH")
    with_scores: bool = flag("WITHSCORES")
    with_attributes: bool = flag("WITHATTRIBS")
    _no_thread: bool = flag("NOTHREAD")  # Every query runs on the main thread.

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        return CommandError("syntax error in VSIM command")


class Bound(NamedTuple):
    """An end of a range of names. It has no name if it is `-` or `+`."""

    name: bytes | None
    is_inclusive: bool


def dimension_error(given: int, layout: Layout) -> CommandError:
    if expected := layout.input_dimension:
        return CommandError(f"Input dimension mismatch for projection - got {given} but projection expects {expected}")
    return CommandError(f"Vector dimension mismatch - got {given} but set has {layout.dimension}")


def parse_vector(args: Sequence[bytes]) -> tuple[bytes, Sequence[bytes]]:
    """Return a leading `FP32 blob` or `VALUES count number ...` as a blob, and the arguments after it."""
    form = args[0].upper() if len(args) > 1 else b""
    if form == b"FP32" and 0 < len(args[1]) <= 4 * DIMENSION_MAX and len(args[1]) % 4 == 0:
        return args[1], args[2:]
    if form != b"VALUES":
        raise CommandError(INVALID_VECTOR)
    count = parse_integer_between(args[1], 1, min(DIMENSION_MAX, len(args) - 2), INVALID_VECTOR)
    try:
        return struct.pack(f"<{count}f", *map(parse_float, args[2 : 2 + count])), args[2 + count :]
    except CommandError, OverflowError:
        raise CommandError(INVALID_VECTOR) from None


def parse_addition(args: Sequence[bytes]) -> Addition:
    """Parse the arguments of VADD after the key."""
    reduced_dimension = 0
    if args[0].upper() == b"REDUCE":
        reduced_dimension, args = parse_integer_between(args[1], 1, DIMENSION_MAX, INVALID_VECTOR), args[2:]
    vector, args = parse_vector(args)
    if reduced_dimension > len(vector) // 4:
        raise CommandError(INVALID_VECTOR)
    if not args:
        raise CommandError("wrong number of arguments for 'vadd' command")
    addition = Addition.parse([*args], 1)
    addition.vector, addition.name, addition.reduced_dimension = vector, args[0], reduced_dimension
    return addition


def parse_range(start: bytes, end: bytes) -> tuple[Bound, Bound]:
    bounds = _parse_bound(start, "start"), _parse_bound(end, "end")
    if start == b"+" or end == b"-":
        raise CommandError("'-' can only be used as first argument, '+' only as second")
    return bounds


def _parse_bound(arg: bytes, side: str) -> Bound:
    if arg in (b"-", b"+"):
        return Bound(None, True)
    if len(arg) < 2 or arg[0] not in b"[(":
        raise CommandError(f"invalid {side} range format")
    return Bound(arg[1:], arg.startswith(b"["))
