"""GETBIT, SETBIT, BITCOUNT, BITPOS, BITOP and BITFIELD."""

from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.node.storage.types.string.bits import find_bit

if TYPE_CHECKING:
    from tests.support.node import Node

BAD_OFFSET = "ERR bit offset is not an integer or out of range"
LAST_BIT = (512 << 23) - 1
TEXTS = st.binary(max_size=20)
POSITIONS = st.one_of(st.integers(-200, 200), st.sampled_from([2**63 - 1, -(2**63)]))


def bits_of(text: bytes) -> str:
    return "".join(f"{byte:08b}" for byte in text)


def test_setbit_returns_previous_bit_and_creates_key(node: Node) -> None:
    assert node.ask("SETBIT", "k", 7, 1) == 0
    assert node.ask("SETBIT", "k", 7, 1) == 1
    assert node.ask("SETBIT", "k", 17, 0) == 0
    assert node.ask("GET", "k") == b"\x01\0\0"
    assert [node.ask("GETBIT", "k", place) for place in (6, 7, 8, 10_000)] == [0, 1, 0, 0]
    assert node.propagated() == [[b"SETBIT", b"k", b"7", b"1"], [b"SETBIT", b"k", b"17", b"0"]]


def test_string_is_copied_once_and_then_changed_in_place(node: Node) -> None:
    node.ask("SET", "k", bytes(1000), "EX", 100)
    node.ask("SETBIT", "k", 1, 1)
    value = node.client.db.get_raw(b"k")
    node.ask("SETBIT", "k", 2, 1)
    node.ask("SETBIT", "k", 9000, 1)
    assert node.client.db.get_raw(b"k") is value
    assert node.ask("TTL", "k") == 100
    node.ask("COPY", "k", "other")
    node.ask("SETBIT", "k", 1, 0)
    assert node.ask("GETBIT", "other", 1) == 1


@pytest.mark.parametrize("offset", [-1, LAST_BIT + 1, 2**63 - 1, -(2**63), 2**63, "x", "1.0", ""])
def test_offsets_beyond_maximum_string_length_are_rejected(node: Node, offset: int | str) -> None:
    assert node.error("SETBIT", "k", offset, 1) == BAD_OFFSET
    assert node.error("GETBIT", "k", offset) == BAD_OFFSET
    assert node.ask("EXISTS", "k") == 0


def test_highest_offset_is_accepted(node: Node) -> None:
    assert node.ask("GETBIT", "k", LAST_BIT) == 0
    node.ask("CONFIG", "SET", "proto-max-bulk-len", 1 << 20)
    assert node.ask("SETBIT", "k", (1 << 23) - 1, 1) == 0
    assert node.error("SETBIT", "k", 1 << 23, 1) == BAD_OFFSET
    assert node.error("SETBIT", "k", 0, 2) == "ERR bit is not an integer or out of range"


def test_wrong_type_is_rejected(node: Node) -> None:
    node.ask("RPUSH", "l", 1)
    for command in (
        ("SETBIT", "l", 0, 1),
        ("GETBIT", "l", 0),
        ("BITCOUNT", "l"),
        ("BITPOS", "l", 1),
        ("BITOP", "NOT", "other", "l"),
    ):
        assert node.error(*command).startswith("WRONGTYPE")
    assert node.ask("EXISTS", "other") == 0


@settings(max_examples=30)
@given(text=TEXTS, start=POSITIONS, end=POSITIONS, unit=st.sampled_from(["BYTE", "bit"]))
def test_bitcount_counts_the_range(make_node: type[Node], text: bytes, start: int, end: int, unit: str) -> None:
    node = make_node()
    node.ask("SET", "k", text)
    assert node.ask("BITCOUNT", "k") == bits_of(text).count("1")
    width = 1 if unit == "bit" else 8
    size = len(text) * 8 // width
    first = max(0, start + size) if start < 0 else start
    last = max(0, end + size) if end < 0 else end
    expected = bits_of(text)[first * width : (last + 1) * width].count("1")
    if start < 0 and end < 0 and start > end:
        expected = 0
    assert node.ask("BITCOUNT", "k", start, end, unit) == expected


@settings(max_examples=30)
@given(text=TEXTS, bit=st.integers(0, 1), start=POSITIONS, end=POSITIONS, unit=st.sampled_from(["BYTE", "bit"]))
def test_bitpos_finds_the_first_one(
    make_node: type[Node], text: bytes, bit: int, start: int, end: int, unit: str
) -> None:
    node = make_node()
    node.ask("SET", "k", text)
    width = 1 if unit == "bit" else 8
    size = len(text) * 8 // width
    first = max(0, start + size) if start < 0 else start
    last = max(0, end + size) if end < 0 else end
    stop = min(last + 1, size) * width
    expected = bits_of(text).find(str(bit), first * width, stop) if first * width < stop else -1
    assert node.ask("BITPOS", "k", bit, start, end, unit) == expected


