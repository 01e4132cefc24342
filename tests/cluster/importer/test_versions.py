"""The tools read newer RDB versions than nodes do. Such files are built by hand, not by a server."""

import re
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.admin.values import prepare_decoding, to_payload
from pyredis_cluster.backup.records import Snapshot
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.storage.codecs import listpack
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.codecs.rdb import encode_length, encode_string
from pyredis_cluster.node.storage.types.base import DefaultLimits
from pyredis_cluster.node.storage.types.payload import load_value, seal
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes

from .support import command, contents, ports_of

END = b"\xff" + bytes(8)
HIMPORT_PAYLOAD = b"\x1f\x01\x01\x01f\x01v\x0f\x00" + bytes(8)
STRINGS = st.binary(max_size=70) | st.integers().map(b"%d".__mod__)


def encode_templates(fields: dict[bytes, bytes], template_id: int) -> bytes:
    """Return a file with the same hash in each of the six layouts, under the keys 0 to 5."""
    names = encode_length(len(fields)) + b"".join(map(encode_string, fields))
    plain = b"".join(map(encode_string, fields.values()))
    packed = encode_string(listpack.encode([b"%d" % template_id, *fields.values()]))
    values = [(30, packed), (32, encode_length(template_id) + plain)]
    for head in (b"\x00" + encode_string(listpack.encode(fields)), b"\x01" + names):
        values += [(29, head + packed), (31, head + plain)]
    records = b"".join(b"%c\x01%d%b" % (code, key, data) for key, (code, data) in enumerate(values))
    return b"REDIS0015\xf2" + encode_length(template_id) + names + records + END


def read(data: bytes) -> dict[bytes, Any]:
    chunks = Snapshot("file", BytesIO(data)).read()
    return {key: value for chunk in chunks for group in chunk.groups for _, key, value, _ in group.entries}


@given(st.dictionaries(STRINGS, STRINGS, min_size=1, max_size=5), st.integers(0, 1 << 40), st.integers(1, 300))
def test_hash_templates_are_read_in_any_pieces(fields: dict[bytes, bytes], template_id: int, step: int) -> None:
    data, reader = encode_templates(fields, template_id), SnapshotReader(prepare_decoding(), 1)
    entries = [entry for at in range(0, len(data), step) for entry in reader.feed(data[at : at + step])]
    reader.close()
    assert [dict(value.fields.items()) for _, _, value, _ in entries] == [fields] * 6


def test_damaged_templates_raise_only_format_errors() -> None:
    data = encode_templates({b"a": b"1", b"b": b"x"}, 1)
    for at in range(len(data)):
        for byte in (0, 1, 3, 0x61, 0x81, 0xC3):
            with suppress(OperatorError):
                read(b"%b%c%b" % (data[:at], byte, data[at + 1 :]))


@pytest.mark.parametrize("header", [b"REDIS0015", b"REDIS0019", b"VALKEY081", b"VALKEY099"])
def test_only_the_tools_read_newer_versions(header: bytes) -> None:
    data, payload = header + b"\x00\x01k\x01v" + END, seal(b"\x00\x01v", int(header[-3:]))
    assert read(data) == {b"k": b"v"}
    assert load_value(payload, prepare_decoding()) == b"v"
    with pytest.raises(RdbFormatError, match="checksum"):
        load_value(payload.replace(b"v", b"w"), prepare_decoding())
    with pytest.raises(RdbFormatError, match="version"):
        SnapshotReader(DefaultLimits(), 1).feed(data)
    with pytest.raises(RdbFormatError, match="version"):
        load_value(payload, DefaultLimits())


def test_hints_of_redis_enterprise_are_skipped() -> None:
    assert read(b"REDIS0012\x79\x01\x6b\x02\x00\x01k\x01v" + END) == {b"k": b"v"}


@pytest.mark.parametrize(
    ("start", "reason"),
    [
        (b"REDIS0019\x3c", "key 'k' has the unknown RDB type 60"),
        (b"REDIS0019\xe0", "unknown RDB opcode 224"),
        (b"REDIS0015\xf3", "unsupported RDB opcode 243 (KEY_META"),
        (b"REDIS0015\x20", "unknown hash template 1"),
        (b"VALKEY081\x17", "key 'k' has the unsupported Valkey RDB type 23 (PATH_HASH)"),
        (b"VALKEY081\x1e", "unknown Valkey RDB type 30"),
        (b"VALKEY081\xf2", "unsupported Valkey RDB opcode 242 (UPDATE"),
    ],
)
def test_unknown_record_is_named(start: bytes, reason: str) -> None:
    with pytest.raises(OperatorError, match=re.escape(reason)):
        read(start + b"\x01k\x01v" + END)


def test_newer_file_or_aof_is_imported_whole_or_not_at_all(target: LocalCluster, tmp_path: Path) -> None:
    path, data = tmp_path / "base", encode_templates({b"f": b"v"}, 0)
    path.write_bytes(data.removesuffix(END) + b"\x3c\x01k\x01v" + END)
    assert "unknown RDB type 60" in command("import", target, path, exit_code=1)
    assert not contents(*ports_of(target))
    path.write_bytes(data)
    command("import", target, path)
    assert "6 keys compared, 0 differences" in command("diff", target, path)

    (tmp_path / "incr").write_bytes(encode_command([b"RESTORE", b"6", b"0", HIMPORT_PAYLOAD]))
    (tmp_path / "a.manifest").write_text("file base seq 1 type b\nfile incr seq 1 type i\n")
    command("import", target, tmp_path, "--replace")
    assert [*contents(*ports_of(target)).values()] == [({(b"f", b"v", -1)}, -1)] * 7


@pytest.mark.requires("redis-server", "redis-8")
def test_padded_back_lengths_of_redis_7_are_read(processes: Processes) -> None:
    old, new = processes.redis(), processes.redis_8(sanitize_dump_payload="yes")
    for size in (16_377, 16_378, 16_379, 2_097_146):
        old.call("RPUSH", "list", "x" * size)
        old.call("XADD", "stream", "*", "a", "x" * size, "b", "y")
    for args in (("LRANGE", "list", 0, -1), ("XRANGE", "stream", "-", "+")):
        new.call("RESTORE", args[1], 0, to_payload(load_value(old.call("DUMP", args[1]), DefaultLimits())))
        assert new.call(*args) == old.call(*args)
