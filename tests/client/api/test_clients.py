"""The clients against a real cluster. Each test runs with threads, Trio and asyncio."""

import asyncio
import inspect
from contextlib import suppress
from typing import Any

import pytest
import trio
from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient, UnansweredError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip.model.slots import key_slot
from redis import exceptions
from redis.cache import CacheConfig

from tests.support.clients import Awaited, Driver
from tests.support.processes import wait_until


@pytest.mark.parametrize("protocol", [2, 3])
async def test_results_match_redis_py(driver: Driver, protocol: int) -> None:
    client = driver.client(protocol=protocol, decode_responses=True)
    assert await client.set("k", "v") is True
    assert await client.set("k", "w", nx=True) is None
    assert await client.set("k", "w", get=True, ex=100) == "v"
    assert await client.hset("h", mapping={"a": 1}) == 1
    assert await client.hgetall("h") == {"a": "1"}
    assert await client.zadd("z", {"a": 1, "b": 2}) == 2
    assert await client.zscore("z", "a") == 1.0
    assert await client.sadd("s", "x") == 1
    assert set(await client.smembers("s")) == {"x"}
    assert await client.rpush("l", 1, 2) == 2
    assert list(await client.blpop(["l"], timeout=1)) == ["l", "1"]
    assert await client.blpop(["nothing"], timeout=0.01) is None
    assert (await client.info("server"))["redis_mode"] == "cluster"
    assert isinstance(await client.dump("k"), bytes)
    assert await client.mget([]) == []
    assert sorted(await driver.keys(client)) == ["h", "k", "l", "s", "z"]
    cursors, keys = await client.scan()
    assert sorted(keys) == ["h", "k", "l", "s", "z"]
    assert set(cursors.values()) == {0}


async def test_each_target_node_gets_the_command(driver: Driver) -> None:
    client = driver.client()
    await client.connect()
    node, other = client.wrapped.get_primaries()[:2]
    assert await client.ping(target_nodes=node) is True
    assert set(await client.info("server", target_nodes=[node, other])) == {node.name, other.name}
    assert await client.ping(target_nodes=client.wrapped.ALL_NODES) is True
    assert len(client.wrapped.get_nodes()) == 6
    assert client.wrapped.get_node(node_name=node.name) == node
    assert client.wrapped.get_node_from_key("k", replica=True) in client.wrapped.get_replicas()


async def test_keys_in_many_slots_are_scattered_and_gathered(driver: Driver) -> None:
    client = driver.client()
    keys = [f"key:{number}" for number in range(300)]
    assert await client.mset({key: key for key in keys}) is True
    assert await client.mget(*keys, "absent") == [key.encode() for key in keys] + [None]
    assert await client.exists(*keys, "absent", keys[0]) == 301
    assert await client.touch(*keys) == 300
    assert await client.dbsize() == 300
    assert sorted(await client.keys("key:*")) == sorted(key.encode() for key in keys)
    assert sorted(await driver.keys(client, count=7)) == sorted(key.encode() for key in keys)
    assert len(await driver.keys(client, match="key:1*")) == 111
    assert await client.delete(*keys[:100]) == 100
    assert await client.unlink(*keys) == 200
    assert await client.randomkey() is None


async def test_a_pipeline_keeps_order_over_all_nodes(driver: Driver) -> None:
    client = driver.client()
    queue, awaited = driver.pipeline(client)
    for number in range(500):
        queue.set(f"k{number}", number).get(f"k{number}")
    assert await awaited.execute() == [item for number in range(500) for item in (True, b"%d" % number)]
    assert len(queue) == 0


async def test_a_pipeline_larger_than_all_socket_buffers_does_not_lock_up(driver: Driver) -> None:
    client = driver.client(socket_timeout=20)
    value = b"x" * 1_000_000
    queue, awaited = driver.pipeline(client)
    for number in range(30):
        queue.set(f"k{number}", value)
    for number in range(30):
        queue.get(f"k{number}")
    assert await awaited.execute() == [True] * 30 + [value] * 30


async def test_pipeline_errors_are_raised_or_left_in_place(driver: Driver) -> None:
    client = driver.client()
    queue, awaited = driver.pipeline(client)
    queue.set("k", 1).lpush("k", 1).execute_command("NOSUCH").get("k")
    results = await awaited.execute(raise_on_error=False)
    assert results[0] is True
    assert isinstance(results[1], exceptions.ResponseError)
    assert isinstance(results[2], exceptions.ResponseError)
    assert results[3] == b"1"
    queue.set("k", 1).lpush("k", 1)
    with pytest.raises(exceptions.ResponseError, match=r"Command # 2 \(LPUSH k 1\) of pipeline caused error"):
        await awaited.execute()


