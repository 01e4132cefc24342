"""Tiers select the same tests, and hide the same things from them, on every machine."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from pyredis_cluster.node.native.binding import DISABLED_BY

from .requirements import ROOT

pytestmark = pytest.mark.system

LATER_VARIANTS = ("first-later", "later-first", "later-later")
SAMPLE = """
import os, shutil, subprocess, sys, pytest
from pyredis_cluster.testing import LocalNode
from tests.support.requirements import require

def test_isolated():
    assert shutil.which("pyredis-node") and not shutil.which("redis-cli")
    assert "REDISCLI_AUTH" not in os.environ
    assert not os.path.exists("pytest.ini") and not os.path.exists(os.path.expanduser("~/pytest.ini"))

def test_undeclared(): require("redis-cli")

def test_skipping(): pytest.importorskip("not_installed")

@pytest.mark.c_extension
def test_extension(): pass

def test_program(): subprocess.run([sys.executable, "-V"])

def test_node(): LocalNode().start()

@pytest.fixture(scope="module")
def server(starts_processes): test_program()

def test_fixture(server): test_isolated()

@pytest.mark.headline
def test_headline(server): pass

@pytest.mark.system
def test_marked(): test_program()

@pytest.mark.exhaustive
@pytest.mark.parametrize("a", ["first", "later"])
@pytest.mark.parametrize("b", ["first", "later"])
def test_exhaustive(a, b): pass

@pytest.mark.headline
@pytest.mark.requires("redis-cli")
def test_installed(): assert shutil.which("redis-cli")

@pytest.mark.requires("chromium")
def test_missing(): pass

@pytest.mark.long
@pytest.mark.requires("redis-cli")
def test_long(): pass
"""


@pytest.mark.parametrize(
    ("tier", "ci", "expected"),
    [
        (
            "default",
            "",
            {"isolated": "PASSED", "headline": "PASSED", "extension": "SKIPPED"}
            | dict.fromkeys(["undeclared", "skipping", "program", "node"], "FAILED"),
        ),
        ("system", "", {"fixture": "PASSED", "marked": "PASSED", "exhaustive[first-first]": "PASSED"}),
        ("interop", "", {"installed": "PASSED", "framework": "PASSED", "missing": "SKIPPED"}),
        ("interop", "true", {"installed": "PASSED", "framework": "PASSED", "missing": "ERROR"}),
        ("long", "", dict.fromkeys(["long", *(f"exhaustive[{each}]" for each in LATER_VARIANTS)], "PASSED")),
    ],
)
def test_tier_runs_only_its_own_tests(tmp_path: Path, tier: str, ci: str, expected: dict[str, str]) -> None:
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "redis-cli").touch(mode=0o755)
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    (tmp_path / "tests/interop").mkdir(parents=True)
    framework = "import not_installed" if tier in ("default", "system") else "def test_framework(): pass"
    (tmp_path / "tests/interop/test_framework.py").write_text(framework)
    machine = {"PATH": str(tmp_path), "HOME": str(tmp_path), "REDISCLI_AUTH": "secret", "CI": ci, DISABLED_BY: "1"}
    environment = os.environ | machine | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-v", "-p", "tests.support.tiers", "--tier", tier, "--basetemp=temp"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert dict(re.findall(r"::test_(\S+) ([A-Z]+)", done.stdout)) == expected, done.stdout + done.stderr
