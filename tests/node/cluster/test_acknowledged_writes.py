"""Shutdowns, restarts and slow commands lose no acknowledged write."""

import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event
from unittest.mock import patch

import pytest
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.gossip.failover.manual import MANUAL_PAUSE_MS
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from tests.cluster.cli.test_cli import run
from tests.support.processes import START_TIMEOUT_S, Processes, ServerHandle, is_primary, wait_until
from tests.support.simulated_processes import SimulatedProcesses, in_virtual_time

from .test_cluster_processes import in_sync, info

pytestmark = pytest.mark.system

KEY = "counter"
NODE_TIMEOUT_MS = 1000
INCR_AND_SPIN = """
    redis.call('INCR', KEYS[1])
    local start = os.clock()
    while (os.clock() - start) * 1000 < tonumber(ARGV[1]) do end
    return redis.call('INCR', KEYS[1])
"""


class Shard:
    """A primary with all slots, its replica, and a third node that completes a majority."""

    def __init__(self, processes: Processes | SimulatedProcesses, **options: str) -> None:
        options = {"cluster_node_timeout": str(NODE_TIMEOUT_MS), "save": "3600 1", **options}
        self.nodes = [
            processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0", enable_debug_command="yes", **options)
            for _ in range(3)
        ]
        self.primary, self.replica, self.voter = self.nodes
        self.primary.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
        for node in self.nodes[1:]:
            node.call("CLUSTER", "MEET", self.primary.host, self.primary.port)
        wait_until(lambda: all(info(node)["cluster_known_nodes"] == "3" for node in self.nodes), "all have joined")
        self.replica.call("CLUSTER", "REPLICATE", self.primary.call("CLUSTER", "MYID"))
        self.wait_until_ok()

    def wait_until_ok(self) -> None:
        def is_ok(node: ServerHandle) -> bool:
            members = node.call("CLUSTER", "NODES")
            is_stable = b"learner" not in members and b"fail" not in members and b"slave" in members
            if not (is_stable and info(node)["cluster_state"] == "ok" and in_sync(node)):
                return False
            # As in Redis, SIGTERM fails while a replica is writing its first AOF after a full sync.
            persistence = node.info("persistence")
            return persistence["aof_rewrite_in_progress"] == persistence["aof_rewrite_scheduled"] == "0"

        wait_until(lambda: all(map(is_ok, self.nodes)), "the shard is healthy")

    def counter(self) -> int:
        self.wait_until_ok()
        owner = self.primary if is_primary(self.primary) else self.replica
        return int(owner.call("GET", KEY) or 0)

    def assert_replica_is_not_elected(self) -> None:
        wait_until(lambda: b"master,fail " in self.replica.call("CLUSTER", "NODES"), "the primary is marked FAIL")
        pings = int(info(self.replica)["cluster_stats_messages_ping_sent"])
        wait_until(lambda: int(info(self.replica)["cluster_stats_messages_ping_sent"]) > pings + 15, "time passes")
        assert not is_primary(self.replica)


def increment(node: ServerHandle, count: int) -> None:
    with node.connect() as link:
        assert link.pipeline([("INCR", KEY)] * count)[-1] >= count


def call_patiently(node: ServerHandle, *args: str | int) -> object:
    with node.connect() as link:
        return link.call(*args, timeout_ms=START_TIMEOUT_S * 1000)


@contextmanager
def incrementing(node: ServerHandle) -> Iterator[Future[int]]:
    """Increment the counter until the node stops or redirects. The result is the last acknowledged value."""
    started = Event()

    def increment_until_error() -> int:
        last = 0
        with suppress(ClientError), node.connect() as link:
            while True:
                last = link.call("INCR", KEY, timeout_ms=START_TIMEOUT_S * 1000)
                if last >= 100:
                    started.set()
        return last

    with ThreadPoolExecutor(1) as pool:
        acknowledged = pool.submit(increment_until_error)
        assert started.wait(START_TIMEOUT_S)
        yield acknowledged


# Restarts


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
@in_virtual_time
def test_restarted_replica_does_not_replace_a_primary_with_newer_data(
    processes: SimulatedProcesses, number: int
) -> None:
    shard = Shard(processes, appendonly="yes")
    increment(shard.primary, 1)
    with shard.primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", 1, 0)]) == [2, 1]
    shard.replica.kill(signal.SIGTERM)
    increment(shard.primary, 1000)
    shard.primary.kill(number)
    shard.replica.start()
    shard.assert_replica_is_not_elected()
    shard.primary.start()
    assert shard.counter() == 1002


