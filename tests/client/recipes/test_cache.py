"""`Cache` loads a missing value once, and never serves one that a finished write has replaced."""

import asyncio
import random
from contextlib import suppress
from typing import Any

import msgpack
import pytest
import redis
import trio
from pyredis_cluster.recipes import Cache, UnavailableError
from pyredis_cluster.testing import LocalCluster, LocalNode

from .support import PATIENT_S, Stepper, run_with_client

HOUR_S = 3600


def make_cache(client: Any, **options: Any) -> Cache[Any]:
    return Cache(client, "test", **{"ttl": 100 * HOUR_S, "lease": HOUR_S, "timeout": PATIENT_S, **options})


def fail(*_: object) -> None:
    raise LookupError


@pytest.mark.parametrize("seed", range(4))
def test_no_interleaving_serves_a_replaced_value(client: redis.Redis, redis_node: LocalNode, seed: int) -> None:
    rng = random.Random(seed)
    history = [0]
    """The values that the database has held. The last is current."""
    last_completed = 0
    """The position in `history` of the latest value whose write has returned."""

    def load(key: str) -> int:
        return fail() if rng.random() < 0.1 else history[-1]

    def write(key: str, value: int) -> None:
        history.append(value)
        if rng.random() < 0.1:
            fail()  # after the database has changed

    cache = make_cache(client, loader=load, writer=write)
    readers: dict[Stepper, int] = {}
    writers: dict[Stepper, int] = {}
    reads = 0
    for value in range(1, 1500):
        choice = rng.random()
        if choice < 0.2 and len(readers) < 3:
            readers[Stepper(client, cache.get, "k")] = last_completed
        elif 0.2 <= choice < 0.27 and len(writers) < 2:
            writers[Stepper(client, cache.set, "k", value)] = value
        elif 0.27 <= choice < 0.3:
            history.append(value)
            writers[Stepper(client, cache.invalidate, "k")] = value
        elif 0.3 <= choice < 0.32:
            redis_node.elapse(HOUR_S)  # ends a lease
        elif running := [*readers, *writers]:
            call = rng.choice(running)
            with suppress(LookupError):
                call.step()
            if call.effect is None and call in writers:
                last_completed = max(last_completed, history.index(writers.pop(call)))
            elif call.effect is None:
                oldest = readers.pop(call)
                assert call.result is None or call.result in history[oldest:]
                reads += call.result is not None
    assert reads > 50


@pytest.mark.parametrize("value", [None, False, "", "?", {"a": [1.5, "é"]}])
def test_a_value_is_loaded_once_per_ttl(client: redis.Redis, redis_node: LocalNode, value: object) -> None:
    cache = make_cache(client, ttl=HOUR_S)
    assert cache.get_or_load("k", lambda: value) == value
    assert cache.get_or_load("k", fail) == cache.get("k", default="missing") == value
    redis_node.elapse(HOUR_S)
    assert cache.get("k", default="missing") == "missing"


def test_a_miss_returns_what_a_hit_will(client: redis.Redis) -> None:
    assert make_cache(client).get_or_load("k", lambda: {1: (2, 3)}) == {"1": [2, 3]}


def test_set_caches_what_it_wrote(client: redis.Redis) -> None:
    database: dict[str, int] = {}
    cache = make_cache(client, loader=fail, writer=database.__setitem__)
    assert cache.set("k", 1)
    assert (cache.get("k"), database) == (1, {"k": 1})


def test_jitter_spreads_ttls_below_the_maximum(client: redis.Redis) -> None:
    cache = make_cache(client, ttl=100 * HOUR_S, jitter=0.5)
    for key in range(100):
        cache.set(str(key), 0)
    hours = sorted(client.ttl(key) / HOUR_S for key in client.keys("*"))
    assert 49 < hours[0] < 70 < 80 < hours[-1] <= 100


@pytest.mark.parametrize(
    ("loader", "error"),
    [(fail, LookupError), (object, TypeError), (lambda: {1: 2}, ValueError), (lambda: asyncio.sleep(0), TypeError)],
    ids=["raises", "cannot be serialized", "cannot be deserialized", "is async"],
)
def test_a_failed_load_leaves_nothing_behind(client: redis.Redis, loader: Any, error: type[Exception]) -> None:
    with pytest.raises(error):
        make_cache(client, serializer=msgpack).get_or_load("k", loader)
    assert client.keys() == []


def test_a_loaders_own_outage_is_not_the_caches(client: redis.Redis) -> None:
    errors = [UnavailableError("from a nested cache")]

    def load() -> None:
        raise errors.pop()

    with pytest.raises(UnavailableError, match="nested"):
        make_cache(client, on_outage="open").get_or_load("k", load)


def test_a_crashed_loader_is_replaced_when_its_lease_ends(client: redis.Redis, redis_node: LocalNode) -> None:
    cache = make_cache(client)
    Stepper(client, cache.get_or_load, "k", fail).run_until_call()
    waiter = Stepper(client, cache.get_or_load, "k", lambda: "second")
    for _ in range(10):
        waiter.step()
    assert (waiter.result, cache.get("k")) == (None, None)
    redis_node.elapse(HOUR_S)
    assert waiter.finish() == cache.get("k") == "second"


def test_waiting_for_another_loader_is_bounded(client: redis.Redis) -> None:
    Stepper(client, make_cache(client).get_or_load, "k", fail).run_until_call()
    with pytest.raises(UnavailableError, match=r"did not load 'k' within 0\.02 s"):
        make_cache(client, lease=0.01).get_or_load("k", fail)
    assert make_cache(client, lease=0.01, on_outage="open").get_or_load("k", lambda: 1) == 1


@pytest.mark.parametrize("kind", ["bundled-asyncio", "bundled-trio", "redis-py-cluster-asyncio"])
def test_a_cancelled_loader_releases_its_lease(redis_cluster: LocalCluster, kind: str) -> None:
    async def scenario(client: Any) -> None:
        cache = make_cache(client)
        if kind.endswith("trio"):
            with trio.CancelScope() as scope:
                await cache.get_or_load("k", lambda: scope.cancel() or trio.sleep_forever())
            assert scope.cancelled_caught
        else:
            task = asyncio.create_task(cache.get_or_load("k", lambda: task.cancel() and asyncio.Event().wait()))
            await asyncio.wait([task])
            assert task.cancelled()
        assert await make_cache(client, lease=PATIENT_S / 2).get_or_load("k", lambda: "second") == "second"

    run_with_client(kind, redis_cluster.url, scenario)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ttl": 0}, "Invalid ttl 0"),
        ({"jitter": 1}, "Invalid jitter 1"),
        ({"serializer": "json"}, "expected a module"),
        ({"loader": {}}, "expected a function"),
    ],
)
def test_bad_options_are_rejected(options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        make_cache(redis.Redis(), **options)


def test_keys_must_be_strings(client: redis.Redis) -> None:
    with pytest.raises(TypeError, match="Invalid key type 'int'"):
        make_cache(client).get(7)
