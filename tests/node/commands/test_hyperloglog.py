"""HyperLogLog: accuracy, byte compatibility with Redis and invalid values."""

from hashlib import sha1
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.node.storage.types.hyperloglog import value as hll

if TYPE_CHECKING:
    from tests.support.node import Node

NOT_A_HYPERLOGLOG = "WRONGTYPE Key is not a valid HyperLogLog string value."
CORRUPTED = "INVALIDOBJ Corrupted HLL object detected"


def elements(count: int, start: int = 0) -> list[bytes]:
    return [b"%d" % number for number in range(start, start + count)]


@pytest.mark.parametrize("count", [0, 1, 10, 1000, 20_000])
def test_count_is_within_three_percent(node: Node, count: int) -> None:
    for start in range(0, count, 1000):
        node.ask("PFADD", "k", *elements(min(count, 1000), start))
    assert abs(node.ask("PFCOUNT", "k") - count) <= 0.03 * count


def test_pfadd_says_whether_the_count_may_have_changed(node: Node) -> None:
    assert node.ask("PFADD", "k") == 1
    assert node.ask("PFADD", "k") == 0
    assert node.ask("PFADD", "k", "a", "b") == 1
    assert node.ask("PFADD", "k", "b", "a") == 0
    assert node.propagated() == [[b"PFADD", b"k"], [b"PFADD", b"k", b"a", b"b"]]


def test_count_is_cached_and_propagated(node: Node) -> None:
    node.ask("PFADD", "k", "a", "b", "c")
    node.propagated()
    assert [node.ask("PFCOUNT", "k") for _ in range(3)] == [3, 3, 3]
    assert node.propagated() == [[b"PFCOUNT", b"k"]]
    node.ask("PFADD", "k", "d")
    assert node.ask("PFCOUNT", "k") == 4


def test_replica_stores_the_count_that_its_primary_cached(node: Node) -> None:
    node.ask("PFADD", "k", "a", "b", "c")
    node.ask("SET", "loaded", node.ask("GET", "k"))
    node.ask("PFCOUNT", "k")
    cached = node.ask("GET", "k")
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    node.server.dispatcher.run(node.server.replication.link.client, [[b"PFCOUNT", b"loaded"]])
    assert node.ask("GET", "loaded") == cached


def test_counting_on_a_replica_does_not_change_the_value(node: Node) -> None:
    node.ask("PFADD", "k", "a", "b", "c")
    before = node.ask("GET", "k")
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    assert node.ask("PFCOUNT", "k") == 3
    assert node.ask("GET", "k") == before


@pytest.mark.parametrize("runs", [b"\x7f\xff", b"\x00\x7f\xfe"])
def test_merge_keeps_the_bytes_of_an_empty_destination(node: Node, runs: bytes) -> None:
    value = b"HYLL\x01abc1234567\x80" + runs
    node.ask("SET", "k", value)
    node.ask("PFMERGE", "k")
    assert node.ask("GET", "k") == value


def test_counts_and_merges_take_several_keys(node: Node) -> None:
    node.ask("PFADD", "a", *elements(5))
    node.ask("PFADD", "b", *elements(5, start=3))
    assert node.ask("PFCOUNT", "a", "b", "none") == 8
    assert node.ask("PFMERGE", "to", "a", "b", "none") == b"OK"
    assert node.ask("PFCOUNT", "to") == 8
    assert node.ask("PFMERGE", "a", "b") == b"OK"
    assert node.ask("GET", "a")[16:] == node.ask("GET", "to")[16:]


@pytest.mark.parametrize(
    ("count", "size", "digest"),
    [
        (1, 21, "120dd8713612b3f707ebf840484a86f59ff70a64"),
        (300, 698, "1765368e2f37a8a657a6d5820364f424bd33c48a"),
        (3000, 12304, "3a017249255c83438e7e4c5945b3e4d09ea3c8b9"),
    ],
)
def test_encoding_matches_redis_byte_for_byte(node: Node, count: int, size: int, digest: str) -> None:
    for element in elements(count):
        node.ask("PFADD", "k", element)
    value = node.ask("GET", "k")
    assert (len(value), sha1(value).hexdigest()) == (size, digest)


