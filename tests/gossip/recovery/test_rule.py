"""Properties of the rule that chooses among a shard's copies."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.gossip.model.position import Position
from pyredis_cluster.gossip.recovery.rule import Copy, choose

POSITIONS = st.builds(Position, st.integers(0, 1), st.integers(0, 2), st.integers(0, 2))
COPY = st.builds(Copy, st.sampled_from("abcd"), POSITIONS | st.none(), *[st.booleans()] * 6, st.integers(1, 2))
COPIES = st.lists(COPY, unique_by=lambda copy: copy.node_id)


@given(COPIES, st.data())
def test_winner_does_not_depend_on_the_order_of_the_reports(copies: list[Copy], data: st.DataObject) -> None:
    assert choose(data.draw(st.permutations(copies))).candidates == choose(copies).candidates


@given(COPIES)
def test_candidate_is_intact_or_has_as_much_as_every_required_copy(copies: list[Copy]) -> None:
    required = [copy.position for copy in copies if copy.is_required]
    for candidate in choose(copies).candidates:
        assert candidate.can_lead and candidate.position is not None
        assert candidate.is_intact or all(each is not None and each <= candidate.position for each in required)


@given(COPIES, POSITIONS)
def test_there_is_a_winner_once_the_awaited_copies_can_lead(copies: list[Copy], position: Position) -> None:
    copies = [*copies, Copy("e", None, is_required=True)]
    for _ in range(2):  # The expected copies come first, and then the required ones.
        awaited = choose(copies).awaited
        copies = [
            replace(each, position=each.position or position, can_lead=True) if each in awaited else each
            for each in copies
        ]
    assert choose(copies).winner is not None


def test_copies_rank_by_epoch_offset_health_role_priority_and_id() -> None:
    ranked = [
        Copy("h", Position(2, 1, 0), is_healthy=False),
        Copy("g", Position(1, 2, 1), is_healthy=False),
        Copy("f", Position(1, 1, 9), is_healthy=False),
        Copy("e", Position(1, 1, 5), is_primary=True),
        Copy("d", Position(1, 1, 5), priority=1),
        Copy("b", Position(1, 1, 5)),
        Copy("c", Position(1, 1, 5)),
        Copy("a", Position(1, 1, 5), is_healthy=False, is_primary=True),
    ]
    assert choose(ranked[::-1]).candidates == ranked
