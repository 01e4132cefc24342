"""A six-node cluster for the slot migration tests."""

from collections.abc import Iterator

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.apply.create import create_cluster

from tests.support.clusters import RunningNodes, start_nodes_in

from .lab import Lab


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[RunningNodes]:
    """Three primaries with a replica each."""
    directory = tmp_path_factory.mktemp("migration") / "cluster"
    made = start_nodes_in(directory, [("enable-debug-command", "local"), ("save", '""')])
    try:
        create_cluster(made.local.addresses, 1, Access(), lambda _: None)
        yield made
    finally:
        made.local.destroy()


@pytest.fixture
def lab(nodes: RunningNodes) -> Iterator[Lab]:
    """Provide a healthy cluster with keys in the slots to migrate, and heal it after the test."""
    made = Lab(nodes)
    yield made
    made.close()
