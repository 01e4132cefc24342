"""Fixtures for tests of the command line."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from pyredis_cluster.local.directory import DESCRIPTION_NAME
from pyredis_cluster.local.launcher import LaunchedCluster


@pytest.fixture
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run in an empty directory with an empty registry, and destroy the clusters that the test leaves there."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    yield
    for description in [*tmp_path.rglob(DESCRIPTION_NAME)]:
        LaunchedCluster.load(description.parent).destroy()
