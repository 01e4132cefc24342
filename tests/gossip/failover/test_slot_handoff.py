"""At most one side of a handoff serves the slots, whichever messages are lost."""

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.membership.join import URGENT_SYNC_INTERVAL_MS
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import SlotMapChanged, Sync
from pyredis_cluster.gossip.model.errors import ClusterError
from pyredis_cluster.gossip.model.member import LEARNER
from pyredis_cluster.gossip.model.messages import Kind, RumorKind
from pyredis_cluster.gossip.model.nodes_conf import SavedState
from pyredis_cluster.gossip.ownership.voting import VOTE_HOLD_MS

from tests.support.cores import Bench, of_type, record

THEIRS, MOVED, LEFT = slot_set.range_mask(100, 199), slot_set.range_mask(100, 109), slot_set.range_mask(110, 199)
SOURCE, RELEASED = record(2, slots=THEIRS, config_epoch=2), record(2, version=2, slots=LEFT, config_epoch=2)
THIRD = record(3, slots=slot_set.range_mask(200, 299), config_epoch=3)


@pytest.fixture
def target() -> Bench:
    """Return node 1, which has just claimed slots 100-109 from node 2."""
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    admin.claim_slots(bench.core, MOVED, 9, bench.now_ms)
    bench.effects()
    return bench


def test_claimed_slots_are_not_served_until_released(target: Bench) -> None:
    assert target.core.myself.owned & MOVED == MOVED
    assert target.core.slot_map.unreleased == MOVED
    target.core.merge(RELEASED)
    assert target.core.slot_map.unreleased == 0
    assert of_type(target.effects(), SlotMapChanged)


def test_oversized_record_is_fetched_sooner_during_a_handoff(target: Bench) -> None:
    def count_syncs(after_ms: float) -> int:
        target.now_ms += after_ms
        target.receive(2, Kind.GOSSIP, rumors=((int(RumorKind.NOTICE), bytes.fromhex(SOURCE.id), 99),))
        return len(of_type(target.effects(), Sync))

    assert [count_syncs(0), count_syncs(1), count_syncs(URGENT_SYNC_INTERVAL_MS)] == [1, 0, 1]
    target.core.merge(RELEASED)
    assert count_syncs(URGENT_SYNC_INTERVAL_MS) == 0


def test_only_the_source_can_release_the_slots(target: Bench) -> None:
    admin.apply_release(target.core, record(3, version=2), target.now_ms)
    assert target.core.nodes[THIRD.id].record.slots == THIRD.slots
    admin.apply_release(target.core, RELEASED, target.now_ms)
    assert target.core.slot_map.unreleased == 0


def test_failed_source_is_awaited_until_a_majority_knows_the_claim(target: Bench) -> None:
    target.core.merger.mark_failed(target.core.nodes[SOURCE.id], origin=True)
    target.core.roles.tick()
    assert target.core.slot_map.unreleased == MOVED
    target.now_ms += 1
    target.hear_from(3)
    target.core.roles.tick()
    assert target.core.slot_map.unreleased == 0


def test_forgotten_source_is_not_awaited(target: Bench) -> None:
    admin.forget(target.core, SOURCE.id, target.now_ms)
    target.core.roles.tick()
    assert target.core.slot_map.unreleased == 0


def test_source_can_take_the_slots_back_with_a_later_epoch(target: Bench) -> None:
    target.core.merge(record(2, version=2, slots=THEIRS, config_epoch=11))
    assert target.core.slot_map.unreleased == 0
    assert not target.core.myself.owned & MOVED


def test_bumpepoch_is_rejected_while_slots_are_unreleased(target: Bench) -> None:
    with pytest.raises(ClusterError, match="try again later"):
        admin.bump_epoch(target.core, target.now_ms)


@pytest.mark.parametrize("whose", [1, 2])
def test_claim_is_rejected_while_either_primary_is_being_replaced(whose: int) -> None:
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    ask_to_replace(bench, whose, epoch=11)
    with pytest.raises(ClusterError, match="asks for votes"):
        admin.claim_slots(bench.core, MOVED, 9, bench.now_ms)
    admin.claim_slots(bench.core, MOVED, 9, bench.now_ms + VOTE_HOLD_MS)


def test_bumpepoch_is_rejected_while_the_primary_is_being_replaced() -> None:
    """A higher epoch than the successor's would undo the successor's writes."""
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    ask_to_replace(bench, 1, epoch=5)
    with pytest.raises(ClusterError, match="asks for votes"):
        admin.bump_epoch(bench.core, bench.now_ms)
    assert admin.bump_epoch(bench.core, bench.now_ms + VOTE_HOLD_MS)


