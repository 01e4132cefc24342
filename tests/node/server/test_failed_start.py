"""What a node leaves in its directory if it cannot start."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import START_TIMEOUT_S, Processes, free_port

pytestmark = pytest.mark.system


def fail_to_start(directory: Path, options: str) -> str:
    options = f"--bind 127.0.0.1 --port {free_port()} {options}"
    program = [sys.executable, "-m", "pyredis_cluster.node.main", *options.split()]
    result = subprocess.run(
        program, cwd=directory, capture_output=True, text=True, timeout=START_TIMEOUT_S, check=False
    )
    assert result.returncode == 1
    return result.stdout


@pytest.mark.parametrize("directive", ["metrics-port", "gateway-port", "cluster-port"])
def test_port_in_use_leaves_no_file(tmp_path: Path, directive: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM if directive == "cluster-port" else socket.SOCK_STREAM) as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        output = fail_to_start(tmp_path, f"--cluster-enabled yes --{directive} {port}")
    assert f"Failed listening on port {port}" in output
    assert not [*tmp_path.iterdir()]


@pytest.mark.exhaustive
@pytest.mark.parametrize("cluster", ["no", "yes"])
@pytest.mark.parametrize("appendonly", ["no", "yes"])
@pytest.mark.parametrize("old_locks", [[], ["dump.rdb.lock"]])
def test_failed_load_leaves_no_new_lock_file(
    tmp_path: Path, old_locks: list[str], appendonly: str, cluster: str
) -> None:
    for name in ("dump.rdb", *old_locks):  # `inspect` recognizes a damaged file by the lock of an earlier run.
        (tmp_path / name).write_bytes(b"garbage" * (name == "dump.rdb"))
    assert "dump.rdb" in fail_to_start(tmp_path, f"--appendonly {appendonly} --cluster-enabled {cluster}")
    assert [path.name for path in tmp_path.rglob("*.lock")] == old_locks


def test_damaged_nodes_conf_leaves_no_lock_file(tmp_path: Path) -> None:
    (tmp_path / "nodes.conf").write_text("garbage\n")
    assert "corrupted cluster config file" in fail_to_start(tmp_path, "--cluster-enabled yes")
    assert not [*tmp_path.rglob("*.lock")]


def test_failed_start_keeps_only_the_locks_of_a_running_node(processes: Processes) -> None:
    directory = processes.node(save="3600 1").directory
    assert "in use by another node" in fail_to_start(directory, "--appendonly yes")
    assert [path.name for path in directory.rglob("*.lock")] == ["dump.rdb.lock"]
