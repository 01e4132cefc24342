"""The C and Python versions of the bitmap, geo and HyperLogLog loops give the same results."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.values import bits, geohash, hyperloglog
from pyredis_cluster.node.values.score_index import ScoreIndex

from .pure_python import in_python

pytestmark = pytest.mark.requires("c-extension")


PYTHON_BITS, PYTHON_GEOHASH, PYTHON_HYPERLOGLOG = map(in_python, (bits, geohash, hyperloglog))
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
    index = ScoreIndex((b"%d" % number, float(geohash.encode(*point))) for number, point in enumerate(points))
    for kind, sizes in (("Circle", (width,)), ("Box", (width, height))):
        with_c, in_pure_python = (
            module.inside(index, getattr(module, kind)(*center, *sizes), limit) for module in (geohash, PYTHON_GEOHASH)
        )
        assert with_c == in_pure_python


@pytest.mark.parametrize("seed", range(5))
def test_hyperloglog_bytes_match(seed: int) -> None:
    rng = Random(seed)
    values = [bytearray(hyperloglog.EMPTY)] * 2
    for _ in range(1500):
        element = rng.randbytes(rng.randrange(20))
        for at, module in enumerate((hyperloglog, PYTHON_HYPERLOGLOG)):
            if module.add_dense(values[at], element) is None:
                raised = module.raise_register(bytearray(values[at]), *module.register_of(element), 1000)
                values[at] = raised or values[at]
    assert values[0] == values[1]
    assert hyperloglog.is_dense(values[0])
    registers = hyperloglog.registers(values[0])
    assert registers == PYTHON_HYPERLOGLOG.registers(values[0])
    assert hyperloglog.packed_registers(registers) == PYTHON_HYPERLOGLOG.packed_registers(registers)
    assert hyperloglog.estimate(registers) == PYTHON_HYPERLOGLOG.estimate(registers)


@given(runs=st.binary(max_size=30), register=st.integers(0, 16383))
def test_corrupt_sparse_hyperloglog_handling_matches(runs: bytes, register: int) -> None:
    value = bytearray(hyperloglog.EMPTY[: hyperloglog.HEADER_BYTES]) + runs
    found = []
    for module in (hyperloglog, PYTHON_HYPERLOGLOG):
        results: list[object] = []
        for call in (lambda m=module: m.registers(value), lambda m=module: m.raise_register(value[:], register, 3, 99)):
            try:
                results.append(call())
            except module.CorruptedError:
                results.append("corrupted")
        found.append(results)
    assert found[0] == found[1]
