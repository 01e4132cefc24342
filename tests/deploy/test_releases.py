"""A node never mixes two releases."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError

from tests.support.processes import ServerProcess
from tests.support.requirements import ROOT, VENV_PATH

pytestmark = pytest.mark.system

# Its virtual environments have the programs of this one, and a pip that only prints its arguments.
PYTHON = f"""#!/bin/sh -e
[ "$2" = venv ] || exec "{sys.executable}" "$@"
mkdir -p "$4/bin"
ln -sf "{VENV_PATH}"/pyredis-* "$4/bin"
ln -sf "/bin/${{PIP:-echo}}" "$4/bin/pip"
"""


def create_checkout(directory: Path) -> None:
    """Write deploy/, placeholders for the sources, and stand-ins for python3 and systemctl in bin/."""
    shutil.copytree(ROOT / "deploy", directory / "deploy")
    for name in ("bin", "cluster", "node", "gossip", "client"):
        (directory / name).mkdir()
    for name in ("pyproject.toml", "README.md", "LICENSE", "MANIFEST.in", "node/version.py"):
        shutil.copy(ROOT / name, directory / name)
    (directory / "bin/python3").write_text(PYTHON)
    (directory / "bin/python3").chmod(0o755)
    (directory / "bin/systemctl").symlink_to("/bin/echo")


@pytest.mark.requires("flock")
def test_release_is_built_once_and_beside_the_previous_one(tmp_path: Path) -> None:
    def install(pip: str) -> bool:
        environment = os.environ | {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "PIP": pip}
        return not subprocess.call([tmp_path / "deploy/systemd/install-release.sh", link], env=environment)

    create_checkout(tmp_path)
    (link := tmp_path / "pyredis").mkdir()
    assert not install("true"), "nodes of 0.3.0 may be running from this directory"
    link.rmdir()
    assert install("true")
    first = link.resolve()
    (tmp_path / "node/version.pyc").touch()
    assert install("false"), "pip does not run again"
    (tmp_path / "node/new.py").touch()
    assert (install("false"), link.resolve()) == (False, first)
    assert install("true")
    assert link.resolve() != first
    (tmp_path / "node/new.py").unlink()
    assert (install("false"), link.resolve()) == (True, first)


def test_node_imports_nothing_from_a_release_that_replaced_its_own(tmp_path: Path) -> None:
    (installed := tmp_path / "version.py").write_text("old")
    program = f"from pyredis_cluster.node import main, version; version.__file__ = {str(installed)!r}; main.main()"
    node = ServerProcess([sys.executable, "-c", program], tmp_path, {})
    try:
        installed.write_text("new")
        for command in ("FT.CREATE index SCHEMA field TEXT", "TS.ADD series 1 1", "VADD set VALUES 1 1 element"):
            with pytest.raises(ResponseError, match="Restart this node"):
                node.call(*command.split())
        assert node.call("INCR", "key") == 1
        assert b"db0:keys=1," in node.call("INFO", "everything")
    finally:
        node.stop()
