"""Replica migration to orphaned primaries."""

from collections.abc import Callable

import pytest
from pyredis_cluster.gossip.failover.replica_migration import MIGRATION_DELAY_MS
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.position import CAN_LEAD, INTACT, LEADING

from tests.support.cores import Bench, record

P, Q = ("1" * 40, "2" * 40)


def members(me: int) -> Bench:
    """Return node `me` of a cluster in which primary 1 has replicas 3 and 4, and primary 2 has replica 5."""
    half = slot_set.range_mask(0, 8191)
    records: dict[int, NodeRecord] = {
        1: record(1, slots=half, config_epoch=1),
        2: record(2, slots=slot_set.ALL_SLOTS & ~half, config_epoch=2),
        3: record(3, primary_id=P, shard_id=P),
        4: record(4, primary_id=P, shard_id=P),
        5: record(5, primary_id=Q, shard_id=Q),
    }
    bench = Bench(records.pop(me), *records.values(), config=ClusterConfig(node_timeout_ms=10**6))
    for number in records:
        bench.hear_from(number)
    data = bench.replication
    data.shard_id, data.epoch, data.current_offset = P, 1, 100
    bench.receive(1, Kind.GOSSIP, offset=100, flags=LEADING)
    bench.receive(4 if me == 3 else 3, Kind.GOSSIP, offset=100)
    wait(bench, 100)
    assert bench.core.health.ok
    return bench


def wait(bench: Bench, milliseconds: int) -> None:
    """Pass time in which primary 1 does not come under suspicion, although the bench answers no probes."""
    for _ in range(milliseconds // 10):
        bench.pass_time(10)
        bench.core.detector.forget(bench.core.nodes[P])


def lose_replica(bench: Bench) -> None:
    bench.core.merger.mark_failed(bench.core.nodes["5" * 40], origin=False)


def test_the_replica_with_the_smallest_id_moves_after_the_delay() -> None:
    bench = members(3)
    lose_replica(bench)
    wait(bench, MIGRATION_DELAY_MS - 500)
    assert bench.core.myself.primary_id == P
    wait(bench, 2500)
    assert bench.core.myself.primary_id == Q
    assert bench.core.myself.record.shard_id == Q


def forbid(bench: Bench) -> None:
    bench.core.config.allow_replica_migration = False


def raise_barrier(bench: Bench) -> None:
    bench.core.config.migration_barrier = 2


def lose_the_sibling(bench: Bench) -> None:
    bench.core.merger.mark_failed(bench.core.nodes["4" * 40], origin=False)


def replica_comes_back(bench: Bench) -> None:
    bench.core.merge(record(5, version=2, primary_id=Q, shard_id=Q))


def never_had_one(bench: Bench) -> None:
    bench.core.merger.remove_node(bench.core.nodes["5" * 40])


@pytest.mark.parametrize("reason", [forbid, raise_barrier, lose_the_sibling, replica_comes_back, never_had_one])
def test_no_replica_moves_if_the_rules_forbid_it(reason: Callable[[Bench], None]) -> None:
    bench = members(3)
    lose_replica(bench)
    wait(bench, 1000)
    reason(bench)
    wait(bench, 2 * MIGRATION_DELAY_MS)
    assert bench.core.myself.primary_id == P


def test_replica_stays_while_its_primary_is_silent() -> None:
    bench = members(3)
    lose_replica(bench)
    bench.pass_time(2 * MIGRATION_DELAY_MS)
    assert bench.core.myself.primary_id == P


def test_the_replica_with_the_greater_id_stays() -> None:
    bench = members(4)
    lose_replica(bench)
    wait(bench, 2 * MIGRATION_DELAY_MS)
    assert bench.core.myself.primary_id == P


@pytest.mark.parametrize(("sender", "flags"), [(1, CAN_LEAD), (4, CAN_LEAD), (4, INTACT)])
def test_replica_stays_without_a_leader_or_an_intact_electable_sibling(sender: int, flags: int) -> None:
    bench = members(3)
    bench.receive(sender, Kind.GOSSIP, offset=100, flags=flags)
    lose_replica(bench)
    wait(bench, 2 * MIGRATION_DELAY_MS)
    assert bench.core.myself.primary_id == P


def test_replica_stays_until_its_sibling_has_caught_up() -> None:
    bench = members(3)
    bench.receive(4, Kind.GOSSIP, offset=99)
    lose_replica(bench)
    wait(bench, 2 * MIGRATION_DELAY_MS)
    assert bench.core.myself.primary_id == P
    bench.replication.current_offset = 200
    bench.receive(4, Kind.GOSSIP, offset=100)
    wait(bench, 2500)
    assert bench.core.myself.primary_id == Q
