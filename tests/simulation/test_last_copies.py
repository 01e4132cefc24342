"""Neither removing a replica nor deleting a running node's files costs the last copy of a write."""

import signal
from unittest.mock import patch

import pytest
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.losses import LossRefused, Risk
from pyredis_cluster.admin.membership import forget_node
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.errors import NodeRefused

from tests.simulator.nodes.script import read_set_aside, run_inside, settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.processes import wait_until
from tests.support.simulated import simulated
from tests.support.simulated_processes import SimulatedProcesses, SimulatedServer, in_virtual_time

pytestmark = pytest.mark.exhaustive

NO_FAILOVER = {"cluster-replica-no-failover": "yes"}


def write_to_shard(world: World) -> list[Node]:
    world.nodes[0].call("SET", "k", "precious")
    settle(world)
    return world.nodes


def stop_primary(world: World, primary: Node) -> None:
    primary.is_supervised = False
    primary.process.terminate(signal.SIGKILL)
    wait_for(world, lambda: world.nodes[1].core.view.failed)


def remove(world: World, node: Node, *allowed: Risk) -> None:
    with read_topology([node.address], world.access) as topology:
        forget_node(topology, node.core.myself.id, allowed=allowed)


@pytest.mark.parametrize("persistence", ["none", "rdb", "always"])
@pytest.mark.parametrize("is_sync", [False, True])
@simulated(topology="cluster", replicas=4, directives=NO_FAILOVER)
def test_removed_replica_sets_its_keys_aside_unless_its_primary_has_them(
    world: World, is_sync: bool, persistence: str
) -> None:
    primary, _, _, last, spare = write_to_shard(world)
    remove(world, spare)
    assert spare.call("DBSIZE") == 0 and not read_set_aside(spare)
    stop_primary(world, primary)
    remove(world, last, Risk.DATA, Risk.MAJORITY)
    assert last.call("DBSIZE") == 0
    (copy,) = read_set_aside(last)
    assert b"precious" in copy


@simulated(topology="cluster", replicas=2, persistence="always", directives=NO_FAILOVER)
def test_reset_changes_nothing_if_the_last_copy_cannot_be_set_aside(world: World) -> None:
    primary, replica, _ = write_to_shard(world)
    stop_primary(world, primary)
    free_bytes, replica.machine.disk.free_bytes = replica.machine.disk.free_bytes, 0
    with pytest.raises(NodeRefused, match="cannot be set aside"):
        replica.call("CLUSTER", "RESET")
    assert replica.call("DBSIZE") == 1 and len(replica.core.nodes) == 3
    replica.machine.disk.free_bytes = free_bytes
    replica.call("CLUSTER", "RESET")
    assert b"precious" in read_set_aside(replica)[0]


@pytest.mark.parametrize("is_sync", [False, True])
@simulated(topology="cluster", replicas=1, persistence="always")
def test_del_node_does_not_count_on_a_deleted_aof(world: World, is_sync: bool) -> None:
    primary, replica = write_to_shard(world)
    primary.call("CONFIG", "SET", "min-sync-replicas", 0)
    replica.call("CONFIG", "SET", "replica-priority", 0)  # In sync mode, it would take over.
    primary.machine.can_fork = False
    primary.machine.disk.remove(f"{DATA_DIRECTORY}/appendonlydir")
    with pytest.raises((LossRefused, NodeRefused), match=r"only copy on disk|BGSAVE"):
        remove(world, replica)
    wait_for(world, lambda: b"unhealthy" in primary.call("INFO", "cluster"))
    primary.machine.can_fork = True
    wait_for(world, lambda: primary.data.append_only.is_on)
    remove(world, replica)
    primary.machine.cut_power()
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.health.ok)
    assert primary.call("DBSIZE") == 1


