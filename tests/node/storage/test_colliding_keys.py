"""Numbers that a client has chosen so that their hashes collide cost no more than any others."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from time import thread_time

import pytest

from tests.support.node import Node

pytestmark = pytest.mark.exhaustive

Calls = Iterator[tuple[bytes | int | str, ...]]
TABLE_SIZE = 1 << 14
"""That of a dict with the result of `choose_numbers`."""


def choose_numbers() -> list[int]:
    """Return numbers that occupy the places where a dict looks for 0."""
    numbers, place = [TABLE_SIZE], 1
    while len(numbers) < TABLE_SIZE // 2:
        numbers.append(place)
        place = (5 * place + 1) % TABLE_SIZE
    return numbers


def deliver_entries(is_hostile: bool) -> Calls:
    ids = [f"1-{n}" for n in range(4000)]
    if is_hostile:  # These have the same hash.
        ids = [f"{n}-{-(n << 64) % sys.hash_info.modulus}" for n in range(1, 4001)]
    yield from (("XADD", "s", each, "a", "b") for each in ids)
    yield "XGROUP", "CREATE", "s", "group", 0
    yield "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "s", ">"
    yield "XACKDEL", "s", "group", "IDS", len(ids), *ids


def expire_fields(is_hostile: bool) -> Calls:
    first = 1 << 36  # It has the same place as 0, and soon the same sequence of places.
    numbers = choose_numbers()
    yield from (("HSETEX", "h", "PXAT", first + n << 8, "FIELDS", 1, n, 1) for n in numbers)
    for _ in range(40):
        yield (
            "HPEXPIREAT",
            "h",
            first * (1 if is_hostile else 3) + (0 if is_hostile else 1) << 8,
            "FIELDS",
            1000,
            *numbers[-1:] * 1000,
        )


def add_samples(is_hostile: bool) -> Calls:
    numbers = choose_numbers()
    yield "TS.ADD", "t", 1 << 40, 1, "DUPLICATE_POLICY", "LAST"
    times = [*numbers, *[0 if is_hostile else TABLE_SIZE] * 20_000]
    yield "TS.MADD", *(word for time in times for word in ("t", time, 1))


def measure_seconds(calls: Calls) -> float:
    node, began = Node(), thread_time()
    for call in calls:
        assert not isinstance(node.ask(*call), Exception)
    return thread_time() - began


@pytest.mark.parametrize("generate", [deliver_entries, expire_fields, add_samples])
def test_colliding_numbers_take_no_longer_than_others(generate: Callable[[bool], Calls]) -> None:
    assert any(measure_seconds(generate(True)) < 2 * measure_seconds(generate(False)) for _ in range(3))
