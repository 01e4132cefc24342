"""Spin finds no lost write and no deadlock in the model of the recovery rule, and one of them without any guard."""

from pathlib import Path

import pytest

from tests.support.spin import is_proof, run_spin

pytestmark = pytest.mark.requires("spin", "gcc")

MODEL = Path(__file__).with_name("recovery.pml")
LOSS, DEADLOCK = "confirmed", "role[primary]=="
"""Parts of the two assertions."""


def explore(directory: Path, *, is_sync: bool, faults: int, without: str = "0") -> str:
    return run_spin(MODEL, directory, SYNC=int(is_sync), FAULTS=faults, WITHOUT=without)


@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("faults", [2, pytest.param(3, marks=[pytest.mark.long, pytest.mark.timeout(1800)])])
def test_rule_is_safe_and_free_of_deadlock(tmp_path: Path, is_sync: bool, faults: int) -> None:
    report = explore(tmp_path, is_sync=is_sync, faults=faults)
    assert is_proof(report), report


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("guard", "is_sync", "violation"),
    [
        ("COMPARING_EPOCHS", False, LOSS),
        ("NEW_EPOCH_AFTER_RESTART", False, DEADLOCK),  # Different data at the same position never converges.
        ("WAITING_FOR_REQUIRED_COPIES", False, LOSS),
        ("DISTRUST_AFTER_RESTART", True, LOSS),
        ("SYNCING_ONLY_FROM_LEADERS", True, LOSS),
        ("DAMAGED_COPY_AS_LAST_RESORT", False, DEADLOCK),
        ("PROMISES", True, LOSS),
    ],
)
def test_removing_a_guard_gives_a_counterexample(tmp_path: Path, guard: str, is_sync: bool, violation: str) -> None:
    report = explore(tmp_path, is_sync=is_sync, faults=2 if is_sync else 3, without=guard)
    assert violation in report.partition("assertion violated")[2].partition("\n")[0]
