"""Histories in which a majority could forget a change of the catalog, and changes on slow machines."""

from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
from pyredis_cluster.errors import NodeRefused, OperatorError

from tests.node.cluster.test_catalog import INDEX, kill, start
from tests.simulator.nodes.catalog import CatalogChanges, has_accepted_change, read_version
from tests.simulator.nodes.faults.membership import add
from tests.simulator.nodes.faults.state_files import CATALOG_FILE, put_file, read_file
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import NODES_FILE, Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

three_nodes = simulated(topology="cluster", shards=3, replicas=0, directives={"cluster-require-full-coverage": "no"})


def try_to_set(node: Node, name: str, value: int) -> None:
    with suppress(OperatorError):
        node.call("CATALOG", "SET", name, value, timeout_ms=10_000)


@simulated(topology="cluster", shards=1, replicas=2)
def test_first_version_of_the_catalog_has_one_content(world: World) -> None:
    CatalogChanges(world)
    first, second, _ = world.data_nodes  # The replicas have joined as empty nodes.
    first.interrupt_when(partial(has_accepted_change, first), first.process.freeze)
    second.interrupt_when(partial(read_version, second), second.process.freeze)
    for node, name in ((first, "slowlog-max-len"), (second, "acllog-max-len")):
        world.operator.spawn("catalog", partial(try_to_set, node, name, 1000))
        world.scheduler.sleep(0.1)
    first.process.thaw()
    world.scheduler.sleep(0.1)
    second.process.thaw()
    settle(world)


def revoke_user_without(world: World, *absent: Node) -> None:
    first = world.data_nodes[0]
    first.call("CATALOG", "SET", "users", "user app on >app ~* +@all")
    settle(world)
    kill(*absent)
    first.call("CATALOG", "SET", "users", "", timeout_ms=5000)


def check_that_node_waits(node: Node) -> None:
    with pytest.raises(NodeRefused, match=r"NOQUORUM.*Nothing was changed.*more nodes must answer"):
        node.call("CATALOG", "SET", "hz", 20, timeout_ms=60_000)
    assert not node.core.health.ok and b"more nodes must answer" in node.call("CATALOG", "STATUS")[1][0]


def check_that_user_stays_revoked(world: World) -> None:
    assert world.data_nodes[-1].call("CATALOG", "SET", "hz", 30) == 3
    assert all(node.call("ACL", "USERS") == [b"default"] for node in world.data_nodes)


@pytest.mark.parametrize("is_copied", [False, True], ids=["deleted", "outdated"])
@three_nodes
def test_lost_catalog_does_not_bring_a_revoked_user_back(world: World, is_copied: bool) -> None:
    first, second, absent = world.data_nodes
    revoke_user_without(world, absent)
    kill(first, second)
    put_file(second.machine.disk, CATALOG_FILE, read_file(absent.machine.disk, CATALOG_FILE) if is_copied else None)
    second.may_exit = True
    second.start()
    absent.start()
    world.scheduler.sleep(3)
    assert not second.is_running and not absent.core.health.ok
    put_file(second.machine.disk, CATALOG_FILE, read_file(first.machine.disk, CATALOG_FILE))
    start(world, first, second)
    check_that_user_stays_revoked(world)


@three_nodes
def test_node_that_is_allowed_to_start_without_its_catalog_counts_as_a_new_member(world: World) -> None:
    first, second, absent = world.data_nodes
    revoke_user_without(world, absent)
    kill(first, second)
    put_file(second.machine.disk, CATALOG_FILE, None)
    second.arguments += ["--cluster-allow-data-loss", "yes"]
    second.start()
    absent.start()
    world.scheduler.sleep(3)
    check_that_node_waits(absent)
    start(world, first)
    check_that_user_stays_revoked(world)


@simulated(topology="cluster", shards=1, replicas=4)
def test_change_survives_the_removal_of_all_but_one_of_its_voters(world: World) -> None:
    (last, *removed), absent = world.data_nodes[:3], world.data_nodes[3:]
    revoke_user_without(world, *absent)
    kill(last, *removed)
    for node in absent:
        node.start()
    world.scheduler.sleep(3)
    for node in removed:
        absent[0].call("CLUSTER", "FORGET", node.core.myself.id)
        world.retire(node)
    check_that_node_waits(absent[0])
    start(world, last)
    check_that_user_stays_revoked(world)


