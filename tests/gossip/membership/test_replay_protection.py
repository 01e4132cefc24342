"""Replays have no effect, one challenge verifies a process, and replies do not amplify traffic."""

from dataclasses import replace

import pytest
from pyredis_cluster.gossip.membership.replay_protection import (
    BOOT_BIT,
    INTRODUCTION_MS,
    WINDOW,
    ReplayProtection,
)
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Send
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import Address, ClusterNode
from pyredis_cluster.gossip.model.messages import Evidence, Keyring, Kind, Message, RumorKind, encode
from pyredis_cluster.gossip.state.outbox import FIRST_SEQUENCE

from tests.support.cores import Bench, address, of_type, record

A, B, C = ("1" * 40, "2" * 40, "3" * 40)
RING = Keyring([b"secret"])


def pair() -> tuple[Bench, Bench]:
    """Return two members that have not verified each other's processes yet."""
    first = record(1, slots=slot_set.range_mask(0, 99), config_epoch=1)
    return Bench(first, record(2)), Bench(record(2), first)


def sends(bench: Bench) -> list[Send]:
    return of_type(bench.effects(), Send)


def converse(*benches: Bench) -> list[Message]:
    """Deliver the cores' messages to each other until there are none left, and return them."""
    at: dict[Address, Bench] = {address(int(bench.core.myself.id[0], 16)): bench for bench in benches}
    said: list[Message] = []
    for _ in range(10):
        under_way = [(source, send) for source, bench in at.items() for send in sends(bench)]
        for source, send in under_way:
            said.append(send.message)
            if send.address in at:
                at[send.address].core.receive(send.message, source, at[send.address].now_ms)
        if not under_way:
            break
    return said


def test_first_probe_verifies_both_processes_in_three_datagrams() -> None:
    first, second = pair()
    first.core.detector.probe(first.core.nodes[B])
    said = converse(first, second)
    assert [message.kind for message in said[:3]] == [Kind.PING, Kind.PONG, Kind.PROOF]
    assert first.core.nodes[B].boot == second.core.view.boot
    assert second.core.nodes[A].boot == first.core.view.boot


@pytest.mark.parametrize("kind", [Kind.GOSSIP, Kind.REPORT, Kind.AUTH_REQUEST])
def test_unverified_process_only_gets_a_challenge(kind: Kind) -> None:
    first, second = pair()
    rumor = (int(RumorKind.FAIL), bytes.fromhex(B), 1)
    body = {
        Kind.REPORT: (bytes.fromhex(B), 1, int(Evidence.REFUSED)),
        Kind.AUTH_REQUEST: (9, bytes.fromhex(B), 0, 0, True, 0),
    }
    first.core.view.current_epoch = 50
    first.core.outbox.send(address(2), kind, body.get(kind, ()), (rumor,))
    before = (second.core.view.digest, second.core.current_epoch)
    (send,) = sends(first)
    second.core.receive(send.message, address(1), second.now_ms)
    assert [answer.message.kind for answer in sends(second)] == [Kind.CHALLENGE]
    assert (second.core.view.digest, second.core.current_epoch) == before
    assert second.core.nodes[A].source == ("", 0)
    assert second.core.stats.dropped["unproved"] == 1


def test_duplicate_datagram_is_dropped() -> None:
    first, second = pair()
    first.core.detector.probe(first.core.nodes[B])
    said = converse(first, second)
    first.core.outbox.send(address(2), Kind.GOSSIP, ())
    said += converse(first, second)
    for message in said:
        if message.sender == A and message.kind != Kind.CHALLENGE:
            with pytest.raises(Dropped, match="replayed"):
                second.core.receive(message, address(1), second.now_ms)


def test_late_answer_does_not_reopen_the_datagrams_after_it() -> None:
    first, second = pair()
    first.core.detector.probe(first.core.nodes[B])
    early = next(message for message in converse(first, second) if message.sender == A)
    first.core.outbox.send(address(2), Kind.GOSSIP, ())
    later, *_ = converse(first, second)
    second.core.replay_protection.mark_verified(second.core.nodes[A], early, address(1))
    with pytest.raises(Dropped, match="replayed"):
        second.core.receive(later, address(1), second.now_ms)


def test_late_record_of_another_process_does_not_reopen_any_datagram() -> None:
    first, second = pair()
    first.core.detector.probe(first.core.nodes[B])
    converse(first, second)
    first.core.outbox.send(address(2), Kind.GOSSIP, ())
    message, *_ = converse(first, second)
    node = second.core.nodes[A]
    for boot in (BOOT_BIT | 12345, message.boot):
        second.core.records.replace_record(node, replace(node.record, boot=boot))
    with pytest.raises(Dropped, match="replayed"):
        second.core.receive(message, address(1), second.now_ms)


def test_replay_of_an_earlier_process_has_no_effect() -> None:
    first, second = pair()
    first.core.detector.probe(first.core.nodes[B])
    recorded = converse(first, second)
    again, _ = pair()
    again.core.view.boot = BOOT_BIT | 12345
    again.core.change_self(boot=again.core.view.boot)
    again.core.detector.probe(again.core.nodes[B])
    converse(again, second)
    assert second.core.nodes[A].boot == again.core.view.boot
    for message in recorded:
        if message.sender == A:
            try:
                second.core.receive(message, ("10.6.6.6", 666), second.now_ms)
            except Dropped as dropped:
                assert dropped.reason == "unproved"
    assert second.core.nodes[A].boot == again.core.view.boot
    assert second.core.nodes[A].source == address(1)


