"""Stream blocks, IDs and replies are the same in C and in Python, and both reject invalid blocks."""

import gc
import sys
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.node.native.binding import native
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.protocol.reply import array, bulk, bulk_array
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.types.base import DefaultLimits, encode_value, packing_limits
from pyredis_cluster.node.storage.types.stream import block
from pyredis_cluster.node.storage.types.stream import ids as stream_ids
from pyredis_cluster.node.storage.types.stream.block import ID_MAX, UINT64_MAX, Entry, OpenBlock, decode_entries
from pyredis_cluster.node.storage.types.stream.ids import id_or_none
from pyredis_cluster.node.storage.types.stream.value import Stream

from .pure_python import in_python, python_methods

PYTHON_STREAM_BLOCK = in_python(block)
PYTHON_IDS = in_python(stream_ids)

pytestmark = pytest.mark.c_extension

texts = st.sampled_from([b"f", b"g", b"", b"7", b"-4097", b"9223372036854775807", b"x" * 64, b"y" * 5000]) | st.binary()
entries = st.lists(st.tuples(texts, texts) | st.tuples(texts, texts, texts, texts), min_size=1, max_size=8)
ids = st.integers(0, ID_MAX) | st.sampled_from([0, 1, UINT64_MAX, UINT64_MAX + 1, ID_MAX])


@settings(max_examples=40)
@given(entries, st.lists(ids, min_size=8, max_size=8, unique=True).map(sorted))
def test_block_encoding_and_decoding_match(chosen: list[Entry], entry_ids: list[int]) -> None:
    assert native is not None
    entry_ids = entry_ids[: len(chosen)]
    arguments = entry_ids[0], chosen[0][::2], entry_ids, chosen
    assert native.stream_encoded(*arguments) == PYTHON_STREAM_BLOCK.encode_entries(*arguments)
    blob = OpenBlock(entry_ids[0], entry_ids, chosen).packed()
    assert native.stream_decoded(entry_ids[0], blob) == decode_entries(entry_ids[0], blob) == (entry_ids, chosen)


@settings(max_examples=40)
@given(entries, st.data())
def test_block_slices_match(chosen: list[Entry], data: Any) -> None:
    blob = OpenBlock(5, [*range(5, 5 + len(chosen))], chosen).packed()
    start = data.draw(st.integers(0, len(chosen)))
    stop = data.draw(st.integers(start, len(chosen)))
    assert block.unpack_slice(5, blob, start, stop) == PYTHON_STREAM_BLOCK.unpack_slice(5, blob, start, stop)


@settings(max_examples=40)
@given(entries, st.data())
def test_corrupt_block_handling_matches(chosen: list[Entry], data: Any) -> None:
    assert native is not None
    blob = bytearray(OpenBlock(5, [*range(5, 5 + len(chosen))], chosen).packed())
    blob[data.draw(st.integers(0, len(blob) - 1))] = data.draw(st.integers(0, 255))
    native.stream_decoded(5, bytes(blob), len(chosen) - 1, len(chosen))  # must stay within the block
    decoded = native.stream_decoded(5, bytes(blob))
    if decoded is not None:
        assert decoded == decode_entries(5, bytes(blob))
    for size in {0, 1, 6, 7, data.draw(st.integers(0, len(blob) - 1))}:
        cut = bytes(blob[:size])
        assert native.stream_decoded(5, cut) is None
        with pytest.raises(RdbFormatError):
            decode_entries(5, cut)


@given(ids)
def test_id_formatting_and_parsing_match(entry_id: int) -> None:
    assert native is not None
    text = b"%d-%d" % (entry_id >> 64, entry_id & UINT64_MAX)
    assert native.stream_id_text(entry_id) == text
    assert id_or_none(text) == entry_id


@given(
    st.lists(st.sampled_from([b"+", b"-", b"0", b"7", b" ", b"0" * 63, b"%d" % UINT64_MAX]), max_size=6).map(b"".join)
)
def test_unusual_ids_match(text: bytes) -> None:
    assert id_or_none(text, 5) == PYTHON_IDS.id_or_none(text, 5)


@pytest.mark.parametrize("text", [b"", b"-", b"+", b"5-", b"-5", b"5-1-1", b"5 1", b"x", b"%d" % (UINT64_MAX + 1)])
def test_invalid_ids_are_rejected(text: bytes) -> None:
    assert id_or_none(text) is None


def test_entry_replies_match() -> None:
    assert native is not None
    chosen = [5 << 64 | 1, ID_MAX], [(b"f", b"v"), (b"f", b"", b"g", b"x" * 300)]
    expected = [
        array([bulk(b"%d-%d" % (entry_id >> 64, entry_id & UINT64_MAX)), bulk_array(entry)])
        for entry_id, entry in zip(*chosen, strict=True)
    ]
    assert native.stream_reply(*chosen) == array(expected)


def test_block_functions_do_not_leak() -> None:
    assert native is not None
    block = OpenBlock(5, [5, 6, 7], [(b"f", b"v"), (b"f", b"-70000"), (b"g", b"x" * 99)])
    blob = block.packed()
    invalid: list[Any] = [([5], [("f", b"v")]), ([5], [(b"f",)]), ([-1], [(b"f", b"v")]), ([5, 6], [(b"f", b"v")])]

    def rounds(count: int) -> int:
        for _ in range(count):
            native.stream_reply(*native.stream_decoded(5, blob))  # type: ignore[union-attr, misc]
            native.stream_encoded(5, block.fields, block.ids, block.entries)  # type: ignore[union-attr]
            native.stream_decoded(5, blob[:-3] + b"xx\xff")  # type: ignore[union-attr]
            for arguments in invalid:
                with suppress(TypeError, OverflowError):
                    native.stream_reply(*arguments)  # type: ignore[union-attr]
                with suppress(TypeError, OverflowError):
                    native.stream_encoded(5, (b"f",), *arguments)  # type: ignore[union-attr]
        gc.collect()
        return sys.getallocatedblocks()

    before = rounds(20)
    assert rounds(400) - before < 50


def read_streams(snapshot: bytes) -> object:
    try:
        found = SnapshotReader(DefaultLimits(), 1).feed(snapshot)
    except RdbFormatError as error:
        return str(error)
    return [b"".join(encode_value(value)[1]) for _, _, value, _ in found]


@pytest.mark.parametrize("header", [b"REDIS0012", b"VALKEY080"])
@pytest.mark.parametrize("rdb_type", [19, 21, 26, 27])
def test_small_stream_loads_alike_after_any_damage(header: bytes, rdb_type: int) -> None:
    assert native is not None
    stream = Stream()
    for sequence, entry in enumerate([(b"f", b"1"), (b"f", b"\0\xff\xfe"), (b"g", b"")], 1):
        stream.append(1 << 104 | sequence, entry, 0, 0)
    stream.pack_open_blocks()
    body = b"".join(encode_value(stream)[1])
    assert isinstance(native.rdb_value(b"\x13" + body, packing_limits(DefaultLimits())), Stream)
    if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_4:
        body += b"".join(map(rdb.encode_length, (100, 100, 0, 0, 0)))
    bodies = [body[:size] for size in range(len(body) + 1)]
    for at, old in enumerate(body):
        bodies += [b"%b%c%b" % (body[:at], new % 256, body[at + 1 :]) for new in (0, old - 1, old + 1, 128, 255)]
    snapshots = [b"%b%c\1k%b" % (header, rdb_type, each) for each in bodies]
    with python_methods():
        expected = [*map(read_streams, snapshots)]
    assert [*map(read_streams, snapshots)] == expected