async def test_transaction_is_atomic(driver: Driver) -> None:
    client = driver.client()
    queue, awaited = driver.pipeline(client, transaction=True)
    queue.set("{t}a", 1).hset("{t}h", "f", 1).hgetall("{t}h").lpush("{t}a", 1)
    results = await awaited.execute(raise_on_error=False)
    assert results[:3] == [True, 1, {b"f": b"1"}]
    assert isinstance(results[3], exceptions.ResponseError)


async def test_a_transaction_with_a_bad_command_applies_nothing(driver: Driver) -> None:
    client = driver.client()
    queue, awaited = driver.pipeline(client, transaction=True)
    queue.set("{t}a", 1).execute_command("GET")
    with pytest.raises(exceptions.ResponseError, match="wrong number of arguments"):
        await awaited.execute()
    assert await client.get("{t}a") is None


async def test_keys_of_a_transaction_are_in_one_slot(driver: Driver) -> None:
    client = driver.client()
    await client.connect()
    queue, _ = driver.pipeline(client, transaction=True)
    with pytest.raises(exceptions.ResponseError, match="hash to the same slot"):
        queue.set("a", 1).set("b", 1)


async def test_watch_notices_a_change(driver: Driver) -> None:
    client = driver.client()
    queue, awaited = driver.pipeline(client, transaction=True)
    await client.set("k", 1)
    await awaited.watch("k")
    assert await awaited.get("k") == b"1"
    queue.multi()
    queue.incr("k")
    assert await awaited.execute() == [2]
    await awaited.watch("k")
    await client.set("k", 10)
    queue.multi()
    queue.incr("k")
    with pytest.raises(exceptions.WatchError):
        await awaited.execute()
    assert await client.get("k") == b"10"
    await awaited.watch("k")
    assert await awaited.unwatch() is True
    queue.incr("k")
    assert await awaited.execute() == [11]


async def test_transaction_is_retried_when_a_watched_key_changes(driver: Driver) -> None:
    client, other = driver.client(), ClusterClient(startup_nodes=driver.cluster.addresses)
    attempts = []

    def double(pipe: Any) -> None:
        if not attempts:
            other.set("k", 5)
        attempts.append(other.get("k"))
        pipe.multi()
        pipe.set("k", int(attempts[-1]) * 2)

    await client.set("k", 1)
    assert await client.transaction(double, "k") == [True]
    assert await client.get("k") == b"10"
    assert attempts == [b"5", b"5"]
    other.close()


async def test_lock_is_exclusive(driver: Driver) -> None:
    client = driver.client()
    lock, other = (Awaited(client.wrapped.lock("l", timeout=10), driver.call) for _ in range(2))
    held = await driver.call(_acquire_and_try, lock.wrapped, other.wrapped) if driver.kind == "blocking" else [
        await lock.acquire(), await other.acquire(blocking_timeout=0.2)
    ]  # fmt: skip
    assert held == [True, False]


def _acquire_and_try(lock: Any, other: Any) -> list[bool]:
    return [lock.acquire(), other.acquire(blocking_timeout=0.2)]


@pytest.mark.parametrize("policy", ["replica", "any"])
async def test_reads_are_served_by_replicas(driver: Driver, policy: str) -> None:
    cluster = driver.cluster
    writer, reader = driver.client(), driver.client(read_from=policy)

    def reads_of_replicas() -> int:
        total = 0
        for port in cluster.ports[3:]:
            with Connection("127.0.0.1", port) as node:
                stats = node.call("INFO", "commandstats").decode()
            total += sum(int(line.split("calls=")[1].split(",")[0]) for line in stats.splitlines()
                         if line.startswith("cmdstat_get:"))  # fmt: skip
        return total

    keys = [f"k{number}" for number in range(60)]
    for key in keys:
        await writer.set(key, "v")
    before = await trio.to_thread.run_sync(reads_of_replicas)
    for key in keys:
        with trio.fail_after(60):
            while await reader.get(key) != b"v":
                await trio.sleep(0.01)
    served = await trio.to_thread.run_sync(reads_of_replicas) - before
    assert served >= (60 if policy == "replica" else 10)
    assert await reader.set("k1", "w") is True


