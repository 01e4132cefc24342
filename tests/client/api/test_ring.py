"""Client-side sharding: placement, and the same replies as from one server."""

import asyncio
import random
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
import redis
import trio
from pyredis_cluster import AsyncioRingClient, ClusterClient, RingClient, TrioRingClient, UnansweredError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.recipes import FixedWindow
from redis.cache import CacheConfig
from redis.exceptions import ClusterCrossSlotError

from tests.support.processes import Processes, ServerProcess, wait_until

SPLIT = ["MSET @s 1 @s 2", "MGET @s @s", "DEL @s @l", "EXISTS @s @z"]
COMMANDS = """
    INCR @s | RENAME @s @s | COPY @s @s REPLACE | MSETNX @s 1 @s 2 | MSETEX 2 @s 3 @s 4 EX 999 | BITOP OR @s @s @s
    RPUSH @l s | LMOVE @l @l LEFT RIGHT | BLPOP @l @l 0.001 | LMPOP 2 @l @l LEFT | SORT @l ALPHA STORE @l
    SORT @l ALPHA GET @* | ZINCRBY @z 1 m | ZUNIONSTORE @z 2 @z @z | ZUNION 2 @z @z | XADD @x 1-* f v
    XREAD COUNT 1 STREAMS @x @x 0 0 | EVAL return(redis.call('GET',KEYS[2])) 2 @s @s x | JSON.SET @j $ 1
    JSON.MSET @j $ 2 @j $ 3 | JSON.GET @j
""".strip().replace("\n", "|").split("|")  # fmt: skip
"""Each @ stands for a random hash tag."""


def owners(*servers: str) -> list[str]:
    slots = RingClient(f"redis://{server}" for server in servers).operations.router.slots
    return [shard.primary[0] for shard in slots.shards if shard is not None]


def urls(servers: list[ServerProcess]) -> list[str]:
    return [f"redis://127.0.0.1:{server.port}?name={index}" for index, server in enumerate(servers)]


@pytest.fixture
def servers(processes: Processes) -> list[ServerProcess]:
    return [processes.node(save="") for _ in range(3)]


@pytest.fixture
def ring(servers: list[ServerProcess]) -> Iterator[RingClient]:
    with RingClient(urls(servers), attempts_max=2) as client:
        yield client


def test_placement_never_changes() -> None:
    ring = RingClient(["redis://1?name=a", "redis://2?name=b&weight=2"])
    assert "".join(ring.get_node_from_key(key).host for key in range(40)) == "1221111222222222221221222122122111222122"


def test_new_server_takes_its_share_and_nothing_else_moves() -> None:
    before, after = owners("a", "b", "c?weight=2"), owners("c?weight=2", "d", "b:6379", "a")
    assert {new for old, new in zip(before, after, strict=True) if new != old} == {"d"}
    shares = {name: count / SLOT_COUNT for name, count in Counter(after).items()}
    assert shares == pytest.approx({"a": 0.2, "b": 0.2, "c": 0.4, "d": 0.2}, abs=0.015)