@three_nodes
def test_version_has_one_content_although_nodes_join_before_it_is_announced(world: World) -> None:
    CatalogChanges(world)
    proposer, voter, absent = world.data_nodes
    proposer.call("CATALOG", "CREATE")
    settle(world)
    kill(absent)
    proposer.interrupt_when(lambda: read_version(proposer) > 1, partial(kill, proposer))
    try_to_set(proposer, "slowlog-max-len", 1000)
    absent.start()
    for node in (world.create_data_node(), world.create_data_node()):
        node.start()
        add(world, node, [voter, absent])
    kill(voter)
    try_to_set(absent, "acllog-max-len", 1000)
    proposer.start()
    voter.start()
    settle(world)


@pytest.mark.long
@simulated(topology="cluster", shards=2, replicas=1, slow_s=1.0)
def test_catalog_changes_on_slow_machines(world: World) -> None:
    for version, node in enumerate(world.data_nodes, start=1):
        assert node.call("CATALOG", "SET", "slowlog-max-len", version, timeout_ms=60_000) == version
    assert world.data_nodes[0].call(*INDEX, timeout_ms=60_000) == b"OK"


@pytest.mark.parametrize("slow_s", [0.0, 0.15, 1.0])
@simulated(topology="cluster", shards=2, replicas=1)
def test_concurrent_changes_all_succeed(world: World, slow_s: float) -> None:
    def change(node: Node) -> None:
        count = 1 if slow_s else 10
        versions.extend([node.call("CATALOG", "SET", "hz", 20, timeout_ms=130_000) for _ in range(count)])

    versions: list[int] = []
    for thread in [world.operator.spawn("catalog", partial(change, node)) for node in world.data_nodes]:
        thread.join()
    assert sorted(versions) == [*range(1, 5 if slow_s else 41)]


@pytest.mark.parametrize("slow_s", [0.0, 0.4])
@simulated(topology="cluster", shards=3, replicas=0, directives={"cluster-require-full-coverage": "no"})
def test_restarted_primary_serves_while_the_catalog_keeps_changing(world: World, slow_s: float) -> None:
    def keep_changing(node: Node) -> None:
        while True:
            node.call("CATALOG", "SET", "hz", 20, timeout_ms=130_000)

    *others, restarted = world.data_nodes
    kill(restarted)
    for node in others:
        world.operator.spawn("catalog", partial(keep_changing, node))
    wait_for(world, lambda: read_version(others[0]) > 3)
    restarted.start()
    wait_for(world, lambda: restarted.is_ready and restarted.core.health.ok)


@three_nodes
def test_change_that_a_restored_volume_has_undone_is_a_problem_until_the_next_one(world: World) -> None:
    first, restored, absent = world.data_nodes
    first.call("CATALOG", "CREATE")
    volume = {path: read_file(restored.machine.disk, path) for path in (CATALOG_FILE, NODES_FILE)}
    kill(absent)
    first.call("CATALOG", "SET", "users", "", timeout_ms=5000)
    kill(first, restored)
    for path, content in volume.items():
        put_file(restored.machine.disk, path, content)
    restored.start()
    absent.start()
    world.scheduler.sleep(2)
    for hz in (20, 30):
        absent.call("CATALOG", "SET", "hz", hz, timeout_ms=5000)
    first.start()
    wait_for(world, lambda: first.is_ready and read_version(first) == 3)
    assert b"a majority has lost" in first.call("CATALOG", "STATUS")[1][0]
    first.call("CATALOG", "SET", "users", "")
    assert first.call("CATALOG", "STATUS")[1] == []


def protect_saved_key(world: World, *change: str) -> Node:
    """Return a replica whose snapshot is older than the cluster's password."""
    primary, replica, _ = world.data_nodes
    primary.call("SET", "key", 1)
    settle(world)
    replica.call("CONFIG", "SET", "save", "")
    replica.call("SAVE")
    primary.call("CATALOG", "SET", *change)
    world.access = replace(world.access, password="secret")
    return replica


ANY_SHARDS_DATA = "--cluster-allow-data-loss", "yes"


@three_nodes
def test_catalog_from_before_a_join_does_not_become_the_clusters(world: World) -> None:
    members, node = [*world.data_nodes], world.create_data_node()
    node.start()
    wait_for(world, lambda: node.is_ready)
    node.call("CATALOG", "CREATE")
    node.call("CATALOG", "SET", "slowlog-max-len", 1000)
    own = read_file(node.machine.disk, CATALOG_FILE)
    add(world, node, members)
    node.machine.cut_power()
    put_file(node.machine.disk, CATALOG_FILE, own)
    node.start()
    world.scheduler.sleep(3)
    assert {each.data.config.slowlog_max_len for each in world.data_nodes} == {128}


