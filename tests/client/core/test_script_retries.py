"""Scripts follow real redirects but never their own error text, on Redis and on our nodes."""

from collections.abc import Iterator
from typing import Any

import pytest
from pyredis_cluster import ClusterClient
from redis.exceptions import ResponseError

INCR = "return redis.call('incr', KEYS[1])"
INCR_THEN_FAIL = "redis.call('incr', KEYS[1]) return {err=ARGV[1]}"


@pytest.fixture
def client(cluster: Any) -> Iterator[ClusterClient]:
    with ClusterClient(startup_nodes=cluster.addresses, retry_timeout_ms=2000) as client:
        client.flushall()
        client.script_flush()
        yield client


@pytest.mark.parametrize(
    "code", ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY", "NOSCRIPT"]
)
def test_script_that_returns_a_routing_error_runs_once(client: Any, code: str) -> None:
    error = f"{code} {client.keyslot('a')} {client.get_node_from_key('a').name}"
    library = f"#!lua name=retries\nredis.register_function('fail', function(KEYS, ARGV) {INCR_THEN_FAIL} end)"
    client.function_load(library, replace=True)
    script = client.register_script(INCR_THEN_FAIL)
    calls = [
        lambda: script(["a"], [error]),
        lambda: script(["a"], [error]),  # by digest this time
        lambda: client.eval(INCR_THEN_FAIL, 1, "a", error),
        lambda: client.fcall("fail", 1, "a", error),
        lambda: script(["a"], [error], client.pipeline()).execute(),
        lambda: script(["a"], [error], client.pipeline(transaction=True)).execute(),
        lambda: client.transaction(lambda pipe: script(["a"], [error], pipe), "a"),
    ]
    for count, call in enumerate(calls, 1):
        with pytest.raises(Exception, match=str(client.keyslot("a"))):
            call()
        assert int(client.get("a")) == count


def test_script_follows_moved(client: Any) -> None:
    script = client.register_script(INCR)
    for count in (1, 2):
        client.operations.router.slots.move(client.keyslot("a"), ("127.0.0.1", client.get_node_from_key("b").port))
        assert script(["a"]) == count


def test_script_follows_ask(client: Any, cluster: Any) -> None:
    slot, script = client.keyslot("a"), client.register_script(INCR)
    ports = [client.get_node_from_key(key).port for key in "ab"]
    with cluster.node(ports[0]) as source, cluster.node(ports[1]) as target:
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
        source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
        try:
            assert script(["a"]) == 1
            client.script_flush()
            assert [script(["a"]), script(["a"])] == [2, 3]
            assert target.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 1
        finally:
            client.flushall()
            for node in (source, target):
                node.call("CLUSTER", "SETSLOT", slot, "STABLE")


@pytest.mark.parametrize("rule", ["-@transaction", "-exec", "-script"])
def test_script_runs_once_for_a_restricted_user(client: Any, cluster: Any, rule: str) -> None:
    nodes = client.get_nodes()  # Without a cluster secret, the catalog takes no users.
    client.execute_command("ACL SETUSER", "limited", "on", ">secret", "~*", "+@all", rule, target_nodes=nodes)
    try:
        with ClusterClient(startup_nodes=cluster.addresses, username="limited", password="secret") as limited:
            script = limited.register_script(INCR)
            assert [script([key]) for key in "aab"] == [1, 2, 1]
            with pytest.raises(ResponseError):
                limited.eval(INCR_THEN_FAIL, 1, "a", "TRYAGAIN x")
        assert client.get("a") == b"3"
    finally:
        client.acl_deluser("limited", target_nodes=nodes)


def test_script_can_delete_over_maxmemory(client: Any) -> None:
    client.set("a", 1)
    client.config_set("maxmemory", 1)
    try:
        assert client.eval("return redis.call('del', KEYS[1])", 1, "a") == 1
    finally:
        client.config_set("maxmemory", 0)