@pytest.mark.parametrize("action", ["save", "nosave"])
@in_virtual_time
def test_disconnected_replica_does_not_replace_a_primary_that_saved_more(
    processes: SimulatedProcesses, action: str
) -> None:
    shard = Shard(processes, shutdown_on_sigterm=action)
    shard.replica.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
    shard.primary.call("CLIENT", "KILL", "TYPE", "replica")
    increment(shard.primary, 1000)
    if action == "nosave":
        shard.primary.call("SAVE")
    shard.primary.kill(signal.SIGTERM)
    shard.assert_replica_is_not_elected()
    shard.replica.call("CONFIG", "SET", "masteruser", "", "masterauth", "")
    shard.primary.start()
    assert shard.counter() == 1000


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_primary_that_stops_again_while_loading_is_not_replaced_by_a_stale_replica(
    processes: Processes, number: int
) -> None:
    shard = Shard(processes, key_load_delay="1000000")
    shard.replica.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
    shard.primary.call("CLIENT", "KILL", "TYPE", "replica")
    shard.primary.call("DEBUG", "POPULATE", 100)
    increment(shard.primary, 1000)
    shard.primary.kill(signal.SIGTERM)
    wait_until(lambda: b"fail" in shard.replica.call("CLUSTER", "NODES"), "the primary is marked FAIL")
    with patch.object(shard.primary, "is_responding", lambda: b"fail" not in shard.replica.call("CLUSTER", "NODES")):
        shard.primary.start()
    shard.primary.kill(number)
    shard.assert_replica_is_not_elected()


