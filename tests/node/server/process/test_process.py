"""Process title, CPU affinity, crash log and startup banner."""

import os
import signal
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.config.kinds import parse_cpu_list
from pyredis_cluster.node.native.binding import native
from pyredis_cluster.node.server.process.affinity import set_cpu_affinity
from pyredis_cluster.node.server.process.banner import show_banner
from pyredis_cluster.node.server.process.title import ProcessTitle

from tests.support.processes import wait_until

Processes = Any


def test_title_follows_the_template() -> None:
    config = Config(port="7000", bind="127.0.0.1", cluster_enabled="yes", unixsocket="/s")
    title = ProcessTitle(config)
    assert title.text("node") == "node 127.0.0.1:7000 [cluster]"
    config.set({"proc-title-template": "{port} {tls-port} {unixsocket} {config-file} {title}"})
    assert title.text("node") == "7000 0 /s - node"


def test_node_sets_its_title_and_logs_stalls_and_crashes(processes: Processes) -> None:
    processes.forks_nodes = False
    node = processes.node(watchdog_period="200", enable_debug_command="yes")
    command_line = Path(f"/proc/{node.process.pid}/cmdline")
    assert command_line.read_bytes().startswith(b"pyredis-node 127.0.0.1:%d\0" % node.port)
    node.call("DEBUG", "SLEEP", "0.5")
    assert "in _sleep" in node.log()
    node.kill(signal.SIGABRT)
    wait_until(lambda: "Fatal Python error: Aborted" in node.log(), "the crash log")
    assert native is None or "pyredis-node crashed by signal: 6\n" in node.log()


def test_cpu_list_uses_taskset_syntax() -> None:
    assert parse_cpu_list("0,2-3,8-12:2") == {0, 2, 3, 8, 10, 12}
    assert parse_cpu_list("") == set()
    with pytest.raises(ConfigFileError, match="Invalid CPU list"):
        Config().load_args(["--server_cpulist", "3-1"])


def test_cpu_affinity_is_applied_and_failures_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    before = os.sched_getaffinity(0)
    try:
        set_cpu_affinity(str(min(before)))
        assert os.sched_getaffinity(0) == {min(before)}
        set_cpu_affinity("99999")
        assert "99999" in caplog.text
    finally:
        os.sched_setaffinity(0, before)


def test_banner_is_shown_with_always_show_logo(capsys: pytest.CaptureFixture[str]) -> None:
    show_banner(Config())
    assert capsys.readouterr().out == ""
    show_banner(Config(always_show_logo="yes", port="7000"))
    assert "Port: 7000" in capsys.readouterr().out
