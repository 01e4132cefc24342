"""The gateway between real processes: a cluster of three shards behind one port, through failures."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from typing import Any

import pytest
import redis
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.gossip.slots import home_slot
from pyredis_cluster.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster, Node
from redis.backoff import NoBackoff
from redis.retry import Retry

from ...conftest import Processes, free_port, wait_until

OPTIONS = {"cluster_databases": "16", "cluster_whole_databases": "1-15", "enable_debug_command": "yes"}
TIMEOUT_S = 30.0
WHOLE = 1


class Behind:
    """A cluster, and the gateway of a node without slots."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.port = cluster.nodes[-1].port + GATEWAY_PORT_OFFSET
        assert cluster.nodes[-1] not in cluster.replicas_of(self.home())

    def client(self, database: int, **options: Any) -> redis.Redis:
        """client(1) -> redis-py's client for a single server."""
        once = Retry(NoBackoff(), 0)
        options = {"port": self.port, "socket_timeout": TIMEOUT_S, "decode_responses": True, "retry": once} | options
        return redis.Redis(db=database, **options)

    def home(self, database: int = WHOLE) -> Node:
        """home(1) -> who leads the shard that has that whole database."""
        return self.cluster.primary_for("", database)


def info(node: Node, section: str) -> dict[str, str]:
    """info(node, "clients") -> that section's fields."""
    lines = node.call("INFO", section).decode().split("\r\n")
    return dict(line.split(":", 1) for line in lines if ":" in line)


@pytest.fixture(scope="module")
def behind() -> Iterator[Behind]:
    with LocalCluster() as cluster:
        yield Behind(cluster)


@pytest.fixture
def clean(behind: Behind) -> Iterator[Behind]:
    behind.client(0).flushall()
    yield behind


def test_commands_on_many_keys_are_split_and_joined(clean: Behind) -> None:
    client = clean.client(0)
    names = [f"key:{number}" for number in range(50)]
    assert client.mset(dict(zip(names, names, strict=True)))
    assert client.mget(*names, "none") == [*names, None]
    assert client.dbsize() == 50
    assert sorted(client.keys("key:*")) == sorted(names)
    assert sorted(client.scan_iter(count=7)) == sorted(names)
    assert client.randomkey() in names
    assert client.exists(*names) == 50
    assert client.delete(*names[:20], "none") == 20
    assert client.flushdb()
    assert client.dbsize() == 0


def test_replies_of_many_nodes_come_in_the_client_s_order(clean: Behind) -> None:
    with clean.client(0).pipeline(transaction=False) as pipeline:
        for number in range(300):
            pipeline.set(f"k{number}", number)
            pipeline.get(f"k{number}")
            if number % 50 == 0:
                pipeline.mget("k0", f"k{number}")
        replies = [reply for reply in pipeline.execute() if isinstance(reply, str)]
    assert replies == [str(number) for number in range(300)]


def test_a_whole_database_takes_any_keys_together(clean: Behind) -> None:
    client = clean.client(WHOLE)
    client.rpush("a", 3, 1, 2)
    client.mset({"w1": 9, "w2": 8, "w3": 7})
    assert client.sort("a", by="w*") == ["3", "2", "1"]
    assert client.rename("a", "another")
    assert client.blpop(["none", "another"], 1) == ("another", "3")
    assert client.eval("return redis.call('MGET', unpack(KEYS))", 2, "w1", "w3") == ["9", "7"]
    assert client.transaction(lambda pipe: [pipe.multi(), pipe.get("w1"), pipe.incr("w2")], "w1", "w3") == ["9", 9]
    assert client.dbsize() == 4
    assert clean.client(2).dbsize() == 0
    assert info(clean.home(), "keyspace").keys() == {"db1"}


def test_transactions_where_keys_are_spread(clean: Behind) -> None:
    client = clean.client(0)
    with client.pipeline() as pipeline:
        assert pipeline.set("{x}a", 1).get("{x}a").execute() == [True, "1"]
        with pytest.raises(redis.ResponseError, match="whole database"):
            pipeline.set("a", 1).set("b", 1).execute()
    with client.pipeline() as pipeline:
        pipeline.watch("{x}a")
        client.set("{x}a", 2)
        pipeline.multi()
        pipeline.set("{x}a", 3)
        with pytest.raises(redis.WatchError):
            pipeline.execute()
    with pytest.raises(redis.ResponseError, match="whole database"):
        client.rename("a", "b")


def test_a_refused_transaction_leaves_no_watched_keys(clean: Behind) -> None:
    client = clean.client(0)
    for _ in range(2):  # the second client may get the first one's connection
        with client.pipeline() as pipeline:
            pipeline.watch("{x}a")
            pipeline.multi()
            with pytest.raises(redis.ResponseError, match="whole database"):
                pipeline.set("{x}a", 1).set("b", 1).execute()
        client.set("{x}a", 2)
        assert client.transaction(lambda pipe: [pipe.multi(), pipe.incr("{x}a")], "{x}b") == [3]