@pytest.mark.parametrize("appendonly", ["no", "yes"])
@in_virtual_time
def test_expiry_does_not_hide_that_a_restarted_primary_is_behind(
    processes: SimulatedProcesses, appendonly: str
) -> None:
    shard = Shard(processes, appendonly=appendonly)
    shard.replica.call("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    primary = shard.primary
    primary.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    primary.call("EVAL", "for n = 1, 200 do redis.call('SET', '{cache}' .. n, n, 'PX', 1) end", 0)
    primary.call("SAVE")
    old_files = primary.read_files()
    with primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", 1, 0)]) == [1, 1]
    primary.call("CLUSTER", "SAVECONFIG")  # An older file may name the replica as a learner, too.
    primary.kill()
    # A peer's record is saved lazily, so nodes.conf may not list a new replica. The primary learns of it late.
    [saved] = primary.read_files("nodes.conf").values()
    saved = saved.partition(b" checksum")[0] + b"\n"
    lines, replica_id = saved.splitlines(keepends=True), shard.replica.call("CLUSTER", "MYID")
    primary.write_files(old_files | {"nodes.conf": b"".join(line for line in lines if not line.startswith(replica_id))})
    for node in (shard.replica, shard.voter):
        node.call("DEBUG", "CUT-OFF", primary.port)
    primary.start()
    wait_until(lambda: int(info(primary).get("cluster_stats_messages_ping_sent", 0)) > 3, "time passes")
    for node in (shard.replica, shard.voter):
        node.call("DEBUG", "CUT-OFF")
    wait_until(lambda: "A replica has more data" in primary.log(), "the primary knows that it is behind")
    pings = int(info(primary)["cluster_stats_messages_ping_sent"])
    wait_until(lambda: int(info(primary)["cluster_stats_messages_ping_sent"]) > pings + 15, "time passes")
    assert primary.info("stats")["expired_keys"] == "0"
    shard.replica.call("CONFIG", "SET", "cluster-replica-no-failover", "no")
    assert shard.counter() == 1


def test_primary_that_is_demoted_while_loading_keeps_keys_whose_ttl_was_extended(processes: Processes) -> None:
    shard = Shard(processes, key_load_delay="20000", shutdown_on_sigterm="nosave")
    old, new = shard.primary, shard.replica
    expiry_ms = time.time_ns() // 1_000_000 + 2000
    old.call("MSET", *(f"{{filler}}{number}" for number in range(200)))
    old.call("SET", KEY, 7, "PXAT", expiry_ms)
    old.call("SAVE")
    assert old.call("PERSIST", KEY) == 1
    old.kill(signal.SIGTERM)
    wait_until(lambda: is_primary(new) and time.time() * 1000 > expiry_ms, "the replica has taken over")
    with patch.object(old, "is_responding", lambda: old.log().count("Server initialized") == 2):
        old.start()
    wait_until(lambda: not is_primary(old), "the old primary is a replica")
    old.call("CONFIG", "SET", "key-load-delay", 0)
    wait_until(old.is_responding, "it has loaded its data")
    shard.wait_until_ok()
    wait_until(lambda: old.call("DEBUG", "DIGEST") == new.call("DEBUG", "DIGEST"), "both have the same data")


@in_virtual_time
def test_offset_keeps_advancing_after_the_backlog_ttl(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, repl_backlog_ttl="1")
    shard.replica.kill(signal.SIGTERM)
    stopped = time.monotonic()
    wait_until(lambda: time.monotonic() > stopped + 1.5, "the TTL has passed")
    before = int(shard.primary.info("replication")["master_repl_offset"])
    increment(shard.primary, 1)
    assert int(shard.primary.info("replication")["master_repl_offset"]) > before


@in_virtual_time
def test_replica_saves_a_snapshot_after_its_full_sync(processes: SimulatedProcesses) -> None:
    shard = Shard(processes)
    wait_until(lambda: shard.replica.read_files("dump.rdb"), "the snapshot exists")


@pytest.mark.parametrize(("is_back", "reason"), [(True, "more data"), (False, "best reachable copy")])
@in_virtual_time
def test_replica_with_the_only_copy_is_not_removed(processes: SimulatedProcesses, is_back: bool, reason: str) -> None:
    shard = Shard(processes, save="")
    with shard.primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", 1, 0)]) == [1, 1]
    shard.replica.call("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    shard.primary.kill()
    if is_back:
        shard.primary.start()
    cluster = ["--cluster", f"{shard.voter.host}:{shard.voter.port}"]
    assert reason in run("check", *cluster).output
    assert reason in run("del-node", f"{shard.replica.host}:{shard.replica.port}", *cluster).output
    if not is_back:
        assert "still has keys" in run("fix", "--yes", "--with-unreachable-primaries", *cluster).output
    assert shard.replica.call("DBSIZE") == 1


@in_virtual_time
def test_stopped_replica_is_not_removed_while_its_primary_is_down(processes: SimulatedProcesses) -> None:
    shard = Shard(processes)
    shard.replica.kill(signal.SIGTERM)
    shard.primary.kill()
    command = [
        "del-node",
        f"{shard.replica.host}:{shard.replica.port}",
        "--cluster",
        f"{shard.voter.host}:{shard.voter.port}",
    ]
    assert "may have the best copy" in run(*command).output
    assert run(*command, "--allow-data-loss").exit_code == 0


@in_virtual_time
def test_stopped_replica_is_not_removed_while_its_restarted_primary_waits_for_it(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, save="")
    shard.replica.kill(signal.SIGTERM)
    shard.primary.kill()
    shard.voter.kill()  # Without a majority, the primary keeps waiting.
    shard.primary.start()
    result = run(
        "del-node",
        f"{shard.replica.host}:{shard.replica.port}",
        "--cluster",
        f"{shard.primary.host}:{shard.primary.port}",
    )
    assert "may have the best copy" in result.output
    assert "--allow-data-loss NODE`" in run("check", "--cluster", f"{shard.primary.host}:{shard.primary.port}").output


@in_virtual_time
def test_reset_replica_restarts_empty_and_keeps_its_new_cluster(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, appendonly="yes")
    node = shard.replica
    increment(shard.primary, 1)
    wait_until(
        lambda: node.call("DBSIZE") and node.info("persistence")["aof_rewrite_in_progress"] == "0", "it is saved"
    )
    node.call("CLUSTER", "RESET", "SOFT")
    node.call("CLUSTER", "MEET", shard.primary.host, shard.primary.port)
    wait_until(lambda: info(node)["cluster_known_nodes"] == "3", "it has joined again")
    node.kill(signal.SIGTERM)
    node.start()
    assert "I have keys" not in node.log()
    wait_until(lambda: info(node)["cluster_state"] == "ok", "it serves again")
    assert (node.call("DBSIZE"), info(node)["cluster_known_nodes"]) == (0, "3")


@in_virtual_time
def test_demoted_primary_with_an_aof_replaces_its_emptied_successor(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, appendonly="yes", save="")
    increment(shard.primary, 1000)
    shard.replica.call("CLUSTER", "FAILOVER")
    wait_until(lambda: not is_primary(shard.primary) and in_sync(shard.primary), "the roles are swapped")
    shard.primary.kill(signal.SIGTERM)
    shard.replica.kill()
    shard.replica.remove("appendonlydir")
    shard.primary.start()
    shard.replica.start()
    assert shard.counter() == 1000


@pytest.mark.parametrize("has_older_snapshot", [False, True])
@in_virtual_time
def test_stopped_primary_replaces_a_successor_that_crashed_before_saving(
    processes: SimulatedProcesses, has_older_snapshot: bool
) -> None:
    shard = Shard(processes, save="", shutdown_on_sigterm="save")
    with shard.primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", 1, 0)]) == [1, 1]
    if has_older_snapshot:
        shard.replica.call("SAVE")
    increment(shard.primary, 1000)
    shard.primary.kill(signal.SIGTERM)
    wait_until(lambda: is_primary(shard.replica), "the replica has taken over")
    shard.replica.kill()
    shard.primary.start()
    shard.replica.start()
    assert shard.counter() == 1001


@in_virtual_time
def test_replica_that_missed_a_crash_does_not_undo_later_writes(processes: SimulatedProcesses) -> None:
    shard = Shard(processes)
    increment(shard.primary, 1)
    shard.primary.call("SAVE")
    with shard.primary.connect() as link:
        assert link.pipeline([("SET", "padding", "x" * 100_000), ("WAIT", 1, 0)])[1] == 1
    shard.replica.kill(signal.SIGTERM)
    shard.primary.kill()
    shard.primary.start()
    wait_until(lambda: info(shard.primary)["cluster_state"] == "ok", "the primary serves its snapshot")
    increment(shard.primary, 10)
    shard.primary.kill(signal.SIGTERM)
    shard.replica.start()
    shard.primary.start()
    assert shard.counter() == 11


@pytest.mark.parametrize("padding_bytes", [1, 200_000], ids=["partial sync", "full sync"])
@in_virtual_time
def test_replica_learns_the_epoch_from_its_link(processes: SimulatedProcesses, padding_bytes: int) -> None:
    shard = Shard(processes, repl_backlog_size="16kb")
    increment(shard.primary, 1)
    shard.replica.kill(signal.SIGTERM)
    shard.primary.kill(signal.SIGTERM)
    shard.primary.start()
    wait_until(lambda: info(shard.primary)["cluster_state"] == "ok", "the primary serves")
    shard.primary.call("SET", "padding", "x" * padding_bytes)
    shard.primary.call("SAVE")
    shard.replica.start()
    wait_until(lambda: in_sync(shard.replica), "the replica is in sync")
    with shard.primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", 1, 0)]) == [2, 1]
    shard.primary.kill()
    shard.primary.start()
    assert shard.counter() == 2


@in_virtual_time
def test_lagging_replica_is_not_elected_while_a_complete_one_is_busy(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, save="")
    lagging = shard.voter
    for _ in range(2):
        witness = processes.node(cluster_enabled="yes", cluster_witness="yes")
        witness.call("CLUSTER", "MEET", shard.primary.host, shard.primary.port)
    lagging.call("CLUSTER", "REPLICATE", shard.primary.call("CLUSTER", "MYID"))
    wait_until(lambda: not is_primary(lagging) and in_sync(lagging), "the second replica is in sync")
    wait_until(lambda: info(lagging)["cluster_known_nodes"] == "5", "the witnesses have joined")
    shard.wait_until_ok()
    lagging.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
    lagging.call("CLIENT", "KILL", "TYPE", "master")
    with shard.primary.connect() as link:
        assert link.pipeline([("INCR", KEY), ("WAIT", 1, 0)]) == [1, 1]
    with shard.replica.connect() as sleeper:
        sleeper.send("DEBUG", "SLEEP", 1)
        wait_until(lambda: not answers_quickly(shard.replica), "the complete replica is busy")
        shard.primary.kill(signal.SIGTERM)
    wait_until(lambda: is_primary(shard.replica) or is_primary(lagging), "a replica has taken over")
    assert is_primary(shard.replica)


def test_no_write_is_acknowledged_after_the_final_save(processes: Processes) -> None:
    node = processes.node(save="3600 1")
    with socket.create_connection(("127.0.0.1", node.port), START_TIMEOUT_S) as sock:
        sock.sendall(encode_commands([[b"INCR", b"n"], [b"SHUTDOWN"], [b"INCR", b"n"]]))
        assert sock.makefile("rb").read() == b":1\r\n"
    node.stop()
    node.start()
    assert node.call("GET", "n") == b"1"


# Failover on shutdown


@pytest.mark.parametrize("action", ["default", "failover"])
def test_replica_takes_over_every_write_on_sigterm(processes: Processes, action: str) -> None:
    shard = Shard(processes, shutdown_on_sigterm=action)
    with incrementing(shard.primary) as acknowledged:
        shard.primary.kill(signal.SIGTERM)
    assert ("Manual failover requested" in shard.primary.log()) is (action == "failover")
    wait_until(lambda: is_primary(shard.replica), "the replica has taken over")
    assert int(shard.replica.call("GET", KEY)) == acknowledged.result()


def test_shutdown_failover_redirects_clients_before_it_exits(processes: Processes) -> None:
    processes.forks_nodes = False  # The exit status is checked.
    shard = Shard(processes)
    with shard.primary.connect() as link, ThreadPoolExecutor(1) as pool:
        shutdown = pool.submit(call_patiently, shard.primary, "SHUTDOWN", "FAILOVER")
        with pytest.raises(ResponseError, match=f"MOVED .*:{shard.replica.port}"):
            while True:
                link.call("INCR", KEY)
        assert not isinstance(shutdown.exception(), ResponseError)
    assert shard.primary.process is not None and shard.primary.process.wait(START_TIMEOUT_S) == 0


def test_shutdown_failover_outlasts_the_link_of_the_winning_replica(processes: Processes) -> None:
    processes.forks_nodes = False  # The exit status is checked.
    shard = Shard(processes, shutdown_on_sigterm="failover", cluster_node_timeout="5000")
    primary, replica = shard.primary, shard.replica
    assert primary.process is not None
    replica.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", 6)  # votes
    primary.process.terminate()
    wait_until(lambda: "Failover auth granted" in primary.log(), "the primary has voted")
    primary.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -2)  # everything
    replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    wait_until(lambda: primary.info("replication")["connected_slaves"] == "0", "the link is closed")
    assert primary.call("WAIT", 1, 300) == 0  # The cron runs meanwhile.
    primary.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1)
    assert primary.process.wait(START_TIMEOUT_S) == 0
    assert "No replica took over" not in primary.log()


