"""The programs stop on SIGTERM as the first process of a container."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import distribution

import pytest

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
