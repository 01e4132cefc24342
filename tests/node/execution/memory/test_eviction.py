"""maxmemory: which keys are evicted, which commands are rejected, and what is propagated. Memory usage is faked."""

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

import pytest
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.server.info.info import section_fields
from pyredis_cluster.node.storage.keyspace.database import SLOT_DICT_MAX_ENTRIES

from tests.node.native.pure_python import python_method

if TYPE_CHECKING:
    from tests.support.node import Node
    from tests.support.processes import Processes

KEY_BYTES = 1000
KEYS = 10


class FakeMemory:
    """Reports the result of `measure` as the memory in use."""

    is_current = False

    def __init__(self, measure: Callable[[], int]) -> None:
        self.measure = self.latest = measure

    def expect(self, more_bytes: int) -> None:
        """Do nothing, because `latest` is exact."""


@pytest.fixture
def full(node: Node) -> Node:
    """A node with ten equal keys, accessed in order, and capacity for one more. The even ones have a TTL."""
    database = node.client.db
    node.server.eviction._started_ms = node.server.clock.unix_ms
    node.server.allocated = node.server.eviction.allocated = FakeMemory(lambda: KEY_BYTES * len(database))  # type: ignore[assignment]
    node.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    for number in range(KEYS):
        node.advance(1000)
        node.ask("SET", f"key:{number}", "v" * KEY_BYTES)
        if number % 2 == 0:
            node.ask("PEXPIRE", f"key:{number}", 10_000_000 - 2000 * number)
    node.propagated()
    return node


def evicted(node: Node, policy: str, capacity: int) -> set[int]:
    """Lower maxmemory to fit `capacity` keys and return the numbers of the evicted keys."""
    node.ask("CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", KEY_BYTES * capacity)
    for _ in range(KEYS):
        node.server.eviction.evict_if_needed()
    node.ask("CONFIG", "SET", "maxmemory", 0)
    return {number for number in range(KEYS) if not node.ask("EXISTS", f"key:{number}")}


def test_lru_evicts_oldest_keys_and_propagates_deletions(full: Node) -> None:
    full.ask("GET", "key:0")
    full.ask("EXISTS", "key:1")
    assert evicted(full, "allkeys-lru", 8) == {1, 2}
    assert sorted(full.propagated()) == [[b"DEL", b"key:1"], [b"DEL", b"key:2"]]
    assert section_fields(full.server, "stats")["evicted_keys"] == 2


@pytest.mark.c_extension
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
def test_c_and_python_choose_the_same_keys(node: Node, policy: str) -> None:
    rng, db = Random(0), node.client.db
    keys = [b"{%d}%d" % (number % 20, number) for number in range(100)]
    for key in keys:
        node.ask("SET", key, "v")
    node.ask("CONFIG", "SET", "maxmemory-policy", policy)
    for key in rng.choices(keys, k=200):  # Some keys get no metadata.
        node.advance(rng.choice((0, 5000)))
        node.ask("GET", key)
    accesses = node.server.eviction.access_metadata()
    groups = [rng.choice((slot, [*slot])) for slot in filter(None, db.slots)]
    for count in (0, 1, 48, 200, 1000):
        expected = python_method(type(accesses), "find_lowest")(accesses, db, groups, count)
        assert accesses.find_lowest(db, groups, count) == expected


def test_volatile_policies_spare_keys_without_ttl(full: Node) -> None:
    assert evicted(full, "volatile-ttl", 8) == {8, 6}
    assert evicted(full, "volatile-lru", 7) == {8, 6, 0}
    assert evicted(full, "volatile-random", 1) == {0, 2, 4, 6, 8}


def test_lfu_counts_reads_and_lrm_counts_writes(full: Node) -> None:
    full.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    for number in range(KEYS):
        for _ in range(100 if number != 4 else 1):
            full.ask("GET", f"key:{number}")
    assert full.ask("OBJECT", "FREQ", "key:4") == 6
    assert evicted(full, "allkeys-lfu", 9) == {4}
    full.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lrm")
    for number in (*range(6), 7, 8, 9):
        full.advance(1000)
        full.ask("APPEND", f"key:{number}", "x")
    full.ask("GET", "key:6")
    assert evicted(full, "allkeys-lrm", 9) == {6}


def test_oom_rejects_write_before_any_change(full: Node) -> None:
    full.ask("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", KEY_BYTES * 9)
    assert full.error("SET", "key:0", "w").startswith("OOM command not allowed")
    assert full.ask("GET", "key:0") == b"v" * KEY_BYTES
    assert full.ask("DEL", "key:1", "key:2") == 2
    full.server.eviction.evict_if_needed()
    assert full.ask("SET", "key:0", "w") == b"OK"


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_deleted_keys_make_room_at_once(full: Node, monkeypatch: pytest.MonkeyPatch, is_pipelined: bool) -> None:
    monkeypatch.setattr("pyredis_cluster.node.execution.memory.eviction.MEASUREMENT_INTERVAL_FACTOR", 1 << 30)
    full.ask("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", KEY_BYTES * 9)
    assert full.ask("DEL", "key:1", "key:2") == 2
    if not is_pipelined:
        full.server.eviction.evict_if_needed()
    assert full.ask("SET", "key:0", "w") == b"OK"


@pytest.mark.parametrize("deletion", [("FLUSHALL",), ("DEL", "set")])
def test_data_that_is_freed_lazily_causes_no_oom(processes: Processes, deletion: tuple[str, ...]) -> None:
    writes = [("SET", "k", 1), ("SETRANGE", "k", 2 << 20, 1), ("EVAL", "return redis.call('SET', 'k', 1)", 0)]
    with Connection("127.0.0.1", processes.node().port) as link:
        for write in writes:
            link.pipeline([("CONFIG", "SET", "maxmemory", 0), ("FLUSHALL",)])
            link.call("SADD", "set", *(b"%0200d" % number for number in range(60_000)))
            link.call("CONFIG", "SET", "maxmemory", "6mb")
            before, _, after = link.pipeline([write, deletion, write])
            assert "OOM" in str(before)
            assert not isinstance(after, Exception)


