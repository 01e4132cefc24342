"""The unfinished reshard on disk: it comes back as it was saved, and a damaged one is refused."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyredis_cluster.cli.reshard_state import ReshardRequest, load_request, request_path, save_request
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.resharding.reshard import Goal

REQUEST = ReshardRequest(("all",), "b" * 40, 3, (Goal(frozenset({"b" * 40, "e" * 40}), (1, 2, 3)),))


def test_a_request_comes_back_as_it_was_saved(tmp_path: Path) -> None:
    path = request_path(tmp_path / "new", REQUEST.target)
    save_request(path, REQUEST)
    assert load_request(path) == REQUEST


def test_where_nothing_was_saved_there_is_nothing_to_resume(tmp_path: Path) -> None:
    assert load_request(request_path(tmp_path, REQUEST.target)) is None


def test_a_damaged_request_is_refused_by_name(tmp_path: Path) -> None:
    path = request_path(tmp_path, REQUEST.target)
    path.write_text('{"sources": 1}')
    with pytest.raises(OperatorError, match=str(path)):
        load_request(path)


def test_the_has_same_arguments_is_known_by_what_was_asked_not_by_its_plan() -> None:
    assert REQUEST.has_same_arguments(ReshardRequest(("all",), "b" * 40, 3))
    assert not REQUEST.has_same_arguments(ReshardRequest(("all",), "b" * 40, 4))
