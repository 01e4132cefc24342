"""Fixtures for the importer's tests."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes, ServerProcess

from .support import SOURCE_OPTIONS, Importer


@pytest.fixture(scope="module")
def shared_target(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(2, 0, settings={"cluster-databases": 8, "cluster-unsharded-databases": "4-7"}) as cluster:
        yield cluster


@pytest.fixture
def target(shared_target: LocalCluster) -> LocalCluster:
    """Return an empty cluster of two shards, in which databases 0 to 3 are sharded and 4 to 7 are not."""
    shared_target.reset()
    return shared_target


@pytest.fixture
def source(processes: Processes) -> ServerProcess:
    return processes.redis_8(**SOURCE_OPTIONS)


@pytest.fixture
def start_import(tmp_path: Path) -> Iterator[Callable[..., Importer]]:
    """Return a function that starts an importer from a source URL, a cluster and options."""
    started: list[Importer] = []

    def start(source: str, cluster: LocalCluster, *options: str) -> Importer:
        started.append(Importer(tmp_path / f"import-{len(started)}.log", source, cluster, options))
        return started[-1]

    yield start
    for importer in started:
        importer.kill()
        print(importer.output)