def test_sparse_value_becomes_dense_when_it_grows(node: Node) -> None:
    node.ask("CONFIG", "SET", "hll-sparse-max-bytes", 30)
    node.ask("PFADD", "k", "a", "b")
    assert node.ask("PFDEBUG", "ENCODING", "k") == b"sparse"
    node.ask("PFADD", "k", *elements(20))
    assert node.ask("PFDEBUG", "ENCODING", "k") == b"dense"
    assert node.ask("PFCOUNT", "k") == 22


def test_invalid_hyperloglog_is_rejected(node: Node) -> None:
    dense = b"HYLL" + bytes(12 + 12288)
    for value in (b"", b"10", b"HYLL", b"HYLX" + dense[4:], dense[:-1], dense + b"\0", b"HYLL\x02" + bytes(20)):
        node.ask("SET", "k", value)
        for command in (("PFADD", "k", "a"), ("PFCOUNT", "k"), ("PFCOUNT", "k", "k"), ("PFMERGE", "to", "k")):
            assert node.error(*command) == NOT_A_HYPERLOGLOG
    node.ask("RPUSH", "l", 1)
    assert node.error("PFADD", "l", "a").startswith("WRONGTYPE Operation")
    assert node.ask("EXISTS", "to") == 0


@settings(max_examples=30)
@given(runs=st.binary(max_size=12), stale=st.booleans())
def test_corrupted_runs_are_rejected_or_counted(make_node: type[Node], runs: bytes, stale: bool) -> None:
    node = make_node()
    node.ask("SET", "k", b"HYLL\x01" + bytes(10) + (b"\x80" if stale else b"\0") + runs)
    node.propagated()
    before = node.ask("GET", "k")
    for command in (
        ("PFCOUNT", "k", "k"),
        ("PFMERGE", "to", "k"),
        ("PFDEBUG", "DECODE", "k"),
        ("PFDEBUG", "GETREG", "k"),  # converts it to dense
        ("PFADD", "k", *elements(5)),
        ("PFCOUNT", "k"),
    ):
        reply = node.ask(*command)
        if isinstance(reply, Exception):
            assert str(reply) == CORRUPTED
            assert node.ask("GET", "k") == before
        before = node.ask("GET", "k")


def test_pfdebug_and_pfselftest(node: Node) -> None:
    node.ask("PFADD", "k", "a")
    assert node.ask("PFDEBUG", "DECODE", "k") == b"Z:12711 v:2,1 Z:3672"
    assert sum(node.ask("PFDEBUG", "GETREG", "k")) == 2
    assert node.ask("PFDEBUG", "TODENSE", "k") == 0
    assert node.error("PFDEBUG", "DECODE", "k") == "ERR HLL encoding is not sparse"
    assert node.error("PFDEBUG", "x", "k") == "ERR Unknown PFDEBUG subcommand 'x'"
    assert node.error("PFDEBUG", "DECODE", "none") == "ERR The specified key does not exist"
    assert node.ask("PFSELFTEST") == b"OK"


REGISTERS = st.lists(st.tuples(st.integers(0, 16383), st.integers(1, 32)), max_size=60)


@given(changes=REGISTERS)
def test_sparse_runs_match_registers_for_any_update_order(changes: list[tuple[int, int]]) -> None:
    value = bytearray(hll.EMPTY)
    expected = bytearray(hll.REGISTERS)
    for register, number in changes:
        raised = hll.raise_register(value, register, number, 3000)
        assert raised is (number > expected[register])
        expected[register] = max(expected[register], number)
    assert hll.registers(value) == expected
    assert hll.registers(hll.dense(value)) == expected
    made = hll.merge_registers(hll.EMPTY, bytes(expected), 3000, dense=False)
    assert hll.registers(made) == expected


def test_saturated_registers_give_the_same_count_as_in_redis(node: Node) -> None:
    node.ask("SET", "h", b"HYLL" + bytes(11) + b"\x80" + b"\xff" * 12288)
    assert node.ask("PFCOUNT", "h", "h") == node.ask("PFCOUNT", "h") == -(2**63)
