"""Fixtures for the recipes' tests."""

from collections.abc import Iterator

import pytest
import redis
from pyredis_cluster.testing import LocalNode

from .support import PATIENT_S


@pytest.fixture
def client(redis_node: LocalNode) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(redis_node.url, socket_timeout=PATIENT_S) as connected:
        yield connected
