"""A key that was on a disk is still served after it has moved and all nodes have been killed."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip.model.slots import key_slot

from tests.support.processes import Processes, ServerProcess, wait_until

SLOT = key_slot(b"k")
MODES = {"manual": {}, "rdb": {"save": "3600 1"}, "aof": {"appendonly": "yes", "appendfsync": "no"}}


def wait_until_up(*nodes: ServerProcess) -> None:
    def is_up(node: ServerProcess) -> bool:
        is_voter = b"learner" not in node.call("CLUSTER", "NODES")
        is_leader = node.info("cluster")["cluster_is_leader"] == "1"
        return is_voter and is_leader and b"state:ok" in node.call("CLUSTER", "INFO")

    wait_until(lambda: all(map(is_up, nodes)), "the cluster is up")


def start_pair(processes: Processes, *modes: str) -> tuple[ServerProcess, ServerProcess]:
    source, target = (processes.node(cluster_enabled="yes", **MODES[mode]) for mode in modes)
    source.call("CLUSTER", "ADDSLOTSRANGE", 1, 16383)
    target.call("CLUSTER", "ADDSLOTS", 0)
    source.call("CLUSTER", "MEET", target.host, target.port)
    wait_until_up(source, target)
    source.call("SET", "k", "v")
    return source, target


def add_replica(processes: Processes, primary: ServerProcess, mode: str) -> ServerProcess:
    primary.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    replica = processes.node(cluster_enabled="yes", rdbcompression="no", **MODES[mode])
    replica.call("CLUSTER", "MEET", "127.0.0.1", primary.port)
    wait_until(lambda: b"state:ok" in replica.call("CLUSTER", "INFO"), "the replica has joined")
    replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    wait_until(lambda: primary.call("WAIT", 1, 100), "the replica is in sync")
    if mode == "rdb":
        wait_until((replica.directory / "dump.rdb").exists, "the replica has saved its full sync")
    return replica


def start_move(source: ServerProcess, target: ServerProcess) -> None:
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))


def wait_for_state(source: ServerProcess, state: bytes) -> None:
    wait_until(lambda: state in source.call("CLUSTER", "GETSLOTMIGRATIONS")[0], f"the job is {state!r}")


def move_with_setslot(source: ServerProcess, target: ServerProcess) -> None:
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.call("CLUSTER", "MYID"))


def run_tool(seed: ServerProcess, *args: object) -> str:
    result = CliRunner().invoke(cli, [*map(str, args), "--cluster", f"127.0.0.1:{seed.port}"])
    return " ".join(result.output.split())


def crash(*nodes: ServerProcess) -> None:
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    wait_until_up(*nodes)


@pytest.mark.parametrize("modes", ["rdb rdb", "manual manual", "aof rdb", "rdb aof"])
def test_saved_key_survives_a_crash_after_the_handoff(processes: Processes, modes: str) -> None:
    source, target = start_pair(processes, *modes.split())
    source.call("SAVE")
    start_move(source, target)
    wait_for_state(source, b"success")
    crash(source, target)
    assert target.call("GET", "k") == b"v"


@pytest.mark.parametrize("mode", MODES)
def test_saved_key_survives_a_crash_after_a_move_with_setslot(processes: Processes, mode: str) -> None:
    source, target = start_pair(processes, "rdb", mode)
    source.call("SAVE")
    move_with_setslot(source, target)
    crash(source, target)
    assert target.call("GET", "k") == b"v"


@pytest.mark.exhaustive
@pytest.mark.parametrize("delay_us", [0, 3_000_000])
def test_write_that_the_source_saves_during_the_move_is_saved_too(processes: Processes, delay_us: int) -> None:
    source, target = start_pair(processes, "aof", "rdb")
    target.call("CONFIG", "SET", "rdb-key-save-delay", 3_000_000)
    start_move(source, target)
    wait_until(lambda: target.info("persistence")["rdb_saves"] == "1", "the target saves")
    target.call("CONFIG", "SET", "rdb-key-save-delay", delay_us)
    source.call("SET", "k", "later")
    wait_for_state(source, b"success")
    crash(source, target)
    assert target.call("GET", "k") == b"later"


@pytest.mark.exhaustive
@pytest.mark.parametrize("mode", ["rdb", "manual"])
def test_write_that_only_a_replica_saves_during_the_move_is_saved_too(processes: Processes, mode: str) -> None:
    source, target = start_pair(processes, "rdb", "rdb")
    replica = add_replica(processes, source, mode)
    target.call("CONFIG", "SET", "rdb-key-save-delay", 5_000_000)
    start_move(source, target)
    wait_until(lambda: target.info("persistence")["rdb_saves"] == "1", "the target saves")
    target.call("CONFIG", "SET", "rdb-key-save-delay", 0)
    source.call("SET", "{k}later", "v")
    wait_until(lambda: replica.call("DBSIZE") == 2, "the replica has the write")
    replica.call("SAVE")
    wait_for_state(source, b"success")
    crash(target)
    assert target.call("GET", "{k}later") == b"v"


@pytest.mark.long
def test_target_whose_snapshots_cannot_keep_up_does_not_get_the_slot(processes: Processes) -> None:
    source, target = start_pair(processes, "aof", "rdb")
    target.call("CONFIG", "SET", "rdb-key-save-delay", 2_500_000)
    start_move(source, target)

    def write_and_check() -> bool:
        source.call("APPEND", "k", "v")
        return "appendonly yes" in str(source.call("CLUSTER", "GETSLOTMIGRATIONS"))

    wait_until(write_and_check, "the job fails")
    assert source.call("EXISTS", "k")


def test_target_that_cannot_save_does_not_get_the_slot(processes: Processes) -> None:
    source, target = start_pair(processes, "rdb", "manual")
    Path(target.directory, "dump.rdb").mkdir()
    start_move(source, target)
    wait_for_state(source, b"failed")
    assert source.call("GET", "k") == b"v"
    wait_until(lambda: not target.call("CLUSTER", "COUNTKEYSINSLOT", SLOT), "the target has purged its copy")
    with pytest.raises(ResponseError, match="cannot save"):
        move_with_setslot(source, target)


@pytest.mark.parametrize("mode", ["rdb", "aof"])
def test_key_that_only_a_replica_has_saved_survives(processes: Processes, mode: str) -> None:
    source, target = start_pair(processes, "manual", "manual")
    add_replica(processes, source, mode).call("CONFIG", "SET", "appendfsync", "always")
    with Connection("127.0.0.1", source.port) as link:
        link.call("SET", "k", "v")
        link.call(*(("WAITAOF", 0, 1, 0) if mode == "aof" else ("WAIT", 1, 0)), timeout_ms=60_000)
    start_move(source, target)
    wait_for_state(source, b"success")
    crash(target)
    assert target.call("GET", "k") == b"v"


@pytest.mark.exhaustive
@pytest.mark.parametrize("uses_setslot", [False, True])
def test_replica_of_the_target_saves_before_the_handoff(processes: Processes, uses_setslot: bool) -> None:
    source, target = start_pair(processes, "rdb", "rdb")
    replica = add_replica(processes, target, "rdb")
    replica.call("CONFIG", "SET", "rdb-key-save-delay", 2_000_000)
    source.call("SET", "k", "the moved value")
    if uses_setslot:
        move_with_setslot(source, target)
    else:
        start_move(source, target)
        wait_for_state(source, b"success")
    assert b"the moved value" in (replica.directory / "dump.rdb").read_bytes()


def test_replica_that_cannot_save_does_not_block_the_handoff(processes: Processes) -> None:
    source, target = start_pair(processes, "rdb", "rdb")
    dump = add_replica(processes, target, "rdb").directory / "dump.rdb"
    dump.unlink()
    dump.mkdir()
    start_move(source, target)
    wait_for_state(source, b"success")


def test_only_nodes_with_persistence_save(processes: Processes) -> None:
    source, target = start_pair(processes, "manual", "manual")
    dump = add_replica(processes, target, "rdb").directory / "dump.rdb"
    source.call("SET", "k", "the moved value")
    start_move(source, target)
    wait_until(lambda: b"the moved value" in dump.read_bytes(), "the replica has saved the key")
    assert not [*source.directory.glob("dump*"), *target.directory.glob("dump*")]


def test_check_reports_the_copies_of_moved_keys_that_an_earlier_release_has_left(processes: Processes) -> None:
    source, _ = start_pair(processes, "aof", "rdb")
    (path := source.directory / "moved-keys-1-0-dump.rdb.resp").touch()
    crash(source)
    assert "moved keys with MIGRATE that their target may have lost" in run_tool(source, "check")
    path.unlink()
    assert not source.info("cluster")["cluster_moved_keys_files"]


def test_caches_write_nothing_in_a_move_with_setslot(processes: Processes) -> None:
    source, target = start_pair(processes, "manual", "manual")
    move_with_setslot(source, target)
    assert not [*source.directory.glob("*dump*"), *target.directory.glob("*dump*")]


def test_del_node_leaves_a_copy_on_disk(processes: Processes) -> None:
    primary, other = start_pair(processes, "manual", "manual")
    replica = add_replica(processes, primary, "rdb")
    wait_until(lambda: replica.call("CLUSTER", "MYID") in other.call("CLUSTER", "NODES"), "all know the replica")
    assert "no running node would save" in run_tool(primary, "del-node", replica.port)
    dump = primary.directory / "dump.rdb"
    dump.mkdir()
    primary.call("CONFIG", "SET", "save", "3600 1")
    assert "only copy on disk" in run_tool(primary, "del-node", replica.port)
    dump.rmdir()
    assert "was removed" in run_tool(primary, "del-node", replica.port)
    crash(primary)
    assert primary.call("GET", "k") == b"v"
