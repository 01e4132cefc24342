"""A compiled module that doesn't fit is noticed when a node starts: plain Python serves, and the log says why."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pyredis_cluster
import pytest
from pyredis_cluster import client, gossip, node
from pyredis_cluster.node.native.binding import DISABLED_BY
from pyredis_cluster.node.version import VERSION

from tests.support.processes import free_port

FITS = "compiled (C)"
LINE = "The data plane is "

pytestmark = pytest.mark.requires("c-extension")


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """The package as it is installed here; only node/ is a copy, which may be changed."""
    root = tmp_path / "pyredis_cluster"
    root.mkdir()
    for path in Path(pyredis_cluster.__path__[0]).iterdir():
        (root / path.name).symlink_to(path)
    for part in (client, gossip):
        (root / part.__name__.rpartition(".")[2]).symlink_to(part.__path__[0])
    shutil.copytree(node.__path__[0], root / "node", ignore=shutil.ignore_patterns("__pycache__"))
    return root / "node"


def described(package: Path) -> str:
    """described(package) -> what a node of that package says of its data plane in its log."""
    environment = os.environ | {"PYTHONPATH": str(package.parent.parent), "PYTHONUNBUFFERED": "1", DISABLED_BY: ""}
    command = [sys.executable, "-P", "-m", "pyredis_cluster.node", "--port", str(free_port()), "--bind", "127.0.0.1"]
    with subprocess.Popen(command, env=environment, cwd=package.parent, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        lines = []
        for line in process.stdout:
            lines.append(line)
            if LINE in line:
                process.terminate()
                return line.partition(LINE)[2].strip()
    pytest.fail("".join(lines))


def edit(path: Path, change: Callable[[str], str]) -> None:
    before = path.read_text()
    path.write_text(change(before))
    assert path.read_text() != before


def test_the_module_fits_the_sources_that_it_was_built_from(package: Path) -> None:
    assert described(package) == FITS


def test_a_module_that_was_built_from_other_sources_is_not_used(package: Path) -> None:
    edit(package / "native" / "encode.c", lambda text: text + "\n")
    assert described(package) == (
        "plain Python: the compiled one was built from other sources than these; `pip install -e .` builds it anew"
    )


def test_an_installed_module_without_sources_has_nothing_to_be_compared_with(package: Path) -> None:
    for path in [*(package / "native").glob("*.[ch]")]:
        path.unlink()
    assert described(package) == FITS


def test_a_module_of_another_version_is_not_used(package: Path) -> None:
    edit(package / "version.py", lambda text: text.replace(f'"{VERSION}"', '"99.0"'))
    assert described(package) == (
        f"plain Python: the compiled one belongs to version {VERSION}, and this is 99.0: install it anew"
    )


def test_a_module_for_another_python_is_named(package: Path) -> None:
    (module,) = (package / "native").glob("_native.*.so")
    module.rename(module.with_name("_native.cpython-310-x86_64-linux-gnu.so"))
    found = described(package)
    assert found.startswith("plain Python: the compiled one is for cpython-310-x86_64-linux-gnu, and this Python is ")


def test_a_module_that_the_system_cannot_load_is_not_used(package: Path) -> None:
    (module,) = (package / "native").glob("_native.*.so")
    module.write_bytes(module.read_bytes().replace(b"PyList_Append\0", b"PyList_Absent\0"))
    found = described(package)
    assert found.startswith("plain Python: the compiled one can't be loaded: ")
    assert "undefined symbol: PyList_Absent" in found


def test_without_a_module_the_log_says_how_to_get_one(package: Path) -> None:
    (module,) = (package / "native").glob("_native.*.so")
    module.unlink()
    assert "with a C compiler, `pip install` makes it" in described(package)


@pytest.mark.parametrize(
    ("file", "name", "reason"),
    [
        (
            "keyspace/database.py",
            "shrunk",
            "Database.mark_shrunk is no Python method: node/native/registry.h stands in for",
        ),
        ("dispatch/dispatcher.py", "_admit", "Dispatcher._admit is no Python method: node/native/registry.h calls it"),
        ("values/score_index.py", "JOINED_MAX_ENTRIES", "has no attribute 'JOINED_MAX_ENTRIES'"),
        ("journal/journal.py", "held", "Journal.held is no slot"),
    ],
)
def test_what_the_module_needs_and_node_has_no_more_is_named(package: Path, file: str, name: str, reason: str) -> None:
    edit(package / file, lambda text: text.replace(name, f"{name}_before"))
    found = described(package)
    assert found.startswith("plain Python: the compiled one doesn't fit: ")
    assert reason in found
