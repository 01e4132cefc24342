"""Metadata, observers, background tasks and fan-out, on real nodes."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import redis
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.testing import LocalCluster, LocalNode

from tests.support.processes import wait_for_cluster_ok, wait_until

pytestmark = pytest.mark.system

TALLY = str(Path(__file__).with_name("tally.py"))
KEYS = [f"t:{number}" for number in range(30)]


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[LocalCluster]:
    users = {"reader": "+@all -@admin %R~t:*", "stranger": "+@all -@admin ~t:1*", "writer": "+@write +cluster ~x"}
    with LocalCluster(modules=[TALLY], password="secret", users=users) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster: LocalCluster) -> LocalCluster:
    shared_cluster.reset()
    fill(shared_cluster)
    return shared_cluster


def fill(cluster: LocalCluster) -> None:
    with redis.RedisCluster.from_url(cluster.url) as client:
        for key in KEYS:
            client.hset(key, "n", 1)
    cluster.primary_for("t:0", 0).call("TALLY.CREATE", "all", "t:")


def connect(url: str, database: int = 0) -> closing[redis.Redis]:
    client = redis.Redis.from_url(url, single_connection_client=True, retry=None, socket_timeout=120)
    client.execute_command("SELECT", database)
    return closing(client)


def sums(cluster: LocalCluster) -> set[int]:
    return {node.call("TALLY.SUM", "all") for node in cluster.nodes if node.responsive}


def test_every_node_answers_for_the_whole_cluster(cluster: LocalCluster) -> None:
    assert sums(cluster) == {30}
    assert cluster.nodes[2].call("TALLY.DROP", "all") == 30
    assert [node.call("TALLY.LIST") for node in cluster.nodes] == [[]] * 6
    wait_until(lambda: not any(node.call("DBSIZE") for node in cluster.nodes), "the deletions")


def test_pipeline_through_the_gateway_sees_its_own_writes(cluster: LocalCluster) -> None:
    with connect(cluster.gateway_url) as client:
        connection = client.connection
        for key in KEYS:
            connection.send_packed_command(connection.pack_commands([("HINCRBY", key, "n", 1), ("TALLY.SUM", "all")]))
        assert [connection.read_response() for _ in KEYS * 2][1::2] == [*range(31, 61)]


def test_concurrent_updates_have_one_winner_and_lose_nothing(cluster: LocalCluster) -> None:
    def create_all(index: int) -> list[Any]:
        with connect(cluster.nodes[index].url) as client:
            pipeline = client.pipeline(transaction=False)
            for key in KEYS:
                pipeline.execute_command("TALLY.CREATE", key, index).execute_command(
                    "TALLY.CREATE", f"{key}/{index}", ""
                )
            return pipeline.execute(raise_on_error=False)

    with ThreadPoolExecutor() as pool:
        replies = [*pool.map(create_all, range(3))]
    assert [each.count(b"OK") for each in zip(*replies, strict=True)] == [1, 3] * 30
    assert len(cluster.nodes[5].call("TALLY.LIST")) == 121


@pytest.mark.long
def test_repeatable_write_survives_concurrent_updates(cluster: LocalCluster) -> None:
    def create_and_drop(index: int) -> None:
        with connect(cluster.nodes[index].url) as client:
            for _ in range(20):
                client.execute_command("TALLY.CREATE", index, "none:")
                client.execute_command("TALLY.DROP", index)

    with ThreadPoolExecutor() as pool:
        list(pool.map(create_and_drop, range(3)))
    assert cluster.nodes[0].call("TALLY.LIST") == [b"all"]


def test_command_that_has_written_does_not_start_again_on_other_metadata(cluster: LocalCluster) -> None:
    first, second, _ = cluster.nodes[:3]
    first.call("CONFIG", "SET", "tally.ready", "no")
    with connect(first.url) as client:
        client.connection.send_command("TALLY.DROP", "all")
        wait_until(lambda: not any(node.call("DBSIZE") for node in cluster.nodes), "the deletions")
        second.call("TALLY.DROP", "all")
        second.call("TALLY.CREATE", "all", "c")
        second.call("HSET", "c", "n", 7)
        first.call("CONFIG", "SET", "tally.ready", "yes")
        with pytest.raises(redis.ResponseError, match="may have run in part"):
            client.connection.read_response()
    assert sums(cluster) == {7}


def test_update_is_on_every_shard_when_it_is_acknowledged(cluster: LocalCluster) -> None:
    for key in KEYS:
        cluster.nodes[0].call("TALLY.CREATE", key, "")
        assert len({node.call("CATALOG", "STATUS")[0] for node in cluster.nodes[2::-1]}) == 1


def test_commands_run_although_the_client_has_closed_its_side(cluster: LocalCluster) -> None:
    with socket.create_connection(("127.0.0.1", cluster.nodes[1].port)) as sock, sock.makefile("rb") as replies:
        sock.sendall(b"AUTH secret\r\nTALLY.SUM all\r\nTALLY.DROP all\r\nPING\r\n")
        sock.shutdown(socket.SHUT_WR)
        assert replies.read().split() == [b"+OK", b":30", b":30", b"+PONG"]


def test_metadata_of_another_cluster_is_dropped() -> None:
    options: dict[str, Any] = {"modules": [TALLY], "settings": {"cluster-secret": "s" * 40}}
    with LocalCluster(2, 0, **options) as cluster, LocalCluster(1, 0, **options) as other:
        fill(cluster)
        [stranger], home = other.nodes, cluster.nodes[0]
        for name in "abc":
            stranger.call("TALLY.CREATE", name, "")
        stranger.call("SAVE")
        stranger.call("CLUSTER", "FLUSHSLOTS")
        node_id, address, *_ = stranger.call("CLUSTER", "NODES").split()
        home.call("CLUSTER", "MEET", "127.0.0.1", stranger.port, address.partition(b"@")[2].partition(b",")[0])
        wait_until(lambda: node_id in home.call("CLUSTER", "NODES"), "the handshake")
        wait_for_cluster_ok(stranger)
        assert stranger.call("TALLY.LIST") == [b"all"]
        home.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1, 1, "NODE", node_id)
        wait_until(lambda: b"connected 1\n" in stranger.call("CLUSTER", "NODES"), "the migration")
        stranger.kill()
        stranger.restart()  # from its old file
        wait_for_cluster_ok(stranger)
        assert [node.call("TALLY.LIST") for node in (stranger, *cluster.nodes)] == [[b"all"]] * 3

        home.kill()
        home.restart()  # without a file
        wait_for_cluster_ok(home)
        assert home.call("TALLY.LIST") == [b"all"]


def test_home_that_was_flushed_does_not_take_another_shards_copy() -> None:
    with LocalCluster(2, 0, modules=[TALLY]) as cluster:
        fill(cluster)
        home, other = cluster.nodes
        other.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")  # It cannot offer its copy.
        home.kill()
        home.restart()
        wait_for_cluster_ok(home)
        home.call("FLUSHALL")
        other.call("CONFIG", "SET", "masteruser", "", "masterauth", "")
        assert [node.call("TALLY.LIST") for node in cluster.nodes] == [[], []]


def test_home_slot_moves_key_by_key(cluster: LocalCluster) -> None:
    cluster.move_slot("", cluster.nodes[1], 0)
    cluster.nodes[0].call("TALLY.CREATE", "more", "")
    assert [node.call("TALLY.LIST") for node in cluster.nodes] == [[b"all", b"more"]] * 6


def test_only_a_flush_of_the_home_slot_clears_metadata(cluster: LocalCluster) -> None:
    flushed = cluster.nodes[1].call("DBSIZE")
    cluster.nodes[1].call("FLUSHALL")
    assert sums(cluster) == {30 - flushed}
    cluster.nodes[0].call("FLUSHDB")
    assert [node.call("TALLY.LIST") for node in reversed(cluster.nodes)] == [[]] * 6


@pytest.mark.parametrize("through_gateway", [False, True])
def test_transaction_that_needs_other_shards_is_aborted(cluster: LocalCluster, through_gateway: bool) -> None:
    with connect(cluster.gateway_url if through_gateway else cluster.primary_for("t:0", 0).url) as client:
        client.execute_command("MULTI")
        client.execute_command("HINCRBY", "t:0", "n", 5)
        with pytest.raises(redis.ResponseError, match="not supported in a transaction"):
            client.execute_command("TALLY.SUM", "all")
        with pytest.raises(redis.exceptions.ExecAbortError):
            client.execute_command("EXEC")
        with pytest.raises(redis.ResponseError, match="needs other shards"):
            client.eval("return redis.call('TALLY.SUM', 'all')", 0)
    assert sums(cluster) == {30}


def test_transaction_in_an_unsharded_database_sees_its_writes(cluster: LocalCluster) -> None:
    with connect(cluster.gateway_url, 1) as client:
        with pytest.raises(redis.ResponseError, match="not supported in a transaction"):
            client.pipeline().execute_command("TALLY.CREATE", "all", "").execute()
        client.execute_command("TALLY.CREATE", "all", "")
        transaction = client.pipeline().hset("a", "n", 2).hset("b", "n", 3)
        assert transaction.execute_command("TALLY.SUM", "all").execute()[-1] == 5
    for node in cluster.nodes:
        with connect(node.url, 1) as client:
            assert client.execute_command("TALLY.SUM", "all") == 5


def test_caller_needs_permission_on_every_shard(cluster: LocalCluster) -> None:
    with connect(cluster.url_for("stranger")) as client, pytest.raises(redis.exceptions.NoPermissionError):
        client.execute_command("TALLY.SUM", "all")
    with connect(cluster.url_for("reader")) as client:
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.execute_command("TALLY.DROP", "all")
        assert client.execute_command("TALLY.SUM", "all") == 30
        for rules in (["-tally.sum"], ["+tally.sum", "resetkeys"]):
            cluster.nodes[2].call("ACL", "SETUSER", "reader", *rules)
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command("TALLY.SUM", "all")


@pytest.mark.parametrize(
    "command",
    [
        ("CLUSTER", "FANOUT", "", "", ""),
        ("METADATA", "UPDATE", 0, 1 << 62, b"\x80"),
        ("METADATA", "RESTORE", b"\x80"),
    ],
)
def test_ordinary_user_cannot_act_as_a_node(cluster: LocalCluster, command: tuple[Any, ...]) -> None:
    with redis.Redis.from_url(cluster.url_for("writer")) as client:
        with pytest.raises(redis.ResponseError, match=r"Only other nodes|only in a replication|to access a key"):
            client.execute_command(*command)
        assert sums(cluster) == {30}


def test_fan_out_leaves_no_reference_cycles(cluster: LocalCluster) -> None:
    def count_garbage() -> list[int]:
        for node in cluster.nodes[:3]:
            node.call("CLIENT", "KILL", "TYPE", "normal")
            node.call("TALLY.CREATE", "other", "x")
            node.call("TALLY.DROP", "other")
            for command in ("TALLY.DROP", "TALLY.SUM"):
                with pytest.raises(NodeRefused, match="no such tally"):
                    node.call(command, "other")
        return [node.call("DEBUG", "COLLECT-GARBAGE") for node in cluster.nodes[:3]]

    count_garbage()
    assert count_garbage() == [0, 0, 0]


def test_incomplete_result_is_an_error(cluster: LocalCluster) -> None:
    first, second, third = cluster.nodes[:3]
    assert sums(cluster) == {30}
    first.call("CONFIG", "SET", "fan-out-timeout-ms", 200)
    second.call("CONFIG", "SET", "tally.ready", "no")
    with pytest.raises(NodeRefused, match="TRYAGAIN"):
        first.call("TALLY.SUM", "all")
    with connect(third.url) as client:
        client.connection.send_command("TALLY.SUM", "all")
        wait_until(lambda: b"blocked_clients:1" in third.call("INFO", "clients"), "the query to wait")
        second.call("CONFIG", "SET", "tally.ready", "yes")
        assert client.connection.read_response() == 30
    target = second if cluster.primary_for("t:0", 0) is third else third
    with cluster.moving_slot("t:0", target, 0), pytest.raises(NodeRefused, match="TRYAGAIN"):
        first.call("TALLY.SUM", "all")
    third.freeze()
    with pytest.raises(NodeRefused, match="TRYAGAIN"):
        first.call("TALLY.SUM", "all")


def test_query_starts_again_if_permissions_change_while_it_waits(cluster: LocalCluster) -> None:
    first, second = cluster.nodes[:2]
    for node in cluster.nodes:
        node.call("ACL", "SETUSER", "leaver", "on", "nopass", "+@all", "~t:*")
    second.call("CONFIG", "SET", "tally.ready", "no")
    with connect(first.url) as client:
        client.auth("any", "leaver")
        client.connection.send_command("TALLY.SUM", "all")
        wait_until(lambda: b"blocked_clients:1" in first.call("INFO", "clients"), "the query to wait")
        first.call("ACL", "SETUSER", "leaver", "resetkeys")
        second.call("CONFIG", "SET", "tally.ready", "yes")
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.connection.read_response()


def test_local_command_starts_again_if_slots_leave_while_it_waits() -> None:
    settings = {"cluster-allow-replica-migration": "no"}
    with LocalCluster(2, 0, modules=[TALLY], settings=settings) as cluster, connect(cluster.nodes[0].url) as client:
        fill(cluster)
        first, second = cluster.nodes
        second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 8192, 16383, "NODE", first.call("CLUSTER", "MYID"))
        wait_until(lambda: first.call("DBSIZE") == 30 and not second.call("INFO", "keyspace").count(b"db0"), "the move")
        assert first.call("TALLY.SUM", "all") == 30
        first.call("CONFIG", "SET", "tally.ready", "no")
        client.connection.send_command("TALLY.SUM", "all")
        cluster.move_slot("t:0", second, 0)
        first.call("CONFIG", "SET", "tally.ready", "yes")
        assert client.connection.read_response() == 30


def test_query_waits_for_a_failover_in_sync_mode_under_tls() -> None:
    with LocalCluster(modules=[TALLY], durability="sync", tls=True, replicas=2, shards=2) as cluster:
        fill(cluster)
        cluster.nodes[0].kill()
        assert cluster.nodes[1].call("TALLY.SUM", "all") == 30


# A single node


@pytest.fixture
def single() -> Iterator[LocalNode]:
    with LocalNode(modules=[TALLY], settings={"appendonly": "yes", "aof-use-rdb-preamble": "no"}) as node:
        node.call("HSET", "t:1", "n", 1)
        node.call("TALLY.CREATE", "all", "t:")
        node.call("HSET", "t:2", "n", 2)
        yield node


def test_metadata_survives_every_kind_of_load(single: LocalNode) -> None:
    for command in (["DEBUG", "LOADAOF"], ["DEBUG", "RELOAD"], ["BGREWRITEAOF"], ["DEBUG", "LOADAOF"]):
        single.call(*command)
        wait_until(lambda: b"aof_rewrite_in_progress:0" in single.call("INFO", "persistence"), "the rewrite")
        assert single.call("TALLY.SUM", "all") == 3
    single.call("SWAPDB", 0, 1)
    assert single.call("TALLY.LIST") == []
    with LocalNode(modules=[TALLY]) as replica:
        replica.call("REPLICAOF", single.host, single.port)
        wait_until(lambda: b"master_link_status:up" in replica.call("INFO", "replication"), "the sync")
        single.call("SWAPDB", 0, 1)
        wait_until(lambda: replica.call("TALLY.UNREAD") == 2, "the scan")
        assert replica.call("TALLY.SUM", "all") == 3
        single.call("FLUSHALL")
        wait_until(lambda: replica.call("TALLY.LIST") == [], "the flush")


@pytest.mark.parametrize("is_in_snapshot", [False, True])
def test_replica_without_the_module_does_not_skip_metadata(single: LocalNode, is_in_snapshot: bool) -> None:
    if not is_in_snapshot:
        single.call("FLUSHALL")
    with LocalNode() as replica:
        replica.call("REPLICAOF", single.host, single.port)
        if not is_in_snapshot:
            wait_until(lambda: b"master_link_status:up" in replica.call("INFO", "replication"), "the sync")
            single.call("TALLY.CREATE", "all", "t:")
            single.call("SET", "later", 1)
        wait_until(lambda: "needs the module tally" in replica.log, "the error")
        assert replica.call("DBSIZE") == 0


def test_command_that_has_written_stops_at_swapdb(single: LocalNode) -> None:
    with connect(single.url, 1) as client:
        client.execute_command("TALLY.CREATE", "all", "t:")
        single.call("CONFIG", "SET", "tally.ready", "no")
        client.connection.send_command("TALLY.DROP", "all")
        wait_until(lambda: b"blocked_clients:1" in single.call("INFO", "clients"), "the pause")
        single.call("SWAPDB", 0, 1)
        single.call("CONFIG", "SET", "tally.ready", "yes")
        with pytest.raises(redis.ResponseError, match="may have run in part"):
            client.connection.read_response()
        assert client.dbsize() == 2


def test_pattern_does_not_cover_the_empty_key(single: LocalNode) -> None:
    single.call("TALLY.CREATE", "everything", "")
    single.call("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "%R~*")
    with redis.Redis(port=single.port, username="reader", password="any") as client:
        assert client.execute_command("TALLY.SUM", "everything") == 3
        single.call("HSET", "", "n", 4)
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.execute_command("TALLY.SUM", "everything")
        assert client.execute_command("TALLY.SUM", "all") == 3


def test_module_can_reject_metadata(single: LocalNode) -> None:
    with pytest.raises(NodeRefused, match="invalid prefix"):
        single.call("TALLY.CREATE", "other", "invalid")
    assert single.call("TALLY.LIST") == [b"all"]


def test_expired_keys_and_fields_are_absent_before_they_are_deleted(single: LocalNode) -> None:
    single.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    single.call("PEXPIRE", "t:1", 50)
    single.call("HPEXPIRE", "t:2", 50, "FIELDS", 1, "n")
    wait_until(lambda: single.call("TALLY.SUM", "all") == 0, "the expiry")
    assert single.call("DBSIZE") == 2


@pytest.mark.allow_internal_errors("poisoned")
def test_observer_that_raises_is_replaced(single: LocalNode) -> None:
    single.call("SET", "poison", 1)
    single.call("HSET", "t:3", "n", 4)
    assert single.call("TALLY.SUM", "all") == 7
    assert "poisoned" in single.log


@pytest.mark.c_extension
def test_native_memory_counts_until_it_is_freed(single: LocalNode) -> None:
    single.call("TALLY.RESERVE", 1 << 30)
    single.call("CONFIG", "SET", "maxmemory", "512mb")
    with pytest.raises(NodeRefused, match="OOM"):
        single.call("SET", "a", 1)
    single.call("FLUSHALL")
    assert single.call("SET", "a", 1) == b"OK"
