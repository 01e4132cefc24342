"""Building blocks for the RDB codecs of value types."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from ..codecs import rdb
from ..codecs.errors import RdbFormatError

CHUNK_ELEMENTS: Final = 512
"""The number of elements per chunk when a large collection is written."""

Build = Callable[[list[bytes], Any], Any]
"""Builds a value from its elements and the `Limits`. Returns None if there are no elements."""


class PartsReader(ABC):
    """Decodes a large value as its bytes arrive. Call `read` until `remaining` is 0, then `build`.

    Memory is allocated only for parts that have arrived, so a false count in the input does no harm.
    """

    def __init__(self, remaining: int) -> None:
        self.remaining = remaining

    def read(self, buffer: bytes, position: int) -> int:
        """Read all complete parts in the buffer and return the new position. Raise `NeedMoreData` if there are none."""
        start = position
        try:
            while self.remaining:
                position = self.read_parts(buffer, position)
        except rdb.NeedMoreData:
            if position == start:
                raise
        return position

    @abstractmethod
    def read_parts(self, buffer: bytes, position: int) -> int:
        """Read at least one part and update `remaining`, or raise `NeedMoreData` without any change."""

    @abstractmethod
    def build(self, limits: Any) -> Any:
        """Return the value, or None if it is an empty collection."""

    def take(self, limits: Any) -> Any:
        """Remove the elements read so far and return them as a value. Return None if there are none to split off."""
        return None


class StringsReader(PartsReader):
    """Decodes a collection that is written as `count` elements of `width` strings each."""

    def __init__(self, count: int, build: Build, width: int = 1) -> None:
        super().__init__(count * width)
        self._width = width
        self._build = build
        self._elements: list[bytes] = []

    def read_parts(self, buffer: bytes, position: int) -> int:
        before = len(self._elements)
        position = rdb.read_strings(buffer, position, self.remaining, self._elements)
        self.remaining -= len(self._elements) - before
        return position

    def build(self, limits: Any) -> Any:
        return self._build(self._elements, limits)

    def take(self, limits: Any) -> Any:
        stop = len(self._elements) - len(self._elements) % self._width
        taken, self._elements = self._elements[:stop], self._elements[stop:]
        return self._build(taken, limits)


def read_blob(buffer: bytes, position: int, decode: Callable[[bytes], Any]) -> tuple[Any, int]:
    """Read a string such as a listpack and pass it to `decode`. Error offsets are made relative to `buffer`."""
    blob, after = rdb.read_string(buffer, position)
    try:
        return decode(blob), after
    except RdbFormatError as error:
        raise RdbFormatError(error.reason, position + error.offset) from None


def write_strings(count: int, strings: Iterable[bytes]) -> Iterator[bytes]:
    """Yield `count` as a length, followed by the strings in chunks."""
    yield rdb.encode_length(count)
    remaining = iter(strings)
    while chunk := b"".join(map(rdb.encode_string, islice(remaining, CHUNK_ELEMENTS))):
        yield chunk
