"""Large keys migrate completely or not at all, and do not stall either node."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import wait_until

from .lab import TAG_OF_SLOT, Lab

pytestmark = pytest.mark.system

ENDED = ("success", "failed", "cancelled")
MB = 1 << 20
BATCH_ELEMENTS = 1000


def fill(lab: Lab, command: str, key: str, count: int, element_bytes: int) -> None:
    with Connection("127.0.0.1", lab.source) as link:
        for first in range(0, count, BATCH_ELEMENTS):
            link.call(command, key, *(b"%0*d" % (element_bytes, n) for n in range(first, first + BATCH_ELEMENTS)))


def info(lab: Lab, port: int, field: str) -> int:
    return int(lab.nodes.call(port, "INFO").decode().partition(f"\n{field}:")[2].partition("\r")[0])


@contextmanager
def limited_memory(lab: Lab, policy: str, free_bytes: int) -> Iterator[None]:
    wait_until(lambda: not info(lab, lab.target, "lazyfree_pending_objects"), "earlier tests' keys are freed")
    limit = info(lab, lab.target, "used_memory") + free_bytes
    lab.nodes.call(lab.target, "CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", limit)
    try:
        yield
    finally:
        lab.nodes.call(lab.target, "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 0)


@contextmanager
def repeating(action: Callable[[int], Any], interval_s: float) -> Iterator[list[float]]:
    """Call `action` with 0, 1, 2, ... in a thread, and yield the growing list of its durations in seconds."""
    durations: list[float] = []
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(interval_s):
            started = time.monotonic()
            action(len(durations))
            durations.append(time.monotonic() - started)

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(repeat)
        try:
            yield durations
        finally:
            stop.set()
        future.result()


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_a_list_that_does_not_fit_on_the_target_stays_whole_on_the_source(lab: Lab, policy: str) -> None:
    key = lab.key(0, "list")
    fill(lab, "RPUSH", key, 80_000, 100)
    with limited_memory(lab, policy, 5 * MB):
        lab.migrate()
        state = lab.wait_until_state(*ENDED)
        assert (state, lab.nodes.call(lab.owner(), "LLEN", key)) == ("failed", 80_000)
    assert b"OOM" in lab.jobs(lab.source)[0]["message"]
    lab.assert_sound()


def test_small_keys_that_do_not_fit_on_the_target_stay_on_the_source(lab: Lab) -> None:
    keys = [lab.key(0, f"small{number}") for number in range(1000)]
    lab.nodes.pipeline(lab.source, [("SET", key, b"x" * 10_000) for key in keys])
    with limited_memory(lab, "noeviction", 2 * MB):
        lab.migrate()
        assert lab.wait_until_state(*ENDED) == "failed"
    assert b"OOM" in lab.jobs(lab.source)[0]["message"]
    assert lab.nodes.call(lab.source, "EXISTS", *keys) == len(keys)
    lab.assert_sound()


def test_a_full_cache_evicts_its_own_keys_to_take_a_list_whole(lab: Lab) -> None:
    own = next(slot for slot, owner in lab.nodes.owners(lab.target).items() if owner == lab.target)
    lab.nodes.pipeline(lab.target, [("SET", f"{{{TAG_OF_SLOT[own]}}}{n}", b"x" * 10_000) for n in range(2000)])
    key = lab.key(0, "list")
    fill(lab, "RPUSH", key, 40_000, 100)
    with limited_memory(lab, "allkeys-lru", 0):
        evicted = info(lab, lab.target, "evicted_keys")
        lab.migrate(slots=lab.slots[:1])
        assert lab.wait_until_state(*ENDED) == "success"
        assert lab.nodes.call(lab.target, "LLEN", key) in (0, 40_000), "once handed over, it may be evicted whole"
        assert info(lab, lab.target, "evicted_keys") > evicted + 100


def test_a_migration_does_not_wait_for_a_background_save(lab: Lab) -> None:
    fill(lab, "RPUSH", lab.key(0, "list"), 10_000, 10)
    lab.nodes.call(lab.source, "CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
    try:
        lab.nodes.call(lab.source, "BGSAVE")
        forks = info(lab, lab.source, "total_forks")
        lab.migrate()
        assert lab.wait_until_state(*ENDED) == "success"
        assert info(lab, lab.source, "total_forks") == forks + 1
        assert info(lab, lab.source, "rdb_bgsave_in_progress") == 1
        lab.assert_sound()
    finally:
        lab.nodes.call(lab.source, "CONFIG", "SET", "rdb-key-save-delay", 0)
        lab.nodes.call(lab.source, "FLUSHALL")  # It kills the saving child.


def test_two_jobs_take_turns_to_fork(lab: Lab) -> None:
    for number in range(2):
        fill(lab, "RPUSH", lab.key(number, "list"), 10_000, 10)
    first, second = (
        ("SLOTSRANGE", slot, slot, "NODE", lab.nodes.node_id(port))
        for slot, port in zip(lab.slots, (lab.target, lab.third), strict=False)
    )
    lab.nodes.call(lab.source, "CLUSTER", "MIGRATESLOTS", *first, *second)
    wait_until(lambda: all(job["state"].decode() in ENDED for job in lab.jobs(lab.source)), "both jobs end")
    assert lab.nodes.call(lab.target, "LLEN", lab.key(0, "list")) == 10_000
    assert lab.nodes.call(lab.third, "LLEN", lab.key(1, "list")) == 10_000


@pytest.mark.parametrize(
    ("members", "interval_s"),
    [(100_000, 0.002), pytest.param(5_000_000, 0.05, marks=[pytest.mark.long, pytest.mark.timeout(600)])],
)
def test_a_large_set_migrates_while_it_is_written(lab: Lab, members: int, interval_s: float) -> None:
    key, primaries = lab.key(0, "set"), {*lab.nodes.primaries()}
    fill(lab, "SADD", key, members, 10)
    replica = lab.nodes.replica_of(lab.target)
    with (
        ClusterClient(startup_nodes=[("127.0.0.1", lab.third)], socket_timeout=30) as client,
        Connection("127.0.0.1", lab.target) as target,
        repeating(lambda n: client.execute_command("SADD", key, f"new{n}"), interval_s) as writes,
        repeating(lambda _: target.call("PING"), interval_s) as pings,
    ):
        wait_until(lambda: writes, "the set is being written")
        started = time.monotonic()
        lab.migrate()
        wait_until(lambda: lab.state() in ENDED, "the job ends", 300)
        took_s, written = time.monotonic() - started, len(writes)
        wait_until(lambda: len(writes) > written + 1 or max(writes) > 1, "the new owner takes writes")
    job = lab.jobs(lab.source)[0]
    print(f"{took_s:.1f} s, write_pause_ms {job['write_pause_ms']}, SADD {max(writes):.3f} s, PING {max(pings):.3f} s")
    assert (job["state"], job["message"]) == (b"success", b"")
    assert {*lab.nodes.primaries()} == primaries
    assert lab.nodes.call(lab.target, "SCARD", key) == members + len(writes)
    count = [("READONLY",), ("SCARD", key)]
    wait_until(lambda: lab.nodes.pipeline(replica, count)[1] == members + len(writes), "the replica has the set")