@pytest.mark.parametrize("whose", [1, 2])
def test_claim_is_accepted_under_an_epoch_that_was_reserved_after_the_election(whose: int) -> None:
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    ask_to_replace(bench, whose, epoch=5)
    admin.claim_slots(bench.core, MOVED, 9, bench.now_ms)
    assert bench.core.myself.owned & MOVED == MOVED


def test_bumpepoch_is_accepted_once_the_primary_has_a_later_epoch_than_the_election() -> None:
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    ask_to_replace(bench, 1, epoch=5)
    bench.core.config_epoch.raise_epoch(6)
    bench.core.view.current_epoch = 7
    assert admin.bump_epoch(bench.core, bench.now_ms)


def ask_to_replace(bench: Bench, number: int, *, epoch: int) -> None:
    """Deliver a request for a vote to replace the given primary."""
    bench.receive(3, Kind.AUTH_REQUEST, epoch, bytes.fromhex(record(number).id), 3, 0, False, 0, epoch=3)


def test_unreleased_slots_stay_unserved_after_a_restart(target: Bench) -> None:
    records = {node.id: node.record for node in target.core.nodes.values()}
    saved = SavedState(target.core.myself.id, records, current_epoch=9)
    again = Bench(target.core.myself.record, saved=saved)
    assert again.core.slot_map.unreleased == MOVED


def test_convergence_needs_a_matching_reply_to_a_new_probe() -> None:
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    bench.hear_from(2)
    bench.now_ms += 1
    bench.core.advance(bench.now_ms)
    agreement = bench.core.start_convergence_check()
    assert not agreement.is_reached()
    bench.hear_from(2)
    assert agreement.is_reached()


def test_replies_to_earlier_probes_do_not_confirm_a_node() -> None:
    """A stopped process finds such replies in its socket, from before its successor was elected."""
    bench = Bench(record(1, slots=slot_set.range_mask(0, 99), config_epoch=1), SOURCE, THIRD)
    bench.core.detector.probe(bench.core.nodes[SOURCE.id])
    (ping,) = bench.sent(Kind.PING)
    bench.now_ms += 5000
    bench.receive(2, Kind.PONG, ping.message.body[0], 0, 0)
    bench.effects()
    assert not bench.core.health.confirmed
    bench.hear_from(2)
    assert bench.core.health.confirmed


def test_sole_voter_needs_another_member_to_agree() -> None:
    replica = record(2, primary_id=record(1).id, flags=LEARNER)
    bench = Bench(record(1, slots=THEIRS, config_epoch=1), replica)
    agreement = bench.core.start_convergence_check()
    assert not agreement.is_reached()
    bench.hear_from(2)
    assert agreement.is_reached()
    assert Bench(record(1, slots=THEIRS)).core.start_convergence_check().is_reached(), "there is nobody to ask"


def test_half_of_the_voters_is_enough_after_the_rejoin_delay_only_if_they_agree() -> None:
    others = [record(number, slots=1 << number, config_epoch=number) for number in range(2, 5)]
    bench = Bench(record(1, slots=1, config_epoch=1), *others)
    agreement = bench.core.start_convergence_check()
    for other in others:
        bench.core.nodes[other.id].answered = bench.core.detector.last_probe + 1
    assert not agreement.is_reached()
    assert agreement.deadline_ms() == float("inf")
    bench.core.nodes[others[0].id].agreed = bench.core.detector.last_probe + 1
    assert not agreement.is_reached()
    assert agreement.deadline_ms() == bench.now_ms + bench.core.config.rejoin_delay_ms
    bench.core.clock.now_ms = agreement.deadline_ms()
    assert agreement.is_reached()


def test_source_overrides_an_unused_offer_that_blocks_a_manual_failover_of_the_target() -> None:
    source = Bench(SOURCE, THIRD, record(4, primary_id=THIRD.id), config=ClusterConfig(sync_durability=True))
    source.core.handoff.record_offer(source.core.myself, source.core.nodes[THIRD.id], 9)
    source.pass_time(10)
    assert not source.core.handoff.blocks_failover()
    source.receive(4, Kind.AUTH_REQUEST, 11, bytes.fromhex(THIRD.id), 3, 0, True, 0, epoch=11)
    source.core.tick(source.now_ms)
    assert source.sent(Kind.EPOCH_REQUEST)
