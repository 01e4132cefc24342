"""A pytest plugin for third-party suites that disables their containers.

It imports nothing from this project, because the suite may run under another interpreter.
"""

import tracemalloc

import pytest


class _Running:
    """A stub for lovely-pytest-docker's services. The servers are already running."""

    def start(self, *names: str) -> None:
        """Do nothing."""

    def wait_for_service(self, *args: object, **kwargs: object) -> None:
        """Return immediately."""


@pytest.fixture(scope="session")
def docker_services() -> _Running:
    """Override lovely-pytest-docker's fixture of the same name."""
    return _Running()


tracemalloc.start = lambda nframe=1: None  # redis-py's suite enables tracemalloc, which triples its run time.
