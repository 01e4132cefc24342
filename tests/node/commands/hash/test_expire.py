"""Hash field TTLs: visibility, propagation and the hash's representation."""

from random import Random
from typing import TYPE_CHECKING

import pytest
from pyredis_cluster.node.storage.keyspace.expiry_rule import ExpiryPolicy
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.packed import Packed

if TYPE_CHECKING:
    from tests.support.node import Node

FAR = 1000
"""A TTL in seconds that outlasts every test."""


def half_expired(node: Node) -> None:
    """Create hash h, in which a and b have expired, c has a TTL and d has none."""
    node.ask("HSET", "h", "a", 1, "b", 2, "c", 3, "d", 4)
    node.ask("HPEXPIRE", "h", 10, "FIELDS", 2, "a", "b")
    node.ask("HEXPIRE", "h", FAR, "FIELDS", 1, "c")
    node.advance(20)
    node.propagated()


def test_hscan_takes_steps_in_a_large_hash_with_ttls(node: Node) -> None:
    half_expired(node)
    node.ask("HSET", "h", *(word for number in range(2000) for word in (number, number)))
    cursor, seen = b"", {}
    while cursor != b"0":
        cursor, items = node.ask("HSCAN", "h", cursor or 0)
        assert len(items) < 1000
        seen.update(zip(items[::2], items[1::2], strict=True))
    assert seen == {b"c": b"3", b"d": b"4"} | {b"%d" % number: b"%d" % number for number in range(2000)}


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.exhaustive
def test_field_ttls_behave_the_same_packed_and_unpacked(make_node: type[Node], seed: int) -> None:
    rng = Random(seed)
    packing, unpacking = make_node(), make_node()
    for _ in range(500):
        field, other = rng.choices("abcde", k=2)
        value, ttl_ms = "v" * rng.choices([0, 1, 60, 65], [9, 30, 5, 1])[0], rng.randrange(1, 60)
        args = rng.choice([
            ("HSETEX", "h", "PX", ttl_ms, "FIELDS", 1, field, value),
            ("HSETEX", "h", "PX", ttl_ms, "FIELDS", 2, field, value, other, 1),
            ("HSETEX", "h", "FNX", "PX", ttl_ms, "FIELDS", 1, field, 2),
            ("HSET", "h", field, 3),
            ("HGET", "h", field),
            ("HPTTL", "h", "FIELDS", 2, field, other),
            ("HDEL", "h", field, other),
            ("OBJECT", "ENCODING", "h"),
        ])  # fmt: skip
        packing.client.db.pack(b"h")
        if isinstance(stored := unpacking.client.db.get_raw(b"h"), Packed):
            unpacking.client.db.unpack_for_write(b"h", stored, Hash)
        assert packing.ask(*args) == unpacking.ask(*args), args
        assert packing.propagated() == unpacking.propagated(), args
        packing.client.db._check()
        packing.advance(5)
        unpacking.advance(5)


def test_field_ttls_are_set_conditionally_reported_and_removed(node: Node) -> None:
    node.ask("HSET", "h", "a", 1, "b", 2)
    assert node.ask("HEXPIRE", "h", 10, "FIELDS", 2, "a", "none") == [1, -2]
    assert node.ask("HEXPIRE", "h", 20, "NX", "FIELDS", 2, "a", "b") == [0, 1]
    assert node.ask("HPEXPIRE", "h", 15_001, "GT", "FIELDS", 2, "a", "b") == [1, 0]
    assert node.ask("HTTL", "h", "FIELDS", 3, "a", "b", "none") == [16, 20, -2]
    assert node.ask("HPTTL", "h", "FIELDS", 1, "a") == [15_001]
    assert node.ask("HPERSIST", "h", "FIELDS", 3, "a", "a", "none") == [1, -1, -2]
    assert node.ask("HTTL", "h", "FIELDS", 2, "a", "b") == [-1, 20]
    assert node.ask("HEXPIREAT", "h", 1, "FIELDS", 2, "b", "b") == [2, -2]
    assert node.ask("HGETALL", "h") == [b"a", b"1"]


