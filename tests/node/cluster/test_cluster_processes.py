"""The bus between whole nodes: joining, failover, manual failover, secrets, and restarts from nodes.conf."""

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from tests.support.processes import Processes, ServerHandle, wait_until
from tests.support.simulated_processes import SimulatedProcesses, in_virtual_time

pytestmark = pytest.mark.system

KEY = "{x}key"
LONG_SCRIPT = "local start = os.clock() while (os.clock() - start) * 1000 < tonumber(ARGV[1]) do end"


class ProcessCluster:
    """`primaries` share all slots; `replicas[i]` follows `primaries[i]`."""

    def __init__(self, processes: Processes | SimulatedProcesses, primaries: int, **options: str) -> None:
        def start() -> ServerHandle:
            return processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0", **options)

        self.primaries = [start() for _ in range(primaries)]
        self.replicas = [start() for _ in range(primaries)]
        self.nodes = self.primaries + self.replicas
        share = -(-SLOT_COUNT // primaries)
        for index, node in enumerate(self.primaries):
            last = min((index + 1) * share, SLOT_COUNT) - 1
            node.call("CLUSTER", "ADDSLOTSRANGE", index * share, last)
        for node in self.nodes[1:]:
            node.call("CLUSTER", "MEET", self.nodes[0].host, self.nodes[0].port)
        wait_until(
            lambda: all(info(node)["cluster_known_nodes"] == str(len(self.nodes)) for node in self.nodes),
            "joined",
        )
        for primary, replica in zip(self.primaries, self.replicas, strict=True):
            replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
        self.wait_until_ok()
        wait_for_voters(self.nodes)

    def wait_until_ok(self) -> None:
        def ok() -> bool:
            return all(info(node)["cluster_state"] == "ok" and in_sync(node) for node in self.nodes)

        wait_until(ok, "all nodes are ok")


def wait_for_voters(nodes: list[ServerHandle]) -> None:
    """Wait until no node is a learner, which would not count for a majority."""
    wait_until(lambda: all(b"learner" not in node.call("CLUSTER", "NODES") for node in nodes), "all can vote")


def info(node: ServerHandle) -> dict[str, str]:
    lines = node.call("CLUSTER", "INFO").decode().split("\r\n")
    return dict(line.split(":", 1) for line in lines if line)


def in_sync(node: ServerHandle) -> bool:
    fields = node.info("replication")
    return fields["role"] == "master" or fields.get("master_link_status") == "up"


def writable(node: ServerHandle, key: str = KEY) -> bool:
    try:
        node.call("SET", key, "v")
    except ClientError:
        return False
    return True


@pytest.fixture
def processes(tmp_path: Path, starts_processes: None) -> Iterator[Processes]:
    found = Processes(tmp_path)
    yield found
    found.stop()


def test_killed_primary_is_replaced_and_returns_as_a_replica(
    processes: Processes,
) -> None:
    cluster = ProcessCluster(processes, 3)
    old, new = cluster.primaries[0], cluster.replicas[0]
    key = next(key for key in map(str, range(100)) if writable(old, key))
    wait_until(
        lambda: new.info("replication")["slave_repl_offset"] == old.info("replication")["master_repl_offset"],
        "",
    )
    old.kill()
    wait_until(lambda: writable(new, key), "the successor takes writes")
    old.start()
    cluster.wait_until_ok()
    assert old.info("replication")["role"] == "slave"
    assert info(old)["cluster_known_nodes"] == "6"
    report = new.info("cluster")
    stages = dict(part.split("=") for part in report["cluster_last_failover"].split(","))
    assert stages["kind"] == "automatic"
    assert stages["primary"] == old.call("CLUSTER", "MYID").decode()
    times = [float(stages[name]) for name in ("failed", "election", "elected", "promoted", "first_write")]
    assert times == sorted(times)
    assert float(stages.get("suspected", 0)) <= times[0], "unless others were faster to suspect it"
    assert report["cluster_stats_elections_won"] == "1"
    assert report["cluster_bus_tcp_port"] in ("listening", "retrying")
    assert int(report["cluster_stats_probes_answered"]) > 0
    assert report["cluster_peer4"].startswith("id=")
    assert all(line.count(":") == 1 for line in new.call("CLUSTER", "INFO").decode().splitlines() if line)


@in_virtual_time
def test_replica_is_elected_if_its_primary_dies_right_after_a_new_epoch(
    processes: SimulatedProcesses,
) -> None:
    cluster = ProcessCluster(processes, 3)
    pairs = zip(cluster.primaries, cluster.replicas, strict=True)
    primary, replica = min(pairs, key=lambda pair: int(info(pair[0])["cluster_my_epoch"]))
    replica.kill(signal.SIGSTOP)
    assert primary.call("CLUSTER", "BUMPEPOCH").startswith(b"BUMPED")
    primary.kill()
    replica.kill(signal.SIGCONT)
    wait_until(lambda: replica.info("replication")["role"] == "master", "it was elected")


@in_virtual_time
def test_replica_does_not_sync_from_a_new_node_at_its_primarys_address(processes: SimulatedProcesses) -> None:
    cluster = ProcessCluster(processes, 1)
    (primary,), (replica,) = cluster.primaries, cluster.replicas
    primary.call("SET", KEY, "v")
    wait_until(lambda: replica.call("DBSIZE") == 1, "the key is replicated")
    primary.kill()
    primary.remove(*primary.read_files("nodes*"))
    primary.start()
    wait_until(lambda: "is not our master" in replica.log(), "the replica has asked who that is")
    assert replica.call("DBSIZE") == 1
    assert replica.info("replication")["master_link_status"] == "down"


@in_virtual_time
def test_empty_primary_recovers_its_data_from_its_replica_after_a_full_restart(processes: SimulatedProcesses) -> None:
    cluster = ProcessCluster(processes, 3, appendonly="yes", appendfsync="always")
    emptied, heir = cluster.primaries[0], cluster.replicas[0]
    key = next(key for key in map(str, range(100)) if writable(emptied, key))
    with emptied.connect() as link:
        link.call("SET", key, "kept")
        assert link.call("WAITAOF", 1, 1, 5000) == [1, 1]
    for node in cluster.nodes:
        node.kill()
    emptied.remove("appendonlydir")
    for node in cluster.nodes:
        node.start()
    wait_until(lambda: heir.info("replication")["role"] == "master", "who has the data leads")
    cluster.wait_until_ok()
    assert emptied.info("replication")["role"] == "slave"
    assert heir.call("GET", key) == b"kept"
    wait_until(lambda: emptied.call("DBSIZE") == heir.call("DBSIZE"), "it has the data again")


@in_virtual_time
def test_one_shard_with_two_replicas_survives_a_frozen_primary(processes: SimulatedProcesses) -> None:
    cluster = ProcessCluster(processes, 1, cluster_node_timeout="500")
    third = processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0", cluster_node_timeout="500")
    third.call("CLUSTER", "MEET", cluster.primaries[0].host, cluster.primaries[0].port)
    wait_until(lambda: info(third)["cluster_known_nodes"] == "3", "joined")
    third.call("CLUSTER", "REPLICATE", cluster.primaries[0].call("CLUSTER", "MYID"))
    wait_until(lambda: in_sync(third), "in sync")
    wait_for_voters([*cluster.nodes, third])
    cluster.primaries[0].kill(signal.SIGSTOP)
    survivors = [cluster.replicas[0], third]

    def failed_over() -> bool:
        return any(node.info("replication")["role"] == "master" and writable(node) for node in survivors)

    wait_until(failed_over, "failed over")
    cluster.primaries[0].kill(signal.SIGCONT)
    with pytest.raises(ClientError):
        cluster.primaries[0].call("SET", KEY, 2)
    wait_until(lambda: cluster.primaries[0].info("replication")["role"] == "slave", "it follows its successor")


def test_a_manual_failover_moves_the_role_and_keeps_the_data(processes: Processes) -> None:
    cluster = ProcessCluster(processes, 1)
    old, new = cluster.primaries[0], cluster.replicas[0]
    for number in range(100):
        old.call("SET", f"{KEY}{number}", number)
    assert new.call("CLUSTER", "FAILOVER") == b"OK"
    wait_until(lambda: new.info("replication")["role"] == "master", "promoted")
    wait_until(lambda: old.info("replication")["role"] == "slave", "demoted")
    assert new.call("DBSIZE") == 100
    stages = dict(part.split("=") for part in info(new)["cluster_last_failover"].split(","))
    times = {name: float(stages[name]) for name in ("requested", "paused", "caught_up", "elected", "promoted")}
    assert [*times.values()] == sorted(times.values())
    assert times["paused"] <= float(stages["election"]) <= times["elected"]
    wait_until(lambda: writable(new), "writable")


@in_virtual_time
def test_a_spare_replica_moves_to_a_primary_that_lost_its_only_one(processes: SimulatedProcesses) -> None:
    cluster = ProcessCluster(processes, 2)
    rich, poor = cluster.primaries
    spare = processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0")
    spare.call("CLUSTER", "MEET", rich.host, rich.port)
    wait_until(lambda: info(spare)["cluster_known_nodes"] == "5", "joined")
    spare.call("CLUSTER", "REPLICATE", rich.call("CLUSTER", "MYID"))
    cluster.nodes.append(spare)
    cluster.wait_until_ok()
    cluster.replicas[1].kill()

    def follower() -> ServerHandle | None:
        spares = (cluster.replicas[0], spare)
        return next((one for one in spares if one.info("replication")["master_port"] == str(poor.port)), None)

    moved = wait_until(follower, "one of the two replicas moved")
    wait_until(lambda: in_sync(moved), "in sync")
    assert poor.call("SET", next(key for key in map(str, range(100)) if writable(poor, key)), 1) == b"OK"


def test_node_with_another_secret_cannot_join(processes: Processes) -> None:
    member = processes.node(cluster_enabled="yes", cluster_secret="one")
    stranger = processes.node(cluster_enabled="yes", cluster_secret="two")
    stranger.call("CLUSTER", "MEET", member.host, member.port)
    wait_until(lambda: int(info(member).get("cluster_stats_messages_dropped_tag", 0)) > 0, "dropped and counted")
    assert info(member)["cluster_known_nodes"] == info(stranger)["cluster_known_nodes"] == "1"


def test_debug_drops_one_kind_of_datagram(processes: Processes) -> None:
    one, other = (processes.node(cluster_enabled="yes", enable_debug_command="yes") for _ in range(2))
    other.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", "2")
    one.call("CLUSTER", "MEET", other.host, other.port)
    wait_until(lambda: info(other).get("cluster_stats_messages_dropped_filtered", "0") != "0", "an invitation lost")
    assert info(one)["cluster_known_nodes"] == "1"
    other.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", "-1")
    wait_until(lambda: info(one)["cluster_known_nodes"] == "2", "the next one accepted")


def test_full_restart_restores_the_cluster(processes: Processes) -> None:
    cluster = ProcessCluster(processes, 1)
    before = {node.port: node.call("CLUSTER", "MYID") for node in cluster.nodes}
    epoch = info(cluster.primaries[0])["cluster_my_epoch"]
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.start()
    cluster.wait_until_ok()
    assert {node.port: node.call("CLUSTER", "MYID") for node in cluster.nodes} == before
    assert cluster.primaries[0].info("replication")["role"] == "master"
    assert info(cluster.primaries[0])["cluster_my_epoch"] == epoch


@pytest.mark.parametrize("saved", [True, False])
@in_virtual_time
def test_replicas_that_restart_without_their_primary_wait_for_it(processes: SimulatedProcesses, saved: bool) -> None:
    cluster = ProcessCluster(processes, 1, save="", cluster_node_timeout="500")
    old, second = cluster.primaries[0], cluster.replicas[0]
    third = processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0", save="", cluster_node_timeout="500")
    third.call("CLUSTER", "MEET", old.host, old.port)
    nodes = [old, second, third]
    wait_until(lambda: all(info(node)["cluster_known_nodes"] == "3" for node in nodes), "joined")
    third.call("CLUSTER", "REPLICATE", old.call("CLUSTER", "MYID"))
    old.call("SET", KEY, "kept")
    replicas = [second, third]
    wait_until(lambda: all(node.call("DBSIZE") == 1 for node in replicas), "in sync")
    wait_for_voters(nodes)
    for node in replicas:
        if saved:
            node.call("SAVE")
    for node in [*replicas, old]:
        node.kill()
    for node in replicas:
        node.start()
    wait_until(lambda: all(info(node)["cluster_slots_fail"] == str(SLOT_COUNT) for node in replicas), "failed")
    assert [info(node)["cluster_stats_elections"] for node in replicas] == ["0", "0"]
    old.start()
    wait_until(lambda: all(info(node)["cluster_state"] == "ok" for node in nodes), "ok")
    if saved:
        # The primary has come back empty, so a replica with data replaces it after all.
        (new,) = [node for node in replicas if node.info("replication")["role"] == "master"]
        assert new.call("GET", KEY) == b"kept"
    else:
        assert [info(node)["cluster_stats_elections"] for node in replicas] == ["0", "0"]


@in_virtual_time
def test_forget_on_one_node_reaches_all(processes: SimulatedProcesses) -> None:
    cluster = ProcessCluster(processes, 2)
    gone = cluster.replicas[1]
    cluster.primaries[0].call("CLUSTER", "FORGET", gone.call("CLUSTER", "MYID"))
    rest = [node for node in cluster.nodes if node is not gone]
    wait_until(lambda: all(info(node)["cluster_known_nodes"] == "3" for node in rest), "forgotten everywhere")


@in_virtual_time
def test_busy_primary_keeps_its_role_and_a_frozen_one_loses_it(
    processes: SimulatedProcesses,
) -> None:
    """With default settings, only silence for longer than the node timeout causes a failover."""
    cluster = ProcessCluster(processes, 3, enable_debug_command="yes")
    busy, standby = cluster.primaries[0], cluster.replicas[0]
    before = {node.port: info(node) for node in cluster.nodes}
    assert busy.call("DEBUG", "SLEEP", "1.5") == b"OK"
    answered = int(info(busy)["cluster_stats_probes_answered"])
    wait_until(lambda: int(info(busy)["cluster_stats_probes_answered"]) > answered + 4, "it is back")
    for node in cluster.nodes:
        for name in ("cluster_stats_failures", "cluster_stats_elections", "cluster_stats_promotions"):
            assert info(node)[name] == before[node.port][name]
    busy.kill(signal.SIGSTOP)
    wait_until(lambda: standby.info("replication")["role"] == "master", "the frozen one is replaced")
    busy.kill(signal.SIGCONT)
    wait_until(lambda: busy.info("replication")["role"] == "slave", "it follows its successor")


def test_script_longer_than_the_node_timeout_causes_no_failover(processes: Processes) -> None:
    cluster = ProcessCluster(processes, 2, cluster_node_timeout="1000", cluster_busy_timeout="300000")
    elections = [info(node)["cluster_stats_elections"] for node in cluster.nodes]
    owner = next(node for node in cluster.primaries if writable(node))
    started = time.monotonic()
    # os.clock() counts CPU time, so the script takes many times longer on a loaded machine.
    with owner.connect() as link:
        link.call("EVAL", LONG_SCRIPT, 1, KEY, 2_000, timeout_ms=300_000)
    assert time.monotonic() - started >= 2
    assert owner.call("ROLE")[0] == b"master"
    assert [info(node)["cluster_stats_elections"] for node in cluster.nodes] == elections
    assert all(info(node)["cluster_state"] == "ok" for node in cluster.nodes)
