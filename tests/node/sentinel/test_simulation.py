"""Sentinel's guarantees in virtual time. The simulation itself checks the votes and the leaders of every epoch."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import accumulate, product
from random import Random

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.config.config import SentinelLine
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.replication.restart_guard import HELLO_CHANNEL
from pyredis_cluster.node.sentinel.core.messages import Address, Hello
from pyredis_cluster.node.sentinel.core.signatures import sign

from tests.node.sentinel.simulation import DOWN_AFTER_MS, NAME, PORT, Host, SimSentinel, SimServer, World

STAGES = ("+vote-for-leader", "+elected-leader", "+selected-slave", "+promoted-slave", "+slave-reconf-sent")


def with_seeds(default: int, long: int) -> pytest.MarkDecorator:
    batches = [pytest.param(range(first, first + 50), marks=pytest.mark.long) for first in range(0, long, 50)]
    return pytest.mark.parametrize("seeds", [range(default), *batches], ids=str)


def request_failover(sentinel: SimSentinel) -> None:
    with suppress(CommandError):
        sentinel.handle(sentinel.monitor.start_manual_failover)


def inject_fault(host: Host) -> None:
    world = host.world
    match world.rng.choice(["kill", "restart", "freeze", "isolate", "partition", "disk", "failover"]), host:
        case "kill", _:
            host.kill()
        case "restart", _:
            host.kill()
            host.start()
        case "freeze", _:
            host.is_frozen = not host.is_frozen
        case "partition", _:
            for each in world.hosts.values():
                each.side = world.rng.randrange(2)
        case "disk", SimSentinel():
            host.is_disk_full = True
        case "disk", SimServer():
            restart_with(host, world.rng.choice([0, len(host.writes) // 2]))
        case "failover", SimSentinel(is_up=True, is_frozen=False):
            request_failover(host)
        case _:
            host.side = 2


def restart_with(server: SimServer, writes: int) -> None:
    server.kill()
    del server.writes[writes:]
    server.start()


@with_seeds(6, 2000)
def test_one_leader_per_epoch_and_one_primary_after_healing(seeds: range) -> None:
    for seed in seeds:
        print("seed", seed)
        rng = Random(seed)
        world = World(seed, sentinels=rng.randint(3, 5), replicas=rng.randint(1, 3), quorum=rng.randint(1, 3))
        for _ in range(8):
            world.triggers[rng.choice(STAGES)] = inject_fault
            inject_fault(rng.choice([rng.choice(world.sentinels).primary, rng.choice([*world.hosts.values()])]))
            world.run(rng.randrange(3 * DOWN_AFTER_MS))
            if rng.random() < 0.3:
                world.heal()
        world.heal()
        world.run_until_stable()


@with_seeds(12, 500)
def test_manual_failover_loses_no_write(seeds: range) -> None:
    """This holds for concurrent requests, a pause that has no effect, and a leader that crashes or stalls."""
    for seed in seeds:
        world = World(seed)
        world.do_pauses_work = seed % 2 == 0
        if seed % 3 == 1:
            world.triggers["+selected-slave"] = SimSentinel.kill
        elif seed % 3 == 2:
            world.triggers["+selected-slave"] = lambda leader: setattr(leader, "is_frozen", True)
        for sentinel in world.sentinels[: world.rng.randint(1, 3)]:
            request_failover(sentinel)
        world.run(12_000)
        assert seed % 3 or world.count("+promoted-slave"), seed
        world.heal()
        assert world.run_until_stable().writes == world.acknowledged, seed


@pytest.mark.parametrize("do_pauses_work", [True, False])
def test_manual_failover_is_abandoned_if_the_replica_does_not_catch_up(do_pauses_work: bool) -> None:
    world = World(0, replicas=1)
    primary, replica = world.servers
    world.do_pauses_work, replica.is_lagging = do_pauses_work, True
    world.run(1000)
    request_failover(world.sentinels[0])
    assert world.run_until_stable() is primary
    assert world.count("-failover-abort-slave-timeout") == 1
    assert primary.writes == world.acknowledged


@pytest.mark.parametrize("outage", ["BUSY", "LOADING", "MISCONF", "restart"])
@pytest.mark.parametrize("outage_ms", [1400, 4400])
def test_manual_failover_hands_over_from_a_primary_that_has_just_recovered(outage: str, outage_ms: int) -> None:
    world = World(0, replicas=1, quorum=4)
    primary, replica = world.servers
    if outage == "restart":
        primary.kill()
    primary.pong, replica.is_lagging = ResponseError(outage), True
    world.run(outage_ms)
    if outage == "restart":
        primary.start()
    primary.pong = "PONG"
    request_failover(world.sentinels[0])
    world.run(2000)
    replica.is_lagging = False
    assert world.run_until_stable() is replica
    assert replica.writes == world.acknowledged


@pytest.mark.parametrize("command", ["CONFIG", "CLIENT", "SLAVEOF"])
@pytest.mark.parametrize("hardened", [[0], [1], [0, 1]], ids=str)
def test_manual_failover_leaves_a_primary_whichever_command_is_denied(command: str, hardened: list[int]) -> None:
    world = World(0, replicas=1)
    for index in hardened:
        world.servers[index].denied_command = command
    request_failover(world.sentinels[0])
    assert world.run_until_stable().writes == world.acknowledged
    assert world.count("+promoted-slave") == (command == "CONFIG")


@with_seeds(12, 500)
def test_manual_failover_loses_no_write_whenever_the_primary_falters(seeds: range) -> None:
    for seed in seeds:
        world = World(seed, replicas=1)
        rng, (primary, replica) = world.rng, world.servers
        for sentinel in world.sentinels:
            sentinel.monitor.group.settings.down_after_ms = 30_000
        errors = [("pong", ResponseError(code)) for code in ("BUSY", "LOADING", "MISCONF")]
        name, value = [("is_frozen", True), *errors][seed % 4]
        start_ms = rng.choice([0, 1000 + rng.randrange(150 + 10 * world.latency_max_ms)])
        end_ms = start_ms + rng.randrange(1, 8000)
        world.after(start_ms, partial(setattr, primary, name, value))
        world.after(end_ms, partial(setattr, primary, name, getattr(primary, name)))
        world.after(1000, partial(request_failover, world.sentinels[0]))
        replica.is_lagging = start_ms == 0
        world.run(end_ms + 1000)
        replica.is_lagging = False
        world.run(8000)
        assert world.sentinels[0].primary.is_writable, seed
        assert world.run_until_stable().writes == world.acknowledged, seed


@with_seeds(12, 500)
def test_replicated_writes_survive_an_empty_restart_of_the_primary_at_any_time(seeds: range) -> None:
    for seed in seeds:
        world = World(seed, sentinels=1, quorum=1)
        (sentinel,), (primary, *replicas) = world.sentinels, world.servers
        replicated = min((each.writes for each in replicas), key=len).copy()
        if seed % 3:
            stage = world.rng.choice(["+switch-master", "+slave-reconf-sent", "+failover-end"])
            world.triggers[stage] = lambda leader: restart_with(leader.primary, 0)
            (primary.kill if seed % 3 == 1 else partial(request_failover, sentinel))()
        else:
            sentinel.handle(sentinel.monitor.reset)
            restart_with(primary, 0)
        world.run(20_000)
        assert sentinel.primary.is_writable, seed
        assert replicated and sentinel.primary.writes[: len(replicated)] == replicated, seed


def test_failover_waits_for_the_stalled_replica_that_is_ahead() -> None:
    world = World(0, replicas=1)
    primary, replica = world.servers
    restart_with(primary, 0)
    while not primary.ahead:
        world.run(1)
    replica.is_frozen = True
    world.run(7000)
    replica.is_frozen = False
    world.run(2000)
    assert replica.is_writable


@pytest.mark.parametrize("denied", ["", "CONFIG"])
def test_primary_hands_over_only_if_it_will_reject_writes(denied: str) -> None:
    world = World(0, replicas=1)
    primary, replica = world.servers
    primary.is_read_only, primary.denied_command = False, denied
    request_failover(world.sentinels[0])
    assert (world.run_until_stable(), primary.is_read_only) == ((primary, False) if denied else (replica, True))


def test_only_an_operator_can_fail_over_without_a_majority() -> None:
    world = World(0, quorum=1)
    for host in (world.servers[0], *world.sentinels[1:]):
        host.kill()
    world.run(15_000)
    assert world.count("+odown") and not world.count("+elected-leader")
    request_failover(world.sentinels[0])
    assert world.run_until_stable() is not world.servers[0]


@pytest.mark.parametrize(("priorities", "winner"), [((100, 100), 2), ((1, 100), 1), ((100, 0), 1)])
def test_replica_is_chosen_by_priority_and_then_offset(priorities: tuple[int, int], winner: int) -> None:
    world = World(0)
    primary, lagging, current = world.servers
    lagging.is_lagging, (lagging.priority, current.priority) = True, priorities
    world.run(1000)
    primary.kill()
    assert world.run_until_stable() is world.servers[winner]


@pytest.mark.parametrize("kept", [0, 10])
def test_best_copy_replaces_a_primary_that_has_lost_data_whatever_the_priorities(kept: int) -> None:
    world = World(0)
    primary, lagging, current = world.servers
    lagging.is_lagging, lagging.priority = True, 1
    world.run(1000)
    replicated = {*current.writes}
    restart_with(primary, kept)
    assert world.run_until_stable() is current
    assert replicated <= {*current.writes}


@pytest.mark.parametrize("limit", [1, 2])
def test_parallel_syncs_limits_the_replicas_that_are_reconfigured_at_once(limit: int) -> None:
    world = World(0, replicas=4)
    for sentinel in world.sentinels:
        sentinel.monitor.group.settings.parallel_syncs = limit
    world.servers[0].kill()
    world.run_until_stable()
    changes = {"+slave-reconf-sent": 1, "+slave-reconf-done": -1}
    assert max(accumulate(changes.get(name, 0) for _, _, name, _ in world.events)) == limit


def test_stalled_sentinel_does_not_act_until_tilt_ends() -> None:
    world = World(0, sentinels=1, quorum=1)
    world.sentinels[0].is_frozen = True
    world.servers[0].kill()
    world.run(3000)
    world.sentinels[0].is_frozen = False
    world.run(29_000)
    assert world.count("+tilt") == 1 and not world.count("+sdown")
    assert world.run_until_stable() is not world.servers[0]


def test_sentinel_that_cannot_save_does_not_vote() -> None:
    world = World(0, sentinels=2)
    world.sentinels[0].is_disk_full = True
    world.servers[0].kill()
    world.run(30_000)
    assert not world.count("+elected-leader")
    world.sentinels[0].is_disk_full = False
    assert world.run_until_stable() is not world.servers[0]


def test_primary_that_recovers_during_the_election_is_kept() -> None:
    world = World(0, sentinels=1, quorum=1)
    (sentinel,), primary = world.sentinels, world.servers[0]
    sentinel.is_disk_full = primary.is_frozen = True
    world.run(2 * DOWN_AFTER_MS)
    primary.is_frozen = False
    world.run(1000)
    sentinel.is_disk_full = False
    assert world.run_until_stable() is primary
    assert world.count("-failover-abort-master-recovered") == 1


@pytest.mark.parametrize("is_demoted", [False, True])
def test_higher_offset_in_an_abandoned_history_does_not_win(is_demoted: bool) -> None:
    world = World(0)
    former = world.servers[0]
    former.kill()
    primary = world.run_until_stable()
    former.writes += range(10_000)
    former.saved_upstream, former.is_lagging = primary.address if is_demoted else None, True
    former.start()
    world.run(2000)
    restart_with(primary, 0)
    assert world.run_until_stable() not in (former, primary)


def publish(server: SimServer, text: str) -> None:
    for client in filter(lambda each: each.is_subscribed, server.clients):
        client.reply(["message", HELLO_CHANNEL, text])


def test_forged_hello_changes_nothing() -> None:
    world = World(0)
    trap, peer = Address("10.6.6.6", 1), world.sentinels[0]
    before = [each.disk for each in world.sentinels]
    senders = product([trap, peer.address], ["f" * 40, peer.core.context.my_id])
    for server, sender, primary in product(world.servers, senders, [trap, world.servers[1].address]):
        hello = str(Hello(*sender, 9, NAME, primary, 9))
        signed = [
            sign(hello, server.run_id, ["", "guess"]),
            sign(hello, server.run_id, []),
            sign(hello, "x", ["secret"]),
        ]
        for text in (hello, f"{hello},", f"{hello},\udcff", *signed):
            publish(server, text)
    assert world.run_until_stable() is world.servers[0]
    assert [each.disk for each in world.sentinels] == before


def test_failover_by_an_unreachable_peer_that_does_not_sign_is_not_undone() -> None:
    world = World(0, sentinels=2)
    peer, promoted = world.sentinels[1], world.servers[1]
    peer.kill()
    promoted._set_upstream(None)
    for _ in range(20):
        publish(promoted, str(Hello(peer.address, peer.core.context.my_id, 1, NAME, promoted.address, 1)))
        world.run(2000)
    assert promoted.is_writable


@pytest.mark.parametrize("index", [0, 1], ids=["primary", "replica"])
@pytest.mark.parametrize("fault", ["none", "failover", "crash"])
def test_server_with_two_addresses_counts_once(index: int, fault: str) -> None:
    world = World(0, sentinels=1, replicas=1, quorum=1)
    (sentinel,), alias = world.sentinels, Address("10.1.0.1", PORT + 1)
    world.aliases[alias] = world.servers[index]
    sentinel.kill()
    sentinel.disk.append(SentinelLine("known-replica", [NAME, *map(str, alias)]))
    sentinel.start()
    world.run(1000)
    if fault == "failover":
        request_failover(sentinel)
    elif fault == "crash":
        world.servers[0].kill()
    world.run(30_000)
    world.heal()
    assert world.run_until_stable() is world.servers[fault != "none"]
    assert world.count("-slave-alias") == 1


def test_planned_failover_promotes_a_replica_that_follows_an_alias() -> None:
    world = World(0, sentinels=1, replicas=1, quorum=1)
    (sentinel,), (primary, replica), alias = world.sentinels, world.servers, Address("10.1.0.1", PORT + 1)
    world.aliases[alias], replica.upstream = primary, alias
    request_failover(sentinel)
    world.run(30_000)
    assert not world.count("-failover-abort-no-good-slave")
    assert world.run_until_stable() is replica
