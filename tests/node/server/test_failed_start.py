"""What a node leaves in its directory if it cannot start."""

from __future__ import annotations

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import START_TIMEOUT_S, free_port

pytestmark = pytest.mark.system


@pytest.mark.parametrize("directive", ["metrics-port", "gateway-port", "cluster-port"])
def test_port_in_use_leaves_no_file(tmp_path: Path, directive: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM if directive == "cluster-port" else socket.SOCK_STREAM) as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        options = f"--bind 127.0.0.1 --port {free_port()} --cluster-enabled yes --{directive} {port}"
        program = [sys.executable, "-m", "pyredis_cluster.node.main", *options.split()]
        result = subprocess.run(
            program, cwd=tmp_path, capture_output=True, text=True, timeout=START_TIMEOUT_S, check=False
        )
    assert f"Failed listening on port {port}" in result.stdout
    assert not [*tmp_path.iterdir()]