@in_virtual_time
def test_shutdown_failover_waits_for_a_replica_to_reconnect(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, save="")
    with shard.primary.connect() as link, suppress(ClientError):
        commands = [("CLIENT", "KILL", "TYPE", "replica"), ("INCR", KEY), ("SHUTDOWN", "FAILOVER")]
        link.pipeline(commands, START_TIMEOUT_S * 1000)
    wait_until(lambda: is_primary(shard.replica), "the replica has taken over")
    assert shard.replica.call("GET", KEY) == b"1"


def test_shutdown_failover_holds_writes_until_a_slow_replica_takes_over(processes: Processes) -> None:
    shard = Shard(processes, save="")
    primary = shard.primary
    primary.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", 8)  # the replica's request for a pause
    with ThreadPoolExecutor(2) as pool:
        pool.submit(call_patiently, primary, "SHUTDOWN", "FAILOVER")
        wait_until(lambda: "Failing over" in primary.log(), "the shutdown has begun")
        write = pool.submit(call_patiently, primary, "INCR", KEY)
        wait_until(lambda: write.done() or primary.info("clients")["blocked_clients"] == "2", "the write has arrived")
        primary.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1)
        with pytest.raises(ResponseError, match=f"MOVED .*:{shard.replica.port}"):
            write.result()


