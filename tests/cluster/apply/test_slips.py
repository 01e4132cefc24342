"""Wrong addresses, stale files and wrong units, on whole nodes in virtual time."""

from dataclasses import replace

import pytest
from pyredis_cluster.admin.losses import LossRefused, Risk
from pyredis_cluster.apply.observe import Observation
from pyredis_cluster.apply.runner import MATCHES
from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.apply.store import plan_store
from pyredis_cluster.errors import ClusterUnready, NodeRefused, OperatorError, PlanError

from tests.simulation.test_slips import start_empty_node
from tests.simulator.nodes.faults.planner import CLUSTER_NAME, start_runner, watching
from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

from .test_runner import count_steps, file_of

pytestmark = pytest.mark.exhaustive

in_cluster = simulated(topology="cluster", shards=1, replicas=2)
in_saving_cluster = simulated(topology="cluster", shards=1, replicas=1, persistence="always")


@pytest.mark.parametrize("is_formed", [False, True])
@pytest.mark.parametrize("production_name", ["", "production", CLUSTER_NAME])
@in_cluster
def test_file_that_lists_a_node_of_another_cluster_changes_nothing(
    world: World, production_name: str, is_formed: bool
) -> None:
    production, staging = world.data_nodes, [start_empty_node(world) for _ in range(2)]
    if production_name:
        start_runner(world, replace(file_of(production), name=production_name)).converge()
    if is_formed:
        start_runner(world, file_of(staging), may_create=True).converge()
    before = count_steps(world)
    for nodes in ([production[0], *staging], [*staging, production[1]]):
        for may_create in (False, True):
            with pytest.raises(OperatorError, match=r"belongs to|keeps only 1 of the 3"):
                start_runner(world, file_of(nodes, users="user staging on"), may_create=may_create).converge(0.2)
    assert count_steps(world) == before


@in_cluster
def test_only_create_forms_a_cluster_and_it_can_be_repeated(world: World) -> None:
    nodes = [start_empty_node(world) for _ in range(2)]
    with pytest.raises(PlanError, match="list its current nodes too"):
        start_runner(world, file_of(nodes)).converge()
    with watching(world, nodes):
        world.scheduler.sleep(5)
    assert not any(node.core.myself.owned or node.call("CATALOG", "GET") for node in nodes)
    start_runner(world, file_of(nodes), may_create=True).converge()
    assert not start_runner(world, file_of(nodes), may_create=True).preview(0).steps
    with pytest.raises(PlanError, match="omit --create"):
        start_runner(world, file_of(nodes, users="user revoked on"), may_create=True).converge()


@in_cluster
def test_watcher_leaves_users_and_settings_alone(world: World) -> None:
    start_runner(world, file_of(world.nodes, users="user revoked on", hz="20")).converge()
    world.nodes[0].call("CATALOG", "SET", "users", "", "hz", 30)
    with watching(world, world.nodes) as statuses:
        wait_for(world, lambda: statuses == [MATCHES])
    assert (world.nodes[0].call("ACL", "USERS"), world.nodes[0].data.config.hz) == ([b"default"], 30)


@in_cluster
def test_plan_shows_old_and_new_values_but_no_secret(world: World) -> None:
    users = "user a on >one\nuser b on\nuser c on >one"
    start_runner(world, file_of(world.nodes, users=users, maxmemory="1gb", hz="20")).converge()
    spec = replace(file_of(world.nodes, users="user a on >two\nuser c on", maxmemory="2gb"), replicas=2)
    assert sorted(start_runner(world, spec).preview(0).steps[0].describe()) == [
        "hz: 20 -> (unset)",
        "maxmemory: 1073741824 -> 2147483648 bytes",
        "replicas: 1 -> 2",
        "store the desired state",
        "user a: new password",
        "user b: on sanitize-payload resetchannels -@all -> (unset)",
        "user c: no password",
    ]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"maxmemory": "0"}, {"maxmemory": "2"}),
        ({"maxmemory": "1gb"}, {}),
        ({"maxmemory-policy": "noeviction"}, {"maxmemory-policy": "allkeys-lfu"}),
        ({"maxmemory-policy": "volatile-lru"}, {}),
    ],
)
@simulated(topology="cluster", directives={"maxmemory": 2, "maxmemory-policy": "allkeys-lru"})
def test_settings_evict_keys_only_with_the_flag(world: World, old: dict[str, str], new: dict[str, str]) -> None:
    start_runner(world, file_of(world.nodes, maxmemory="0")).converge()
    world.nodes[0].call("SET", "k", "v")
    start_runner(world, file_of(world.nodes, **old), allowed={Risk.EVICTION}).converge()
    with pytest.raises(LossRefused, match="evict up to 1 key"):
        start_runner(world, file_of(world.nodes, **new)).converge()
    assert world.nodes[0].call("GET", "k")
    start_runner(world, file_of(world.nodes, **new), allowed={Risk.EVICTION}).converge()
    assert not world.nodes[0].call("GET", "k")