@pytest.mark.parametrize("kind", ["SOFT", "HARD"])
@three_nodes
def test_catalog_does_not_survive_a_crash_during_a_reset(world: World, kind: str) -> None:
    members, node = [*world.data_nodes], world.create_data_node()
    node.start()
    wait_for(world, lambda: node.is_ready)
    add(world, node, members)
    node.call("CATALOG", "SET", "slowlog-max-len", 1000)
    shared = read_file(node.machine.disk, CATALOG_FILE)
    node.call("CLUSTER", "RESET", kind)
    node.machine.cut_power()
    put_file(node.machine.disk, CATALOG_FILE, shared)
    node.start()
    wait_for(world, lambda: node.is_ready)
    assert node.data.config.slowlog_max_len == 128


@pytest.mark.parametrize("has_nodes_conf", [True, False], ids=["member", "wiped node"])
@three_nodes
def test_node_does_not_start_with_another_clusters_catalog(world: World, has_nodes_conf: bool) -> None:
    node, other = world.data_nodes[0], world.create_data_node()
    other.start()
    wait_for(world, lambda: other.is_ready)
    other.call("CATALOG", "CREATE")
    node.machine.cut_power()
    put_file(node.machine.disk, CATALOG_FILE, read_file(other.machine.disk, CATALOG_FILE))
    if not has_nodes_conf:
        put_file(node.machine.disk, NODES_FILE, None)
    node.may_exit = True
    node.start()
    wait_for(world, lambda: not node.is_running)
    assert any("is from another cluster, or this node has lost" in line for line in world.timeline.lines)


def lose_both_files(node: Node) -> None:
    node.machine.cut_power()
    for path in (CATALOG_FILE, NODES_FILE):
        put_file(node.machine.disk, path, None)


def can_restart(world: World, node: Node, *arguments: str) -> bool:
    node.machine.cut_power()
    node.arguments += arguments
    node.may_exit, node.is_supervised = True, False
    node.start()
    wait_for(world, lambda: node.is_ready or not node.is_running)
    return node.is_ready


@pytest.mark.parametrize("change", [("requirepass", "secret"), ("users", "user default on >secret ~* &* +@all")])
@pytest.mark.parametrize("loss", ["files", "reset", "standalone"])
@simulated(topology="cluster", shards=1, replicas=2, persistence="rdb")
def test_protected_keys_need_a_password_without_the_catalog(world: World, loss: str, change: tuple[str, str]) -> None:
    node = protect_saved_key(world, *change)
    if loss == "files":
        lose_both_files(node)
    elif loss == "reset":
        node.call("CLUSTER", "RESET")
    else:
        node.arguments += ["--cluster-enabled", "no"]
    assert not can_restart(world, node, *ANY_SHARDS_DATA)
    assert can_restart(world, node, "--requirepass", "secret") and node.call("DBSIZE") == 1
    assert not can_restart(world, node, "--requirepass", "")


@pytest.mark.parametrize("knows_password", [False, True])
@simulated(topology="cluster", shards=1, replicas=2, persistence="rdb")
def test_node_ignores_the_catalog_users_only_with_a_password(world: World, knows_password: bool) -> None:
    node = world.data_nodes[1]
    if knows_password:
        protect_saved_key(world, "requirepass", "secret")
        wait_for(world, lambda: node.data.users.default.needs_password)
    world.access = replace(world.access, password="secret")
    assert not can_restart(world, node, "--cluster-ignore-catalog-users", "yes")
    assert can_restart(world, node, "--requirepass", "secret")


@pytest.mark.parametrize("removed", ["password", "keys"])
@simulated(topology="cluster", shards=1, replicas=2, persistence="rdb")
def test_protection_ends_with_the_password_or_the_keys(world: World, removed: str) -> None:
    node = protect_saved_key(world, "requirepass", "secret")
    if removed == "password":
        node.call("CATALOG", "SET", "requirepass", "")
    else:
        put_file(node.machine.disk, "/data/dump.rdb", None)
    lose_both_files(node)
    assert can_restart(world, node, *ANY_SHARDS_DATA)
    assert read_file(node.machine.disk, "/data/dump.rdb.protected") is None


@simulated(topology="cluster", shards=1, replicas=2, persistence="rdb")
def test_stranger_cannot_take_over_protected_keys_while_they_load(world: World) -> None:
    lose_both_files(node := protect_saved_key(world, "requirepass", "secret"))
    world.access = replace(world.access, password=None)
    node.arguments += ["--key-load-delay", "5000000"]
    node.start()
    world.scheduler.sleep(2)
    for command in ("CATALOG CREATE", "CONFIG SET requirepass mine"):
        with pytest.raises(NodeRefused, match="LOADING"):
            node.call(*command.split())
