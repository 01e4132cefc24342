"""`cluster-durability sync`: nothing uncommitted is visible, and nothing acknowledged is lost."""

import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from select import select

import pytest
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError, TransportError
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from tests.support.processes import (
    START_TIMEOUT_S,
    Processes,
    ServerHandle,
    is_primary,
    wait_for_cluster_ok,
    wait_until,
)
from tests.support.simulated_processes import SimulatedProcesses, in_virtual_time

pytestmark = pytest.mark.system

KEY = "counter"
QUIET_S = 0.2
"""How long a socket must stay silent for its reply to count as held."""
PATIENT = {"cluster_node_timeout": "30000", "min_sync_replicas": "1"}
"""Makes the primary wait for a frozen replica."""


def state(node: ServerHandle) -> str:
    return node.info("cluster").get("cluster_sync_state", "")


def replica_count(node: ServerHandle) -> str:
    return node.info("cluster")["cluster_sync_replicas"]


def node_id(node: ServerHandle) -> bytes:
    return bytes(node.call("CLUSTER", "MYID"))


class Shard:
    """A primary with all slots, its replicas, and enough empty nodes for a majority to survive the faults."""

    def __init__(
        self, processes: Processes | SimulatedProcesses, replicas: int = 1, spares: int = 1, **options: str
    ) -> None:
        options = {"cluster_durability": "sync", "repl_diskless_sync_delay": "0", **options}
        self.nodes = [
            processes.node(cluster_enabled="yes", enable_debug_command="yes", **options)
            for _ in range(1 + replicas + spares)
        ]
        self.primary, self.replicas, self.spares = (
            self.nodes[0],
            self.nodes[1 : 1 + replicas],
            self.nodes[1 + replicas :],
        )
        self.replica = self.replicas[0]
        for epoch, node in enumerate(self.nodes, 1):  # A collision would raise the primary's at any time.
            node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        self.primary.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
        for node in self.nodes[1:]:
            node.call("CLUSTER", "MEET", self.primary.host, self.primary.port)
        wait_until(lambda: all(map(self._knows_all, self.nodes)), "all have joined")
        for node in self.replicas:
            node.call("CLUSTER", "REPLICATE", node_id(self.primary))
        if options["cluster_durability"] == "sync":
            self.wait_until_in_sync()

    def _knows_all(self, node: ServerHandle) -> bool:
        members = node.call("CLUSTER", "NODES")
        return members.count(b"\n") == len(self.nodes) and b"learner" not in members

    def wait_until_in_sync(self) -> ServerHandle:
        """Wait until all replicas are in the in-sync set, and return the leader."""
        members = [self.primary, *self.replicas]
        expected = ["in_sync"] * len(self.replicas) + ["leader"]
        wait_until(lambda: sorted(map(state, members)) == expected, "the shard is in sync")
        leader = next(filter(is_primary, members))
        count = str(len(self.replicas))
        wait_until(lambda: replica_count(leader) == count, "the set has been chosen")
        wait_for_cluster_ok(leader)
        return leader

    def heal(self) -> None:
        for node in self.nodes:
            node.call("DEBUG", "CUT-OFF")


@contextmanager
def frozen(node: ServerHandle) -> Iterator[None]:
    node.kill(signal.SIGSTOP)
    try:
        yield
    finally:
        node.kill(signal.SIGCONT)


def connect(stack: ExitStack, node: ServerHandle, *commands: str) -> socket.socket:
    sock = stack.enter_context(socket.create_connection(("127.0.0.1", node.port), START_TIMEOUT_S))
    send(sock, *commands)
    return sock


def send(sock: socket.socket, *commands: str) -> None:
    sock.sendall(encode_commands(command.encode().split() for command in commands))


def receive_until(sock: socket.socket, end: bytes) -> bytes:
    data = b""
    while not data.endswith(end):
        chunk = sock.recv(1 << 20)
        assert chunk, data
        data += chunk
    return data


def increment_until_failure(node: ServerHandle) -> int:
    """Return the last acknowledged value."""
    value = 0
    with suppress(ClientError), node.connect() as link:
        while True:
            value = link.call("INCR", KEY, timeout_ms=START_TIMEOUT_S * 1000)
    return value