async def test_migrating_slot_is_read_and_written_on_both_nodes(driver: Driver) -> None:
    cluster, client = driver.cluster, driver.client()
    keys = [f"{{moving}}{number}" for number in range(6)]
    await client.mset(dict.fromkeys(keys[:4], "v"))
    slot = key_slot(b"moving")
    nodes = {port: Connection("127.0.0.1", port) for port in cluster.ports[:3]}
    try:
        source = next(port for port, node in nodes.items() if node.call("CLUSTER", "COUNTKEYSINSLOT", slot))
        target = next(port for port in nodes if port != source)
        ids = {port: node.call("CLUSTER", "MYID") for port, node in nodes.items()}
        nodes[target].call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[source])
        nodes[source].call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[target])
        nodes[source].call("MIGRATE", "127.0.0.1", target, "", 0, 5000, "KEYS", *keys[:2])
        # Half of the keys have moved. ASK leads to them, and new keys are created on the target.
        for key in keys[:4]:
            assert await client.get(key) == b"v"
        assert await client.set(keys[4], "v") is True
        queue, awaited = driver.pipeline(client)
        for key in keys[:5]:
            queue.get(key)
        assert await awaited.execute() == [b"v"] * 5
        queue, awaited = driver.pipeline(client, transaction=True)
        queue.get(keys[0]).set(keys[0], "w")
        assert await awaited.execute() == [b"v", True]
        # A command with keys on both nodes gets TRYAGAIN until the migration ends.
        async with trio.open_nursery() as nursery:
            found: list[Any] = []

            async def read_all() -> None:
                found.extend(await client.mget(*keys[:5]))

            nursery.start_soon(read_all)
            await trio.sleep(0.05)
            assert found == []
            nodes[source].call("MIGRATE", "127.0.0.1", target, "", 0, 5000, "KEYS", *keys[2:4])
            for port in (target, source, *nodes):
                nodes[port].call("CLUSTER", "SETSLOT", slot, "NODE", ids[target])
        assert found == [b"w", b"v", b"v", b"v", b"v"]
        assert await client.get(keys[2]) == b"v"
        assert client_slots(driver)[slot].primary[1] == target
        # Move the slot back for the other tests.
        await client.delete(*keys)
        await trio.to_thread.run_sync(wait_for_one_epoch, nodes)
        # Redis takes a new epoch only for an importing slot. Without one, a late message could undo the move.
        nodes[source].call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[target])
        for port in (source, *nodes):
            nodes[port].call("CLUSTER", "SETSLOT", slot, "NODE", ids[source])
        await trio.to_thread.run_sync(wait_for_one_epoch, nodes)
        assert await client.set(keys[0], "x") is True
    finally:
        for node in nodes.values():
            node.close()


def wait_for_one_epoch(nodes: dict[int, Connection]) -> None:
    """Wait for the epochs to agree. A node that claims a slot too early reuses an epoch and can lose the slot."""

    def epochs() -> set[bytes]:
        infos = [node.call("CLUSTER", "INFO") for node in nodes.values()]
        return {line for info in infos for line in info.split(b"\r\n") if line.startswith(b"cluster_current_epoch")}

    wait_until(lambda: len(epochs()) == 1, "all have heard of the last epoch")


def client_slots(driver: Driver) -> Any:
    return driver.opened[-1].operations.router.slots.shards


async def test_unreachable_seed_is_skipped(driver: Driver) -> None:
    seeds = ["127.0.0.1:1", f"127.0.0.1:{driver.cluster.ports[5]}"]
    client = driver.client(startup_nodes=seeds)
    assert await client.ping() is True


async def test_unreachable_cluster_fails_immediately(driver: Driver) -> None:
    client = driver.client(startup_nodes=["127.0.0.1:1"])
    with trio.fail_after(60), pytest.raises(exceptions.ConnectionError):
        await client.connect()


async def test_a_wrong_password_is_an_authentication_error(driver: Driver) -> None:
    client = driver.client(username="nobody", password="wrong")
    with pytest.raises(exceptions.AuthenticationError):
        await client.get("k")


async def test_frozen_node_raises_a_timeout_with_maybe_applied(driver: Driver) -> None:
    client = driver.client(socket_timeout=0.1)
    await client.connect()
    address = driver.opened[-1].get_primaries()[0]
    with pytest.raises(exceptions.TimeoutError) as caught:
        await client.execute_command("DEBUG SLEEP", "0.4", target_nodes=address)
    assert isinstance(caught.value, UnansweredError)
    assert caught.value.maybe_applied
    assert await driver.client().ping(target_nodes=address) is True


