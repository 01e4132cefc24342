"""Replication roles, and the PSYNC position across restarts and promotions."""

import socket
from typing import Any

import pytest
import trio
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.replication.primary_link import LinkState
from pyredis_cluster.node.storage.keyspace.database import ExpiryPolicy

from tests.support.node import settle
from tests.support.processes import Processes, wait_until

REPLID = "a" * 40


def test_a_node_without_a_history_asks_for_a_full_sync(node: Any) -> None:
    assert node.server.replication.position() == ("?", -1)


def test_restored_replica_asks_for_the_offset_after_its_file(node: Any) -> None:
    replication = node.server.replication
    replication.follow("127.0.0.1", 1, connect=False)
    replication.restore(REPLID, 500, 3)
    assert replication.position() == (REPLID, 501)
    assert replication.link.client.db.index == 3


def test_a_restored_primary_serves_replicas_of_its_old_history(node: Any) -> None:
    replication = node.server.replication
    replication.restore(REPLID, 500, 0)
    assert replication.identity.replid != REPLID
    assert replication.offset == 500
    assert replication.identity.shares_history(REPLID, 501)
    assert not replication.identity.shares_history(REPLID, 502)
    assert replication.primary.backlog.start == 501


def test_partial_sync_with_a_new_primary_keeps_the_selected_database(node: Any) -> None:
    replication = node.server.replication
    replication.follow("127.0.0.1", 1, connect=False)
    replication.link.client.select(7)
    replication.follow("127.0.0.1", 2, connect=False)
    assert replication.link.client.db.index == 7


def test_following_keeps_the_history_and_a_promotion_starts_one(node: Any) -> None:
    replication = node.server.replication
    replication.primary.open_backlog()
    replid = replication.identity.replid
    node.ask("SET", "k", "v")
    offset = replication.offset
    replication.follow("127.0.0.1", 1, connect=False)
    assert replication.position() == (replid, offset + 1)
    replication.promote()
    assert (replication.identity.replid2, replication.identity.second_offset) == (replid, offset + 1)
    assert replication.offset == offset


def test_replica_rejects_writes_and_journals_nothing(node: Any) -> None:
    replication = node.server.replication
    replication.primary.open_backlog()
    replication.follow("127.0.0.1", 1, connect=False)
    assert node.error("SET", "k", "v") == "READONLY You can't write against a read only replica."
    node.ask("CONFIG", "SET", "replica-read-only", "no")
    offset = replication.offset
    assert node.ask("SET", "k", "v") == b"OK"
    assert replication.offset == offset


def test_replica_without_a_link_can_reject_stale_reads(node: Any) -> None:
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    assert node.ask("GET", "k") is None
    node.ask("CONFIG", "SET", "replica-serve-stale-data", "no")
    assert node.error("GET", "k").startswith("MASTERDOWN")
    assert "role:slave" in node.ask("INFO", "replication").decode()
    node.server.replication.link.state = LinkState.CONNECTED
    node.server.replication.link_changed()
    assert node.ask("GET", "k") is None


def test_writable_replica_expires_only_its_own_keys(node: Any) -> None:
    database = node.server.keyspace.databases[0]
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    node.ask("CONFIG", "SET", "replica-read-only", "no")
    database.put(b"primarys", b"5")
    database.expires.set(b"primarys", node.server.clock.unix_ms + 10)
    node.ask("SET", "ours", "1", "PX", 10)
    node.ask("SET", "later", "1", "PX", 1000)
    node.advance(20)
    node.server.replication.cron()
    node.server.replication.link.close()
    assert database.get_raw(b"ours") is None
    assert database.get_raw(b"later") == b"1"
    assert database.get_raw(b"primarys") == b"5"
    assert node.ask("EXISTS", "primarys") == 0
    assert database.get_raw(b"primarys") == b"5"
    assert node.ask("INCR", "primarys") == 1
    assert node.ask("TTL", "primarys") == -1


def test_demotion_unblocks_clients_and_counts_as_a_failed_call(node: Any) -> None:
    blpop = node.server.table.get(b"blpop")
    calls, failed = blpop.calls, blpop.failed  # The counters are shared by all servers in this process.
    assert node.run(b"BLPOP", b"l", b"0") == b""
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    assert bytes(node.client.out).startswith(b"-UNBLOCKED force unblock from blocking operation")
    assert (blpop.calls, blpop.failed) == (calls + 1, failed + 1)


