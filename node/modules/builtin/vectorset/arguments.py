"""The arguments of VADD, VSIM and VRANGE, with Redis's errors."""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from pyredis_cluster.node.modules.api import CommandError, parse_float, parse_integer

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


@dataclass(slots=True)
class Addition:
    """The arguments of VADD. The vector has the format of FP32."""

    vector: bytes
    name: bytes
    reduced_dimension: int
    quantization: Quantization = Quantization.Q8
    m: int = 16
    ef: int = 200
    attributes: bytes | None = None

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


@dataclass(slots=True)
class SearchOptions:
    """The options of VSIM."""

    count: int = 10
    ef: int = 100
    epsilon: float = math.inf
    filter: bytes | None = None
    filter_ef: int | None = None
    is_exact: bool = False
    with_scores: bool = False
    with_attributes: bool = False


class Bound(NamedTuple):
    """An end of a range of names. It has no name if it is `-` or `+`."""

    name: bytes | None
    is_inclusive: bool


def dimension_error(given: int, layout: Layout) -> CommandError:
    if expected := layout.input_dimension:
        return CommandError(f"Input dimension mismatch for projection - got {given} but projection expects {expected}")
    return CommandError(f"Vector dimension mismatch - got {given} but set has {layout.dimension}")


def parse_bounded(arg: bytes, message: str, low: float = -math.inf, high: float = math.inf) -> int:
    """Return an integer in an inclusive range, or raise CommandError with the message."""
    try:
        value = parse_integer(arg)
    except CommandError:
        raise CommandError(message) from None
    if not low <= value <= high:
        raise CommandError(message)
    return value


def parse_vector(args: Sequence[bytes]) -> tuple[bytes, Sequence[bytes]]:
    """Return a leading `FP32 blob` or `VALUES count number ...` as a blob, and the arguments after it."""
    form = args[0].upper() if len(args) > 1 else b""
    if form == b"FP32" and 0 < len(args[1]) <= 4 * DIMENSION_MAX and len(args[1]) % 4 == 0:
        return args[1], args[2:]
    if form != b"VALUES":
        raise CommandError(INVALID_VECTOR)
    count = parse_bounded(args[1], INVALID_VECTOR, 1, min(DIMENSION_MAX, len(args) - 2))
    try:
        return struct.pack(f"<{count}f", *map(parse_float, args[2 : 2 + count])), args[2 + count :]
    except (CommandError, OverflowError):
        raise CommandError(INVALID_VECTOR) from None


def parse_addition(args: Sequence[bytes]) -> Addition:
    """Parse the arguments of VADD after the key."""
    reduced_dimension = 0
    if args[0].upper() == b"REDUCE":
        reduced_dimension, args = parse_bounded(args[1], INVALID_VECTOR, 1), args[2:]
    vector, args = parse_vector(args)
    if reduced_dimension > len(vector) // 4:
        raise CommandError(INVALID_VECTOR)
    if not args:
        raise CommandError("wrong number of arguments for 'vadd' command")
    addition = Addition(vector, args[0], reduced_dimension)
    remaining = [*reversed(args[1:])]
    while remaining:
        match word := remaining.pop().upper():
            case b"NOQUANT" | b"Q8" | b"BIN":
                addition.quantization = Quantization[word.decode()]
            case b"CAS":
                pass  # Neighbors are always found in the background.
            case b"EF" if remaining:
                addition.ef = parse_bounded(remaining.pop(), "invalid EF", 1, EF_MAX)
            case b"M" if remaining:
                addition.m = parse_bounded(remaining.pop(), "invalid M", M_MIN, M_MAX)
            case b"SETATTR" if remaining:
                addition.attributes = remaining.pop()
            case _:
                raise CommandError("invalid option after element")
    return addition


def parse_search_options(args: Sequence[bytes]) -> SearchOptions:
    options = SearchOptions()
    remaining = [*reversed(args)]
    while remaining:
        match remaining.pop().upper():
            case b"COUNT" if remaining:
                options.count = parse_bounded(remaining.pop(), "invalid COUNT", 1)
            case b"EF" if remaining:
                options.ef = parse_bounded(remaining.pop(), "invalid EF", 1, EF_MAX)
            case b"EPSILON" if remaining:
                options.epsilon = _parse_epsilon(remaining.pop())
            case b"FILTER" if remaining:
                options.filter = remaining.pop()
            case b"FILTER-EF" if remaining:
                options.filter_ef = parse_bounded(remaining.pop(), "invalid FILTER-EF", 1)
            case b"WITHSCORES":
                options.with_scores = True
            case b"WITHATTRIBS":
                options.with_attributes = True
            case b"TRUTH":
                options.is_exact = True
            case b"NOTHREAD":
                pass  # Every query runs on the main thread.
            case _:
                raise CommandError("syntax error in VSIM command")
    return options


def _parse_epsilon(arg: bytes) -> float:
    try:
        epsilon = parse_float(arg)
    except CommandError:
        epsilon = 0
    if epsilon <= 0:
        raise CommandError("invalid EPSILON")
    return epsilon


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
