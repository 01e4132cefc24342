"""With `appendfsync always`, a kill or power cut loses no acknowledged write."""

from pathlib import Path
from random import Random

import pytest

from .aof_kills import kill_rounds

pytestmark = pytest.mark.system


@pytest.mark.long
def test_kills_lose_nothing_acknowledged(tmp_path: Path) -> None:
    assert [lost for _, lost in kill_rounds(tmp_path, 10, Random(1), power_cut=False)] == [0] * 10


def test_power_cuts_lose_nothing_acknowledged(tmp_path: Path) -> None:
    assert [lost for _, lost in kill_rounds(tmp_path, 5, Random(2), power_cut=True)] == [0] * 5


def test_without_fsync_a_power_cut_loses_what_was_acknowledged(tmp_path: Path) -> None:
    ((_, lost),) = kill_rounds(tmp_path, 1, Random(3), power_cut=True, rewrites=False, appendfsync="no")
    assert lost > 0
