"""Failure detection: kinds of evidence, majorities and stalls of the local node."""

from dataclasses import replace

import pytest
from pyredis_cluster.gossip.model import slot_set, view
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import StateChanged
from pyredis_cluster.gossip.model.member import LEARNER, NEVER
from pyredis_cluster.gossip.model.messages import Evidence, Kind, RumorKind

from tests.support.cores import Bench, address, of_type, record

A, B, C, D = ("1" * 40, "2" * 40, "3" * 40, "4" * 40)


def four(config: ClusterConfig | None = None) -> Bench:
    """Return node 1 of four primaries, after it has heard from all the others."""
    share = [slot_set.range_mask(number * 4096, number * 4096 + 4095) for number in range(4)]
    bench = Bench(
        *(record(number + 1, slots=share[number], config_epoch=number + 1) for number in range(4)),
        config=config,
    )
    for number in (2, 3, 4):
        bench.hear_from(number)
    return bench


def report(bench: Bench, sender: int, evidence: Evidence = Evidence.REFUSED, version: int = 1) -> None:
    bench.receive(sender, Kind.REPORT, bytes.fromhex(B), version, int(evidence))


def refuse(bench: Bench) -> None:
    """Make node 2's host refuse a probe."""
    bench.core.detector.probe(bench.core.nodes[B])
    bench.core.on_refused(address(2), bench.core.detector.last_probe, bench.now_ms)


@pytest.mark.parametrize("quoted", ["no probe", "an answered probe", "an overtaken probe", "another member's probe"])
def test_refusal_of_anything_but_an_open_probe_only_causes_a_probe(quoted: str) -> None:
    bench, probes = four(), {"no probe": 0}
    detector = bench.core.detector
    for name, node_id in {"an overtaken probe": B, "an answered probe": B, "another member's probe": C}.items():
        detector.probe(bench.core.nodes[node_id])
        probes[name] = detector.last_probe
    bench.receive(2, Kind.PONG, probes["an answered probe"], 0, 0)
    bench.now_ms += 1
    bench.core.advance(bench.now_ms)
    detector.probe(bench.core.nodes[B])
    bench.sent(Kind.PING)
    bench.core.on_refused(address(2), probes[quoted], bench.now_ms)
    assert detector.evidence(bench.core.nodes[B]) is Evidence.CLEAR
    assert [send.address for send in bench.sent(Kind.PING)] == [address(2)]


def test_one_refusal_is_reported_at_once_but_does_not_mark_fail() -> None:
    bench = four()
    refuse(bench)
    reports = bench.sent(Kind.REPORT)
    assert {send.address for send in reports} == {address(3), address(4)}
    assert not bench.core.nodes[B].failed


def test_refusals_reported_by_a_majority_mark_fail_at_once() -> None:
    bench = four()
    refuse(bench)
    report(bench, 3)
    assert not bench.core.nodes[B].failed, "two of four are no majority"
    report(bench, 4)
    assert bench.core.nodes[B].failed
    news = [rumor for send in bench.sent(Kind.GOSSIP) for rumor in send.message.rumors]
    assert (RumorKind.FAIL, bytes.fromhex(B), 1) in news


def test_refusal_from_a_node_never_heard_from_counts_only_as_silence() -> None:
    bench = Bench(record(1), record(2), record(3))
    refuse(bench)
    assert not bench.sent(Kind.REPORT)


def test_silence_is_evidence_only_after_the_node_timeout() -> None:
    bench = four()
    node = bench.core.nodes[B]
    bench.core.detector.probe(node)
    since_ms = node.unanswered_since_ms
    assert since_ms is not None
    bench.core.clock.now_ms = since_ms + 1999
    assert bench.core.detector.evidence(node) is Evidence.CLEAR
    bench.core.clock.now_ms = since_ms + 2000
    assert bench.core.detector.evidence(node) is Evidence.SILENT


def test_late_reply_clears_the_suspicion_and_withdraws_the_report() -> None:
    bench = four()
    refuse(bench)
    bench.effects()
    bench.hear_from(2)
    assert bench.core.detector.evidence(bench.core.nodes[B]) is Evidence.CLEAR
    assert bench.core.nodes[B].reported_at_ms == NEVER


def suspect(bench: Bench) -> None:
    """Leave a probe of node 2 unanswered until the node is suspected."""
    bench.receive(3, Kind.GOSSIP, rumors=((int(RumorKind.SUSPECT), bytes.fromhex(B), 1, int(Evidence.SILENT)),))
    bench.core.detector.probe(bench.core.nodes[B])
    bench.pass_time(1000)
    assert bench.core.nodes[B].suspected


