"""Every scenario in tests/scenarios produces its expected output, and invalid scripts get clear errors.

If a protocol change alters the output, review the difference and then run the REWRITE command.
"""

import re
from pathlib import Path

import pytest

from tests.simulator.scenario.__main__ import ScenarioError, main, play

SCENARIO_DIR = Path(__file__).resolve().parents[1] / "scenarios"
SCENARIOS = sorted(SCENARIO_DIR.glob("*.txt"))
REWRITE = "python -m tests.simulator.scenario --rewrite tests/scenarios/*.txt"
SMALL = "cluster primaries=1 replicas=1\n----\na: primary of 0-16383 with configEpoch 1\nb: replica of a\n"


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario(path: Path) -> None:
    text = path.read_text()
    assert text.startswith("# ")
    assert play(text).splitlines() == text.splitlines(), f"if that is right: {REWRITE}"


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_sync", ["no", "yes"])
@pytest.mark.parametrize(
    ("size", "cut_off"), [(size, count) for size in range(3, 8) for count in range(1, (size + 1) // 2)]
)
def test_removals_as_a_partition_begins_give_a_minority_no_quorum(
    size: int, cut_off: int, is_sync: str, restarts: bool
) -> None:
    """Each node of the primary's side removes one of the other side, before any has noticed the partition."""
    minority, majority = "abcdefg"[:cut_off], "abcdefg"[cut_off:size]
    lines = [f"cluster primaries=1 replicas={size - 1} sync-durability={is_sync}", "tick 2s"]
    lines += [f"partition {','.join(minority)} | {','.join(majority)}"]
    lines += [f"forget {removed} at {author}" for author, removed in zip(minority, majority, strict=False)]
    lines += ["tick 3s", *(f"{verb} {','.join(minority)}" for verb in ("kill", "restart") if restarts)]
    play("\n".join([*lines, "expect for 8s: a refuses writes", "----", ""]))


def test_protocol_page_links_exactly_the_existing_scenarios() -> None:
    page = (SCENARIO_DIR.parents[1] / "docs/internals/protocol.md").read_text()
    assert set(re.findall(r"\(\.\./\.\./tests/scenarios/([a-z-]+\.txt)\)", page)) == {path.name for path in SCENARIOS}


def test_rewrite_updates_the_expected_output(tmp_path: Path) -> None:
    path = tmp_path / "stale.txt"
    path.write_text("# A title\n\ncluster primaries=1 replicas=1\n----\nstale\n\ntick 1s\n----\n")
    assert main([str(path)]) == 1
    assert main(["--rewrite", str(path)]) == 0
    assert path.read_text() == f"# A title\n\n{SMALL}\ntick 1s\n----\nnothing\n"
    assert main([str(path)]) == 0


def test_exact_times_and_datagrams_are_printed_on_demand(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "small.txt"
    path.write_text(f"{SMALL}\ntick 1s\n----\n")
    assert main(["--exact", "--messages", str(path)]) == 0
    assert "a: sends ping to b" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("command", "why"),
    [
        ("explode a", "no such command"),
        ("kill z", "no node 'z'"),
        ("tick soon", "a time is"),
        ("drop AUTH_ACK", "usage"),
        ("start z", "the next node is c"),
        ("restart a", "is running"),
        ("expect a is happy", "no such condition"),
        ("expect b is primary", "expectation failed"),
        ("expect within 100ms: b is primary", "expectation failed"),
        ("expect for 100ms: not a is primary", "expectation failed"),
        ("failover a", "You should send CLUSTER FAILOVER to a replica"),
        ("replay", "after keep"),
        ("config a favourite-colour=blue", "no such setting"),
    ],
)
def test_error_names_the_line_and_the_reason(command: str, why: str) -> None:
    with pytest.raises(ScenarioError, match=rf"line 6: {command}: .*{why}"):
        play(f"{SMALL}\n{command}\n----\n")


def test_commands_without_an_output_section_are_rejected() -> None:
    with pytest.raises(ScenarioError, match="line 6: commands without a ----"):
        play(f"{SMALL}\ntick 1s\n")