@pytest.mark.parametrize("remedy", ["flag", "setting"])
@simulated(topology="cluster", shards=1, replicas=0, persistence="always")
def test_node_that_saves_nothing_does_not_join_a_cluster_that_does(world: World, remedy: str) -> None:
    [old] = world.data_nodes
    start_runner(world, replace(file_of([old]), replicas=0)).converge()
    old.call("SET", "k", "v")
    new = start_empty_node(world)
    new.call("CONFIG", "SET", "appendonly", "no", "save", "")
    with pytest.raises(LossRefused, match="does not save its keys"):
        start_runner(world, file_of([old, new])).converge()
    if remedy == "flag":
        start_runner(world, file_of([old, new]), allowed={Risk.DATA}).converge()
    else:
        start_runner(world, file_of([old, new], appendonly="yes")).converge()
    assert len(new.core.nodes) == 2


@pytest.mark.parametrize("has_aof", [False, True])
@simulated(topology="cluster", shards=1, replicas=0, persistence="always")
def test_node_that_forbids_config_joins_only_with_an_aof(world: World, has_aof: bool) -> None:
    [old] = world.data_nodes
    start_runner(world, replace(file_of([old]), replicas=0)).converge()
    old.call("SET", "k", "v")
    new = start_empty_node(world)
    new.call("CONFIG", "SET", "appendonly", "yes" if has_aof else "no", "save", "")
    new.call("ACL", "SETUSER", "default", "-config")
    losses = start_runner(world, file_of([old, new])).preview(0).losses
    assert ["rejects CONFIG GET" in loss.description for loss in losses] == ([] if has_aof else [True])


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["flag", "setting"])
@simulated(topology="cluster", shards=1, replicas=0)
def test_node_that_is_too_small_does_not_become_a_replica(world: World, remedy: str) -> None:
    [old] = world.data_nodes
    start_runner(world, replace(file_of([old]), replicas=0)).converge()
    old.call("SET", "k", "v")
    new = start_empty_node(world)
    new.call("CONFIG", "SET", "maxmemory", 2)
    with pytest.raises(LossRefused, match="has a maxmemory of 2 bytes, but its shard needs"):
        start_runner(world, file_of([old, new])).converge()
    assert new.call("ROLE")[0] == b"master"
    if remedy == "flag":
        with pytest.raises(ClusterUnready, match="too low a maxmemory"):  # It joins, but does not count as healthy.
            start_runner(world, file_of([old, new]), allowed={Risk.EVICTION}).converge()
    else:
        start_runner(world, file_of([old, new], maxmemory="1gb")).converge()
    assert len(new.core.nodes) == 2


@pytest.mark.parametrize("layout", [{"shards": 2, "replicas": 0}, {"replicas": 1}], ids=["shard", "replica"])
@simulated(topology="cluster", shards=1, replicas=0, persistence="always")
def test_spare_that_has_stopped_saving_gets_no_keys(world: World, layout: dict[str, int]) -> None:
    spec, spare = add_spare(world)
    spare.call("CONFIG", "SET", "appendonly", "no", "save", "")
    with pytest.raises(LossRefused, match="does not save its keys"):
        start_runner(world, replace(spec, **layout)).converge()
    start_runner(world, replace(spec, entries={"timeout": "900"})).converge()  # This gives the spare no keys.
    start_runner(world, replace(spec, **layout), allowed={Risk.DATA}).converge()


@simulated(topology="cluster", shards=1, replicas=0)
def test_spare_that_is_too_small_does_not_become_a_replica(world: World) -> None:
    spec, spare = add_spare(world)
    spare.call("CONFIG", "SET", "maxmemory", 2)
    with pytest.raises(LossRefused, match="has a maxmemory of 2 bytes"):
        start_runner(world, replace(spec, replicas=1)).converge()
    assert spare.call("ROLE")[0] == b"master"


UNFIT = {"does not save its keys": ("appendonly", "no", "save", ""), "has a maxmemory of 2": ("maxmemory", "2")}


