"""The fixtures, in separate pytest runs with and without xdist."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from pyredis_cluster.local import processes

from tests.support.processes import wait_until

pytestmark = pytest.mark.system

RUN_TIMEOUT_S = 400
SETTINGS = """
[pytest]
redis_cluster_shards = 2
redis_cluster_replicas = 0
redis_settings =
    maxmemory 100mb
    maxmemory-policy allkeys-lru
redis_password = secret
redis_users = reader ~* +@read +@connection
redis_decode_responses = true
"""
TESTS = """
import os
import pytest, redis

def note(*nodes):
    with open(f"pids-{os.getpid()}", "a") as file:
        file.writelines(f"{node.pid}\\n" for node in nodes)

@pytest.mark.parametrize("number", range(3))
def test_each_finds_an_empty_cluster(redis_cluster, number):
    note(*redis_cluster.nodes)
    assert len(redis_cluster.nodes) == 2
    with redis.RedisCluster.from_url(redis_cluster.url) as client:
        assert client.incr("runs") == 1
        assert client.config_get("maxmemory-policy", target_nodes="primaries")
    assert redis_cluster.nodes[0].call("CONFIG", "GET", "maxmemory")[1] == b"104857600"
    assert redis_cluster.commands_seen == [["INCRBY", "runs", "1"]]

@pytest.mark.parametrize("number", range(3))
def test_each_finds_an_empty_server(redis_node, number):
    note(redis_node)
    with redis.Redis.from_url(redis_node.url) as client:
        assert client.incr("runs") == 1

def test_clients_are_configured(redis_client, redis_cluster_client, redis_node):
    assert redis_client.echo("a") == "a"
    assert redis_cluster_client.type("a") == "none"
    assert redis_node.url.startswith("redis://:secret@")
    with redis.Redis.from_url(redis_node.url_for("reader")) as reader, pytest.raises(redis.ResponseError):
        reader.set("a", 1)

def test_another_shape(redis_cluster_factory):
    small = redis_cluster_factory(shards=1, replicas=0, settings={"hz": 20})
    note(*small.nodes)
    assert small.primary_for("a").call("CONFIG", "GET", "hz")[1] == b"20"
"""
UNUSED = """
import sys
import psutil, pyredis_cluster

def test_nothing():
    assert not psutil.Process().children()
    assert not {"redis", "pyredis_cluster.local"} & set(sys.modules)

def test_deselected(redis_cluster):
    pass
"""
FAILING = """
import redis

def test_that_fails_to_fail(redis_node_session):
    redis_node_session.fail_next("INCR", "no")

def test_that_fails(redis_node):
    with redis.Redis.from_url(redis_node.url) as client:
        client.set("cart:7", "apple")
    assert not redis_node.alive

def test_that_hangs(redis_node):
    with open("pid", "w") as file:
        file.write(str(redis_node.pid))
    os.rename("pid", "pid.whole")
    time.sleep(60)
"""


def command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments]


def run(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command(*arguments), cwd=directory, capture_output=True, text=True, timeout=RUN_TIMEOUT_S, check=False
    )


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text(SETTINGS)
    (tmp_path / "test_fixtures.py").write_text(TESTS)
    return tmp_path


@pytest.mark.parametrize(
    "arguments", [pytest.param((), marks=pytest.mark.headline), ("-n", "3")], ids=["alone", "xdist"]
)
def test_each_test_gets_reset_nodes_and_nothing_is_left(project: Path, arguments: tuple[str, ...]) -> None:
    done = run(project, *arguments)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert "8 passed" in done.stdout
    pids = {int(line) for path in project.glob("pids-*") for line in path.read_text().split()}
    assert pids
    assert not [pid for pid in pids if os.path.exists(f"/proc/{pid}")]


def test_the_report_of_a_failed_test_shows_its_nodes(project: Path) -> None:
    (project / "test_failing.py").write_text(FAILING)
    done = run(project, "test_failing.py", "-k", "fails")
    assert done.returncode == 1
    assert "2 failed" in done.stdout
    assert "fail_next('INCR') on port" in done.stdout
    assert "SET cart:7 apple" in done.stdout
    assert "Ready to accept connections" in done.stdout


def test_nodes_end_with_a_pytest_that_is_killed(project: Path) -> None:
    (project / "test_failing.py").write_text("import os, time\n" + FAILING)
    arguments = command("test_failing.py", "-k", "hangs")
    with subprocess.Popen(arguments, cwd=project, stdout=subprocess.DEVNULL) as hanging:
        try:
            wait_until((project / "pid.whole").exists, "the test has a node", RUN_TIMEOUT_S)
            node = processes.get_handle(int((project / "pid.whole").read_text()))
        finally:
            hanging.send_signal(signal.SIGKILL)
    assert processes.wait_until_gone([node], 10) == []


def test_unused_fixtures_start_nothing(project: Path) -> None:
    (project / "test_plain.py").write_text(UNUSED)
    done = run(project, "test_plain.py", "-k", "nothing")
    assert done.returncode == 0, done.stdout


def test_modules_are_found_relative_to_the_configuration(project: Path) -> None:
    (project / "pytest.ini").write_text("[pytest]\nredis_modules = mine.py")
    (project / "mine.py").write_text("from pyredis_cluster.modules import Module\nmodule = Module('mine')")
    (inner := project / "inner").mkdir()
    (inner / "test_it.py").write_text("def test_it(redis_node): assert b'mine' in redis_node.call('INFO', 'modules')")
    done = run(inner)
    assert done.returncode == 0, done.stdout