def test_short_requests_for_large_values_stay_within_the_limit(processes: Processes) -> None:
    with Connection("127.0.0.1", processes.node(maxmemory="16mb").port) as link:
        link.pipeline([("SETRANGE", number, 2_000_000, "v") for number in range(50)])
        assert 4 <= link.call("DBSIZE") <= 8


def test_large_value_is_not_rejected_on_an_outdated_measurement(node: Node) -> None:
    node.server.allocated = node.server.eviction.allocated = memory = FakeMemory(lambda: 0)  # type: ignore[assignment]
    node.ask("CONFIG", "SET", "maxmemory", 4 << 20)
    memory.latest = lambda: 3 << 20
    assert node.ask("SETRANGE", "k", (2 << 20) - 1, "v") == 2 << 20


def test_value_larger_than_maxmemory_evicts_nothing(full: Node) -> None:
    full.ask("CONFIG", "SET", "maxmemory", KEY_BYTES * 9)
    assert full.error("SET", "large", "v" * KEY_BYTES * 9).startswith("OOM")
    assert full.ask("DBSIZE") == KEYS


def test_rejected_large_value_does_not_let_the_next_write_in(full: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyredis_cluster.node.execution.memory.eviction.MEASUREMENT_INTERVAL_FACTOR", 1 << 30)
    full.ask("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", KEY_BYTES * 9)
    assert full.error("SET", "large", "v" * KEY_BYTES * 9).startswith("OOM")
    full.server.eviction.evict_if_needed()
    assert full.error("SET", "small", "v").startswith("OOM")


def test_access_metadata_survives_overwrites_and_slot_growth(node: Node) -> None:
    node.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0)
    for size in (1, 100, 1000, 2):
        node.ask("SET", "{a}", "v" * size)
    others = [f"{{a}}{number}" for number in range(3 * SLOT_DICT_MAX_ENTRIES)]
    node.ask("MSET", *(word for name in others for word in (name, "v")))
    assert node.ask("OBJECT", "FREQ", "{a}") == 8
    node.ask("DEL", *others)
    assert node.ask("OBJECT", "FREQ", "{a}") == 8
    assert node.ask("GET", "{a}") == b"vv"


@pytest.mark.parametrize("ending", [("DEL", "k"), ("FLUSHALL",), ("SELECT", 1), ("SWAPDB", 0, 1)])
def test_recreated_key_does_not_inherit_frequency(node: Node, ending: tuple[str, ...]) -> None:
    node.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0)
    for _ in range(10):
        node.ask("SET", "k", "v")
    node.ask(*ending)
    node.ask("SET", "k", "v")
    assert node.ask("OBJECT", "FREQ", "k") == 5


def test_frequency_decays_and_is_not_misread_as_idle_time(node: Node) -> None:
    node.server.eviction._started_ms = node.server.clock.unix_ms
    node.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    node.ask("SET", "k", "v")
    node.advance(180_000)
    assert node.ask("OBJECT", "FREQ", "k") == 2
    node.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert node.ask("OBJECT", "IDLETIME", "k") == 180


@pytest.mark.parametrize(
    "write",
    [("SETRANGE", "key:1", 5 << 20, "x"), ("SETBIT", "k", 40 << 20, 1), ("BITFIELD", "k", "SET", "u8", 40 << 20, 1)],
)
def test_string_does_not_grow_past_the_limit_by_an_offset(full: Node, write: tuple[str, ...]) -> None:
    full.ask("CONFIG", "SET", "maxmemory", "4mb")
    assert full.error(*write).startswith("OOM")
    assert (full.ask("DBSIZE"), full.ask("STRLEN", "key:1"), full.propagated()) == (KEYS, KEY_BYTES, [])


def test_script_is_rejected_at_first_write_but_never_midway(full: Node) -> None:
    full.ask("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", KEY_BYTES * KEYS - 1)
    assert full.error("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "new").startswith("OOM command not allowed")
    assert full.ask("EVAL", "#!lua flags=allow-oom\nreturn redis.call('SETNX', KEYS[1], 1)", 1, "key:0") == 0
    full.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert full.ask("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "new") == b"OK"


@pytest.mark.parametrize(("policy", "asked", "told"), [("allkeys-lru", "IDLETIME", 0), ("allkeys-lfu", "FREQ", 5)])
def test_clock_moving_backwards_does_not_age_keys(node: Node, policy: str, asked: str, told: int) -> None:
    node.ask("CONFIG", "SET", "maxmemory-policy", policy)
    node.ask("SET", "k", "v")
    node.advance(-120_000)
    assert node.ask("OBJECT", asked, "k") == told


def test_no_touch_initializes_new_keys_but_does_not_refresh_old_ones(full: Node) -> None:
    full.ask("CLIENT", "NO-TOUCH", "ON")
    full.ask("MSET", "new", "v", "key:0", "v")
    assert [full.ask("OBJECT", "IDLETIME", name) for name in ("new", "key:0")] == [0, KEYS - 1]


@pytest.mark.parametrize("write", ["SET k v", "SET k v EX 9", "SETEX k 9 v", "ZADD k 1 a 2 b", "HSET k a 1 b 2"])
def test_write_counts_as_one_access(node: Node, write: str) -> None:
    node.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0)
    for _ in range(4):
        node.ask(*write.split())
    assert node.ask("OBJECT", "FREQ", "k") == 8
