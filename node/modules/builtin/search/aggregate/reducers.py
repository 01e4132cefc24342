"""The functions of REDUCE.

Each shard summarizes its rows of a group as MessagePack data, and the coordinator merges the summaries. No result may
depend on how the rows were divided, so sums are exact until the end, and ties are broken by the rows' positions.
"""

import heapq
import math
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from fractions import Fraction
from functools import partial
from itertools import chain, filterfalse
from operator import itemgetter
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError, create_random, decode_text

from ..arguments import Arguments
from .expressions import MATCHED_TERMS
from .rows import Execution, Row, Select, parse_property, parse_sort_keys, take_limit
from .values import Value, order_key, to_number

SAMPLE_SIZE_MAX: Final = 1000


class Reducer(ABC):
    """A function with its arguments. `inputs` are the properties that it reads."""

    def __init__(self, args: Arguments) -> None:
        self.inputs = [parse_property(args.take("REDUCE"))]

    @abstractmethod
    def summarize(self, rows: list[Row], execution: Execution) -> Any: ...

    @abstractmethod
    def merge(self, summaries: Sequence[Any], execution: Execution) -> Value: ...

    def _read_values(self, rows: list[Row]) -> list[Value]:
        name = self.inputs[0]
        return [value for _, properties in rows if (value := properties.get(name)) is not None]

    def _read_numbers(self, rows: list[Row]) -> list[float]:
        values: list[Any] = self._read_values(rows)
        if {*map(type, values)} == {float}:
            return values
        return [number for number in map(to_number, values) if number is not None]


class _Count(Reducer):
    def __init__(self, args: Arguments) -> None:
        self.inputs = []

    def summarize(self, rows: list[Row], execution: Execution) -> int:
        return len(rows)

    def merge(self, summaries: Sequence[int], execution: Execution) -> Value:
        return float(sum(summaries))


def _list_distinct(values: Iterable[Value]) -> list[Value]:
    return [*{order_key(value): value for value in values}.values()]


class _CountDistinct(Reducer):
    def summarize(self, rows: list[Row], execution: Execution) -> list[Value]:
        return _list_distinct(self._read_values(rows))

    def merge(self, summaries: Sequence[list[Value]], execution: Execution) -> Value:
        return float(len(_list_distinct(chain(*summaries))))


class _ToList(Reducer):
    def summarize(self, rows: list[Row], execution: Execution) -> list[Value]:
        values = self._read_values(rows)
        return _list_distinct(each for value in values for each in (value if isinstance(value, list) else [value]))

    def merge(self, summaries: Sequence[list[Value]], execution: Execution) -> Value:
        return sorted(_list_distinct(chain(*summaries)), key=order_key)


class _Extreme(Reducer):
    def __init__(self, choose: Callable[..., Value], default: float, args: Arguments) -> None:
        super().__init__(args)
        self._choose = choose
        self._default = default

    def summarize(self, rows: list[Row], execution: Execution) -> Value:
        return self._choose(self._read_numbers(rows), key=order_key, default=None)

    def merge(self, summaries: Sequence[Value], execution: Execution) -> Value:
        return self._choose([each for each in summaries if each is not None], key=order_key, default=self._default)