def test_window_accepts_reordered_datagrams_once_and_drops_old_ones() -> None:
    node = ClusterNode(record(1))
    start = FIRST_SEQUENCE + 10 * WINDOW
    for number in (0, 5, 3, 50, 4, 2):
        ReplayProtection.check_fresh(node, start + number)
    for number in (0, 2, 3, 4, 5, 50, 50 - WINDOW):
        with pytest.raises(Dropped, match="replayed"):
            ReplayProtection.check_fresh(node, start + number)
    ReplayProtection.check_fresh(node, start + 51 - WINDOW)
    ReplayProtection.check_fresh(node, start + 5 * WINDOW)
    with pytest.raises(Dropped, match="replayed"):
        ReplayProtection.check_fresh(node, start + 51)


def test_reply_to_an_unverified_address_is_no_larger_than_the_request() -> None:
    for number in range(20):
        first, second = pair()
        second.core.view.current_epoch = 2**40
        second.replication.current_offset = 2**50
        second.core.change_self(slots=slot_set.mask_of(range(0, 1200, 3)), hostname="h" * 200)
        second.effects()
        first.core.rng.getrandbits(number + 1)
        first.core.detector.probe(first.core.nodes[B])
        first.core.outbox.send(address(2), Kind.GOSSIP, (), ())
        first.core.outbox.send_bare(address(2), Kind.CHALLENGE, (2**32 - 1, False))
        first.core.membership.start_handshake(address(2))
        for send in sends(first):
            second.now_ms += 100
            second.core.receive(send.message, ("10.66.66.66", 666), second.now_ms)
            answers = [answer for answer in sends(second) if answer.address[1] == 666]
            assert len(answers) == 1, send.message.kind
            assert len(encode(answers[0].message, RING)) <= len(encode(send.message, RING)), send.message.kind


def stranger(config: ClusterConfig | None = None) -> tuple[Bench, Bench]:
    """Return node 2 and the new node 3, which node 2 does not know yet."""
    return Bench(record(3), record(2)), Bench(record(2), record(1), config=config)


def test_new_node_introduces_itself_to_an_unaware_member() -> None:
    newcomer, member = stranger()
    newcomer.core.replay_protection.on_join()
    for _ in range(3):
        newcomer.core.detector.probe(newcomer.core.nodes[B])
        converse(newcomer, member)
        member.core.detector.probe(member.core.nodes[A])
        newcomer.now_ms = member.now_ms = member.now_ms + 100
    assert member.core.nodes[C].boot == newcomer.core.view.boot


def test_without_a_secret_only_meet_admits() -> None:
    newcomer, member = stranger(ClusterConfig(tags_prove_membership=False))
    newcomer.core.detector.probe(newcomer.core.nodes[B])
    (ping, *_) = sends(newcomer)
    with pytest.raises(Dropped, match="unknown_sender"):
        member.core.receive(ping.message, address(3), member.now_ms)


@pytest.mark.parametrize("when", ["just after it joined", "long after it joined"])
def test_forgotten_node_cannot_rejoin_by_itself(when: str) -> None:
    newcomer, member = stranger()
    newcomer.core.replay_protection.on_join()
    member.core.merge(record(3))
    member.core.membership.forget(member.core.nodes[C])
    member.effects()
    if when == "long after it joined":
        newcomer.now_ms = member.now_ms = member.now_ms + INTRODUCTION_MS + 1000
        newcomer.core.advance(newcomer.now_ms)
    for _ in range(3):
        newcomer.core.detector.probe(newcomer.core.nodes[B])
        for send in sends(newcomer):
            try:
                member.core.receive(send.message, address(3), member.now_ms)
            except Dropped as dropped:
                assert dropped.reason == "unknown_sender"
        for send in sends(member):
            if send.address == address(3):
                newcomer.core.receive(send.message, address(2), newcomer.now_ms)
    assert C not in member.core.nodes


def test_another_nodes_record_does_not_admit_a_non_member() -> None:
    newcomer, member = stranger()
    newcomer.core.replay_protection.on_join()
    newcomer.core.outbox.send(address(2), Kind.GOSSIP, (), ())
    (send,) = sends(newcomer)
    member.core.receive(send.message, address(3), member.now_ms)
    (challenge,) = sends(member)
    other = (int(RumorKind.RECORD), record(4).packed)
    newcomer.core.outbox.send(address(2), Kind.PROOF, (challenge.message.body[0],), (other,))
    (proof,) = sends(newcomer)
    member.core.receive(replace(proof.message), address(3), member.now_ms)
    assert [*member.core.nodes] == [B, A]


def test_busy_notice_signed_in_advance_is_accepted_once() -> None:
    first, second = pair()
    older, newer = first.core.outbox.busy_notice(), first.core.outbox.busy_notice()
    first.core.detector.probe(first.core.nodes[B])
    second.core.detector.probe(second.core.nodes[A])
    converse(first, second)
    second.core.receive(newer, address(1), second.now_ms)
    assert second.core.nodes[A].busy_at_ms == second.now_ms
    second.core.nodes[A].switch_boot(BOOT_BIT | 12345)  # A late record names another process, which was busy too.
    second.core.receive(replace(older, boot=BOOT_BIT | 12345), address(1), second.now_ms)
    second.core.nodes[A].switch_boot(newer.boot)
    for replayed in (older, newer):
        with pytest.raises(Dropped, match="replayed"):
            second.core.receive(replayed, address(1), second.now_ms)


def test_notice_of_removal_counts_once() -> None:
    bench = Bench(record(1, slots=1, config_epoch=1), record(2))
    bench.core.detector.probe(bench.core.nodes[B])
    (ping,) = bench.sent(Kind.PING)
    bench.receive(2, Kind.CHALLENGE, ping.message.body[0], True)
    bench.effects()
    assert bench.core.health.is_isolated
    bench.sequence -= 1
    with pytest.raises(Dropped, match="replayed"):
        bench.receive(2, Kind.CHALLENGE, ping.message.body[0], True)
