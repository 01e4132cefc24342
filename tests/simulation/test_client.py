"""The bundled client, while whole nodes migrate slots, fail over and restart."""

import signal
from itertools import islice
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
import redis
from pyredis_cluster import ClusterClient
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.client.core import operations
from pyredis_cluster.client.core.slot_map import parse_slots
from pyredis_cluster.client.transport.connection import Connection

from tests.simulator.nodes.client.changes import fail_over, move_atomically, move_key_by_key, restart_empty
from tests.simulator.nodes.script import settle
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

KEYS = [b"{%d}%d" % (tag, number) for tag in range(24) for number in range(3)]


def connect(world: World, **options: Any) -> ClusterClient:
    client = ClusterClient(world.host_of(world.nodes[0]), world.nodes[0].address.port, **options)
    client.mset(dict.fromkeys(KEYS, 1))
    settle(world)
    return client


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 20))])
@simulated(topology="cluster", shards=2, replicas=1)
def test_scans_miss_no_key(world: World, seed: int) -> None:
    rng, changes = Random(seed), [move_atomically, move_key_by_key, fail_over, restart_empty] * 2
    rng.shuffle(changes)
    scans: list[set[bytes]] = []

    def keep_scanning(client: ClusterClient) -> None:
        while changes:
            scans.append(found := set())
            for key in client.scan_iter(count=3):
                found.add(key)
                world.scheduler.sleep(rng.random() / 200)

    threads = [world.operator.spawn("scan", lambda each=each: keep_scanning(each)) for each in [connect(world)] * 4]
    while changes:
        for _ in changes[-1](world, rng):
            world.scheduler.sleep(rng.random() / 10)
        settle(world)
        changes.pop()
    for thread in threads:
        thread.join()
    assert scans and not [{*KEYS} - found for found in scans if found != {*KEYS}]


@simulated(topology="cluster", shards=2, replicas=0)
def test_scan_raises_while_a_slot_stays_half_moved(world: World) -> None:
    client = connect(world, retry_timeout_ms=500)
    next(move_key_by_key(world, Random(1)))
    with pytest.raises(redis.exceptions.TryAgainError, match="incomplete"):
        list(client.scan_iter())


@pytest.mark.parametrize("rules", ["+@all", "+@all -info"])
@simulated(topology="cluster", shards=2, replicas=0)
def test_scan_follows_slots_to_a_node_that_it_has_finished(world: World, rules: str) -> None:
    first, second = world.nodes
    for node in world.nodes:
        node.call("ACL", "SETUSER", "app", "on", "nopass", "~*", *rules.split())
    scan = connect(world, username="app", protocol=3, decode_responses=True).scan_iter(count=3)
    found = [*islice(scan, first.call("DBSIZE") + 1)]
    second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 8192, 15000, "NODE", first.core.myself.id)
    world.scheduler.sleep(2)
    assert {key.encode() for key in (*found, *scan)} == {*KEYS}


@pytest.mark.parametrize("rule", ["-cluster|nodes", "-cluster|info"])
@simulated(topology="cluster", shards=2, replicas=0)
def test_scan_raises_if_it_may_not_check_the_slots(world: World, rule: str) -> None:
    for node in world.nodes:
        node.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", rule)
    client = connect(world, username="app", password="secret")
    with pytest.raises(redis.exceptions.NoPermissionError, match="target_nodes"):
        next(client.scan_iter())
    assert {*client.scan_iter(target_nodes="primaries")} == {*KEYS}


@pytest.mark.parametrize("restarts", [False, True])
@simulated(topology="standalone", replicas=0, persistence="always")
def test_scan_keeps_its_cursor_only_for_the_same_process(world: World, restarts: bool) -> None:
    [node], scan = world.nodes, connect(world).scan_iter(count=3)
    first = next(scan)
    node.call("CLIENT", "KILL", "TYPE", "normal")
    if restarts:
        node.process.terminate(signal.SIGKILL)
        node.start()
    settle(world)
    assert (first in scan) == restarts


@simulated(topology="cluster", shards=2, replicas=0)
def test_scan_stays_on_a_node_whose_lowest_slots_leave(world: World) -> None:
    (first, second), client, found = world.nodes, connect(world), []
    for slot, key in enumerate(client.scan_iter(count=3)):
        found.append(key)
        if slot < 9:
            first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", second.core.myself.id)
            world.scheduler.sleep(0.3)
            client.connect()
    assert sorted(found) == sorted(KEYS)


@simulated(topology="cluster", shards=2, replicas=0, directives={"cluster-require-full-coverage": "no"})
def test_scan_skips_unassigned_slots_but_not_those_that_its_first_map_lacks(world: World) -> None:
    client = connect(world)
    world.nodes[0].call("CLUSTER", "DELSLOTS", 0)
    world.scheduler.sleep(1)
    scan = client.scan_iter(count=3)
    with patch.object(operations, "parse_slots", lambda *args: parse_slots(*args)[:1]):
        first = next(scan)
    assert {first, *scan} == {*KEYS}


@simulated(topology="cluster", shards=2, replicas=0, uses_hostnames=True, directives={"cluster-node-timeout": 5000})
def test_subscriber_hears_a_node_that_moved_while_it_was_being_connected_to(world: World) -> None:
    near, far = world.nodes
    far.machine.cut_power()
    silent = world.network.machines[far.address.host] = world.add_machine("silent")
    silent.is_on = False
    with Connection(*near.client_endpoint) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        far.move_to(Address(silent.ip, far.address.port))
        far.start()
        world.scheduler.sleep(7)
        far.call("PUBLISH", "news", "hello")
        assert subscriber.receive() == [b"message", b"news", b"hello"]
