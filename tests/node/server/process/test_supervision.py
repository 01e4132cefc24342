"""Daemonizing, the PID file and supervisor notifications."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.server.process.supervision import Supervision

from tests.support.processes import START_TIMEOUT_S, free_port, wait_until


def test_systemd_is_notified_of_readiness_and_shutdown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.settimeout(START_TIMEOUT_S)
        systemd.bind("notify")  # The absolute path may be too long for a socket.
        monkeypatch.setenv("NOTIFY_SOCKET", "notify")
        node = Supervision(Config(supervised="auto", daemonize="yes", pidfile=str(tmp_path / "pid")))
        node.detach()  # Supervision overrides daemonize, so this does not fork.
        node.started()
        assert (tmp_path / "pid").read_text() == f"{os.getpid()}\n"
        assert node.supervisor == "systemd"
        node.ready()
        node.stopping()
        node.remove_pid_file()
        heard = [systemd.recv(100) for _ in range(3)]
    assert [b"READY=1" in each for each in heard] == [False, True, False]
    assert heard[2] == b"STOPPING=1"
    assert not (tmp_path / "pid").exists()


def test_missing_notify_socket_is_logged(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    Supervision(Config(supervised="systemd")).started()
    assert "NOTIFY_SOCKET" in caplog.text


def test_unwritable_pid_file_is_not_fatal(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    node = Supervision(Config(pidfile=str(tmp_path / "none" / "pid")))
    node.started()
    node.stopping()
    node.remove_pid_file()
    assert "Failed to write PID file" in caplog.text


@pytest.mark.system
def test_daemonize_returns_and_serves_in_the_background(tmp_path: Path) -> None:
    port = free_port()
    directives = {"daemonize": "yes", "port": str(port), "bind": "127.0.0.1", "dir": str(tmp_path), "save": ""}
    directives |= {"pidfile": str(tmp_path / "pid"), "logfile": str(tmp_path / "log")}
    args = [part for name, value in directives.items() for part in (f"--{name}", value)]
    command = [sys.executable, "-m", "pyredis_cluster.node", *args]
    assert subprocess.run(command, timeout=START_TIMEOUT_S, check=False).returncode == 0

    def ask(*words: str) -> Callable[[], object]:
        def call() -> object:
            try:
                with Connection("127.0.0.1", port) as link:
                    return link.call(*words)
            except ClientError:
                return None

        return call

    wait_until(ask("PING"), "the node in the background answers")
    pid = int((tmp_path / "pid").read_text())
    assert os.getsid(pid) == pid
    ask("SHUTDOWN")()
    wait_until(lambda: not (tmp_path / "pid").exists(), "its PID file is gone")
    # The /proc directory itself remains until the process is reaped, which never happens in some containers.
    wait_until(lambda: not Path(f"/proc/{pid}/exe").exists(), "it has ended")
