"""`set_time` and `elapse` in each topology."""

import time
from datetime import UTC, datetime

import pytest
import redis
from pyredis_cluster.testing import LocalCluster, LocalNode, LocalSentinel

from tests.support.processes import wait_until

PAST = datetime(2001, 9, 9, 1, 46, 40, tzinfo=UTC)
PAST_S = 1_000_000_000


def test_the_clock_stops_runs_and_is_restored(redis_node: LocalNode, redis_client: redis.Redis) -> None:
    began_s = int(time.time())
    redis_node.set_time(PAST)
    redis_node.elapse(0.25)
    assert redis_client.time() == (PAST_S, 250_000)
    assert redis_client.ts().add("series", "*", 1) == PAST_S * 1000 + 250
    assert redis_client.blpop("list", 0.01) is None
    redis_node.set_time(5, tick=True)
    assert (5, 0) < redis_client.time() < redis_client.time() < (PAST_S, 0)
    for move in (redis_node.set_time, redis_node.elapse):
        for invalid in (-1, 1e12):
            with pytest.raises(ValueError, match="time"):
                move(invalid)
    redis_node.reset()
    assert began_s <= redis_client.time()[0] <= time.time()


def test_an_index_agrees_with_the_keys_after_each_jump(redis_node: LocalNode) -> None:
    redis_node.set_time(PAST)
    redis_node.call("FT.CREATE", "index", "SCHEMA", "n", "NUMERIC")
    redis_node.call("HSET", "hash", "n", 1)
    redis_node.call("EXPIRE", "hash", 10)
    redis_node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    for elapsed_s, count in [(9, 1), (10, 0), (0, 1)]:
        redis_node.set_time(PAST_S + elapsed_s)
        assert redis_node.call("FT.SEARCH", "index", "*", "NOCONTENT")[0] == count
    redis_node.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)


def test_the_clock_holds_across_migrations_failovers_and_restarts(redis_cluster: LocalCluster) -> None:
    cluster = redis_cluster
    cluster.set_time(PAST)
    first = cluster.primary_for("key")
    second = next(node for node in cluster.nodes[:3] if node is not first)
    first.call("SET", "key", 1, "EX", 1000)
    cluster.elapse(300)
    cluster.move_slot("key", second)
    slot, first_id = first.call("CLUSTER", "KEYSLOT", "key"), first.call("CLUSTER", "MYID")
    second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", first_id)
    wait_until(lambda: cluster.primary_for("key") is first, "the slot has moved back")
    cluster.wait_until_ok()
    first.kill()
    second.freeze()
    cluster.elapse(600)
    second.thaw()
    cluster.wait_until_ok()
    first.restart()
    assert cluster.primary_for("key").call("PTTL", "key") == 100_000
    assert {int(node.call("TIME")[0]) for node in cluster.nodes} == {PAST_S + 900}
    with redis.Redis.from_url(cluster.gateway_url) as gateway:
        assert gateway.time() == (PAST_S + 900, 0)


@pytest.mark.system
def test_sentinel_fails_over_while_the_clock_is_stopped() -> None:
    with LocalSentinel(replicas=1, sentinels=1) as group:
        group.set_time(PAST)
        group.primary.call("SET", "key", 1, "EX", 1000)
        group.elapse(900)
        assert group.failover().call("PTTL", "key") == 100_000
