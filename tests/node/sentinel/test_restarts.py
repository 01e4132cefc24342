"""A monitored replica keeps later data when its primary restarts with less, and what that rule does not cover."""

from contextlib import suppress
from copy import deepcopy

import pytest
from pyredis_cluster.admin.sentinel import read_group
from pyredis_cluster.errors import NodeRefused, OperatorError
from pyredis_cluster.node.replication.lineage import RECENT_S, Conflict

from tests.node.sentinel.group import Group, is_writable, kill, request_failover, shut_down, simulated_group, with_seeds
from tests.simulator.nodes.checks import find_unrecovered
from tests.simulator.nodes.faults.sentinel import keep_diverged_primary
from tests.simulator.nodes.machine.disk import Directory
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.settings import SentinelSettings
from tests.simulator.nodes.truth import Truth
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive


def start(world: World, node: Node) -> None:
    wait_for(world, lambda: not node.is_running)
    node.start()
    wait_for(world, lambda: node.is_ready)


def follow(replica: Node, upstream: Node) -> None:
    replica.call("REPLICAOF", upstream.address.host, upstream.address.port)


def complete_failover(world: World, sentinel: Node) -> None:
    request_failover(sentinel)
    assert world.timeline.wait_for_line("+failover-end", 10)
    settle(world)


def has_set_aside(node: Node, key: bytes) -> bool:
    return any(key in file.data for name, file in node.machine.disk.root.walk() if "set-aside-" in name)


@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_clean_restart_loses_nothing_to_a_stray_primary(world: World) -> None:
    truth, (primary, stray, follower) = Truth(world), world.data_nodes
    follower.call("REPLICAOF", stray.address.host, stray.address.port)
    wait_for(world, lambda: follower.data.replication.link_up)
    stray.call("REPLICAOF", "NO", "ONE")
    stray.call("SET", "stray", 1)
    primary.call("SET", "later", 1)
    world.scheduler.sleep(0.3)
    with suppress(OperatorError):
        primary.call("SHUTDOWN")
    wait_for(world, lambda: not primary.is_running)
    primary.start()
    settle(world)
    truth.check()
    assert stray.call("MGET", "later", "stray") == [b"1", None]
    assert has_set_aside(stray, b"stray")


@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_stray_that_has_all_of_a_stopped_primary_does_not_replace_it(world: World) -> None:
    primary, stray, follower = world.data_nodes
    follow(follower, stray)
    wait_for(world, lambda: follower.data.replication.link_up)
    shut_down(primary)
    stray.call("REPLICAOF", "NO", "ONE")
    stray.call("SET", "stray", 1)
    start(world, primary)
    primary.call("SET", "later", 1)
    settle(world)
    assert follower.call("MGET", "later", "stray") == [b"1", None]


@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_old_snapshot_does_not_overwrite_a_replica_while_the_sentinels_are_frozen(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    primary.call("SAVE")
    primary.call("SET", "later", 1)
    settle(world)
    replica.call("SAVE")
    kill(primary)
    kill(replica)
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.data.pubsub.channels.count(b"__sentinel__:hello"))
    for sentinel in world.sentinels:
        sentinel.process.freeze()
    world.scheduler.sleep(12)
    replica.start()
    world.scheduler.sleep(1)
    for sentinel in world.sentinels:
        sentinel.process.thaw()
    settle(world)
    truth.check()
    assert primary.call("GET", "later") == b"1"


