"""Which of its files a node loads, and that only one process owns them."""

import os
from random import Random

import psutil
import pytest
from pyredis_cluster.client.protocol.errors import ResponseError

from tests.support.processes import Processes, ServerProcess, wait_until

INCREMENT = "appendonlydir/appendonly.aof.1.incr.aof"


def start(node: ServerProcess, appendonly: str) -> None:
    node.arguments += ["--appendonly", appendonly]
    node.start()


@pytest.mark.parametrize(("seed", "preamble", "cluster"), [(1, "yes", "no"), (2, "no", "no"), (3, "yes", "yes")])
def test_restart_loads_the_last_write_that_reached_any_file(
    processes: Processes, seed: int, preamble: str, cluster: str
) -> None:
    rng = Random(seed)
    node = processes.node(appendfsync="always", aof_use_rdb_preamble=preamble, cluster_enabled=cluster)
    if cluster == "yes":
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    appendonly, on_disk = "no", 0
    for _ in range(10):
        wait_until(lambda: cluster == "no" or b"state:ok" in node.call("CLUSTER", "INFO"), "it serves")
        assert int(node.call("GET", "n") or 0) == on_disk
        for action in rng.choices(["SAVE", "SAVE", "BGREWRITEAOF", "switch", "PING"], k=rng.randrange(3)):
            count = node.call("INCR", "n")
            if action != "PING" or appendonly == "yes":
                on_disk = count
            if action == "switch":
                appendonly = "no" if appendonly == "yes" else "yes"
                node.call("CONFIG", "SET", "appendonly", appendonly)
            else:
                node.call(action)
            wait_until(node.has_complete_aof, "the rewrite ends")
        node.kill()
        for path in node.directory.rglob("*"):  # A copy or a clock step can give the files any times.
            os.utime(path, (0, rng.randrange(1 << 31)))
        start(node, appendonly := rng.choice(["yes", "no"]))


@pytest.mark.parametrize("has_position", [True, False])
def test_aof_is_set_aside_only_if_the_snapshot_shows_that_it_is_older(processes: Processes, has_position: bool) -> None:
    node = processes.node(appendonly="yes", save="3600 1", rdbchecksum="no")
    node.stop()
    start(node, "no")
    node.call("SET", "k", "v")
    node.stop()
    if not has_position:
        dump = node.directory / "dump.rdb"
        dump.write_bytes(dump.read_bytes().replace(b"aof-position", b"aof-whatever"))
        for path in node.directory.glob("appendonlydir/*"):
            os.utime(path, (0, 1))
        with pytest.raises(pytest.fail.Exception, match="Either may have the later data"):
            start(node, "yes")
        assert (node.directory / INCREMENT).exists()
        return
    for _ in range(2):
        start(node, "yes")
        assert node.call("GET", "k") == b"v"
        node.kill()
    assert (node.directory / "appendonlydir/set-aside-appendonly.aof/appendonly.aof.manifest").exists()


