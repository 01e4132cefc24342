"""The CLI as a subprocess: Ctrl-C, ASCII terminals and concurrent runs."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest
import redis
from pyredis_cluster._util.invocation import format_command
from pyredis_cluster.local.directory import IGNORE_NAME
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.support.processes import free_port, wait_until

pytestmark = pytest.mark.system

PROGRAM = [sys.executable, "-m", "pyredis_cluster"]
TIMEOUT_S = 60.0


def start(*args: object, cwd: Path, **environment: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*PROGRAM, *map(str, args)],
        cwd=cwd,
        env={**os.environ, **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def finish(program: subprocess.Popen[str]) -> tuple[int, str]:
    """Wait for the process, and return its exit code and output."""
    output, _ = program.communicate(timeout=TIMEOUT_S)
    return program.returncode, output


def test_ctrl_c_during_start_prints_one_line_and_cleans_up(tmp_path: Path) -> None:
    program = start("create", "--port", free_port(), "--nodes", 1, cwd=tmp_path)
    wait_until(lambda: program.poll() or any(tmp_path.glob(".pyredis-cluster/*/node.log")), "the node is started")
    program.send_signal(signal.SIGINT)
    assert finish(program) == (130, "\nInterrupted\n")
    assert list(tmp_path.iterdir()) == []


def test_ctrl_c_during_imports_prints_one_line(tmp_path: Path) -> None:
    code = "from pyredis_cluster._util import interrupts; interrupts.install(); print('ready', flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", code],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "ready\n"
        program.send_signal(signal.SIGINT)
        assert program.wait(TIMEOUT_S) == 130
        assert program.stderr is not None
        assert program.stderr.read() == "\nInterrupted\n"


def test_only_one_of_two_concurrent_creates_gets_a_port(tmp_path: Path) -> None:
    port = free_port()
    places = [tmp_path / "a", tmp_path / "b"]
    for place in places:
        place.mkdir()
    programs = [start("create", "--port", port, "--nodes", 1, cwd=place) for place in places]
    results = [finish(program) for program in programs]
    winner, loser = sorted(zip(results, places, strict=True))
    try:
        assert (winner[0][0], loser[0][0]) == (0, 1), results
        assert f"port {port}" in loser[0][1]
        assert "`--port 0` to find free ports" in loser[0][1]
        assert loser[0][1].count("\n") == 1
        assert list(loser[1].iterdir()) == []
        # Git must ignore the whole directory.
        assert (winner[1] / ".pyredis-cluster" / IGNORE_NAME).read_text().endswith("\n*\n")
    finally:
        assert finish(start("destroy", "--yes", cwd=winner[1]))[0] == 0
    assert list(winner[1].iterdir()) == []


def test_port_0_finds_free_ports_and_ascii_terminal_gets_ascii(tmp_path: Path) -> None:
    code, output = finish(start("create", "--port", 0, "--nodes", 1, cwd=tmp_path, PYTHONIOENCODING="ascii"))
    try:
        assert code == 0, output
        (node,) = LaunchedCluster.load(tmp_path / ".pyredis-cluster").nodes
        assert f"# 127.0.0.1:{node.port}" in output
        # With one shard, no reshard is suggested.
        assert "reshard" not in output
        code, output = finish(start("status", cwd=tmp_path, PYTHONIOENCODING="ascii"))
        assert (code, "####" in output) == (0, True)
    finally:
        assert finish(start("destroy", "--yes", cwd=tmp_path))[0] == 0


@pytest.mark.parametrize(
    ("started_as", "typed"),
    [
        ("{home}/bin/pyredis-cluster", "bin/pyredis-cluster"),
        ("{home}/pyredis-cluster", "./pyredis-cluster"),
        ("/elsewhere/pyredis-cluster", "/elsewhere/pyredis-cluster"),
        ("{home}/on path/pyredis-cluster", "pyredis-cluster"),
        ("/usr/bin/pytest", "pyredis-cluster"),
    ],
)
def test_suggested_commands_can_be_pasted(
    started_as: str, typed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    on_path = tmp_path / "on path" / "pyredis-cluster"
    on_path.parent.mkdir()
    on_path.touch(mode=0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(on_path.parent))
    monkeypatch.setattr(sys, "argv", [started_as.format(home=tmp_path)])
    assert format_command("open", "--dir", "a b") == f"{typed} open --dir 'a b'"


@contextmanager
def foreground(*args: object, cwd: Path) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Run a command with --foreground, and yield it and the file with its output once its node has started."""
    output = cwd / "output"
    command = [*PROGRAM, *map(str, args), "--foreground"]
    with output.open("w") as file, subprocess.Popen(command, cwd=cwd, stdout=file, stderr=file) as program:
        try:
            wait_until(lambda: "started" in output.read_text().lower(), "the node has started", TIMEOUT_S)
            yield program, output
        finally:
            program.terminate()


