"""Read a server's keys with SCAN and DUMP, for `diff` and for sources that forbid PSYNC."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import IO, Any, NamedTuple

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.types.payload import payload_version, unseal

from ..admin.connections import AdminConnection, command_text, in_parallel
from ..admin.topology import Member
from ..backup.layout import Layout, Servers
from ..backup.records import DatabaseMap, Snapshot
from ..backup.writer import CALL_TIMEOUT_MS
from ..errors import NodeRefused, OperatorError
from ..resharding.slot_keys import each_database
from .libraries import merge_libraries

SCAN_COUNT = 200
"""Also limits how many values are in memory at once."""
VERSION_MIN = 7
"""Older versions replicate relative TTLs and whole scripts, and lack PEXPIRETIME."""


class Dump(NamedTuple):
    """A key's DUMP payload, and its expiry time in Unix milliseconds or None."""

    payload: bytes
    expiry_ms: int | None


def check_version(layout: Layout) -> None:
    """Raise OperatorError if a server is too old to be read."""
    for primary in layout.shards:
        version = primary.info["redis_version"]
        if int(version.partition(".")[0]) < VERSION_MIN:
            raise OperatorError(
                f"{primary.address} runs Redis {version}, but {VERSION_MIN}.0 or later is needed. "
                "Use an RDB file from `redis-cli --rdb` instead."
            )


def scan_keys(connection: AdminConnection, pattern: bytes = b"*") -> Iterator[list[bytes]]:
    """Yield the keys of the selected database in batches. A key can appear more than once."""
    cursor = None
    while cursor != b"0":
        cursor, keys = connection.call("SCAN", cursor or 0, "MATCH", pattern, "COUNT", SCAN_COUNT)
        yield keys


def ask_each(connection: AdminConnection, name: str, keys: Sequence[bytes]) -> list[Any]:
    """Run a command on each key and return the replies, or raise NodeRefused."""
    replies = connection.pipeline(((name, key) for key in keys), CALL_TIMEOUT_MS)
    for key, reply in zip(keys, replies, strict=True):
        if isinstance(reply, ResponseError):
            raise NodeRefused(connection.address, command_text((name, key)), reply.message)
    return replies


def dump_keys(connection: AdminConnection, keys: Sequence[bytes]) -> list[Dump | None]:
    """Return the dump of each key in the selected database, or None where it is missing."""
    # Large replies must not evict keys. A user without @admin gets an error here, and can still read.
    connection.pipeline([("CLIENT", "NO-EVICT", "ON")], CALL_TIMEOUT_MS)
    return [
        None if payload is None or expiry_ms == -2 else Dump(payload, None if expiry_ms == -1 else expiry_ms)
        for payload, expiry_ms in zip(
            ask_each(connection, "DUMP", keys), ask_each(connection, "PEXPIRETIME", keys), strict=True
        )
    ]


def scan_snapshots(source: Servers, databases: DatabaseMap, stack: ExitStack) -> list[Snapshot]:
    """Scan each shard into a temporary RDB file, which the stack deletes. The result is no point-in-time copy."""
    with source.read() as layout:
        libraries = [*merge_libraries(layout).values()]

        def scan(primary: Member) -> Snapshot:
            file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
            _write_rdb(primary, libraries, file)
            return Snapshot(f"the keys of {primary.address}", file, databases)

        try:
            snapshots = in_parallel(scan, layout.shards)
        except (OSError, RdbFormatError) as error:
            raise OperatorError(f"cannot save the source's keys in a temporary file: {error}") from error
    with source.read() as after:
        if layout.has_open_slots or after.has_open_slots or after.topology.owners != layout.topology.owners:
            raise OperatorError("the source's slots moved during the scan, so keys may be missing. Try again.")
    return snapshots


def _write_rdb(primary: Member, libraries: Sequence[bytes], file: IO[bytes]) -> None:
    version = rdb.VERSION_WRITTEN
    file.write(_header(version))
    file.writelines(b"%c%b" % (rdb.OPCODE_FUNCTION2, rdb.encode_string(code)) for code in libraries)
    for database in each_database(primary.connection):
        file.write(b"%c%b" % (rdb.OPCODE_SELECTDB, rdb.encode_length(database)))
        for keys in scan_keys(primary.connection):
            for key, dump in zip(keys, dump_keys(primary.connection, keys), strict=True):
                if dump is None:
                    continue
                if dump.expiry_ms is not None:
                    file.write(b"%c%b" % (rdb.OPCODE_EXPIRETIME_MS, rdb.INT64.pack(dump.expiry_ms)))
                body = unseal(dump.payload, accepts_newer=True)
                version = max(version, payload_version(dump.payload))
                file.writelines((body[:1], rdb.encode_string(key), memoryview(body)[1:]))
    file.write(b"%c%b" % (rdb.OPCODE_EOF, rdb.INT64.pack(0)))  # A checksum of 0 is not verified.
    # The version decides what the type codes mean, and only the payloads reveal it.
    file.seek(0)
    file.write(_header(version))


def _header(version: int) -> bytes:
    return (
        b"%b%03d" % (rdb.MAGIC_VALKEY, version) if version >= rdb.VERSION_VALKEY else b"%b%04d" % (rdb.MAGIC, version)
    )
