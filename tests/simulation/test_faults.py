"""Fault injection, fault schedules and the reporting of failed runs."""

from dataclasses import fields
from pathlib import Path

import pytest
from pyredis_cluster.gossip.model.view import ClusterView

from tests.simulator import __main__ as simulate
from tests.simulator import soak
from tests.simulator.cluster import Report, Simulation
from tests.simulator.faults import CONTINUOUS, DATAGRAM_FAULTS, Faults, draw_schedule, parse
from tests.simulator.runs import Run, random_run
from tests.simulator.shrinking import shrink

pytestmark = pytest.mark.exhaustive

CHUNK = 25
CHUNKS = 4
NAMES = [field.name for field in fields(Faults)]
SYNC_ONLY = {"switches"}


@pytest.mark.parametrize(
    "first",
    [pytest.param(chunk * CHUNK, marks=[pytest.mark.long] if chunk >= CHUNKS else []) for chunk in range(2 * CHUNKS)],
)
def test_clusters_of_all_shapes_survive_all_faults(first: int) -> None:
    for seed in range(first, first + CHUNK):
        random_run(seed, 0.5, "all").play()


@pytest.mark.parametrize("name", NAMES)
def test_each_fault_can_be_injected_alone(name: str) -> None:
    if name == "drift":
        assert any(node.clock_rate != 1.0 for node in Simulation(1, faults=parse("drift")).nodes)
        return
    happened: set[str] = set()
    for seed in range(20):
        rate = 0.1 if name in DATAGRAM_FAULTS else 6
        report = Run(seed, 6, 1, 0.5, f"{name}={rate}", durability="sync" if name in SYNC_ONLY else "async").play()
        happened = {*report.injected, *report.datagrams}
        if name in happened:
            break
    assert happened - {"false refusal"} == {name}


def test_faults_are_parsed_from_names_and_rates() -> None:
    assert parse("none") == Faults()
    assert parse("all") == Faults.all()
    assert parse("loss, crashes=6") == Faults(loss=Faults.all().loss, crashes=6)
    assert parse("all,takeovers=2").takeovers == 2
    assert parse(Faults.all().text()) == Faults.all()
    assert parse(Faults(loss=0.5, rejections=3).text()) == Faults(loss=0.5, rejections=3)
    with pytest.raises(ValueError, match="no such fault: cosmic_rays"):
        parse("cosmic_rays")


def test_schedule_of_a_fault_depends_only_on_the_seed() -> None:
    everything = draw_schedule(7, Faults.all(), 600_000)
    assert everything == draw_schedule(7, Faults.all(), 600_000)
    assert everything != draw_schedule(8, Faults.all(), 600_000)
    crashes = draw_schedule(7, Faults(crashes=Faults.all().crashes), 600_000)
    assert [(fault.at_ms, fault.seed) for fault in everything if fault.kind == "crashes"] == [
        (fault.at_ms, fault.seed) for fault in crashes
    ]
    left_out = {"forgotten_writes", "takeovers", *CONTINUOUS, *SYNC_ONLY}
    assert {fault.kind for fault in everything} == set(NAMES) - left_out


@pytest.mark.long
def test_cluster_survives_lost_fsyncs_and_takeovers() -> None:
    for seed in range(20):
        random_run(seed, 0.5, "all,forgotten_writes=4,takeovers=2").play()


def test_shrinking_finds_the_minimal_subset() -> None:
    assert shrink(range(100), lambda items: {17, 56} <= set(items)) == [17, 56]
    assert len(shrink(range(100), lambda items: {17, 56} <= set(items), attempts_max=5)) < 100


def test_failed_run_prints_the_replay_command_and_the_minimal_faults(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(ClusterView, "majority", lambda self, others=0: 1)
    arguments = ["--seed", "3", "--minutes", "0.5", "--faults", "crashes=20,pauses=4", "--shrink", "30"]
    assert simulate.main(arguments) == 1
    out = capsys.readouterr().out
    assert "votes won epoch" in out
    assert "--seed 3 --nodes 6 --replicas 1 --minutes 0.5 --faults crashes=20,pauses=4" in out
    assert "Reproduced with 1 of" in out
    assert "ms: crashes" in out


def test_a_soak_reports_each_chunk_and_survives_failures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.syspath_prepend(Path(__file__).parents[2])  # The pool's processes import the simulator.
    report = tmp_path / "soak.txt"
    arguments = ["--seeds", "12", "--minutes", "0.1", "--jobs", "1", "--report", str(report)]
    assert soak.main(arguments) == 0
    assert "12 seeds" in capsys.readouterr().out
    assert len(report.read_text().splitlines()) == 2

    def broken(self: Simulation, duration_ms: float) -> Report:
        raise AssertionError("broken")

    monkeypatch.setattr(Simulation, "run_with_faults", broken)
    tally = soak.play(range(2), 0.1, "all")
    assert tally.seeds == 2
    assert len(tally.failures) == 2
    assert "AssertionError: broken\n  python -m tests.simulator --seed 0" in tally.failures[0]