async def test_exhausted_pool_waits_and_then_fails(driver: Driver) -> None:
    client = driver.client(max_connections=1, pool_wait_ms=100)
    await client.connect()
    failures: list[BaseException] = []

    async def pop() -> None:
        try:
            await client.blpop(["empty"], timeout=0.5)
        except exceptions.MaxConnectionsError as error:
            failures.append(error)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(pop)
        nursery.start_soon(pop)
    assert len(failures) == 1
    assert await client.set("empty", "no longer") is True


async def test_client_can_be_shared_concurrently(driver: Driver) -> None:
    client = driver.client(max_connections=4)

    async def work(number: int) -> None:
        for step in range(20):
            assert await client.mset({f"{number}:{step}": step, f"{step}:{number}": step}) is True
            assert await client.mget(f"{number}:{step}", f"{step}:{number}") == [b"%d" % step] * 2

    async with trio.open_nursery() as nursery:
        for number in range(100, 116):
            nursery.start_soon(work, number)
    pools = driver.opened[-1]._pools._pools.get().values()
    assert all(len(pool._idle) <= 4 for pool in pools)


async def test_a_connection_that_the_node_closed_is_not_used_again(driver: Driver) -> None:
    client = driver.client()
    for number in range(30):
        await client.set(f"k{number}", 0)
    for port in driver.cluster.ports:
        with Connection("127.0.0.1", port) as node:
            node.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
    for number in range(30):
        assert await client.incr(f"k{number}") == 1


async def test_invalid_argument_type_is_rejected_before_sending(driver: Driver) -> None:
    client = driver.client()
    with pytest.raises(exceptions.DataError):
        await client.set("k", None)


def test_all_clients_have_the_same_public_methods() -> None:
    def public(kind: type) -> set[str]:
        return {name for name, _ in inspect.getmembers(kind) if not name.startswith("_")} - {"close", "aclose"}

    assert public(ClusterClient) >= public(TrioClusterClient) == public(AsyncioClusterClient)


async def test_cancelled_trio_request_does_not_affect_the_next(cluster: Any) -> None:
    async with TrioClusterClient(startup_nodes=cluster.addresses) as client:
        with trio.move_on_after(0.05):
            await client.blpop(["nothing"], timeout=5)
        assert await client.set("nothing", "x") is True
        assert await client.get("nothing") == b"x"


def test_cancelled_asyncio_request_does_not_affect_the_next(cluster: Any) -> None:
    async def work() -> None:
        async with AsyncioClusterClient(startup_nodes=cluster.addresses) as client:
            for _ in range(3):
                with suppress(TimeoutError):
                    async with asyncio.timeout(0.05):
                        await asyncio.gather(*(client.blpop([key], timeout=5) for key in ("void", "gap")))
            assert await client.set("void", "x") is True
            assert await client.get("void") == b"x"

    asyncio.run(work(), debug=True)


@pytest.mark.parametrize("protocol", [2, 3])
async def test_a_cache_answers_until_the_key_changes(driver: Driver, protocol: int) -> None:
    config = CacheConfig(max_size=3)
    client = driver.client(protocol=protocol, cache_config=config)
    other = driver.client()
    cache = client.wrapped.get_cache()
    await client.set("k", "1")
    assert [await client.get("k") for _ in range(5)] == [b"1"] * 5
    assert (cache.hits, cache.misses) == (4, 1)
    await client.set("k", "2")
    assert await client.get("k") == b"2"
    await other.rpush("l", "a")
    (await client.lrange("l", 0, -1)).append(b"mine")
    assert await client.lrange("l", 0, -1) == [b"a"]
    hits = cache.hits
    await other.set("k", "3")
    with trio.fail_after(60):
        while await client.get("k") != b"3":
            await trio.sleep(0.001)
    pipe, awaited = driver.pipeline(client)
    pipe.set("k", "4")
    await awaited.execute()
    assert await client.get("k") == b"4"
    for number in range(5):
        await client.get(f"k{number}")
    assert cache.size == 3
    assert cache.hits >= hits
    await other.flushall()
    with trio.fail_after(60):
        while await client.get("k4") is not None or cache.size > 3:
            await trio.sleep(0.001)


async def test_cached_reply_is_dropped_with_the_connection_that_read_it(driver: Driver) -> None:
    config = CacheConfig()
    client, other = driver.client(cache_config=config), driver.client()
    await other.set("k", "old")
    assert await client.get("k") == b"old"
    await other.execute_command("CLIENT", "KILL", "TYPE", "normal", target_nodes="primaries")
    await other.set("k", "new")
    assert await client.get("k") == b"new"