def test_options_may_follow_the_fields(node: Node) -> None:
    assert node.ask("HSETEX", "h", "FIELDS", 1, "a", 1, "FNX", "EX", 10) == 1
    assert node.ask("HGETEX", "h", "FIELDS", 1, "a", "EX", 20) == [b"1"]
    assert node.ask("HEXPIRE", "h", 10, "FIELDS", 1, "a", "GT") == [0]
    assert node.ask("HTTL", "h", "FIELDS", 1, "a") == [20]


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        ("HEXPIRE h -1 FIELDS 1 a", "ERR invalid expire time, must be >= 0"),
        ("HEXPIRE h 70368744178 FIELDS 1 a", "ERR invalid expire time in 'hexpire' command"),
        ("HEXPIRE h 1 NX XX FIELDS 1 a", "ERR Multiple condition flags specified"),
        ("HEXPIRE h 1 FIELDS 0 a", "ERR Parameter `numFields` should be greater than 0"),
        ("HTTL h FIELDS x a", "ERR Number of fields must be a positive integer"),
        ("HTTL h FIELDS 2 a", "ERR The `numfields` parameter must match the number of arguments"),
        ("HGETEX h EX 1 PERSIST", "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"),
        ("HSETEX h EX 1 PX 1 FIELDS 1 a 1", "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"),
        ("HSETEX h FXX FNX FIELDS 1 a 1", "ERR Only one of FXX or FNX arguments can be specified"),
        ("HSETEX h NX FIELDS 1 a 1", "ERR unknown argument: NX"),
        ("HSETEX h FIELDS 2 a 1", "ERR wrong number of arguments"),
        ("HEXPIRE h 1 FIELDS 1 a b", "ERR unknown argument: b"),
        ("HEXPIRE h 1 FIELDS 1 a FIELDS 1 b", "ERR FIELDS keyword specified multiple times"),
        ("HGETEX h EX 10 FIELDS", "ERR wrong number of arguments for 'hgetex' command"),
        ("HTTL s FIELDS 1 a", "WRONGTYPE Operation against a key holding the wrong kind of value"),
    ],
)
def test_errors_match_redis(node: Node, request_: str, error: str) -> None:
    node.ask("SET", "s", 1)
    assert node.error(*request_.split()) == error


def test_expired_fields_are_hidden_and_deleted_on_access(node: Node) -> None:
    half_expired(node)
    assert node.ask("HGETALL", "h") == [b"c", b"3", b"d", b"4"]
    assert node.ask("HKEYS", "h") == [b"c", b"d"]
    assert node.ask("HVALS", "h") == [b"3", b"4"]
    assert node.ask("HSCAN", "h", 0) == [b"0", [b"c", b"3", b"d", b"4"]]
    assert (node.ask("HLEN", "h"), node.propagated()) == (4, [])
    assert node.ask("HMGET", "h", "a", "c") == [None, b"3"]
    assert (node.ask("HLEN", "h"), node.propagated()) == (3, [[b"HDEL", b"h", b"a"]])
    assert node.ask("HINCRBY", "h", "b", 5) == 5
    assert node.propagated() == [[b"HDEL", b"h", b"b"], [b"HINCRBY", b"h", b"b", b"5"]]
    assert node.server.keyspace.expired_subkeys == 2


def test_hrandfield_skips_expired_fields(node: Node) -> None:
    half_expired(node)
    assert sorted(node.ask("HRANDFIELD", "h", 4)) == [b"c", b"d"]
    node.ask("HSETEX", "large", "PX", 10, "FIELDS", 3000, *[word for n in range(3000) for word in (n, n)])
    node.ask("HSET", "large", *[word for n in range(3000, 5000) for word in (n, n)])
    node.advance(20)
    assert all(int(field) >= 3000 for field in node.ask("HRANDFIELD", "large", 100))
    assert len(node.ask("HRANDFIELD", "large", 10_000)) == 2000
    node.server.keyspace.expiry_policy = ExpiryPolicy.HIDE
    node.ask("HSETEX", "gone", "PX", 10, "FIELDS", 1, "f", "v")
    node.advance(20)
    assert node.ask("HRANDFIELD", "gone") is None


def test_hset_clears_field_ttl_and_increments_keep_it(node: Node) -> None:
    node.ask("HSETEX", "h", "EX", FAR, "FIELDS", 4, "a", 1, "b", 1, "c", 1, "d", 1)
    node.propagated()
    node.ask("HSET", "h", "a", 2)
    node.ask("HINCRBY", "h", "b", 2)
    node.ask("HINCRBYFLOAT", "h", "c", "0.5")
    node.ask("HSETEX", "h", "KEEPTTL", "FIELDS", 2, "d", 2, "e", 2)
    assert node.ask("HTTL", "h", "FIELDS", 5, "a", "b", "c", "d", "e") == [-1, FAR, FAR, FAR, -1]
    assert node.propagated()[2] == [b"HSETEX", b"h", b"KEEPTTL", b"FIELDS", b"1", b"c", b"1.5"]