def test_bitpos_pads_with_zeros_unless_end_is_given(node: Node) -> None:
    node.ask("SET", "k", b"\xff\xff")
    assert node.ask("BITPOS", "k", 0) == 16
    assert node.ask("BITPOS", "k", 0, 1) == 16
    assert node.ask("BITPOS", "k", 0, 2) == -1
    assert node.ask("BITPOS", "k", 0, 0, -1) == -1
    assert node.ask("BITPOS", "none", 0) == 0
    assert node.ask("BITPOS", "none", 1) == -1
    assert node.error("BITPOS", "k", 2) == "ERR The bit argument must be 1 or 0."


@pytest.mark.parametrize("size", [4095, 4096, 4097, 20_000])
def test_find_bit_skips_long_runs(size: int) -> None:
    for bit, skipped in ((1, b"\0"), (0, b"\xff")):
        assert find_bit(skipped * size, bit, 3, size * 8) == -1
        data = skipped * size + (b"\x10" if bit else b"\xef") + skipped * 5000
        assert find_bit(data, bit, 3, len(data) * 8) == size * 8 + 3
        assert find_bit(data, bit, 3, size * 8 + 3) == -1


OPERATIONS = {
    "AND": lambda bits: all(bits),
    "OR": lambda bits: any(bits),
    "XOR": lambda bits: sum(bits) % 2 == 1,
    "DIFF": lambda bits: bits[0] and not any(bits[1:]),
    "DIFF1": lambda bits: not bits[0] and any(bits[1:]),
    "ANDOR": lambda bits: bits[0] and any(bits[1:]),
    "ONE": lambda bits: sum(bits) == 1,
}


@settings(max_examples=30)
@given(texts=st.lists(TEXTS, min_size=2, max_size=4), name=st.sampled_from([*OPERATIONS]))
def test_bitop_works_bit_by_bit(make_node: type[Node], texts: list[bytes], name: str) -> None:
    node = make_node()
    for number, text in enumerate(texts):
        node.ask("SET", f"k{number}", text)
    size = max(map(len, texts))
    rows = [bits_of(text.ljust(size, b"\0")) for text in texts]
    columns = zip(*rows, strict=True)
    expected = "".join("1" if OPERATIONS[name]([bit == "1" for bit in column]) else "0" for column in columns)
    assert node.ask("BITOP", name, "to", *[f"k{number}" for number in range(len(texts))]) == size
    assert bits_of(node.ask("GET", "to") or b"") == expected


def test_bitop_not_takes_one_key_and_others_two(node: Node) -> None:
    node.ask("SET", "k", b"\0\x0f")
    assert node.ask("BITOP", "not", "to", "k") == 2
    assert node.ask("GET", "to") == b"\xff\xf0"
    assert node.error("BITOP", "NOT", "to", "k", "k") == "ERR BITOP NOT must be called with a single source key."
    for name in ("DIFF", "DIFF1", "ANDOR"):
        assert node.error("BITOP", name, "to", "k") == f"ERR BITOP {name} must be called with at least two source keys."
    assert node.error("BITOP", "NAND", "to", "k") == "ERR syntax error"


def test_bitop_with_empty_result_deletes_destination(node: Node) -> None:
    node.ask("SET", "to", "v")
    assert node.ask("BITOP", "OR", "to", "none") == 0
    assert node.ask("EXISTS", "to") == 0


BAD_TYPE = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
INT64_MAX, INT64_MIN = 2**63 - 1, -(2**63)


@settings(max_examples=30)
@given(
    text=st.binary(max_size=12),
    signed=st.booleans(),
    bits=st.integers(1, 63),
    offset=st.integers(0, 100),
    number=st.integers(INT64_MIN, INT64_MAX),
)
def test_bitfield_set_round_trips_and_preserves_other_bits(
    make_node: type[Node], text: bytes, signed: bool, bits: int, offset: int, number: int
) -> None:
    node = make_node()
    node.ask("SET", "k", text)
    kind = f"{'i' if signed else 'u'}{bits}"
    before = "".join(f"{byte:08b}" for byte in text).ljust(200, "0")
    node.ask("BITFIELD", "k", "SET", kind, offset, number)
    after = "".join(f"{byte:08b}" for byte in node.ask("GET", "k")).ljust(200, "0")
    written = format(number % (1 << bits), f"0{bits}b")
    assert after == before[:offset] + written + before[offset + bits :]
    expected = number % (1 << bits)
    if signed and expected >> bits - 1:
        expected -= 1 << bits
    assert node.ask("BITFIELD", "k", "GET", kind, offset) == [expected]
    assert node.ask("BITFIELD_RO", "k", "GET", kind, offset) == [expected]


