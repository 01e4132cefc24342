"""A six-node cluster with default settings for the chaos tests."""

from collections.abc import Iterator

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.chaos.arena import Arena
from pyredis_cluster.local.launcher import NodeCommand, prepare

from tests.support.clusters import AS_IN_REDIS
from tests.support.processes import free_port

NODES = 6


@pytest.fixture(scope="module")
def arena(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[Arena]:
    """Yield three primaries with one replica each."""
    directory = tmp_path_factory.mktemp("chaos") / "cluster"
    ports = [free_port() for _ in range(NODES)]
    cluster = prepare(directory, ports, "127.0.0.1", AS_IN_REDIS, NodeCommand())
    access = Access()
    try:
        cluster.start(cluster.nodes, access)
        create_cluster(cluster.addresses, 1, access, lambda _: None)
        yield Arena(cluster, access)
    finally:
        cluster.destroy()


@pytest.fixture
def revived(arena: Arena) -> Iterator[None]:
    """Restart or resume any node that a test has killed or frozen."""
    yield
    arena.revive()
    arena.wait_until_healed()