def test_hash_without_field_ttls_is_an_ordinary_hash(node: Node) -> None:
    node.ask("HSET", "h", "a", 1, "b", 2)
    for end in (("HPERSIST", "h", "FIELDS", 1, "a"), ("HSET", "h", "a", 2), ("HDEL", "h", "a")):
        node.ask("HEXPIRE", "h", FAR, "FIELDS", 1, "a")
        assert node.ask("OBJECT", "ENCODING", "h") == b"listpackex"
        assert b"subexpiry=1" in node.ask("INFO", "keyspace")
        node.ask(*end)
        assert node.ask("OBJECT", "ENCODING", "h") == b"listpack"
        assert b"subexpiry=0" in node.ask("INFO", "keyspace")


def test_field_ttls_follow_copy_and_rename(node: Node) -> None:
    node.ask("HSETEX", "h", "EX", FAR, "FIELDS", 1, "a", 1)
    node.ask("COPY", "h", "copy")
    node.ask("RENAME", "h", "renamed")
    node.ask("MOVE", "renamed", 1)
    node.ask("SET", "copy2", "v")
    node.ask("COPY", "copy", "copy2", "REPLACE")
    node.client.db.pack(b"copy2")
    node.ask("RESTORE", "restored", 0, node.ask("DUMP", "copy2"))
    node.ask("SET", "copy", "v")
    assert len(node.client.db.subexpires) == 2
    node.ask("SWAPDB", 0, 1)
    assert node.ask("HTTL", "renamed", "FIELDS", 1, "a") == [FAR]
    node.ask("SELECT", 1)
    assert node.ask("HTTL", "copy2", "FIELDS", 1, "a") == node.ask("HTTL", "restored", "FIELDS", 1, "a") == [FAR]
    node.ask("FLUSHALL")
    assert not node.client.db.subexpires


def test_replica_hides_expired_fields_until_primary_deletes_them(node: Node) -> None:
    half_expired(node)
    keyspace = node.server.keyspace
    keyspace.expiry_policy = ExpiryPolicy.HIDE
    assert node.ask("HMGET", "h", "a", "c") == [None, b"3"]
    assert node.ask("HRANDFIELD", "h", -9, "WITHVALUES")[0] in (b"c", b"d")
    node.reclaim()
    assert (node.ask("HLEN", "h"), node.propagated()) == (4, [])
    keyspace.expiry_policy = ExpiryPolicy.IGNORE
    assert node.ask("HGET", "h", "a") == b"1"
    assert node.ask("HPEXPIREAT", "h", 5, "FIELDS", 1, "d") == [1]
    assert node.ask("HDEL", "h", "a", "b") == 2


@pytest.mark.c_extension
def test_changing_a_ttl_keeps_the_hash_packed(node: Node) -> None:
    db = node.client.db
    node.ask("HSET", "h", "a", 1, "b", 2)
    assert node.ask("HEXPIRE", "h", FAR, "FIELDS", 3, "a", "missing", "a") == [1, -2, 1]
    assert (type(db.get_raw(b"h")), [*db.subexpires]) == (Packed, [b"h"])
    assert node.ask("HPERSIST", "h", "FIELDS", 2, "a", "b") == [1, -1]
    assert (type(db.get_raw(b"h")), [*db.subexpires]) == (Packed, [])


def test_sort_sees_no_expired_field(node: Node) -> None:
    node.ask("RPUSH", "l", 1, 2)
    node.ask("HSETEX", "h1", "PX", 10, "FIELDS", 1, "f", "gone")
    node.ask("HSET", "h2", "f", "there")
    node.advance(20)
    assert node.ask("SORT", "l", "GET", "h*->f") == [None, b"there"]
    assert node.ask("EXISTS", "h1") == 0


@pytest.mark.parametrize(("delay_ms", "journaled"), [(0, b"HPERSIST"), (200, b"HPEXPIREAT HPERSIST")])
def test_late_persist_is_journaled_so_that_redis_keeps_the_field(node: Node, delay_ms: int, journaled: bytes) -> None:
    node.ask("HSETEX", "h", "PX", 100, "FIELDS", 1, "f", "v")
    node.propagated()
    node.advance(delay_ms)
    with node.server.context.expiry_rule.applying():
        assert node.ask("HPERSIST", "h", "FIELDS", 1, "f") == [1]
    assert [args[0] for args in node.propagated()] == journaled.split()
