"""Managing local processes and clusters. A failed start leaves nothing running."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import plan_layout
from pyredis_cluster.errors import LaunchError
from pyredis_cluster.gossip.model import nodes_conf as nodesconf
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import WITNESS
from pyredis_cluster.local import processes
from pyredis_cluster.local.directory import DESCRIPTION_NAME, PID_NAME
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.local.processes import ProcessHandle
from pyredis_cluster.node.config.kinds import quote_argument

from tests.support.processes import free_port, wait_until

DYING = NodeCommand((sys.executable, "-c", "print('FATAL: a bad line'); raise SystemExit(1)"))
# Exits by itself after a few seconds, in case a test fails to stop it.
SLEEPING = NodeCommand((sys.executable, "-c", "import time; time.sleep(30)"))


def make(directory: Path, command: NodeCommand, nodes: int = 2, **settings: str) -> LaunchedCluster:
    ports = [free_port() for _ in range(nodes)]
    return prepare(directory, ports, "127.0.0.1", list(settings.items()), command)


@pytest.mark.system
def test_a_spawned_process_writes_to_its_log_and_has_a_session_of_its_own(tmp_path: Path) -> None:
    log = tmp_path / "log"
    program = "import os, sys; print('out', os.getsid(0) == os.getpid()); print('err', file=sys.stderr)"
    handle = processes.spawn([sys.executable, "-c", program], log)
    assert processes.wait_until_gone([handle], 10) == []
    assert sorted(log.read_text().split()) == ["True", "err", "out"]


def test_a_pid_with_another_start_time_is_not_our_process() -> None:
    fields = Path(f"/proc/{os.getpid()}/stat").read_text().rpartition(")")[2].split()
    ours = ProcessHandle(os.getpid(), int(fields[19]))
    assert processes.is_alive(ours)
    recycled = ProcessHandle(ours.pid, ours.start_ticks + 1)
    assert not processes.is_alive(recycled)
    assert not processes.send_signal(recycled, signal.SIGTERM)


@pytest.mark.system
def test_a_zombie_is_not_alive() -> None:
    with subprocess.Popen([sys.executable, "-c", ""]) as child:
        fields = Path(f"/proc/{child.pid}/stat").read_text().rpartition(")")[2].split()
        handle = ProcessHandle(child.pid, int(fields[19]))
        wait_until(lambda: not processes.is_alive(handle), "the child is a zombie or reaped")


@pytest.mark.system
def test_a_frozen_process_can_be_stopped(tmp_path: Path) -> None:
    handle = processes.spawn([*SLEEPING.argv], tmp_path / "log")
    processes.send_signal(handle, signal.SIGSTOP)
    assert processes.stop([handle]) == []
    assert not processes.is_alive(handle)


@pytest.mark.system
def test_a_process_that_ignores_sigterm_is_killed_when_the_time_is_up(tmp_path: Path) -> None:
    program = "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print(1, flush=True); time.sleep(30)"
    log = tmp_path / "log"
    handle = processes.spawn([sys.executable, "-c", program], log)
    wait_until(lambda: log.exists() and log.read_text(), "the process runs")
    assert processes.stop([handle], timeout_s=0.05) == [handle]
    assert not processes.is_alive(handle)


def test_the_log_tail_is_its_last_lines(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text("".join(f"line {number}\n" for number in range(5000)))
    assert processes.log_tail(log, 2) == "line 4998\nline 4999"
    assert processes.log_tail(tmp_path / "none", 2) == ""


def test_cluster_description_round_trips(tmp_path: Path) -> None:
    made = make(tmp_path / "c", SLEEPING, appendonly="yes")
    made.nodes[0].process = ProcessHandle(123456789, 5)
    made.save()
    loaded = LaunchedCluster.load(tmp_path / "c")
    assert (loaded.nodes, loaded.settings, loaded.bind) == (made.nodes, [("appendonly", "yes")], "127.0.0.1")
    assert not loaded.nodes[0].alive


def test_the_config_has_the_nodes_port_secret_and_settings(tmp_path: Path) -> None:
    made = make(tmp_path / "a b", SLEEPING, nodes=1, requirepass="secret")
    port = made.nodes[0].port
    lines = (made.node_directory(port) / "redis.conf").read_text().splitlines()
    assert lines == [
        f"port {port}",
        "bind 127.0.0.1",
        "cluster-enabled yes",
        "cluster-config-file nodes.conf",
        "cluster-secret-file ../cluster.secret",
        "cluster-databases 16",
        "cluster-unsharded-databases 1-15",
        f"gateway-port {port + GATEWAY_PORT_OFFSET}",
        "pidfile node.pid",
        "repl-diskless-sync-delay 0",
        "masterauth secret",
        "requirepass secret",
    ]


def test_each_node_finds_the_whole_new_cluster_in_its_nodes_conf(tmp_path: Path) -> None:
    made = make(tmp_path / "c", SLEEPING, nodes=5)
    shards = plan_layout(made.addresses[:4], 1)
    made.lay_out(shards)
    states = [nodesconf.load((made.node_directory(node.port) / "nodes.conf").read_text()) for node in made.nodes]
    by_port = {record.port: record for record in states[0].records.values()}
    assert [state.records[state.my_id].port for state in states] == [node.port for node in made.nodes]
    for shard in shards:
        primary = by_port[shard.primary.port]
        assert [*slot_set.ranges(primary.slots)] == [(shard.first_slot, shard.last_slot)]
        for replica in (by_port[address.port] for address in shard.replicas):
            assert (replica.primary_id, replica.shard_id) == (primary.id, primary.shard_id)
    assert {record.port for record in by_port.values() if record.flags & WITNESS} == {made.nodes[4].port}
    assert len({record.config_epoch for record in by_port.values() if record.slots}) == len(shards)


def test_secret_config_and_description_are_for_their_owner_only(tmp_path: Path) -> None:
    made = make(tmp_path / "c", SLEEPING, nodes=1)
    directory = made.node_directory(made.nodes[0].port)
    for path in (tmp_path / "c/cluster.secret", tmp_path / "c/cluster.json", directory / "redis.conf"):
        assert path.stat().st_mode & 0o077 == 0


def test_a_directory_that_holds_a_cluster_is_refused(tmp_path: Path) -> None:
    make(tmp_path, SLEEPING)
    with pytest.raises(LaunchError, match="already holds a cluster"):
        make(tmp_path, SLEEPING)


def test_a_directory_with_a_nodes_files_but_no_description_is_not_overwritten(tmp_path: Path) -> None:
    port = free_port()
    (tmp_path / str(port)).mkdir()
    (tmp_path / str(port) / "dump.rdb").write_text("precious")
    with pytest.raises(LaunchError, match=f"{port} already exists"):
        prepare(tmp_path, [port], "127.0.0.1", [], SLEEPING)
    assert (tmp_path / str(port) / "dump.rdb").read_text() == "precious"


@pytest.mark.parametrize("name", ["port", "dir", "Cluster-Enabled", "bad name", "x\ny"])
def test_reserved_or_malformed_settings_are_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(LaunchError):
        prepare(tmp_path / "c", [free_port()], "127.0.0.1", [(name, "1")], SLEEPING)
    assert not (tmp_path / "c").exists()


@pytest.mark.system
def test_a_node_that_dies_at_start_is_reported_with_its_log_and_the_others_are_ended(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c", DYING, nodes=3)
    with pytest.raises(LaunchError, match=r"exited during start-up\. End of its log:\nFATAL: a bad line"):
        cluster.start(cluster.nodes, Access())
    assert not any(node.alive for node in cluster.nodes)


@pytest.mark.system
def test_a_program_that_is_missing_is_named(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c", NodeCommand(("/nonexistent/node",)), nodes=1)
    with pytest.raises(LaunchError, match="cannot run /nonexistent/node: No such file"):
        cluster.start(cluster.nodes, Access())


def test_destroy_removes_only_its_own_files(tmp_path: Path) -> None:
    directory = tmp_path / "c"
    cluster = make(directory, SLEEPING)
    (directory / "mine.txt").write_text("kept")
    cluster.destroy()
    assert [path.name for path in directory.iterdir()] == ["mine.txt"]


@pytest.mark.system
def test_node_that_was_started_by_hand_is_recognized(tmp_path: Path) -> None:
    cluster = make(tmp_path / "original", NodeCommand(), nodes=1)
    directory = cluster.node_directory(cluster.nodes[0].port)
    process = processes.spawn([sys.executable, "-c", "import time; time.sleep(60)"], tmp_path / "log", cwd=directory)
    try:
        (directory / PID_NAME).write_text(f"{process.pid}\n")
        assert LaunchedCluster.load(cluster.directory).nodes[0].process == process
        shutil.copytree(cluster.directory, tmp_path / "copy")
        assert not LaunchedCluster.load(tmp_path / "copy").nodes[0].alive
        os.utime(directory / PID_NAME, (0, 0))  # An earlier process with that PID has written the file.
        assert not LaunchedCluster.load(cluster.directory).nodes[0].alive
    finally:
        processes.kill([process])


def test_directory_without_a_cluster_is_reported(tmp_path: Path) -> None:
    with pytest.raises(LaunchError, match="there is no cluster in"):
        LaunchedCluster.load(tmp_path)


@pytest.mark.parametrize("text", ["[]", "{", '{"version": 2}', json.dumps({"version": 1, "bind": "x"})])
def test_a_description_that_cannot_be_read_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / DESCRIPTION_NAME).write_text(text)
    with pytest.raises(LaunchError, match=DESCRIPTION_NAME):
        LaunchedCluster.load(tmp_path)


@pytest.mark.parametrize(("text", "quoted"), [("/tmp/x", "/tmp/x"), ("a b", '"a b"'), ('a"b', '"a\\"b"'), ("", '""')])
def test_arguments_are_quoted_for_redis_conf(text: str, quoted: str) -> None:
    assert quote_argument(text) == quoted


@pytest.mark.parametrize(("bind", "host"), [("0.0.0.0", "127.0.0.1"), ("-::1 127.0.0.1", "::1"), ("*", "127.0.0.1")])
def test_nodes_on_a_wildcard_address_are_reached_over_loopback(bind: str, host: str) -> None:
    assert LaunchedCluster(Path(), bind, []).host == host
