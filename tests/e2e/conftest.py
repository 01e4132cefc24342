"""Six-node clusters of real processes for testing Redis Cluster clients and tools."""

from collections.abc import Callable, Iterator, Sequence

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.apply.create import create_cluster

from tests.support.clusters import RunningNodes, start_nodes_in

StartNodes = Callable[[Sequence[tuple[str, str]]], RunningNodes]


@pytest.fixture(scope="module")
def start_nodes(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[StartNodes]:
    """Provide a function that starts six unjoined nodes with the given (directive, value) settings."""
    started: list[RunningNodes] = []

    def start(settings: Sequence[tuple[str, str]]) -> RunningNodes:
        started.append(start_nodes_in(tmp_path_factory.mktemp("nodes") / "cluster", settings))
        return started[-1]

    yield start
    for nodes in started:
        nodes.local.destroy()


@pytest.fixture(scope="module")
def cluster(start_nodes: StartNodes) -> RunningNodes:
    """Create a cluster of three primaries with one replica each."""
    nodes = start_nodes([])
    create_cluster(nodes.local.addresses, 1, Access(), lambda _: None)
    return nodes