def test_nothing_reveals_a_write_until_the_replica_has_it(processes: Processes) -> None:
    shard = Shard(processes, notify_keyspace_events="KEA", **PATIENT)
    with ExitStack() as stack:
        observers = {
            b"job\r\n": connect(stack, shard.primary, "PING", "BLPOP {k}jobs 0"),
            b"set\r\n": connect(stack, shard.primary, "SUBSCRIBE __keyspace@0__:{k}", "PING PONG"),
            b"{k}\r\n": connect(stack, shard.primary, "HELLO 3", "CLIENT TRACKING ON", "GET {k}", "PING"),
        }
        for sock in observers.values():
            receive_until(sock, b"PONG\r\n")
        with frozen(shard.replica):
            observers[b"+OK\r\n:1\r\n"] = connect(stack, shard.primary, "SET {k} new", "LPUSH {k}jobs job")
            assert not select([*observers.values()], [], [], QUIET_S)[0]
            observers[b"new\r\n"] = connect(stack, shard.primary, "GET {k}")
            observers[b"$-1\r\n"] = connect(stack, shard.primary, "SET {k} other NX")
            observers[b":3\r\n"] = connect(stack, shard.primary, "EVAL return#redis.call('GET',KEYS[1]) 1 {k}")
            assert not select([*observers.values()], [], [], QUIET_S)[0]
        for end, sock in observers.items():
            receive_until(sock, end)


def test_status_commands_are_answered_while_a_commit_is_stuck(processes: Processes) -> None:
    shard = Shard(processes, **PATIENT)
    pipelines = [
        ("PING", "SET k v", "PING"),
        ("PING", "GET k"),
        ("CLIENT REPLY SKIP", "SET k v", "PING"),
        ("INFO", "GET k", "CLIENT REPLY SKIP", "PING"),
        ("PING", "MULTI", "GET k", "PING", "EXEC"),
    ]
    with ExitStack() as stack, frozen(shard.replica):
        clients = [connect(stack, shard.primary, *commands) for commands in pipelines]
        wait_until(lambda: int(shard.primary.info("cluster")["cluster_commit_lag_ms"]) > QUIET_S * 1000, "it lags")
        assert shard.primary.info("cluster")["cluster_commit_lag_bytes"] != "0"
        assert not select(clients, [], [], 0)[0]


def test_read_needs_a_lease_from_the_replica(processes: Processes) -> None:
    shard = Shard(processes, **PATIENT)
    with ExitStack() as stack:
        with frozen(shard.replica):
            select([], [], [], QUIET_S)  # The last lease expires.
            reader = connect(stack, shard.primary, "GET k")
            assert not select([reader], [], [], QUIET_S)[0]
        assert reader.recv(100) == b"$-1\r\n"


def test_endless_pipeline_with_large_replies_keeps_flowing_in_order(processes: Processes) -> None:
    shard = Shard(processes)
    value = b"v" * 300_000
    shard.primary.call("SET", "large", value)
    count = 200
    expected = b"".join(b":%d\r\n$%d\r\n%b\r\n" % (number + 1, len(value), value) for number in range(count))
    with ExitStack() as stack:
        sock = connect(stack, shard.primary)
        for _ in range(count):
            send(sock, f"INCR {KEY}", "GET large")
        assert sock.makefile("rb").read(len(expected)) == expected


def test_held_output_throttles_its_client(processes: Processes) -> None:
    shard = Shard(processes, **PATIENT)
    shard.primary.call("SET", "large", b"v" * 300_000)
    with ExitStack() as stack:
        with frozen(shard.replica):
            greedy = connect(stack, shard.primary, *[f"INCR {KEY}", "GET large"] * 500)
            assert not select([greedy], [], [], QUIET_S)[0]
            observer = connect(stack, shard.primary, f"GET {KEY}")
            assert not select([observer], [], [], QUIET_S)[0]
        assert int(observer.recv(100).split()[1]) < 100


def test_busy_script_can_be_killed(processes: Processes) -> None:
    shard = Shard(processes, busy_reply_threshold="10")
    with ThreadPoolExecutor(1) as pool:
        script = pool.submit(shard.primary.call, "EVAL", "while true do end", 0)

        def is_busy() -> bool:
            with suppress(ClientError), shard.primary.connect() as link:
                return b"BUSY" in str(link.pipeline([("GET", "k")], QUIET_S * 1000)[0]).encode()
            return False

        wait_until(is_busy, "other clients get BUSY")
        assert shard.primary.call("SCRIPT", "KILL") == b"OK"
        assert "killed" in str(script.exception())


