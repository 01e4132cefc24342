"""LZF compression round-trips, and is only used if it saves at least four bytes."""

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.storage.codecs import lzf, rdb

pytestmark = pytest.mark.c_extension
PART = st.binary(min_size=1, max_size=12)


@pytest.fixture(autouse=True)
def compression_enabled() -> Iterator[None]:
    lzf.enable(True)
    yield
    lzf.enable(True)


@given(st.lists(PART, min_size=1, max_size=6).flatmap(lambda parts: st.lists(st.sampled_from(parts), max_size=400)))
def test_compression_round_trips(parts: list[bytes]) -> None:
    text = b"".join(parts)
    short = lzf.compress(text)
    if short is not None:
        assert len(short) <= len(text) - 4
        assert lzf.decompress(short, len(text)) == text


@pytest.mark.parametrize("size", [21, 300, 8192, 8193, 100_000])
def test_long_run_of_one_byte_compresses_well(size: int) -> None:
    short = lzf.compress(b"x" * size)
    assert short is not None
    assert len(short) <= 8 + 3 * size // 264


def test_rdb_strings_are_compressed_unless_disabled_or_short() -> None:
    text = b"ab" * 50
    encoded = rdb.encode_string(text)
    assert len(encoded) < len(text)
    assert rdb.read_string(encoded, 0) == (text, len(encoded))
    assert rdb.encode_string(text[:20]) == b"\x14" + text[:20]
    lzf.enable(False)
    assert rdb.encode_string(text) == b"\x40\x64" + text
