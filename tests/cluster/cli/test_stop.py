"""`stop`, `start` and `restart` never kill a node that has not saved its data, or lose track of one."""

import errno
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.admin import membership
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.membership import forget_node
from pyredis_cluster.cli import foreground
from pyredis_cluster.cli.commands import nodes
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import LaunchError
from pyredis_cluster.local import launcher, processes, shutdown, startup
from pyredis_cluster.local.directory import CONFIG_NAME, NODES_FILE_NAME, PID_NAME
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.support.processes import START_TIMEOUT_S, free_port, wait_until

from .test_cli import ASYNC, run, succeed
from .test_program import PROGRAM

pytestmark = pytest.mark.system


def call(cluster: LaunchedCluster, *args: str | int) -> object:
    with Connection("127.0.0.1", cluster.nodes[0].port) as link:
        return link.call(*args)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LaunchedCluster]:
    """A single node with an unsaved key, which must survive the test and a restart."""
    monkeypatch.setattr(shutdown, "SHUTDOWN_RETRY_S", 0.02)
    directory = tmp_path / "cluster"
    assert run("create", "--nodes", 1, "--port", 0, "--dir", directory).exit_code == 0
    try:
        cluster = LaunchedCluster.load(directory)
        call(cluster, "SET", "k", "unsaved")
        yield cluster
        assert run("start", "--dir", directory).exit_code == 0
        assert call(cluster, "GET", "k") == b"unsaved"
    finally:
        LaunchedCluster.load(directory).destroy()


def block_saves(cluster: LaunchedCluster) -> Path:
    (obstacle := cluster.node_directory(cluster.nodes[0].port) / "dump.rdb").mkdir()
    return obstacle


@pytest.mark.parametrize("command", ["stop", "restart"])
def test_node_that_cannot_save_is_left_running(cluster: LaunchedCluster, command: str) -> None:
    obstacle = block_saves(cluster)
    result = run(command, "--dir", cluster.directory)
    assert result.exit_code == 1
    assert "is still running" in result.output
    obstacle.rmdir()
    assert run(command, "--dir", cluster.directory).exit_code == 0


@pytest.mark.exhaustive
@pytest.mark.parametrize(("command", "has_pid_file"), [("stop", True), ("restart", True), ("stop", False)])
def test_node_that_dies_during_shutdown_is_reported(
    cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch, command: str, has_pid_file: bool
) -> None:
    (pid_file := cluster.node_directory(cluster.nodes[0].port) / PID_NAME).unlink()
    assert run("restart", "--dir", cluster.directory).exit_code == 0
    if not has_pid_file:
        pid_file.unlink()
    monkeypatch.setattr(processes, "terminate", lambda process: processes.send_signal(process, signal.SIGKILL))
    result = run(command, "--dir", cluster.directory)
    assert (result.exit_code, "may have lost unsaved data" in result.output) == (1, True)


def test_only_a_failed_save_is_reported_whatever_the_log_says(cluster: LaunchedCluster) -> None:
    call(cluster, "CONFIG", "SET", "loglevel", "nothing")
    cluster.log_path(cluster.nodes[0].port).unlink()
    assert run("restart", "--dir", cluster.directory).exit_code == 0
    call(cluster, "CONFIG", "SET", "shutdown-on-sigterm", "force")
    snapshot = (cluster.node_directory(cluster.nodes[0].port) / "dump.rdb").rename(cluster.directory / "saved")
    obstacle = block_saves(cluster)
    result = run("stop", "--dir", cluster.directory)
    obstacle.rmdir()
    snapshot.rename(obstacle)
    assert (result.exit_code, "may have lost unsaved data" in result.output) == (1, True)


def test_node_that_cannot_write_nodes_conf_is_left_running(cluster: LaunchedCluster) -> None:
    (obstacle := cluster.node_directory(cluster.nodes[0].port) / NODES_FILE_NAME).unlink()
    obstacle.mkdir()
    assert "is still running" in run("stop", "--dir", cluster.directory).output
    obstacle.rmdir()
    cluster.stop(cluster.nodes)


def test_temporary_refusal_is_retried(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutdown, "SHUTDOWN_ATTEMPTS", 1000)
    obstacle = block_saves(cluster)
    with ThreadPoolExecutor(1) as pool:
        stopping = pool.submit(cluster.stop, cluster.nodes)
        log = cluster.log_path(cluster.nodes[0].port)
        wait_until(lambda: "Errors trying to shut down" in log.read_text(), "the node has refused")
        obstacle.rmdir()
        stopping.result()


