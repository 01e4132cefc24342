"""`create HOST:PORT ...` is idempotent, as compose files and Kubernetes jobs require."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result

from tests.support.clusters import RunningNodes, start_nodes_in
from tests.support.processes import Processes

from .test_cli import run

pytestmark = pytest.mark.system

NODES = 4


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNodes]:
    nodes = start_nodes_in(tmp_path_factory.mktemp("create") / "nodes", [("save", '""')], NODES)
    yield nodes
    nodes.local.destroy()


@pytest.fixture
def nodes(running: RunningNodes) -> RunningNodes:
    """Yield four empty, unconnected nodes."""
    for port in running.ports:
        running.pipeline(port, [("FLUSHALL",), ("CLUSTER", "RESET", "HARD")])
    return running


def create(nodes: RunningNodes, *ports: int) -> Result:
    return run("create", *(f"127.0.0.1:{port}" for port in ports or nodes.ports), "--replicas", 1)


def layout(nodes: RunningNodes) -> list[int]:
    return [nodes.slot_count(port) for port in nodes.ports]


def test_second_run_changes_nothing(nodes: RunningNodes) -> None:
    assert create(nodes).exit_code == 0
    assert layout(nodes) == [8192, 8192, 0, 0]
    nodes.call(nodes.replica_of(nodes.ports[0]), "CLUSTER", "FAILOVER", "TAKEOVER")
    nodes.wait_until_agreed()
    before = nodes.owners(nodes.port)
    again = create(nodes)
    assert (again.exit_code, "the cluster of 4 nodes is already complete" in again.output) == (0, True)
    assert nodes.owners(nodes.port) == before


def test_partly_created_cluster_is_completed(nodes: RunningNodes) -> None:
    first, _, third, _ = nodes.ports
    nodes.call(first, "CLUSTER", "ADDSLOTSRANGE", 0, 8191)
    nodes.call(first, "CLUSTER", "MEET", "127.0.0.1", third)
    result = create(nodes)
    assert result.exit_code == 0, result.output
    assert layout(nodes) == [8192, 8192, 0, 0]
    nodes.wait_until_agreed()


def test_nodes_of_another_cluster_are_refused_and_left_alone(nodes: RunningNodes) -> None:
    first, second, third, fourth = nodes.ports
    assert create(nodes, first, second).exit_code == 0
    refused = create(nodes, second, third, fourth)
    assert refused.exit_code == 1
    assert f"127.0.0.1:{second} belongs to a cluster that lacks some" in refused.output
    assert len(nodes.nodes(third)) == 1


def test_a_node_with_keys_is_refused(nodes: RunningNodes) -> None:
    last = nodes.ports[-1]
    nodes.call(last, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    nodes.call(last, "SET", "precious", 1)
    refused = create(nodes)
    assert refused.exit_code == 1
    assert f"127.0.0.1:{last} belongs to a cluster that lacks some" in refused.output
    assert nodes.call(last, "GET", "precious") == b"1"


def test_two_node_cluster_gets_a_failover_warning(nodes: RunningNodes) -> None:
    assert "2 nodes cannot fail over" in create(nodes, *nodes.ports[:2]).output


@pytest.mark.parametrize("directive", [("rename-command", 'CONFIG ""'), ("user", "default on nopass ~* +@all -config")])
def test_nodes_may_hide_or_forbid_config(tmp_path: Path, directive: tuple[str, str]) -> None:
    nodes = start_nodes_in(tmp_path / "nodes", [directive], 2)
    try:
        result = create(nodes)
        assert result.exit_code == 0, result.output
    finally:
        nodes.local.destroy()


def test_prepared_catalog_is_not_dropped(nodes: RunningNodes) -> None:
    nodes.call(nodes.ports[-1], "CATALOG", "CREATE")
    nodes.call(nodes.ports[-1], "CATALOG", "SET", "hz", 11)
    assert "would lose its catalog" in create(nodes).output
    assert create(nodes, *reversed(nodes.ports)).exit_code == 0
    assert nodes.call(nodes.ports[0], "CONFIG", "GET", "hz") == [b"hz", b"11"]


def test_missing_masterauth_is_named(processes: Processes) -> None:
    nodes = [processes.node(cluster_enabled="yes") for _ in range(2)]
    for node in nodes:
        node.call("CONFIG", "SET", "requirepass", "secret")
    ports = [node.port for node in nodes]
    assert "needs `masterauth`" in run("create", *ports, "--replicas", 1, "--password", "secret").output
