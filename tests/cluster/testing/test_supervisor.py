"""Calls from a test to the process that runs its nodes."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from enum import IntEnum, StrEnum

import pytest
from pyredis_cluster.testing import LocalNode, NodeRefused

pytestmark = pytest.mark.system

FORKS = """
import os, sys, psutil, pytest
from pyredis_cluster.testing import LocalNode, OperatorError

with LocalNode() as node:
    if (child := os.fork()) == 0:
        with LocalNode() as own:
            node.call("SET", "pid", own.pid)
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    assert int(node.call("GET", "pid")) != node.pid

    (supervisor,) = psutil.Process().children()
    supervisor.kill()
    supervisor.wait()
    with pytest.raises(OperatorError, match="supervisor"):
        node.reset()
with node:
    assert node.call("DBSIZE") == 0
"""


def test_only_the_owner_stops_a_node_and_a_lost_supervisor_is_replaced() -> None:
    done = subprocess.run([sys.executable, "-c", FORKS], capture_output=True, text=True, timeout=200, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_subclasses_threads_and_errors_work_as_in_one_process() -> None:
    class Mine(LocalNode):
        pass

    node = Mine()
    node.callback = lambda: None
    with node, ThreadPoolExecutor(4) as pool:
        values = [StrEnum("Word", "a").a, IntEnum("Number", "one").one, memoryview(b"m"), b"x" * 1_000_000]
        assert [*pool.map(lambda value: node.call("ECHO", value), values)] == [b"a", b"1", b"m", values[-1]]
        with pytest.raises(NodeRefused) as raised:
            node.call("DEBUG", "ERROR", "OOPS no")
        assert raised.value.message == "OOPS no"
        with pytest.raises(TypeError, match="NoneType"):
            node.call("ECHO", None)