@pytest.mark.parametrize(
    ("overflow", "expected"),
    [("WRAP", [44, -56, 0]), ("SAT", [255, 127, 0]), ("FAIL", [None, None, None])],
)
def test_overflow_wraps_saturates_or_fails(node: Node, overflow: str, expected: list[int | None]) -> None:
    node.ask("SET", "k", b"\xc8\x64\x00")
    asked = ["OVERFLOW", overflow, "INCRBY", "u8", 0, 100, "INCRBY", "i8", 8, 100]
    asked += ["INCRBY", "u8", 16, -256 if overflow == "WRAP" else -1]
    assert node.ask("BITFIELD", "k", *asked) == expected


def test_negative_value_overflows_unsigned_field(node: Node) -> None:
    assert node.ask("BITFIELD", "k", "OVERFLOW", "SAT", "SET", "u8", 0, -1, "GET", "u8", 0) == [0, 255]


def test_i64_overflows_at_its_limits(node: Node) -> None:
    node.ask("BITFIELD", "k", "SET", "i64", 0, INT64_MAX)
    assert node.ask("BITFIELD", "k", "OVERFLOW", "SAT", "INCRBY", "i64", 0, INT64_MAX) == [INT64_MAX]
    assert node.ask("BITFIELD", "k", "OVERFLOW", "WRAP", "INCRBY", "i64", 0, 1) == [INT64_MIN]
    assert node.ask("BITFIELD", "k", "OVERFLOW", "FAIL", "INCRBY", "i64", 0, -1) == [None]


def test_hash_prefix_multiplies_offset_by_width(node: Node) -> None:
    assert node.ask("BITFIELD", "k", "SET", "u8", "#2", 7) == [0]
    assert node.ask("GET", "k") == b"\0\0\x07"


def test_bitfield_that_overflows_still_extends_the_string(node: Node) -> None:
    assert node.ask("BITFIELD", "k", "OVERFLOW", "FAIL", "SET", "u8", 8, 256) == [None]
    assert node.ask("GET", "k") == b"\0\0"
    assert len(node.propagated()) == 1


def test_invalid_bitfield_changes_nothing(node: Node) -> None:
    for bad in (("SET", "u8", 0, "x"), ("SET", "u8"), ("FOO",), ("OVERFLOW", "x")):
        node.error("BITFIELD", "k", "SET", "u8", 0, 1, *bad)
    assert node.ask("EXISTS", "k") == 0
    assert node.propagated() == []


def test_types_and_offsets_are_checked(node: Node) -> None:
    for kind in ("u64", "i65", "u0", "x8", "i", "", "u-1", "i99999999999999999999"):
        assert node.error("BITFIELD", "k", "GET", kind, 0) == BAD_TYPE
    for offset in (-1, 2**32, INT64_MAX, f"#{INT64_MAX}", "#-1", "#", "x"):
        assert node.error("BITFIELD", "k", "GET", "u8", offset) == BAD_OFFSET
    assert node.ask("BITFIELD", "k", "GET", "u8", 2**32 - 1) == [0]
    assert node.error("BITFIELD_RO", "k", "SET", "u8", 0, 1) == "ERR BITFIELD_RO only supports the GET subcommand"
    assert node.ask("BITFIELD", "k") == []


def test_bitfield_key_flags_depend_on_operations(node: Node) -> None:
    flags = node.ask("COMMAND", "GETKEYSANDFLAGS", "BITFIELD", "k", "GET", "u8", 0)
    assert flags == [[b"k", [b"RO", b"access"]]]
    flags = node.ask("COMMAND", "GETKEYSANDFLAGS", "BITFIELD", "k", "GET", "u8", 0, "SET", "u8", 0, 1)
    assert flags == [[b"k", [b"RW", b"access", b"update"]]]


@pytest.mark.parametrize("words", ["what", "what u8 0 1", "GET u8", "OVERFLOW", "GET u8 0 what"])
def test_bitfield_rejects_unknown_and_incomplete_operations(node: Node, words: str) -> None:
    assert node.run(b"BITFIELD", b"k", *words.encode().split()) == b"-ERR syntax error\r\n"
