"""Sentinel's guarantees on simulated nodes. The simulation itself checks the votes and the leaders of every epoch."""

from copy import deepcopy
from functools import partial
from itertools import accumulate, product
from math import inf

import pytest
from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.node.replication.lineage import Conflict
from pyredis_cluster.node.replication.restart_guard import HELLO_CHANNEL
from pyredis_cluster.node.sentinel.core.messages import Address, Hello
from pyredis_cluster.node.sentinel.core.signatures import sign

from tests.node.sentinel.group import (
    DOWN_AFTER_S,
    PASSWORD,
    Group,
    begin_outage,
    break_pauses,
    end_outage,
    is_writable,
    kill,
    read_writes,
    request_failover,
    shut_down,
    simulated_group,
    with_seeds,
)
from tests.simulator.nodes.machine.disk import Directory
from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.settings import SentinelSettings
from tests.simulator.nodes.world import CONFIG_FILE, Node, World
from tests.support.simulated import simulated

exhaustive = pytest.mark.exhaustive


def config_of(node: Node) -> bytearray:
    return node.machine.disk.find(CONFIG_FILE).data


def identify(sentinel: Node) -> tuple[Address, str]:
    return Address(sentinel.address.host, sentinel.address.port), sentinel.call("SENTINEL", "MYID").decode()


# Planned failovers


@with_seeds(1, 6, 60)
@simulated_group()
def test_manual_failover_loses_no_write(world: World, seed: int) -> None:
    """This holds for concurrent requests, a pause that has no effect, and a leader that crashes or stalls."""
    group = Group(world)
    group.vary_latency()
    for server in group.servers if seed % 2 == 0 else ():
        break_pauses(server)
    for sentinel in group.sentinels[: group.rng.randint(1, 3)]:
        world.operator.spawn("request", partial(request_failover, sentinel))
    leader = group.wait_for_event("+selected-slave" if seed % 3 else "+promoted-slave")
    if seed % 3 == 1:
        kill(leader)
        group.sleep(12)
        leader.start()
    elif seed % 3 == 2:
        leader.process.freeze()
        group.sleep(12)
        leader.process.thaw()
    assert not group.find_lost_writes()


@exhaustive
@pytest.mark.parametrize("do_pauses_work", [True, False])
@simulated_group(replicas=1)
def test_manual_failover_is_abandoned_if_the_replica_does_not_catch_up(world: World, do_pauses_work: bool) -> None:
    group = Group(world)
    primary, replica = group.servers
    if not do_pauses_work:
        break_pauses(primary)
    group.set_lagging(replica, True)
    group.sleep(1)
    request_failover(group.sentinels[0])
    assert group.wait_until_stable() is primary
    assert group.count("-failover-abort-slave-timeout") == 1
    assert not group.find_lost_writes()


@exhaustive
@pytest.mark.parametrize("outage", ["BUSY", "LOADING", "MISCONF", "restart"])
@pytest.mark.parametrize("outage_s", [1.4, 4.4])
@simulated_group(replicas=1, quorum=4, persistence="always")
def test_manual_failover_hands_over_from_a_primary_that_has_just_recovered(
    world: World, outage: str, outage_s: float
) -> None:
    group = Group(world)
    primary, replica = group.servers
    group.set_lagging(replica, True)
    (kill if outage == "restart" else partial(begin_outage, code=outage))(primary)
    group.sleep(outage_s)
    (group.restart if outage == "restart" else end_outage)(primary)
    request_failover(group.sentinels[0])
    group.sleep(2)
    group.set_lagging(replica, False)
    assert group.wait_until_stable() is replica
    assert not group.find_lost_writes()


@exhaustive
@pytest.mark.parametrize("command", ["config", "client", "slaveof"])
@pytest.mark.parametrize("hardened", [[0], [1], [0, 1]], ids=str)
@simulated_group(replicas=1)
def test_manual_failover_leaves_a_primary_whichever_command_is_denied(
    world: World, command: str, hardened: list[int]
) -> None:
    group = Group(world)
    for index in hardened:
        group.servers[index].call("ACL", "SETUSER", "default", f"-{command}")
    request_failover(group.sentinels[0])
    assert not group.find_lost_writes()
    assert group.count("+promoted-slave") == (command == "config")


