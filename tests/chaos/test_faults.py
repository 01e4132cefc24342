"""Under faults the cluster recovers, clients see at most an outage, and no key is on two primaries.

A killed primary may lose writes that it had not replicated yet. These are counted but allowed.
"""

from __future__ import annotations

import pytest
from pyredis_cluster.chaos.arena import Arena
from pyredis_cluster.chaos.faults import FAULTS
from pyredis_cluster.chaos.runner import Experiment, FaultReport, choose_faults, run_chaos, run_fault

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("revived")]

# Far above the targets (1 s after a kill, 4 s after a freeze), because other tests share the machine.
KILL_OUTAGE_MAX_S = 6.0
FREEZE_OUTAGE_MAX_S = 10.0
HANDOVER_OUTAGE_MAX_S = 3.0
# The share of a shard's writes that may be unreplicated when its primary dies.
LOST_MAX_PERCENT = 2.0


def inflict(experiment: Experiment, name: str) -> FaultReport:
    report = run_fault(experiment, FAULTS[name])
    assert report.writes > 0
    assert report.split_slots == 0, report
    assert report.failed_requests == 0, report.errors
    return report


def assert_nothing_lost(report: FaultReport) -> None:
    assert report.lost == 0, report
    assert report.missing_reads == []


def assert_little_lost(report: FaultReport) -> None:
    assert report.lost <= report.writes * LOST_MAX_PERCENT / 100, report


def test_a_killed_primary_is_replaced(experiment: Experiment) -> None:
    report = inflict(experiment, "kill-primary")
    assert report.hit_gap_s < KILL_OUTAGE_MAX_S
    assert_little_lost(report)


def test_a_killed_replica_is_not_noticed_by_clients(experiment: Experiment) -> None:
    report = inflict(experiment, "kill-replica")
    assert report.other_gap_s < HANDOVER_OUTAGE_MAX_S
    assert_nothing_lost(report)


@pytest.mark.long
def test_a_primary_and_a_replica_of_different_shards_die_together(experiment: Experiment) -> None:
    report = inflict(experiment, "kill-both")
    assert report.hit_gap_s < KILL_OUTAGE_MAX_S
    assert_little_lost(report)


def test_two_of_three_primaries_die_together(experiment: Experiment) -> None:
    report = inflict(experiment, "kill-two")
    assert report.hit_gap_s < KILL_OUTAGE_MAX_S
    assert_little_lost(report)


def test_frozen_primary_is_replaced_and_resumes_as_a_replica(experiment: Experiment) -> None:
    report = inflict(experiment, "freeze")
    assert report.hit_gap_s < FREEZE_OUTAGE_MAX_S
    assert_little_lost(report)


@pytest.mark.long
def test_a_primary_that_is_restarted_comes_back(experiment: Experiment) -> None:
    report = inflict(experiment, "restart")
    assert report.hit_gap_s < FREEZE_OUTAGE_MAX_S
    assert_nothing_lost(report)


def test_a_reshard_under_load_loses_nothing(experiment: Experiment) -> None:
    report = inflict(experiment, "reshard")
    assert report.hit_gap_s < HANDOVER_OUTAGE_MAX_S
    assert_nothing_lost(report)


def test_reshard_resumes_after_the_source_is_killed(experiment: Experiment) -> None:
    assert_little_lost(inflict(experiment, "reshard-kill-source"))


@pytest.mark.long
def test_reshard_resumes_after_the_target_is_killed(experiment: Experiment) -> None:
    assert_little_lost(inflict(experiment, "reshard-kill-target"))


def test_a_manual_failover_loses_nothing(experiment: Experiment) -> None:
    report = inflict(experiment, "failover")
    assert report.hit_gap_s < HANDOVER_OUTAGE_MAX_S
    assert_nothing_lost(report)


def chaos_keys(arena: Arena) -> set[bytes]:
    with arena.read() as topology:
        return {key for primary in topology.primaries for key in primary.link.call("KEYS", "chaos:*")}


def test_a_chaos_run_reports_its_faults_and_removes_its_keys(experiment: Experiment) -> None:
    reported: list[FaultReport] = []
    arena = experiment.arena
    before = chaos_keys(arena)
    faults = choose_faults(["failover", "kill-replica"], arena)
    report = run_chaos(experiment, faults, 0.5, reported.append)
    assert list(report.faults) == reported
    assert report.writes > 0
    assert report.guarantees_held
    assert (report.lost, report.split_slots, report.failed_requests) == (0, 0, 0)
    assert chaos_keys(arena) == before