@pytest.mark.parametrize(
    ("layout", "reason"),
    [({"shards": 2, "replicas": 0}, "does not save its keys"), *(({"replicas": 1}, reason) for reason in UNFIT)],
)
@simulated(topology="cluster", shards=1, replicas=0, persistence="always")
def test_node_that_starts_after_the_plan_gets_no_keys_if_it_is_unfit(
    world: World, layout: dict[str, int], reason: str
) -> None:
    [old] = world.data_nodes
    start_runner(world, replace(file_of([old]), replicas=0)).converge()
    old.call("SET", "k", "v")
    late = world.create_data_node()
    runner = start_runner(world, replace(file_of([old, late]), **layout))
    assert not runner.preview(0).losses
    with pytest.raises(ClusterUnready):
        runner.converge(timeout_s=1)
    late.start()
    wait_for(world, lambda: late.is_ready)
    late.call("CONFIG", "SET", *UNFIT[reason])
    with pytest.raises(LossRefused, match=reason):
        runner.converge()
    with watching(world, [old]) as statuses:
        wait_for(world, lambda: reason in statuses[0])
    assert (late.call("ROLE")[0], late.call("DBSIZE"), old.call("GET", "k")) == (b"master", 0, b"v")


@pytest.mark.parametrize("reason", UNFIT)
@pytest.mark.parametrize("unfit_index", [0, 1])
@in_saving_cluster
def test_watcher_repairs_with_the_spare_that_is_fit(world: World, unfit_index: int, reason: str) -> None:
    primary, replica = world.data_nodes
    start_runner(world, file_of(world.nodes)).converge()
    spares = [start_empty_node(world), start_empty_node(world)]
    start_runner(world, file_of([*world.nodes, *spares])).converge()
    primary.call("SET", "k", "v")
    (unfit := spares.pop(unfit_index)).call("CONFIG", "SET", *UNFIT[reason])
    world.retire(replica)
    with watching(world, [primary]):
        wait_for(world, lambda: spares[0].call("DBSIZE"))
    assert unfit.call("ROLE")[0] == b"master"


@pytest.mark.parametrize("saver_index", [0, 1], ids=["primary", "replica"])
@in_saving_cluster
def test_only_node_that_saves_is_not_removed(world: World, saver_index: int) -> None:
    start_runner(world, file_of(world.nodes)).converge()
    world.data_nodes[0].call("SET", "k", "v")
    others = [node for node in world.nodes if node is not world.data_nodes[saver_index]]
    volatile = world.data_nodes[1 - saver_index]
    volatile.call("SAVE")  # A file from the past does not keep later writes.
    volatile.call("CONFIG", "SET", "appendonly", "no", "save", "")
    spec = replace(file_of(others), replicas=0)
    [loss] = start_runner(world, spec).preview(0).losses
    assert "no running node would save the keys" in loss.description
    with pytest.raises(LossRefused, match="no running node would save the keys"):
        start_runner(world, spec).converge()
    assert world.data_nodes[saver_index].call("DBSIZE") == 1
    start_runner(world, spec, allowed={Risk.DATA}).converge()


def add_spare(world: World) -> tuple[ClusterSpec, Node]:
    """Give a cluster of one node a key and a spare node. Return the stored spec and the spare."""
    [old] = world.data_nodes
    start_runner(world, replace(file_of([old]), replicas=0)).converge()
    old.call("SET", "k", "v")
    spare = start_empty_node(world)
    start_runner(world, spec := replace(file_of([old, spare]), replicas=0)).converge()
    return spec, spare


@in_cluster
def test_plan_is_not_applied_after_the_catalog_has_changed(world: World) -> None:
    spec = file_of(world.nodes, users="user revoked on")
    start_runner(world, spec).converge()
    (runner := start_runner(world, spec := replace(spec, replicas=2))).preview(0)
    with Observation(spec, [world.access]) as cluster:
        step = plan_store(spec, cluster)
        world.nodes[0].call("CATALOG", "SET", "users", "")
        with pytest.raises(NodeRefused, match="TRYAGAIN"):
            step.run(cluster)
    with pytest.raises(PlanError, match="changed since the plan"):
        runner.converge()


@pytest.mark.parametrize("setting", ["min-sync-replicas", "min-replicas-to-write"])
@simulated(topology="cluster", shards=2, replicas=0, is_sync=True)
def test_writes_need_replicas_only_once_those_exist(world: World, setting: str) -> None:
    first, new = world.nodes[0], [world.create_data_node() for _ in range(4)]
    first.call("CATALOG", "SET", "cluster-name", CLUSTER_NAME)
    spec = replace(file_of(world.nodes, **{setting: "1"}), shards=2, replicas=2, replica_minimums={setting: 1})
    with pytest.raises(OperatorError, match="connect"):
        start_runner(world, spec).converge(timeout_s=1)
    with watching(world, [first]) as statuses:
        for node in new:
            node.start()
        wait_for(world, lambda: world.scheduler.sleep(0.02) or (first.call("INCR", "b") and statuses == [MATCHES]))
    assert first.data.config.text(setting) == "1"


