"""In a terminal, `reshard` asks for its missing options."""

import os
import subprocess

import pytest
from pyredis_cluster.testing import LocalCluster

from .test_program import PROGRAM

pytestmark = pytest.mark.system

CTRL_D = "\x04"


def reshard(cluster: LocalCluster, options: str, *answers: object) -> str:
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, "".join(f"{answer}\n" for answer in answers).encode())
        argv = [*PROGRAM, "reshard", cluster.url, *options.split()]
        result = subprocess.run(argv, stdin=terminal, capture_output=True, text=True, timeout=60, check=False)
        return result.stdout + result.stderr
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_reshard_asks_until_the_answers_are_valid() -> None:
    with LocalCluster(3, 1) as cluster:
        source, other, target, replica = (node.port for node in cluster.nodes[:4])
        counts, targets, sources = ("x", 0, 9000), ("nobody", replica, target), ("done", target, source, "done")
        output = reshard(cluster, "", *counts, *targets, *sources, 7, "yes")
        assert output.count("Error: ") == 6
        assert f"7 slots from 127.0.0.1:{source}" in output
        assert "7 slots and 0 keys moved" in output

        output = reshard(cluster, f"--to {target}", 10, "all", "no")
        assert "receiving" not in output
        assert f"5 slots from 127.0.0.1:{other}" in output
        assert "cancelled" in output
        assert "cancelled" in reshard(cluster, "--slots 1", CTRL_D)
