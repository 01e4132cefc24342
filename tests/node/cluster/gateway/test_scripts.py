"""Scripts through a gateway on the node that runs them, and through a gateway on another node."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(shards=2, replicas=0, settings={"busy-reply-threshold": 10}) as started:
        yield started


@pytest.fixture(params=["its own node", "another node"])
def url(cluster: LocalCluster, request: pytest.FixtureRequest) -> str:
    """Return the URL of database 1 on a gateway."""
    home = cluster.primary_for("", database=1)
    node = next(node for node in cluster.nodes if (node is home) == (request.param == "its own node"))
    return f"redis://127.0.0.1:{node.port + GATEWAY_PORT_OFFSET}/1"


def test_other_clients_get_replies_and_can_kill_a_running_script(url: str) -> None:
    with ThreadPoolExecutor() as threads, redis.Redis.from_url(url) as runner, redis.Redis.from_url(url) as client:
        client.set("cart:7", "apple")
        assert runner.ping()
        script = threads.submit(runner.eval, "while true do end", 0)
        with pytest.raises(redis.exceptions.ResponseError, match="BUSY"):
            while not script.done():
                client.get("cart:7")
        for _ in range(2):  # Clients that connect while the script runs get BUSY too.
            with redis.Redis.from_url(url) as late, pytest.raises(redis.exceptions.ResponseError, match="BUSY"):
                late.get("cart:7")
        with pytest.raises(redis.exceptions.ResponseError, match="BUSY"), client.pipeline() as pipeline:
            pipeline.incr("count").execute()
        with redis.Redis.from_url(url) as killer:
            killer.script_kill()
        with pytest.raises(redis.ResponseError, match="killed by user"):
            script.result()
        assert client.get("cart:7") == b"apple"


def test_script_with_flags_may_use_any_keys_of_an_unsharded_database(url: str) -> None:
    with redis.Redis.from_url(url) as client:
        script = "#!lua\nreturn redis.call('SET', KEYS[1], 1) and redis.call('INCR', KEYS[2])"
        client.delete("another")
        assert client.eval(script, 2, "one", "another") == 1


def test_script_is_cached_after_it_runs(url: str) -> None:
    with redis.Redis.from_url(url) as client:
        script = "return redis.sha1hex('')"
        client.eval(script, 0)
        sha1 = client.eval("return redis.sha1hex(ARGV[1])", 0, script)
        assert client.script_exists(sha1, "0" * 40) == [True, False]
