"""A node falls back to pure Python if the C extension cannot be loaded, and refuses to start if it cannot be bound."""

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

ENABLED = "C extension enabled"
DISABLED = "C extension disabled, running in pure Python: "

pytestmark = [pytest.mark.system, pytest.mark.c_extension]


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """Mirror the installed package, and return its node/ directory, which is a copy that a test may edit."""
    root = tmp_path / "pyredis_cluster"
    root.mkdir()
    for path in Path(pyredis_cluster.__path__[0]).iterdir():
        (root / path.name).symlink_to(path)
    for part in (client, gossip):
        (root / part.__name__.rpartition(".")[2]).symlink_to(part.__path__[0])
    shutil.copytree(node.__path__[0], root / "node")
    return root / "node"


def start_node(package: Path) -> str:
    """Return the node's log line about the C extension, or all of its output if it exits before that line."""
    environment = os.environ | {"PYTHONPATH": str(package.parent.parent), "PYTHONUNBUFFERED": "1", DISABLED_BY: ""}
    command = [sys.executable, "-P", "-m", "pyredis_cluster.node", "--port", str(free_port()), "--bind", "127.0.0.1"]
    with subprocess.Popen(
        command, env=environment, cwd=package.parent, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        assert process.stdout is not None
        output = ""
        for line in process.stdout:
            output += line
            if ENABLED in line or DISABLED in line:
                process.terminate()
                return line[line.index("C extension") :].strip()
    return output


def edit(path: Path, change: Callable[[str], str]) -> None:
    before = path.read_text()
    path.write_text(change(before))
    assert path.read_text() != before


def test_matching_extension_is_enabled(package: Path) -> None:
    assert start_node(package) == ENABLED


def test_stale_build_is_not_used(package: Path) -> None:
    edit(next(package.rglob("requests.c")), lambda text: text + "\n")
    assert start_node(package) == DISABLED + "its sources have changed; run `pip install -e .` to rebuild it"


def test_extension_without_sources_is_enabled(package: Path) -> None:
    for path in [*package.rglob("*.[ch]")]:
        path.unlink()
    assert start_node(package) == ENABLED


def test_extension_of_another_version_is_not_used(package: Path) -> None:
    edit(package / "version.py", lambda text: text.replace(f'"{VERSION}"', '"99.0"'))
    assert start_node(package) == DISABLED + f"it was built for version {VERSION}, not 99.0; reinstall the package"


def test_extension_for_another_python_is_reported(package: Path) -> None:
    (module,) = (package / "native").glob("_native.*.so")
    module.rename(module.with_name("_native.cpython-310-x86_64-linux-gnu.so"))
    assert start_node(package).startswith(DISABLED + "it was built for cpython-310-x86_64-linux-gnu, not ")


def test_unloadable_extension_is_not_used(package: Path) -> None:
    (module,) = (package / "native").glob("_native.*.so")
    module.write_bytes(module.read_bytes().replace(b"PyList_Append\0", b"PyList_Absent\0"))
    line = start_node(package)
    assert line.startswith(DISABLED + "it cannot be loaded: ")
    assert "undefined symbol: PyList_Absent" in line


def test_log_explains_how_to_build_a_missing_extension(package: Path) -> None:
    (module,) = (package / "native").glob("_native.*.so")
    module.unlink()
    assert "install a C compiler and reinstall the package" in start_node(package)


def test_failed_bind_is_fatal_and_names_every_mismatch(package: Path) -> None:
    edit(
        package / "storage/types/sorted_set/score_index.py", lambda text: text.replace("JOINED_MAX_ENTRIES", "RENAMED")
    )
    edit(package / "storage/types/sorted_set/score_index.py", lambda text: text.replace("_max_scores", "_renamed"))
    edit(package / "storage/types/sorted_set/value.py", lambda text: text.replace("def count_before", "def renamed"))
    edit(
        package / "storage/types/sorted_set/score_index.py",
        lambda text: text.replace('"score_index_insert"', '"misspelled"'),
    )
    edit(
        package / "storage/types/sorted_set/value.py",
        lambda text: text.replace("def pop_lowest(self", "def pop_lowest(self, n"),
    )
    output = start_node(package)
    assert "BindError" in output
    assert "has no attribute 'JOINED_MAX_ENTRIES'" in output
    assert "ScoreIndex._max_scores is not in __slots__" in output
    assert "SortedSet.count_before is called from C but does not exist" in output
    assert 'ScoreIndex has no method marked @overridden_in_c("score_index_insert")' in output
    assert "ScoreIndex.insert is marked as overridden by misspelled" in output
    assert "sorted_set_pop_lowest does not accept the 1 parameters" in output
