"""An internal error shows in INFO, the metrics and `check`, and fails the test during which it happens."""

import re
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import free_port, wait_until

pytestmark = pytest.mark.system

MODULE = """
import os, resource, signal, threading
from pyredis_cluster.modules import Module
from pyredis_cluster.node.persistence import fork
from pyredis_cluster.node.host.internal_errors import panic

module = Module("buggy")

def bug(*_): 1 / 0

@module.command("BUG")
def run(place: str) -> int:
    match place:
        case "command": bug()
        case "thread": threading.Thread(target=bug).start()
        case "finalizer": type("Garbage", (), {"__del__": bug})()
        case "child": fork._report_progress = lambda *_: bug(None)
        case "crashed-child": fork._report_progress = lambda *_: os.kill(os.getpid(), signal.SIGSEGV)
        case "no-descriptors": bug(resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0)))
        case "panic": panic("a broken invariant")
    return 0
"""
TESTS = """
import contextlib, pytest
from pyredis_cluster.testing import LocalNode

def provoke(node, place="command"):
    with contextlib.suppress(Exception):
        node.call("BUG", place)

@pytest.mark.allow_internal_errors
def test_allowed_passes(redis_node): provoke(redis_node)

@pytest.mark.allow_internal_errors("ZeroDivision")
def test_matching_passes(redis_node): provoke(redis_node)

@pytest.mark.allow_internal_errors(pattern="KeyError")
def test_other_fails(redis_node): provoke(redis_node)

def test_next_passes(redis_node): pass

@pytest.mark.parametrize("place", ["command", "no-descriptors", "panic"])
def test_deleted_node_fails(place):
    with LocalNode(modules=["buggy.py"], settings={"loglevel": "nothing"}) as node:
        provoke(node, place)

def test_in_process_fails():
    from pyredis_cluster.node.host.internal_errors import report
    report("here", KeyError())
"""


@pytest.mark.allow_internal_errors("ZeroDivisionError|signal 11")
def test_errors_are_counted_wherever_they_happen(tmp_path: Path) -> None:
    (module := tmp_path / "buggy.py").write_text(MODULE)
    port = free_port()
    with LocalCluster(1, 0, modules=[module], settings={"metrics-port": port}) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(Exception, match="internal error"):
            node.call("BUG", "command")
        for count, place in enumerate(["thread", "finalizer", "child", "crashed-child"], 2):
            node.call("BUG", place)
            if "child" in place:
                node.call("BGSAVE")
            wait_until(lambda count=count: b"internal_errors:%d\r" % count in node.call("INFO"), f"{place} counts")
        with urlopen(f"http://127.0.0.1:{port}/metrics") as page:
            assert b"\nredis_internal_errors_total 5" in page.read()

        check = ["pyredis-cluster", "check", "--cluster", cluster.url]
        done = subprocess.run(check, capture_output=True, text=True, check=False)
        assert done.returncode == 1 and "internal_errors:5" in done.stdout
        node.call("CONFIG", "RESETSTAT")
        subprocess.run(check, check=True)


def test_plugin_fails_exactly_the_tests_with_unexpected_errors(tmp_path: Path) -> None:
    (tmp_path / "buggy.py").write_text(MODULE)
    (tmp_path / "test_sample.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nredis_modules = buggy.py")
    command = [sys.executable, "-m", "pytest", "-v", "--strict-markers"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    outcomes = sorted(re.findall(r"_(passes|fails)\S* (PASSED|FAILED|ERROR)", output))
    assert outcomes == [("fails", "FAILED")] * 5 + [("passes", "PASSED")] * 3, output
    assert output.count("\nInternal errors in nodes: 1.") == 5, output
