"""The C extension and pure Python behave the same, call by call and over whole sessions."""

import gc
import logging
import re
import socket
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext, suppress
from math import nan
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.host.clock import Clock
from pyredis_cluster.node.native.binding import native, originals
from pyredis_cluster.node.protocol import doubles, reply
from pyredis_cluster.node.storage.keyspace.database import SLOT_DICT_MAX_ENTRIES, Database, ExpiryPolicy
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest
from pyredis_cluster.node.storage.table import Table, random_key, table_if_large
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.list.value import List
from pyredis_cluster.node.storage.types.set.value import HASHTABLE, Set
from pyredis_cluster.node.storage.types.sorted_set.value import LISTPACK, SKIPLIST, SortedSet

from tests.bench.inprocess import InProcessNode, in_process_node
from tests.support.doubles import generate_doubles
from tests.support.node import create_keyspace

from .pure_python import in_python, python_method, python_methods

pytestmark = pytest.mark.c_extension

PYTHON_REPLIES = in_python(reply)
LEAK_ROUNDS = 400
LEAK_MAX_BLOCKS = 100


def test_overridden_methods_can_be_restored() -> None:
    assert len(originals) > 10
    with python_methods():
        assert type(Database.lookup_read) is type(python_method)
    assert type(Database.lookup_read) is not type(python_method)


# -- Encoding and parsing


@given(st.integers(-(1 << 63), (1 << 63) - 1))
def test_integer_replies_match(number: int) -> None:
    assert native is not None
    assert native.integer(number) == b":%d\r\n" % number


@given(st.lists(st.binary(max_size=20) | st.binary(max_size=20).map(bytearray), max_size=20))
def test_bulk_replies_match(values: list[bytes | bytearray]) -> None:
    assert native is not None
    bulks = [b"$%d\r\n%b\r\n" % (len(value), value) for value in values]
    assert [*map(native.bulk, values)] == bulks
    assert native.bulk_array(values) == b"*%d\r\n%b" % (len(values), b"".join(bulks))


@pytest.mark.parametrize("name", ["format_double", "format_grisu2"])
def test_double_formatting_matches(name: str) -> None:
    with_c, python = getattr(doubles, name), getattr(in_python(doubles), name)
    assert [value for value in (nan, -nan, *generate_doubles(3000)) if with_c(value) != python(value)] == []


@given(st.dictionaries(st.binary(max_size=12), st.floats()), st.booleans())
def test_replies_with_scores_match(pairs: dict[bytes, float], nested: bool) -> None:
    members, scores = [*pairs], [*pairs.values()]
    for arguments in ((members, scores, nested, False), (members, scores, nested, True)):
        assert reply.scored_array(*arguments) == PYTHON_REPLIES.scored_array(*arguments)


@given(st.from_regex(rb"-?[0-9.]{0,20}", fullmatch=True) | st.binary(max_size=4))
def test_short_float_parsing_matches(text: bytes) -> None:
    assert native is not None
    is_short = text.removeprefix(b"-").replace(b".", b"", 1).isdigit()
    assert native.parse_short_float(text) == (float(text) if is_short else None)


@given(st.from_regex(rb"[0-9]{0,7}\.[0-9]{1,7}", fullmatch=True))
def test_short_decimals_round_like_python(text: bytes) -> None:
    assert native is not None
    assert native.parse_short_float(text) == float(text)


@given(
    st.integers(-(1 << 64), 1 << 64).map(lambda number: b"%d" % number)
    | st.from_regex(rb"\A[-+ 0]{0,2}[0-9]{0,21}[ a]?\Z")
)
def test_integer_parsing_matches(text: bytes) -> None:
    assert native is not None
    canonical = re.fullmatch(rb"0|-?[1-9][0-9]*", text) and -(1 << 63) <= int(text) < 1 << 63
    assert native.int64(text) == native.int64(bytearray(text)) == (int(text) if canonical else None)


@given(st.binary(max_size=40) | st.from_regex(rb"\A[a{}]{0,12}\Z"))
def test_key_slots_match(key: bytes) -> None:
    assert native is not None
    assert native.key_slot(key) == key_slot(key)


