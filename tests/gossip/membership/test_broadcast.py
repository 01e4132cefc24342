"""Rate limiting, batching and retransmission of rumors."""

from collections import Counter
from math import inf

from pyredis_cluster.gossip.model.messages import RUMORS_MAX_BYTES, Evidence, Rumor, RumorKind, rumor_size
from pyredis_cluster.gossip.state.broadcast import (
    ORIGIN_ROUND_MS,
    RELAY_BURST,
    RELAY_FANOUT,
    RELAY_ROUND_MS,
    BroadcastQueue,
)

MEMBERS = 1000
RETRANSMISSIONS = 16
"""Four per decimal digit of the cluster size plus one."""


def subject(number: int) -> bytes:
    return number.to_bytes(20, "big")


def fail(number: int, version: int = 1) -> Rumor:
    return int(RumorKind.FAIL), subject(number), version


def relay(mill: BroadcastQueue, number: int) -> None:
    mill.enqueue(fail(number), subject(number), MEMBERS, origin=False)


def test_burst_is_sent_at_once_and_later_rumors_are_batched() -> None:
    mill = BroadcastQueue()
    for number in range(RELAY_BURST):
        relay(mill, number)
        assert mill.take_eager(0.0) == [(RELAY_FANOUT, (fail(number),))]
    for number in range(500):
        relay(mill, number)
        assert mill.take_eager(0.0) == []
    due_ms = mill.deadline_ms()
    assert 0 < due_ms <= RELAY_ROUND_MS
    ((_, rumors),) = mill.take_eager(due_ms)
    assert rumors == tuple(fail(number) for number in range(len(rumors)))
    assert RUMORS_MAX_BYTES - rumor_size(fail(0)) < sum(map(rumor_size, rumors)) <= RUMORS_MAX_BYTES


def test_all_delayed_rumors_are_eventually_sent() -> None:
    mill = BroadcastQueue()
    for number in range(2000):
        relay(mill, number)
    told: list[Rumor] = []
    now_ms = 0.0
    while mill.deadline_ms() < inf:
        now_ms = max(now_ms, mill.deadline_ms())
        rounds = mill.take_eager(now_ms)
        assert rounds
        told += [rumor for _, rumors in rounds for rumor in rumors]
    assert told == [fail(number) for number in range(2000)]
    assert now_ms < 2000 / 30 * ORIGIN_ROUND_MS


def test_newer_rumor_replaces_a_queued_one_on_the_same_subject() -> None:
    mill = BroadcastQueue()
    for version in (1, 2):
        mill.enqueue(fail(7, version), subject(7), MEMBERS, origin=False)
    assert mill.take_eager(0.0) == [(RELAY_FANOUT, (fail(7, 2),))]


def test_fail_rumor_cancels_the_suspect_rumor() -> None:
    mill = BroadcastQueue()
    suspect = (int(RumorKind.SUSPECT), subject(7), 1, int(Evidence.REFUSED))
    mill.enqueue(suspect, subject(7), MEMBERS, origin=False)
    relay(mill, 7)
    assert mill.take_eager(0.0) == [(RELAY_FANOUT, (fail(7),))]
    assert mill.piggyback() == (fail(7),)


def test_retransmissions_depend_only_on_the_cluster_size() -> None:
    mill = BroadcastQueue()
    relay(mill, 1)
    alone = [mill.piggyback() for _ in range(5)]
    relay(mill, 2)
    both = [mill.piggyback() for _ in range(RETRANSMISSIONS - 5)]
    rest = [mill.piggyback() for _ in range(6)]
    assert set(alone) == {(fail(1),)}
    assert set(both) == {(fail(1), fail(2))}
    assert rest == [(fail(2),)] * 5 + [()]


def test_rumors_take_turns_when_a_datagram_is_full() -> None:
    mill = BroadcastQueue()
    told = Counter[Rumor]()
    for number in range(60):
        relay(mill, number)
    while rumors := mill.piggyback():
        assert sum(map(rumor_size, rumors)) <= RUMORS_MAX_BYTES
        told.update(rumors)
    assert told == {fail(number): RETRANSMISSIONS for number in range(60)}