def test_the_role_is_written_to_the_configuration(node: Any) -> None:
    node.server.replication.follow("127.0.0.1", 1234, connect=False)
    assert node.ask("CONFIG", "GET", "replicaof") == [b"replicaof", b"127.0.0.1 1234"]
    node.server.replication.promote()
    assert node.ask("CONFIG", "GET", "replicaof") == [b"replicaof", b""]


async def test_link_to_the_wrong_node_is_closed_before_any_data_arrives(node: Any, nursery: trio.Nursery) -> None:
    node.serve(nursery)
    with socket.create_server(("127.0.0.1", 0)) as server:
        replication = node.server.replication
        replication.follow("127.0.0.1", server.getsockname()[1], "b" * 40, connect=False)
        link = replication.link
        link.connect()
        await settle()
        peer, _ = server.accept()
        with peer:
            asked = peer.recv(4096)
            assert b"cluster-node-id" in asked and b"PSYNC" not in asked
            peer.sendall(b"+PONG\r\n-ERR Node ID mismatch: this node is '" + b"c" * 40 + b"'\r\n")
            await settle()
            assert link.state is LinkState.DOWN
            assert peer.recv(4096) == b""


def test_node_starts_as_a_replica_if_configured(make_node: Any) -> None:
    server = make_node(replicaof="127.0.0.1 1").server
    assert server.state.is_replica
    assert server.keyspace.expiry_policy is ExpiryPolicy.HIDE


@pytest.mark.parametrize("restarts", [False, True])
def test_promotion_passes_local_writes_to_the_aof_and_other_replicas(processes: Processes, restarts: bool) -> None:
    primary = processes.node(repl_diskless_sync_delay="0")
    options = {"replicaof": f"127.0.0.1 {primary.port}", "repl_diskless_sync_delay": "0"}
    writable = processes.node(appendonly="yes", appendfsync="always", aof_use_rdb_preamble="no", **options)
    writable.call("CONFIG", "SET", "replica-read-only", "no")  # A restart forgets this.
    sibling = processes.node(**options)
    primary.call("SET", "shared", 1)
    wait_until(lambda: writable.info("keyspace") and sibling.info("keyspace"), "the replicas are in sync")
    wait_until(writable.has_complete_aof, "the first AOF is written")
    primary.stop()
    writable.call("INCR", "local")
    if restarts:
        writable.call("BGREWRITEAOF")
        wait_until(writable.has_complete_aof, "the AOF has the local write")
        writable.stop()
        writable.start()
        writable.call("REPLICAOF", "NO", "ONE")
    else:
        with Connection("127.0.0.1", writable.port) as link:
            replies = link.pipeline(each.split() for each in ("MULTI", "REPLICAOF NO ONE", "INCR local", "EXEC"))
        assert "not ready" in str(replies[-1][1])
    wait_until(writable.has_complete_aof, "the AOF is rewritten")
    writable.call("INCR", "local")
    sibling.call("REPLICAOF", "127.0.0.1", writable.port)
    assert wait_until(lambda: sibling.call("GET", "local"), "the sibling is in sync") == b"2"
    writable.kill()
    writable.start()
    assert writable.call("GET", "local") == b"2"


@pytest.mark.parametrize(("appendonly", "command"), [("yes", "BGREWRITEAOF"), ("no", "SAVE")])
def test_restarted_replica_discards_its_local_writes(processes: Processes, appendonly: str, command: str) -> None:
    primary = processes.node(repl_diskless_sync_delay="0")
    primary.call("SET", "shared", 1)
    replica = processes.node(replicaof=f"127.0.0.1 {primary.port}", appendonly=appendonly)

    def is_stable() -> bool:
        is_up = replica.info("replication")["master_link_status"] == "up"
        return is_up and (appendonly == "no" or replica.has_complete_aof())

    wait_until(is_stable, "the replica is in sync")
    replica.call("CONFIG", "SET", "replica-read-only", "no")
    replica.call("DEL", "shared")
    replica.call(command)
    wait_until(is_stable, "the deletion is saved")
    replica.kill()
    replica.start()
    wait_until(is_stable, "the replica is in sync again")
    assert replica.call("GET", "shared") == b"1"