@pytest.mark.parametrize(
    ("function", "arguments"),
    [
        ("bulk", ("text",)),
        ("bulk_array", ([b"a", 1],)),
        ("integer", (b"1",)),
        ("integer", (1 << 64,)),
        ("key_slot", (bytearray(b"k"),)),
        ("nullable_array", ([b"a", None],)),
        ("nullable_array", ([b"a", None], None)),
        ("bind", ({},)),
    ],
)
def test_invalid_arguments_raise(function: str, arguments: tuple[Any, ...]) -> None:
    with pytest.raises((TypeError, OverflowError, RuntimeError)):
        getattr(native, function)(*arguments)


# -- The keyspace and its tables

names = st.integers(0, 40).map(lambda number: b"{k%d}" % (number % 3) + b"%d" % number)
DATABASE_STEPS = ["lookup_read", "lookup_write", "mark_modified", "put", "set", "expiry", "watch", "later"]
database_steps = st.lists(st.tuples(st.sampled_from(DATABASE_STEPS), names), max_size=60)


def fill_slot(database: Database, count: int) -> None:
    """Add `count` keys to the hash slot of `{k0}`."""
    for number in range(count):
        database.put(b"{k0}more%d" % number, b"v")


LARGE_SLOT_KEYS = SLOT_DICT_MAX_ENTRIES + 100


@settings(max_examples=40)
@given(database_steps, st.sampled_from([0, LARGE_SLOT_KEYS]))
def test_database_operations_match(steps: list[tuple[str, bytes]], extra: int) -> None:
    found: list[list[Any]] = []
    for mode in ("c", "python"):
        clock = Clock()
        clock.unix_ms = 1000
        keyspace = create_keyspace(1, clock)
        database = keyspace.databases[0]
        fill_slot(database, extra)
        seen: list[Any] = []
        for number, (step, key) in enumerate(steps):
            arguments: tuple[Any, ...] = (key, b"%d" % number) if step in ("put", "set") else (key,)
            if step == "expiry":
                if database.get_raw(key) is not None:
                    database.set_expiry(key, clock.unix_ms + 2)
            elif step == "watch":
                database.watched[key] = []
            elif step == "later":
                clock.unix_ms += 1
            elif mode == "c":
                seen.append(getattr(database, step)(*arguments))
            else:
                seen.append(python_method(Database, step)(database, *arguments))
        database._check()
        seen += [keyspace.dirty, keyspace.hits, keyspace.misses, keyspace.expired_keys, database.size]
        found.append([*seen, sorted((key, database.get_raw(key)) for key in [*database.keys()])])
    assert found[0] == found[1]


def test_large_slot_stays_on_the_fast_path() -> None:
    with in_process_node() as node:
        database = node.server.keyspace.databases[0]
        fill_slot(database, LARGE_SLOT_KEYS)
        called: list[str] = []
        sys.setprofile(lambda frame, event, argument: called.append(frame.f_code.co_qualname))
        try:
            found = [database.lookup_read(b"{k0}more%d" % number) for number in range(LARGE_SLOT_KEYS)]
            database.set(b"{k0}more7", b"w")
        finally:
            sys.setprofile(None)
    assert found == [b"v"] * LARGE_SLOT_KEYS
    assert not {name for name in called if name.startswith("Database.")}


@pytest.mark.parametrize("keys", [3, 300, LARGE_SLOT_KEYS])
def test_pipeline_replies_match_for_any_slot_size(keys: int) -> None:
    requests = [[b"GET", b"{k0}more%d" % (number * 7919 % (2 * keys))] for number in range(100)]
    requests[20:20] = [[b"SET", b"{k0}more1", b"new"], [b"PING"], [b"DEL", b"{k0}more2"], [b"GET", b"elsewhere"]]
    replies = []
    for with_c in (True, False):
        with nullcontext() if with_c else python_methods(), in_process_node() as node:
            fill_slot(node.server.keyspace.databases[0], keys)
            replies.append(node.exchange(encode_commands(requests)))
    assert replies[0] == replies[1]
    assert replies[0].count(b"\r\n") > len(requests)


def assert_same_in_both_modes(work: Callable[[], list[Any]]) -> None:
    """Assert that `work` returns the same result with and without the C methods."""
    with_c = work()
    with python_methods():
        assert work() == with_c


