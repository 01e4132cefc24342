"""The rows of an aggregation, their order, and the limits on producing them."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from pyredis_cluster.node.modules.api import CommandError, decode_text

from ..arguments import Arguments
from ..deadline import Deadline
from .values import Value, order_key, size_bytes

MEMORY_MAX_BYTES: Final = 256 << 20
SORT_KEYS_MAX: Final = 8

Row = tuple[Any, dict[bytes, Value]]
"""A position, which orders rows that are otherwise equal, and properties. On a shard, the position is the key."""

SortKeys = Sequence[tuple[bytes, bool]]
"""Names of properties, each with whether it is descending."""


class Execution:
    """One node's work on an aggregation, with the query's parameters and the time and memory that are left."""

    def __init__(self, parameters: Mapping[bytes, bytes], deadline: Deadline) -> None:
        self.parameters = parameters
        self.deadline = deadline
        self._used_bytes = 0

    def charge(self, value: object, name: bytes = b"") -> None:
        """Account for new data. Raise CommandError if the time or the memory is used up."""
        self.charge_bytes(size_bytes(value) + len(name))

    def charge_bytes(self, count: int) -> None:
        self.deadline.check()
        self._used_bytes += count
        if self._used_bytes > MEMORY_MAX_BYTES:
            raise CommandError(
                f"The aggregation needs more than {MEMORY_MAX_BYTES >> 20} MB: load fewer fields or narrow the query"
            )


class Select(NamedTuple):
    """SORTBY or LIMIT: the rows from `start` up to `stop`, in the order of `keys`. Missing values come last."""

    keys: SortKeys = ()
    start: int = 0
    stop: int | None = None

    def list_inputs(self, parameters: Mapping[bytes, bytes]) -> Iterable[bytes]:
        return [name for name, _ in self.keys]

    def summarize(self, rows: Iterable[Row], execution: Execution) -> list[Row]:
        """Return the rows that may be selected, whatever other rows there are."""
        ordered = sorted(rows, key=itemgetter(0))
        for name, is_descending in execution.deadline.watch(reversed(self.keys)):
            ordered.sort(key=partial(_rank, name, is_descending), reverse=is_descending)
        return ordered[: self.stop]

    def merge(self, summaries: Sequence[list[Row]], execution: Execution) -> list[Row]:
        rows = summaries[0] if len(summaries) == 1 else self.summarize(chain.from_iterable(summaries), execution)
        return rows[self.start :]


def _rank(name: bytes, is_descending: bool, row: Row) -> tuple[Any, ...]:
    value = row[1].get(name)
    return () if value is None and is_descending else order_key(value)


def parse_property(word: bytes) -> bytes:
    """Return the name of a property. Its `@` is optional."""
    return word.removeprefix(b"@")


def parse_sort_keys(words: Sequence[bytes]) -> SortKeys:
    """Parse `property [ASC | DESC] ...`."""
    args, keys = Arguments(words), list[tuple[bytes, bool]]()
    while args or not keys:
        word = args.take("SORTBY")
        if keys and not word.startswith(b"@"):
            raise CommandError(f"MISSING ASC or DESC after sort field ({decode_text(word)})")
        keys.append((parse_property(word), not args.accept("ASC") and args.accept("DESC")))
    if len(keys) > SORT_KEYS_MAX:
        raise CommandError(f"Cannot sort by more than {SORT_KEYS_MAX} fields")
    return keys


def take_limit(args: Arguments) -> Select:
    """Take `offset count`."""
    offset, count = args.take_limit()
    return Select((), offset, offset + count)
