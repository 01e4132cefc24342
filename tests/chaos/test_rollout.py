"""The Kubernetes manifest's rolling restart."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.processes import Processes

from .rollout import read_manifest, roll_out

pytestmark = pytest.mark.system


def test_rollout_loses_no_write(tmp_path: Path) -> None:
    writers = roll_out(tmp_path / "cluster", keys=30_000, rollouts=1)
    assert all(writer.acknowledged and not writer.lost for writer in writers)


def test_new_node_is_ready_but_a_disconnected_replica_is_not(processes: Processes) -> None:
    _, probe = read_manifest()
    new, replica = processes.node(cluster_enabled="yes"), processes.node(replicaof="127.0.0.1 1")
    assert subprocess.run([*probe, str(new.port)], check=False).returncode == 0
    result = subprocess.run([*probe, str(replica.port)], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (1, "not connected to its primary\n")