def test_handling_of_shrunk_and_empty_collections_matches() -> None:
    def work() -> list[Any]:
        database = create_keyspace(1).databases[0]
        created = [Hash.of([], 9, 9), Set(), SortedSet(), List([])]
        created += [Hash.of([(b"f", b"v")], 9, 9), Set([b"m"]), SortedSet({b"m": 1.0}), Set(map(str.encode, "abc"))]
        for number, value in enumerate(created):
            database.put(b"%d" % number, value)
        for listened in (False, True):
            if listened:
                database.blocked[b"5"] = {}
            for number, value in enumerate(created):
                database.mark_shrunk(b"%d" % number, value)
        return [sorted(database.keys()), database.keyspace.dirty, database.keyspace.ready]

    assert_same_in_both_modes(work)


SIZES = st.sampled_from([0, 1, 9, 10, 300, 511, 512, 513, 1000, 1023, 1024, 1500])
TIMES_MS = st.integers(-300, 1200) | st.sampled_from([-(1 << 63), (1 << 63) - 1, 1 << 70])


@pytest.mark.parametrize("policy", ExpiryPolicy)
def test_access_to_keys_with_ttl_matches(policy: ExpiryPolicy) -> None:
    def work() -> list[Any]:
        keyspace = create_keyspace(1)
        database = keyspace.databases[0]
        keyspace.expiry_policy = policy
        keyspace.clock.unix_ms = 1000
        for number, when_ms in enumerate((999, 1000, 1001, 5000, 999, 5000)):
            database.put(b"%d" % number, b"value")
            database.set_expiry(b"%d" % number, when_ms)
        seen = [database.lookup_read(b"%d" % number) for number in range(4)] + [
            database.lookup_write(b"4"),
            database.lookup_write(b"5"),
        ]
        database.set(b"3", b"again")
        database._check()
        return [
            *seen,
            sorted(database.expires),
            keyspace.hits,
            keyspace.misses,
            keyspace.dirty,
            keyspace.locally_expiring,
        ]

    assert_same_in_both_modes(work)


table_steps = st.lists(st.tuples(st.sampled_from(["set", "del", "get", "in", "pop"]), st.integers(0, 900)))


@settings(max_examples=60)
@given(st.integers(0, 900), table_steps, st.integers(0, 900))
def test_table_operations_match(size: int, steps: list[tuple[str, int]], emptied: int) -> None:
    def work() -> list[Any]:
        table: Table[int] = Table({b"%d" % number: number for number in range(size)})
        seen: list[Any] = []
        for step, number in [*steps, *[("pop", number) for number in range(emptied)], *steps]:
            key = b"%d" % number
            if step == "set":
                table[key] = number
            elif step == "del" and key in table:
                del table[key]
            elif step == "get":
                seen.append(table.get(key, -1))
            elif step == "in":
                seen.append(key in table)
            elif step == "pop":
                seen.append((table.pop(key), table.pop(key, -1)))
            seen.append(len(table))
        table._check()
        # Within a partition, the order of keys with the same hash tag depends on their addresses.
        return [*seen, table._depths, [sorted(partition.items()) for partition in table._partitions]]

    assert_same_in_both_modes(work)


NUMBERS = st.integers(0, 1200)
SCORES = st.sampled_from([float("-inf"), -1.5, -0.0, 0.0, 1.0, 2.0, 500.0, 501.0, 5000.0, float("inf")])
LIMITS = SimpleNamespace(set_max_intset_entries=10, set_max_listpack_entries=10, set_max_listpack_value=4)


@settings(max_examples=60)
@given(SIZES, st.lists(st.tuples(NUMBERS, st.binary(max_size=6)), max_size=60), st.sampled_from([10, 128, 1 << 62]))
def test_hash_operations_match(size: int, steps: list[tuple[int, bytes]], entries_max: int) -> None:
    def work() -> list[Any]:
        value = Hash.of([(b"%d" % number, b"1") for number in range(size)], entries_max, 4)
        limits = SimpleNamespace(hash_max_listpack_entries=entries_max, hash_max_listpack_value=4)
        seen = [(value.update([b"%d" % number, text], limits), value.encoding) for number, text in steps]
        value._check()
        return [*seen, [*value.fields.items()]]

    assert_same_in_both_modes(work)