def test_foreground_shows_logs_hides_the_password_and_stops_the_nodes(tmp_path: Path) -> None:
    with foreground("create", "--port", 0, "--nodes", 1, "--password", "hunter2", cwd=tmp_path) as (program, output):
        assert "hunter2" not in str(psutil.Process(program.pid).cmdline())
        (node,) = LaunchedCluster.load(tmp_path / ".pyredis-cluster").nodes
        with redis.Redis(port=node.port, password="hunter2") as client:
            client.set("greeting", "hello")
            wait_until(lambda: client.save() and f"{node.port} | " in output.read_text(), "the log is shown")
        program.send_signal(signal.SIGINT)
        assert (program.wait(TIMEOUT_S), node.alive) == (0, False)
        assert "start --foreground`" in output.read_text()
    with foreground("start", cwd=tmp_path) as (program, _):
        with redis.Redis(port=node.port, password="hunter2") as client:
            assert client.get("greeting") == b"hello"
        program.terminate()
        assert program.wait(TIMEOUT_S) == 0
    with foreground("start", cwd=tmp_path) as (program, output):
        assert "1 node started" in output.read_text(), "SIGTERM had stopped it"
        subprocess.run([*PROGRAM, "restart"], cwd=tmp_path, check=True, timeout=TIMEOUT_S)
        wait_until(lambda: output.read_text().count("Ready to accept") == 2, "the restarted node's log is shown")
        assert program.poll() is None
        LaunchedCluster.load(tmp_path / ".pyredis-cluster").destroy()
        assert program.wait(TIMEOUT_S) == 1
        assert "all nodes have exited" in output.read_text()


@pytest.mark.requires("bash")
def test_bash_completes_commands_and_options() -> None:
    script = """
        eval "$(pyredis-cluster completion bash)"
        try() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); COMPREPLY=(); $handler "$1"; echo "${COMPREPLY[@]}"; }
        handler=$(complete -p pyredis-cluster | sed 's/.*-F \\([^ ]*\\).*/\\1/')
        try pyredis-cluster reb
        try pyredis-cluster create --fore
    """
    output = subprocess.check_output(["bash", "-c", script], timeout=TIMEOUT_S)
    assert output.split() == [b"rebalance", b"--foreground"]


def test_only_the_owner_can_read_any_file_or_directory(tmp_path: Path) -> None:
    previous = os.umask(0o022)
    create = ("create", "--port", 0, "--nodes", 1, "--set", "appendonly=yes")
    try:
        for args in (create, ("call", "SET", "a", 1), ("call", "SAVE"), ("backup", "backups/first")):
            status, output = finish(start(*args, cwd=tmp_path))
            assert status == 0, output
    finally:
        finish(start("stop", cwd=tmp_path))
        os.umask(previous)
    modes = {path: path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")}
    assert {".aof", ".rdb", ".log", ".conf", ".json"} <= {path.suffix for path in modes}
    assert modes == {path: 0o700 if path.is_dir() else 0o600 for path in modes}
