"""A node's files stay right whichever disk operation fails. Random seeds meet these cases only now and then."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count

import pytest
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.errors import NodeRefused, NodeUnreachable, OperatorError
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.persistence.aof.manifest import Manifest

from tests.simulator.nodes.checks import fingerprint
from tests.simulator.nodes.machine.disk import Directory, File
from tests.simulator.nodes.script import run_inside, settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.simulated import simulated

RETRY_SOON = {"persistence.aof.rewrite.FIRST_REWRITE_RETRY_MS": 100}


@contextmanager
def failing_disk(node: Node, operations: range) -> Iterator[None]:
    """Fail those of the process's next outputs that have these numbers, and go to the disk."""
    numbers, disk, process = count(), node.machine.disk, node.process
    process.before_output = lambda: setattr(disk, "failure_rate", int(next(numbers) in operations))
    node.may_exit = True
    yield
    process.before_output, disk.failure_rate = None, 0


def cut_power(world: World, node: Node) -> None:
    node.machine.cut_power()
    node.may_exit = False
    node.start()
    settle(world)


def shut_down(world: World, node: Node, *options: str) -> None:
    with pytest.raises(NodeUnreachable):
        node.call("SHUTDOWN", *options)
    wait_for(world, lambda: not node.is_running)


@pytest.mark.exhaustive
@pytest.mark.parametrize("length", [1, 2])
@pytest.mark.parametrize("action", ["BGREWRITEAOF", "CONFIG SET appendonly yes"])
@simulated(topology="standalone", replicas=0, persistence="always", limits=RETRY_SOON)
def test_no_failure_loses_or_repeats_a_write(world: World, action: str, length: int) -> None:
    [node] = world.nodes
    for first in range(36):
        node.call("CONFIG", "SET", "appendonly", "no" if "appendonly" in action else "yes")
        with failing_disk(node, range(first, first + length)):
            for command in ("INCR n", action, "INCR n"):
                with suppress(OperatorError):
                    node.call(*command.split())
            wait_for(world, lambda: not node.process.children)
        node.call("CONFIG", "SET", "appendonly", "yes")
        settle(world)
        expected = node.call("INCR", "n")
        node.call("CONFIG", "SET", "appendfsync", "no")
        node.call("SET", "torn", "x" * 100)
        cut_power(world, node)
        assert int(node.call("GET", "n")) == expected


@simulated(topology="standalone", replicas=0, persistence="always")
def test_write_that_is_not_on_disk_cannot_be_read(world: World) -> None:
    [node] = world.nodes
    with failing_disk(node, range(1000)):
        with pytest.raises(NodeUnreachable):
            node.call("SET", "k", "v")
        for command in ("GET k", "DBSIZE", "MEMORY USAGE k"):
            with pytest.raises(NodeRefused, match="MISCONF"):
                node.call(*command.split())


@simulated(topology="standalone", replicas=0, persistence="always")
def test_unsynced_write_that_a_restart_has_revealed_survives_a_power_cut(world: World) -> None:
    [node] = world.nodes
    for expected in (b"1", b"2", b"3"):
        node.call("CONFIG", "SET", "appendfsync", "no")
        node.call("INCR", "n")
        node.process.terminate(signal.SIGKILL)
        node.start()
        settle(world)
        assert node.call("GET", "n") == expected
        cut_power(world, node)
        assert node.call("GET", "n") == expected


@simulated(topology="standalone", replicas=0, persistence="always")
def test_new_aof_is_not_measured_against_a_deleted_file_with_its_number(world: World) -> None:
    [node] = world.nodes
    node.call("SET", "k", "x" * 1000)
    node.call("CONFIG", "SET", "appendonly", "no")
    node.call("BGREWRITEAOF")
    wait_for(world, lambda: not node.data.append_only.files.manifest.increments)
    shut_down(world, node)
    record = node.machine.disk.find("/data/appendonlydir/appendonly.aof.synced")
    record.synced = bytes(record.data)
    node.arguments = ["--appendonly", "no"]
    node.start()
    settle(world)
    node.call("CONFIG", "SET", "appendonly", "yes")
    settle(world)
    record.data = bytearray(record.synced)  # The power cut loses whatever has been written to that file.
    cut_power(world, node)
    assert node.call("STRLEN", "k") == 1000


@pytest.mark.exhaustive
@simulated(topology="standalone", replicas=0, persistence="everysec")
def test_read_error_at_start_up_never_selects_the_older_file(world: World) -> None:
    [node] = world.nodes
    for number in range(30):
        node.call("CONFIG", "SET", "appendonly", "no")
        expected = node.call("INCR", "n")
        shut_down(world, node, "SAVE")
        node.start()
        with failing_disk(node, range(number, number + 1)):
            wait_for(world, lambda: node.is_ready or not node.is_running)
        settle(world)
        assert int(node.call("GET", "n") or 0) == expected