@exhaustive
@simulated_group(replicas=1)
def test_manual_failover_loses_no_write_if_only_its_sentinel_stops_hearing_the_primary(world: World) -> None:
    group = Group(world)
    (primary, replica), sentinel = group.servers, group.sentinels[0]
    with world.partition([primary], [sentinel, replica]):
        request_failover(sentinel)
        group.sleep(4 * DOWN_AFTER_S + 4)
    assert not group.find_lost_writes()


@exhaustive
@simulated_group(replicas=1)
def test_delayed_manual_failover_does_not_promote_the_replica_of_a_newer_primary(world: World) -> None:
    group = Group(world)
    (old, new), (late, *others) = group.servers, group.sentinels
    with world.partition([late], [new, *others]):
        with world.partition([late], [old]):
            request_failover(late)
            request_failover(others[0])
            group.wait_for_event("+failover-end")
            for sentinel in others:
                sentinel.process.freeze()  # Their hellos would end the attempt.
            wait_for(world, lambda: late.monitor.failover.state == "select_slave")
            wait_for(world, lambda: late.monitor.group.replicas[0].is_down)
        group.sleep(6)
    for sentinel in others:
        sentinel.process.thaw()
    assert group.count("+promoted-slave") == 1
    assert not group.find_lost_writes()


def switch_by_hand(group: Group, address: tuple[str, int]) -> None:
    """Make the second server the primary without a loss. The first follows it under this address."""
    old, new, *_ = group.servers
    old.call("CLIENT", "PAUSE", 5000, "WRITE")
    group.sleep(1)
    new.call("REPLICAOF", "NO", "ONE")
    old.call("REPLICAOF", *address)
    old.call("CLIENT", "UNPAUSE")
    group.sleep(1)


@exhaustive
@simulated_group(replicas=1)
def test_manual_failover_keeps_a_primary_that_its_predecessor_follows_under_an_alias(world: World) -> None:
    group = Group(world)
    (old, new), sentinel = group.servers, group.sentinels[0]
    switch_by_hand(group, group.add_alias(new))
    with world.partition([sentinel], [old]):
        request_failover(sentinel)
        group.sleep(0.3)
    with world.partition([sentinel], [new]):  # The follower's report is the later one, and has the higher offset.
        new.call("SET", "counter", "x" * 1000)
        group.wait_for_event("+selected-slave", 0)
        assert sentinel.monitor.failover.selected.address.port == new.address.port
    assert group.wait_until_stable() is new


@exhaustive
@simulated_group()
def test_manual_failover_does_not_wait_for_a_successor_that_is_down(world: World) -> None:
    group = Group(world)
    (_, new, _), sentinel = group.servers, group.sentinels[0]
    switch_by_hand(group, new.client_endpoint)
    kill(new)
    group.sleep(DOWN_AFTER_S + 1.5)
    request_failover(sentinel)
    group.sleep(3)
    assert group.count("+promoted-slave") == 1


@with_seeds(0, 6, 60)
@simulated_group(replicas=1)
def test_manual_failover_loses_no_write_whenever_the_primary_falters(world: World, seed: int) -> None:
    group = Group(world)
    rng, (primary, replica) = group.rng, group.servers
    for sentinel in group.sentinels:
        sentinel.call("SENTINEL", "SET", SERVICE_NAME, "down-after-milliseconds", 30_000)
    group.vary_latency()
    world.scheduler.call_later(1, lambda: world.operator.spawn("ask", partial(request_failover, group.sentinels[0])))
    if rng.random() < 0.5:
        group.set_lagging(replica, True)
    else:
        group.sleep(1 + rng.uniform(0, 0.15 + 15 * world.network.latency_s))
    if code := ["", "BUSY", "LOADING", "MISCONF"][seed % 4]:
        begin_outage(primary, code)
    else:
        primary.process.freeze()
    group.sleep(rng.uniform(0, 8))
    end_outage(primary)
    primary.process.thaw()
    group.sleep(1)
    group.set_lagging(replica, False)
    group.sleep(8)
    assert is_writable(group.primary_of(group.sentinels[0]))
    assert not group.find_lost_writes()