@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_primary_that_returns_behind_a_partition_loses_its_new_writes_and_sets_them_aside(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    primary.call("SET", "before", 1)
    shut_down(primary)
    assert world.timeline.wait_for_line("+selected-slave", 10)
    leader = next(each for each in world.sentinels if each.machine is world.timeline.last_writer)
    with world.partition([primary], [leader, replica]), world.partition([leader, replica], [primary]):
        start(world, primary)
        primary.call("SET", "cut-off", 1)
        assert world.timeline.wait_for_line("+switch-master", 10)
    settle(world)
    truth.check()
    assert primary.call("MGET", "before", "cut-off") == [b"1", None]
    assert has_set_aside(primary, b"cut-off")


@simulated(topology="sentinel", replicas=2)
def test_writes_of_a_stray_do_not_count_when_an_empty_primary_is_replaced(world: World) -> None:
    primary, early, late = world.data_nodes
    early.call("REPLICAOF", "NO", "ONE")
    early.call("SET", "stray", "x" * 1000)
    primary.call("SET", "later", 1)
    wait_for(world, lambda: late.call("GET", "later"))
    late.call("REPLICAOF", "NO", "ONE")
    kill(primary)
    start(world, primary)
    settle(world)
    assert primary.call("KEYS", "*") == [b"later"]


@pytest.mark.parametrize("order", [1, -1])
@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_detached_replica_with_the_latest_data_replaces_a_primary_that_yields(world: World, order: int) -> None:
    primary, (lagging, detached) = world.data_nodes[0], world.data_nodes[1:][::order]
    primary.call("SAVE")
    old_files = deepcopy(primary.machine.disk.find("/data"))
    primary.call("SET", "both", 1)
    settle(world)
    shut_down(lagging)
    primary.call("SET", "latest", 1)
    wait_for(world, lambda: detached.call("GET", "latest"))
    for sentinel in world.sentinels:
        sentinel.process.freeze()
    detached.call("REPLICAOF", "NO", "ONE")
    detached.call("SET", "stray", 1)
    shut_down(detached)
    kill(primary)
    primary.machine.disk.root.entries["data"] = old_files
    for node in (primary, lagging, detached):
        start(world, node)
    world.scheduler.sleep(1)
    for sentinel in world.sentinels:
        sentinel.process.thaw()
    assert world.timeline.wait_for_line("+switch-master", 30)
    settle(world)
    assert primary.call("GET", "latest") == b"1"


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("primary_returns", ["never", "old", "empty"])
@pytest.mark.parametrize("leaves_by", ["command", "restart"])
@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_flushed_stray_does_not_win_a_tie(world: World, leaves_by: str, primary_returns: str, order: int) -> None:
    primary, (faithful, stray) = world.data_nodes[0], world.data_nodes[1:][::order]
    if primary_returns == "old":
        primary.call("SAVE")
    primary.call("SET", "k", 1)
    settle(world)
    for sentinel in world.sentinels:
        sentinel.process.freeze()
    kill(primary)
    if leaves_by == "command":
        stray.call("REPLICAOF", "NO", "ONE")
    else:
        shut_down(stray)
        stray.arguments = [*stray.arguments, "--replicaof", "no", "one"]
        start(world, stray)
    stray.call("FLUSHALL")
    if primary_returns != "never":
        start(world, primary)
    for sentinel in world.sentinels:
        sentinel.process.thaw()
    assert world.timeline.wait_for_line("+switch-master", 30)
    assert not faithful.data.state.is_replica and faithful.call("GET", "k") == b"1"


def lose_a_write(world: World, *, is_empty: bool = False) -> None:
    """Crash both servers, and start the primary without the key `later`."""
    primary, replica = world.data_nodes
    primary.call("SAVE")
    files = Directory() if is_empty else deepcopy(primary.machine.disk.find("/data"))
    for _ in range(10):
        primary.call("SET", "later", 1)
    settle(world)
    replica.call("SAVE")
    kill(replica)
    kill(primary)
    primary.machine.disk.root.change({"data": files})
    start(world, primary)


@pytest.mark.parametrize("is_empty", [False, True])
@pytest.mark.parametrize("restarts", [0, 3])
@simulated(topology="sentinel", replicas=1, persistence="everysec")
def test_new_writes_and_restarts_do_not_hide_a_loss(world: World, is_empty: bool, restarts: int) -> None:
    primary, replica = world.data_nodes
    lose_a_write(world, is_empty=is_empty)
    wait_for(world, lambda: primary.data.replication.guard.is_monitored)
    primary.call("SET", "newer", "x" * 50_000)
    for _ in range(restarts):
        shut_down(primary)
        start(world, primary)
    replica.start()
    world.scheduler.sleep(10)
    assert [each.call("KEYS", "*") for each in (primary, replica)] == [[b"newer"], [b"later"]]


@pytest.mark.parametrize("is_empty", [False, True])
@simulated(topology="sentinel", replicas=1, persistence="everysec")
def test_primary_yields_if_it_has_written_less_than_it_has_lost(world: World, is_empty: bool) -> None:
    primary, replica = world.data_nodes
    lose_a_write(world, is_empty=is_empty)
    primary.call("SET", "newer", 1)
    replica.start()
    settle(world)
    assert primary.call("KEYS", "*") == [b"later"]
    assert has_set_aside(primary, b"newer")


@simulated_group(sentinels=1, quorum=1, replicas=1, persistence="rdb")
def test_primary_without_new_writes_yields_however_late_the_replica_is(world: World) -> None:
    primary, replica = world.data_nodes
    lose_a_write(world)
    world.scheduler.sleep(2 * RECENT_S)
    replica.start()
    settle(world)
    assert primary.call("GET", "later") == b"1"


@pytest.mark.parametrize("kept", [b"newer", b"later"])
@simulated_group(sentinels=1, quorum=1, replicas=1, persistence="rdb")
def test_operator_chooses_if_the_primary_has_long_been_taking_writes(world: World, kept: bytes) -> None:
    primary, replica = world.data_nodes
    lose_a_write(world)
    primary.call("SET", "newer", 1)
    world.scheduler.sleep(RECENT_S)
    replica.start()
    world.scheduler.sleep(30)
    assert is_writable(primary) and replica.call("KEYS", "*") == [b"later"]
    assert b"sync_conflict:diverged" in replica.call("INFO")
    assert "REPLICAOF NO ONE" in str(read_group([each.address for each in world.nodes], world.access).list_problems())
    if kept == b"newer":
        follow(replica, primary)
    else:
        replica.call("REPLICAOF", "NO", "ONE")
        follow(primary, replica)
    world.scheduler.sleep(30)
    settle(world)
    assert primary.call("KEYS", "*") == [kept]
    assert has_set_aside(replica, b"later") if kept == b"newer" else has_set_aside(primary, b"newer")


@simulated(topology="sentinel", replicas=2)
def test_end_of_a_chain_keeps_its_data_if_the_others_return_empty(world: World) -> None:
    primary, middle, last = world.data_nodes
    follow(last, middle)
    primary.call("SET", "later", 1)
    wait_for(world, lambda: last.call("GET", "later"))
    for node in (middle, primary):
        kill(node)
    for node in (primary, middle):
        node.start()
    settle(world)
    assert primary.call("GET", "later") == b"1"


@simulated_group(persistence="always")
def test_empty_primary_is_replaced_without_a_missing_copy_only_on_request(world: World) -> None:
    primary, replica, _ = world.data_nodes
    primary.call("SET", "later", 1)
    world.scheduler.sleep(2)
    for node in world.data_nodes:
        kill(node)
    primary.machine.disk.root.change({"data": Directory()})
    for node in (primary, replica):
        start(world, node)
    assert not world.timeline.wait_for_line("+switch-master", 8)
    request_failover(next(each for each in world.sentinels if each.monitor.failover))
    assert world.timeline.wait_for_line("+switch-master", 5)
    assert is_writable(replica) and replica.call("GET", "later")


def restart_at_random(world: World) -> None:
    """Stop servers at any point of a recovery, and let some return empty or old. The oracle checks the rest."""
    truth, group = Truth(world), Group(world)
    rng, backups = group.rng, {node: [Directory()] for node in group.servers}
    for _ in range(4):
        for _ in range(rng.randint(1, 3)):
            with suppress(OperatorError):
                rng.choice(group.servers).call("SAVE")
            if rng.random() < 0.3:
                request_failover(rng.choice(group.sentinels))
            group.sleep(rng.choice([0, 0.3, 1.5]))
            for node in (stopped := rng.sample(group.servers, rng.randint(1, len(group.servers)))):
                rng.choice([kill, kill, shut_down])(node)
                group.sleep(0.1)
                kill(node)
                backups[node].append(deepcopy(node.machine.disk.find("/data")))
                if rng.random() < 0.25:
                    node.machine.disk.root.change({"data": deepcopy(rng.choice(backups[node]))})
                    truth.on_files_changed(node)
            for node in rng.sample(stopped, len(stopped)):
                group.sleep(rng.choice([0, 0.3, 2]))
                start(world, node)
        world.wait_until("unavailable", lambda: keep_diverged_primary(world, truth) or find_unrecovered(world))


@with_seeds(0, 2, 40)
@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_random_restarts_from_snapshots(world: World, seed: int) -> None:
    restart_at_random(world)


@with_seeds(0, 2, 40)
@simulated(topology="sentinel", persistence="always", sentinel=SentinelSettings(1, 1, has_read_only_configs=True))
def test_random_restarts_in_old_roles(world: World, seed: int) -> None:
    restart_at_random(world)


@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_hellos_are_not_later_data(world: World) -> None:
    primary, replica = world.data_nodes
    primary.call("SET", "saved", 1)
    settle(world)
    primary.call("CONFIG", "SET", "save", "")
    primary.call("SAVE")
    world.scheduler.sleep(2.5)
    replica.process.freeze()
    kill(primary)
    start(world, primary)
    primary.call("SET", "new", 1)
    replica.process.thaw()
    settle(world)
    assert replica.call("MGET", "saved", "new") == [b"1", b"1"]


@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_expired_key_does_not_cost_the_new_writes_of_a_crashed_primary(world: World) -> None:
    primary, replica = world.data_nodes
    primary.call("CONFIG", "SET", "save", "")
    primary.call("SET", "brief", 1, "PX", 500)
    primary.call("SAVE")
    world.scheduler.sleep(1)
    replica.process.freeze()
    kill(primary)
    start(world, primary)
    primary.call("SET", "new", "x" * 100)
    replica.process.thaw()
    world.scheduler.sleep(10)
    assert is_writable(primary) and primary.call("EXISTS", "new")


@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_detached_replica_that_restarts_does_not_replace_a_cleanly_restarted_primary(world: World) -> None:
    primary, detached, _ = world.data_nodes
    shut_down(primary)
    detached.call("REPLICAOF", "NO", "ONE")
    detached.call("SET", "stray", "x" * 1000)
    shut_down(detached)
    start(world, primary)
    primary.call("SET", "new", 1)
    start(world, detached)
    world.scheduler.sleep(10)
    assert is_writable(primary) and primary.call("KEYS", "*") == [b"new"]


@pytest.mark.parametrize("is_planned", [False, True])
@simulated_group(persistence="rdb")
def test_emptied_group_fails_over_without_the_good_copy_and_does_not_erase_it(world: World, is_planned: bool) -> None:
    primary, emptied, good = world.data_nodes
    primary.call("SET", "good", "x" * 1000)
    settle(world)
    shut_down(good)
    for node in (primary, emptied):
        kill(node)
        node.machine.disk.root.change({"data": Directory()})
    for node in (primary, emptied):
        start(world, node)
    primary.call("SET", "new", 1)
    world.scheduler.sleep(15)
    request_failover(world.sentinels[0]) if is_planned else kill(primary)
    assert world.timeline.wait_for_line("+switch-master", 10)
    start(world, good)
    world.scheduler.sleep(30)
    assert [each.call("KEYS", "*") for each in (emptied, good)] == [[b"new"], [b"good"]]


@pytest.mark.long
@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_diverged_replica_does_not_win_when_the_primary_restarts_again(world: World) -> None:
    primary, stale, follower = world.data_nodes
    primary.call("SET", "saved", 1)
    settle(world)
    for node in (follower, primary):
        node.arguments += ["--save", ""]
        node.call("CONFIG", "SET", "save", "")
        node.call("SAVE")
    primary.call("SET", "tail", "x" * 50_000)
    settle(world)
    shut_down(stale)
    for node in (follower, primary):
        kill(node)
    for node in (primary, follower):
        start(world, node)
    primary.call("SET", "later", 1)
    world.scheduler.sleep(RECENT_S + 5)
    start(world, stale)
    wait_for(world, lambda: stale.data.replication.link.conflict is Conflict.DIVERGED)
    kill(primary)
    start(world, primary)
    wait_for(world, lambda: is_writable(follower))
    world.scheduler.sleep(20)
    assert primary.call("GET", "later") == b"1" and stale.call("EXISTS", "tail")


@pytest.mark.long
@simulated_group(sentinels=1, quorum=1)
def test_history_in_use_outranks_a_longer_one_after_a_second_empty_restart(world: World) -> None:
    primary, stale, follower = world.data_nodes
    world.sentinels[0].call("SENTINEL", "SET", "mymaster", "down-after-milliseconds", 30_000)
    primary.call("SET", "old", "x" * 10_000)
    settle(world)
    with world.partition([stale], [primary]):
        for node in (primary, follower):
            kill(node)
        for node in (primary, follower):
            start(world, node)
        primary.call("SET", "later", 1)
        world.scheduler.sleep(RECENT_S + 5)
    wait_for(world, lambda: stale.data.replication.link.conflict is Conflict.DIVERGED)
    kill(primary)
    start(world, primary)
    world.scheduler.sleep(20)
    assert is_writable(follower) and stale.call("EXISTS", "old")


@simulated(topology="sentinel", replicas=1, persistence="no", directives={"aof-use-rdb-preamble": "no"})
def test_base_file_of_commands_keeps_the_position_of_a_replica(world: World) -> None:
    primary, replica = world.data_nodes
    primary.call("SET", "later", 1)
    settle(world)
    primary.process.freeze()
    replica.call("BGREWRITEAOF")
    wait_for(world, lambda: b"aof_rewrite_in_progress:0" in replica.call("INFO"))
    lineage = replica.data.replication.lineage
    kill(replica)
    for name, file in replica.machine.disk.root.walk():
        if name.endswith((".incr.aof", ".synced")):
            file.data.clear()
    start(world, replica)
    assert replica.data.replication.lineage == lineage


@simulated_group(replicas=1)
def test_replica_counts_once_after_its_power_cut(world: World) -> None:
    primary, replica = world.data_nodes
    with primary.connect() as client:
        client.call("SET", "key", 1)
        assert client.call("WAIT", 1, 0) == 1
        replica.machine.cut_power()
        start(world, replica)
        wait_for(world, lambda: replica.data.replication.link_up)
        world.scheduler.sleep(0.01)
        assert client.call("WAIT", 1, 0) == 1
        client.call("CONFIG", "SET", "min-replicas-to-write", 2)
        with pytest.raises(NodeRefused, match="NOREPLICAS"):
            client.call("SET", "key", 2)


@pytest.mark.parametrize("is_restarted", [False, True], ids=["detached", "restarted"])
@simulated(
    topology="sentinel", replicas=2, persistence="always", sentinel=SentinelSettings(1, 1, has_read_only_configs=True)
)
def test_stray_does_not_win_because_the_primary_restarts_as_its_replica(world: World, is_restarted: bool) -> None:
    stray, [sentinel] = world.data_nodes[0], world.sentinels
    complete_failover(world, sentinel)
    primary, good = sorted(world.data_nodes[1:], key=lambda node: node.data.state.is_replica)
    sentinel.process.freeze()
    if is_restarted:
        shut_down(stray)
        start(world, stray)
    else:
        stray.call("REPLICAOF", "NO", "ONE")
    stray.call("SET", "stray", "x" * 10_000)
    primary.call("SET", "later", 1)
    wait_for(world, lambda: good.call("GET", "later"))
    if not is_restarted:  # Through the primary, it would take the stray's REPLICAOF NO ONE for a choice.
        good.call("REPLICAOF", "NO", "ONE")
    kill(primary)
    primary.machine.disk.root.change({"data": Directory()})
    start(world, primary)
    wait_for(world, lambda: primary.data.replication.link_up)
    if is_restarted:
        shut_down(good)
        start(world, good)
    sentinel.process.thaw()
    assert world.timeline.wait_for_line("+switch-master", 60)
    settle(world)
    assert primary.call("KEYS", "*") == [b"later"]


@simulated(
    topology="sentinel", replicas=2, persistence="always", sentinel=SentinelSettings(1, 1, has_read_only_configs=True)
)
def test_primary_that_has_restarted_as_a_replica_cannot_choose_a_stray(world: World) -> None:
    good, [sentinel] = world.data_nodes[0], world.sentinels
    complete_failover(world, sentinel)
    primary, stray = sorted(world.data_nodes[1:], key=lambda node: node.data.state.is_replica)
    primary.call("SET", "key", 1)
    wait_for(world, lambda: good.call("GET", "key"))
    for node in world.data_nodes:
        kill(node)
    stray.machine.disk.root.change({"data": Directory()})
    start(world, stray)
    stray.call("REPLICAOF", "NO", "ONE")
    stray.call("SET", "stray", "x" * 10_000)
    start(world, primary)
    wait_for(world, lambda: sentinel.monitor.group.primary.has_boot_role)
    follow(primary, stray)
    wait_for(world, lambda: primary.data.replication.link_up)
    start(world, good)
    assert world.timeline.wait_for_line("+switch-master", 60)
    assert sentinel.monitor.group.primary.address.port == good.address.port
    assert good.call("MGET", "key", "stray") == [b"1", None]


@pytest.mark.parametrize("has_restarted", [False, True])
@simulated(topology="sentinel", replicas=1, persistence="always", sentinel=SentinelSettings(1, 1))
def test_detached_replica_is_promoted_only_if_it_has_synced_since_its_start(world: World, has_restarted: bool) -> None:
    primary, replica = world.data_nodes
    if has_restarted:
        shut_down(replica)
    primary.call("SET", "later", 1)
    shut_down(primary)
    if has_restarted:
        start(world, replica)
    replica.call("REPLICAOF", "NO", "ONE")
    assert bool(world.timeline.wait_for_line("+switch-master", 5)) is not has_restarted
    start(world, primary)
    settle(world)
    assert primary.call("GET", "later") == replica.call("GET", "later") == b"1"


@pytest.mark.parametrize("priority", [0, 100])
@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_refusal_outlasts_a_failed_connection(world: World, priority: int) -> None:
    primary, replica = world.data_nodes
    lose_a_write(world, is_empty=True)
    for sentinel in world.sentinels:
        sentinel.process.freeze()
    replica.arguments += ["--replica-priority", str(priority)]
    start(world, replica)
    wait_for(world, lambda: replica.data.replication.link.conflict)
    kill(primary)
    wait_for(world, lambda: not replica.data.replication.link.conflict)
    replica.process.freeze()
    start(world, primary)
    primary.data.replication.guard.has_redis_aof = True  # Only the earlier refusal now shows that it has lost data.
    primary.call("SET", "newer", 1)
    replica.process.thaw()
    world.scheduler.sleep(3)
    assert replica.call("KEYS", "*") == [b"later"]


@simulated_group(sentinels=1, quorum=1, replicas=3)
def test_replica_of_an_unrelated_server_does_not_replace_an_established_primary(world: World) -> None:
    primary, moved, follower, outsider = world.data_nodes
    kill(outsider)
    outsider.arguments += ["--replicaof", "no", "one"]
    start(world, outsider)
    world.sentinels[0].call("SENTINEL", "RESET", "*")
    primary.call("SET", "own", 1)
    world.scheduler.sleep(RECENT_S + 15)
    follow(moved, outsider)
    wait_for(world, lambda: moved.data.replication.link_up)
    outsider.call("SET", "foreign", "x" * 50_000)
    wait_for(world, lambda: moved.call("KEYS", "*") == [b"foreign"])
    kill(primary)
    assert world.timeline.wait_for_line("+switch-master", 10)
    assert is_writable(follower) and follower.call("KEYS", "*") == [b"own"]


@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_demoted_stray_keeps_what_it_has_copied_since_the_primarys_last_save(world: World) -> None:
    truth, (primary, stray) = Truth(world), world.data_nodes
    shut_down(primary)
    start(world, primary)
    primary.call("SET", "later", 1)
    settle(world)
    stray.call("REPLICAOF", "NO", "ONE")
    kill(primary)
    start(world, primary)
    wait_for(world, lambda: (link := stray.data.replication.link) and link.conflict is Conflict.DIVERGED)
    assert stray.call("GET", "later") == b"1"
    keep_diverged_primary(world, truth)
    settle(world)
    assert has_set_aside(stray, b"later")


@simulated(topology="sentinel", replicas=2, persistence="rdb")
def test_chained_replica_keeps_the_writes_of_a_primary_that_an_operator_had_chosen(world: World) -> None:
    primary, middle, chained = world.data_nodes
    primary.call("SET", "saved", 1)
    shut_down(primary)
    start(world, primary)
    primary.call("REPLICAOF", "NO", "ONE")
    primary.call("SET", "later", 1)
    settle(world)
    follow(chained, middle)
    wait_for(world, lambda: chained.data.replication.link_up)
    middle.call("CONFIG", "SET", "replica-priority", 0)
    kill(primary)
    start(world, primary)
    wait_for(world, lambda: (link := chained.data.replication.link) and link.port == primary.address.port)
    world.scheduler.sleep(2)
    assert chained.call("GET", "later") == b"1"


@simulated(
    topology="sentinel", replicas=2, persistence="always", sentinel=SentinelSettings(1, 1, has_read_only_configs=True)
)
def test_follower_of_a_restarted_stray_does_not_count_as_in_sync(world: World) -> None:
    stray, [sentinel] = world.data_nodes[0], world.sentinels
    complete_failover(world, sentinel)
    primary, follower = sorted(world.data_nodes[1:], key=lambda node: node.data.state.is_replica)
    primary.call("SET", "early", "x" * 1000)  # The others get beyond the Sentinel's last report of the primary.
    wait_for(world, lambda: stray.call("GET", "early") and follower.call("GET", "early"))
    for node in (stray, follower):
        node.machine.cut_power()
    primary.call("SET", "later", 1)
    primary.machine.cut_power()
    for node in (stray, follower):
        start(world, node)
    wait_for(world, lambda: follower.data.replication.link_up)
    assert not world.timeline.wait_for_line("+switch-master", 5)
    start(world, primary)
    settle(world)
    assert stray.call("GET", "later") == b"1"


@simulated(topology="sentinel", replicas=2, persistence="rdb", sentinel=SentinelSettings(1, 1))
def test_writes_of_a_demoted_stray_do_not_outrank_the_primarys(world: World) -> None:
    (primary, stray, promoted), [sentinel] = world.data_nodes, world.sentinels

    def order(node: Node, *arguments: object) -> None:
        with node.connect() as connection:
            connection.call("CLIENT", "SETNAME", "sentinel-crashed-cmd")
            connection.call("REPLICAOF", *arguments)

    primary.call("SAVE")
    primary.call("SET", "early", 1)
    settle(world)
    sentinel.process.freeze()
    stray.call("REPLICAOF", "NO", "ONE")
    stray.call("SET", "stray", 1)
    primary.call("SET", "later", 1)
    wait_for(world, lambda: promoted.call("GET", "later"))
    kill(primary)
    order(promoted, "NO", "ONE")  # The failover is never announced.
    start(world, primary)
    order(stray, primary.address.host, primary.address.port)
    wait_for(world, lambda: primary.data.replication.guard.ahead)
    sentinel.process.thaw()
    assert world.timeline.wait_for_line("+switch-master", 60)
    settle(world)
    assert primary.call("MGET", "early", "later", "stray") == [b"1", b"1", None]


@simulated(
    topology="sentinel", replicas=1, persistence="always", sentinel=SentinelSettings(1, 1, has_read_only_configs=True)
)
def test_stray_does_not_win_by_restarting_again(world: World) -> None:
    """Its second start loads the writes of its first, which then look like those of the primary."""
    (stray, primary), [sentinel] = world.data_nodes, world.sentinels
    complete_failover(world, sentinel)
    sentinel.process.freeze()
    shut_down(stray)
    primary.call("SET", "later", 1)
    kill(primary)
    start(world, stray)
    stray.call("SET", "stray", "x" * 10_000)
    shut_down(stray)
    start(world, stray)
    start(world, primary)
    sentinel.process.thaw()
    settle(world)
    assert stray.call("KEYS", "*") == [b"later"]
    assert has_set_aside(stray, b"stray")


@simulated(
    topology="sentinel", replicas=2, persistence="rdb", sentinel=SentinelSettings(1, 1, has_read_only_configs=True)
)
def test_chosen_stray_wins_with_a_snapshot_from_before_the_choice(world: World) -> None:
    """The snapshot does not show that a Sentinel has adopted the stray's writes. Only that Sentinel knows."""
    (first, chosen, other), [sentinel] = world.data_nodes, world.sentinels
    chosen.call("REPLICAOF", "NO", "ONE")
    first.call("SET", "abandoned", "x" * 10_000)
    chosen.call("SET", "adopted", 1)
    wait_for(world, lambda: other.call("GET", "abandoned"))
    for node in world.data_nodes:
        node.call("SAVE")
    follow(other, chosen)
    follow(first, chosen)
    assert world.timeline.wait_for_line("+failover-end", 120)
    settle(world)
    assert sentinel.monitor.group.primary.address.port == chosen.address.port
    sentinel.process.freeze()
    for node in world.data_nodes:
        kill(node)
    for node in (chosen, other, first):
        start(world, node)
    sentinel.process.thaw()
    assert world.timeline.wait_for_line("+failover-end", 120)
    assert sentinel.monitor.group.primary.address.port == chosen.address.port
    assert chosen.call("KEYS", "*") == [b"adopted"]


@simulated(
    topology="sentinel", replicas=1, persistence="rdb", sentinel=SentinelSettings(1, 1, has_read_only_configs=True)
)
def test_failover_waits_for_a_primary_that_loads_its_data_as_a_replica(world: World) -> None:
    (stray, primary), [sentinel] = world.data_nodes, world.sentinels
    complete_failover(world, sentinel)
    stray.call("REPLICAOF", "NO", "ONE")
    primary.call("SET", "later", 1)
    primary.call("SAVE")
    kill(primary)
    primary.arguments += ["--key-load-delay", "1000000"]
    primary.start()
    world.scheduler.sleep(0.2)
    request_failover(sentinel)
    assert world.timeline.wait_for_line("+failover-end", 60)
    assert sentinel.monitor.group.primary.address.port == primary.address.port


@simulated(topology="sentinel", replicas=2, persistence="none", sentinel=SentinelSettings(1, 1))
def test_stray_that_is_demoted_first_does_not_replace_an_empty_primary(world: World) -> None:
    (primary, early, late), [sentinel] = world.data_nodes, world.sentinels
    primary.call("SET", "first", 1)
    settle(world)
    early.call("REPLICAOF", "NO", "ONE")
    early.call("SET", "stray", 1)
    primary.call("SET", "later", "x" * 1000)
    wait_for(world, lambda: late.call("GET", "later"))
    late.call("REPLICAOF", "NO", "ONE")
    kill(primary)
    start(world, primary)
    wait_for(world, lambda: sentinel.monitor.group.primary.report.run_id == primary.data.run_id)
    with early.connect() as connection:
        connection.call("CLIENT", "SETNAME", "sentinel-other-cmd")
        connection.call("REPLICAOF", primary.address.host, primary.address.port)
    assert world.timeline.wait_for_line("+switch-master", 60)
    assert sentinel.monitor.group.primary.address.port == late.address.port