@pytest.mark.parametrize(
    ("listed", "message"),
    [
        ("", "at least one"),
        ("a a:6379?name=b", "same address"),
        ("a?name=x b?name=x", "same name"),
        ("a/1 b/2", "may differ only"),
        (":secret@a b", "may differ only"),
        ("a?weight=nan", "positive"),
        ("a b?weight=1e-12", "too low"),
        ("a?read_from=replica", "no replicas"),
    ],
)
def test_invalid_list_is_rejected(listed: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        owners(*listed.split())


def outcome(client: ClusterClient, args: list[str], mode: str) -> Any:
    try:
        if mode == "single":
            return client.execute_command(*args)
        return client.pipeline(transaction=mode == "multi").execute_command(*args).execute()
    except redis.ResponseError as error:
        return type(error)


def test_command_is_rejected_or_behaves_as_on_one_server(
    processes: Processes, servers: list[ServerProcess], ring: RingClient
) -> None:
    rng = random.Random(1)
    with ClusterClient(port=processes.node(save="").port) as oracle:
        for _ in range(1500):
            template, mode = rng.choice(COMMANDS + SPLIT), rng.choice(["single", "pipeline", "multi"])
            tags = rng.choices(rng.sample("abcdefghij", 2), k=template.count("@"))
            args = (template.replace("@", "{%s}") % tuple(tags)).split()
            is_allowed = len({*tags}) == 1 or (template in SPLIT and mode != "multi")
            expected = outcome(oracle, args, mode) if is_allowed else ClusterCrossSlotError
            assert outcome(ring, args, mode) == expected, (args, mode)
        assert sorted(ring.scan_iter()) == sorted(oracle.keys())
    assert all(server.call("DBSIZE") for server in servers)
    assert outcome(ring, ["SORT", "list", "BY", "weight_*"], "single") is ClusterCrossSlotError


def test_command_whose_keys_cannot_be_found_is_not_sent(ring: RingClient) -> None:
    ring.execute_command("ACL SETUSER", "default", "-command")
    for command in ("JSON.SET key $ 1", "ZUNIONSTORE a 1 b"):
        assert outcome(ring, command.split(), "single") is redis.exceptions.NoPermissionError


def test_keys_of_a_dead_server_raise_until_it_is_back(servers: list[ServerProcess], ring: RingClient) -> None:
    servers[0].kill()
    lost = [key for key in range(20) if ring.get_node_from_key(key).port == servers[0].port]
    for key in lost:
        with pytest.raises(UnansweredError):
            ring.incr(key)
    assert {ring.incr(key) for key in range(20) if key not in lost} == {1}
    servers[0].start()
    assert {ring.incr(key) for key in lost} == {1}
    assert servers[0].call("DBSIZE") == len(lost)


def test_subscriber_gets_the_messages_of_every_channel(ring: RingClient) -> None:
    names = [f"news:{index}" for index in range(10)]
    for name in names:
        with ring.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.ssubscribe(name)
            subscriber.subscribe(name)
            subscriber.psubscribe(f"{name}*")
            assert (ring.publish(name, "hello"), ring.spublish(name, "hello")) == (2, 1)
            assert ring.pubsub_numsub(name) == ring.pubsub_shardnumsub(name) == [(name.encode(), 1)]
            assert ring.pubsub_channels(name) == ring.pubsub_shardchannels(name) == [name.encode()]
            assert ring.pubsub_numpat()


def test_command_on_all_keys_reaches_all_servers_or_is_rejected(ring: RingClient) -> None:
    ring.mset(dict.fromkeys(range(20), 1))
    for command in ("DBSIZE", "KEYS *", "FLUSHDB", "SWAPDB 0 1"):
        with pytest.raises(redis.RedisClusterException, match="needs all servers"):
            outcome(ring, command.split(), "multi")
    for expected in (0, 20):
        ring.execute_command("SWAPDB", 0, 1)
        assert ring.dbsize() == expected


def test_client_cache_and_recipes_work(servers: list[ServerProcess], ring: RingClient) -> None:
    limiter = FixedWindow(ring, limit=1, period=3600)
    assert [bool(limiter.hit(user)) for user in "abcdabcd"] == [True] * 4 + [False] * 4
    with RingClient(urls(servers), cache_config=CacheConfig()) as reader:
        assert not any(map(reader.get, range(10)))
        ring.mset(dict.fromkeys(range(10), 1))
        wait_until(lambda: all(map(reader.get, range(10))), "the cache is invalidated")


def test_async_clients_place_keys_in_the_same_way(servers: list[ServerProcess], ring: RingClient) -> None:
    async def increment(kind: Any) -> None:
        async with kind(reversed(urls(servers))) as client:
            for key in range(10):
                await client.incr(key)

    asyncio.run(increment(AsyncioRingClient))
    trio.run(increment, TrioRingClient)
    assert ring.mget(range(10)) == [b"2"] * 10


def test_query_is_rejected_unless_it_names_its_servers(servers: list[ServerProcess], ring: RingClient) -> None:
    async def search(kind: Any) -> None:
        async with kind(urls(servers)) as client:
            await client.ft("idx").search("*")

    assert len(ring.info(target_nodes="all")) == len(servers)
    for query in (
        lambda: ring.ft("idx").search("*"),
        lambda: ring.ts().mrange("-", "+", ["a=b"]),
        lambda: ring.ts().pipeline().mget(["a=b"]).execute(),
        ring.register_script("return redis.call('DBSIZE')"),
        lambda: asyncio.run(search(AsyncioRingClient)),
        lambda: trio.run(search, TrioRingClient),
    ):
        with pytest.raises(redis.RedisClusterException, match="has no key"):
            query()