@pytest.mark.parametrize("is_large", [False, True])
def test_new_version_refutes_a_suspicion_in_a_large_cluster(is_large: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A reply to each observer would take too long there."""
    monkeypatch.setattr(view, "SMALL_CLUSTER_MAX", 3 if is_large else 4)
    bench = four()
    suspect(bench)
    bench.core.merge(replace(bench.core.nodes[B].record, version=2))
    assert bench.core.nodes[B].suspected is not is_large
    version = bench.core.myself.record.version
    accusation = (int(RumorKind.SUSPECT), bytes.fromhex(A), version, int(Evidence.SILENT))
    bench.receive(3, Kind.GOSSIP, rumors=(accusation,))
    assert bench.core.myself.record.version == version, "replies are enough unless the node has stalled"
    bench.now_ms += 1500
    for _ in range(3):
        bench.receive(3, Kind.GOSSIP, rumors=(accusation,))
    assert bench.core.myself.record.version == version + is_large, "one answer to all who suspect that version"


def test_a_new_version_does_not_undo_a_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(view, "SMALL_CLUSTER_MAX", 3)
    bench = four()
    refuse(bench)
    bench.core.merge(replace(bench.core.nodes[B].record, version=2))
    assert bench.core.nodes[B].suspected


def test_withdrawn_expired_and_outdated_reports_do_not_count() -> None:
    bench = four()
    node = bench.core.nodes[B]
    report(bench, 3)
    assert bench.core.detector.report_count(node) == 1
    report(bench, 3, Evidence.CLEAR)
    assert bench.core.detector.report_count(node) == 0
    report(bench, 3, version=0)
    assert bench.core.detector.report_count(node) == 0
    report(bench, 4)
    bench.core.clock.now_ms += bench.core.config.report_window_ms + 1
    assert bench.core.detector.report_count(node) == 0


def test_a_learners_report_does_not_count() -> None:
    bench = Bench(
        record(1, slots=1, config_epoch=1),
        record(2, slots=2, config_epoch=2),
        record(3, primary_id=A, flags=LEARNER),
    )
    report(bench, 3)
    assert bench.core.detector.report_count(bench.core.nodes[B]) == 0


def test_pong_without_a_matching_probe_is_ignored() -> None:
    bench = four()
    node = bench.core.nodes[B]
    bench.core.detector.probe(node)
    (ping,) = bench.sent(Kind.PING)
    bench.receive(3, Kind.PONG, ping.message.body[0], "10.0.0.1", 0)
    bench.receive(2, Kind.PONG, ping.message.body[0] + 1, "10.0.0.1", 0)
    assert node.unanswered_since_ms != NEVER


def test_unanswered_probe_is_retried_through_other_members() -> None:
    bench = four()
    node = bench.core.nodes[B]
    bench.core.detector.probe(node)
    bench.effects()
    bench.now_ms += bench.core.config.probe_timeout_ms + 1
    bench.core.tick(bench.now_ms)
    requests = bench.sent(Kind.PING_REQ)
    assert {send.address for send in requests} <= {address(3), address(4)}
    assert requests
    sequence, raw = requests[0].message.body
    bench.receive(3, Kind.RELAY, sequence, raw, True)
    assert node.unanswered_since_ms == NEVER


def test_only_a_new_version_clears_fail() -> None:
    bench = four()
    node = bench.core.nodes[B]
    bench.core.merger.mark_failed(node, origin=False)
    bench.hear_from(2)
    assert node.failed
    bench.core.merge(record(2, version=2, slots=node.record.slots, config_epoch=2))
    assert not node.failed
    assert not bench.core.failed


def test_node_refutes_its_own_fail_mark() -> None:
    bench = four()
    version = bench.core.myself.record.version
    bench.receive(2, Kind.GOSSIP, rumors=((int(RumorKind.FAIL), bytes.fromhex(A), version),))
    assert bench.core.myself.record.version == version + 1


def test_stalled_node_does_not_suspect_others() -> None:
    bench = four()
    node = bench.core.nodes[B]
    bench.core.detector.probe(node)
    bench.effects()
    bench.now_ms += 5000
    bench.core.tick(bench.now_ms)
    assert bench.core.detector.evidence(node) is Evidence.CLEAR
    assert not bench.core.health.confirmed, "it may have been replaced meanwhile"


def test_isolated_primary_stops_before_its_peers_can_mark_it_fail() -> None:
    bench = four()
    assert bench.core.health.ok
    start_ms = bench.now_ms
    while bench.core.health.ok:
        bench.pass_time(10)
        assert bench.now_ms - start_ms < bench.core.config.node_timeout_ms
    assert bench.core.health.reason == "no quorum"


@pytest.mark.parametrize(("silent", "goes_on"), [((2, 3), True), ((2, 3, 4), False)])
def test_half_of_the_voters_are_a_quorum(silent: tuple[int, ...], goes_on: bool) -> None:
    bench = four(ClusterConfig(require_full_coverage=False))
    for number in silent:
        bench.core.merger.mark_failed(bench.core.nodes[f"{number}" * 40], origin=False)
    bench.effects()
    assert bench.core.health.ok is goes_on


def test_failed_slot_owner_fails_the_cluster_if_full_coverage_is_required() -> None:
    bench = four()
    bench.core.merger.mark_failed(bench.core.nodes[B], origin=False)
    assert of_type(bench.effects(), StateChanged) == [StateChanged(False)]
    bench.core.config.require_full_coverage = False
    bench.core.advance(bench.now_ms)
    assert of_type(bench.effects(), StateChanged) == [StateChanged(True)]


def test_stall_is_compensated_once_for_all_queued_datagrams() -> None:
    bench = four()
    bench.core.detector.probe(bench.core.nodes[B])
    bench.core.take_effects()
    bench.now_ms += 1000
    for sequence in range(50):
        bench.receive(3, Kind.PING, sequence)
        bench.core.take_effects()
    since_ms = bench.core.nodes[B].unanswered_since_ms
    assert since_ms is not None
    assert since_ms <= bench.now_ms