@exhaustive
@pytest.mark.parametrize("may_configure", [True, False])
@simulated_group(replicas=1)
def test_primary_hands_over_only_if_it_will_reject_writes(world: World, may_configure: bool) -> None:
    group = Group(world)
    primary, replica = group.servers
    primary.call("CONFIG", "SET", "replica-read-only", "no")
    primary.call("ACL", "SETUSER", "default", "+config" if may_configure else "-config")
    request_failover(group.sentinels[0])
    assert group.wait_until_stable() is (replica if may_configure else primary)
    assert primary.data.config.replica_read_only is may_configure


# Primaries that restart with less data


def start_with_data(world: World) -> Group:
    """Return a group that has more data than its client writes in a minute."""
    world.data_nodes[0].call("SET", "old", "x" * 30_000)
    wait_for(world, lambda: all(each.call("EXISTS", "old") for each in world.data_nodes))
    return Group(world)


@with_seeds(0, 6, 60)
@simulated_group(sentinels=1, quorum=1)
def test_replicated_writes_survive_an_empty_restart_of_the_primary_at_any_time(world: World, seed: int) -> None:
    group = Group(world)
    group.vary_latency()
    (sentinel,), (primary, *replicas) = group.sentinels, group.servers
    replicated = set.intersection(*map(read_writes, replicas))
    if seed % 3:
        (partial(kill, primary) if seed % 3 == 1 else partial(request_failover, sentinel))()
        group.wait_for_event(group.rng.choice(["+switch-master", "+slave-reconf-sent", "+failover-end"]))
    else:
        world.operator.spawn("reset", partial(sentinel.call, "SENTINEL", "RESET", SERVICE_NAME))
        assert world.timeline.wait_for_line("+reset-master", 1)
    group.restart(group.primary_of(sentinel))
    group.sleep(20)
    assert is_writable(group.primary_of(sentinel))
    assert replicated and replicated <= read_writes(group.primary_of(sentinel))


@exhaustive
@simulated_group(replicas=1)
def test_failover_waits_for_the_stalled_replica_that_is_ahead(world: World) -> None:
    group = Group(world)
    primary, replica = group.servers
    with world.partition([primary], group.sentinels):
        group.restart(primary)
        assert world.timeline.wait_for_line("restarted with less data", 10)
        replica.process.freeze()
    group.sleep(7)
    replica.process.thaw()
    group.sleep(2)
    assert is_writable(replica)


@with_seeds(1, 8, 60)
@simulated_group(replicas=1, quorum=1, persistence="rdb")
def test_planned_restart_loses_no_write_if_a_sentinel_misses_the_election(world: World, seed: int) -> None:
    """That Sentinel sees the primary return while the leader stalls, as when both share a host that reboots."""
    group = Group(world)
    group.vary_latency()
    primary, absent = group.servers[0], group.sentinels[0]
    kill(absent)
    shut_down(primary)
    leader = group.wait_for_event(["+elected-leader", "+selected-slave"][seed % 2], round_trips_max=0)
    leader.process.freeze()
    primary.start()
    absent.start()
    group.sleep(1.5)
    leader.process.thaw()
    assert not group.find_lost_writes()


@exhaustive
@pytest.mark.parametrize("is_forced", [False, True])
@simulated_group(persistence="always")
def test_empty_replica_that_returns_first_erases_no_copy(world: World, is_forced: bool) -> None:
    group = start_with_data(world)
    _, empty, other = group.servers
    written = read_writes(other)
    for server in group.servers:
        kill(server)
    empty.machine.disk.remove("/data/appendonlydir")
    empty.start()
    group.sleep(4 * DOWN_AFTER_S)
    assert group.count("-failover-abort-no-good-slave") and not is_writable(empty)
    if is_forced:
        request_failover(group.sentinels[0])
        group.wait_for_event("+promoted-slave")
    for server in group.servers:
        server.start()
    assert written <= read_writes(group.wait_until_stable())


