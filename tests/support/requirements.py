"""Optional test dependencies: external programs, the C extension and Git history.

`make test` needs only Python and make. A test that needs more declares it with
`@pytest.mark.requires("redis-cli")`, which skips it before any fixture is set up. Fixtures and helpers call
`require("redis-cli")` instead, before they open anything. Each run ends with a list of what was skipped.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import pytest
from pyredis_cluster.chaos.firewall import find_nft
from pyredis_cluster.node.native import binding

ROOT = Path(__file__).resolve().parents[2]

PREVIOUS_RELEASE_COMMIT = "ee22ff8a7dba0ff4daa0609d923029a0534074f3"
"""Version 0.1.0. A commit rather than a tag, because a clone may have no tags."""


class Requirement(NamedTuple):
    """How to find a dependency, and what to do if it is missing."""

    find: Callable[[], str | None]
    remedy: str


def _find_c_extension() -> str | None:
    return None if binding.native is None else binding.native.__file__


def _find_previous_release() -> str | None:
    command = ["git", "-C", str(ROOT), "cat-file", "-e", PREVIOUS_RELEASE_COMMIT]
    if shutil.which("git") and subprocess.run(command, capture_output=True, check=False).returncode == 0:
        return PREVIOUS_RELEASE_COMMIT
    return None


def _find_firewall() -> str | None:
    command = [sys.executable, "-c", "from pyredis_cluster.chaos.firewall import Firewall; Firewall()"]
    return find_nft() if subprocess.run(command, capture_output=True, check=False).returncode == 0 else None


_DEBIAN_PACKAGES = {
    "chromium": "chromium",
    "curl": "curl",
    "mount": "mount",
    "nsenter": "util-linux",
    "openssl": "openssl",
    "redis-benchmark": "redis-tools",
    "redis-check-rdb": "redis-tools",
    "redis-cli": "redis-tools",
    "redis-server": "redis-server",
    "systemd-analyze": "systemd",
    "unshare": "util-linux",
}

REQUIREMENTS = {
    **{
        program: Requirement(partial(shutil.which, program), f"apt install {package}")
        for program, package in _DEBIAN_PACKAGES.items()
    },
    "c-extension": Requirement(
        _find_c_extension, f"apt install gcc python3-dev, unset {binding.DISABLED_BY}, then make clean"
    ),
    "firewall": Requirement(_find_firewall, "apt install nftables, and allow unprivileged user namespaces"),
    "previous-release": Requirement(_find_previous_release, "install git and use a full clone (git fetch --unshallow)"),
    "redis-8": Requirement(
        partial(shutil.which, str(ROOT / "build/redis-8/bin/redis-server")), "install micromamba, then make redis-8"
    ),
    "valkey-9": Requirement(
        partial(shutil.which, str(ROOT / "build/valkey-9/bin/valkey-server")), "install micromamba, then make valkey-9"
    ),
}


@cache
def find(name: str) -> str | None:
    """Return the path or commit of an entry of `REQUIREMENTS`, or None if it is missing."""
    return REQUIREMENTS[name].find()


def require(name: str) -> str:
    """Return the path or commit of an entry of `REQUIREMENTS`, or skip the test if it is missing."""
    return find(name) or pytest.skip(f"needs {name}: {REQUIREMENTS[name].remedy}")


def report_skips(terminal: pytest.TerminalReporter) -> None:
    """Print one line for each skip reason, with its number of tests."""
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in terminal.stats.get("skipped", ()))
    if reasons:
        terminal.section("skipped tests and how to enable them")
    for reason, count in reasons.most_common():
        terminal.line(f"{count:5} {reason}")