def test_busy_script_does_not_release_the_reply_of_the_one_before(processes: Processes) -> None:
    shard = Shard(processes, **PATIENT, busy_reply_threshold="10")
    spin = "local t = os.clock() while os.clock() - t < 0.05 do end return redis.call('INCR', KEYS[1])"
    digest = shard.primary.call("SCRIPT", "LOAD", spin).decode()
    with ExitStack() as stack:
        clients = [connect(stack, shard.primary, "PING") for _ in range(3)]
        for sock in clients:
            receive_until(sock, b"PONG\r\n")
        with frozen(shard.replica):
            with frozen(shard.primary):
                for sock in clients:
                    send(sock, f"EVALSHA {digest} 1 {KEY}")
            select([], [], [], 2 * QUIET_S)
            assert all(sock.recv(1) == b"-" for sock in select(clients, [], [], 0)[0])


@pytest.mark.exhaustive
@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("fault", ["kill", "kill and restart", "isolate", "failover"])
def test_every_acknowledged_write_survives(processes: Processes, replicas: int, fault: str) -> None:
    shard = Shard(processes, replicas, cluster_node_timeout="1000", min_sync_replicas=str(replicas - 1))
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(increment_until_failure, shard.primary)
        wait_until(lambda: int(shard.primary.call("GET", KEY) or 0) > 50, "writes are flowing")
        if fault == "isolate":
            for node in shard.nodes[1:]:
                node.call("DEBUG", "CUT-OFF", shard.primary.port)
        elif fault == "failover":
            shard.replica.call("CLUSTER", "FAILOVER")
        else:
            shard.primary.kill()
        if fault == "kill and restart":
            shard.primary.start()
        acknowledged = writer.result()
    wait_until(lambda: "leader" in map(state, shard.replicas), "a replica has taken over")
    if fault == "kill":
        shard.primary.start()
    shard.heal()
    assert int(shard.wait_until_in_sync().call("GET", KEY)) - acknowledged in ((0,) if fault == "failover" else (0, 1))


@in_virtual_time
def test_replica_that_fell_out_of_sync_is_not_promoted(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, spares=3, cluster_node_timeout="1000", appendonly="yes")
    with frozen(shard.replica):
        assert shard.primary.call("INCR", KEY) == 1
        shard.primary.kill()
    wait_until(lambda: state(shard.replica) == "out_of_sync", "the replica knows that it was dropped")
    for mode in ("FORCE", "TAKEOVER"):
        with pytest.raises(ResponseError, match="cluster-allow-data-loss"):
            shard.replica.call("CLUSTER", "FAILOVER", mode)
    assert not is_primary(shard.replica)
    shard.primary.start()
    assert shard.wait_until_in_sync().call("GET", KEY) == b"1"


@in_virtual_time
def test_override_promotes_a_replica_that_is_out_of_sync(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, spares=3, cluster_node_timeout="1000")
    with frozen(shard.replica):
        shard.primary.call("INCR", KEY)
        shard.primary.kill()
    wait_until(lambda: state(shard.replica) == "out_of_sync", "the replica knows that it was dropped")
    shard.replica.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    shard.replica.call("CLUSTER", "FAILOVER", "FORCE")
    wait_until(lambda: state(shard.replica) == "leader", "the replica leads")


@pytest.mark.exhaustive
@pytest.mark.parametrize("emptied", ["primary", "replica"])
@pytest.mark.parametrize("preamble", ["yes", "no"])
@in_virtual_time
def test_one_surviving_disk_is_enough_after_all_have_crashed(
    processes: SimulatedProcesses, emptied: str, preamble: str
) -> None:
    shard = Shard(processes, appendonly="yes", appendfsync="always", aof_use_rdb_preamble=preamble)
    for expected in range(1, 21):
        assert shard.primary.call("INCR", KEY) == expected
    for node in shard.nodes:
        node.kill(signal.SIGSTOP)
    for node in shard.nodes:
        node.kill()
    victim = getattr(shard, emptied)
    victim.remove(*victim.read_files("appendonlydir/*"))
    for node in (victim, *shard.spares):
        node.start()
    with pytest.raises(ResponseError, match=r"CLUSTERDOWN|MOVED"):
        victim.call("GET", KEY)
    (shard.replica if victim is shard.primary else shard.primary).start()
    assert shard.wait_until_in_sync().call("GET", KEY) == b"20"