def _sum_powers(numbers: list[float], exponent: int) -> Fraction:
    numerators: defaultdict[int, int] = defaultdict(int)
    for numerator, denominator in map(float.as_integer_ratio, numbers):
        numerators[denominator] += numerator**exponent
    common = max(numerators, default=1)  # Each is a power of two.
    return Fraction(sum(total * (common // each) ** exponent for each, total in numerators.items()), common**exponent)


def _round(number: Fraction) -> float:
    try:
        return float(number)
    except OverflowError:
        return math.inf if number > 0 else -math.inf


class _Sum(Reducer):
    """Its summary is the count, the sum of the numbers that are not finite, and exact sums of powers of the others."""

    _exponents: Sequence[int] = (1,)

    def summarize(self, rows: list[Row], execution: Execution) -> list[Any]:
        numbers = self._read_numbers(rows)
        finite = [*filter(math.isfinite, numbers)]
        rest = sum(filterfalse(math.isfinite, numbers))
        return [len(numbers), rest, *(str(_sum_powers(finite, each)).encode() for each in self._exponents)]

    def merge(self, summaries: Sequence[list[Any]], execution: Execution) -> Value:
        counts, rests, *powers = zip(*summaries, strict=True)
        sums = [sum((Fraction(each.decode()) for each in parts), Fraction()) for parts in powers]
        return self._finish(sum(counts), sum(rests), sums)

    def _finish(self, count: int, rest: float, sums: list[Fraction]) -> float:
        return (rest or _round(sums[0])) if count else math.nan


class _Average(_Sum):
    def _finish(self, count: int, rest: float, sums: list[Fraction]) -> float:
        return (rest or _round(sums[0] / count)) if count else math.nan


class _StandardDeviation(_Sum):
    _exponents = (1, 2)

    def _finish(self, count: int, rest: float, sums: list[Fraction]) -> float:
        if count < 2:
            return 0.0
        return math.nan if rest else math.sqrt(_round((sums[1] - sums[0] ** 2 / count) / (count - 1)))


class _Quantile(Reducer):
    def __init__(self, args: Arguments) -> None:
        super().__init__(args)
        self._quantile = Fraction(str(args.take_float("QUANTILE", 0, 1)))  # As floats, 0.07 * 100 exceeds 7.

    def summarize(self, rows: list[Row], execution: Execution) -> list[float]:
        return sorted(number for number in self._read_numbers(rows) if not math.isnan(number))

    def merge(self, summaries: Sequence[list[float]], execution: Execution) -> Value:
        numbers = sorted(chain(*summaries))
        return numbers[max(math.ceil(self._quantile * len(numbers)) - 1, 0)] if numbers else math.nan


class _RandomSample(Reducer):
    def __init__(self, args: Arguments) -> None:
        super().__init__(args)
        self._size = args.take_integer("RANDOM_SAMPLE", 0, SAMPLE_SIZE_MAX)
        self._rng = create_random()

    def summarize(self, rows: list[Row], execution: Execution) -> list[tuple[float, Value]]:
        tickets = [(self._rng.random(), value) for value in self._read_values(rows)]
        return heapq.nsmallest(self._size, tickets, key=itemgetter(0))

    def merge(self, summaries: Sequence[list[tuple[float, Value]]], execution: Execution) -> Value:
        return [value for _, value in heapq.nsmallest(self._size, chain(*summaries), key=itemgetter(0))]


class _FirstValue(Reducer):
    def __init__(self, args: Arguments) -> None:
        super().__init__(args)
        keys = []
        if args.accept("BY"):
            keys.append((parse_property(args.take("BY")), not args.accept("ASC") and args.accept("DESC")))
        self._select = Select(keys, stop=1)
        self.inputs += [name for name, _ in keys]

    def summarize(self, rows: list[Row], execution: Execution) -> list[Row]:
        return self._select.summarize(rows, execution)

    def merge(self, summaries: Sequence[list[Row]], execution: Execution) -> Value:
        [(_, properties)] = self._select.merge(summaries, execution)
        return properties.get(self.inputs[0])


class _Collect(Reducer):
    def __init__(self, args: Arguments) -> None:
        if not args.accept("FIELDS"):
            raise CommandError("Bad arguments for COLLECT: Expected FIELDS")
        self._fields = [b"*"] if args.accept("*") else [*map(parse_property, args.take_counted("FIELDS"))]
        self._is_distinct = args.accept("DISTINCT")
        self._sort = Select(parse_sort_keys(args.take_counted("SORTBY")) if args.accept("SORTBY") else ())
        self._limit = take_limit(args) if args.accept("LIMIT") else Select()
        self.inputs = self._fields + [name for name, _ in self._sort.keys]

    def summarize(self, rows: list[Row], execution: Execution) -> list[Row]:
        rows = self._sort.summarize(rows, execution)
        if self._is_distinct:
            first: dict[object, Row] = {}
            for row in execution.deadline.watch(rows):
                first.setdefault(order_key(self._project(row)), row)
            rows = [*first.values()]
        return rows[: self._limit.stop]

    def merge(self, summaries: Sequence[list[Row]], execution: Execution) -> Value:
        rows = self.summarize([*chain(*summaries)], execution)[self._limit.start :]
        return [*map(self._project, execution.deadline.watch(rows))]

    def _project(self, row: Row) -> Value:
        _, properties = row
        names = properties if b"*" in self._fields else self._fields
        return {name: properties[name] for name in names if name in properties and name != MATCHED_TERMS}


_REDUCERS: Final[dict[bytes, Callable[[Arguments], Reducer]]] = {
    b"AVG": _Average,
    b"COLLECT": _Collect,
    b"COUNT": _Count,
    b"COUNT_DISTINCT": _CountDistinct,
    b"COUNT_DISTINCTISH": _CountDistinct,
    b"FIRST_VALUE": _FirstValue,
    b"MAX": partial(_Extreme, max, -math.inf),
    b"MIN": partial(_Extreme, min, math.inf),
    b"QUANTILE": _Quantile,
    b"RANDOM_SAMPLE": _RandomSample,
    b"STDDEV": _StandardDeviation,
    b"SUM": _Sum,
    b"TOLIST": _ToList,
}


def create_reducer(function: bytes, *words: bytes) -> Reducer:
    """Return the reducer with this name and these arguments, or raise CommandError."""
    if (create := _REDUCERS.get(function.upper())) is None:
        raise CommandError(f"No such reducer: {decode_text(function)}")
    reducer = create(args := Arguments(words))
    if args:
        raise CommandError(
            f"Bad arguments for {decode_text(function.upper())}: Unexpected `{decode_text(args.take('REDUCE'))}`"
        )
    return reducer
