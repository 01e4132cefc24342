"""The CLI against redis-server 7, which has no atomic migration, so slots move key by key."""

from collections.abc import Iterator

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import reshard_plan
from pyredis_cluster.admin.topology import Topology, read_topology
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.diagnostics.check import check_cluster
from pyredis_cluster.errors import MigrationFailed
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare
from pyredis_cluster.resharding.fix import fix_slots
from pyredis_cluster.resharding.reshard import Resharder, plan_goals

from tests.support.dashboard import serve_dashboard
from tests.support.processes import free_port, wait_until

KEY_COUNT = 20_000

pytestmark = pytest.mark.requires("redis-server")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LaunchedCluster]:
    """Yield three primaries with some keys."""
    directory = tmp_path_factory.mktemp("redis") / "cluster"
    ports = [free_port() for _ in range(3)]
    cluster = prepare(
        directory, ports, "127.0.0.1", [("save", '""')], NodeCommand(("redis-server",), takes_secret=False)
    )
    try:
        cluster.start(cluster.nodes, Access())
        create_cluster(cluster.addresses, 0, Access(), lambda _: None)
        with topology_of(cluster) as topology:
            by_owner: dict[str, list[tuple[str, bytes, int]]] = {}
            for number in range(KEY_COUNT):
                key = b"key:%d" % number
                by_owner.setdefault(topology.owners[key_slot(key)], []).append(("SET", key, number))
            for owner, commands in by_owner.items():
                topology.members[owner].connection.pipeline(commands)
        yield cluster
    finally:
        cluster.destroy()


def topology_of(cluster: LaunchedCluster) -> Topology:
    return read_topology(cluster.addresses, Access())


def key_total(cluster: LaunchedCluster) -> int:
    with topology_of(cluster) as topology:
        return sum(primary.connection.call("DBSIZE") for primary in topology.primaries)


def is_whole(cluster: LaunchedCluster) -> bool:
    with topology_of(cluster) as topology:
        return check_cluster(topology).ok


def test_slots_move_key_by_key_and_no_key_is_lost(cluster: LaunchedCluster) -> None:
    with topology_of(cluster) as topology:
        first, second, _ = topology.primaries
        moves = reshard_plan(topology.owned, [first.node_id], second.node_id, 400)
        goals = plan_goals(moves, topology)
    progress = Resharder(cluster.addresses, Access(), goals, lambda _: None).run()
    assert progress.slots_moved == 400
    assert progress.keys_moved > 0
    assert key_total(cluster) == KEY_COUNT
    wait_until(lambda: is_whole(cluster), "the cluster is whole after the reshard")


def test_fix_finishes_an_interrupted_migration(cluster: LaunchedCluster) -> None:
    with topology_of(cluster) as topology:
        giver, taker = topology.primaries[1:3]
        slot = next(
            slot
            for slot in topology.owned[giver.node_id]
            if giver.connection.call("CLUSTER", "COUNTKEYSINSLOT", slot) >= 2
        )
        taker.connection.call("CLUSTER", "SETSLOT", slot, "IMPORTING", giver.node_id)
        giver.connection.call("CLUSTER", "SETSLOT", slot, "MIGRATING", taker.node_id)
        key = giver.connection.call("CLUSTER", "GETKEYSINSLOT", slot, 1)[0]
        # Each server dumps a large set in its own order.
        giver.connection.pipeline([("MULTI",), ("DEL", key), ("SADD", key, *range(600)), ("EXEC",)])
        # COPY leaves the key on both nodes, like a source that dies before deleting it.
        giver.connection.call("MIGRATE", taker.address.host, taker.address.port, key, 0, 1000, "COPY")
    with topology_of(cluster) as topology:
        repairs = check_cluster(topology).repairs
        assert [(repair.slot, repair.owner) for repair in repairs] == [(slot, taker.node_id)]
        outcome = fix_slots(topology, repairs, lambda _: None)
    assert outcome.keys_moved >= 2
    assert key_total(cluster) == KEY_COUNT
    wait_until(lambda: is_whole(cluster), "the cluster is whole after the fix")


def test_conflicting_values_are_left_to_the_operator(cluster: LaunchedCluster) -> None:
    with topology_of(cluster) as topology:
        giver, taker = topology.primaries[0], topology.primaries[2]
        slot = next(
            slot
            for slot in topology.owned[giver.node_id]
            if giver.connection.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 1
        )
        taker.connection.call("CLUSTER", "SETSLOT", slot, "IMPORTING", giver.node_id)
        giver.connection.call("CLUSTER", "SETSLOT", slot, "MIGRATING", taker.node_id)
        key = giver.connection.call("CLUSTER", "GETKEYSINSLOT", slot, 1)[0]
        taker.connection.pipeline([("ASKING",), ("SET", key, "another value")])
    with topology_of(cluster) as topology:
        repairs = check_cluster(topology).repairs
        with pytest.raises(MigrationFailed, match=f"1 keys of slot {slot} have different values"):
            fix_slots(topology, repairs, lambda _: None)
        assert fix_slots(topology, repairs, lambda _: None, discard_hidden=True).keys_moved == 1
        assert taker.node_id == repairs[0].owner
        assert topology.members[taker.node_id].connection.call("GET", key) != b"another value"
    wait_until(lambda: is_whole(cluster), "the cluster is whole after the fix")


@pytest.mark.long
def test_dashboard_shows_a_redis_cluster(cluster: LaunchedCluster) -> None:
    with serve_dashboard("--cluster", cluster.addresses[0]) as api:
        wait_until(lambda: len(api.call("history", after_s=0)["samples"]) > 1, "the nodes have been polled")
        assert api.call("cluster")["status"]["state"] == "ok"
        assert api.call("events")["events"] == []
        assert api.call("big-keys")["rows"]
        assert len(api.call("slots")["missing"]) == 3