def test_writes_are_rejected_before_they_run_with_too_few_replicas(processes: Processes) -> None:
    shard = Shard(processes, min_sync_replicas="1")
    assert shard.primary.call("INCR", KEY) == 1
    shard.replica.kill()
    wait_until(lambda: replica_count(shard.primary) == "0", "the replica is dropped")
    for command in (("INCR", KEY), ("EVAL", "return redis.call('INCR', KEYS[1])", 1, KEY), ("FLUSHALL",)):
        with pytest.raises(ResponseError, match="NOREPLICAS"):
            shard.primary.call(*command)
    assert shard.primary.call("GET", KEY) == b"1"
    shard.replica.start()
    assert shard.wait_until_in_sync().call("INCR", KEY) == 2


def test_mode_is_changed_on_any_node_and_survives_a_restart(processes: Processes) -> None:
    shard = Shard(processes, cluster_durability="async", appendonly="yes")
    wait_until(lambda: shard.replica.info("replication")["master_link_status"] == "up", "the replica is in sync")
    shard.spares[0].call("CONFIG", "SET", "cluster-durability", "sync")
    shard.wait_until_in_sync().call("INCR", KEY)
    shard.replica.kill()
    shard.replica.start()
    assert shard.replica.call("CONFIG", "GET", "cluster-durability")[1] == b"sync"
    shard.wait_until_in_sync()
    shard.replica.call("CONFIG", "SET", "cluster-durability", "async")
    wait_until(lambda: not state(shard.primary), "the primary has switched")
    with frozen(shard.replica):
        assert shard.primary.call("INCR", KEY) == 2


def test_slots_migrate_under_writes(processes: Processes) -> None:
    shard, slot = Shard(processes), key_slot(KEY.encode())
    target = shard.spares[0]
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(increment_until_failure, shard.primary)
        wait_until(lambda: shard.primary.call("GET", KEY), "writes are flowing")
        shard.primary.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", node_id(target))
        acknowledged = writer.result()
    assert int(target.call("GET", KEY)) == acknowledged


def test_slots_migrate_in_both_directions_without_disconnecting_a_writer(processes: Processes) -> None:
    shard = Shard(processes)
    nodes = shard.primary, shard.spares[0]

    def move_under_writes(key: str, source: ServerHandle, target: ServerHandle) -> None:
        slot = key_slot(key.encode())
        with source.connect() as link, pytest.raises(ResponseError, match="MOVED"):
            for _ in range(10_000):
                with suppress(ResponseError):  # It is rejected while it runs, and can fail during another handoff.
                    link.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", node_id(target))
                for _ in range(10):
                    link.call("INCR", key, timeout_ms=START_TIMEOUT_S * 1000)

    def bounce(key: str) -> None:
        for turn in range(20):
            move_under_writes(key, nodes[turn % 2], nodes[1 - turn % 2])

    move_under_writes(KEY, *nodes)  # Otherwise the target would become a replica when it loses its last slot.
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(bounce, "abc"))