@simulated(topology="standalone", persistence="everysec", limits=RETRY_SOON)
def test_aof_is_rebuilt_after_a_full_sync_without_a_fork(world: World) -> None:
    primary, replica = world.nodes
    replica.machine.can_fork = False
    replica.call("REPLICAOF", "NO", "ONE")
    primary.call("SET", "k", "v")
    replica.call("REPLICAOF", primary.address.host, primary.address.port)
    wait_for(world, lambda: replica.data.replication.link_up)
    replica.call("REPLICAOF", "NO", "ONE")
    with pytest.raises(NodeRefused, match="Errors trying to SHUTDOWN"):
        replica.call("SHUTDOWN")
    replica.machine.can_fork = True
    wait_for(world, lambda: replica.data.append_only.is_on)


@simulated(topology="standalone", replicas=0, persistence="rdb")
def test_background_save_does_not_replace_the_later_file_of_a_reload(world: World) -> None:
    [node] = world.nodes
    node.machine.disk.sync_s = 0.1
    node.call("BGSAVE")
    [child] = node.process.children.values()
    child.freeze()
    node.call("SET", "k", "v")
    node.call("DEBUG", "RELOAD")
    child.thaw()
    wait_for(world, lambda: not child.is_alive)
    cut_power(world, node)
    assert node.call("GET", "k") == b"v"


@simulated(topology="cluster", shards=3, replicas=0)
def test_nodes_conf_survives_a_power_cut_after_a_lazy_save(world: World) -> None:
    node, other, _ = world.nodes
    node_id = node.call("CLUSTER", "MYID")
    for number in range(4):
        other.call("CONFIG", "SET", "cluster-announce-human-nodename", f"name{number}")
        wait_for(world, lambda name=b"name%d" % number: name in node.machine.disk.find("/data/nodes.conf").data)
        cut_power(world, node)
        assert node.call("CLUSTER", "MYID") == node_id


@pytest.mark.parametrize("persistence", ["no", "everysec", "always"])
@simulated(topology="standalone", replicas=0)
def test_idle_node_recovers_from_a_failed_fsync(world: World, persistence: str) -> None:
    [node] = world.nodes
    with failing_disk(node, range(10_000)):
        for command in (["SHUTDOWN"], ["SET", "k", "v"]):
            with pytest.raises(OperatorError):
                node.call(*command)
            world.scheduler.sleep(0.3)
    settle(world)
    node.call("SET", "k", "v")


@pytest.mark.parametrize(("age_s", "recovery_s"), [(1.5, 0), (0, 0.3)])
@simulated(topology="standalone", replicas=0, persistence="no", limits={"persistence.aof.manager.WRITEBACK_MS": 1000})
def test_failed_fsync_endangers_only_recent_writes_and_briefly(world: World, age_s: float, recovery_s: float) -> None:
    [node] = world.nodes
    node.call("SET", "k", "v")
    world.scheduler.sleep(age_s)
    with failing_disk(node, range(10_000)), pytest.raises(NodeRefused):
        node.call("SHUTDOWN")
    world.scheduler.sleep(recovery_s)
    assert node.data.append_only.needed_from == node.data.journal.offset + 1
    cut_power(world, node)
    assert node.call("GET", "k") == b"v"


@simulated(topology="standalone", replicas=0, persistence="no")
def test_failed_fsync_keeps_what_the_kernel_has_written_back(world: World) -> None:
    [node] = world.nodes
    for first in range(8):
        expected = node.call("INCR", "n")
        node.machine.disk.sync_all()
        with failing_disk(node, range(first, first + 1)), suppress(OperatorError):
            node.call("SHUTDOWN")
        node.machine.disk.sync_all()
        cut_power(world, node)
        assert int(node.call("GET", "n")) == expected


@simulated(topology="standalone", replicas=0, persistence="always")
def test_transaction_that_begins_during_a_disk_error_stays_one(world: World) -> None:
    [node] = world.nodes
    with AdminConnection(node.address, world.access) as session:
        with failing_disk(node, range(1000)):
            with pytest.raises(NodeUnreachable):
                node.call("SET", "k", "v")
            *_, rejected = session.pipeline([("MULTI",), ("GET", "k"), ("EXEC",)])
            assert rejected.code == "EXECABORT"
            assert session.pipeline([("MULTI",), ("DISCARD",), ("WATCH", "w"), ("MULTI",)]) == [b"OK"] * 4
        settle(world)
        assert session.pipeline([("INCR", "n"), ("EXEC",)]) == [b"QUEUED", [1]]


@pytest.mark.parametrize("remainder", [b"", b"#TS:1\r\n"], ids=["empty", "torn"])
@simulated(topology="standalone", persistence="always", directives={"aof-checksum": "no"})
def test_replica_that_restarts_with_a_new_increment_stays_in_its_database(world: World, remainder: bytes) -> None:
    primary, replica = world.nodes
    with AdminConnection(primary.address, world.access) as session:
        session.pipeline([("SELECT", 1), ("INCR", "n")])
        settle(world)
        replica.call("BGREWRITEAOF")
        wait_for(world, lambda: not replica.data.append_only.rewriting.active)
        files = replica.data.append_only.files
        increment = replica.machine.disk.find(f"/data/{files.path(files.manifest.increments[-1])}")
        replica.machine.cut_power()
        increment.data[:] = remainder
        replica.start()
        session.call("INCR", "n")
    settle(world)
    assert remainder or b"SELECT" in increment.data  # Redis starts each file in database 0.
    shut_down(world, replica, "NOSAVE")
    replica.start()
    settle(world)
    assert fingerprint(replica) == fingerprint(primary)