@exhaustive
@pytest.mark.parametrize("lost", ["/data/appendonlydir", "/data"])
@simulated_group(sentinels=1, quorum=1, replicas=1, persistence="always")
def test_primary_that_has_lost_its_files_yields_to_a_late_replica(world: World, lost: str) -> None:
    group = start_with_data(world)
    (sentinel,), (primary, replica) = group.sentinels, group.servers
    replicated = read_writes(replica)
    for node in world.nodes:
        kill(node)
    primary.machine.disk.remove(lost)
    primary.machine.disk.mkdir(lost)
    primary.start()
    sentinel.start()
    group.sleep(15)
    sentinel.call("SENTINEL", "RESET", SERVICE_NAME)
    group.sleep(15)
    replica.start()
    assert replicated and replicated <= read_writes(group.wait_until_stable())


@exhaustive
@simulated_group(sentinels=1, quorum=1, replicas=1)
def test_empty_primary_does_not_erase_a_replica_that_may_not_lead(world: World) -> None:
    group = start_with_data(world)
    primary, replica = group.servers
    replica.call("CONFIG", "SET", "replica-priority", 0)
    group.wait_until_stable()
    replicated = read_writes(replica)
    group.restart(primary)
    group.sleep(15)
    replica.call("CONFIG", "SET", "replica-priority", 1)
    assert replicated <= read_writes(group.wait_until_stable())


def keep_diverged_replica(group: Group, primary: Node) -> None:
    """Choose a replica's data as the guide says. A primary that has loaded writes of its own does not yield."""
    group.sleep(10)
    links = {server: server.data.replication.link for server in group.servers}
    if diverged := [server for server, link in links.items() if link and link.conflict is Conflict.DIVERGED]:
        best = max(diverged, key=lambda server: server.data.replication.offset)
        best.call("REPLICAOF", "NO", "ONE")
        primary.call("REPLICAOF", best.address.host, best.address.port)


@with_seeds(0, 6, 100)
@simulated_group(sentinels=1, quorum=1, persistence="always")
def test_good_copy_survives_a_blackout_whichever_server_returns_first(world: World, seed: int) -> None:
    group = start_with_data(world)
    group.wait_until_stable()
    old = {server: deepcopy(server.machine.disk.find("/data")) for server in group.servers}
    configs = {server: config_of(server).copy() for server in group.servers}
    if seed % 2:
        request_failover(group.sentinels[0])
    primary = group.wait_until_stable()
    replicated = set.intersection(*map(read_writes, group.servers))
    for server in group.servers:
        kill(server)
        config_of(server)[:] = configs[server]
    replaced = group.rng.sample(group.servers, 2)
    has_lost_data, was_killed = primary in replaced, False
    for server in replaced:
        is_old = server is not primary and group.rng.random() < 0.5
        server.machine.disk.root.change({"data": old[server] if is_old else Directory()})
    group.restart(group.sentinels[0])
    for server in group.rng.sample(group.servers, 3):
        server.start()
        group.sleep(group.rng.choice([0, 1, 8]))
        if primary.is_running and group.rng.random() < 0.3:
            kill(primary)
            was_killed = True
    primary.start()
    if has_lost_data and was_killed:
        keep_diverged_replica(group, primary)
    assert replicated <= read_writes(group.wait_until_stable())


