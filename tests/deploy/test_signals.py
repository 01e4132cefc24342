"""The programs stop on SIGTERM as the first process of a container."""

import subprocess
import sys
from importlib.metadata import distribution
from pathlib import Path

import pytest

from tests.support.requirements import ROOT

from .machines import NAMESPACE_PROGRAMS

pytestmark = pytest.mark.system

START_AS_PROCESS_1 = """
import os, pkgutil, signal, sys

def terminate_during_imports(event, args):
    if event == "import" and args[0] in ("trio", "click"):
        signal.raise_signal(signal.SIGTERM)
        os._exit(99)

os.getpid = lambda: 1
signal.signal(signal.SIGTERM, signal.SIG_IGN)
sys.addaudithook(terminate_during_imports)
pkgutil.resolve_name(sys.argv[1])()
"""


@pytest.mark.parametrize(("program", "status"), [("node", 0), ("gateway", 0), ("sentinel", 0), ("cluster", 143)])
def test_sigterm_during_the_imports_stops_the_program(program: str, status: int) -> None:
    entry_point = distribution("pyredis-cluster").entry_points[f"pyredis-{program}"].value
    done = subprocess.run([sys.executable, "-c", START_AS_PROCESS_1, entry_point], check=False, timeout=60)
    assert done.returncode == status


@pytest.mark.requires(*NAMESPACE_PROGRAMS)
def test_entry_point_keeps_a_sigterm_until_python_has_started(tmp_path: Path) -> None:
    script = (ROOT / "deploy/start-node.sh").read_text().replace("/etc/pyredis", ".").replace("/opt/pyredis", ".")
    (tmp_path / "default.password").write_text("secret")
    (node := tmp_path / "bin/pyredis-node").parent.mkdir()
    code = "import os; os.kill(os.getpid(), 15); from pyredis_cluster.node.__main__ import run; run(['missing.conf'])"
    node.write_text(f"#!{sys.executable}\n{code}")
    node.chmod(0o755)
    subprocess.run(["unshare", "-Urpf", "sh", "-c", script, "sh", "6379"], cwd=tmp_path, check=True, timeout=60)
