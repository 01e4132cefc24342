"""The faults of `pyredis_cluster.testing`, as a redis-py client sees them."""

import asyncio
import socket
import threading
import time
from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest
import redis
import trio
from pyredis_cluster.errors import NodeRefused, OperatorError
from pyredis_cluster.testing import LocalCluster, LocalNode
from redis.backoff import NoBackoff
from redis.cluster import LoadBalancingStrategy
from redis.exceptions import (
    AskError,
    ClusterDownError,
    OutOfMemoryError,
    ResponseError,
    TryAgainError,
)
from redis.exceptions import TimeoutError as RedisTimeoutError
from redis.retry import Retry

from tests.support.processes import free_port, wait_until

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalCluster]:
    with LocalCluster() as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: LocalCluster) -> LocalCluster:
    shared.reset()
    return shared


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[redis.RedisCluster]:
    with redis.RedisCluster.from_url(cluster.url, decode_responses=True) as made:
        yield made


def test_a_killed_primary_is_replaced_and_comes_back_as_a_replica(
    cluster: LocalCluster, client: redis.RedisCluster
) -> None:
    client.set("cart:7", "apple")
    old = cluster.primary_for("cart:7")
    old.kill()
    assert not old.alive
    assert client.get("cart:7") == "apple"
    cluster.wait_until_ok()
    new = cluster.primary_for("cart:7")
    assert new is not old
    old.restart()
    cluster.wait_until_ok()
    assert cluster.replicas_of(new) == [old]


