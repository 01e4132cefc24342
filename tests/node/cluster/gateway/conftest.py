"""Fixtures for the gateway's tests."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from pyredis_cluster.testing import LocalCluster

from .support import Deployment


@pytest.fixture
def gateway(starts_processes: None) -> Iterator[Deployment]:
    """A new cluster of two shards with one replica each."""
    with LocalCluster(shards=2) as cluster, ExitStack() as stack:
        yield Deployment(cluster, stack)
