"""The loops over whole values do the same in C as in Python."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.values import bits, geohash, hyperloglog
from pyredis_cluster.node.values.score_index import ScoreIndex

from .planes import in_python

pytestmark = pytest.mark.requires("c-extension")


PLAIN_BITS, PLAIN_GEOHASH, PLAIN_HYPERLOGLOG = map(in_python, (bits, geohash, hyperloglog))
TEXTS = st.lists(st.binary(max_size=70), min_size=2, max_size=4)
PLACES = st.tuples(st.floats(-180, 180), st.floats(-85, 85))
SIZES = st.one_of(st.floats(0, 2e7), st.sampled_from([0.0, 1.0, inf]))


@given(texts=TEXTS, operation=st.integers(0, len(bits.OPERATIONS) - 1))
def test_bits_are_combined_and_counted_alike(texts: list[bytes], operation: int) -> None:
    if bits.OPERATIONS[operation] == b"not":
        texts = texts[:1]
    size = max(map(len, texts))
    expected = PLAIN_BITS.combine_bits(operation, texts, size)
    assert bits.combine_bits(operation, texts, size) == expected
    assert bits.count_ones(expected) == PLAIN_BITS.count_ones(expected)


@given(places=st.lists(PLACES, max_size=500), centre=PLACES, width=SIZES, height=SIZES, limit=st.integers(0, 3))
def test_places_are_found_alike(
    places: list[tuple[float, float]], centre: tuple[float, float], width: float, height: float, limit: int
) -> None:
    index = ScoreIndex((b"%d" % number, float(geohash.encode(*place))) for number, place in enumerate(places))
    for kind, sizes in (("Circle", (width,)), ("Box", (width, height))):
        compiled, plain = (
            module.inside(index, getattr(module, kind)(*centre, *sizes), limit) for module in (geohash, PLAIN_GEOHASH)
        )
        assert compiled == plain


@pytest.mark.parametrize("seed", range(5))
def test_a_hyperloglog_has_the_same_bytes(seed: int) -> None:
    rng = Random(seed)
    values = [bytearray(hyperloglog.EMPTY)] * 2
    for _ in range(1500):
        element = rng.randbytes(rng.randrange(20))
        for at, module in enumerate((hyperloglog, PLAIN_HYPERLOGLOG)):
            if module.add_dense(values[at], element) is None:
                raised = module.raise_register(bytearray(values[at]), *module.register_of(element), 1000)
                values[at] = raised or values[at]
    assert values[0] == values[1]
    assert hyperloglog.is_dense(values[0])
    registers = hyperloglog.registers(values[0])
    assert registers == PLAIN_HYPERLOGLOG.registers(values[0])
    assert hyperloglog.packed_registers(registers) == PLAIN_HYPERLOGLOG.packed_registers(registers)
    assert hyperloglog.estimate(registers) == PLAIN_HYPERLOGLOG.estimate(registers)


@given(runs=st.binary(max_size=30), register=st.integers(0, 16383))
def test_corrupted_runs_are_judged_alike(runs: bytes, register: int) -> None:
    value = bytearray(hyperloglog.EMPTY[: hyperloglog.HEADER_BYTES]) + runs
    found = []
    for module in (hyperloglog, PLAIN_HYPERLOGLOG):
        results: list[object] = []
        for call in (lambda m=module: m.registers(value), lambda m=module: m.raise_register(value[:], register, 3, 99)):
            try:
                results.append(call())
            except module.CorruptedError:
                results.append("corrupted")
        found.append(results)
    assert found[0] == found[1]
