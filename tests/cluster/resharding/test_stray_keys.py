"""Operator commands must not lose the keys that an interrupted SETSLOT migration left on its target."""

from collections.abc import Collection, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from pyredis_cluster import ClusterClient
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.topology import Member, read_member, read_topology
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.errors import MigrationFailed
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.resharding import reshard
from pyredis_cluster.resharding.reshard import Goal, Resharder
from pyredis_cluster.resharding.slot_keys import count_keys

from tests.support.processes import wait_until

pytestmark = pytest.mark.system

KEYS = [f"{{t}}{number}" for number in range(10)]
SLOT = key_slot(b"t")


def run(node: Member, *args: object) -> Result:
    return CliRunner().invoke(cli, [*map(str, args), "--cluster", str(node.address)])


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[tuple[Member, Member]]:
    """Yield the source and the slotless target of a migration that has moved half of the slot's keys."""
    created = CliRunner().invoke(
        cli, ["create", "--nodes=1", "--port=0", "--durability=async", "--dir", str(tmp_path / "cluster")]
    )
    assert created.exit_code == 0, created.output
    try:
        added = CliRunner().invoke(cli, ["add-node", "--dir", str(tmp_path / "cluster")])
        assert added.exit_code == 0, added.output
        with read_topology(LaunchedCluster.load(tmp_path / "cluster").addresses, Access()) as topology:
            source, target = topology.primaries
            source.connection.pipeline(("SET", key, key) for key in KEYS)
            for node in (source, target):
                node.connection.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
            target.connection.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.node_id)
            source.connection.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.node_id)
            source.connection.call("MIGRATE", "127.0.0.1", target.address.port, "", 0, 5000, "KEYS", *KEYS[:5])
            yield source, target
    finally:
        LaunchedCluster.load(tmp_path / "cluster").destroy()


def close_slot(*nodes: Member) -> None:
    for node in nodes:
        node.connection.call("CLUSTER", "SETSLOT", SLOT, "STABLE")


def assert_fix_recovers_all_keys(node: Member) -> None:
    fixed = run(node, "fix", "--yes")
    assert fixed.exit_code == 0, fixed.output
    with ClusterClient(node.address.host, node.address.port, decode_responses=True) as client:
        assert client.execute_command("MGET", *KEYS) == KEYS


@pytest.mark.parametrize("aborted", [False, True])
def test_del_node_rejects_a_migration_target_before_changing_anything(
    nodes: tuple[Member, Member], aborted: bool
) -> None:
    source, target = nodes
    if aborted:
        close_slot(source, target)
    result = run(source, "del-node", target.address)
    assert result.exit_code == 1
    assert "Run `fix`" in result.output
    assert target.node_id in read_member(source.connection).views
    assert_fix_recovers_all_keys(source)


def test_backup_and_reshard_reject_stray_keys(nodes: tuple[Member, Member], tmp_path: Path) -> None:
    source, target = nodes
    close_slot(source, target)
    result = run(source, "backup", tmp_path / "backup")
    assert result.exit_code == 1
    assert "Run `fix`" in result.output
    assert not (tmp_path / "backup").exists()
    with pytest.raises(MigrationFailed, match="Run `fix`"):
        Resharder([source.address], Access(), [Goal(frozenset({target.node_id}), (SLOT,))], lambda _: None).run()
    assert count_keys(target.connection, [SLOT]) == [5]
    assert_fix_recovers_all_keys(source)
    assert run(source, "backup", tmp_path / "backup").exit_code == 0


@pytest.mark.long
def test_reshard_ends_when_another_tool_has_drained_its_source(
    nodes: tuple[Member, Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The drained source follows the target, and so has keys of slots that it does not own."""
    source, target = nodes
    assert_fix_recovers_all_keys(source)
    source.connection.pipeline([("SET", "b", "in an early batch"), ("SET", "x", "in the last batch")])
    goals, describe = [Goal(frozenset({target.node_id}), tuple(source.myself.slots))], reshard.describe_stray_keys

    def drain_first(primary: Member, slots: Collection[int]) -> str | None:
        if primary.node_id != source.node_id:
            return describe(primary, slots)
        monkeypatch.undo()
        Resharder([source.address], Access(), goals, lambda _: None).run()
        wait_until(lambda: read_member(source.connection).link_up, "the source follows the target")
        return describe(primary, slots)

    monkeypatch.setattr(reshard, "describe_stray_keys", drain_first)
    Resharder([source.address], Access(), goals, lambda _: None).run()


def test_fix_recovers_keys_when_only_the_source_has_the_slot_open(nodes: tuple[Member, Member]) -> None:
    source, target = nodes
    close_slot(target)
    assert_fix_recovers_all_keys(source)


@pytest.mark.parametrize("is_stray", [False, True], ids=["migrating", "stray"])
def test_fix_never_changes_a_value_that_clients_get(nodes: tuple[Member, Member], is_stray: bool) -> None:
    source, target = nodes
    close_slot(source)
    source.connection.pipeline(("SET", key, "later") for key in KEYS[:2])
    if not is_stray:
        source.connection.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.node_id)
    assert "--discard-hidden-copies" in run(source, "fix", "--yes").output
    with ClusterClient(source.address.host, source.address.port, decode_responses=True) as client:
        client.delete(KEYS[1])  # That is how the message says to choose the hidden copy.
        assert run(source, "fix", "--yes", "--discard-hidden-copies").exit_code == 0
        assert client.execute_command("MGET", *KEYS) == ["later", *KEYS[1:]]


def test_fix_drops_a_stray_key_that_equals_the_owners_copy(nodes: tuple[Member, Member]) -> None:
    source, target = nodes
    close_slot(source, target)
    source.connection.call("SET", KEYS[0], KEYS[0])
    assert_fix_recovers_all_keys(source)
    assert count_keys(target.connection, [SLOT]) == [0]