@simulated(topology="cluster", replicas=0)
def test_setting_that_cannot_be_applied_is_retried_ever_less_often(world: World) -> None:
    [node], manifest = world.nodes, "appendonlydir/appendonly.aof.manifest"
    run_inside(world, node, lambda: (HOST.mkdir("appendonlydir"), HOST.touch(manifest)))
    node.call("CATALOG", "SET", "appendonly", "yes")
    world.scheduler.sleep(10)
    assert 0 < sum("belongs to another node" in line for line in world.timeline.lines) < 10
    run_inside(world, node, lambda: HOST.unlink(manifest))
    wait_for(world, lambda: node.data.append_only.is_on)


@simulated(topology="cluster", shards=1, replicas=0)
def test_node_outlives_a_failed_save_that_no_message_depends_on(world: World) -> None:
    [node] = world.data_nodes
    node.machine.disk.failure_rate = 1
    node.core.outbox.persist_lazily()
    assert world.timeline.wait_for_line("Cannot update the cluster config file", 5)
    assert node.call("INCR", "n") == 1


@simulated(topology="standalone", replicas=0, persistence="always")
def test_manifest_lists_only_files_that_survive_a_power_cut(world: World) -> None:
    """A power cut can keep the manifest's rename, and lose an earlier change of the same directory."""
    [node] = world.nodes
    disk, rename, unsynced = node.machine.disk, node.machine.disk.rename, list[set[str]]()

    def check_rename(source: str, target: str) -> None:
        if target.endswith(".manifest"):
            file, (directory, _) = disk.find(source), disk.split(target)
            assert isinstance(file, File)
            listed = {entry.name for entry in Manifest.parse(bytes(file.data)).files}
            unsynced.append(listed - directory.synced_entries.keys())
        rename(source, target)

    def wait_for_rewrite() -> None:
        wait_for(world, lambda: not node.data.persistence.child_active)

    disk.rename = check_rename  # type: ignore[method-assign]
    node.machine.cut_power()
    disk.root.change({"data": Directory()})
    cut_power(world, node)
    node.call("BGREWRITEAOF")
    wait_for_rewrite()
    node.call("CONFIG", "SET", "appendonly", "no")
    node.call("CONFIG", "SET", "appendonly", "yes")
    wait_for_rewrite()
    assert len(unsynced) >= 4
    assert not any(unsynced)


@simulated(topology="standalone", replicas=0, persistence="always")
def test_rewrite_that_began_without_an_aof_does_not_become_its_first(world: World) -> None:
    """No file has the writes since that rewrite's fork."""
    [node] = world.nodes
    node.call("CONFIG", "SET", "appendonly", "no")
    first_line = len(world.timeline.lines)
    with node.connect() as connection:
        connection.pipeline([("BGREWRITEAOF",), ("SET", "k", "v"), ("CONFIG", "SET", "appendonly", "yes")])
    wait_for(world, lambda: not node.data.append_only.is_waiting)
    assert not any("Failed to install" in line for line in world.timeline.lines[first_line:])
    cut_power(world, node)
    assert node.call("GET", "k") == b"v"


@pytest.mark.parametrize("is_listed", [False, True], ids=["undeleted", "history"])
@pytest.mark.parametrize("starts_with_aof", [False, True], ids=["config-set", "start"])
@simulated(topology="standalone", replicas=0, persistence="always")
def test_obsolete_incremental_file_is_not_used_again(world: World, is_listed: bool, starts_with_aof: bool) -> None:
    """A rewrite while the AOF is off leaves no incremental file in use, so the manifest forgets the last number."""
    [node] = world.nodes
    directory = node.machine.disk.find(f"{DATA_DIRECTORY}/appendonlydir")
    assert isinstance(directory, Directory)
    node.call("INCR", "k")
    node.call("CONFIG", "SET", "appendonly", "no", "aof-disable-auto-gc", "yes" if is_listed else "no")
    obsolete = directory.entries[name := "appendonly.aof.1.incr.aof"]
    node.call("BGREWRITEAOF")
    wait_for(world, lambda: not node.data.persistence.child_active)
    directory.change({name: obsolete})  # A power cut may undo the deletion.
    node.machine.disk.sync_all()
    node.arguments = ["--appendonly", "yes" if starts_with_aof else "no"]
    cut_power(world, node)
    node.call("CONFIG", "SET", "appendonly", "yes")
    wait_for(world, lambda: node.data.append_only.is_on)
    assert node.call("INCR", "k") == 2
    assert not any("has been deleted" in line for line in world.timeline.lines)
    node.arguments = []
    cut_power(world, node)
    assert node.call("GET", "k") == b"2"
