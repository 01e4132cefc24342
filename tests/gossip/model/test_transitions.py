"""Tables of legal state transitions."""

import pytest
from pyredis_cluster.gossip.model.transitions import Transitions

TRANSITIONS = Transitions({"new": {"open"}, "open": {"open", "closed"}, "closed": ()})


@pytest.mark.parametrize(("old", "new"), [("new", "open"), ("open", "open"), ("open", "closed")])
def test_listed_move_returns_the_new_state(old: str, new: str) -> None:
    assert TRANSITIONS.move(old, new) == new


@pytest.mark.parametrize(("old", "new"), [("new", "new"), ("new", "closed"), ("closed", "open")])
def test_any_other_move_is_a_bug(old: str, new: str) -> None:
    with pytest.raises(AssertionError, match=f"illegal transition from {old} to {new}"):
        TRANSITIONS.move(old, new)


def test_table_must_have_a_row_for_every_state() -> None:
    with pytest.raises(AssertionError, match="needs a row"):
        Transitions({"new": {"open"}})