@exhaustive
@pytest.mark.parametrize("is_restart", [True, False], ids=["restart", "FAILOVER"])
@simulated_group(persistence="always")
def test_primary_that_follows_another_server_loses_no_write(world: World, is_restart: bool) -> None:
    group = Group(world)
    first, *others = group.servers
    if is_restart:
        for server in others:
            server.call("ACL", "SETUSER", "default", "-config")
        kill(first)
        group.acknowledged &= read_writes(group.wait_until_stable())
        for server in others:
            kill(server)
        for server in group.servers:
            server.start()
    else:
        first.call("FAILOVER")
    assert not group.find_lost_writes()
    assert group.wait_until_stable() is not first


@exhaustive
@simulated_group(replicas=1)
def test_sentinels_that_start_long_after_the_primary_died_promote_its_replica(world: World) -> None:
    group = Group(world)
    primary, replica = group.servers
    for node in (*group.sentinels, primary):
        kill(node)
    group.sleep(30 * DOWN_AFTER_S)
    for sentinel in group.sentinels:
        sentinel.start()
    assert group.wait_until_stable() is replica


@pytest.mark.parametrize("has_old_file", [False, pytest.param(True, marks=exhaustive)])
@simulated_group()
def test_best_copy_replaces_a_primary_that_has_lost_data_whatever_the_priorities(
    world: World, has_old_file: bool
) -> None:
    group = Group(world)
    primary, lagging, current = group.servers
    if has_old_file:
        primary.call("SAVE")
        group.sleep(1)
    lagging.call("CONFIG", "SET", "replica-priority", 1)
    group.set_lagging(lagging, True)
    group.sleep(1)
    replicated = read_writes(current)
    group.restart(primary)
    assert group.wait_until_stable() is current
    assert replicated <= read_writes(current)


@exhaustive
@pytest.mark.parametrize("is_demoted", [False, True])
@simulated_group()
def test_higher_offset_in_an_abandoned_history_does_not_win(world: World, is_demoted: bool) -> None:
    group = Group(world)
    former, *replicas = group.servers
    for replica in replicas:
        group.set_lagging(replica, True)
    former.call("SET", "abandoned", "x" * 100_000)
    former.call("SAVE")
    former.machine.cut_power()
    primary = group.wait_until_stable()
    world.network.cuts.clear()
    group.set_lagging(former, True, primary)
    if is_demoted:
        config_of(former).extend(f"replicaof {primary.address.host} {primary.address.port}\n".encode())
    former.start()
    group.sleep(2)
    assert former.data.replication.offset > primary.data.replication.offset
    group.restart(primary)
    assert group.wait_until_stable() not in (former, primary)


# Elections and the choice of a replica


@exhaustive
@simulated_group(quorum=1)
def test_only_an_operator_can_fail_over_without_a_majority(world: World) -> None:
    group = Group(world)
    for node in (group.servers[0], *group.sentinels[1:]):
        kill(node)
    group.sleep(15)
    assert group.count("+odown") and not group.count("+elected-leader")
    request_failover(group.sentinels[0])
    assert group.wait_until_stable() is not group.servers[0]


@exhaustive
@pytest.mark.parametrize(("priorities", "winner"), [((100, 100), 2), ((1, 100), 1), ((100, 0), 1)])
@simulated_group()
def test_replica_is_chosen_by_priority_and_then_offset(world: World, priorities: tuple[int, int], winner: int) -> None:
    group = Group(world)
    primary, *replicas = group.servers
    for replica, priority in zip(replicas, priorities, strict=True):
        replica.call("CONFIG", "SET", "replica-priority", priority)
    group.set_lagging(replicas[0], True)
    group.sleep(1)
    kill(primary)
    assert group.wait_until_stable() is group.servers[winner]


@exhaustive
@pytest.mark.parametrize("limit", [1, 2])
@simulated_group(replicas=4)
def test_parallel_syncs_limits_the_replicas_that_are_reconfigured_at_once(world: World, limit: int) -> None:
    group = Group(world)
    for sentinel in group.sentinels:
        sentinel.call("SENTINEL", "SET", SERVICE_NAME, "parallel-syncs", limit)
    kill(group.servers[0])
    group.wait_until_stable()
    changes = {"+slave-reconf-sent": 1, "+slave-reconf-done": -1}
    assert max(accumulate(changes.get(name, 0) for name in group.list_events())) == limit