@simulated(topology="cluster", shards=1, replicas=0)
def test_single_node_can_be_given_nodes_that_do_not_run_yet(world: World) -> None:
    start_runner(world, replace(file_of(world.nodes), replicas=0)).converge()
    world.create_data_node()
    assert start_runner(world, file_of(world.nodes)).preview(0).steps


@in_cluster
def test_plan_warns_if_the_majority_depends_on_one_zone(world: World) -> None:
    for node, zone in zip(world.nodes, "aab", strict=True):
        node.call("CONFIG", "SET", "availability-zone", zone)
    [warning] = start_runner(world, file_of(world.nodes)).preview(0).warnings
    assert "2 of 3 voters are in zone a" in warning


@pytest.mark.parametrize("first", ["maxmemory", "repl-backlog-size"])
@in_cluster
def test_backlog_cannot_take_the_memory_of_the_keys(world: World, first: str) -> None:
    settings = {"maxmemory": "8gb", "repl-backlog-size": "64gb"}
    start_runner(world, file_of(world.nodes, **{first: settings[first]})).converge()
    with pytest.raises(LossRefused, match="repl-backlog-size of 68,719,476,736"):
        start_runner(world, file_of(world.nodes, **settings)).converge()


@pytest.mark.parametrize("proof", [">old", ">old >new", "nopass", "resetpass"])
@pytest.mark.parametrize("revocation", ["", "user bob off >old", "user bob on >new"])
@in_cluster
def test_outdated_file_restores_a_login_only_with_the_flag(world: World, proof: str, revocation: str) -> None:
    outdated = file_of(world.nodes, users=f"user bob on {proof}")
    start_runner(world, outdated).converge()
    world.nodes[1].call("CATALOG", "SET", "users", revocation)
    with pytest.raises(LossRefused, match="'bob' could log in again"):
        start_runner(world, outdated).converge()
    start_runner(world, file_of(world.nodes, users="user bob on >unused")).converge()
    with pytest.raises(NodeRefused, match="could log in again"):
        world.nodes[2].call("CATALOG", "SET", "users", f"user bob on {proof}", "REVOKED", "KEEP")
    start_runner(world, outdated, allowed={Risk.REVOCATION}).converge()
    start_runner(world, replace(outdated, replicas=2)).converge()


@pytest.mark.parametrize("later", ["user bob on >old", "user bob on >new", "user bob off >old", ""])
@pytest.mark.parametrize("proof", ["nopass", ">"])
@in_cluster
def test_user_that_had_a_password_gets_nopass_only_with_the_flag(world: World, later: str, proof: str) -> None:
    for users in ("user bob on >old", later):
        start_runner(world, file_of(world.nodes, users=f"user guest on nopass\n{users}")).converge()
    opened = file_of(world.nodes, users=f"user bob on {proof}")
    with pytest.raises(LossRefused, match="'bob' could log in again"):
        start_runner(world, opened).converge()
    start_runner(world, opened, allowed={Risk.REVOCATION}).converge()
    start_runner(world, replace(opened, replicas=2)).converge()


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [
        ("+@all", "+@all -flushall"),
        ("+select|0 +select|1", "+select|0"),
        ("~*", "~a*"),
        ("~a*", "%R~a*"),
        ("&*", "&a"),
        ("alldbs", "db=0"),
        ("+get (+set ~a)", "+get"),
    ],
)
@in_cluster
def test_outdated_file_restores_permissions_only_with_the_flag(world: World, wide: str, narrow: str) -> None:
    outdated, current = (file_of(world.nodes, users=f"user bob on >same {rules}") for rules in (wide, narrow))
    for spec in (current, outdated, current):
        start_runner(world, spec).converge()
    with pytest.raises(LossRefused, match="'bob' would regain permissions"):
        start_runner(world, outdated).converge()
    start_runner(world, outdated, allowed={Risk.REVOCATION}).converge()


@pytest.mark.parametrize("setting", ["min-sync-replicas", "min-replicas-to-write"])
@simulated(topology="cluster", shards=1, replicas=2, is_sync=True)
def test_file_cannot_have_fewer_replicas_than_the_nodes_need(world: World, setting: str) -> None:
    world.nodes[0].call("CATALOG", "SET", setting, 2)
    with pytest.raises(PlanError, match=f"has {setting} 2"):
        start_runner(world, file_of(world.nodes)).converge()
    start_runner(world, file_of(world.nodes, **{setting: "1"})).converge()
