"""A rolling restart that waits for the readiness probe."""

from __future__ import annotations

import runpy
import subprocess
from pathlib import Path

import pytest

from tests.support.processes import Processes, ServerProcess, wait_until

from .rollout import PROBE, roll_out

pytestmark = pytest.mark.system


def test_rollout_loses_no_write(tmp_path: Path) -> None:
    writers = roll_out(tmp_path / "cluster", keys=30_000, rollouts=1)
    assert all(writer.acknowledged and not writer.lost for writer in writers)


def test_neither_an_empty_node_nor_a_disconnected_replica_is_ready(processes: Processes) -> None:
    for node, reason in (
        (processes.node(cluster_enabled="yes"), "not a member of a cluster yet\n"),
        (processes.node(replicaof="127.0.0.1 1"), "not connected to its primary\n"),
    ):
        result = subprocess.run([*PROBE, str(node.port)], capture_output=True, text=True, check=False)
        assert (result.returncode, result.stderr) == (1, reason)


@pytest.mark.parametrize("durability", ["async", "sync"])
def test_a_spare_is_ready_only_while_no_shard_needs_it(processes: Processes, durability: str) -> None:
    find_unreadiness = runpy.run_path(PROBE[1])["find_unreadiness"]
    primary, replica, spare = (processes.node(cluster_enabled="yes", cluster_durability=durability) for _ in range(3))

    def wait_for(node: ServerProcess, reason: str | None) -> None:
        with node.connect() as link:
            wait_until(lambda: find_unreadiness(link, replicas=1) == reason, reason or "it is ready")

    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for node in (replica, spare):
        primary.call("CLUSTER", "MEET", "127.0.0.1", node.port)
        wait_for(node, "empty, while a shard lacks a replica")
    replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    for node in (primary, replica, spare):
        wait_for(node, None)
    replica.kill()
    wait_for(spare, "empty, while a shard lacks a replica")
