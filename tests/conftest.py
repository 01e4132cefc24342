"""Fixtures and hooks for all tests."""

import gc
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from pyredis_cluster.node.host import internal_errors

from tests.support.processes import Certificates, Processes

pytest_plugins = ["tests.support.tiers"]

# Hypothesis's time limits fail under load. By default, it would also try other examples for users than in CI.
settings.register_profile("random", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=False)
settings.register_profile("repeatable", settings.get_profile("random"), derandomize=True, database=None)
settings.load_profile("repeatable")

# A shell starts background jobs with SIGINT ignored, and the programs under test would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Creating one in-process node would otherwise trigger several collections, and make it survive into the old generation.
gc.set_threshold(20_000)


def pytest_collection_finish() -> None:
    gc.freeze()  # Otherwise every full collection would traverse all test modules and items.


def pytest_runtest_setup() -> None:
    internal_errors.open_record()
    internal_errors.reset()  # All in-process nodes share the counts.


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """Create TLS certificates shared by all tests."""
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def processes(tmp_path: Path, starts_processes: None) -> Iterator[Processes]:
    """Manage server processes that are stopped after the test."""
    made = Processes(tmp_path)
    yield made
    made.stop()


@pytest.fixture(scope="module")
def module_processes(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[Processes]:
    """Manage server processes shared by the tests of a module."""
    made = Processes(tmp_path_factory.mktemp("servers"))
    yield made
    made.stop()