def test_watched_keys_and_another_database(clean: Behind) -> None:
    elsewhere = next(database for database in range(2, 16) if clean.home(database) is not clean.home())
    for database, is_kept in ((elsewhere, False), (0, False), (WHOLE, True)):
        client = clean.client(WHOLE, single_connection_client=True)
        assert client.execute_command("WATCH", "watched")
        assert client.execute_command("SELECT", database)
        assert client.execute_command("SET", "a", 1)
        assert client.execute_command("MULTI")
        assert client.execute_command("INCR", "a") == "QUEUED"
        assert client.execute_command("exec") == ([2] if is_kept else None), "nobody can say whether they have changed"
        assert client.execute_command("WATCH", "watched"), "the transaction has ended"
        assert client.execute_command("GET", "a") == ("2" if is_kept else "1")


@pytest.mark.parametrize("database", [0, WHOLE])
def test_a_transaction_that_may_have_run_is_not_said_to_have_failed(clean: Behind, database: int) -> None:
    """Who watched keys would otherwise believe that somebody else has changed them."""
    client = clean.client(database)
    home = clean.home() if database else clean.cluster.primary_for("b")
    with client.pipeline() as pipeline:
        pipeline.watch("b")
        pipeline.multi()
        pipeline.set("b", 1)
        home.freeze()
        killing = threading.Timer(0.2, home.kill)
        killing.start()
        with pytest.raises(redis.WatchError, match="ConnectionError"):  # so says redis-py if the connection is lost
            pipeline.execute()
        killing.join()
    clean.cluster.wait_until_ok()
    home.restart()
    clean.cluster.wait_until_ok()


def test_all_nodes_agree_on_which_databases_are_whole(clean: Behind) -> None:
    nodes, client = clean.cluster.nodes, clean.client(3)
    client.mset({"a": 1, "b": 2})
    with pytest.raises(NodeRefused, match="database 3 has keys at"):
        nodes[-1].call("CONFIG", "SET", "cluster-whole-databases", "1-2")
    client.flushdb()
    nodes[-1].call("CONFIG", "SET", "cluster-whole-databases", "1-2")
    for node in nodes:
        wait_until(lambda node=node: node.call("CONFIG", "GET", "cluster-whole-databases")[1] == b"1-2", "it is told")
    assert client.mset({name: name for name in "abcdefgh"})
    assert len({clean.cluster.primary_for(name) for name in "abcdefgh"}) == 3
    with pytest.raises(redis.ResponseError, match="whole database"):
        client.rename("a", "b")
    client.flushdb()
    assert clean.client(0).config_set("cluster-whole-databases", "1-15")
    wait_until(lambda: client.mset({"a": 1, "b": 2}) and client.rename("a", "b"), "the gateway is told")


def test_subscriptions_and_who_is_asked_about_itself(clean: Behind) -> None:
    client = clean.client(WHOLE, protocol=3)
    assert client.info("server")["redis_mode"] == "standalone"
    with pytest.raises(redis.ResponseError, match="cluster support disabled"):
        client.execute_command("CLUSTER", "INFO")
    with clean.client(0).pubsub() as messages:
        messages.subscribe("news")
        assert messages.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
        client.publish("news", "hello")
        assert messages.get_message(timeout=TIMEOUT_S)["data"] == "hello"


def test_users_are_those_of_the_nodes(clean: Behind) -> None:
    for node in clean.cluster.nodes:
        node.call("ACL", "SETUSER", "bob", "on", ">secret", "~own:*", "+get", "+set", "+select")
    with pytest.raises(redis.AuthenticationError):
        clean.client(WHOLE, username="bob", password="wrong").get("own:a")
    bob = clean.client(WHOLE, username="bob", password="secret")
    assert bob.set("own:a", 1)
    with pytest.raises(redis.exceptions.NoPermissionError):
        bob.get("other")
    clean.home().call("ACL", "DELUSER", "bob")
    with pytest.raises(redis.exceptions.AuthenticationError):
        clean.client(WHOLE, username="bob", password="secret").get("own:a")


def test_many_clients_share_a_few_connections(clean: Behind) -> None:
    home = clean.home()
    before = int(info(home, "clients")["connected_clients"])
    clients = [clean.client(WHOLE) for _ in range(20)]
    for number, client in enumerate(clients):
        client.set(f"k{number}", number)
        assert client.blpop(["none"], 0.01) is None
        client.rpush(f"list{number}", "a")
        assert client.transaction(lambda pipe: [pipe.multi(), pipe.incr("count")], "watched") == [number + 1]
    assert [client.get(f"k{number}") for number, client in enumerate(clients)] == [str(n) for n in range(20)]
    assert int(info(home, "clients")["connected_clients"]) - before <= 4, "two shared ones, and one that was lent"


def test_a_client_that_waits_for_replicas_has_written_on_another_connection(clean: Behind) -> None:
    client = clean.client(WHOLE)
    client.set("a", 1)
    assert client.wait(1, int(TIMEOUT_S * 1000)) == 1
    assert client.wait(2, 1) == 1


