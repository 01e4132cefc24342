"""The Sentinel port, and the data ports as Sentinel clients see them."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import redis
import redis.asyncio
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.cli.shell.session import Session
from pyredis_cluster.client.protocol.errors import ConnectionLostError, MovedError, ReadOnlyError, ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.client.transport.options import ClientOptions

from tests.node.cluster.test_cluster_processes import ProcessCluster, in_sync, info
from tests.support.docs import Runner, blocks_for
from tests.support.processes import Certificates, Processes, ServerProcess, free_port, is_primary, wait_until

HOST = "127.0.0.1"
TIMEOUT_S = 30.0
FAILOVER = ("SENTINEL", "FAILOVER", "mymaster")
OPTIONS = {
    "cluster_databases": "16",
    "cluster_unsharded_databases": "1-15",
    "enable_debug_command": "yes",
    # The rights that docs/operating.md asks for.
    "user": "node on >secret +psync +replconf +ping +cluster|syncslots +cluster|syncchannels",
    "masteruser": "node",
    "masterauth": "secret",
}


def connect(port: int, **options: Any) -> Connection:
    return Connection(HOST, port, TIMEOUT_S * 1000, decode_responses=True, **options)


class Deployment(ProcessCluster):
    """Shards of two nodes each, plus an empty node that alone has a Sentinel port."""

    def __init__(self, processes: Processes, shards: int = 1) -> None:
        super().__init__(processes, shards, **OPTIONS)
        self.processes = processes
        self.primary, self.replica = self.primaries[0], self.replicas[0]
        self.watcher, self.port = self.add_sentinel()

    def add_sentinel(self, **options: str) -> tuple[ServerProcess, int]:
        port = free_port()
        node = self.processes.node(cluster_enabled="yes", sentinel_port=str(port), **OPTIONS, **options)
        node.call("CLUSTER", "MEET", HOST, self.primary.port)
        self.nodes.append(node)
        wait_until(lambda: all(has_members(each, len(self.nodes)) for each in self.nodes), "the node has joined")
        self.wait_until_ok()
        return node, port

    def call(self, *args: str) -> Any:
        with connect(self.port) as link:
            return link.call(*args)

    def primary_port(self, name: str = "mymaster") -> int | None:
        address = self.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
        return int(address[1]) if address else None


def has_members(node: ServerProcess, count: int) -> bool:
    members = node.call("CLUSTER", "NODES")
    return len(members.splitlines()) == count and b"learner" not in members


@contextmanager
def redis_py(port: int, **options: Any) -> Iterator[Any]:
    sentinel = redis.Sentinel([(HOST, port)], sentinel_kwargs=options, socket_timeout=TIMEOUT_S, **options)
    with sentinel.sentinels[0]:
        yield sentinel


@pytest.fixture
def cluster(processes: Processes) -> Deployment:
    return Deployment(processes)


@pytest.fixture(scope="module")
def shared(module_processes: Processes) -> Deployment:
    """Provide two shards for tests that leave the topology alone. Key `b` is on the first, `a` on the second."""
    deployment = Deployment(module_processes, 2)
    with connect(deployment.primary.port) as link:
        assert link.pipeline([("SET", "b", "1"), ("WAIT", 1, 0)]) == ["OK", 1]
    return deployment


def test_documented_examples_run(cluster: Deployment) -> None:
    wait_until(lambda: cluster.call("SENTINEL", "REPLICAS", "mymaster"), "a replica is known")
    for block in blocks_for(Runner.SENTINEL):
        code = re.sub(r'"node\d", 26379', f'"{HOST}", {cluster.port}', block.code)
        code = re.sub(r'"node\d", 7000', f'"{HOST}", {cluster.primary.port}', code)
        subprocess.run([sys.executable, "-c", code], timeout=TIMEOUT_S, check=True)
    with connect(cluster.primary.port) as link:
        assert link.pipeline([("SELECT", 1), ("GET", "greeting")]) == ["OK", "hello"]


# Failover


@pytest.mark.parametrize("protocol", [2, 3])
def test_master_for_follows_sentinel_failover(cluster: Deployment, protocol: int) -> None:
    with redis_py(cluster.port, protocol=protocol) as sentinel, sentinel.master_for("mymaster") as client:
        assert client.incr("n") == 1
        for expected, successor in enumerate((cluster.replica, cluster.primary), 2):
            wait_until(lambda: sentinel.discover_slaves("mymaster"), "a replica is known")
            assert sentinel.sentinel_failover("mymaster")
            assert is_primary(successor)
            assert client.incr("n") == expected


def test_asyncio_clients_follow_sentinel_failover(cluster: Deployment) -> None:
    async def run() -> None:
        sentinel: Any = redis.asyncio.Sentinel([(HOST, cluster.port)])
        async with sentinel.sentinels[0], sentinel.master_for("mymaster") as client:
            assert await client.incr("n") == 1
            assert await client.wait(1, 0) == 1
            async with sentinel.slave_for("mymaster") as reader:
                assert await reader.get("n") == b"1"
            assert await sentinel.sentinel_failover("mymaster")
            assert await client.incr("n") == 2

    asyncio.run(run())


def test_master_for_follows_a_crash(cluster: Deployment) -> None:
    with (
        redis_py(cluster.port) as sentinel,
        sentinel.master_for("mymaster", db=1) as client,
        connect(cluster.port) as events,
    ):
        assert client.mset({"a": 1, "b": 2})
        assert client.wait(1, 0) == 1
        events.pipeline([("SUBSCRIBE", "+odown"), ("SUBSCRIBE", "+switch-master")])
        cluster.primary.kill()
        assert events.receive()[1:] == ["+odown", f"master mymaster {HOST} {cluster.primary.port}"]
        assert events.receive()[2] == f"mymaster {HOST} {cluster.primary.port} {HOST} {cluster.replica.port}"
        assert client.mget("a", "b") == [b"1", b"2"]
        assert client.incr("a") == 2
    with pytest.raises(ResponseError, match="No suitable replica"):
        cluster.call(*FAILOVER)
    cluster.replica.kill()
    with connect(cluster.port) as link:
        wait_until(lambda: "NOQUORUM" in str(link.pipeline([("SENTINEL", "CKQUORUM", "mymaster")])[0]), "no quorum")


def test_demotion_disconnects_only_clients_that_are_not_cluster_aware(cluster: Deployment) -> None:
    port = cluster.primary.port
    with connect(port) as idle, connect(port) as blocked, connect(port) as subscriber, connect(port) as aware:
        blocked.send("BLPOP", "queue", 0)
        subscriber.call("SUBSCRIBE", "news")
        aware.call("CLUSTER", "MYID")
        with connect(cluster.port) as link:
            replies = link.pipeline([FAILOVER, ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")])
        assert replies == ["OK", [HOST, str(cluster.replica.port)]]
        for link in (idle, blocked, subscriber):
            with pytest.raises(ConnectionLostError):
                link.receive()
        with pytest.raises(MovedError):
            aware.call("GET", "b")


@pytest.mark.slow
def test_failover_that_does_not_happen_is_an_error(cluster: Deployment) -> None:
    cluster.replica.call("CONFIG", "SET", "masterauth", "wrong")
    cluster.primary.call("CLIENT", "KILL", "TYPE", "replica")
    wait_until(lambda: not in_sync(cluster.replica), "the link is down")
    with connect(cluster.port) as link:
        link.send(*FAILOVER)
        with pytest.raises(ResponseError, match="already in progress"):
            cluster.call(*FAILOVER)
        assert "timed out" in str(link.receive())
    assert is_primary(cluster.primary)


def test_preferred_replica_promotes_itself_and_a_second_sentinel_does_not_undo_it(cluster: Deployment) -> None:
    node, port = cluster.add_sentinel(replica_priority="1")
    node.call("CLUSTER", "REPLICATE", cluster.primary.call("CLUSTER", "MYID"))
    cluster.wait_until_ok()
    with connect(port, resp=3) as link:
        assert [peer["port"] for peer in link.call("SENTINEL", "SENTINELS", "mymaster")] == [str(cluster.port)]
        assert link.call(*FAILOVER) == "OK"
    wait_until(lambda: cluster.primary_port() == node.port, "the other Sentinel knows")
    assert cluster.call(*FAILOVER) == "OK"
    assert cluster.primary_port() == node.port


def test_discovery_and_failover_over_tls(processes: Processes, certificates: Certificates) -> None:
    port = free_port()
    configs = [
        certificates.directives(tls_cluster="yes", tls_replication="yes", sentinel_port=str(each)) for each in (port, 0)
    ]
    primary, replica = (processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0", **each) for each in configs)
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    replica.call("CLUSTER", "MEET", HOST, configs[0]["tls_port"])
    wait_until(lambda: has_members(primary, 2) and has_members(replica, 2), "the replica has joined")
    replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    wait_until(lambda: in_sync(replica) and info(primary)["cluster_state"] == "ok", "the replica is in sync")
    with redis_py(port, **certificates.options()) as sentinel, sentinel.master_for("mymaster") as client:
        assert client.incr("n") == 1
        assert sentinel.sentinel_failover("mymaster")
        assert sentinel.discover_master("mymaster") == (HOST, int(configs[1]["tls_port"]))
        assert client.incr("n") == 2


def test_names_survive_resharding_failover_and_restart(processes: Processes) -> None:
    cluster = Deployment(processes, 2)
    first, second = cluster.primaries

    def has_saved_all_claims() -> bool:
        cluster.watcher.call("CLUSTER", "SAVECONFIG")
        text = (cluster.watcher.directory / "nodes.conf").read_text()
        return text.split("sentinelFlags ")[1].split()[0].count(":") == len(cluster.nodes)

    wait_until(has_saved_all_claims, "the shards have claimed their names")
    first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 0, "NODE", second.call("CLUSTER", "MYID"))
    wait_until(lambda: min(cluster.watcher.call("CLUSTER", "SLOTS"))[2][1] == second.port, "slot 0 has moved")
    assert (cluster.primary_port(), cluster.primary_port("mymaster-2")) == (first.port, second.port)
    assert cluster.call(*FAILOVER) == "OK"
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.start()
    wait_until(lambda: info(cluster.watcher)["cluster_state"] == "ok", "the cluster is up")
    assert cluster.primary_port() in (first.port, cluster.replica.port)


# Replicas


def test_slave_for_reads_and_gets_readonly_for_writes(shared: Deployment) -> None:
    with redis_py(shared.port) as sentinel, sentinel.slave_for("mymaster") as client:
        assert sentinel.discover_slaves("mymaster") == [(HOST, shared.replica.port)]
        assert client.get("b") == b"1"
        assert client.pipeline().get("b").execute() == [b"1"]
        assert client.eval("return redis.call('GET', KEYS[1])", 1, "b") == b"1"
        writes: list[Callable[[], object]] = [
            lambda: client.set("b", 2),
            lambda: client.pipeline().set("b", 2).execute(),
            lambda: client.eval("return redis.call('SET', KEYS[1], 2)", 1, "b"),
        ]
        for write in writes:
            with pytest.raises(redis.ReadOnlyError):
                write()
    with pytest.raises(MovedError):
        shared.replica.call("GET", "a")


def test_writable_replica_still_redirects_writes(shared: Deployment) -> None:
    with connect(shared.replica.port) as link:
        config, write = ("CONFIG", "SET", "replica-read-only"), ("SET", "b", 2)
        replies = link.pipeline([(*config, "no"), write, (*config, "yes"), write])
    assert [type(reply) for reply in replies[1::2]] == [MovedError, ReadOnlyError]


@pytest.mark.parametrize("command", ["CLUSTER SLOTS", "ASKING", "READONLY", "READWRITE"])
def test_cluster_aware_connections_are_redirected(shared: Deployment, command: str) -> None:
    with connect(shared.replica.port) as link:
        replies = link.pipeline([command.split(), ("SET", "b", 2), ("RESET",), ("GET", "b")])
        assert [type(reply) for reply in replies[1::2]] == [MovedError, MovedError]
        with pytest.raises(ResponseError, match="non local key"):
            link.call("EVAL", "return redis.call('GET', 'b')", 0)


@pytest.mark.parametrize("rights", ["+@all", "+get"])
def test_bundled_client_and_shell_are_redirected(shared: Deployment, rights: str) -> None:
    for node in (shared.primary, shared.replica):
        node.call("ACL", "SETUSER", "app", "reset", "on", ">pw", "~*", rights)
    handshake = ClientOptions(username="app", password="pw").handshake()
    with connect(shared.replica.port, handshake=handshake) as link, pytest.raises(MovedError):
        link.call("GET", "b")
    with Session([Address(HOST, shared.replica.port)], Access(username="app", password="pw")) as session:
        session.run([b"GET", b"b"])
        assert session.address.port == shared.primary.port


def test_cluster_without_sentinel_port_redirects_and_keeps_connections(processes: Processes) -> None:
    cluster = ProcessCluster(processes, 1)
    wait_until(lambda: all(has_members(node, 2) for node in cluster.nodes), "both nodes vote")
    with connect(cluster.primaries[0].port) as link:
        cluster.replicas[0].call("CLUSTER", "FAILOVER")
        wait_until(lambda: link.call("ROLE")[0] == "slave", "the primary is demoted")
        assert [type(reply) for reply in link.pipeline([("GET", "b"), ("SET", "b", 1)])] == [MovedError, MovedError]


# The Sentinel port


def test_data_port_messages_do_not_reach_sentinel_subscribers(shared: Deployment) -> None:
    with connect(shared.port) as events, connect(shared.watcher.port) as control:
        client_id, *_ = events.pipeline([("CLIENT", "ID"), ("SUBSCRIBE", "+switch-master"), ("PSUBSCRIBE", "*")])
        assert control.pipeline([("PUBSUB", "CHANNELS"), ("PUBSUB", "NUMPAT")]) == [[], 0]
        with pytest.raises(ResponseError, match="does not exist"):
            control.call("CLIENT", "TRACKING", "ON", "REDIRECT", client_id)
        control.call("SUBSCRIBE", "+switch-master")
        for node in shared.nodes:
            node.call("PUBLISH", "+switch-master", "forged")
            node.call("EVAL", "redis.call('PUBLISH', '+switch-master', 'forged')", 0)
            assert control.receive()[2] == control.receive()[2] == "forged"
        with pytest.raises(ResponseError, match="Only HELLO messages"):
            shared.call("PUBLISH", "+switch-master", "forged")
        assert events.call("PING") == ["pong", ""]


def test_keyspace_events_do_not_reach_sentinel_subscribers(processes: Processes) -> None:
    port = free_port()
    node = processes.node(cluster_enabled="yes", sentinel_port=str(port), notify_keyspace_events="KEA")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: info(node)["cluster_state"] == "ok", "the cluster is up")
    with connect(port) as events:
        events.pipeline([("RESET",), ("PSUBSCRIBE", "*")])
        node.call("SET", "b", 1)
        assert events.call("PING") == ["pong", ""]


def test_events_reach_only_current_sentinel_subscribers(cluster: Deployment) -> None:
    with connect(cluster.port, resp=3) as events, connect(cluster.port) as reset, connect(cluster.watcher.port) as data:
        events.send("SUBSCRIBE", "+switch-master")
        events.receive()
        reset.pipeline([("PSUBSCRIBE", "*"), ("RESET",)])
        data.call("PSUBSCRIBE", "*")
        events.send(*FAILOVER)
        assert "+switch-master" in events.receive()
        assert events.receive() == "OK"
        assert reset.call("PING") == "PONG"
        assert data.call("PING") == ["pong", ""]
    wait_until(lambda: "pubsub_channels:0" in cluster.call("INFO", "stats"), "the subscription is released")


def test_role_info_and_hello_identify_a_sentinel(shared: Deployment) -> None:
    assert shared.call("ROLE") == ["sentinel", ["mymaster", "mymaster-2"]]
    assert shared.call("HELLO", "3")["mode"] == "sentinel"
    text = shared.call("INFO")
    assert "redis_mode:sentinel" in text
    assert f"master0:name=mymaster,status=ok,address={HOST}:{shared.primary.port},slaves=1,sentinels=1" in text
    assert shared.call("INFO", "replication") == ""
    with pytest.raises(ResponseError, match="unknown command"):
        shared.watcher.call("SENTINEL", "MASTERS")


def test_pipeline_is_answered_in_order_until_quit(shared: Deployment) -> None:
    script = [
        ("GET b", "unknown command"),
        ("SENTINEL", "wrong number of arguments"),
        ("SENTINEL NOPE", "unknown subcommand"),
        ("SENTINEL HELP", "CKQUORUM"),
        ("SENTINEL SLAVES none", "No such master"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME none", "None"),
        ("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 1 0 *", "[0, '*', 0]"),
        ("sentinel ckquorum mymaster", "usable Sentinels"),
        ("SUBSCRIBE x", "subscribe"),
        ("SENTINEL MASTERS", "Can't execute 'sentinel|masters'"),
        ("UNSUBSCRIBE", "unsubscribe"),
    ] * 200 + [("QUIT", "OK")]
    with connect(shared.port) as link:
        payload = "".join(f"{command}\r\n" for command, _ in script) + "SENTINEL MYID\r\n"
        for reply, (_, expected) in zip(link.exchange(payload.encode(), len(script)), script, strict=True):
            assert expected in str(reply)
        with pytest.raises(ConnectionLostError):
            link.receive()


def test_authentication_and_acl_apply(processes: Processes) -> None:
    port = free_port()
    node = processes.node(cluster_enabled="yes", sentinel_port=str(port))
    node.call("ACL", "SETUSER", "app", "on", ">pw", "+sentinel|masters", "+subscribe", "&+switch-master")
    node.call("CONFIG", "SET", "requirepass", "secret")
    with connect(port) as link, connect(node.port, password="secret") as admin:
        masters = ("SENTINEL", "MASTERS")
        replies = link.pipeline([masters, ("ROLE",), ("AUTH", "app", "pw"), masters, FAILOVER, ("SUBSCRIBE", "x")])
        assert [str(reply).split()[0] for reply in replies] == ["NOAUTH", "NOAUTH", "OK", "[]", "NOPERM", "NOPERM"]
        link.call("SUBSCRIBE", "+switch-master")
        admin.call("ACL", "SETUSER", "app", "resetchannels")
        with pytest.raises(ConnectionLostError):
            link.receive()