def test_shutdown_that_exceeds_the_timeout_continues(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutdown, "SHUTDOWN_TIMEOUT_S", 0)
    call(cluster, "CONFIG", "SET", "busy-reply-threshold", 1)
    port = cluster.nodes[0].port
    with socket.create_connection(("127.0.0.1", port)) as sock:
        sock.sendall(b'EVAL "while true do end" 0\r\n')
        wait_until(lambda: "Slow script" in cluster.log_path(port).read_text(), "the node is busy")
        assert "cannot check" in run("stop", "--dir", cluster.directory).output
        assert "is still running" in run("stop", "--allow-data-loss", "--dir", cluster.directory).output
        call(cluster, "SCRIPT", "KILL")
    assert not processes.wait_until_gone([node.process for node in cluster.nodes if node.process], START_TIMEOUT_S)


def test_start_waits_while_a_node_is_loading(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.stop(cluster.nodes)
    is_serving, clock = startup.NodeProbe.is_serving, Mock(monotonic=Mock(return_value=0.0), sleep=time.sleep)

    def load_for_ten_minutes(*args: Any) -> bool:
        clock.monotonic.return_value += 10 * is_serving(*args)
        return clock.monotonic() >= 600

    with monkeypatch.context() as patch:
        patch.setattr(startup, "time", clock)
        patch.setattr(startup.NodeProbe, "is_serving", load_for_ten_minutes)
        assert run("start", "--dir", cluster.directory).exit_code == 0


def test_start_does_not_wait_for_a_node_that_rejects_the_password(cluster: LaunchedCluster) -> None:
    result = run("start", "--dir", cluster.directory, "--user", "nobody", "--password", "wrong")
    assert result.exit_code == 1
    assert "WRONGPASS" in result.output
    assert "timed out" not in result.output


def test_failed_start_leaves_the_other_nodes_running(cluster: LaunchedCluster) -> None:
    assert run("add-node", "--port", free_port(), "--dir", cluster.directory).exit_code == 0
    config = cluster.node_directory(LaunchedCluster.load(cluster.directory).nodes[1].port) / CONFIG_NAME
    valid = config.read_text()
    config.write_text("nonsense yes\n")
    assert "exited during start-up" in run("restart", "--dir", cluster.directory).output
    assert [node.alive for node in LaunchedCluster.load(cluster.directory).nodes] == [True, False]
    config.write_text(valid)


def require_tracked(cluster: LaunchedCluster) -> None:
    """Assert that cluster.json names the process that serves the first node's port."""
    process = LaunchedCluster.load(cluster.directory).nodes[0].process
    assert process is not None and f"process_id:{process.pid}\\r" in str(call(cluster, "INFO", "server"))


@pytest.mark.exhaustive
@pytest.mark.parametrize("command", ["start", "restart"])
def test_concurrent_commands_take_turns(cluster: LaunchedCluster, command: str) -> None:
    cluster.stop(cluster.nodes)
    programs = [subprocess.Popen([*PROGRAM, command, "--dir", cluster.directory]) for _ in range(2)]
    assert [program.wait(2 * launcher.LOCK_TIMEOUT_S) for program in programs] == [0, 0]
    require_tracked(cluster)


def test_node_that_is_named_twice_starts_once(cluster: LaunchedCluster) -> None:
    port = cluster.nodes[0].port
    assert "1 node restarted" in run("restart", port, f"127.0.0.1:{port}", "--dir", cluster.directory).output
    require_tracked(cluster)


def test_lock_excludes_only_commands_that_change_nodes(
    cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "LOCK_TIMEOUT_S", 0)
    port = cluster.nodes[0].port
    with cluster.lock():
        for line in ("start", "stop", "restart --rolling", "destroy --yes", "add-node", f"del-node {port}", "chaos"):
            assert "another command" in run(*line.split(), "--dir", cluster.directory).output
        for line in ("status", "logs", f"kill --signal CONT {port}"):
            assert run(*line.split(), "--dir", cluster.directory).exit_code == 0


def test_foreground_stops_the_nodes_despite_the_lock(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(launcher, "LOCK_TIMEOUT_S", 0)
    monkeypatch.setattr(foreground.signal, "signal", lambda *_: None)
    with cluster.lock(), foreground.attached(cluster):
        raise KeyboardInterrupt
    assert not any(node.alive for node in cluster.nodes)


def test_lock_rejects_a_later_cluster_in_the_same_directory(tmp_path: Path) -> None:
    arguments: Any = (tmp_path / "cluster", [free_port()], "127.0.0.1", [], launcher.NodeCommand())
    (first := launcher.prepare(*arguments)).destroy()
    launcher.prepare(*arguments)
    with pytest.raises(LaunchError, match="replaced"), first.lock():
        pass


def test_node_that_cannot_be_recorded_is_not_left_running(cluster: LaunchedCluster) -> None:
    cluster.stop(cluster.nodes)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(launcher, "write_atomically", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
        with pytest.raises(LaunchError, match="No space left"):
            cluster.start(cluster.nodes, Access())
    assert not cluster.nodes[0].alive


def test_restart_that_cannot_stop_one_node_starts_the_others_again(cluster: LaunchedCluster) -> None:
    assert run("add-node", "--port", free_port(), "--dir", cluster.directory).exit_code == 0
    block_saves(cluster)
    assert "is still running" in run("restart", "--dir", cluster.directory).output
    assert all(node.alive for node in LaunchedCluster.load(cluster.directory).nodes)


@pytest.mark.exhaustive
@pytest.mark.parametrize(("step", "size"), [("_complete_catalog", 1), ("invite", 2), ("describe_unready", 2)])
def test_interrupted_add_node_keeps_only_a_node_that_may_have_joined(
    cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch, step: str, size: int
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(membership, step, Mock(side_effect=KeyboardInterrupt))
        assert run("add-node", "--port", port := free_port(), "--dir", cluster.directory).exit_code
    assert [node.alive for node in LaunchedCluster.load(cluster.directory).nodes] == [True] * size
    if step == "invite":
        assert run("add-node", f"127.0.0.1:{port}", "--dir", cluster.directory).exit_code == 0
    assert f"cluster_known_nodes:{size}" in str(call(cluster, "CLUSTER", "INFO"))


def test_interrupted_del_node_finishes(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def forget_and_interrupt(*args: Any, **options: Any) -> None:
        forget_node(*args, **options)
        signal.raise_signal(signal.SIGTERM)

    assert run("add-node", "--port", port := free_port(), "--dir", cluster.directory).exit_code == 0
    monkeypatch.setattr(nodes, "forget_node", forget_and_interrupt)
    handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        assert run("del-node", port, "--dir", cluster.directory).exit_code
    finally:
        signal.signal(signal.SIGTERM, handler)
    assert len(LaunchedCluster.load(cluster.directory).nodes) == 1


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("layout", "setting"),
    [
        (("--nodes", 3, "--replicas", 2), "save="),
        (("--nodes", 3, "--replicas", 2), "shutdown-on-sigterm=nosave"),
        (("--sentinel",), "save="),
    ],
)
def test_stopping_the_last_unsaved_copy_needs_a_flag(tmp_path: Path, layout: tuple[object, ...], setting: str) -> None:
    where = ("--dir", tmp_path / "cluster")
    succeed("create", *layout, "--set", setting, "--port", 0, *where)
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    try:
        servers = [node.port for node in cluster.nodes if not node.is_sentinel]
        succeed("call", *where, "SET", "k", "unsaved")
        succeed("stop", servers[2], *where)
        with Connection("127.0.0.1", servers[1]) as replica:  # It may lag, so its saving protects nothing.
            replica.call("CONFIG", "SET", "shutdown-on-sigterm", "save")
        for command in (["restart"], ["stop"], ["stop", servers[0]]):
            result = run(*command, *where)
            assert (result.exit_code, "does not save its 1 key" in result.output) == (1, True)
        succeed("start", *where)
        assert "unsaved" in run("call", *where, "GET", "k").output
        succeed("stop", "--allow-data-loss", *where)
    finally:
        LaunchedCluster.load(cluster.directory).destroy()


def test_stopping_a_node_with_unsaved_changes_but_no_keys_needs_a_flag(tmp_path: Path) -> None:
    where = ("--dir", tmp_path / "cluster")
    succeed("create", "--standalone", "--set", "save=", "--port", 0, *where)
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    try:
        call(cluster, "FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('f', function() end)")
        result = run("stop", *where)
        assert (result.exit_code, "does not save its latest changes when" in result.output) == (1, True)
        call(cluster, "SAVE")
        call(cluster, "FUNCTION", "FLUSH")
        assert "does not save its latest changes" in run("stop", *where).output
    finally:
        cluster.destroy()


def test_replica_of_a_hanging_primary_may_be_the_last_copy(tmp_path: Path) -> None:
    where = ("--dir", tmp_path / "cluster")
    succeed("create", "--nodes", 2, "--replicas", 1, "--set", "save=", *ASYNC, "--port", 0, *where)
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    try:
        primary, replica = (node.port for node in cluster.nodes)
        with Connection("127.0.0.1", primary) as connection:
            connection.call("SET", "k", "unsaved")
            assert connection.call("WAIT", 1, 0) == 1
        succeed("kill", "--signal", "STOP", primary, *where)
        result = run("stop", replica, *where)
        assert (result.exit_code, "does not save its 1 key" in result.output) == (1, True)
    finally:
        cluster.destroy()


def test_node_that_cannot_be_asked_is_stopped_only_with_the_flag(tmp_path: Path) -> None:
    where, wrong_login = ("--dir", tmp_path / "cluster"), ("--password", "wrong")
    succeed("create", "--nodes", 1, "--set", "requirepass=right", "--port", 0, *where)
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    try:
        succeed("call", *where, "SET", "k", "unsaved")
        for command in ("stop", "restart"):
            result = run(command, *wrong_login, *where)
            assert (result.exit_code, "cannot check" in result.output, cluster.nodes[0].alive) == (1, True, True)
        result = run("restart", "--rolling", *wrong_login, *where)
        assert (result.exit_code, "WRONGPASS" in result.output, "timed out" in result.output) == (1, True, False)
        succeed("stop", "--allow-data-loss", *wrong_login, *where)
        succeed("start", *where)
        assert "unsaved" in run("call", *where, "GET", "k").output
    finally:
        LaunchedCluster.load(cluster.directory).destroy()


@pytest.mark.parametrize("layout", [("--nodes", 2, "--replicas", 0), ("--standalone",)])
def test_remedy_for_an_unsaved_copy_keeps_the_keys(tmp_path: Path, layout: tuple[object, ...]) -> None:
    where = ("--dir", tmp_path / "cluster")
    succeed("create", *layout, "--set", "save=", "--port", 0, *where)
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    try:
        succeed("restart", *where)
        call(cluster, "SET", "b", "unsaved")
        refusal = run("restart", cluster.nodes[0].port, *where)
        assert refusal.exit_code == 1
        call(cluster, *refusal.output.split("`")[1].split())
        succeed("restart", *where)
        assert call(cluster, "GET", "b") == b"unsaved"
    finally:
        LaunchedCluster.load(cluster.directory).destroy()


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_frozen", [False, True])
def test_superseded_copy_of_an_unsaved_shard_survives_its_removal(tmp_path: Path, is_frozen: bool) -> None:
    where = ("--dir", tmp_path / "cluster")
    settings = (*ASYNC, "--set", "save=", "--set", "cluster-node-timeout=1000")
    succeed("create", "--nodes", 2, "--witnesses", 1, *settings, "--port", 0, *where)
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    primary, replica, _ = cluster.nodes
    try:
        with Connection("127.0.0.1", primary.port) as link:
            link.call("SET", "k", "only copy")
            assert link.call("WAIT", 1, 0) == 1
        succeed("kill", "--signal", "STOP", replica.port, *where)
        succeed("kill", primary.port, *where)
        cluster.start([primary], Access())
        wait_until(lambda: b"cluster_state:ok" in call(cluster, "CLUSTER", "INFO"), "the empty primary serves")
        call(cluster, "CONFIG", "SET", "repl-diskless-sync-delay", 600)
        if not is_frozen:
            succeed("kill", "--signal", "CONT", replica.port, *where)
            wait_until(lambda: b"wait_bgsave" in call(cluster, "INFO"), "the replica waits for its full sync")
            assert "does not save its 1 key" in run("stop", replica.port, *where).output
        succeed("del-node", replica.port, *where)
        assert any(b"only copy" in path.read_bytes() for path in cluster.directory.glob("removed-node-*/*.rdb"))
    finally:
        LaunchedCluster.load(cluster.directory).destroy()


def test_removed_node_that_cannot_save_is_left_running(tmp_path: Path) -> None:
    where = ("--dir", tmp_path / "cluster")
    succeed(
        "create", "--nodes", 3, "--replicas", 2, *ASYNC, "--set", "enable-protected-configs=yes", "--port", 0, *where
    )
    cluster = LaunchedCluster.load(tmp_path / "cluster")
    replica = cluster.nodes[2]
    try:
        with Connection("127.0.0.1", cluster.nodes[0].port) as link:
            link.call("SET", "k", "v")
            assert link.call("WAIT", 2, 0) == 2
        with Connection("127.0.0.1", replica.port) as link:
            link.call("CONFIG", "SET", "dbfilename", "blocked.rdb")
        (cluster.node_directory(replica.port) / "blocked.rdb").mkdir()
        result = run("del-node", replica.port, *where)
        assert result.exit_code == 1
        assert "is left running" in " ".join(result.output.split())
        assert replica.alive
        succeed("kill", replica.port, *where)
        succeed("del-node", replica.port, *where)
    finally:
        LaunchedCluster.load(cluster.directory).destroy()