@pytest.mark.parametrize("mode", ["sync", "async"])
@pytest.mark.parametrize("missed", ["promotion", "claim", "shard"])
@in_virtual_time
def test_node_with_an_outdated_directory_yields_to_its_replica(
    processes: SimulatedProcesses, mode: str, missed: str
) -> None:
    shard = Shard(processes, cluster_durability=mode, appendonly="yes", appendfsync="always", key_load_delay="1000")
    spare, slot = shard.spares[0], key_slot(KEY.encode())
    stale, complete = (shard.primary, shard.replica) if missed == "claim" else (shard.replica, shard.primary)

    def increment_on(node: ServerHandle) -> bool:
        with suppress(ResponseError), node.connect() as link:
            link.call("INCR", KEY)
            return node is spare or bool(link.call("WAIT", 1, 1000))
        return False

    def follow(primary: ServerHandle) -> None:
        stale.call("CLUSTER", "REPLICATE", node_id(primary))
        wait_until(lambda: stale.info("replication")["master_link_status"] == "up", "it is in sync")
        wait_until(lambda: state(stale) in ("", "in_sync"), "it is in the set")

    def has_rewritten(node: ServerHandle) -> bool:
        return node.info("persistence")["aof_rewrite_in_progress"] == "0"

    wait_until(lambda: shard.replica.info("replication")["master_link_status"] == "up", "the replica is in sync")
    if missed == "claim":
        stale.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot + 1, "NODE", node_id(spare))
    wait_until(lambda: increment_on(spare if missed == "claim" else shard.primary), "the key is written")
    if missed == "shard":  # The backup is from another shard, and has a higher offset.
        complete.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 0, "NODE", node_id(spare))
        wait_until(lambda: b"connected 1-16383" in stale.call("CLUSTER", "NODES"), "the slot has moved")
        follow(spare)
        spare.call("FUNCTION", "LOAD", "#!lua name=big\nredis.register_function('f', function() end)" + " " * 100_000)
        wait_until(lambda: stale.call("FUNCTION", "LIST"), "the write is replicated")
    wait_until(lambda: has_rewritten(shard.replica), "the replica's AOF is complete")
    backup = stale.read_files()
    if missed == "shard":
        follow(complete)
    if missed == "claim":
        spare.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", node_id(stale))
    else:
        stale.call("CLUSTER", "FAILOVER")
    wait_until(lambda: increment_on(stale) and complete.call("DBSIZE"), "the node serves the key")
    wait_until(lambda: complete.info("replication").get("master_link_status") == "up", "its replica is in sync")
    wait_until(lambda: increment_on(stale) and has_rewritten(complete), "the replica has saved the key")
    value = stale.call("GET", KEY)
    for node in shard.nodes:
        node.call("CLUSTER", "SAVECONFIG")
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for node in shard.nodes:
            node.kill(number)
    stale.remove(*stale.read_files())
    stale.write_files(backup)
    for node in shard.nodes:
        node.start()
    wait_until(lambda: is_primary(complete) and b"state:ok" in complete.call("CLUSTER", "INFO"), "it has taken over")
    assert complete.call("GET", KEY) == value


@in_virtual_time
def test_forget_keeps_the_guarantee(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, spares=2)
    with pytest.raises(ResponseError, match="only copy"):
        shard.spares[0].call("CLUSTER", "FORGET", node_id(shard.primary))
    assert shard.primary.call("CLUSTER", "FORGET", node_id(shard.replica)) == b"OK"
    wait_until(lambda: replica_count(shard.primary) == "0", "the replica is dropped")
    assert shard.primary.call("INCR", KEY) == 1


@in_virtual_time
def test_replica_can_be_forgotten_after_a_failover(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, replicas=2)
    promoted, removed = shard.replicas
    promoted.call("CLUSTER", "FAILOVER")
    wait_until(lambda: is_primary(promoted), "the replica has taken over")
    assert shard.wait_until_in_sync().call("CLUSTER", "FORGET", node_id(removed)) == b"OK"


@in_virtual_time
def test_restarted_leader_can_forget_a_replica(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, spares=2, appendonly="yes", appendfsync="always", cluster_replica_no_failover="yes")
    shard.primary.kill()
    shard.primary.start()
    assert shard.wait_until_in_sync().call("CLUSTER", "FORGET", node_id(shard.replica)) == b"OK"


def test_full_sync_tells_the_replica_which_slots_the_snapshot_covers(processes: Processes) -> None:
    shard = Shard(processes, spares=0, cluster_node_timeout="60000", cluster_allow_data_loss="yes")
    shard.replica.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -2)
    with socket.create_connection(("127.0.0.1", shard.primary.port)) as admin:  # Without a lease, it gets no replies.
        admin.sendall(b"CLUSTER DELSLOTS 0\r\nDEBUG CHANGE-REPL-ID\r\nCLIENT KILL TYPE replica\r\n")
        wait_until(lambda: b" 1-16383" in shard.replica.call("CLUSTER", "NODES"), "the replica knows the new slots")


@in_virtual_time
def test_write_that_missed_every_replica_cannot_be_read(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, min_sync_replicas="1", cluster_node_timeout="1000")
    shard.primary.call("SET", "k", "old")
    with frozen(shard.replica):
        with pytest.raises(ClientError):
            shard.primary.call("SET", "k", "new")
        for command in (("GET", "k"), ("EVAL", "return redis.call('GET', KEYS[1])", 1, "k"), ("KEYS", "*")):
            with pytest.raises(ResponseError, match="NOREPLICAS"):
                shard.primary.call(*command)
    assert shard.wait_until_in_sync().call("GET", "k") == b"new"


