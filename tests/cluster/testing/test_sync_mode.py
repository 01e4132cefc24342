"""`LocalCluster(durability="sync")`, and sync mode together with the gateway, ACL, eviction, WAIT and scripts."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from select import select

import pytest
import redis
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster, Node

from tests.support.processes import START_TIMEOUT_S, wait_until

KEY = "{k}"
QUIET_S = 0.2
"""How long a socket must stay silent for its reply to count as held."""
SETTINGS = {"cluster-node-timeout": 30_000, "notify-keyspace-events": "KEA", "requirepass": "secret"}


@pytest.fixture(scope="module")
def cluster(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(2, 1, durability="sync", settings=SETTINGS) as started:
        yield started


def roles(cluster: LocalCluster) -> tuple[Node, Node, int]:
    """Return the primary of KEY, its replica, and the gateway port of a node in the other shard."""
    cluster.wait_until_ok()
    primary = cluster.primary_for(KEY)
    (replica,) = cluster.replicas_of(primary)
    other = next(node for node in cluster.nodes if node not in (primary, replica))
    return primary, replica, other.port + GATEWAY_PORT_OFFSET


@contextmanager
def frozen(node: Node) -> Iterator[None]:
    node.freeze()
    try:
        yield
    finally:
        node.thaw()


def connect(stack: ExitStack, port: int, login: str = "secret") -> socket.socket:
    sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), START_TIMEOUT_S))
    send(sock, f"AUTH {login}")
    receive_until(sock, b"+OK\r\n")
    return sock


def send(sock: socket.socket, *commands: str) -> None:
    sock.sendall(encode_commands(command.encode().split() for command in commands))


def receive_until(sock: socket.socket, end: bytes) -> None:
    data = b""
    while not data.endswith(end):
        chunk = sock.recv(1 << 20)
        assert chunk, data
        data += chunk


def test_reset_empties_the_cluster_without_replacing_it(cluster: LocalCluster) -> None:
    cluster.reset()
    pids = [node.pid for node in cluster.nodes]
    cluster.primary_for(KEY).call("SET", KEY, 1)
    cluster.reset()
    assert cluster.primary_for(KEY).call("INCR", KEY) == 1
    assert [node.pid for node in cluster.nodes] == pids


def test_unknown_durability_is_rejected() -> None:
    with pytest.raises(ValueError, match="expected 'async' or 'sync'"):
        LocalCluster(durability="quorum")


def test_gateway_on_another_node_reveals_nothing_uncommitted(cluster: LocalCluster) -> None:
    primary, replica, gateway = roles(cluster)
    with ExitStack() as stack:
        primary.call("CONFIG", "SET", "min-sync-replicas", 1)  # Otherwise it would drop the frozen replica.
        stack.callback(primary.call, "CONFIG", "SET", "min-sync-replicas", 0)
        subscriber, blocked, writer, reader = (connect(stack, gateway) for _ in range(4))
        send(subscriber, f"SUBSCRIBE __keyspace@0__:{KEY}")
        receive_until(subscriber, b":1\r\n")
        send(blocked, f"BLPOP {KEY}jobs 0")
        wait_until(lambda: b"blocked_clients:1" in primary.call("INFO", "clients"), "the client is blocked")
        for sock in (writer, reader):  # The gateway opens its connections to the primary.
            send(sock, f"STRLEN {KEY}other")
            receive_until(sock, b":0\r\n")
        with frozen(replica):
            send(writer, f"SET {KEY} new", f"LPUSH {KEY}jobs job")
            assert not select([subscriber, blocked, writer], [], [], QUIET_S)[0]
            send(reader, f"GET {KEY}")
            assert not select([subscriber, blocked, writer, reader], [], [], QUIET_S)[0]
        for sock, end in ((subscriber, b"set"), (blocked, b"job"), (writer, b":1"), (reader, b"new")):
            receive_until(sock, end + b"\r\n")


def test_gateway_keeps_a_client_blocked_through_a_planned_failover(cluster: LocalCluster) -> None:
    primary, _, gateway = roles(cluster)
    with redis.Redis(port=gateway, password="secret", socket_timeout=START_TIMEOUT_S) as client:
        with ThreadPoolExecutor(1) as pool:
            popped = pool.submit(client.blpop, [f"{KEY}queue"], 0)
            wait_until(lambda: b"blocked_clients:1" in primary.call("INFO", "clients"), "the client is blocked")
            assert cluster.failover(KEY) is not primary
            client.lpush(f"{KEY}queue", "job")
        assert popped.result() == (b"{k}queue", b"job")


def test_transactions_scripts_and_wait_of_a_restricted_user_are_held(cluster: LocalCluster) -> None:
    primary, replica, _ = roles(cluster)
    primary.call("ACL", "SETUSER", "app", "on", ">app", f"~{KEY}*", "+@all", "-@dangerous")
    requests = {
        b"*2\r\n:1\r\n:2\r\n": ("MULTI", f"INCR {KEY}a", f"INCR {KEY}a", "EXEC"),
        b":1\r\n": (f"EVAL return(redis.call('INCR',KEYS[1])) 1 {KEY}b",),
        b"+OK\r\n:1\r\n": (f"SET {KEY}c 1", "WAIT 1 0"),
    }
    with ExitStack() as stack:
        clients = {end: connect(stack, primary.port, "app app") for end in requests}
        with frozen(replica):
            for end, commands in requests.items():
                send(clients[end], *commands)
            assert not select([*clients.values()], [], [], QUIET_S)[0]
        for end, sock in clients.items():
            receive_until(sock, end)


def test_replica_has_the_same_keys_after_evictions(cluster: LocalCluster) -> None:
    primary, replica, _ = roles(cluster)
    with redis.Redis.from_url(primary.url) as client:
        primary.call("CONFIG", "SET", "repl-backlog-size", "64kb")  # It counts towards maxmemory.
        limit_bytes = client.info("memory")["used_memory"] + (1 << 20)
        primary.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", limit_bytes)
        for number in range(200):
            client.set(f"{KEY}{number}", b"v" * 50_000)
        primary.call("CONFIG", "SET", "maxmemory", 0)
        assert client.info("stats")["evicted_keys"]
    assert replica.call("DEBUG", "DIGEST") == primary.call("DEBUG", "DIGEST")


def key_of_other_shard(cluster: LocalCluster) -> str:
    return next(key for key in "abcdef" if cluster.primary_for(key) is not cluster.primary_for(KEY))


def test_open_slot_cannot_be_taken_in_a_transaction(cluster: LocalCluster) -> None:
    primary, _, _ = roles(cluster)
    target = cluster.primary_for(key_of_other_shard(cluster))
    primary.call("SET", f"{KEY}left", "kept")
    with cluster.moving_slot(KEY, target), redis.Redis.from_url(target.url) as client:
        take = ("SETSLOT", target.call("CLUSTER", "KEYSLOT", KEY), "NODE", target.call("CLUSTER", "MYID"))
        with pytest.raises(redis.ResponseError, match="inside MULTI"):
            client.pipeline().execute_command("CLUSTER", *take).execute()
    assert target.call("GET", f"{KEY}left") == b"kept"


@pytest.mark.long
def test_moving_slot_finishes_after_failovers_and_an_exception(cluster: LocalCluster) -> None:
    primary, _, _ = roles(cluster)
    other_key = key_of_other_shard(cluster)
    primary.call("MSET", KEY, 1, f"{KEY}left", 2)
    with pytest.raises(KeyError), cluster.moving_slot(KEY, cluster.primary_for(other_key)):
        cluster.failover(KEY)
        cluster.failover(other_key)
        raise KeyError
    assert cluster.primary_for(other_key).call("MGET", KEY, f"{KEY}left") == [b"1", b"2"]
    assert not {"MIGRATE", "RESTORE-ASKING"} & {args[0] for args in cluster.commands_seen}


def test_slot_can_be_moved_key_by_key(cluster: LocalCluster) -> None:
    primary, _, _ = roles(cluster)
    target = cluster.primary_for(key_of_other_shard(cluster))
    primary.call("SET", KEY, "moved")
    cluster.move_slot(KEY, target)
    assert target.call("GET", KEY) == b"moved"
    assert b"cluster_allow_data_loss:0" in target.call("INFO", "cluster")


@pytest.mark.parametrize(
    "script",
    [
        "return redis.call('SET', KEYS[1], 'late')",
        "#!lua\nreturn redis.call('SET', KEYS[1], 'late')",
    ],
)
def test_scripts_and_queued_transactions_cannot_write_with_too_few_replicas(cluster: LocalCluster, script: str) -> None:
    primary, _, _ = roles(cluster)
    primary.call("SET", KEY, "early")
    with ExitStack() as stack:
        queued = connect(stack, primary.port)
        send(queued, "MULTI", f"SET {KEY} late")
        receive_until(queued, b"+QUEUED\r\n")
        primary.call("CONFIG", "SET", "min-sync-replicas", 2)
        stack.callback(primary.call, "CONFIG", "SET", "min-sync-replicas", 0)
        with pytest.raises(NodeRefused, match="NOREPLICAS"):
            primary.call("EVAL", script, 1, KEY)
        send(queued, "EXEC")
        assert b"NOREPLICAS" in queued.recv(1000)
        assert primary.call("EVAL", "return redis.call('GET', KEYS[1])", 1, KEY) == b"early"


@pytest.mark.system
def test_primary_can_be_cut_off_although_its_replies_are_held() -> None:
    with LocalCluster(1, 2, durability="sync", settings={"cluster-node-timeout": 1000}) as cluster:
        primary = cluster.primary_for(KEY)
        primary.call("SET", KEY, "kept")
        with socket.create_connection(("127.0.0.1", primary.port)) as writer:
            for replica in cluster.nodes[1:]:
                replica.call("DEBUG", "CUT-OFF", primary.port)
            send(writer, f"SET {KEY} uncommitted")
            wait_until(lambda: b"cluster_held_output_bytes:0" not in primary.call("INFO", "cluster"), "a reply is held")
            cluster.partition([primary])
        wait_until(lambda: any(node.call("ROLE")[0] == b"master" for node in cluster.nodes[1:]), "it is replaced")
        cluster.heal()
        cluster.wait_until_ok()
        assert cluster.primary_for(KEY).call("GET", KEY) == b"kept"
