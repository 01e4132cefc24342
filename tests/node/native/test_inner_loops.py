"""The C and Python versions of the bitmap, geo, HyperLogLog, scan and decimal loops give the same results."""

from math import inf
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from pyredis_cluster.node.protocol.arguments import long_double
from pyredis_cluster.node.protocol.errors import NotFloatError
from pyredis_cluster.node.storage.keyspace import slots
from pyredis_cluster.node.storage.table import Table
from pyredis_cluster.node.storage.types.hyperloglog import value as hyperloglog
from pyredis_cluster.node.storage.types.sorted_set import geohash
from pyredis_cluster.node.storage.types.sorted_set.score_index import ScoreIndex
from pyredis_cluster.node.storage.types.string import bits

from .compact import build_compact_dict
from .pure_python import in_python

pytestmark = pytest.mark.c_extension


PYTHON_BITS, PYTHON_GEOHASH, PYTHON_HYPERLOGLOG = map(in_python, (bits, geohash, hyperloglog))
PYTHON_LONG_DOUBLE, PYTHON_SLOTS = map(in_python, (long_double, slots))
DECIMALS = (
    st.from_regex(rb"\A-?[0-9]{0,25}\.?[0-9]{0,45}\Z")
    | st.from_regex(rb"\A-?0\.0{15,19}[0-9]\Z")
    | st.text("019.-+e \0", max_size=5).map(str.encode)
)
TEXTS = st.lists(st.binary(max_size=70), min_size=2, max_size=4)
POINTS = st.tuples(st.floats(-180, 180), st.floats(-85, 85))
SIZES = st.one_of(st.floats(0, 2e7), st.sampled_from([0.0, 1.0, inf]))


@given(texts=TEXTS, operation=st.integers(0, len(bits.OPERATIONS) - 1))
def test_bitop_and_bitcount_match(texts: list[bytes], operation: int) -> None:
    if bits.OPERATIONS[operation] == b"not":
        texts = texts[:1]
    size = max(map(len, texts))
    expected = PYTHON_BITS.combine_bits(operation, texts, size)
    assert bits.combine_bits(operation, texts, size) == expected
    assert bits.count_ones(expected) == PYTHON_BITS.count_ones(expected)


@given(points=st.lists(POINTS, max_size=500), center=POINTS, width=SIZES, height=SIZES, limit=st.integers(0, 3))
def test_geo_search_matches(
    points: list[tuple[float, float]], center: tuple[float, float], width: float, height: float, limit: int
) -> None:
    index = ScoreIndex({b"%d" % number: float(geohash.encode(*point)) for number, point in enumerate(points)})
    for area in ((center, width, geohash.CIRCLE), (center, width, height)):
        assert geohash.inside(index.blocks, area, limit) == PYTHON_GEOHASH.inside(index.blocks, area, limit)


@pytest.mark.parametrize("seed", range(5))
def test_hyperloglog_bytes_match(seed: int) -> None:
    rng = Random(seed)
    values = [bytearray(hyperloglog.EMPTY)] * 2
    for _ in range(1500):
        element = rng.randbytes(rng.randrange(20))
        for at, module in enumerate((hyperloglog, PYTHON_HYPERLOGLOG)):
            values[at] = bytearray(values[at])
            module.raise_register(values[at], *module.register_of(element), 1000)
    assert values[0] == values[1]
    assert hyperloglog.is_dense(values[0])
    registers = hyperloglog.registers(values[0])
    assert registers == PYTHON_HYPERLOGLOG.registers(values[0])
    assert hyperloglog.packed_registers(registers) == PYTHON_HYPERLOGLOG.packed_registers(registers)
    assert hyperloglog.estimate(registers) == PYTHON_HYPERLOGLOG.estimate(registers)


@given(lengths=st.dictionaries(st.integers(0, 32) | st.integers(49, 63), st.integers(1, 20_000), max_size=5))
@example(lengths={51: 16_384})
@example(lengths={51: 8_000, 40: 8_384})
def test_hyperloglog_estimates_match(lengths: dict[int, int]) -> None:
    runs = b"".join(bytes([number]) * length for number, length in lengths.items())
    registers = runs[: hyperloglog.REGISTERS].ljust(hyperloglog.REGISTERS, b"\0")
    expected = PYTHON_HYPERLOGLOG.estimate(registers)
    assert hyperloglog.estimate(registers) == expected
    if (value := hyperloglog.sparse(registers)) is not None:
        assert hyperloglog.cardinality(value) == expected