def test_admin_commands_do_not_bypass_the_commit(processes: Processes) -> None:
    shard = Shard(processes, **PATIENT, replica_read_only="no")
    with pytest.raises(ResponseError, match="READONLY"):
        shard.replica.call("FLUSHALL")
    for command in ("CLUSTER DELSLOTS 1", f"MIGRATE {shard.replica.host} {shard.replica.port} k 0 1000"):
        with pytest.raises(ResponseError, match="cluster-allow-data-loss"):
            shard.primary.call(*command.split())
    with ExitStack() as stack, frozen(shard.replica):
        writer = connect(stack, shard.primary, "SET k v")
        wait_until(lambda: shard.primary.info("cluster")["cluster_held_output_bytes"] != "0", "the reply is held")
        connect(stack, shard.primary, "FLUSHALL", "CLUSTER RESET")
        assert writer.recv(100) == b""


@in_virtual_time
def test_isolated_primary_reveals_neither_keys_nor_functions(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, cluster_node_timeout="1000")
    code = "#!lua name=l\nredis.register_function{function_name='f', callback=function() end, flags={'no-writes'}}"
    shard.primary.call("FUNCTION", "LOAD", code)
    for node in shard.nodes[1:]:
        node.call("DEBUG", "CUT-OFF", shard.primary.port)
    wait_until(lambda: state(shard.primary) == "halted", "the primary has halted")
    for command in ("FCALL f 0", "FUNCTION LIST", "FUNCTION DUMP", "CLUSTER GETKEYSINSLOT 1 1", "KEYS *"):
        with pytest.raises(ResponseError, match="CLUSTERDOWN"):
            shard.primary.call(*command.split())


@pytest.mark.parametrize("mode", ["async", "sync"])
def test_replica_that_fails_to_apply_a_write_copies_its_primary_again(processes: Processes, mode: str) -> None:
    shard = Shard(processes, cluster_durability=mode)
    wait_until(lambda: shard.replica.info("replication")["master_link_status"] == "up", "the replica is in sync")
    shard.primary.call("DEBUG", "REPLICATE", "LPUSH", KEY, "only on the replica")
    assert shard.primary.call("INCR", KEY) == 1
    with shard.replica.connect() as link:
        wait_until(lambda: link.pipeline([("READONLY",), ("GET", KEY)])[1] == b"1", "the replica has the write")


@in_virtual_time
def test_mode_that_was_set_on_a_lone_node_does_not_switch_the_cluster_that_it_joins(
    processes: SimulatedProcesses,
) -> None:
    shard, newcomer = Shard(processes), processes.node(cluster_enabled="yes")
    for mode in ("sync", "async"):
        newcomer.call("CONFIG", "SET", "cluster-durability", mode)
    shard.primary.call("CLUSTER", "MEET", newcomer.host, newcomer.port)
    wait_until(lambda: newcomer.info("cluster")["cluster_durability"] == "sync", "the new node has switched")
    assert state(shard.primary) == "leader"


@in_virtual_time
def test_replica_of_a_shard_without_a_leader_is_not_reset(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, cluster_replica_no_failover="yes")
    shard.primary.call("SET", KEY, 1)
    shard.primary.kill()
    wait_until(lambda: b"master,fail," in shard.replica.call("CLUSTER", "NODES"), "the primary is marked FAIL")
    with pytest.raises(ResponseError, match="only copy"):
        shard.replica.call("CLUSTER", "RESET")
    assert shard.replica.call("DBSIZE") == 1


def test_stopping_replica_leaves_the_set_before_its_final_save(processes: Processes) -> None:
    shard = Shard(processes, spares=0, save="3600 1")  # The change needs its vote, which it cannot cast later.
    shard.replica.kill(signal.SIGTERM)
    assert shard.primary.call("INCR", KEY) == 1
    assert replica_count(shard.primary) == "0"


