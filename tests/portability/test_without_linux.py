"""Run scenarios.py on Linux, with the Linux-only APIs removed from every process."""

import os
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest
from pyredis_cluster.node.host.platform import IS_LINUX, _posix

HERE = Path(__file__).parent
RUN_TIMEOUT_S = 400

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(not IS_LINUX, reason="needs Linux: run tests/portability/scenarios.py instead"),
]


def run_without_linux(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PYTHONPATH": str(HERE / "without_linux"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=RUN_TIMEOUT_S, check=False)


def test_scenarios_pass_on_the_portable_backend(tmp_path: Path) -> None:
    options = ["-c", os.devnull, f"--rootdir={HERE}", "--noconftest", f"--basetemp={tmp_path}", "-Werror"]
    plugins = ["-p", "pyredis_cluster.testing.plugin", "-p", "no:cacheprovider"]
    result = run_without_linux("-m", "pytest", HERE / "scenarios.py", *options, *plugins)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("select.epoll()", "AttributeError"),
        ("from os import fdatasync", "ImportError"),
        ("open('/proc/self/statm')", "FileNotFoundError"),
        ("socket.socket(socket.AF_UNIX).bind('\\0name')", "FileNotFoundError"),
        ("ctypes.CDLL(None).prctl", "AttributeError"),
    ],
)
def test_linux_only_calls_fail(code: str, error: str) -> None:
    result = run_without_linux("-c", f"import ctypes, select, socket; {code}")
    assert result.stderr.splitlines()[-1].startswith(error)


def test_backends_define_the_same_names() -> None:
    from pyredis_cluster.node.host.platform import _linux

    def list_names(backend: ModuleType) -> set[str]:
        public = {name: value for name, value in vars(backend).items() if not name.startswith("_")}
        homes = {name: getattr(value, "__module__", "") for name, value in public.items()}
        return {name for name in public if name.isupper() or homes[name] in (backend.__name__, "select")}

    assert list_names(_linux) == list_names(_posix)