@simulated(topology="cluster", replicas=4, persistence="always", directives=NO_FAILOVER)
def test_del_node_does_not_count_on_the_files_of_a_stopped_primary(world: World) -> None:
    primary, first, last, *caches = write_to_shard(world)
    for node in caches:
        node.call("CONFIG", "SET", "appendonly", "no")
        node.machine.disk.remove(f"{DATA_DIRECTORY}/appendonlydir")
        node.data.append_only.files.has_own_data = False  # As if it had never had an AOF.
    stop_primary(world, primary)
    remove(world, first)
    wait_for(world, lambda: len(last.core.nodes) == 4)
    with pytest.raises(LossRefused, match="only copy on disk"):
        remove(world, last, Risk.MAJORITY)


@simulated(topology="cluster", replicas=2, persistence="rdb")
def test_del_node_waits_for_a_save_that_starts_just_before_its_own(world: World) -> None:
    primary, replica, _ = write_to_shard(world)
    call, rivals, saves = AdminConnection.call, [["BGSAVE"]], primary.data.persistence.saves

    def call_after_rival(connection: AdminConnection, *args: str) -> object:
        if [*args] in rivals:
            call(connection, *rivals.pop())
        return call(connection, *args)

    with patch.object(AdminConnection, "call", call_after_rival):
        remove(world, replica)
    assert not rivals and primary.data.persistence.saves == saves + 2


def start_with_key(processes: SimulatedProcesses, **options: str) -> SimulatedServer:
    node = processes.node(**options)
    node.call("SET", "k", "precious")
    return node


@pytest.mark.parametrize("name", ["", "manifest", "1.base.rdb", "1.incr.aof"])
@in_virtual_time
def test_deleted_aof_is_rebuilt(processes: SimulatedProcesses, name: str) -> None:
    node = start_with_key(processes, appendonly="yes", appendfsync="always", save="")
    node.remove(f"appendonlydir/appendonly.aof.{name}" if name else "appendonlydir")
    assert node.info("persistence")["aof_initial_rewrite_pending"] == "1"
    wait_until(lambda: node.info("persistence")["aof_initial_rewrite_pending"] == "0", "the AOF is rebuilt")
    node.call("SET", "later", "v")
    node.machine.cut_power()
    node.start()
    assert node.call("MGET", "k", "later") == [b"precious", b"v"]


@in_virtual_time
def test_shutdown_rebuilds_a_deleted_aof(processes: SimulatedProcesses) -> None:
    node = start_with_key(processes, appendonly="yes", save="", enable_debug_command="yes")
    node.call("DEBUG", "PAUSE-CRON", 1)
    node.remove("appendonlydir")
    node.kill(signal.SIGTERM)
    node.start()
    assert node.call("GET", "k") == b"precious"


@pytest.mark.parametrize("is_loaded", [False, True])
@in_virtual_time
def test_deleted_snapshot_is_saved_again(processes: SimulatedProcesses, is_loaded: bool) -> None:
    node = start_with_key(processes, save="3600 1")
    node.call("SAVE")
    if is_loaded:
        node.kill()
        node.start()
    node.remove("dump.rdb")
    wait_until(lambda: node.read_files("dump.rdb"), "the snapshot is back")
    node.kill()
    node.start()
    assert node.call("GET", "k") == b"precious"


@simulated(topology="cluster", replicas=2, is_sync=True, directives={"repl-diskless-sync-delay": 2})
def test_replica_that_corrects_its_shard_during_a_sync_becomes_intact(world: World) -> None:
    replica = write_to_shard(world)[1]
    replica.machine.cut_power()
    wait_for(world, lambda: not replica.is_running)
    replica.start()
    wait_for(world, lambda: replica.is_ready)
    world.scheduler.sleep(0.5)
    assert not replica.data.replication.link_up

    def correct_shard() -> None:  # The primary has never heard of the wrong one.
        with replica.data.cluster.driver.changing() as core:
            core.durability.on_shard_changed(core.myself, "f" * 40)

    run_inside(world, replica, correct_shard)
    wait_for(world, replica.core.durability.is_intact)
