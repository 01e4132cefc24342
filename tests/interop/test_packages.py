"""Packages that use Lua scripts work unchanged: redis-py's locks and scripts, limits and Huey."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import huey
import pytest
from limits import RateLimitItemPerMinute, storage, strategies
from pyredis_cluster import ClusterClient
from redis.cluster import RedisCluster
from redis.exceptions import LockNotOwnedError
from redis.lock import Lock

if TYPE_CHECKING:
    from tests.support.clusters import RunningNodes
    from tests.support.processes import Processes

ADD = "return redis.call('incrby', KEYS[1], ARGV[1])"


@pytest.fixture
def client(cluster: RunningNodes) -> Iterator[Any]:
    made = RedisCluster(host="127.0.0.1", port=cluster.port)
    made.flushall(target_nodes=RedisCluster.PRIMARIES)
    yield made
    made.close()


def test_redis_py_lock_can_be_acquired_extended_and_released(client: Any) -> None:
    lock = client.lock("resource", timeout=10)
    assert lock.acquire(blocking=False)
    assert not client.lock("resource", timeout=10).acquire(blocking=False)
    assert lock.extend(10)
    assert lock.reacquire()
    lock.release()
    assert lock.acquire(blocking=False)
    client.set("resource", "somebody else")
    with pytest.raises(LockNotOwnedError):
        lock.release()


@pytest.mark.parametrize("first", ["ours", "redis-py"])
def test_our_lock_and_redis_py_lock_work_in_either_order(
    client: Any, cluster: RunningNodes, monkeypatch: pytest.MonkeyPatch, first: str
) -> None:
    for name in ("lua_release", "lua_extend", "lua_reacquire"):
        monkeypatch.setattr(Lock, name, None)  # The class caches the scripts that the first client registers.
    with ClusterClient("127.0.0.1", cluster.port) as ours:
        for each in (ours, client) if first == "ours" else (client, ours):
            lock = each.lock("resource", timeout=10)
            assert lock.acquire(blocking=False)
            assert lock.extend(10)
            lock.release()


def test_redis_py_registered_script_survives_script_flush(client: Any) -> None:
    add = client.register_script(ADD)
    assert [add(keys=[key], args=[5]) for key in "abc"] == [5, 5, 5]
    client.script_flush()
    assert [add(keys=[key], args=[5]) for key in "abc"] == [10, 10, 10]


@pytest.mark.parametrize("strategy", sorted(strategies.STRATEGIES))
def test_limits_enforces_rate_limits_in_a_cluster(cluster: RunningNodes, client: Any, strategy: str) -> None:
    store: Any = storage.storage_from_string(f"redis+cluster://127.0.0.1:{cluster.port}")
    limiter = strategies.STRATEGIES[strategy](store)
    three = RateLimitItemPerMinute(3)
    assert [limiter.hit(three, "user") for _ in range(5)] == [True, True, True, False, False]
    assert not limiter.test(three, "user")
    assert limiter.get_window_stats(three, "user").remaining == 0
    assert limiter.hit(three, "another")
    limiter.clear(three, "user")
    assert limiter.hit(three, "user")
    store.storage.close()


def test_huey_runs_tasks_and_keeps_their_results(processes: Processes) -> None:
    """The test dequeues and executes the tasks itself instead of starting a consumer."""
    queue = huey.PriorityRedisHuey("jobs", port=processes.node().port)

    @queue.task()
    def add(first: int, second: int) -> int:
        return first + second

    results = [add(1, 2, priority=1), add(3, 4, priority=9)]
    assert queue.pending_count() == 2
    executed = [queue.execute(queue.dequeue()) for _ in range(2)]
    assert executed == [7, 3]
    assert [result.get() for result in results] == [3, 7]
    with queue.lock_task("once"), pytest.raises(huey.exceptions.TaskLockedException), queue.lock_task("once"):
        pass
    queue.storage.pool.disconnect()
