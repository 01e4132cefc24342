"""Reserved epochs and elections exclude each other."""

from pyredis_cluster.gossip.model import nodes_conf, slot_set
from pyredis_cluster.gossip.model.effects import EpochReserved, Persist, Send
from pyredis_cluster.gossip.model.messages import Kind, RumorKind
from pyredis_cluster.gossip.model.position import CANDIDATE, LEADING
from pyredis_cluster.gossip.ownership.voting import slots_digest

from tests.support.cores import Bench, address, of_type, record

SLOTS = [slot_set.range_mask(100 * number, 100 * number + 99) for number in range(5)]
PRIMARIES = [record(number, slots=SLOTS[number], config_epoch=number) for number in (1, 2, 3, 4)]
TARGET = PRIMARIES[1].id


def primary() -> Bench:
    """Return node 1 of four primaries. Node 5 is its replica."""
    return Bench(PRIMARIES[0], *PRIMARIES[1:], record(5, primary_id=PRIMARIES[0].id))


def voter() -> Bench:
    """Return node 4 of the same cluster."""
    return Bench(PRIMARIES[3], *PRIMARIES[:3], record(5, primary_id=PRIMARIES[0].id))


def ask_for_epoch(bench: Bench, epoch: int, *, target: str = TARGET, slots: int = SLOTS[1]) -> list[Send]:
    """Request an epoch as node 1, and return the vote if it is granted."""
    bench.receive(1, Kind.EPOCH_REQUEST, epoch, bytes.fromhex(target), slots_digest(slots), epoch=epoch)
    return bench.sent(Kind.AUTH_ACK)


def ask_to_succeed(bench: Bench, epoch: int) -> list[Send]:
    """Request a vote for node 5 to replace node 1, and return it if it is granted."""
    body = (epoch, bytes.fromhex(PRIMARIES[0].id), 1, slots_digest(SLOTS[1]), True)
    bench.receive(5, Kind.AUTH_REQUEST, *body, 0, epoch=epoch, flags=CANDIDATE)
    return bench.sent(Kind.AUTH_ACK)


def test_reservation_needs_a_majority_and_is_returned_once() -> None:
    bench = primary()
    target = bench.core.nodes[TARGET]
    assert not bench.core.reservation.request_epoch(target)
    effects = bench.effects()
    assert isinstance(effects[0], Persist) and effects[0].durable, "its own vote"
    assert {send.address for send in of_type(effects, Send, Kind.EPOCH_REQUEST)} == {*map(address, (2, 3, 4, 5))}
    epoch = bench.core.current_epoch
    assert epoch == 5
    bench.receive(2, Kind.AUTH_ACK, epoch, False)
    assert not of_type(bench.effects(), EpochReserved)
    assert not bench.core.reservation.request_epoch(target)
    bench.receive(3, Kind.AUTH_ACK, epoch, False)
    assert of_type(bench.effects(), EpochReserved)
    assert bench.core.reservation.request_epoch(target) == epoch
    assert not bench.core.reservation.request_epoch(target)


def test_half_of_the_votes_are_not_enough() -> None:
    """If one of them was forgotten, the other half could elect a successor in an earlier epoch."""
    bench = Bench(PRIMARIES[0], record(5, primary_id=PRIMARIES[0].id))
    reservation, mine = bench.core.reservation, bench.core.myself
    assert not reservation.request_epoch(mine)
    bench.receive(5, Kind.AUTH_ACK, bench.core.current_epoch, False)
    assert reservation.request_epoch(mine)


def test_silent_voters_are_asked_again() -> None:
    bench = primary()
    target = bench.core.nodes[TARGET]
    bench.core.reservation.request_epoch(target)
    bench.receive(2, Kind.AUTH_ACK, bench.core.current_epoch, False)
    bench.effects()
    bench.core.clock.now_ms += 100
    bench.core.reservation.request_epoch(target)
    assert {send.address for send in bench.sent(Kind.EPOCH_REQUEST)} == {*map(address, (3, 4, 5))}


def test_rejected_epoch_is_replaced_by_a_later_one() -> None:
    bench = primary()
    target = bench.core.nodes[TARGET]
    bench.core.reservation.request_epoch(target)
    epoch = bench.core.current_epoch
    for number in (2, 3, 4):
        bench.receive(number, Kind.AUTH_NACK, epoch, 20, False)
    bench.effects()
    assert not bench.core.reservation.request_epoch(target)
    assert not bench.sent(Kind.EPOCH_REQUEST), "not at once"
    bench.core.clock.now_ms += 100
    bench.core.reservation.request_epoch(target)
    assert {send.message.body[0] for send in bench.sent(Kind.EPOCH_REQUEST)} == {21}


def test_reservation_blocks_elections_in_earlier_epochs() -> None:
    bench = voter()
    assert ask_for_epoch(bench, 9)
    assert ask_for_epoch(bench, 9), "the answer may have been lost"
    assert not ask_to_succeed(bench, 8)
    assert ask_to_succeed(bench, 10)


def test_candidate_blocks_reservations_until_it_gives_up() -> None:
    for target, slots in ((TARGET, SLOTS[1]), (PRIMARIES[0].id, SLOTS[1])):
        bench = voter()
        assert ask_to_succeed(bench, 8)
        assert not ask_for_epoch(bench, 9, target=target, slots=slots)
        bench.now_ms += 3_600_000
        assert not ask_for_epoch(bench, 9, target=target, slots=slots)
        bench.receive(5, Kind.GOSSIP, flags=LEADING)
        assert not ask_for_epoch(bench, 9, target=target, slots=slots), "it has won, and its record is on the way"
        bench.receive(5, Kind.GOSSIP)
        assert ask_for_epoch(bench, 10, target=target, slots=slots)


def test_saved_vote_blocks_reservations_after_the_voters_restart() -> None:
    before = voter()
    assert ask_to_succeed(before, 8)
    bench = Bench(PRIMARIES[3], saved=nodes_conf.load(before.core.snapshot()()))
    bench.core.confirm()
    assert not ask_for_epoch(bench, 100)
    bench.receive(5, Kind.GOSSIP)
    assert ask_for_epoch(bench, 101)


def test_competing_claim_blocks_reservations() -> None:
    bench = voter()
    taker = record(3, version=2, slots=SLOTS[3] | 1 << 100, config_epoch=7)
    bench.core.merge(taker)
    bench.effects()
    bench.receive(1, Kind.EPOCH_REQUEST, 9, bytes.fromhex(TARGET), slots_digest(SLOTS[1]), epoch=9)
    (refusal,) = bench.sent(Kind.AUTH_NACK)
    assert (int(RumorKind.RECORD), taker.packed) in refusal.message.rumors


def test_colliding_primaries_request_different_epochs() -> None:
    epochs = []
    for mine in range(3):
        records = [record(number, slots=SLOTS[number]) for number in (1, 2, 3)]
        bench = Bench(records.pop(mine), *records)
        bench.core.tick(bench.now_ms)
        epochs += {send.message.body[0] for send in bench.sent(Kind.EPOCH_REQUEST)}
    assert epochs == [2, 1], "the one with the greatest id keeps its own"
