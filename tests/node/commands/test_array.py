"""The bounds on arrays' time and memory, and corrupt payloads. tests/interop/test_arrays.py checks the replies."""

from collections.abc import Sequence
from random import Random

import pytest
from pyredis_cluster.node.storage.keyspace.digest import value_digest
from pyredis_cluster.node.storage.types.payload import seal, unseal
from pyredis_cluster.node.storage.types.rewrite import ELEMENTS_MAX, rewrite_key

from tests.support.node import Node

LAST = 2**64 - 2


def test_gaps_cost_neither_time_nor_memory(node: Node) -> None:
    assert node.ask("ARMSET", "a", 0, 1, 2**62, 2) == 2
    assert node.ask("MEMORY", "USAGE", "a") < 1000
    assert node.ask("AROP", "a", LAST, 0, "SUM") == b"3"
    assert node.ask("ARGREP", "a", "-", "+", "RE", "2") == [2**62]
    assert node.ask("ARLASTITEMS", "a", 2**62) == [None, b"2"]
    assert node.ask("ARINFO", "a", "FULL")[:2] == [b"count", 2]
    assert node.error("ARGETRANGE", "a", 0, LAST) == "ERR range exceeds maximum of 1000000 items"
    assert node.ask("ARDELRANGE", "a", 0, LAST) == 2


@pytest.mark.parametrize("order", [range(2000), range(2000)[::-1], Random(1).sample(range(2000), 2000)])
def test_dense_array_is_compact_in_any_order_of_writes(node: Node, order: Sequence[int]) -> None:
    for index in order:
        node.ask("ARSET", "a", index, index)
    assert node.ask("MEMORY", "USAGE", "a", "SAMPLES", 0) < 12 * len(order)


def test_digest_of_a_very_sparse_array_covers_its_indexes(node: Node) -> None:
    for name, index in (("a", LAST), ("b", LAST), ("c", LAST - 1)):
        node.ask("ARSET", name, index, "x")
    first, same, other = (value_digest(node.client.db, name) for name in (b"a", b"b", b"c"))
    assert first == same != other


@pytest.mark.parametrize("pattern", ["(a+)+b", "(a|aa)*b", "(.*){30}b", "(" * 1000 + "b" + ")" * 1000])
def test_patterns_that_would_backtrack_or_recurse_finish(node: Node, pattern: str) -> None:
    node.ask("ARSET", "a", 0, "a" * 50_000, "ab")
    assert node.ask("ARGREP", "a", "-", "+", "RE", pattern) == [1]


def test_pattern_with_exponentially_many_states_finishes(node: Node) -> None:
    node.ask("ARSET", "a", 0, bytes(Random(1).choices(b"ab", k=50_000)))
    assert node.ask("ARGREP", "a", "-", "+", "RE", "a.{200}c") == []


@pytest.mark.parametrize("pattern", ["((a{255}){255}){255}", ".{255}a" * 250, r"\<a", r"(a)\1", "(^)?a", "a(?i)b"])
def test_huge_and_unsupported_patterns_are_rejected(node: Node, pattern: str) -> None:
    assert node.error("ARGREP", "a", "-", "+", "RE", pattern).startswith("ERR invalid regular expression: ")


@pytest.mark.parametrize("removal", [("UNLINK", "a"), ("SET", "a", "x")])
def test_large_array_is_rewritten_in_batches_and_freed_lazily(node: Node, removal: tuple[str, ...]) -> None:
    node.ask("ARINSERT", "a", *range(5000))
    commands = [*rewrite_key(b"a", node.client.db.get_raw(b"a"), None)]
    assert max(map(len, commands)) == 2 + ELEMENTS_MAX
    assert commands[-1] == [b"ARSEEK", b"a", b"5000"]
    node.ask(*removal)
    assert node.server.lazy_free.is_busy


@pytest.mark.parametrize(
    "body",
    [
        b"\x00\x00",  # no elements
        b"\x01\x02\x00\x00\x03\x01x",  # an unknown cursor flag
        b"\x01\x01\x81" + b"\xff" * 8 + b"\x00\x03\x01x",  # a cursor out of range
        b"\x01\x00\x81" + b"\xff" * 8 + b"\x03\x01x",  # an index out of range
        b"\x02\x00\x05\x03\x01x\x05\x03\x01y",  # a repeated index
        b"\x02\x00\x00\x03\x01x\x81" + b"\xff" * 8 + b"\x03\x01y",  # a later index out of range
        b"\x02\x00\x00\x03\x01x\x01\x03\x0812345678",  # a later string that is too long for its tag
        b"\x01\x00\x00\x04\x01x",  # an unknown tag
        b"\x01\x00\x00\x03\x0812345678",  # a long string with the tag of short ones
        b"\x01\x00\x00\x02" + b"\xff" * 8,  # NaN
        b"\x81" + b"\x7f" * 8 + b"\x00\x00\x03\x01x",  # a false count
    ],
)
def test_invalid_payload_is_rejected(node: Node, body: bytes) -> None:
    assert node.error("RESTORE", "a", 0, seal(b"\x1c" + body)) == "ERR Bad data format"


def test_mutated_payload_is_rejected_or_loads_a_consistent_array(node: Node) -> None:
    node.ask("ARINSERT", "a", 1, "x", "long " * 9)
    node.ask("ARSET", "a", 2**40, 2**40)
    body, rng = unseal(node.ask("DUMP", "a")), Random(1)
    for _ in range(1000):
        position = rng.randrange(1, len(body))
        mutated = body[:position] + rng.randbytes(rng.randrange(3)) + body[position + 1 :]
        if node.run(b"RESTORE", b"b", b"0", seal(mutated), b"REPLACE") != b"-ERR Bad data format\r\n":
            assert node.ask("AROP", "b", 0, LAST, "USED") == node.ask("ARCOUNT", "b") > 0


@pytest.mark.parametrize("count", [1, 128, 129, 2500, 3000])
def test_restored_array_behaves_like_the_original(node: Node, count: int) -> None:
    rng = Random(count)
    for index in rng.sample(range(3000), count):
        node.ask("ARSET", "a", index, rng.choice((0, index, "text")))
    node.ask("RESTORE", "b", 0, node.ask("DUMP", "a"))
    for name in rng.choices(("ARSET", "ARDEL", "ARMGET", "ARSCAN"), k=100):
        args = rng.sample(range(3000), 2)
        assert node.ask(name, "a", *args) == node.ask(name, "b", *args)
