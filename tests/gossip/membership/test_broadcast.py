"""What is told, how often and how fast: eager datagrams have a limit, and beyond it they carry more."""

from __future__ import annotations

from collections import Counter
from math import inf

from pyredis_cluster.gossip.membership.broadcast import (
    EAGER_BURST_MAX,
    EAGER_RELAY_FANOUT,
    EAGER_ROUND_MS,
    BroadcastQueue,
)
from pyredis_cluster.gossip.model.messages import RUMORS_MAX_BYTES, Evidence, Rumor, RumorKind, rumor_size

MEMBERS = 1000
RETELLINGS = 16
"""Four for each digit of their number, and of one more."""


def subject(number: int) -> bytes:
    return number.to_bytes(20, "big")


def fail(number: int, version: int = 1) -> Rumor:
    return int(RumorKind.FAIL), subject(number), version


def relay(mill: BroadcastQueue, number: int) -> None:
    mill.enqueue(fail(number), subject(number), MEMBERS, origin=False)


def test_a_burst_of_news_is_passed_on_at_once_and_what_follows_in_fewer_datagrams() -> None:
    mill = BroadcastQueue(0.0)
    for number in range(EAGER_BURST_MAX):
        relay(mill, number)
        assert mill.take_eager(0.0) == [(EAGER_RELAY_FANOUT, (fail(number),))]
    for number in range(500):
        relay(mill, number)
        assert mill.take_eager(0.0) == []
    due_ms = mill.deadline_ms()
    assert 0 < due_ms <= EAGER_ROUND_MS
    ((_, rumors),) = mill.take_eager(due_ms)
    assert rumors == tuple(fail(number) for number in range(len(rumors)))
    assert RUMORS_MAX_BYTES - rumor_size(fail(0)) < sum(map(rumor_size, rumors)) <= RUMORS_MAX_BYTES


def test_all_that_waited_is_told_in_the_end_and_then_nothing_is_due() -> None:
    mill = BroadcastQueue(0.0)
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
    assert now_ms < 2000 / 30 * EAGER_ROUND_MS


def test_of_news_that_waits_only_the_newest_about_a_subject_is_told() -> None:
    mill = BroadcastQueue(0.0)
    for version in (1, 2):
        mill.enqueue(fail(7, version), subject(7), MEMBERS, origin=False)
    assert mill.take_eager(0.0) == [(EAGER_RELAY_FANOUT, (fail(7, 2),))]


def test_a_suspicion_is_not_passed_on_any_more_once_its_subject_is_known_to_have_failed() -> None:
    mill = BroadcastQueue(0.0)
    suspect = (int(RumorKind.SUSPECT), subject(7), 1, int(Evidence.REFUSED))
    mill.enqueue(suspect, subject(7), MEMBERS, origin=False)
    relay(mill, 7)
    assert mill.take_eager(0.0) == [(EAGER_RELAY_FANOUT, (fail(7),))]
    assert mill.piggyback() == (fail(7),)


def test_each_rumor_is_told_as_often_as_the_cluster_is_large_whatever_goes_with_it() -> None:
    mill = BroadcastQueue(0.0)
    relay(mill, 1)
    alone = [mill.piggyback() for _ in range(5)]
    relay(mill, 2)
    both = [mill.piggyback() for _ in range(RETELLINGS - 5)]
    rest = [mill.piggyback() for _ in range(6)]
    assert set(alone) == {(fail(1),)}
    assert set(both) == {(fail(1), fail(2))}
    assert rest == [(fail(2),)] * 5 + [()]


def test_what_one_datagram_has_no_room_for_goes_by_turns() -> None:
    mill = BroadcastQueue(0.0)
    told = Counter[Rumor]()
    for number in range(60):
        relay(mill, number)
    while rumors := mill.piggyback():
        assert sum(map(rumor_size, rumors)) <= RUMORS_MAX_BYTES
        told.update(rumors)
    assert told == {fail(number): RETELLINGS for number in range(60)}
