"""Writing a keyspace, or some of its slots, as an RDB snapshot.

The snapshot is generated in bounded chunks, for files and for full syncs alike. The keyspace must not change meanwhile.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from ...native.binding import overridden_in_c
from ...storage.codecs import rdb
from ...storage.codecs.crc64 import crc64
from ...storage.codecs.versions import DATA_VERSION, DATA_VERSION_AUX
from ...storage.expiry_index import ExpiryIndex
from ...storage.keyspace.database import Database, Value
from ...storage.keyspace.keyspace import Keyspace
from ...storage.table import Mapping
from ...storage.types.base import encode_value
from ...version import REDIS_VERSION

CHUNK_BYTES: Final = 1 << 16
CLUSTER_ID_AUX: Final = b"pyredis-cluster-id"
CLUSTER_NAME_AUX: Final = b"pyredis-cluster-name"
DATASET_BYTES_AUX: Final = b"pyredis-dataset-bytes"


class Progress:
    """The progress of a snapshot. `keys_done` is updated after each slot."""

    __slots__ = ("after_key", "keys_done")

    def __init__(self, after_key: Callable[[], None] | None = None) -> None:
        self.keys_done = 0
        self.after_key = after_key
        """Called after each key, to slow the snapshot down (rdb-key-save-delay)."""


def aux_fields(
    *, now_ms: int, used_memory_bytes: int, repl_id: str = "", repl_offset: int = 0, stream_database: int = -1
) -> dict[bytes, bytes]:
    """Return the AUX fields that Redis writes, in its order, and the version of the node's own additions."""
    fields = {
        b"redis-ver": REDIS_VERSION.encode(),
        b"redis-bits": b"64",
        b"ctime": b"%d" % (now_ms // 1000),
        b"used-mem": b"%d" % used_memory_bytes,
    }
    if repl_id:
        fields[b"repl-stream-db"] = b"%d" % stream_database
        fields[b"repl-id"] = repl_id.encode()
        fields[b"repl-offset"] = b"%d" % repl_offset
    fields[b"aof-base"] = b"0"
    fields[DATA_VERSION_AUX] = b"%d" % DATA_VERSION
    return fields


def write_snapshot(
    keyspace: Keyspace,
    *,
    slots: Iterable[int] | None = None,
    aux: dict[bytes, bytes] | None = None,
    functions: Sequence[bytes] = (),
    checksum: bool = True,
    progress: Progress | None = None,
) -> Iterator[bytes]:
    """Yield a snapshot of `slots` (all by default) in chunks of about `CHUNK_BYTES`.

    `functions` holds the source code of each library.
    """
    crc = 0
    chosen = None if slots is None else sorted(set(slots))
    for piece in _body(keyspace, chosen, aux or {}, functions, progress or Progress()):
        for start in range(0, len(piece), CHUNK_BYTES):
            chunk = piece if len(piece) <= CHUNK_BYTES else piece[start : start + CHUNK_BYTES]
            if checksum:
                crc = crc64(chunk, crc)
            yield chunk
    yield crc.to_bytes(8, "little")


def _body(
    keyspace: Keyspace,
    slots: list[int] | None,
    aux: dict[bytes, bytes],
    functions: Sequence[bytes],
    progress: Progress,
) -> Iterator[bytes]:
    expires_fields = any(database.subexpires for database in keyspace.databases)
    version = rdb.VERSION_WITH_FIELD_TTLS if expires_fields else rdb.VERSION_WRITTEN
    head = [b"%b%04d" % (rdb.MAGIC, version)]
    for name, value in aux.items():
        head.append(b"%c%b%b" % (rdb.OPCODE_AUX, rdb.encode_string(name), rdb.encode_string(value)))
    head += [b"%c%b" % (rdb.OPCODE_FUNCTION2, rdb.encode_string(code)) for code in functions]
    yield b"".join(head)
    for database in keyspace.databases:
        # Iterating over the slots here would write to their reference counts, and so copy pages in a forked child.
        if slots is None or database.pinned_slot in slots:
            mappings = database.slots
        else:
            mappings = [] if database.pinned_slot is not None else [database.slots[slot] for slot in slots]
        if size := database.size if slots is None else sum(map(len, mappings)):
            yield _database_header(database, size)
            yield from EntryWriter(database.expires, mappings, progress).chunks()
    yield bytes((rdb.OPCODE_EOF,))


def _database_header(database: Database, size: int) -> bytes:
    # This is only a hint, and an upper bound when some slots are left out.
    expires = min(len(database.expires), size)
    return b"%c%b%c%b%b" % (
        rdb.OPCODE_SELECTDB,
        rdb.encode_length(database.index),
        rdb.OPCODE_RESIZEDB,
        rdb.encode_length(size),
        rdb.encode_length(expires),
    )


class EntryWriter:
    """Encodes the keys of some slots with their values and expiry times.

    The C version touches no reference counts, so a forked child keeps sharing its pages with the parent.
    """

    __slots__ = ("expires", "mappings", "progress")

    def __init__(self, expires: ExpiryIndex, mappings: list[Mapping[Value]], progress: Progress) -> None:
        self.expires = expires
        self.mappings = mappings
        self.progress = progress

    @overridden_in_c("entry_writer_chunks")
    def chunks(self) -> Iterator[bytes]:
        """Yield all entries in chunks of about `CHUNK_BYTES`."""
        return self.encode_in_python(self.mappings)

    def encode_in_python(self, mappings: list[Mapping[Value]]) -> Iterator[bytes]:
        """Yield the entries of `mappings` in pure Python. The C version calls this for slots that it cannot encode."""
        out = bytearray()
        after_key = self.progress.after_key
        for keys in filter(None, mappings):
            for key, value in keys.items():
                if (when_ms := self.expires.get(key)) is not None:
                    out += b"%c%b" % (rdb.OPCODE_EXPIRETIME_MS, rdb.INT64.pack(when_ms))
                value_type, pieces = encode_value(value)
                out += b"%c%b" % (value_type, rdb.encode_string(key))
                for piece in pieces:
                    if len(out) + len(piece) > CHUNK_BYTES:
                        yield bytes(out)
                        out.clear()
                    if len(piece) > CHUNK_BYTES:
                        yield piece
                    else:
                        out += piece
                if after_key is not None:
                    yield bytes(out)
                    out.clear()
                    after_key()
            self.progress.keys_done += len(keys)
        if out:
            yield bytes(out)
