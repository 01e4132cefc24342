"""Saving and loading the state of an unfinished reshard."""

from pathlib import Path

import pytest
from pyredis_cluster.cli.reshard_state import ReshardRequest, load_request, request_path, save_request
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.resharding.reshard import Goal

REQUEST = ReshardRequest(("all",), "b" * 40, 3, (Goal(frozenset({"b" * 40, "e" * 40}), (1, 2, 3)),))


def test_request_round_trips(tmp_path: Path) -> None:
    path = request_path(tmp_path / "new", REQUEST.target)
    save_request(path, REQUEST)
    assert load_request(path) == REQUEST


def test_missing_state_file_means_nothing_to_resume(tmp_path: Path) -> None:
    assert load_request(request_path(tmp_path, REQUEST.target)) is None


def test_damaged_state_file_is_named_in_the_error(tmp_path: Path) -> None:
    path = request_path(tmp_path, REQUEST.target)
    path.write_text('{"sources": 1}')
    with pytest.raises(OperatorError, match=str(path)):
        load_request(path)


def test_requests_are_compared_by_arguments_not_by_plan() -> None:
    assert REQUEST.has_same_arguments(ReshardRequest(("all",), "b" * 40, 3))
    assert not REQUEST.has_same_arguments(ReshardRequest(("all",), "b" * 40, 4))
