"""Spin finds no version with two contents in the model of the catalog, and finds one without any of its guards."""

from itertools import combinations_with_replacement
from pathlib import Path

import pytest

from tests.support.spin import is_proof, run_spin

pytestmark = pytest.mark.requires("spin", "gcc")

MODEL = Path(__file__).with_name("catalog.pml")
LONG = [pytest.mark.long, pytest.mark.timeout(3600)]
PAIRS = [*combinations_with_replacement(["JOIN", "REMOVAL", "RESET"], 2)]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("first", "second", "fetches"), [("JOIN", "REMOVAL", 0), *(pytest.param(*pair, 1, marks=LONG) for pair in PAIRS)]
)
def test_version_has_one_content(tmp_path: Path, first: str, second: str, fetches: int) -> None:
    report = run_spin(MODEL, tmp_path, FIRST=first, SECOND=second, EPOCHS=2, FETCHES=fetches, WITHOUT=0)
    assert is_proof(report), report


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("guard", "event"),
    [
        ("COUNTING_JOINS", "JOIN"),
        ("COUNTING_REMOVALS", "REMOVAL"),
        ("COUNTING_RESETS", "RESET"),
        ("SAME_MEMBERS", "REMOVAL"),
        ("INHERITING_PROMISES", "REMOVAL"),
        ("KEEPING_PROMISES", "REMOVAL"),
    ],
)
def test_removing_a_guard_gives_a_counterexample(tmp_path: Path, guard: str, event: str) -> None:
    report = run_spin(MODEL, tmp_path, FIRST=event, SECOND=event, EPOCHS=2, FETCHES=0, WITHOUT=guard)
    assert "chosen" in report.partition("assertion violated")[2].partition("\n")[0], report
