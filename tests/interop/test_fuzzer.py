"""Valkey's fuzzer generates valid and malformed commands from COMMAND DOCS. None may cause an internal error."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.processes import Processes, free_port, wait_for_cluster_ok
from tests.support.requirements import require

pytestmark = pytest.mark.requires("valkey-9")


@pytest.mark.parametrize(
    "requests", [20_000, pytest.param(300_000, marks=[pytest.mark.long, pytest.mark.timeout(1800)])]
)
@pytest.mark.parametrize("mode", ["standalone", "cluster", "gateway"])
def test_node_survives_fuzzed_commands_and_loads_their_aof(processes: Processes, mode: str, requests: int) -> None:
    gateway_port = free_port()
    clustered = {} if mode == "standalone" else {"cluster_enabled": "yes", "gateway_port": str(gateway_port)}
    node = processes.node(appendonly="yes", maxmemory="500mb", **clustered)
    if clustered:
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_for_cluster_ok(node)
    # With these, the fuzzer would connect to random addresses, or take away the node's slots.
    node.call("ACL", "SETUSER", "default", "-migrate", "-cluster", "+cluster|nodes", "+cluster|slots")

    program = Path(require("valkey-9")).with_name("valkey-benchmark")
    port = gateway_port if mode == "gateway" else node.port
    options = f"-p {port} -c 20 -n {requests} -r 20 --fuzz --fuzz-mode malformed-commands".split()
    options += ["--cluster"] * (mode == "cluster")
    # Its exit status says little, because it also fails if a reply is slow or one client disconnects another.
    done = subprocess.run([program, *options], capture_output=True, text=True, errors="replace", check=False)
    output = done.stdout + done.stderr
    print(output)
    assert re.search(r"Success replies: [1-9]", output)
    assert "Malformed replies: 0" in output

    assert node.call("PING") == b"PONG"
    node.kill()
    node.start()
