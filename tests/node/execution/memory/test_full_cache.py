"""A running node at maxmemory does not evict keys for oversized values or transient buffers."""

from collections.abc import Callable, Iterator

import pytest
import redis
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes

pytestmark = pytest.mark.system

KEYS = 6000
MB = 1 << 20


@pytest.fixture(scope="module")
def cache(module_processes: Processes) -> Iterator[redis.Redis]:
    node = module_processes.node(enable_debug_command="yes", maxmemory="10mb", maxmemory_policy="allkeys-lru")
    node.call("DEBUG", "POPULATE", KEYS, "key", 1000)
    with redis.Redis(port=node.port) as client:
        yield client


def _restore(cache: redis.Redis) -> None:
    cache.config_set("maxmemory", 0)
    payload = cache.pipeline().setrange("large", 20 * MB, "x").dump("large").delete("large").execute()[1]
    cache.config_set("maxmemory", "10mb")
    cache.restore("large", 0, payload)


WRITES: dict[str, Callable[[redis.Redis], object]] = {
    "one argument": lambda cache: cache.set("large", bytes(60 * MB)),
    "a pipeline": lambda cache: cache.pipeline(False).set("large", bytes(11 * MB)).set("key:0", "v").execute(),
    "a transaction": lambda cache: cache.pipeline().set("large", bytes(11 * MB)).set("key:0", "v").execute(),
    "many arguments": lambda cache: cache.rpush("large", *[bytes(1000)] * 20_000),
    "an offset": lambda cache: cache.setrange("large", 20 * MB, "x"),
    "a script": lambda cache: cache.eval("redis.call('SET', KEYS[1], string.rep('x', 11e6))", 1, "large"),
    "a script's argument": lambda cache: cache.eval("redis.call('SET', KEYS[1], ARGV[1])", 1, "large", bytes(11 * MB)),
    "a compressed payload": _restore,
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("way", WRITES)
def test_value_larger_than_the_limit_is_rejected(cache: redis.Redis, way: str) -> None:
    with pytest.raises(redis.OutOfMemoryError):
        WRITES[way](cache)
    assert (cache.exists("large"), cache.dbsize()) == (0, KEYS)


def test_denied_request_is_not_kept_in_the_acl_log(cache: redis.Redis) -> None:
    cache.execute_command("ACL", "SETUSER", "keyless", "on", "nopass", "+@all")
    port = cache.get_connection_kwargs()["port"]
    with (
        redis.Redis(port=port, username="keyless", password="any") as keyless,
        pytest.raises(redis.exceptions.NoPermissionError),
    ):
        keyless.get(bytes(11 * MB))
    assert (cache.set("key:0", "v"), cache.dbsize()) == (True, KEYS)


def test_gateway_evicts_nothing_for_a_value_larger_than_the_limit() -> None:
    with (
        LocalCluster(
            shards=1, replicas=0, settings={"maxmemory": "10mb", "maxmemory-policy": "allkeys-lru"}
        ) as cluster,
        redis.Redis.from_url(cluster.gateway_url) as cache,
    ):
        cache.mset({f"key:{number}": "v" for number in range(100)})
        for way in ("one argument", "a pipeline", "a transaction", "a script's argument"):
            with pytest.raises(redis.OutOfMemoryError):
                WRITES[way](cache)
            assert cache.dbsize() == 100, way