@in_virtual_time
def test_replica_cancels_its_manual_failover_before_it_exits(processes: SimulatedProcesses) -> None:
    shard = Shard(processes)
    shard.replica.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", 6)  # votes
    shard.replica.call("CLUSTER", "FAILOVER")
    wait_until(lambda: shard.primary.info("clients")["paused_reason"] != "none", "writes are paused")
    shard.replica.kill(signal.SIGTERM)
    with shard.primary.connect() as link:
        assert link.call("INCR", KEY, timeout_ms=MANUAL_PAUSE_MS // 2) == 1


def test_stopping_all_nodes_does_not_wait_for_a_failover(processes: Processes) -> None:
    processes.forks_nodes = False  # The exit status is checked.
    shard = Shard(processes, shutdown_on_sigterm="failover")
    with incrementing(shard.primary) as acknowledged:
        for node in shard.nodes:
            assert node.process is not None
            node.process.terminate()
    for node in shard.nodes:
        assert node.process is not None and node.process.wait(START_TIMEOUT_S) == 0
        assert "timed out" not in node.log()
    for node in reversed(shard.nodes):
        node.start()
    assert shard.counter() == acknowledged.result()


def test_shutdown_failover_needs_cluster_mode(processes: Processes) -> None:
    with pytest.raises(ResponseError, match="only supported in cluster mode"):
        processes.node().call("SHUTDOWN", "FAILOVER")


# Slow commands


def test_busy_primary_keeps_its_role_and_acknowledges(processes: Processes) -> None:
    shard = Shard(processes)
    with shard.primary.connect() as link:
        commands = [("INCR", KEY), ("DEBUG", "SLEEP", 2 * NODE_TIMEOUT_MS / 1000)]
        assert link.pipeline(commands, START_TIMEOUT_S * 1000) == [1, b"OK"]
        assert link.call("INCR", KEY) == 2
    assert info(shard.replica)["cluster_stats_elections"] == "0"


@pytest.mark.exhaustive
@pytest.mark.parametrize("command", [("DEBUG", "SLEEP", 3), ("EVAL", INCR_AND_SPIN, 1, KEY, 3000)], ids=lambda c: c[0])
def test_replaced_primary_does_not_acknowledge(processes: Processes, command: tuple[str | int, ...]) -> None:
    shard = Shard(processes, cluster_busy_timeout=str(NODE_TIMEOUT_MS + 500))
    with socket.create_connection(("127.0.0.1", shard.primary.port), START_TIMEOUT_S) as sock:
        commands = [("MULTI",), ("INCR", KEY), command, ("EXEC",)]
        sock.sendall(encode_commands([str(word).encode() for word in each] for each in commands))
        assert sock.recv(1024) == b""
    wait_until(lambda: not is_primary(shard.primary), "the old primary follows its replica")
    assert shard.counter() == 0
    assert shard.primary.call("DBSIZE") == 0


def test_manual_failover_waits_for_a_running_script(processes: Processes) -> None:
    shard = Shard(processes)
    with ThreadPoolExecutor(1) as pool:
        script = pool.submit(call_patiently, shard.primary, "EVAL", INCR_AND_SPIN, 1, KEY, 1000)
        wait_until(lambda: not answers_quickly(shard.primary), "the script runs")
        shard.replica.call("CLUSTER", "FAILOVER")
        assert script.result() == 2
    # The script counts CPU time, so on a loaded machine it outlasts the request.
    wait_until(lambda: is_primary(shard.replica) or "failover timed out" in shard.replica.log(), "the failover ends")
    if not is_primary(shard.replica):
        shard.replica.call("CLUSTER", "FAILOVER")
    wait_until(lambda: is_primary(shard.replica), "the replica has taken over")
    assert shard.counter() == 2


def test_slot_migration_waits_for_running_scripts(processes: Processes) -> None:
    shard, slot = Shard(processes), key_slot(KEY.encode())
    acknowledged = 0
    with shard.primary.connect() as link, pytest.raises(ResponseError, match="MOVED"):
        link.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", shard.voter.call("CLUSTER", "MYID"))
        for _ in range(1000):
            acknowledged = link.call("EVAL", INCR_AND_SPIN, 1, KEY, 20)
    wait_until(lambda: b"success" in shard.primary.call("CLUSTER", "GETSLOTMIGRATIONS")[0], "the slot has moved")
    assert int(shard.voter.call("GET", KEY) or 0) == acknowledged


def answers_quickly(node: ServerHandle) -> bool:
    with suppress(ClientError), node.connect() as link:
        return bool(link.call("PING", timeout_ms=100))
    return False


@pytest.mark.parametrize("command", ["FLUSHALL", "FUNCTION FLUSH"])
def test_replaced_primary_rejects_a_keyless_write_that_waited_in_its_socket(processes: Processes, command: str) -> None:
    shard = Shard(processes)
    with socket.create_connection(("127.0.0.1", shard.primary.port), START_TIMEOUT_S) as sock:
        sock.sendall(b"PING\r\n")
        assert sock.recv(1024) == b"+PONG\r\n"
        shard.primary.kill(signal.SIGSTOP)
        sock.sendall(command.encode() + b"\r\n")
        wait_until(lambda: is_primary(shard.replica), "the replica has taken over")
        shard.primary.kill(signal.SIGCONT)
        assert sock.recv(1024)[:1] in (b"-", b"")


@in_virtual_time
def test_removed_node_can_be_added_again_at_once(processes: SimulatedProcesses) -> None:
    shard = Shard(processes)
    cluster = ["--cluster", f"{shard.primary.host}:{shard.primary.port}"]
    for command in ("del-node", "add-node"):
        result = run(command, f"{shard.voter.host}:{shard.voter.port}", *cluster)
        assert result.exit_code == 0, result.output