@given(runs=st.binary(max_size=30), register=st.integers(0, 16383))
def test_corrupt_sparse_hyperloglog_handling_matches(runs: bytes, register: int) -> None:
    value = bytearray(hyperloglog.EMPTY[: hyperloglog.HEADER_BYTES]) + runs
    found = []
    for module in (hyperloglog, PYTHON_HYPERLOGLOG):
        results: list[object] = []
        for call in (
            lambda m=module: m.registers(value),
            lambda m=module: (m.raise_register(copy := value[:], register, 3, 99), copy),
            lambda m=module: m.cardinality(value),
        ):
            try:
                results.append(call())
            except module.CorruptedError:
                results.append("corrupted")
        found.append(results)
    assert found[0] == found[1]


@given(
    changes=st.lists(
        st.tuples(
            st.integers(0, 12) | st.integers(60, 135) | st.integers(16378, 16383),
            st.integers(1, 2) | st.integers(31, 33),
        ),
        max_size=60,
    ),
    max_bytes=st.integers(0, 60),
)
def test_sparse_runs_are_split_and_merged_alike(changes: list[tuple[int, int]], max_bytes: int) -> None:
    with_c, in_pure_python = bytearray(hyperloglog.EMPTY), bytearray(hyperloglog.EMPTY)
    for register, number in changes:
        raised = hyperloglog.raise_in_place(with_c, register, number, max_bytes)
        assert raised is PYTHON_HYPERLOGLOG.raise_in_place(in_pure_python, register, number, max_bytes)
        assert with_c == in_pure_python
    registers = PYTHON_HYPERLOGLOG.registers(with_c)
    assert hyperloglog.registers(with_c) == registers
    assert hyperloglog.cardinality(with_c) == PYTHON_HYPERLOGLOG.cardinality(with_c) == hyperloglog.estimate(registers)


@given(data=st.binary(max_size=12), offset=st.integers(0, 100), width=st.integers(1, 64), is_signed=st.booleans())
def test_bit_fields_match(data: bytes, offset: int, width: int, is_signed: bool) -> None:
    assert bits.read_field(data, offset, width, is_signed) == PYTHON_BITS.read_field(data, offset, width, is_signed)


@given(offset=st.integers(0, 32), width=st.integers(1, 64), number=st.integers(-(2**63), 2**63 - 1))
def test_written_bit_fields_match(offset: int, width: int, number: int) -> None:
    with_c, expected = bytearray(b"twelve bytes"), bytearray(b"twelve bytes")
    bits.write_field(with_c, offset, width, number)
    PYTHON_BITS.write_field(expected, offset, width, number)
    assert with_c == expected


@given(first=DECIMALS, second=DECIMALS)
def test_decimal_sums_match(first: bytes, second: bytes) -> None:
    sums: list[object] = []
    for module in (long_double, PYTHON_LONG_DOUBLE):
        try:
            sums.append(module.add_decimals(first, second))
        except NotFloatError:
            sums.append("invalid")
    assert sums[0] == sums[1]


@given(point=POINTS, score=st.floats(allow_nan=False) | st.integers(-(1 << 65), 1 << 65).map(float))
def test_geohashes_match(point: geohash.Point, score: float) -> None:
    assert geohash.decode(score) == PYTHON_GEOHASH.decode(score)
    assert geohash.encode(*point) == PYTHON_GEOHASH.encode(*point)


@given(
    contents=st.lists(st.tuples(st.booleans(), st.lists(st.text("ab", max_size=3).map(str.encode))), max_size=8),
    cursor=st.integers(0, 8),
    count=st.integers(1, 20),
    prefix=st.sampled_from([b"", b"a", b"ab"]),
)
def test_slot_scans_match(contents: list[tuple[bool, list[bytes]]], cursor: int, count: int, prefix: bytes) -> None:
    dicts = [(is_large, build_compact_dict((key, b"") for key in keys)) for is_large, keys in contents]
    mappings = [Table(keys) if is_large else keys for is_large, keys in dicts]
    arguments = mappings, cursor, count, len(mappings), prefix
    assert slots.scan_slots(*arguments) == PYTHON_SLOTS.scan_slots(*arguments)
