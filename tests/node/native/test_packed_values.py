"""Small collections are the same whether C edits them in packed form or Python unpacks them."""

from contextlib import nullcontext

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest
from pyredis_cluster.node.storage.types.packed import Packed

from tests.bench.inprocess import in_process_node

from .pure_python import python_methods

pytestmark = [pytest.mark.exhaustive, pytest.mark.c_extension]

TEXTS = st.integers(-3, 40).map(b"%d".__mod__) | st.sampled_from([b"", b"a", b"b", b"x" * 31, b"x" * 32])
LONG = st.sampled_from([b"y" * 64, b"y" * 65, b"y" * 300])
SCORES = st.sampled_from([b"0", b"-0", b"1", b"2.5", b"-inf", b"1e300", b"7"])
INTEGERS = st.sampled_from(
    [b"%d" % (sign * 2**bits + step) for sign in (1, -1) for bits in (5, 7, 8, 15, 16, 31, 32, 63) for step in (-1, 0)]
)
SCORES |= INTEGERS
INDEXES = st.integers(-20, 20).map(b"%d".__mod__)
LEX = TEXTS.map(b"[".__add__) | TEXTS.map(b"(".__add__) | st.sampled_from([b"-", b"+"])
HASHES, SETS, ZSETS, LISTS = b"{k}h", b"{k}s", b"{k}z", b"{k}l"


def arguments(name: bytes, key: bytes, *each: st.SearchStrategy[bytes]) -> st.SearchStrategy[list[bytes]]:
    parts = st.lists(st.tuples(*each), min_size=1, max_size=20)
    return parts.map(lambda found: [name, key, *(text for part in found for text in part)])


COMMANDS = st.one_of(
    arguments(b"HSET", HASHES, TEXTS, TEXTS | LONG),
    arguments(b"SADD", SETS, TEXTS | LONG),
    arguments(b"SADD", SETS, INTEGERS),
    arguments(b"ZADD", ZSETS, SCORES, TEXTS | LONG),
    arguments(b"RPUSH", LISTS, TEXTS | LONG),
    arguments(b"LPUSH", LISTS, TEXTS),
    st.tuples(st.sampled_from([b"HGET", b"HEXISTS", b"HDEL"]), st.just(HASHES), TEXTS).map(list),
    st.tuples(st.sampled_from([b"SISMEMBER", b"SREM"]), st.just(SETS), TEXTS).map(list),
    st.tuples(st.sampled_from([b"ZSCORE", b"ZREM", b"ZRANK", b"ZREVRANK"]), st.just(ZSETS), TEXTS).map(list),
    arguments(b"HDEL", HASHES, TEXTS),
    arguments(b"SREM", SETS, TEXTS),
    arguments(b"ZREM", ZSETS, TEXTS),
    st.tuples(st.sampled_from([b"LTRIM", b"LRANGE"]), st.just(LISTS), INDEXES, INDEXES).map(list),
    st.tuples(st.sampled_from([b"ZREMRANGEBYRANK", b"ZREVRANGE"]), st.just(ZSETS), INDEXES, INDEXES).map(list),
    st.tuples(st.sampled_from([b"ZREMRANGEBYSCORE", b"ZCOUNT"]), st.just(ZSETS), SCORES, SCORES).map(list),
    st.tuples(st.sampled_from([b"ZREMRANGEBYLEX", b"ZREVRANGEBYLEX"]), st.just(ZSETS), LEX, LEX).map(list),
    st.tuples(st.sampled_from([b"ZPOPMIN", b"ZPOPMAX"]), st.just(ZSETS), INDEXES).map(list),
    st.tuples(st.just(b"ZINCRBY"), st.just(ZSETS), SCORES, TEXTS | LONG).map(list),
    st.tuples(st.just(b"ZADD"), st.just(ZSETS), st.sampled_from([b"NX", b"XX", b"GT", b"LT"]), SCORES, TEXTS).map(list),
    st.sampled_from([[b"ZPOPMIN", ZSETS], [b"ZMPOP", b"1", ZSETS, b"MAX"], [b"ZSCAN", ZSETS, b"0"]]),
    st.sampled_from([[b"LPOP", LISTS], [b"RPOP", LISTS], [b"HSET", SETS, b"a", b"b"], [b"RPUSH", ZSETS, b"a"]]),
    st.sampled_from([HASHES, SETS, ZSETS, LISTS]).map(lambda key: [b"EXPIRE", key, b"100"]),
)
READ = [[b"HGETALL", HASHES], [b"SMEMBERS", SETS], [b"ZRANGE", ZSETS, b"0", b"-1", b"WITHSCORES"]]
READ += [[b"LRANGE", LISTS, b"0", b"-1"], *([b"OBJECT", b"ENCODING", key] for key in (HASHES, SETS, ZSETS, LISTS))]


@settings(max_examples=60, deadline=None)
@given(st.lists(COMMANDS, max_size=40))
def test_commands_have_the_same_replies_and_results(commands: list[list[bytes]]) -> None:
    found = []
    for with_c in (True, False):
        with nullcontext() if with_c else python_methods(), in_process_node() as node:
            replies = [node.exchange(encode_command(each)) for each in [*commands, *READ]]
            database = node.server.keyspace.databases[0]
            database._check()
            found.append((replies, dataset_digest(node.server.keyspace), node.server.keyspace.dirty))
    assert found[0] == found[1]


def test_small_collections_start_packed_and_reads_keep_them_packed() -> None:
    with in_process_node() as node:
        for command in (
            [b"HSET", HASHES, b"f", b"v"],
            [b"SADD", SETS, b"1"],
            [b"ZADD", ZSETS, b"1", b"a"],
            [b"RPUSH", LISTS, b"a"],
            *READ,
        ):
            assert not node.exchange(encode_command(command)).startswith(b"-")
        values = [node.server.keyspace.databases[0].get_raw(key) for key in (HASHES, SETS, ZSETS, LISTS)]
    assert {*map(type, values)} == {Packed}
