"""Preparing a node that joins a cluster."""

from __future__ import annotations

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.membership import copy_functions
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.testing import LocalNode


@pytest.mark.system
def test_copying_functions_fails_if_the_source_does_not_show_them() -> None:
    with LocalNode() as node, AdminConnection(Address(node.host, node.port), Access()) as connection:
        node.call("ACL", "SETUSER", "default", "-function|dump")
        with pytest.raises(NodeRefused, match="NOPERM"):
            copy_functions(connection, connection)
