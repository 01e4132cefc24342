"""Batches of small keys, in which slot migration, `import` and `restore` send data to a node.

A batch is a short RDB file with a checksum. It holds strings and small hashes, lists, sets and sorted sets, for which
running a command would cost more than storing the value. Any other value is sent as commands.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from ...storage.codecs import rdb
from ...storage.codecs.crc64 import crc64
from ...storage.codecs.errors import RdbFormatError
from ...storage.types.base import Commands, Limits, encode_entry
from ...storage.types.hash.value import Hash
from ...storage.types.list.value import List
from ...storage.types.packed import COLLECTIONS, Packed, has_field_ttls, packed
from ...storage.types.set.value import Set
from ...storage.types.sorted_set.value import SortedSet
from .reader import CHECKSUM_BYTES, Entry, SnapshotReader

FULL_BYTES: Final = 32 * 1024
"""A batch is complete at this size. A key that is larger by itself is not batched."""

MAX_BYTES: Final = 8 * FULL_BYTES
"""A larger batch is rejected. The margin is for the last entry, whose RDB form can exceed its packed size."""

_HEADER: Final = b"%b%04d" % (rdb.MAGIC, rdb.VERSION_WRITTEN)
_CLASSES: Final = frozenset({bytes, Packed, Hash, List, Set, SortedSet})

Step = tuple[list[bytes], int]
"""A command, and the number of keys that it creates."""


def encode_batches(
    entries: Iterable[Entry], rewrite: Callable[[Entry], Commands], *, replace: bool = True
) -> Iterator[Step]:
    """Yield commands that create the keys in the selected database, using `rewrite` for those that no batch takes."""
    options = [] if replace else [b"NX"]
    body, keys = bytearray(), 0
    for entry in entries:
        _, key, value, expiry_ms = entry
        if type(value) in COLLECTIONS:
            value = packed(value)
        is_simple = type(value) is bytes or (type(value) is Packed and not has_field_ttls(value))
        if not is_simple or len(key) + len(value) > FULL_BYTES:
            for index, args in enumerate(rewrite(entry)):
                yield args, int(index == 0)
            continue
        body += encode_entry(key, value, expiry_ms)
        keys += 1
        if len(body) >= FULL_BYTES:
            yield batch_command(body) + options, keys
            body, keys = bytearray(), 0
    if keys:
        yield batch_command(body) + options, keys


def batch_command(body: bytes | bytearray) -> list[bytes]:
    """Return the command that stores some encoded RDB entries."""
    data = b"%b%b%c" % (_HEADER, body, rdb.OPCODE_EOF)
    return [b"CLUSTER", b"RESTOREBATCH", data + _checksum(data)]


def _checksum(data: bytes) -> bytes:
    return crc64(data).to_bytes(CHECKSUM_BYTES, "little")


def decode_batch(batch: bytes, database: int, limits: Limits) -> dict[bytes, Entry]:
    """Return a batch's entries for `database`, by key. The last entry of a key wins.

    Raises:
        RdbFormatError: If any part of the batch is invalid.
    """
    if len(batch) > MAX_BYTES:
        raise RdbFormatError(f"it is larger than {MAX_BYTES} bytes", MAX_BYTES)
    if batch[-CHECKSUM_BYTES:] != _checksum(batch[:-CHECKSUM_BYTES]):
        raise RdbFormatError("wrong checksum", len(batch))
    reader = SnapshotReader(limits, 1, verify_checksum=False)
    entries = reader.feed(batch)
    reader.close()
    has_extras = reader.leftover or reader.aux or reader.functions or reader.module_aux_skipped or reader.empty_keys
    classes = {type(entry[2]) for entry in entries}
    has_ttls = Hash in classes and any(has_field_ttls(entry[2]) for entry in entries)
    if has_extras or has_ttls or not classes <= _CLASSES:
        raise RdbFormatError("it holds more than strings and small collections", reader.offset)
    # The commands that replicas get cannot express a time before 1.
    return {
        key: (database, key, value, expiry_ms if expiry_ms is None or expiry_ms > 0 else 1)
        for _, key, value, expiry_ms in entries
    }
