"""Steps that each fit, but not together. A node's memory grows with its keys here, and later with its indexes."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
from pyredis_cluster.admin.evictions import hold_eviction
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.node.execution.memory import eviction
from pyredis_cluster.node.modules.builtin.search.index.indexer import Indexer
from pyredis_cluster.node.storage.keyspace.slots import key_slot
from pyredis_cluster.resharding.reshard import Goal, Resharder

from tests.cluster.apply.test_runner import file_of
from tests.simulator.nodes.faults.planner import start_runner
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

KEYS = 20
KEY_BYTES = 100_000
LIMIT_BYTES = 30 * KEY_BYTES
"""Enough for the keys of one shard, but not for those of both."""

in_cache = partial(simulated, topology="cluster", shards=2, replicas=0, directives={"maxmemory-policy": "allkeys-lru"})


def count_keys(node: Node) -> int:
    return len(node.data.keyspace.databases[0])


def simulate_memory(node: Node, extra_bytes: Callable[[], int] = int) -> None:
    node.data.allocated._read = lambda: KEY_BYTES * count_keys(node) + extra_bytes()
    eviction.key_bytes = lambda *_: KEY_BYTES


def fill(world: World) -> Node:
    """Give both shards keys, and return the primary of `{b}`, which is the target of every step."""
    for node, tag in zip(world.nodes, "ba", strict=False):
        node.call("CONFIG", "SET", "repl-backlog-size", "16kb")
        for number in range(KEYS):
            node.call("HSET", f"{{{tag}}}{number}", "n", number)
        simulate_memory(node)
    return world.nodes[0]


def reshard(world: World) -> None:
    target = world.nodes[0]
    goal = Goal(frozenset({target.core.myself.id}), (key_slot(b"a"),))
    Resharder([target.address], world.access, [goal], lambda _: None).run()


def load_keys(world: World) -> None:
    with read_topology([world.nodes[0].address], world.access) as topology:
        hold_eviction(topology, topology.primaries, allows_eviction=False)
        for number in range(KEYS):
            world.nodes[0].call("SET", f"{{b}}restored{number}", bytes(KEY_BYTES // 4))


@pytest.mark.parametrize("timing", range(8))
@pytest.mark.parametrize("step", ["reshard", "load_keys"])
@in_cache()
def test_limit_that_falls_during_a_step_evicts_nothing(world: World, step: str, timing: int) -> None:
    def run(tool: Callable[[], object]) -> None:
        world.scheduler.sleep(rng.uniform(0, 0.02))
        with suppress(OperatorError):
            tool()

    target, rng = fill(world), world.create_rng(f"tools {timing}")
    spec = replace(file_of(world.nodes), shards=2, replicas=0)
    start_runner(world, spec).converge()
    lower_limit = start_runner(world, replace(spec, entries={"maxmemory": str(LIMIT_BYTES)})).converge
    tools = lower_limit, partial(globals()[step], world)
    for thread in [world.operator.spawn("tool", partial(run, tool)) for tool in tools]:
        thread.join()
    world.scheduler.sleep(1)
    assert not target.data.eviction.evicted_keys


@in_cache()
def test_index_that_grows_after_the_handoff_evicts_nothing(world: World) -> None:
    target = fill(world)
    target.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    target.call("CONFIG", "SET", "maxmemory", 2 * LIMIT_BYTES)
    indexed_s = world.scheduler.now_s + 1
    Indexer.has_work = lambda self: world.scheduler.sleep(0.005) or world.scheduler.now_s < indexed_s
    simulate_memory(target, lambda: LIMIT_BYTES * (world.scheduler.now_s > indexed_s - 0.2))
    with pytest.raises(OperatorError, match="out of memory"):
        reshard(world)
    world.scheduler.sleep(1)
    assert count_keys(target) == 2 * KEYS


@pytest.mark.parametrize(
    "consent", ["CATALOG SET maxmemory {} EVICT YES", "CLIENT HOLD-EVICTION OFF", "CONFIG SET maxmemory {}"]
)
@in_cache()
def test_overfull_node_keeps_its_size_until_the_loss_is_accepted(world: World, consent: str) -> None:
    target = fill(world)
    target.call("CATALOG", "SET", "maxmemory", 5 * KEY_BYTES)
    target.call("CATALOG", "SET", "maxmemory", 10 * KEY_BYTES)
    world.scheduler.sleep(1)
    assert count_keys(target) == KEYS
    for number in range(KEYS):
        target.call("SET", f"{{b}}new{number}", 1)
    world.scheduler.sleep(1)
    assert KEYS - 1 <= count_keys(target) <= KEYS
    target.call(*consent.format(10 * KEY_BYTES).split())
    wait_for(world, lambda: 0 < count_keys(target) <= 10)


@pytest.mark.parametrize("step", ["reshard", "load_keys"])
@in_cache()
def test_full_cache_evicts_for_applications_after_a_failed_step(world: World, step: str) -> None:
    target = fill(world)
    target.call("CONFIG", "SET", "maxmemory", KEYS * KEY_BYTES)
    with pytest.raises(OperatorError, match=r"do not fit|OOM"):
        globals()[step](world)
    world.scheduler.sleep(1)
    assert not target.data.eviction.evicted_keys
    for number in range(KEYS):
        target.call("SET", f"{{b}}new{number}", 1)
    assert target.data.eviction.evicted_keys


@in_cache(shards=3, persistence="always")
def test_hold_outlasts_a_restart_until_the_loss_is_accepted(world: World) -> None:
    node = world.nodes[0]
    node.call("SET", "b", 1)
    for change, keys in [(("maxmemory", 1), 1), (("maxmemory", 1, "EVICT", "YES"), 0)]:
        node.call("CATALOG", "SET", *change)
        world.scheduler.sleep(1)
        node.machine.cut_power()
        node.start()
        settle(world)
        world.scheduler.sleep(1)
        assert count_keys(node) == keys


@in_cache(shards=3, persistence="always")
def test_node_that_starts_with_a_wrong_limit_keeps_its_keys(world: World) -> None:
    node = world.nodes[0]
    node.call("SET", "b", 1)
    node.machine.cut_power()
    node.arguments += ["--maxmemory", "2048"]
    node.start()
    settle(world)
    world.scheduler.sleep(1)
    assert count_keys(node) == 1
    node.call("CONFIG", "SET", "maxmemory", 2047)
    wait_for(world, lambda: not count_keys(node))


@pytest.mark.parametrize("allowed", [(), (1,), (2,)])
@in_cache(shards=3, persistence="always")
def test_node_that_was_down_evicts_only_if_the_last_change_allows_it(world: World, allowed: tuple[int]) -> None:
    node, other, _ = world.nodes
    node.call("SET", "b", 1)
    node.machine.cut_power()
    for change in (1, 2):
        other.call("CATALOG", "SET", "maxmemory", 3 - change, *["EVICT", "YES"] * (change in allowed))
    node.start()
    settle(world)
    world.scheduler.sleep(1)
    assert count_keys(node) == (2 not in allowed)


@in_cache(shards=1, replicas=2, persistence="always")
def test_replica_that_missed_a_step_keeps_its_keys_when_promoted(world: World) -> None:
    primary, replica, _ = world.nodes
    primary.call("CATALOG", "SET", "maxmemory", LIMIT_BYTES // 2)
    world.scheduler.sleep(1)
    replica.machine.cut_power()
    load_keys(world)
    replica.start()
    settle(world)
    world.scheduler.sleep(1)
    simulate_memory(replica)
    replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: not replica.data.state.is_replica)
    world.scheduler.sleep(1)
    assert count_keys(replica) == KEYS
    replica.call("SET", "new", 1)
    world.scheduler.sleep(1)
    assert KEYS - 1 <= count_keys(replica) <= KEYS
