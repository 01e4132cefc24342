"""Nodes started by the fork server behave like spawned ones, and exit when they should."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import LaunchError
from pyredis_cluster.local import processes
from pyredis_cluster.local.fork_server import ForkServer
from pyredis_cluster.local.processes import ProcessHandle

from tests.support.processes import free_port, wait_until

pytestmark = pytest.mark.system

OWNER = """
import os, sys, threading
from pathlib import Path
from pyredis_cluster.local.fork_server import ForkServer

port, directory = sys.argv[1], Path(sys.argv[2])
def start():
    global forks
    forks = ForkServer(directory)
    node = forks.spawn(["--port", port, "--dir", str(directory)], directory / "log")
    print(node.pid, node.start_ticks, flush=True)
thread = threading.Thread(target=start)
thread.start()
thread.join()
if os.fork() == 0:  # a child that holds the socket open, as those of multiprocessing do
    os.close(1)
sys.stdin.read()
"""


def answers(port: int) -> bool:
    try:
        with Connection("127.0.0.1", port) as link:
            return bool(link.call("PING") == b"PONG")
    except ClientError:
        return False


def test_forked_node_is_an_independent_process(tmp_path: Path) -> None:
    port = free_port()
    with ForkServer() as forks:
        node = forks.spawn(["--port", str(port), "--dir", str(tmp_path)], tmp_path / "log")
    try:
        wait_until(lambda: answers(port), "the node goes on without the process that forked it")
        assert os.getsid(node.pid) == node.pid
        assert set(os.listdir(f"/proc/{node.pid}/fd")) >= {"0", "1", "2"}
        assert os.readlink(f"/proc/{node.pid}/fd/1") == str(tmp_path / "log")
        with Connection("127.0.0.1", port) as link:
            assert b"executable:" in link.call("INFO", "server")
            link.call("BGSAVE")
            wait_until(lambda: b"rdb_bgsave_in_progress:0" in link.call("INFO", "persistence"), "it has saved")
            assert b"rdb_last_bgsave_status:ok" in link.call("INFO", "persistence")
    finally:
        assert processes.stop([node]) == []


def test_failed_start_is_detected_and_logged(tmp_path: Path) -> None:
    with ForkServer() as forks:
        node = forks.spawn(["--no-such-directive", "1"], tmp_path / "log")
        assert processes.wait_until_gone([node], 10) == []
    assert "no-such-directive" in (tmp_path / "log").read_text()


def test_bound_nodes_end_with_the_process_that_forks_them(tmp_path: Path) -> None:
    forks = ForkServer(tmp_path)
    port = free_port()
    node = forks.spawn(["--port", str(port), "--dir", str(tmp_path)], tmp_path / "log")
    processes.kill([forks.process])
    assert processes.wait_until_gone([node], 10) == []
    with pytest.raises(LaunchError):
        forks.spawn([], tmp_path / "log")
    forks.close()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_killed_owner_leaves_no_node_even_with_threads_and_children(tmp_path: Path, number: int) -> None:
    directory = tmp_path / "data"
    directory.mkdir()
    program = [sys.executable, "-c", OWNER, str(free_port()), str(directory)]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as owner:
        assert owner.stdout is not None
        pid, start_ticks = map(int, owner.stdout.readline().split())
        node = ProcessHandle(pid, start_ticks)
        assert processes.is_alive(node)
        owner.send_signal(number)
        owner.wait()
        assert processes.wait_until_gone([node], 10) == []
        wait_until(lambda: not directory.exists(), "its data is gone")