@settings(max_examples=60)
@given(SIZES, st.lists(NUMBERS | st.binary(max_size=6), max_size=60))
def test_set_operations_match(size: int, members: list[int | bytes]) -> None:
    def work() -> list[Any]:
        value = Set.of([b"%d" % number for number in range(size)], LIMITS)
        texts = [b"%d" % each if type(each) is int else each for each in members]
        seen = [(value.update([text], LIMITS), value.encoding) for text in texts]  # type: ignore[arg-type]
        value._check()
        return [*seen, [*value.entries]]

    assert_same_in_both_modes(work)


@settings(max_examples=60)
@given(
    st.sampled_from([0, 1, 100, 127, 128, 5000]),
    st.lists(st.tuples(st.booleans(), st.sampled_from([0, 1, 59, 63, 64, 5000])), max_size=60),
    st.sampled_from([-5, -2, -1, 0, 1, 128]),
)
def test_list_pushes_and_pops_match(size: int, pushes: list[tuple[bool, int]], fill: int) -> None:
    def work() -> list[Any]:
        value = List.of([b"%d" % number for number in range(size)], fill)
        seen = []
        for left, length in pushes:
            result = value.pop(left, fill) if length < 2 and value else value.push([b"x" * length], left, fill)
            seen.append((result, value.encoding, value.size_bytes))
        value._check()
        return [*seen, [*value]]

    assert_same_in_both_modes(work)


@pytest.mark.parametrize("size", [3, 40, 3000])
def test_random_key_is_uniform(size: int) -> None:
    def work() -> list[Any]:
        rng = Random(7)
        mapping = table_if_large({b"k%d" % number: number for number in range(size)})
        counts = Counter(random_key(mapping, rng) for _ in range(20 * size))
        chi_squared = sum((counts[key] - 20) ** 2 / 20 for key in mapping)
        assert chi_squared < size + 6 * (2 * size) ** 0.5
        return []

    assert_same_in_both_modes(work)