@exhaustive
@simulated_group(sentinels=1, quorum=1, replicas=1)
def test_stalled_sentinel_does_not_act_until_tilt_ends(world: World) -> None:
    group = Group(world)
    (sentinel,), (primary, replica) = group.sentinels, group.servers
    sentinel.process.freeze()
    kill(primary)
    group.sleep(3)
    sentinel.process.thaw()
    group.sleep(29)
    assert group.count("+tilt") == 1 and not group.count("+sdown")
    assert group.wait_until_stable() is replica


@exhaustive
@simulated_group(sentinels=1, quorum=1, replicas=1)
def test_leader_that_has_stalled_stands_again_when_tilt_ends(world: World) -> None:
    group = Group(world)
    (leader,), (primary, replica) = group.sentinels, group.servers
    leader.call("SENTINEL", "SET", SERVICE_NAME, "failover-timeout", 180_000)
    kill(primary)
    assert world.timeline.wait_for_line("MASTER MODE enabled", 10)
    leader.process.freeze()
    group.sleep(3)
    leader.process.thaw()
    group.sleep(32)
    assert is_writable(replica) and group.count("+elected-leader") == 2


@exhaustive
@simulated_group(sentinels=2, replicas=1)
def test_sentinel_that_cannot_save_does_not_vote(world: World) -> None:
    group = Group(world)
    disk, (primary, replica) = group.sentinels[0].machine.disk, group.servers
    disk.free_bytes = 0
    kill(primary)
    group.sleep(30)
    assert not group.count("+elected-leader")
    disk.free_bytes = inf
    assert group.wait_until_stable() is replica


@simulated_group(sentinels=1, quorum=1, replicas=1)
def test_primary_that_recovers_during_the_election_is_kept(world: World) -> None:
    group = Group(world)
    disk, primary = group.sentinels[0].machine.disk, group.servers[0]
    disk.free_bytes = 0
    primary.process.freeze()
    group.sleep(2 * DOWN_AFTER_S)
    primary.process.thaw()
    group.sleep(1)
    disk.free_bytes = inf
    assert group.wait_until_stable() is primary
    assert group.count("-failover-abort-master-recovered") == 1
    kill(primary)
    assert world.timeline.wait_for_line("+switch-master", 2 * DOWN_AFTER_S)


# Slow machines


@exhaustive
@simulated(topology="sentinel", replicas=1, slow_s=0.15)
def test_sentinel_waits_for_replies_that_come_within_its_timeout(world: World) -> None:
    world.scheduler.sleep(20)  # Sentinel never drops a new link.
    [primary], first_line = world.list_primaries(), len(world.timeline.lines)
    primary.machine.delay_s = 0.4 * world.settings.sentinel.down_after_ms / 1000
    world.scheduler.sleep(300)
    assert not [line for line in world.timeline.lines[first_line:] if "+sdown" in line]


@exhaustive
@simulated(topology="sentinel", replicas=2, slow_s=0.15)
def test_polls_do_not_pile_up_at_a_slow_server_during_a_failover(world: World) -> None:
    (_, _, slow), leader = world.data_nodes, world.sentinels[0]
    [server] = (each for each in leader.monitor.group.replicas if each.address.port == slow.address.port)
    slow.process.freeze()
    request_failover(leader)
    world.scheduler.sleep(3)
    assert leader.monitor.failover is not None
    assert len(server.link.pending) < 15