@pytest.mark.parametrize(("minimum", "busy_s"), [("0", 60), ("1", 2)])
def test_busy_replica_is_dropped_unless_writes_need_it(processes: Processes, minimum: str, busy_s: int) -> None:
    shard = Shard(processes, cluster_node_timeout="1000", cluster_busy_timeout="60000", min_sync_replicas=minimum)
    with ExitStack() as stack:
        sleeper = connect(stack, shard.replica, f"DEBUG SLEEP {busy_s}")
        while replica_count(shard.primary) == "1" and not select([sleeper], [], [], 0)[0]:
            shard.primary.call("INCR", KEY)
    assert replica_count(shard.primary) == minimum
    shard.replica.kill()


@pytest.mark.exhaustive
@pytest.mark.parametrize("mode", ["sync", "async"])
@pytest.mark.parametrize("reply", ["ON", "OFF"])
def test_write_waits_for_a_slow_command_on_the_primary(processes: Processes, mode: str, reply: str) -> None:
    shard = Shard(processes, cluster_node_timeout="1000", cluster_durability=mode)
    with ExitStack() as stack:
        writer = connect(stack, shard.primary, "PING")
        receive_until(writer, b"PONG\r\n")
        connect(stack, shard.primary, f"CLIENT REPLY {reply}", "DEBUG SLEEP 1.5")
        assert not select([writer], [], [], QUIET_S)[0]
        send(writer, f"INCR {KEY}")
        assert receive_until(writer, b"\r\n") == b":1\r\n"


@in_virtual_time
def test_replica_that_is_out_of_sync_redirects_reads(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, spares=3, cluster_node_timeout="1000", appendonly="yes", appendfsync="always")
    assert shard.primary.call("INCR", KEY) == 1
    with shard.replica.connect() as link:
        assert link.pipeline([("READONLY",), ("GET", KEY)])[1] == b"1"
        shard.replica.machine.disk.free_bytes = 0
        assert shard.primary.call("INCR", KEY) == 2
        wait_until(lambda: state(shard.replica) == "out_of_sync", "the replica knows that it was dropped")
        with pytest.raises(ResponseError, match=f"MOVED {key_slot(KEY.encode())} {shard.primary.host}:"):
            link.call("GET", KEY)
        shard.replica.machine.disk.free_bytes = inf
        shard.wait_until_in_sync()
        assert link.call("GET", KEY) == b"2"


@in_virtual_time
def test_primary_with_a_full_disk_hands_over_to_a_replica_that_can_write(processes: SimulatedProcesses) -> None:
    shard = Shard(processes, replicas=2, spares=2, appendonly="yes", appendfsync="always")
    full, healthy = shard.replicas
    full.call("CONFIG", "SET", "replica-priority", 1)
    assert shard.primary.call("INCR", KEY) == 1
    shard.primary.machine.disk.free_bytes = full.machine.disk.free_bytes = 0
    assert increment_until_failure(shard.primary) == 0
    wait_until(lambda: state(healthy) == "leader", "the replica that can write leads")
    acknowledged = healthy.call("INCR", KEY)
    assert acknowledged in (2, 3)
    shard.primary.machine.disk.free_bytes = full.machine.disk.free_bytes = inf
    assert shard.wait_until_in_sync() is healthy
    assert int(healthy.call("GET", KEY)) == acknowledged


@in_virtual_time
def test_migrate_copies_only_committed_values(processes: SimulatedProcesses) -> None:
    shard, target = Shard(processes, **PATIENT), processes.node()
    copy = ("MIGRATE", target.host, target.port, KEY, 0, 300, "COPY", "REPLACE")
    shard.primary.call("SET", KEY, 1, "EX", 1000)
    assert shard.primary.call(*copy) == b"OK"
    assert (target.call("GET", KEY), shard.primary.call("GET", KEY)) == (b"1", b"1")
    assert 990 < target.call("TTL", KEY) <= 1000
    with shard.primary.connect() as link:
        with frozen(shard.replica), shard.primary.connect() as stuck, pytest.raises(TransportError):
            stuck.pipeline([("INCR", KEY), copy], timeout_ms=1000)
        assert link.call("GET", KEY) == b"2"
        assert target.call("GET", KEY) == b"1"
        assert "transaction" in str(link.pipeline([("MULTI",), copy, ("EXEC",)])[2][0])
        assert link.pipeline([("INCR", KEY), copy, ("INCR", KEY)]) == [3, b"OK", 4]
    assert target.call("GET", KEY) == b"3"