def test_a_frozen_primary_is_replaced(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    client.set("cart:7", "apple")
    old = cluster.primary_for("cart:7")
    old.freeze()
    cluster.wait_until_ok()
    assert cluster.primary_for("cart:7") is not old
    assert cluster.primary_for("cart:7").url in cluster.url or cluster.url != old.url
    old.thaw()
    cluster.wait_until_ok()
    assert cluster.replicas_of(cluster.primary_for("cart:7")) == [old]


def test_manual_failover_loses_nothing(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    old = cluster.primary_for("cart:7")
    client.set("cart:7", "apple")
    new = cluster.failover("cart:7")
    assert cluster.primary_for("cart:7") is new is not old
    assert client.get("cart:7") == "apple"


def test_partition_promotes_the_majority_side_and_the_minority_rejects_writes(cluster: LocalCluster) -> None:
    lonely = cluster.primary_for("cart:7")
    cluster.partition([lonely])
    with redis.Redis.from_url(lonely.url) as client:

        def refuses() -> bool:
            try:
                client.set("cart:7", "lost")
            except ClusterDownError:
                return True
            return False

        wait_until(refuses, "a primary without a majority takes no writes")
    heir = next(node for node in cluster.nodes if node.call("ROLE")[2:3] == [lonely.port])
    wait_until(lambda: heir.call("ROLE")[0] == b"master", "its replica has taken over")
    cluster.heal()
    cluster.wait_until_ok()
    assert cluster.primary_for("cart:7") is heir
    assert cluster.replicas_of(heir) == [lonely]


def test_moving_slot_causes_ask_and_tryagain(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    client.mset({"{cart:7}": "apple", "{cart:7}:note": "ripe"})
    old = cluster.primary_for("{cart:7}")
    new = next(node for node in cluster.nodes[:3] if node is not old)
    with redis.Redis.from_url(old.url) as plain, cluster.moving_slot("{cart:7}", new):
        with pytest.raises(AskError):
            plain.get("{cart:7}")
        with pytest.raises(TryAgainError):
            plain.mget("{cart:7}", "{cart:7}:note")
        assert client.get("{cart:7}") == "apple"
        assert client.get("{cart:7}:note") == "ripe"
    cluster.wait_until_ok()
    assert cluster.primary_for("{cart:7}") is new
    assert client.mget("{cart:7}", "{cart:7}:note") == ["apple", "ripe"]


def test_move_slot_changes_the_owner(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    client.set("cart:7", "apple")
    new = next(node for node in cluster.nodes[:3] if node is not cluster.primary_for("cart:7"))
    cluster.move_slot("cart:7", new)
    assert cluster.primary_for("cart:7") is new
    assert client.get("cart:7") == "apple"
    with pytest.raises(OperatorError, match="already"):
        cluster.move_slot("cart:7", new)


def test_commands_seen_is_ordered_and_omits_housekeeping(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    for number in range(5):
        client.set(f"cart:{number}", number)
    cluster.nodes[0].call("PING")
    assert cluster.commands_seen == [["SET", f"cart:{number}", str(number)] for number in range(5)]
    cluster.reset()
    assert cluster.commands_seen == []


@pytest.mark.parametrize("uses_gateway", [False, True])
def test_commands_seen_shows_a_transaction_as_it_was_sent(cluster: LocalCluster, uses_gateway: bool) -> None:
    with redis.Redis.from_url(cluster.gateway_url if uses_gateway else cluster.primary_for("a").url) as client:
        client.pipeline(transaction=True).set("a", 2).set("a", 1).get("a").execute()
    assert cluster.commands_seen == [["MULTI"], ["SET", "a", "2"], ["SET", "a", "1"], ["GET", "a"], ["EXEC"]]


def test_each_node_records_its_own_commands(cluster: LocalCluster) -> None:
    replicas = LoadBalancingStrategy.RANDOM_REPLICA
    with redis.RedisCluster.from_url(cluster.url, load_balancing_strategy=replicas) as client:
        client.set("cart:7", "apple")
        client.get("cart:7")
    primary = cluster.primary_for("cart:7")
    (replica,) = cluster.replicas_of(primary)
    assert primary.commands_seen == [["SET", "cart:7", "apple"]]
    assert replica.commands_seen == [["GET", "cart:7"]]


def test_fail_next_fails_only_the_next_call(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    cluster.primary_for("hits").fail_next("INCRBY", "OOM no room", count=2)
    for _ in range(2):
        with pytest.raises(OutOfMemoryError, match="no room"):
            client.incr("hits")
    assert client.incr("hits") == 1
    with pytest.raises(ValueError, match="unknown command"):
        cluster.nodes[0].fail_next("NONSENSE", "ERR")


def test_only_a_fail_next_that_failed_no_call_is_reported(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    node = cluster.primary_for("hits")
    node.fail_next("INCRBY", "OOM no room", count=100)
    node.fail_next("get", "never")
    with pytest.raises(OutOfMemoryError):
        client.incr("hits")
    with pytest.raises(AssertionError, match=rf"^fail_next\('GET'\) on port {node.port} was never used. Compare"):
        cluster.assert_failures_used()
    assert client.get("hits") is None, "it was withdrawn"


def test_expire_now_covers_every_database_unless_one_is_given(
    cluster: LocalCluster, client: redis.RedisCluster
) -> None:
    with redis.Redis.from_url(cluster.gateway_url) as gateway:
        client.mset_nonatomic({"a": 1, "b": 1})
        gateway.mset({"a": 1, "b": 1})
        assert (cluster.expire_now("a"), cluster.expire_now("b", database=1)) == (2, 1)
        assert (client.mget_nonatomic("a", "b"), gateway.mget("a", "b")) == ([None, "1"], [None, None])


def test_primary_for_finds_the_database_of_a_key(cluster: LocalCluster) -> None:
    sharded, unsharded = cluster.primary_for("a"), cluster.primary_for("a", database=1)
    assert sharded is not unsharded
    with redis.Redis.from_url(cluster.gateway_url) as gateway:
        assert cluster.primary_for("a") is unsharded, "a new key belongs to the last URL"
        gateway.set("a", 1)
    assert unsharded.commands_seen == [["SET", "a", "1"]]
    with redis.RedisCluster.from_url(cluster.url) as client:
        assert cluster.primary_for("a") is unsharded, "only database 1 holds it"
        client.set("a", 1)
        assert cluster.primary_for("a") is sharded
    assert len(cluster.commands_seen) == 2
    assert cluster.gateway_url
    cluster.reset()
    assert cluster.primary_for("a") is sharded


def test_a_gateway_users_key_can_be_moved_and_failed_over(cluster: LocalCluster) -> None:
    with redis.Redis.from_url(cluster.gateway_url) as gateway:
        gateway.mset({"a": 1, "b": 2})
        target = cluster.nodes[1]
        cluster.move_slot("a", target)
        (replica,) = cluster.replicas_of(target)
        assert cluster.failover("a") is replica
        assert gateway.mget("a", "b") == [b"1", b"2"]
        assert replica.commands_seen == [["MGET", "a", "b"]]


def test_gateway_url_survives_the_death_of_each_node_and_a_reset(cluster: LocalCluster) -> None:
    url = cluster.gateway_url
    with redis.Redis.from_url(url, retry=Retry(NoBackoff(), 0)) as gateway:
        for node in cluster.nodes:
            gateway.set("a", 1)
            node.kill()
            assert gateway.set("b", 1)
            cluster.wait_until_ok()
            node.restart()
            cluster.wait_until_ok()
        cluster.reset()
        assert (gateway.incr("a"), cluster.gateway_url) == (1, url)


def test_elapse_and_expire_now_expire_keys(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    client.set("session:7", "x", ex=3600)
    client.set("session:8", "x", ex=7200)
    client.set("session:9", "x")
    client.hset("user:7", mapping={"code": "1", "name": "Ada"})
    client.hexpire("user:7", 3600, "code")
    cluster.elapse(1)
    cluster.elapse(timedelta(hours=1))
    assert client.get("session:7") is None
    assert client.hgetall("user:7") == {"name": "Ada"}
    assert 3500 < client.ttl("session:8") < 3600
    cluster.expire_now("session:8", "session:9")
    assert client.exists("session:8") == client.exists("session:9") == 0


def test_reset_removes_all_state(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    pids = [node.pid for node in cluster.nodes]
    client.set("cart:7", "apple")
    client.function_load("#!lua name=mine\nredis.register_function('one', function() return 1 end)")
    digest = client.script_load("return 1")
    cluster.primary_for("cart:7").slow(50)
    cluster.primary_for("cart:7").fail_next("GET", "ERR no")
    cluster.reset()
    assert client.get("cart:7") is None
    assert client.script_exists(digest) == [False]
    assert not any(client.function_list().values())
    for node in cluster.nodes:
        assert node.call("DBSIZE") == 0
    assert [node.pid for node in cluster.nodes] == pids, "no node was replaced"


@pytest.mark.parametrize(
    "inject_fault",
    [
        lambda cluster: cluster.nodes[0].kill(),
        lambda cluster: cluster.nodes[4].freeze(),
        lambda cluster: cluster.nodes[0].call("CONFIG", "SET", "maxmemory", "1mb"),
    ],
    ids=["killed", "frozen", "configured"],
)
def test_reset_replaces_faulted_nodes_at_the_same_addresses(
    cluster: LocalCluster, client: redis.RedisCluster, inject_fault: Callable[[LocalCluster], None]
) -> None:
    ports = [node.port for node in cluster.nodes]
    client.set("cart:7", "apple")
    inject_fault(cluster)
    cluster.reset()
    assert [node.port for node in cluster.nodes] == ports
    assert all(node.responsive for node in cluster.nodes)
    assert cluster.nodes[0].call("CONFIG", "GET", "maxmemory")[1] == b"0"
    assert client.get("cart:7") is None
    client.set("cart:7", "pear")


def test_reset_removes_snapshots_delayed_writes_and_hidden_settings() -> None:
    with LocalNode() as node:
        node.call("SET", "saved", 1)
        node.call("SAVE")
        held = node.inject("hold-request")
        with socket.create_connection((node.host, node.port), timeout=60) as late:
            late.sendall(b"SET late 1\r\n")
            held.wait()
            node.reset()
            assert late.recv(1) == b""
        node.kill()
        node.restart()
        assert node.call("DBSIZE") == 0
        node.reset()
        node.call("CONFIG", "SET", "maxmemory", "1gb")
        node.call("CONFIG", "RESETSTAT")
        node.reset()
        assert node.call("CONFIG", "GET", "maxmemory")[1] == b"0"


def test_describe_shows_status_commands_and_logs(cluster: LocalCluster, client: redis.RedisCluster) -> None:
    client.set("cart:7", "apple")
    cluster.nodes[0].kill()
    text = cluster.describe()
    assert "SET cart:7 apple" in text
    assert f"{cluster.nodes[1].port} |" in text
    assert str(cluster.nodes[0].port) in text


def test_local_node_is_a_standalone_server() -> None:
    with LocalNode(settings={"requirepass": "secret"}) as node, redis.Redis.from_url(node.url) as client:
        assert client.info("server")["redis_mode"] == "standalone"
        client.select(3)
        client.set("cart:7", "apple")
        node.restart()
        client.select(3)
        assert client.get("cart:7") == b"apple", "SIGTERM saves the data"
        node.kill()
        node.restart()
        assert client.ping()
        node.call("SELECT", 3)
        node.call("SET", "cart:8", "pear")
        node.call("SELECT", 0)
        assert node.expire_now("cart:8", "nothing") == 1
        assert "is not running" not in node.describe()


def test_commands_seen_does_not_count_towards_maxmemory() -> None:
    with LocalNode(settings={"maxmemory": "8mb"}) as node, redis.Redis.from_url(node.url) as client:
        for _ in range(11_000):
            client.sadd("set", *["x" * 120] * 10)
        assert client.info("memory")["used_memory"] > 8 << 20
        with pytest.raises(OutOfMemoryError):
            for number in range(90):
                client.set(f"key:{number}", "x" * 100_000)


def test_slow_node_delays_clients_independently() -> None:
    with LocalNode() as node, redis.Redis.from_url(node.url) as client:
        client.ping()
        node.slow(timedelta(milliseconds=200))
        began = time.monotonic()
        threads = [threading.Thread(target=client.incr, args=("hits",)) for _ in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert time.monotonic() - began >= 0.2
        assert len(node.commands_seen) == 5
        impatient = redis.Redis.from_url(node.url, socket_timeout=0.05)
        with pytest.raises(RedisTimeoutError):
            impatient.get("hits")
        node.slow(0)
        assert client.get("hits") == b"5"


def test_a_node_with_full_memory_serves_reads() -> None:
    with LocalNode() as node, redis.Redis.from_url(node.url) as client:
        node.fill_memory()
        with pytest.raises(OutOfMemoryError):
            client.set("cart:7", "apple")
        assert client.get("cart:7") is None
        node.fill_memory(full=False)
        client.set("cart:7", "apple")


def test_nodes_start_under_asyncio() -> None:
    async def main() -> None:
        async with LocalNode() as node, redis.asyncio.Redis.from_url(node.url) as client:
            assert await client.ping()

    asyncio.run(main())


async def test_nodes_start_under_trio() -> None:
    async with LocalNode() as node:
        assert await trio.to_thread.run_sync(node.call, "PING") == b"PONG"


def test_use_before_start_is_an_error() -> None:
    with pytest.raises(OperatorError, match="with"):
        _ = LocalCluster().url
    node = LocalNode()
    with node, pytest.raises(OperatorError, match="already started"):
        node.start()
    node.stop()


def test_invalid_setting_shows_the_nodes_error() -> None:
    with pytest.raises(OperatorError, match="no-such-thing"):
        LocalNode(settings={"no-such-thing": 1}).start()


def test_call_raises_on_an_error_reply() -> None:
    with LocalNode() as node, redis.Redis.from_url(node.url) as client:
        client.set("a", "x")
        with pytest.raises(ResponseError):
            client.incr("a")
        with pytest.raises(NodeRefused):
            node.call("INCR", "a")


def test_node_can_use_a_fixed_port() -> None:
    port = free_port()
    with LocalNode(port=port) as node, redis.Redis(port=port) as client:
        assert (node.port, client.ping()) == (port, True)
        with pytest.raises(OperatorError), LocalNode(port=port):
            pass


def test_reset_empties_the_catalog() -> None:
    # Every node pauses to load the search engine for its first index. On a busy machine, that can take longer
    # than the default node timeout. The cluster state is then `fail`, so `reset` replaces the nodes.
    with LocalCluster(settings={"cluster-node-timeout": 60_000}) as cluster:
        ids = [node.call("CLUSTER", "MYID") for node in cluster.nodes]
        cluster.nodes[0].call("FT.CREATE", "first", "SCHEMA", "title", "TEXT")
        wait_until(lambda: all(node.call("FT._LIST") for node in cluster.nodes), "every node has the index")
        for primary in cluster.nodes[:3]:
            primary.call("FT.CREATE", "index", "SCHEMA", "title", "TEXT")
            cluster.reset()
            assert not any(node.call("FT._LIST") for node in reversed(cluster.nodes))
        assert [node.call("CLUSTER", "MYID") for node in cluster.nodes] == ids
        cluster.nodes[0].call("CATALOG", "SET", "requirepass", "new")
        cluster.reset()
        assert not any(node.call("CATALOG", "GET") for node in cluster.nodes)
