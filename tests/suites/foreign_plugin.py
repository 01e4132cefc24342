"""Loaded by pytest into the suites of others: their containers run already, and their tests are not chosen by version.

It imports nothing of ours, since the suite may run with another Python.
"""

from __future__ import annotations

import sys
import tracemalloc

import pytest

TOLD_VERSION = "8.8.0"
"""redis-py's suite skips what the server's version doesn't have. Ours has most of it, whatever it says."""


class _Running:
    """Stands in for lovely-pytest-docker's services."""

    def start(self, *names: str) -> None:
        """start("redis-basic"): it runs."""

    def wait_for_service(self, *args: object, **kwargs: object) -> None:
        """wait_for_service("redis-basic", 7379): it answers."""


@pytest.fixture(scope="session")
def docker_services() -> _Running:
    """What lovely-pytest-docker calls so."""
    return _Running()


tracemalloc.start = lambda nframe=1: None  # redis-py's suite has it on all the time, which triples its time


@pytest.hookimpl(trylast=True)
def pytest_sessionstart() -> None:
    """After the suite's own."""
    conftest = sys.modules.get("tests.support.processes")
    if hasattr(conftest, "REDIS_INFO"):
        conftest.REDIS_INFO["version"] = TOLD_VERSION
