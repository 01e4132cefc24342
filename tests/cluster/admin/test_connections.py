"""Administrative connections to one node."""

import socket

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.errors import NodeUnreachable


@pytest.mark.parametrize(
    ("count", "given_ms", "limit_ms"), [(1, None, 20), (256, None, 20), (2048, None, 160), (2048, 30, 30)]
)
def test_default_timeout_grows_with_the_pipeline(count: int, given_ms: int | None, limit_ms: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        link = AdminConnection(Address(*silent.getsockname()), Access(timeout_ms=20))
        with pytest.raises(NodeUnreachable, match=f"no reply .* within {limit_ms} ms"):
            link.pipeline([("PING",)] * count, given_ms)
