"""Encode a key as the commands that recreate it, for slot migration and for an AOF without an RDB preamble.

A large value is split into commands of bounded size, so that none of them stalls the node that runs it. Each of those
commands repeats the key, so a value with a long key is written as one RESTORE instead.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from .base import Commands, type_of
from .packed import PACKED_HASH, Packed, length_of, strings_of, unpacked
from .payload import dump_value

ELEMENTS_MAX: Final = 512
"""The most elements in one command. Even, because hashes and sorted sets are written in pairs."""

COMMAND_MAX_BYTES: Final = 1 << 20
"""The most data in one command, unless a single element of a collection is larger."""

REPEATED_NAME_MAX_BYTES: Final = 1024
"""A longer name of a key, a group or a consumer must not be journaled again for each element or batch."""


def is_long_name(name: bytes) -> bool:
    """Return whether repeating a name would make commands much larger than the data that they describe."""
    return len(name) > REPEATED_NAME_MAX_BYTES


def rewrite_key(key: bytes, value: Any, expiry_ms: int | None) -> Commands:
    """Yield the commands that recreate a key on a node that lacks it. The value must not change meanwhile."""
    if type(value) is bytes and len(value) <= COMMAND_MAX_BYTES:
        ttl = [] if expiry_ms is None else [b"PXAT", b"%d" % max(1, expiry_ms)]  # SET rejects a time before 1970.
        yield [b"SET", key, value, *ttl]
    elif is_long_name(key):
        yield restore_command(key, value)
        yield from _rewrite_expiry(key, expiry_ms)
    else:
        yield from rewrite_elements(key, value, expiry_ms)


def rewrite_elements(key: bytes, value: Any, expiry_ms: int | None) -> Commands:
    """Yield the commands that build a value piece by piece. A collection's key may have other elements already."""
    if type(value) is Packed and ord(value[0]) == PACKED_HASH and (count := 2 * length_of(value)) <= ELEMENTS_MAX:
        yield [b"HSET", key, *strings_of(value, 0, count)]  # The commonest collection, without unpacking it.
    else:
        yield from type_of(value).rewrite(key, unpacked(value))
    yield from _rewrite_expiry(key, expiry_ms)


def _rewrite_expiry(key: bytes, expiry_ms: int | None) -> Commands:
    if expiry_ms is not None:
        yield [b"PEXPIREAT", key, b"%d" % expiry_ms]


def restore_command(key: bytes, value: Any) -> list[bytes]:
    """Return a RESTORE command, which can recreate a value of any type."""
    return [b"RESTORE", key, b"0", dump_value(value), b"REPLACE"]


def batched_commands(prefix: list[bytes], elements: Iterable[bytes]) -> Commands:
    """Yield `prefix` followed by each batch of the elements."""
    return (prefix + batch for batch in batches(elements))


def batches(elements: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Split elements into batches that fit into one command, keeping pairs together."""
    remaining = iter(elements)
    while batch := [*islice(remaining, ELEMENTS_MAX)]:
        yield from _split_by_size(batch)


def _split_by_size(batch: list[bytes]) -> Iterator[list[bytes]]:
    if len(batch) <= 2 or sum(map(len, batch)) <= COMMAND_MAX_BYTES:
        yield batch
    else:
        middle = (len(batch) + 2) // 4 * 2
        yield from _split_by_size(batch[:middle])
        yield from _split_by_size(batch[middle:])
