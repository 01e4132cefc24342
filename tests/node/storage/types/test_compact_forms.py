"""Collections take their compact forms at once, and those hold numbers of every width."""

from random import Random

import pytest
from pyredis_cluster.node.storage.types.packed import Packed

from tests.support.node import Node

EDGES = [sign * 2**bits + step for bits in (0, 5, 7, 8, 15, 16, 31, 32) for sign in (1, -1) for step in (-1, 0)]
EDGES += [2**63 - 1, -(2**63)]


def repack(node: Node, key: bytes) -> None:
    assert node.ask("RESTORE", key, 0, node.ask("DUMP", key), "REPLACE") == b"OK"
    node.client.db.pack(key)
    assert type(node.client.db.get_raw(key)) is Packed


@pytest.mark.parametrize("seed", range(4))
def test_intset_equals_a_python_set_as_it_widens(node: Node, seed: int) -> None:
    rng, expected = Random(seed), {3}
    node.ask("SADD", "s", 3)
    node.ask("SADD", "all", 3, *EDGES)
    for step in range(100):
        members = rng.choices(EDGES[: 1 + step // 2], k=3)
        if rng.random() < 0.6:
            assert node.ask("SADD", "s", *members) == len({*members} - expected)
            expected |= {*members}
        else:
            assert node.ask("SREM", "s", "03", *members) == len({*members} & expected)
            expected -= {*members}
        if rng.random() < 0.3:
            repack(node, b"s")
        assert node.ask("SMEMBERS", "s") == node.ask("SINTER", "all", "s") == [b"%d" % n for n in sorted(expected)]
        assert node.ask("SMISMEMBER", "s", "+3", *EDGES) == [0, *(each in expected for each in EDGES)]


def test_scores_of_every_width_keep_their_value_and_order(node: Node) -> None:
    rng, expected = Random(0), {}
    for _ in range(300):
        member, score = b"%d" % rng.randrange(20), rng.choice(EDGES) + rng.choice([0.0, 0.0, 0.5])
        node.ask("ZADD", "z", repr(score), member)
        expected[member] = score
        if rng.random() < 0.3:
            repack(node, b"z")
        assert [*map(float, node.ask("ZMSCORE", "z", *expected))] == [*expected.values()]
        assert node.ask("ZRANGE", "z", 0, -1) == sorted(expected, key=lambda each: (expected[each], each))


@pytest.mark.c_extension
@pytest.mark.parametrize("batch", [10, 1000])
@pytest.mark.parametrize(
    ("command", "entry", "count", "entry_max_bytes"),
    [
        ("SADD", "{0}", 300, 3),
        ("SADD", "m{0}", 100, 8),
        ("SADD", "m{0}", 300, 40),
        ("ZADD", "{0} m{0}", 100, 8),
        ("ZADD", "{0} m{0}", 300, 90),
        ("HSET", "f{0} v", 300, 10),
        ("HSET", "f{0} " + "v" * 70, 100, 120),
        ("RPUSH", "e{0}", 2000, 15),
    ],
)
def test_collection_is_compact_without_background_work(
    node: Node, command: str, entry: str, count: int, entry_max_bytes: int, batch: int
) -> None:
    for start in range(0, count, batch):
        node.ask(command, "k", *" ".join(map(entry.format, range(count)[start : start + batch])).split())
    assert node.ask("MEMORY", "USAGE", "k", "SAMPLES", 0) < count * entry_max_bytes
