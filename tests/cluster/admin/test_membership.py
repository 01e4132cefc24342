"""Preparing a node that joins a cluster."""

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.libraries import copy_functions
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.testing import LocalNode

from tests.cluster.cli.test_cli import run, succeed
from tests.support.processes import Processes, wait_for_cluster_ok

LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return {1} end)"


@pytest.mark.system
def test_copying_functions_fails_if_the_source_does_not_show_them() -> None:
    with LocalNode() as node, AdminConnection(Address(node.host, node.port), Access()) as connection:
        node.call("ACL", "SETUSER", "default", "-function|dump")
        with pytest.raises(NodeRefused, match="NOPERM"):
            copy_functions(connection, connection)


@pytest.mark.system
def test_first_slots_bring_the_current_libraries(processes: Processes) -> None:
    member, new = (processes.node(cluster_enabled="yes") for _ in range(2))
    member.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for_cluster_ok(member)
    where = "--cluster", member.port
    member.call("FUNCTION", "LOAD", LIBRARY.format("changed", 1))
    member.call("FUNCTION", "LOAD", LIBRARY.format("deleted", 1))
    succeed("add-node", f"127.0.0.1:{new.port}", *where)
    member.call("FUNCTION", "LOAD", "REPLACE", LIBRARY.format("changed", 2))
    assert run("functions", "list", *where).exit_code == 1
    member.call("FUNCTION", "DELETE", "deleted")

    succeed("rebalance", "--use-empty-primaries", "--yes", *where)
    assert new.call("FUNCTION", "LIST", "WITHCODE") == member.call("FUNCTION", "LIST", "WITHCODE")
    succeed("functions", "list", *where)
