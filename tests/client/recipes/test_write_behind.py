"""`WriteBehindCache` delivers each key's latest value, whatever happens to the workers."""

import random
from collections import defaultdict
from typing import Any

import pytest
import redis
from pyredis_cluster.recipes import BacklogFullError, OverloadedError, UnavailableError, WriteBehindCache
from pyredis_cluster.testing import LocalNode

from .support import PATIENT_S, Stepper

HOUR_S = 3600
STREAM = "write-behind:{test:0}:stream"


def make_cache(client: Any, **options: Any) -> WriteBehindCache[Any]:
    defaults = {"ttl": HOUR_S, "partitions": 1, "redeliver_after": HOUR_S, "timeout": PATIENT_S}
    return WriteBehindCache(client, "test", **{**defaults, **options})


def make_overdue(client: redis.Redis) -> None:
    """Age the delivered messages past `redeliver_after`."""
    if client.exists(STREAM):
        for message in client.xpending_range(STREAM, "writers", "-", "+", 100):
            client.xclaim(STREAM, "writers", "worker", 0, [message["message_id"]], idle=HOUR_S * 1000, justid=True)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("can_stall", [False, True], ids=["prompt writers", "stalling writers"])
def test_no_interleaving_loses_or_reorders_a_value(
    client: redis.Redis, redis_node: LocalNode, can_stall: bool, seed: int
) -> None:
    rng = random.Random(seed)
    latest = {"a": 0, "{b}": 0, "}{": 0}
    written: dict[str, list[tuple[int, int]]] = defaultdict(lambda: [(0, 0)])
    """The version and value of each write of each key."""
    failure_rate = 0.3

    def write(key: str, value: int, version: int) -> None:
        if rng.random() < failure_rate:
            raise LookupError
        written[key].append((version, value))

    def load(key: str) -> int:
        """Read a database that checks versions only if writers can stall."""
        return (max(written[key]) if can_stall else written[key][-1])[1]

    cache = make_cache(client, loader=load, writer=write, max_attempts=2)
    workers: list[Stepper] = []
    delayed: list[Any] = []
    """Requests that may arrive at any later time, even twice."""
    for value in range(1, 1000):
        choice, key = rng.random(), rng.choice([*latest])
        if choice < 0.15:
            timed_out = Stepper(client, cache.set, key, -value)
            if rng.random() < 0.7:
                timed_out.step()
            delayed.append(timed_out.effect.fallback or timed_out.effect.command)
            Stepper(client, cache.set, key, value).finish()
            latest[key] = value
        elif choice < 0.2 and delayed:
            client.execute_command(*rng.choice(delayed))
        elif choice < 0.3:
            redis_node.expire_now(*(each for each in client.keys() if client.pttl(each) > 0))  # noqa: SIM118
            assert Stepper(client, cache.get, key).finish() == latest[key]
        elif choice < 0.35:
            if not can_stall or rng.random() < 0.2:
                workers.clear()  # they crash
            make_overdue(client)
        elif len(workers) < 3:
            workers.append(Stepper(client, cache.flush))
        else:
            rng.choice(workers).step()
            workers = [worker for worker in workers if worker.effect is not None]
        if value % 10 == 0:
            assert client.xlen(STREAM) + len(cache.failed_keys()) == cache.backlog()

    failure_rate = 0
    make_overdue(client)
    cache.flush()
    assert all(cache.retry(key) for key in cache.failed_keys())
    cache.flush()
    assert {key: load(key) for key in latest} == latest
    assert (cache.backlog(), client.xlen(STREAM), client.xpending(STREAM, "writers")["pending"]) == (0, 0, 0)
    assert sum(map(len, written.values())) > 20
    assert can_stall or all(writes == sorted(writes) for writes in written.values())


def test_a_stalled_worker_cannot_release_a_key_that_another_is_writing(client: redis.Redis) -> None:
    cache = make_cache(client, writer=lambda *_: None)
    cache.set("k", 1)
    stalled = Stepper(client, cache.flush).run_until_call()
    make_overdue(client)
    successor = Stepper(client, cache.flush).run_until_call()
    cache.set("k", 2)
    assert (stalled.finish(), cache.flush(), successor.finish()) == (1, 0, 2)


@pytest.mark.parametrize("seed", range(4))
def test_database_ends_with_the_newest_value_however_workers_stall(client: redis.Redis, seed: int) -> None:
    rng, database, latest = random.Random(seed), dict[str, int](), dict[str, int]()

    def write(key: str, value: int, version: int) -> None:
        database[key] = value
        if rng.random() < 0.1:
            raise TimeoutError  # after the commit

    cache = make_cache(client, writer=write, max_attempts=1000)
    for episode in range(12):
        workers: list[Stepper] = []
        for value in range(episode * 100, episode * 100 + 40):
            choice, key = rng.random(), rng.choice("ab")
            if choice < 0.15:
                cache.set(key, value)
                latest[key] = value
            elif choice < 0.35:
                make_overdue(client)
                workers.append(Stepper(client, cache.flush, 1))
                workers[-1].step()
            elif workers:
                rng.choice(workers[-2:]).step()
            workers = [worker for worker in workers if worker.effect is not None]
        for worker in reversed(workers):
            worker.finish()
        while cache.backlog():
            make_overdue(client)
            cache.flush()
        assert database == latest
    assert not client.keys("*kept*") + client.keys("*deliveries") + client.keys("*overwritten")