def test_who_asks_about_its_connection_has_one_of_its_own(clean: Behind) -> None:
    client = clean.client(WHOLE, client_name="worker", single_connection_client=True)
    assert client.client_getname() == "worker"
    assert [each["name"] for each in client.client_list() if int(each["id"]) == client.client_id()] == ["worker"]


def test_a_connection_goes_on_when_its_last_subscription_has_ended(clean: Behind) -> None:
    with socket.create_connection(("127.0.0.1", clean.port), TIMEOUT_S) as sock, sock.makefile("rb") as replies:
        sock.sendall(b"SUBSCRIBE a b\r\nGET k\r\nUNSUBSCRIBE\r\nSET k v\r\nGET k\r\n")
        lines = [replies.readline() for _ in range(12 + 1 + 12 + 1 + 2)]
    assert lines[12].startswith(b"-ERR Can't execute 'get'")
    assert lines[-3:] == [b"+OK\r\n", b"$1\r\n", b"v\r\n"]


def test_a_slow_node_holds_up_only_who_needs_it(clean: Behind) -> None:
    home, waited = clean.home(), []
    client = clean.client(next(d for d in range(2, 16) if clean.home(d) is not home))
    assert client.ping(), "its connection is there"
    home.call("CLIENT", "PAUSE", 60_000)
    waiting = threading.Thread(target=lambda: waited.append(clean.client(WHOLE).set("a", 1)))
    waiting.start()
    assert all(client.set("b", number) for number in range(100))
    assert not waited
    home.call("CLIENT", "UNPAUSE")
    waiting.join()
    assert waited == [True]


def test_clients_outlive_the_node_that_has_their_database(clean: Behind) -> None:
    """Blocked, counting, in a transaction: no write is applied twice, and who can't be told loses the connection."""
    client, popped = clean.client(WHOLE), []
    waiting = threading.Thread(target=lambda: popped.append(clean.client(WHOLE).blpop(["queue"], 0)))
    going_on = threading.Event()
    attempts = count()

    def increment() -> None:
        own = clean.client(WHOLE)
        while not going_on.is_set():
            next(attempts)
            with suppress(redis.ConnectionError):
                own.incr("count")

    counting = threading.Thread(target=increment)
    waiting.start()
    counting.start()
    with client.pipeline() as pipeline:
        client.set("watched", 1)
        pipeline.watch("watched")
        lost = clean.home()
        wait_until(lambda: int(client.get("count") or 0) > 10, "it counts")
        lost.kill()
        assert client.set("after", 1)
        pipeline.multi()
        pipeline.set("watched", 2)
        with pytest.raises(redis.WatchError):
            pipeline.execute()
    before = int(client.get("count"))
    wait_until(lambda: int(client.get("count")) > before, "it counts again")
    going_on.set()
    counting.join()
    client.rpush("queue", "job")
    waiting.join()
    assert popped == [("queue", "job")]
    assert int(client.get("count")) <= next(attempts)
    lost.restart()
    clean.cluster.wait_until_ok()


def test_a_gateway_of_its_own_finds_the_cluster_and_follows_a_failover(clean: Behind, processes: Processes) -> None:
    port = free_port()
    seed = f"127.0.0.1:{clean.cluster.nodes[0].port}"
    processes.node(gateway_port=str(port), gateway_nodes=seed)
    client = redis.Redis(port=port, db=WHOLE, socket_timeout=TIMEOUT_S)
    assert client.mset({"a": 1, "b": 2})
    clean.cluster.failover("a" if clean.home() is clean.cluster.primary_for("a") else "b")
    assert client.mget("a", "b") == [b"1", b"2"]
    assert redis.Redis(port=port, socket_timeout=TIMEOUT_S).dbsize() == 0
    clean.cluster.wait_until_ok()


def test_a_whole_database_moves_with_its_slot(clean: Behind) -> None:
    client, source, slot = clean.client(WHOLE), clean.home(), home_slot(WHOLE)
    client.mset({f"key:{number}": number for number in range(2000)})
    assert source.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 0, "that is asked of database 0"
    target = next(node for node in map(clean.home, range(2, 16)) if node is not source)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.call("CLUSTER", "MYID"))
    client.incr("moving")
    while clean.home() is not target:
        client.incr("moving")
    assert client.dbsize() == 2001
    assert client.mget("key:7", "key:1999") == ["7", "1999"]
    wait_until(lambda: "db1" not in info(source, "keyspace"), "the source is empty")


def test_alternating_local_and_remote_keys_get_one_reply_each(clean: Behind) -> None:
    client = clean.client(0, port=clean.cluster.primary_for("b").port + GATEWAY_PORT_OFFSET)
    client.mset({"a": "a", "b": "b"})
    for _ in range(5):
        pipeline = client.pipeline(transaction=False)
        assert pipeline.get("b").get("a").get("b").get("a").execute() == [*"baba"]
        assert client.echo("end") == "end"
