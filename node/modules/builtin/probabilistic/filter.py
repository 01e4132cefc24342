"""What Bloom and cuckoo filters share: their serialization, SCANDUMP and LOADCHUNK."""

import struct
from abc import abstractmethod
from typing import Annotated, ClassVar, Final, Self

from pyredis_cluster.node.modules.api import CommandError, Context, Key, Value, WritableKey, WrongTypeError
from xxhash import xxh3_64_digest

from .base import INT64_MAX, OVERHEAD_BYTES, integer_parser, require, validate

NOT_FOUND: Final = "ERR not found"
EXISTS: Final = "ERR item exists"
EXPANSION_MAX: Final = 32768
CHUNK_BYTES: Final = 4 << 20

_CHECKSUM_BYTES: Final = 8
_HEADER_ITERATOR: Final = 1
"""The iterator of the first chunk. That of any other is this plus the offset at which its data ends."""

Iterator = Annotated[int, integer_parser(0, INT64_MAX, "ERR invalid iterator")]


class Filter(Value):
    """A chain of sub-filters, called layers, which are stored one after the other in `data`.

    The header determines the length of `data`, and any content of that length is valid. A partly loaded filter is thus
    safe to use.
    """

    __slots__ = ("data",)

    HEADER: ClassVar[struct.Struct]
    data: bytearray

    @abstractmethod
    def header(self) -> bytes:
        """Serialize everything but `data`."""

    @classmethod
    @abstractmethod
    def from_header(cls, header: bytes) -> Self:
        """Reverse `header`, and leave `data` empty. Raise ValueError or struct.error if it is invalid."""

    @abstractmethod
    def required_bytes(self) -> int:
        """Return the length that `data` must have."""

    def allocate(self, context: Context) -> None:
        """Extend `data` to cover all layers, or raise CommandError if `maxmemory` does not allow it."""
        missing_bytes = self.required_bytes() - len(self.data)
        context.check_memory(missing_bytes)
        self.data += bytes(missing_bytes)

    def to_bytes(self) -> bytes:
        return self.header() + self.data

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        value = cls.from_header(data[: cls.HEADER.size])
        validate(len(data) == cls.HEADER.size + value.required_bytes(), "length")
        value.data = bytearray(memoryview(data)[cls.HEADER.size :])
        return value

    def size_bytes(self) -> int:
        return OVERHEAD_BYTES + len(self.data)

    def dump_chunk(self, iterator: int) -> tuple[int, bytes] | None:
        """Return the iterator and the chunk that follow `iterator`, or None at the end."""
        if iterator == 0:
            header = self.header()
            return _HEADER_ITERATOR, header + _checksum(header, _HEADER_ITERATOR, 0)
        start = iterator - _HEADER_ITERATOR
        body = bytes(self.data[start : start + CHUNK_BYTES])
        iterator += len(body)
        return (iterator, body + _checksum(body, iterator, len(self.data))) if body else None


def find_filter[F: Filter](key: Key[F]) -> F | None:
    """Return the filter at a key, or None. As in Redis, a membership test treats another type as a missing key."""
    try:
        return key.get()
    except WrongTypeError:
        return None


def load_chunk[F: Filter](context: Context, key: WritableKey[F], kind: type[F], iterator: int, chunk: bytes) -> None:
    """Apply a result of `Filter.dump_chunk`. The first one replaces any filter at the key with an empty one."""
    body, checksum = chunk[:-_CHECKSUM_BYTES], chunk[-_CHECKSUM_BYTES:]
    try:
        if iterator == _HEADER_ITERATOR:
            key.get()  # Rejects another type.
            validate(checksum == _checksum(body, iterator, 0), "checksum")
            value = kind.from_header(body)
            value.allocate(context)
        else:
            value = require(key, NOT_FOUND)
            stop = iterator - _HEADER_ITERATOR
            validate(len(body) <= stop <= len(value.data), "offset")
            validate(checksum == _checksum(body, iterator, len(value.data)), "checksum")
            value.data[stop - len(body) : stop] = body
    except ValueError, struct.error:
        raise CommandError("received bad data") from None
    key.set(value)


def _checksum(body: bytes, iterator: int, filter_bytes: int) -> bytes:
    """Return a checksum that also fails at another offset, or in a filter of another size."""
    return xxh3_64_digest(body, filter_bytes << 32 | iterator)
