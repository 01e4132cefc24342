"""What tests may need from outside the virtual environment: programs, kernel features and Git history.

A test declares these with `@pytest.mark.requires("redis-cli")`, which moves it to `make test-interop`. If one is
missing, the test is skipped, or fails if the environment variable CI is set.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

import pytest
from pyredis_cluster.chaos.firewall import find_nft

ROOT = Path(__file__).resolve().parents[2]
IS_CI = bool(os.environ.get("CI"))
VENV_PATH = sysconfig.get_path("scripts")
FULL_PATH = os.pathsep.join([VENV_PATH, *os.get_exec_path()])

EARLIER_BUILD_COMMIT = "6db5df26b7ab0f0d278296a20923cba1b71e5f8f"
"""Release 0.3.0, which the upgrade tests run. A commit rather than a tag, because a clone may have no tags."""


class Requirement(NamedTuple):
    """How to find a dependency, and what to do if it is missing."""

    find: Callable[[], str | None]
    remedy: str


def _find_earlier_build() -> str | None:
    command = ["git", "-C", str(ROOT), "cat-file", "-e", EARLIER_BUILD_COMMIT]
    if shutil.which("git") and subprocess.run(command, capture_output=True, check=False).returncode == 0:
        return EARLIER_BUILD_COMMIT
    return None


def _find_old_releases() -> str | None:
    directory = ROOT / "build/old-releases"
    return str(directory) if (directory / ".installed").exists() else None


def _find_firewall() -> str | None:
    command = [sys.executable, "-c", "from pyredis_cluster.chaos.firewall import Firewall; Firewall()"]
    return find_nft() if subprocess.run(command, capture_output=True, check=False).returncode == 0 else None


_DEBIAN_PACKAGES = {
    "bash": "bash",
    "chromium": "chromium",
    "curl": "curl",
    "flock": "util-linux",
    "gcc": "gcc",
    "ip": "iproute2",
    "mount": "mount",
    "nsenter": "util-linux",
    "openssl": "openssl",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "redis-benchmark": "redis-tools",
    "redis-check-rdb": "redis-tools",
    "redis-cli": "redis-tools",
    "redis-server": "redis-server",
    "spin": "spin",
    "systemd-analyze": "systemd",
    "unshare": "util-linux",
}

REQUIREMENTS = {
    **{
        program: Requirement(partial(shutil.which, program), f"apt install {package}")
        for program, package in _DEBIAN_PACKAGES.items()
    },
    "firewall": Requirement(_find_firewall, "apt install nftables, and allow unprivileged user namespaces"),
    "earlier-build": Requirement(_find_earlier_build, "install git and use a full clone (git fetch --unshallow)"),
    "kubernetes": Requirement(
        partial(shutil.which, str(ROOT / "build/kubernetes/bin/helm")), "install micromamba, then make kubernetes"
    ),
    "old-releases": Requirement(_find_old_releases, "make old-releases"),
    "redis-8": Requirement(
        partial(shutil.which, str(ROOT / "build/redis-8/bin/redis-server")), "install micromamba, then make redis-8"
    ),
    "seaweedfs": Requirement(
        partial(shutil.which, str(ROOT / "build/seaweedfs/bin/weed")), "install micromamba, then make seaweedfs"
    ),
    "valkey-9": Requirement(
        partial(shutil.which, str(ROOT / "build/valkey-9/bin/valkey-server")), "install micromamba, then make valkey-9"
    ),
}


def expose_programs(is_exposed: bool) -> None:
    """Show or hide the programs outside the virtual environment."""
    os.environ["PATH"] = FULL_PATH if is_exposed else VENV_PATH


def require(name: str) -> str:
    """Return the path or commit of an entry of `REQUIREMENTS`, or end the test as `report_missing` does."""
    if os.environ["PATH"] == VENV_PATH:
        pytest.fail(f'This test uses {name}. Mark it with @pytest.mark.requires("{name}").')
    return REQUIREMENTS[name].find() or report_missing(f"needs {name}: {REQUIREMENTS[name].remedy}")


def report_missing(reason: str) -> NoReturn:
    """Skip the test, or fail it in CI."""
    if IS_CI:
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)
