"""The health checks neither restart a working node, nor let a rollout continue too early."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.cli.test_cli import succeed
from tests.support.processes import Certificates, Processes, wait_until

pytestmark = pytest.mark.system


def find_problem(*arguments: object) -> str:
    command = [sys.executable, Path(__file__).parents[2] / "deploy/healthcheck.py", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False).stderr


def test_node_at_maxclients_is_alive(processes: Processes, certificates: Certificates) -> None:
    node = processes.node(**(directives := certificates.directives()))
    with node.connect() as connection:
        connection.call("CONFIG", "SET", "maxclients", 1)
        for where in ([node.port], [directives["tls_port"], *certificates.arguments()]):
            assert not find_problem("alive", *where)
            assert find_problem("ready", *where)


def test_wiped_node_is_ready_only_once_its_old_id_is_gone(processes: Processes) -> None:
    first, _, node = nodes = [processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0") for _ in range(3)]
    succeed("create", *(each.port for each in nodes), "--replicas", 2)
    old_id = node.call("CLUSTER", "MYID")
    node.kill()
    shutil.rmtree(node.directory)
    node.directory.mkdir()
    node.start()
    assert "not a member" in find_problem("ready", node.port)
    succeed("add-node", node.port, "--replica", "--cluster", first.port)
    wait_until(lambda: "still counts as a voter" in find_problem("ready", node.port), "the old ID has failed")
    first.call("CLUSTER", "FORGET", old_id)
    assert not find_problem("ready", node.port, "--wait", 30)
