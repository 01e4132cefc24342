"""A cluster of one primary, one replica and a witness."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.support.processes import free_ports, wait_until

from .test_cli import ASYNC, run, status_of

pytestmark = pytest.mark.system


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LaunchedCluster]:
    directory = tmp_path / "cluster"
    result = run(
        "create", "--nodes", 2, "--witnesses", 1, "--port", free_ports(3), "--dir", directory, "--set", "save=", *ASYNC
    )
    assert result.exit_code == 0, result.output
    yield LaunchedCluster.load(directory)
    assert run("destroy", "--yes", "--dir", directory).exit_code == 0


@pytest.fixture
def links(cluster: LaunchedCluster) -> Iterator[list[AdminConnection]]:
    found = [AdminConnection(address, Access()) for address in cluster.addresses]
    yield found
    for link in found:
        link.close()


def refusal(link: AdminConnection, *command: object) -> str:
    with pytest.raises(NodeRefused) as caught:
        link.call(*command)
    return caught.value.message


def test_a_witness_votes_and_does_nothing_else(cluster: LaunchedCluster, links: list[AdminConnection]) -> None:
    primary, replica, witness = links
    witness_id = witness.call("CLUSTER", "MYID").decode()
    assert "is a witness" in refusal(replica, "CLUSTER", "REPLICATE", witness_id)
    assert "is a witness" in refusal(witness, "CLUSTER", "ADDSLOTS", 1)
    assert "is a witness" in refusal(witness, "CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID").decode())
    assert "is a witness" in refusal(primary, "CLUSTER", "SETSLOT", 1, "MIGRATING", witness_id)
    assert "is a witness" in refusal(primary, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 1, "NODE", witness_id)
    assert refusal(witness, "SET", "key", 1).startswith("MOVED")
    assert witness.call("PING") == b"PONG"
    with read_topology(cluster.addresses, Access()) as topology:
        assert witness_id not in topology.owned
    roles = [shard["primary"]["role"] for shard in status_of(cluster.directory)["shards"]]
    assert sorted(roles) == ["primary", "witness"]

    assert run("kill", cluster.nodes[0].port, "--dir", cluster.directory).exit_code == 0

    def takes_writes() -> bool:
        try:
            return bool(replica.call("SET", "key", 1) == b"OK")
        except NodeRefused, ClientError:
            return False

    wait_until(takes_writes, "the replica was elected by itself and the witness")
    assert run("restart", cluster.nodes[2].port, "--dir", cluster.directory).exit_code == 0
    witness.close()  # the old process's connection
    assert b"myself,master,witness" in witness.call("CLUSTER", "NODES")


def test_a_node_that_owns_slots_does_not_start_as_a_witness(cluster: LaunchedCluster) -> None:
    node = cluster.nodes[0]
    config = cluster.node_directory(node.port) / "redis.conf"
    config.write_text(config.read_text() + "cluster-witness yes\n")
    result = run("restart", node.port, "--dir", cluster.directory)
    assert result.exit_code == 1
    assert "this node owns slots" in result.output
