"""Numbers that a client has chosen so that their hashes collide cost no more than any others."""

import sys
from collections.abc import Callable, Iterator
from time import thread_time

import pytest
from pyredis_cluster.node.storage.expiry_index import BUCKET_SHIFT

from tests.support.node import Node

pytestmark = pytest.mark.exhaustive

Calls = Iterator[tuple[bytes | int | str, ...]]
TABLE_SIZE = 1 << 14
"""That of a dict with the result of `choose_numbers`."""


def choose_numbers(target: int) -> list[int]:
    """Return numbers that occupy the places where a dict looks for `target`, which is a multiple of its size."""
    numbers, place, perturbation = {TABLE_SIZE: None}, 0, target
    while len(numbers) < TABLE_SIZE // 2:
        perturbation >>= 5
        place = (5 * place + perturbation + 1) % TABLE_SIZE
        numbers[place + TABLE_SIZE] = None
    return [target + number for number in numbers]


def deliver_entries(is_hostile: bool) -> Calls:
    ids = [f"1-{n}" for n in range(4000)]
    if is_hostile:  # These have the same hash.
        ids = [f"{n}-{-(n << 64) % sys.hash_info.modulus}" for n in range(1, 4001)]
    yield from (("XADD", "s", each, "a", "b") for each in ids)
    yield "XGROUP", "CREATE", "s", "group", 0
    yield "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "s", ">"
    yield "XACKDEL", "s", "group", "IDS", len(ids), *ids


def expire_fields(is_hostile: bool) -> Calls:
    target = 1 << 36
    buckets = [*choose_numbers(target), target if is_hostile else target + TABLE_SIZE]
    yield from (("HSETEX", "h", "PXAT", bucket << BUCKET_SHIFT, "FIELDS", 1, bucket, 1) for bucket in buckets)
    for _ in range(20):
        yield "HSETEX", "h", "PXAT", buckets[-1] << BUCKET_SHIFT, "FIELDS", 1000, *["field", 1] * 1000


def add_samples(is_hostile: bool) -> Calls:
    yield "TS.ADD", "t", 1 << 40, 1, "DUPLICATE_POLICY", "LAST"
    times = [*choose_numbers(0), *[0 if is_hostile else TABLE_SIZE] * 20_000]
    yield "TS.MADD", *(word for time in times for word in ("t", time, 1))


def measure_seconds(calls: Calls) -> float:
    node, began = Node(), thread_time()
    for call in calls:
        assert not isinstance(node.ask(*call), Exception)
    return thread_time() - began


@pytest.mark.parametrize("generate", [deliver_entries, expire_fields, add_samples])
def test_colliding_numbers_take_no_longer_than_others(generate: Callable[[bool], Calls]) -> None:
    assert any(measure_seconds(generate(True)) < 2 * measure_seconds(generate(False)) for _ in range(3))
