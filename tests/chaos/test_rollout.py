"""A rolling restart that waits for the readiness probe."""

from pathlib import Path

import pytest

from .rollout import roll_out

pytestmark = pytest.mark.system


def test_rollout_loses_no_write(tmp_path: Path) -> None:
    writers = roll_out(tmp_path / "cluster", keys=30_000, rollouts=1)
    assert all(writer.acknowledged and not writer.lost for writer in writers)
