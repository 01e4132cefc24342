"""Whole nodes pass fixed seeds, a seed can be replayed, and random seeds find deliberate bugs."""

import re
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.node.host.system import Host

from tests.simulator.nodes.bugs import BUGS
from tests.simulator.nodes.known_faults import KNOWN_FAULTS
from tests.simulator.nodes.machine.process import Process
from tests.simulator.nodes.plan import SLIPS, Plan
from tests.simulator.nodes.settings import Settings
from tests.simulator.nodes.truth import rules

ROOT = Path(__file__).parents[2]
FIXED_SEEDS = (6, 20, 31, 35)
"""Cheap ones, of each kind of topology."""
RUNS_PER_BUG_MAX = 60


def simulate(*arguments: str, status: int = 0) -> str:
    command = [sys.executable, "-m", "tests.simulator.nodes", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


def find_traces(output: str) -> dict[str, str]:
    return dict(re.findall(r"^seed (\d+) .* trace (\w+)", output, re.MULTILINE))


@pytest.mark.headline
def test_fixed_seeds_pass() -> None:
    settings = [Plan.choose(seed).settings for seed in FIXED_SEEDS]
    assert len({(each.topology, each.is_sync) for each in settings}) == 4
    assert len(find_traces(simulate(",".join(map(str, FIXED_SEEDS)), "--only=0-9"))) == len(FIXED_SEEDS)


@pytest.mark.long
@pytest.mark.timeout(1800)  # Its seeds take four minutes of CPU time, which other tests share.
def test_more_seeds_pass_and_have_the_same_traces_in_another_process() -> None:
    traces = find_traces(simulate("20-29", "--jobs=2"))
    assert len({*traces.values()}) == 10
    again = find_traces(simulate("27,25,20", "--timeline"))
    assert len(again) == 3
    assert again.items() <= traces.items()


@pytest.mark.parametrize(
    "seeds", [pytest.param("7", marks=pytest.mark.system), pytest.param("0-99", marks=pytest.mark.long)]
)
def test_planner_converges_under_faults(seeds: str) -> None:
    assert re.search(r" [1-9]\d* apply", simulate(seeds, "--fault", "apply", "--fault", "lose-volume"))


@pytest.mark.parametrize(
    "seeds", [pytest.param("10", marks=pytest.mark.system), pytest.param("0-99", marks=pytest.mark.long)]
)
def test_mistakes_with_apply_lose_nothing(seeds: str) -> None:
    assert "[apply refuses" in simulate(seeds, "--timeline", *(f"--fault={name}" for name in SLIPS))


def test_most_clusters_are_in_sync_mode() -> None:
    clusters = [each for seed in range(1000) if (each := Settings.choose(Random(seed))).is_cluster]
    assert sum(each.is_sync for each in clusters) / len(clusters) == pytest.approx(0.7, abs=0.05)


def test_ordinary_seeds_have_every_slip() -> None:
    assert {*SLIPS} <= {step.fault for seed in range(100) for step in Plan.choose(seed).steps}


@pytest.mark.long
def test_seeds_reach_every_write_command_and_rare_path() -> None:
    assert "Never reached: nothing\n" in simulate("0-399")


@pytest.mark.long
def test_failure_is_reduced_to_a_command_that_replays_it() -> None:
    [seed] = re.findall(r"by seed (\d+)", simulate("0-999", "--find", "skipped-fsync"))
    output = simulate(seed, "--bug", "skipped-fsync", status=1)
    arguments = output.rpartition("tests.simulator.nodes ")[2].split()
    assert output.rpartition("Reduced to:")[2].count("#") < 5
    [violation] = re.findall(r"^(?:unsynced|lost-from-disk): .*", output, re.MULTILINE)
    assert violation in simulate(*arguments, status=1)


def test_simulated_process_leaves_no_call_to_the_real_machine() -> None:
    derived = {"absolute", "exists", "is_file", "make_current", "random_hex", "read_file", "touch"}
    assert {name for name in vars(Host).keys() - vars(Process) if not name.startswith("_")} == derived


def test_deliberate_bugs_fit_the_code() -> None:
    for bug in BUGS.values():
        bug.edit.compile()


@pytest.mark.long
@pytest.mark.parametrize("name", [*BUGS, *KNOWN_FAULTS])
def test_random_seeds_find(name: str) -> None:
    [runs] = re.findall(r"found in run (\d+)", simulate("0-4999", "--find", name))
    assert name in KNOWN_FAULTS or int(runs) <= RUNS_PER_BUG_MAX


def test_oracle_quotes_the_documentation() -> None:
    """Its claims and allowances are the guides' own sentences, so neither can change without the other."""
    documentation = " ".join(" ".join(path.read_text().split()) for path in (ROOT / "docs").rglob("*.md")).lower()
    quotes = [text for name, text in vars(rules).items() if name.isupper() and isinstance(text, str)]
    for path in Path(rules.__file__).parent.glob("*.py"):
        remarks = re.findall(r'"""(.+?)"""| # ([^\n]*)', path.read_text(), re.DOTALL)
        quotes += re.findall(r'"([^"]+)"', " ".join(map("".join, remarks)))
    assert len(quotes) > 20
    assert [text for text in quotes if " ".join(text.split()).lower() not in documentation] == []


def test_each_known_fault_has_a_script() -> None:
    scripts = (ROOT / "tests/simulation/test_known_faults.py").read_text()
    assert {*re.findall(r'^@known\(\s*"([\w-]+)"', scripts, re.MULTILINE)} == KNOWN_FAULTS.keys()
