"""`apply` on whole nodes in virtual time."""

from dataclasses import replace

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.durability import sync_settings
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.apply.observe import Observation
from pyredis_cluster.apply.planner import choose_step
from pyredis_cluster.apply.runner import MATCHES, Runner
from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.apply.steps import MoveSlots
from pyredis_cluster.apply.store import plan_store
from pyredis_cluster.errors import NodeUnreachable, OperatorError

from tests.simulator.nodes.faults.planner import CLUSTER_NAME, start_runner, watching, wipe
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

in_cluster = simulated(topology="cluster", shards=3, replicas=1, is_sync=True, persistence="always")


def spec_of(nodes: list[Node], shards: int = 3) -> ClusterSpec:
    return ClusterSpec(shards, 1, tuple(node.address for node in nodes))


def file_of(nodes: list[Node], shards: int = 1, **entries: str) -> ClusterSpec:
    return replace(spec_of(nodes, shards), name=CLUSTER_NAME, entries=entries, entry_names=sorted(entries))


def count_steps(world: World, verb: str = "") -> int:
    lines = (line.split()[1:3] for line in world.timeline.lines)
    return sum(words[0] == "apply" and words[1].startswith(verb) for words in lines)


def assert_refused(world: World, reason: str) -> None:
    world.scheduler.sleep(2)
    with pytest.raises(OperatorError, match=reason):
        start_runner(world, spec_of(world.nodes)).converge(timeout_s=1)
    assert not count_steps(world)


@pytest.mark.parametrize("index", [1, 2])
@simulated(topology="cluster", shards=2, replicas=2, is_sync=True, persistence="always")
def test_primary_and_replica_of_one_shard_are_replaced(world: World, index: int) -> None:
    for shard in world.list_shards():  # Which of the two is removed first depends on their IDs.
        for node in (shard[index], shard[0]):
            wipe(node)
        for node in (shard[index], shard[0]):
            node.start()
        wait_for(world, lambda shard=shard: not shard[3 - index].data.state.is_replica)
        start_runner(world, replace(spec_of(world.nodes, 2), replicas=2)).converge(timeout_s=60)
        settle(world)


@pytest.mark.parametrize(
    ("wiped", "stopped", "reason"),
    [
        ([0, 1, 2], [], "no majority"),
        ([3], [4, 5], "no majority"),
        ([0], [3], "has no leader"),
        ([0, 3], [], "has no leader"),
        ([0, 1, 2, 3, 4], [5], "no member of the cluster answers"),
    ],
)
@in_cluster
def test_unsafe_repair_is_refused(world: World, wiped: list[int], stopped: list[int], reason: str) -> None:
    for index in stopped:
        world.nodes[index].machine.cut_power()
    for index in wiped:
        wipe(world.nodes[index])
        world.nodes[index].start()
    assert_refused(world, reason)


@in_cluster
def test_nodes_that_only_the_tool_reaches_are_no_majority(world: World) -> None:
    with world.partition(world.nodes[:3]):
        assert_refused(world, "no majority")


@in_cluster
def test_keys_of_a_listed_stranger_are_kept(world: World) -> None:
    wipe(node := world.nodes[3])
    node.start()
    wait_for(world, lambda: node.is_ready)
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for(world, lambda: node.core.health.ok)
    node.call("SET", "k", "v")
    assert_refused(world, "holds keys")


@in_cluster
def test_watcher_does_not_replace_a_lost_cluster_with_an_empty_one(world: World) -> None:
    start_runner(world, file_of(world.nodes, 3)).converge()
    with watching(world, world.nodes) as statuses:
        wait_for(world, lambda: statuses == [MATCHES])
        for node in world.nodes:
            wipe(node)
            node.start()
        world.scheduler.sleep(5)
    assert "no member of the cluster" in statuses[0]
    assert not count_steps(world, "assign")


@in_cluster
def test_watcher_with_the_old_file_does_not_undo_a_drain(world: World) -> None:
    world.nodes[2].call("SET", "foo", "kept")
    start_runner(world, file_of(world.nodes, 3)).converge()
    with watching(world, world.nodes) as statuses:
        wait_for(world, lambda: statuses == [MATCHES])
        start_runner(world, file_of(world.nodes[:4], 2)).converge()
        world.scheduler.sleep(3)
    assert statuses == [MATCHES]
    assert [len(node.core.nodes) for node in world.nodes] == [4, 4, 4, 4, 1, 1]
    assert sum(node.call("DBSIZE") for node in world.nodes) == 2


@pytest.mark.long
@in_cluster
def test_spare_replaces_a_node_that_stays_down_but_not_one_that_restarts(world: World) -> None:
    start_runner(world, file_of(world.nodes, 2)).converge()
    node, before = world.list_replicas()[0], count_steps(world, "make")
    with watching(world, world.nodes) as statuses:
        for down_s, replacements in ((3, 0), (13, 1)):
            node.machine.cut_power()
            world.scheduler.sleep(down_s)
            assert count_steps(world, "make") == before + replacements
            node.start()
            wait_for(world, lambda: statuses == [MATCHES])
    settle(world)
    assert sorted(map(len, world.list_shards())) == [1, 1, 2, 2]


@pytest.mark.long
@in_cluster
def test_replica_that_only_the_watcher_cannot_reach_is_not_replaced(world: World) -> None:
    start_runner(world, file_of(world.nodes, 2)).converge()
    node, before = world.list_replicas()[0], count_steps(world, "make")
    with world.network.block_ports([(world.operator.machine, node.client_endpoint)]):
        with watching(world, world.nodes) as statuses:
            world.scheduler.sleep(60)
        assert str(node.address) in statuses[-1]
    assert count_steps(world, "make") == before


