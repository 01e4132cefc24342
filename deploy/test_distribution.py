"""Tests that release.py runs against an installed wheel or source distribution, outside the source tree."""

import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from importlib.metadata import metadata
from importlib.resources import files
from pathlib import Path
from typing import Any

import redis
from pyredis_cluster.local.ports import PortClaims


def run(directory: Path, *command: str, status: int = 0) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=300)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


def test_readme_examples_run(tmp_path: Path) -> None:
    with PortClaims("127.0.0.1") as claims:
        ports = claims.choose(6)
    readme = metadata("pyredis-cluster")["Description"]
    readme = re.sub(r"\b700([0-5])\b", lambda found: str(ports[int(found[1])]), readme)
    commands = [shlex.split(line, True) for line in re.findall(r"^pyredis-cluster .*", readme, re.M)]
    programs = re.findall(r"^```python\n(.*?)^```", readme, re.M | re.S)
    assert commands
    assert programs
    with ExitStack() as stack:
        for number, command in enumerate(commands):
            if command[1] == "create":  # Only the first cluster has the ports that the examples use.
                (directory := tmp_path / str(number)).mkdir()
                run(directory, *command, "--port", "0" if number else str(ports[0]))
                stack.callback(run, directory, "pyredis-cluster", "destroy", "--yes")
            else:
                run(directory, *command)
        for code in programs:
            (tmp_path / "example.py").write_text(code)
            if finding := re.search(r"# fails at (\S+)", code):  # The example has a bug for the fault sweep to find.
                assert f"--redis-fault {finding[1]}" in run(tmp_path, "pytest", "example.py", status=1)
            elif "def test_" in code:
                run(tmp_path, "pytest", "example.py")
            else:
                output = run(tmp_path, sys.executable, "example.py")
                assert output.splitlines() == re.findall(r"print\(.*\)  # (.*)", code)


def test_extras_work(redis_node: Any) -> None:
    redis_node.call("FT.CREATE", "books", "SCHEMA", "title", "TEXT")
    redis_node.call("HSET", "book", "title", "Running")
    assert redis_node.call("FT.SEARCH", "books", "run", "NOCONTENT") == [1, b"book"]
    redis_node.call("VADD", "points", "VALUES", 2, 1, 0, "east", "SETATTR", '{"n": 1}')
    assert redis_node.call("VSIM", "points", "ELE", "east", "FILTER", ".n == 1") == [b"east"]
    redis_node.call("TS.ADD", "load", 1, 2)
    assert redis_node.call("TS.RANGE", "load", "-", "+") == [[1, b"2"]]


def test_package_includes_c_extension(redis_node: Any) -> None:
    assert not any(map(shutil.which, ("cc", "gcc", "clang")))
    with redis.Redis.from_url(redis_node.url) as client:
        server = client.info("server")
    assert server["c_extension"] == "enabled", server["c_extension_disabled_reason"]


def test_scripts_run(redis_node: Any) -> None:
    with redis.Redis.from_url(redis_node.url) as client:
        assert client.eval("return redis.call('incrby', KEYS[1], ARGV[1])", 1, "visits", 7) == 7


def test_package_includes_the_dashboards_files() -> None:
    static = files("pyredis_cluster.dashboard") / "static"
    assert all((static / name).is_file() for name in ("index.html", "uplot/uPlot.iife.min.js", "uplot/LICENSE"))