@with_seeds(0, 2, 20)
@pytest.mark.parametrize("is_planned", [False, True])
@simulated(
    topology="sentinel",
    persistence="always",
    sentinel=SentinelSettings(3, 2, 5000, 180_000, timing={}),
    directives={"repl-timeout": 60, "tcp-keepalive": 300},
)
def test_failover_ends_if_every_fsync_and_round_trip_takes_a_second(world: World, seed: int, is_planned: bool) -> None:
    primary, replica = world.data_nodes
    world.network.draw_delay_s, world.network.buffer_bytes = lambda *_: 0.5, 1 << 20
    for node in world.nodes:
        node.machine.disk.sync_s, node.machine.disk.rng.random = 1, lambda: 0.999
    world.scheduler.sleep(10)
    if is_planned:
        world.sentinels[0].call("SENTINEL", "FAILOVER", SERVICE_NAME, timeout_ms=20_000)
    else:
        kill(primary)
    assert world.timeline.wait_for_line("+switch-master", 60)
    world.scheduler.sleep(30)
    assert {each.monitor.group.primary.address.port for each in world.sentinels} == {replica.address.port}
    assert not replica.data.state.is_replica
    assert not [line for line in world.timeline.lines if "+tilt" in line]


# Hellos and addresses


@exhaustive
@simulated_group(password=PASSWORD)
def test_forged_hello_changes_nothing(world: World) -> None:
    group = Group(world)
    group.unprotect_hellos()
    trap, (peer, peer_id), replica = Address("10.6.6.6", 1), identify(group.sentinels[0]), group.servers[1].address
    before = [bytes(config_of(each)) for each in group.sentinels]
    senders = product([trap, peer], ["f" * 40, peer_id])
    for server, sender, primary in product(group.servers, senders, [trap, Address(replica.host, replica.port)]):
        hello, run_id = str(Hello(*sender, 9, SERVICE_NAME, primary, 9)), server.data.run_id
        signed = [sign(hello, run_id, ["", "guess"]), sign(hello, run_id, []), sign(hello, "x", [PASSWORD])]
        for text in (hello, f"{hello},", hello.encode() + b",\xff", *signed):
            assert server.call("PUBLISH", HELLO_CHANNEL, text) == len(group.sentinels)
    assert group.wait_until_stable() is group.servers[0]
    assert [*map(config_of, group.sentinels)] == before


@exhaustive
@simulated_group(sentinels=2, replicas=1, password=PASSWORD)
def test_failover_by_an_unreachable_peer_that_does_not_sign_is_not_undone(world: World) -> None:
    group = Group(world)
    group.unprotect_hellos()
    peer, promoted = group.sentinels[1], group.servers[1]
    hello = Hello(*identify(peer), 1, SERVICE_NAME, Address(promoted.address.host, promoted.address.port), 1)
    kill(peer)
    promoted.call("REPLICAOF", "NO", "ONE")
    for _ in range(20):
        promoted.call("PUBLISH", HELLO_CHANNEL, str(hello))
        group.sleep(2)
    assert is_writable(promoted)


@exhaustive
@pytest.mark.parametrize("index", [0, 1], ids=["primary", "replica"])
@pytest.mark.parametrize("fault", ["none", "failover", "crash"])
@simulated_group(sentinels=1, replicas=1, quorum=1)
def test_server_with_two_addresses_counts_once(world: World, index: int, fault: str) -> None:
    group = Group(world)
    (sentinel,), (host, port) = group.sentinels, group.add_alias(group.servers[index])
    config_of(sentinel).extend(f"sentinel known-replica {SERVICE_NAME} {host} {port}\n".encode())
    group.restart(sentinel)
    group.sleep(1)
    if fault == "failover":
        request_failover(sentinel)
    elif fault == "crash":
        kill(group.servers[0])
    group.sleep(30)
    group.servers[0].start()
    assert group.wait_until_stable() is group.servers[fault != "none"]
    assert group.count("-slave-alias") == 1


@exhaustive
@simulated_group(sentinels=1, replicas=1, quorum=1)
def test_planned_failover_promotes_a_replica_that_follows_an_alias(world: World) -> None:
    group = Group(world)
    primary, replica = group.servers
    replica.call("REPLICAOF", *group.add_alias(primary))
    wait_for(world, lambda: replica.data.replication.link_up)
    request_failover(group.sentinels[0])
    assert group.wait_until_stable() is replica
    assert not group.count("-failover-abort-no-good-slave")