@pytest.mark.parametrize("size", [2, 4, 400, 3000])
def test_set_pop_is_uniform_and_returns_each_member_once(size: int) -> None:
    def work() -> list[Any]:
        rng = Random(7)
        members = {b"%d" % number for number in range(size)}
        early: Counter[bool] = Counter()
        for _ in range(max(2, 3000 // size)):
            value = Set(members, HASHTABLE)
            popped = []
            while len(value):
                popped.append(random_key(value.entries, rng))
                value.remove(popped[-1:])
                if len(value) % 100 == 0:
                    value._check()
            assert {*popped} == members
            assert len(popped) == size
            with pytest.raises(KeyError):
                random_key(value.entries, rng)
            early.update(int(member) < size // 2 for member in popped[: size // 2])
        assert abs(early[True] - early[False]) <= 6 * early.total() ** 0.5
        return []

    assert_same_in_both_modes(work)


ORDER_STEPS = st.sampled_from(["put", "put", "remove", "lowest", "highest", "rank"])
order_steps = st.lists(st.tuples(ORDER_STEPS, NUMBERS, SCORES), max_size=60)


@settings(max_examples=100)
@given(SIZES, order_steps, st.sampled_from([1, 7, 1 << 30]), st.sampled_from([LISTPACK, SKIPLIST]), st.integers(0, 900))
def test_sorted_set_operations_match(
    size: int, steps: list[tuple[str, int, float]], scores: int, encoding: bytes, emptied: int
) -> None:
    def work() -> list[Any]:
        value = SortedSet({b"%d" % number: float(number * 7919 % scores) for number in range(size)}, encoding)
        seen: list[Any] = []
        for step, number, score in [*steps, *[("lowest", 0, 0.0)] * emptied, *steps]:
            if step == "put":
                seen.append(repr(value.put(b"%d" % number, score)))
            elif step == "remove":
                seen.append(value.remove(b"%d" % number))
            elif step == "rank":
                member = b"%d" % number
                bounds = [(score, None, False), (score, None, True), (None, member, False), (None, member, True)]
                seen += map(value.count_before, [*bounds, (value.scores.get(member, score), member, False)])
            elif len(value):
                seen.append(value.pop_lowest() if step == "lowest" else value.pop_highest())
        value._check()
        return [*seen, repr(sorted(value.scores.items())), value.items(), [*map(len, value.index._members)]]

    assert_same_in_both_modes(work)


def test_unexpected_argument_types_behave_as_in_python() -> None:
    def work() -> list[Any]:
        zset = SortedSet({b"%d" % number: float(number) for number in range(2000)}, SKIPLIST)
        for score in (-1, 5000, 700, True):
            zset.put(b"integer:%d" % score, score)
            zset.put(b"float:%d" % score, float(score))
        zset.put(b"integer:700", 3.0)
        zset._check()
        found: list[Any] = [zset.pop_lowest(), zset.pop_highest(), zset.items(0, 20)]
        found += map(zset.count_before, [(700.0, b"float:700", False), (700, None, True)])
        for method in (zset.put, Hash().update, Set().update):
            with pytest.raises(TypeError):
                method(b"a")  # type: ignore[call-arg]
        return found

    assert_same_in_both_modes(work)


# -- Whole sessions

BLOCKS = encode_commands([[b"BLPOP", b"l", b"0"], [b"PING"], [b"GET", b"k"]])
SESSION = [
    b"PING\r\n",
    encode_commands([[b"SET", b"k", b"v"], [b"get", b"k"], [b"Get", b"none"], [b"INCR", b"n"], [b"INCR", b"k"]]),
    encode_commands([[b"nonsense"], [b"GET"], [b"CONFIG", b"NOPE"], [b"LPUSH", b"k", b"a"], [b"SPOP", b"none"]]),
    encode_commands([[b"MSET", b"{a}1", b"x", b"{a}2", b"y"], [b"MSET", b"{a}1", b"x", b"{b}2", b"y"]]),
    encode_commands([[b"MULTI"], [b"LPUSH", b"l", b"1", b"2"], [b"NOPE"], [b"EXEC"]]),
    encode_commands([[b"MULTI"], [b"LPOP", b"l"], [b"EXEC"]]),
    BLOCKS,
    encode_commands([[b"CLIENT", b"REPLY", b"SKIP"], [b"PING"], [b"ECHO", b"on"], [b"HSET", b"h", b"f", b"1"]]),
    encode_command([b"SET", b"big", b"x" * 100])[:50],
    encode_command([b"SET", b"big", b"x" * 100])[50:] + encode_command([b"STRLEN", b"big"]) + b"*1\r\n$4\r\nPI",
    b"NG\r\n" + b"PING\r\nECHO inline\r\n" + encode_command([b"ZADD", b"z", b"1.5", b"m", b"2", b"o"]),
    encode_commands([[b"ZPOPMIN", b"z"], [b"SADD", b"s", b"1", b"a"], [b"PEXPIRE", b"k", b"1"], [b"HGETALL", b"h"]]),
    encode_commands([[b"CLUSTER", b"DELSLOTS", b"%d" % key_slot(b"k")], [b"GET", b"k"], [b"GET", b"n"]]),
    encode_command([b"PING"]) + b"*1\r\n:5\r\n" + encode_command([b"PING"]),
]


def play(node: InProcessNode) -> tuple[bytes, list[Any]]:
    """Send SESSION, and return the replies and the statistics."""
    replies = b""
    server = node.server
    for data in SESSION:
        node.socket.sendall(data)
        node.run_once()
        if data is BLOCKS:
            assert server.blocking.unblock(node.connection.client, with_error=False)
        for _ in range(3):
            node.run_once()
    node.socket.setblocking(False)
    while True:
        try:
            extra = node.socket.recv(1 << 16)
        except BlockingIOError:
            break
        if not extra:
            break
        replies += extra
    stats = server.stats
    counts = [(each.name, each.calls, each.failed, each.rejected) for each in server.table if each.calls]
    return replies, [
        counts,
        server.dispatcher.commands_processed,
        server.dispatcher.errors,
        stats.net_input_bytes,
        stats.net_output_bytes,
        stats.reads_processed,
        node.connection.closed,
        server.keyspace.dirty,
    ]


def reset_statistics(node: InProcessNode) -> None:
    node.exchange(encode_command([b"CONFIG", b"RESETSTAT"]))
    node.server.stats.reset()  # C adds an iteration's byte counts at its end.


def test_session_replies_and_statistics_match() -> None:
    with in_process_node() as node:
        reset_statistics(node)
        with_c = play(node)
    with python_methods(), in_process_node() as node:
        reset_statistics(node)
        in_pure_python = play(node)
    assert with_c[0] == in_pure_python[0]
    assert with_c[1] == in_pure_python[1]
    assert with_c[0].count(b"\r\n") > 30
    assert with_c[0].endswith(b"-ERR Protocol error: expected '$', got ':'\r\n")


WRITES = [
    encode_commands([[b"SET", b"k", b"v"], [b"GET", b"k"], [b"INCR", b"n"], [b"incr", b"n"], [b"DEL", b"none"]]),
    encode_commands([[b"SADD", b"s", b"only"], [b"SPOP", b"s"], [b"SADD", b"s", b"a", b"b"], [b"SPOP", b"s", b"2"]]),
    encode_commands([[b"INCRBYFLOAT", b"f", b"1.5"], [b"MULTI"], [b"INCR", b"n"], [b"LPUSH", b"l", b"1"], [b"EXEC"]]),
    encode_commands([[b"SET", b"%d" % number, b"x" * 700] for number in range(20)]),
    *[encode_command([b"SET", b"large", b"y" * 15_000])] * 5,
    encode_commands([[b"SET", b"k", b""], [b"APPEND", b"k", b"end"], [b"GETSET", b"k", b"v"]]),
]


def replication_stream() -> tuple[bytes, list[int]]:
    """Return the replication stream that WRITES produce, and the client's WAIT offset after each."""
    offsets = []
    with in_process_node(repl_backlog_size="1mb") as node:
        side, journal = node.server.replication.primary, node.server.journal
        side.open_backlog()
        start = journal.offset + 1
        for data in WRITES:
            assert b"-ERR" not in node.exchange(data)
            offsets.append(node.connection.client.waiting_offset)
            assert side.backlog is not None
            side.backlog._check()
            assert side.backlog.quiet
            assert side.backlog.end == journal.offset + 1
        return side.backlog.read(start, 1 << 20), offsets


def test_replication_streams_match() -> None:
    stream, offsets = replication_stream()
    with python_methods():
        assert replication_stream() == (stream, offsets)
    assert offsets == sorted(set(offsets))
    assert len(stream) > 80_000
    assert encode_command([b"SREM", b"s", b"only"]) in stream


def run_slow_replica() -> tuple[bytes, bytes]:
    """Return what a replica that reads irregularly receives, and what was written to the journal."""
    rng = Random(5)
    with in_process_node(repl_backlog_size="16kb", client_output_buffer_limit="replica 0 0 0") as node:
        replication, journal = node.server.replication, node.server.journal
        replication.primary.open_backlog()
        start = journal.offset + 1
        node.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        node.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
        introduction = b"+CONTINUE\r\n"
        request = encode_command([b"PSYNC", replication.identity.replid.encode(), b"%d" % start])
        assert node.exchange(request) == introduction
        written, read = bytearray(), b""
        recorder = Recorder(written)
        journal.subscribe(recorder)
        node.socket.setblocking(False)
        for number in range(300):
            size = rng.choice([1, 10, 1000, 20_000])
            node.server.reactor.batch(lambda: journal.append(0, [b"SET", b"k", b"%d" % number * size]))  # noqa: B023
            if rng.random() < 0.3:
                read += read_all(node)
        for _ in range(len(written)):
            if len(read) == len(written):
                break
            read += read_all(node)
        assert replication.primary.backlog is not None
        assert next(iter(replication.primary.links.values())).next_offset == replication.primary.backlog.end
        return read, bytes(written)


class Recorder:
    """A journal subscriber that keeps the bytes."""

    def __init__(self, written: bytearray) -> None:
        self._written = written

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        self._written += data


def read_all(node: InProcessNode) -> bytes:
    """Drain the replica's socket, and let the node send more."""
    read = b""
    with suppress(BlockingIOError):
        while data := node.socket.recv(1 << 16):
            read += data
    node.run_once()
    return read


def test_slow_replica_receives_the_whole_stream() -> None:
    read, written = run_slow_replica()
    assert read == written
    with python_methods():
        assert run_slow_replica() == (read, written)


APPLIED: list[list[bytes]] = [
    [b"SELECT", b"0"],
    *[[b"SET", b"k%d" % number, b"%d" % number] for number in range(40)],
    [b"INCR", b"k7"],
    [b"LPUSH", b"k7", b"not a list"],
    [b"GET"],
    [b"no-such-command"],
    [b"PING"],
    [b"MULTI"],
    [b"INCR", b"k8"],
    [b"EXEC"],
    [b"SET", b"late", b"v", b"PXAT", b"1"],
    [b"EXPIRE", b"k9", b"1"],
    [b"CONFIG", b"nonsense"],
    [b"REPLCONF", b"GETACK", b"*"],
    [b"DEL", b"k1", b"k2"],
]


def test_applying_a_replication_stream_matches(caplog: pytest.LogCaptureFixture) -> None:
    found = []
    for with_c in (True, False):
        caplog.clear()
        with nullcontext() if with_c else python_methods(), in_process_node() as node:
            reset_statistics(node)
            server = node.server
            server.replication.follow("127.0.0.1", 1, connect=False)
            assert server.replication.link is not None
            stream = server.replication.link._stream
            stream._on_error = lambda reply, name: logging.getLogger("pyredis").critical("%s: %s", name, reply)
            stream.apply(APPLIED)
            found.append([
                stream.ack_wanted,
                dataset_digest(server.keyspace),
                [(each.name, each.calls, each.failed) for each in server.table if each.calls],
                [record.getMessage() for record in caplog.records],
            ])  # fmt: skip
    assert found[0] == found[1]
    assert len(found[0][3]) >= 4


@pytest.mark.allow_internal_errors("ZeroDivisionError")
def test_handler_exception_becomes_an_error_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(client: Any, args: list[bytes]) -> bytes:
        raise ZeroDivisionError

    for with_c in (True, False):
        with in_process_node() as node:
            monkeypatch.setattr(node.server.table.by_name[b"PING"], "function", broken)
            if with_c:
                reply = node.exchange(encode_commands([[b"PING"], [b"ECHO", b"a"]]))
            else:
                with python_methods():
                    reply = node.exchange(encode_commands([[b"PING"], [b"ECHO", b"a"]]))
            monkeypatch.undo()
        assert reply == b"-ERR internal error, see the server's log\r\n$1\r\na\r\n"


@pytest.mark.allow_internal_errors("TypeError")
def test_non_bytes_reply_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    with in_process_node() as node:
        monkeypatch.setattr(node.server.table.by_name[b"PING"], "function", lambda client, args: 5)
        node.socket.sendall(encode_command([b"PING"]))
        node.run_once()
        monkeypatch.undo()
        assert node.connection.closed


def test_commands_do_not_leak() -> None:
    data = [encode_commands([[b"SET", b"k%d" % at, b"v"], [b"GET", b"k%d" % at], [b"GET", b"none"]]) for at in range(8)]
    data += [
        encode_commands([[b"LPUSH", b"l", b"abc"], [b"RPOP", b"l"], [b"HSET", b"h", b"f", b"v"], [b"GET", b"h"]]),
        encode_commands([[b"SADD", b"s", b"m"], [b"SPOP", b"s"], [b"ZADD", b"z", b"1", b"m"], [b"ZPOPMIN", b"z"]]),
        encode_commands([[b"INCRBY", b"i", b"100000"], [b"DEL", b"i"], [b"nonsense"], [b"MULTI"], [b"EXEC"]]),
        encode_commands([[b"XADD", b"x", b"*", b"f", b"v"], [b"XADD", b"x", b"*", b"f", b"v"], [b"DEL", b"x"]]),
        encode_command([b"PING"]) + b"ECHO a\r\n",
    ]
    # The slow log would retain arguments on a busy machine.
    with in_process_node(slowlog_log_slower_than="-1") as node:

        def rounds(count: int) -> int:
            for _ in range(count):
                for each in data:
                    node.exchange(each)
            gc.collect()
            return sys.getallocatedblocks()

        rounds(20)
        before = rounds(20)
        assert rounds(LEAK_ROUNDS) - before < LEAK_MAX_BLOCKS
