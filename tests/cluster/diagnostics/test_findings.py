"""`check` and the nodes' own metrics report the same findings."""

import re
import urllib.request
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.diagnostics.check import check_cluster
from pyredis_cluster.node.findings.kinds import Kind
from pyredis_cluster.node.server.metrics.collector import text
from pyredis_cluster.testing import LocalCluster

from tests.cluster.importer.support import command
from tests.simulator.nodes.script import run_inside, settle
from tests.simulator.nodes.world import Node, World
from tests.support.processes import Certificates, Processes, free_port
from tests.support.simulated import simulated

in_cluster = simulated(topology="cluster", shards=2, replicas=1, persistence="always")


def check(world: World) -> dict[Kind, str]:
    with read_topology([node.address for node in world.data_nodes], world.access) as topology:
        return dict(check_cluster(topology, with_repairs=False).found)


def scrape(world: World, node: Node) -> str:
    return run_inside(world, node, lambda: b"".join(text(node.data)).decode())


def find_shared_kinds(world: World, nodes: Sequence[Node]) -> set[str]:
    """Let gossip spread, and return the kinds that the nodes export, which must be those of `check`."""
    world.scheduler.sleep(3)
    pages = "".join(scrape(world, node) for node in nodes)
    exported = {*re.findall(r'redis_findings\{kind="(\w+)".* [1-9]', pages)}
    assert exported == {str(kind) for kind in check(world) if kind.scope != "tools"}
    return exported


@in_cluster
def test_each_failure_lowers_the_margin_of_the_majority(world: World) -> None:
    running = [*world.data_nodes]
    assert [*check(world).values()] == ["4 of 4 voters respond, so the majority survives 1 more failure"]
    for margin, expected in (
        (1, ""),
        (0, "dead_voter no_replica majority_at_risk"),
        (-1, "dead_voter no_replica majority_lost"),
        (-2, "dead_voter no_replica majority_lost cluster_down no_leader"),
    ):
        assert find_shared_kinds(world, running) == {*expected.split()}
        assert f"\nredis_cluster_survivable_failures {margin}.0" in scrape(world, running[0])
        running.pop().machine.cut_power()


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("CONFIG SET availability-zone a", "primaries_in_one_zone majority_in_one_zone"),
        ("CONFIG SET min-replicas-to-write 2", "too_few_replicas"),
        ("CONFIG SET cluster-durability sync appendonly no", "sync_without_aof"),
        ("CATALOG RECORDBACKUP 1000000", "backup_overdue"),
    ],
)
@in_cluster
def test_command_on_the_primaries_causes_findings(world: World, line: str, expected: str) -> None:
    for node in world.list_primaries():
        node.call(*line.split())
    assert find_shared_kinds(world, world.data_nodes) == {*expected.split()}


@in_cluster
def test_clock_skew_is_reported_unless_a_slow_reply_explains_it(world: World) -> None:
    odd = world.data_nodes[1]
    odd.machine.clock_error_ns += 5 * 10**9
    assert f"the clock of {odd.address} is 5.0 s ahead" in check(world)[Kind.CLOCK_SKEW]
    with read_topology([odd.address], world.access) as topology:
        member = topology.find(str(odd.address))
        asked_s, answered_s = member.read_between_s
        topology.members[member.node_id] = replace(member, read_between_s=(asked_s, answered_s + 5))
        assert Kind.CLOCK_SKEW not in dict(check_cluster(topology, with_repairs=False).found)


@in_cluster
def test_age_of_the_last_backup_survives_a_failover_and_a_power_cut(world: World) -> None:
    first, *others = world.data_nodes
    first.call("CATALOG", "RECORDBACKUP", 3 * 3600)
    first.machine.cut_power()
    world.scheduler.sleep(3)
    for node in others:
        node.machine.cut_power()
    for node in world.data_nodes:
        node.start()
    settle(world)
    assert check(world)[Kind.BACKUP_AGE] == "the last backup is 3 h old"
    assert all("\nredis_cluster_last_backup_age_seconds 108" in scrape(world, node) for node in world.data_nodes)


def test_fix_is_not_suggested_for_a_node_that_belongs_to_no_cluster(processes: Processes) -> None:
    result = CliRunner().invoke(cli, ["check", f"127.0.0.1:{processes.node(cluster_enabled='yes').port}"])
    assert result.exit_code == 1 and "[not_joined]" in result.output and "[broken_slots]" not in result.output


@pytest.mark.system
def test_backup_is_recorded_but_succeeds_without_that(tmp_path: Path) -> None:
    with LocalCluster(1, 0, users={"limited": ">secret ~* +@all -catalog|recordbackup"}) as cluster:
        result = CliRunner().invoke(cli, ["backup", str(tmp_path / "a"), "--cluster", cluster.url_for("limited")])
        assert result.exit_code == 0 and "was not recorded" in result.output
        assert "last backup" not in command("check", cluster)
        assert "was not recorded" not in command("backup", cluster, str(tmp_path / "b"))
        assert "note the last backup is" in command("check", cluster)


def test_expiring_certificate_is_reported_and_exported(processes: Processes, tmp_path: Path) -> None:
    certificates, port = Certificates(tmp_path), free_port()
    certificates.server = certificates.authority.issue("short", ["127.0.0.1"], valid=timedelta(days=5))
    node = processes.node(**certificates.directives(cluster_enabled="yes", metrics_port=str(port)))
    assert "[certificate_expiring]" in CliRunner().invoke(cli, ["check", f"127.0.0.1:{node.port}"]).output
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as page:
        assert b'{kind="certificate_expiring",severity="warning"} 1' in page.read()