@pytest.mark.parametrize("has_leftover", [False, True], ids=["new AOF", "leftover AOF"])
def test_aof_of_another_program_does_not_replace_the_snapshot(processes: Processes, has_leftover: bool) -> None:
    node = processes.node(appendonly="yes" if has_leftover else "no", save="3600 1")
    node.call("CONFIG", "SET", "appendonly", "no")
    node.call("SET", "k", "v")
    node.stop()
    if not has_leftover:
        (node.directory / INCREMENT).parent.mkdir()
        manifest = "file appendonly.aof.1.incr.aof seq 1 type i\n"
        (node.directory / "appendonlydir/appendonly.aof.manifest").write_text(manifest)
    with open(node.directory / INCREMENT, "ab") as file:
        file.write(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n")
    with pytest.raises(pytest.fail.Exception, match="Either may have the later data"):
        start(node, "no")
    (node.directory / "appendonlydir").rename(node.directory / "unwanted")
    node.start()
    assert node.call("GET", "k") == b"v"


@pytest.mark.parametrize("is_deliberate", [True, False])
def test_aof_that_lacks_saved_writes_wins_only_if_an_operator_cut_it(processes: Processes, is_deliberate: bool) -> None:
    node = processes.node(appendonly="yes")
    node.call("SET", "k", "v")
    node.call("SAVE")
    node.kill()
    os.truncate(node.directory / INCREMENT, 0)
    if is_deliberate:
        (node.directory / "appendonlydir/appendonly.aof.synced").unlink(missing_ok=True)
    for path in [] if is_deliberate else node.directory.glob("appendonlydir/*"):
        os.utime(path, (0, 1))
    node.start()
    assert node.call("GET", "k") == (None if is_deliberate else b"v")


@pytest.mark.parametrize("settings", [{"appendonly": "yes"}, {"save": "3600 1"}])
def test_second_node_cannot_take_the_same_files(processes: Processes, settings: dict[str, str]) -> None:
    shared = str(processes.node(**settings).directory)
    cache = processes.node(dir=shared)
    with pytest.raises(pytest.fail.Exception, match="in use by another node"):
        processes.node(dir=shared, **settings)
    for command in [
        ("CONFIG", "SET", *next(iter(settings.items()))),
        ("SAVE" if "save" in settings else "BGREWRITEAOF",),
    ]:
        with pytest.raises(ResponseError):
            cache.call(*command)


@pytest.mark.parametrize("settings", [{"appendonly": "yes"}, {"save": "3600 1"}])
def test_deleted_lock_file_is_replaced(processes: Processes, settings: dict[str, str]) -> None:
    directory = processes.node(**settings).directory
    [lock] = directory.rglob("*.lock")
    lock.unlink()
    wait_until(lock.exists, "the node has locked its file again")
    with pytest.raises(pytest.fail.Exception, match="in use by another node"):
        processes.node(dir=str(directory), **settings)


@pytest.mark.exhaustive
@pytest.mark.parametrize("has_second_left", [True, False])
@pytest.mark.parametrize("appendfsync", ["always", "everysec"])
def test_node_rebuilds_an_aof_that_another_node_has_taken(
    processes: Processes, appendfsync: str, has_second_left: bool
) -> None:
    first = processes.node(appendonly="yes", appendfsync=appendfsync, save="3600 1")
    first.call("SET", "k", "old")
    (process := psutil.Process(first.process.pid)).suspend()
    for lock in first.directory.rglob("*.lock"):
        lock.unlink()
    second = processes.node(dir=str(first.directory), appendonly="yes", save="3600 1")
    second.call("SET", "k", "second")
    if has_second_left:
        second.stop()
    process.resume()
    wait_until(lambda: "Rebuilding the AOF" in first.log(), "the first node has noticed")
    if not has_second_left:
        with pytest.raises(ResponseError, match=r"MISCONF .* in use by another node"):
            first.call("SET", "k", "first")
        second.stop()
    wait_until(lambda: first.has_complete_aof() and b"write_error:none" in first.call("INFO"), "the rewrite ends")
    first.call("SET", "k", "first")
    first.call("WAITAOF", 1, 0, 0)
    first.kill()
    first.start()
    assert first.call("GET", "k") == b"first"


@pytest.mark.parametrize("own", [{}, {"dbfilename": "b.rdb"}, {"appendonly": "yes", "appendfilename": "b.aof"}])
def test_nodes_that_share_a_directory_keep_their_own_data(processes: Processes, own: dict[str, str]) -> None:
    first = processes.node(appendonly="yes")
    second = processes.node(dir=str(first.directory), save="3600 1", **own)
    for node in first, second:
        node.call("SET", "port", node.port)
        node.stop()
    for node in second, first, second:
        node.start()
        assert int(node.call("GET", "port")) == node.port
        node.stop()


def test_node_without_the_lock_leaves_a_new_aof_alone(processes: Processes) -> None:
    owner = processes.node(rdb_key_save_delay="100000000")
    rival = processes.node(dir=str(owner.directory))
    owner.call("SET", "k", "v")
    owner.call("CONFIG", "SET", "appendonly", "yes")
    with pytest.raises(ResponseError):
        rival.call("CONFIG", "SET", "appendonly", "yes")
    assert (owner.directory / "appendonlydir/temp-appendonly.aof.incr").exists()
    owner.call("CONFIG", "SET", "appendonly", "no")


def test_aof_of_a_stopped_node_is_not_overwritten(processes: Processes) -> None:
    owner = processes.node(appendonly="yes")
    rival = processes.node(dir=str(owner.directory))
    owner.call("SET", "k", "v")
    owner.kill()
    for command in (["CONFIG", "SET", "appendonly", "yes"], ["BGREWRITEAOF"]):
        with pytest.raises(ResponseError):
            rival.call(*command)
    owner.start()
    assert owner.call("GET", "k") == b"v"


def test_child_of_a_killed_node_holds_no_lock(processes: Processes) -> None:
    node = processes.node(appendonly="yes", save="3600 1", rdb_key_save_delay="100000000")
    node.call("SET", "k", "v")
    node.call("BGSAVE")
    (child,) = psutil.Process(int(node.info("server")["process_id"])).children()
    try:
        wait_until(lambda: not child.net_connections(), "the child has closed the inherited sockets")
        node.kill()
        node.start()
        assert node.call("GET", "k") == b"v"
    finally:
        child.kill()
        node.kill()


def test_flushall_supersedes_a_leftover_aof_unless_it_is_replayed_from_it(processes: Processes) -> None:
    node = processes.node(appendonly="yes")
    node.call("FLUSHALL")
    node.call("SET", "k", "v")
    node.call("CONFIG", "SET", "appendonly", "no")
    for _ in range(2):
        node.kill()
        start(node, "no")
        assert node.call("GET", "k") == b"v"
    node.call("FLUSHALL")
    for appendonly in "no", "yes":
        node.kill()
        start(node, appendonly)
        assert node.call("DBSIZE") == 0