@pytest.mark.parametrize("is_report_lost", [False, True])
def test_newest_value_is_written_again_after_a_stalled_worker(
    client: redis.Redis, redis_node: LocalNode, is_report_lost: bool
) -> None:
    database: dict[str, str] = {}
    cache = make_cache(client, loader=database.get, writer=lambda key, value, _: database.update({key: value}))
    cache.set("k", "old")
    stalled = Stepper(client, cache.flush, 1).run_until_call()
    make_overdue(client)
    for value in "newer", "newest":
        cache.set("k", value)
        cache.flush()
    assert (database["k"], cache.backlog()) == ("newest", 0)
    stalled.step()
    redis_node.expire_now("write-behind:{test:0}:entry:k")
    assert cache.get("k") == "old"
    if is_report_lost:
        stalled.fail(UnavailableError("down"))
    stalled.finish()
    cache.flush()
    assert (database["k"], cache.get("k"), cache.backlog()) == ("newest", "newest", 0)


def test_a_load_that_began_before_a_set_is_not_cached(client: redis.Redis) -> None:
    cache = make_cache(client, writer=lambda *_: None)
    slow = Stepper(client, cache.get_or_load, "k", lambda: "old").run_until_call()
    cache.set("k", "new")
    cache.flush()
    assert (slow.finish(), cache.get("k")) == ("old", "new")


@pytest.mark.parametrize("remedy", ["retry", "discard", "set"])
def test_a_poison_value_is_set_aside(client: redis.Redis, remedy: str, caplog: pytest.LogCaptureFixture) -> None:
    database, rejected = {"k": "stored"}, ["poison"]

    def write(key: str, value: str, version: int) -> None:
        assert value not in rejected
        database[key] = value

    cache = make_cache(client, loader=database.get, writer=write, max_attempts=3)
    cache.set("k", "poison")
    cache.set("other", "fine")
    assert not cache.retry("k")
    assert not cache.discard("k")
    for _ in range(5):
        cache.flush()
        make_overdue(client)
    assert caplog.text.count("to write 'k' failed") == 3
    assert (cache.failed_keys(), cache.get("k"), database) == (["k"], "poison", {"k": "stored", "other": "fine"})

    rejected.clear()
    assert cache.set("k", "cured") if remedy == "set" else getattr(cache, remedy)("k")
    cache.flush()
    assert cache.get("k") == database["k"] == {"retry": "poison", "discard": "stored", "set": "cured"}[remedy]
    assert (cache.failed_keys(), cache.backlog()) == ([], 0)


def test_a_new_value_does_not_inherit_the_attempts_of_one_that_crashed_workers(client: redis.Redis) -> None:
    values: list[str] = []
    cache = make_cache(client, writer=lambda key, value, version: values.append(value), max_attempts=1)
    cache.set("k", "poison")
    Stepper(client, cache.flush).run_until_call()
    cache.set("k", "cured")
    make_overdue(client)
    cache.flush()
    assert (values, cache.backlog()) == (["cured"], 0)


def test_the_backlog_is_bounded(client: redis.Redis) -> None:
    cache = make_cache(client, writer=lambda *_: None, max_backlog=2)
    for key in "abab":
        cache.set(key, 1)
    with pytest.raises(BacklogFullError, match="Cannot queue 'c'"):
        cache.set("c", 1)
    assert (cache.get("c"), client.xlen(STREAM)) == (None, 2)
    assert cache.flush(max_keys=1) == 1
    assert cache.set("c", 1)


def test_versions_rise_when_the_clock_goes_back(client: redis.Redis) -> None:
    versions: list[int] = []
    cache = make_cache(client, writer=lambda key, value, version: versions.append(version))
    client.set("write-behind:{test:0}:last-version", 2**52)
    for value in range(2):
        cache.set("k", value)
        cache.flush()
    assert versions == [2**52 + 1, 2**52 + 2]


def test_a_request_that_is_too_late_to_be_ordered_is_rejected(client: redis.Redis) -> None:
    cache = make_cache(client, writer=lambda *_: None)
    cache.set("k", "first")
    late = Stepper(client, cache.set, "k", "old")
    late.step()
    client.zadd("write-behind:{test:0}:recent", dict.fromkeys(map(str, range(10_000)), 2**52))
    cache.set("k", "new")
    cache.flush()
    with pytest.raises(OverloadedError, match="overtaken"):
        late.finish()
    assert cache.get("k") == "new"


@pytest.mark.parametrize("partitions", [4, 32])
def test_another_number_of_partitions_is_rejected(client: redis.Redis, partitions: int) -> None:
    WriteBehindCache(client, "test", ttl=60, writer=print, timeout=PATIENT_S).set("k", 1)
    other = WriteBehindCache(client, "test", ttl=60, writer=print, partitions=partitions, timeout=PATIENT_S)
    for call in (other.flush, other.backlog, lambda: other.get("k"), lambda: other.set("k", 2)):
        with pytest.raises(ValueError, match="has 16"):
            call()


def test_backlog_is_read_from_the_primary(client: redis.Redis, redis_node: LocalNode) -> None:
    cache = WriteBehindCache(client, "test", ttl=60, writer=print, timeout=PATIENT_S)
    cache.set("k", 1)
    before = len(redis_node.commands_seen)
    assert (cache.backlog(), cache.failed_keys()) == (1, [])
    assert {name for name, *_ in redis_node.commands_seen[before:]} <= {"EVAL", "EVALSHA"}