@pytest.mark.long
@simulated(topology="cluster", shards=1, replicas=1)
def test_reset_that_is_always_repeated_makes_the_repair_rare(world: World) -> None:
    start_runner(world, file_of(world.nodes, 1)).converge()
    with watching(world, world.nodes):
        for _ in range(100):
            world.scheduler.sleep(1)
            for node in world.list_replicas():
                world.list_primaries()[0].call("CLUSTER", "FORGET", node.core.myself.id)
                node.call("CLUSTER", "RESET", "HARD")
    assert 3 <= count_steps(world, "make") <= 8


@pytest.mark.long
@simulated(topology="cluster", shards=2, replicas=1)
def test_step_that_is_always_undone_becomes_rare(world: World) -> None:
    start_runner(world, file_of(world.nodes, 2)).converge()
    for node, zone in zip(world.nodes, "aabb", strict=True):
        node.call("CONFIG", "SET", "availability-zone", zone)
    with watching(world, world.nodes):
        for _ in range(20):
            world.scheduler.sleep(2)
            for node in {*world.nodes[:2]} & {*world.list_replicas()}:
                node.call("CLUSTER", "FAILOVER")
    assert 3 <= count_steps(world, "promote") <= 6


@pytest.mark.long
@in_cluster
def test_run_that_waits_for_nodes_does_not_override_a_later_file(world: World) -> None:
    start_runner(world, spec := file_of(world.nodes, 3)).converge()
    larger = replace(spec, nodes=(*spec.nodes, Address(spec.nodes[0].host, 1)))
    with pytest.raises(OperatorError, match="connect"):
        start_runner(world, larger).converge(timeout_s=1)

    def roll_back() -> None:
        world.scheduler.sleep(1)
        runner = start_runner(world, spec)
        runner.preview(wait_s=0)
        runner.converge()

    thread = world.operator.spawn("apply", roll_back)
    with pytest.raises(OperatorError, match="replaced the desired state"):
        start_runner(world, larger).preview(wait_s=10)
    thread.join()


@pytest.mark.long
@in_cluster
def test_run_keeps_waiting_while_another_process_moves_the_slots(world: World) -> None:
    move = MoveSlots.run

    def lose_race(step: MoveSlots, cluster: Observation) -> None:
        move(step, cluster)
        world.scheduler.sleep(8)
        raise OperatorError("another process was first")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MoveSlots, "run", lose_race)
        start_runner(world, spec_of(world.nodes, 2)).converge(timeout_s=15)


in_one_shard = simulated(topology="cluster", shards=1, replicas=3, is_sync=True)


@pytest.mark.parametrize("finished_steps", range(2))
@in_one_shard
def test_frozen_run_cannot_finish_a_step_after_a_newer_file(world: World, finished_steps: int) -> None:
    old = file_of(world.nodes[:3], users="user app on >old")
    with Observation(old, [world.access]) as cluster:
        plan_store(old, cluster).run(cluster)
    for _ in range(finished_steps):
        with Observation(old, [world.access]) as cluster:
            choose_step(old, cluster.state).run(cluster)
        world.scheduler.sleep(0.5)
    with Observation(old, [world.access]) as cluster:
        step = choose_step(old, cluster.state)
        start_runner(world, replace(file_of(world.nodes, users=""), replicas=3)).converge()
        with pytest.raises(NodeUnreachable):
            step.run(cluster)
    assert [len(shard) for shard in world.list_shards()] == [4]
    assert world.nodes[0].call("ACL", "USERS") == [b"default"]


@in_one_shard
def test_file_that_no_longer_names_the_mode_keeps_the_aof(world: World) -> None:
    for entries in (sync_settings(3), {}):
        start_runner(world, replace(file_of(world.nodes, **entries), replicas=3)).converge()
    assert {(node.data.config.appendonly, node.data.config.appendfsync) for node in world.nodes} == {(True, "always")}


@in_one_shard
def test_no_copy_is_given_up_for_one_that_would_evict(world: World) -> None:
    world.nodes[3].call("CONFIG", "SET", "maxmemory", 1)
    with pytest.raises(OperatorError, match="too low a maxmemory"):
        start_runner(world, spec_of(world.nodes[2:], 1)).converge(timeout_s=1)
    assert not count_steps(world)


@pytest.mark.long
@in_one_shard
def test_node_that_cannot_join_delays_no_repair(world: World) -> None:
    start_runner(world, file_of(world.nodes)).converge()
    with watching(world, world.nodes) as statuses:
        wait_for(world, lambda: statuses == [MATCHES])
        wipe(node := world.list_replicas()[0])
        node.arguments += ["--cluster-secret", "wrong" * 8]
        node.start()
        wait_for(world, world.list_replicas)


@in_one_shard
def test_new_cluster_can_disable_the_default_user(world: World) -> None:
    for node in world.nodes:
        wipe(node)
        node.start()
    entries = {"users": "user admin >secret on ~* &* +@all\nuser default off", "masteruser": "admin"}
    Runner(file_of(world.nodes, **entries), Access("admin"), lambda _: None, may_create=True).converge()
    assert not any(node.data.users.default.enabled for node in world.nodes)


@pytest.mark.parametrize(("before", "after"), [("everysec", "always"), ("no", "no")])
@simulated(topology="cluster", shards=1, replicas=0, persistence="everysec")
def test_sync_cluster_does_not_keep_the_default_fsync_policy(world: World, before: str, after: str) -> None:
    [node] = world.nodes
    wipe(node)
    node.start()
    wait_for(world, lambda: node.is_ready)
    node.call("CONFIG", "SET", "appendfsync", before)
    create_cluster([node.address], 0, world.access, print, durability="sync")
    assert node.data.config.appendfsync == after
