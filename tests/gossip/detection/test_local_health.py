"""The Lifeguard extensions: local health, independent observers and the buddy system."""

from pyredis_cluster.gossip.detection.detector import HEALTH_PENALTY_MAX
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import NEVER
from pyredis_cluster.gossip.model.messages import Evidence, Kind, RumorKind

from tests.support.cores import Bench, address, record

B, C = "2" * 40, "3" * 40


def six() -> Bench:
    """Return node 1 of six primaries, after it has heard from all the others."""
    slots = [slot_set.range_mask(number * 2048, number * 2048 + 2047) for number in range(6)]
    bench = Bench(*(record(number + 1, slots=slots[number], config_epoch=number + 1) for number in range(6)))
    for number in range(2, 7):
        bench.hear_from(number)
    return bench


def accusation(node_id: str, evidence: Evidence = Evidence.SILENT) -> tuple[object, ...]:
    return int(RumorKind.SUSPECT), bytes.fromhex(node_id), 1, int(evidence)


def test_failed_probes_raise_the_health_penalty_and_timely_replies_lower_it() -> None:
    bench = six()
    detector, usual_ms = bench.core.detector, bench.core.config.probe_timeout_ms
    assert detector.ack_timeout_ms() == usual_ms
    bench.pass_time(1000)
    assert detector.health_penalty == HEALTH_PENALTY_MAX
    assert detector.ack_timeout_ms() == (1 + HEALTH_PENALTY_MAX) * usual_ms
    for number in (2, 3, 4, 5):
        bench.hear_from(number)
    assert detector.ack_timeout_ms() == usual_ms


def test_suspicion_precedes_the_node_timeout_at_the_highest_penalty() -> None:
    config = six().core.config
    assert 2 * (1 + HEALTH_PENALTY_MAX) * config.probe_timeout_ms <= config.node_timeout_ms / 2


def test_health_penalty_does_not_delay_evidence_of_silence() -> None:
    bench = six()
    detector, node = bench.core.detector, bench.core.nodes[B]
    for _ in range(HEALTH_PENALTY_MAX):
        detector.raise_health_penalty()
    detector.probe(node)
    assert node.unanswered_since_ms != NEVER
    bench.core.clock.now_ms = node.unanswered_since_ms + bench.core.config.node_timeout_ms
    assert detector.evidence(node) is Evidence.SILENT


def test_probe_of_a_suspect_carries_the_suspicion() -> None:
    bench = six()
    node = bench.core.nodes[B]
    bench.core.detector.probe(node)
    bench.pass_time(300)
    assert node.suspected
    bench.core.take_effects()
    bench.core.detector.probe(node)
    (ping,) = [send for send in bench.sent(Kind.PING) if send.address == address(2)]
    assert ping.message.rumors == (accusation(B),)


def test_being_suspected_raises_the_health_penalty() -> None:
    bench = six()
    bench.receive(2, Kind.GOSSIP, rumors=(accusation("1" * 40),))
    assert bench.core.detector.health_penalty == 1


def test_relayed_reply_resets_the_silence_timer() -> None:
    bench = six()
    node = bench.core.nodes[B]
    bench.core.detector.probe(node)
    (ping,) = bench.sent(Kind.PING)
    start_ms, timeout_ms = bench.now_ms, bench.core.config.probe_timeout_ms
    while bench.now_ms < start_ms + 1.5 * timeout_ms:
        bench.pass_time(10)
    bench.receive(3, Kind.RELAY, ping.message.body[0], bytes.fromhex(B), True)
    assert node.unanswered_since_ms == NEVER
    bench.core.detector.probe(node)
    bench.pass_time(1.8 * timeout_ms)
    assert not node.suspected


def test_node_without_a_quorum_sends_no_reports() -> None:
    bench = six()
    core = bench.core
    reports = 0
    end_ms = bench.now_ms + 2 * core.config.node_timeout_ms
    while bench.now_ms < end_ms:
        bench.now_ms = max(bench.now_ms + 0.01, core.next_deadline_ms())
        core.tick(bench.now_ms)
        reports += len(bench.sent(Kind.REPORT))
    assert core.health.is_isolated
    assert len(core.detector.silent_for(core.config.node_timeout_ms)) == 5
    assert reports == 0


def test_node_with_a_quorum_reports_silent_members() -> None:
    bench = six()
    core = bench.core
    reported = set()
    end_ms = bench.now_ms + 2 * core.config.node_timeout_ms
    while bench.now_ms < end_ms:
        bench.now_ms = max(bench.now_ms + 0.01, core.next_deadline_ms())
        core.tick(bench.now_ms)
        effects = core.take_effects()
        for send in effects:
            message = getattr(send, "message", None)
            if message is None:
                continue
            if message.kind == Kind.REPORT:
                reported.add(message.body[0].hex())
            elif message.kind == Kind.PING and send.address not in (address(2), address(3)):  # type: ignore[attr-defined]
                bench.receive(int(send.address[0].rpartition(".")[2]), Kind.PONG, message.body[0], 0, 0)  # type: ignore[attr-defined]
    assert reported == {B, C}
