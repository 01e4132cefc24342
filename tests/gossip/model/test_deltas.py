"""A delta applies to any recent version of a large record. Other nodes fall back to a sync."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.membership.join import URGENT_SYNC_INTERVAL_MS
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.deltas import STEPS_MAX, SlotChanges, apply_delta
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.messages import RUMOR_RECORD_MAX_BYTES, Kind, RumorKind, rumor_size

from tests.simulator.cluster import Simulation
from tests.support.cores import Bench, record

FRAGMENTED = slot_set.mask_of(range(0, 4096, 2))


@given(st.lists(st.sets(st.integers(0, 4095), max_size=12), min_size=1, max_size=2 * STEPS_MAX))
def test_delta_applies_to_each_of_its_base_versions(changes: list[set[int]]) -> None:
    versions = [record(1, version=5, slots=FRAGMENTED)]
    history = SlotChanges(versions[0])
    for change in changes:
        before = versions[-1]
        after = replace(before, version=before.version + 1, slots=before.slots ^ slot_set.mask_of(change))
        history.record_change(before, after)
        versions.append(after)
    delta = history.delta(versions[-1])
    assert delta is not None
    version, rumor = delta
    assert version == versions[-1].version
    assert rumor_size(rumor) <= RUMOR_RECORD_MAX_BYTES + 60
    assert apply_delta(versions[-2], rumor) == versions[-1]
    for old in versions[-1 - STEPS_MAX : -1]:
        assert apply_delta(old, rumor) in (versions[-1], None)


def follow(known: NodeRecord, now: NodeRecord) -> NodeRecord | None:
    history = SlotChanges(replace(now, version=now.version - 1, slots=now.slots ^ 4))
    history.record_change(replace(now, version=now.version - 1, slots=now.slots ^ 4), now)
    delta = history.delta(now)
    assert delta is not None
    return apply_delta(known, delta[1])


def test_delta_does_not_apply_to_another_version_or_content() -> None:
    now = record(1, version=9, slots=FRAGMENTED)
    assert follow(replace(now, version=8, slots=now.slots ^ 4), now) == now
    assert follow(replace(now, version=3, slots=now.slots ^ 4), now) is None
    assert follow(replace(now, version=8, slots=now.slots ^ 8), now) is None


def test_change_of_a_large_record_is_sent_and_relayed_as_a_delta() -> None:
    owner = Bench(record(1, slots=FRAGMENTED, config_epoch=1), record(2), record(3))
    first = Bench(record(2), owner.core.myself.record, record(3))
    second = Bench(record(3), owner.core.myself.record, record(2))
    admin.add_slots(owner.core, [5001], owner.now_ms)
    for teller, hearer in ((owner, first), (first, second)):
        rumors = [rumor for rumor in teller.core.outbox.rumors.piggyback() if rumor[0] == RumorKind.DELTA]
        hearer.receive(int(teller.core.myself.id[0]), 6, rumors=tuple(rumors))
        assert hearer.core.nodes["1" * 40].record == owner.core.myself.record
        assert not hearer.core.stats.syncs


def test_unknown_base_version_triggers_a_sync() -> None:
    owner = Bench(record(1, version=7, slots=FRAGMENTED), record(2))
    other = Bench(record(2), record(1, version=2, slots=FRAGMENTED))
    admin.add_slots(owner.core, [5001], owner.now_ms)
    other.receive(1, 6, rumors=owner.core.outbox.rumors.piggyback())
    assert other.core.nodes["1" * 40].record.version == 2
    assert other.core.stats.syncs == 1


@pytest.mark.parametrize(("sender", "syncs"), [(2, 2), (3, 1)], ids=["own shard", "other shard"])
def test_recent_sync_does_not_hide_a_promotion_from_the_old_primary(sender: int, syncs: int) -> None:
    bench = Bench(record(1, slots=FRAGMENTED), record(2, primary_id="1" * 40), record(3))
    bench.core.membership.schedule_sync(bench.core.nodes["3" * 40])
    bench.receive(sender, Kind.GOSSIP, rumors=((RumorKind.NOTICE, bytes.fromhex(str(sender) * 40), 99),))
    bench.effects()
    bench.pass_time(URGENT_SYNC_INTERVAL_MS + 1)
    assert bench.core.stats.syncs == syncs


@pytest.mark.parametrize("steps", [b"", b"\x05", b"\x91\x91\x01", b"\x91\x92\x01\x02"])
def test_invalid_steps_are_malformed(steps: bytes) -> None:
    known = record(1, slots=FRAGMENTED)
    rumor = (int(RumorKind.DELTA), bytes.fromhex(known.id), replace(known, slots=0).packed, 1, steps)
    with pytest.raises(Dropped, match="malformed"):
        apply_delta(known, rumor)


def test_change_of_a_fragmented_map_reaches_forty_nodes_with_few_syncs() -> None:
    simulation = Simulation(3, 40, 1)
    simulation.assemble()
    owner = simulation.nodes[0]
    assert owner.core is not None
    admin.del_slots(owner.core, range(0, 819, 2), owner.clock())
    owner.core.change_self(hostname="h" * 200)
    owner.apply()
    simulation.run_until(simulation.is_converged, 10_000, "agreed")
    assert len(owner.core.myself.record.packed) > RUMOR_RECORD_MAX_BYTES

    def syncs() -> int:
        return sum(node.core.stats.syncs for node in simulation.nodes if node.core is not None)

    before = syncs()
    admin.add_slots(owner.core, [0], owner.clock())
    owner.apply()
    simulation.run_until(simulation.is_converged, 2000, "agreed")
    assert syncs() - before < 5
