"""Suggestion dictionaries. The conformance tests of value types cover their persistence and replication."""

import math

from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.modules.builtin.search.suggestions import Entry, Suggestions

from tests.support.node import Node

LETTERS = "aAbé\0\U0010ffff"


def is_within_one_edit(left: str, right: str) -> bool:
    if left and right and left[0] == right[0]:
        return is_within_one_edit(left[1:], right[1:])
    return left[1:] in (right, right[1:]) or left == right[1:]


@given(
    st.lists(st.tuples(st.text(LETTERS, min_size=1, max_size=4), st.integers(0, 3)), min_size=10, max_size=40),
    st.text(LETTERS, max_size=3),
    st.booleans(),
)
def test_completions_match_a_scan(changes: list[tuple[str, int]], prefix: str, is_fuzzy: bool) -> None:
    suggestions, typed, expected = Suggestions(), prefix.lower(), []
    for string, score in changes:
        suggestions.put(string.encode(), Entry(score, b"")) if score else suggestions.remove(string.encode())
    for string, score in dict(changes).items():
        starts = [string.lower()[:length] for length in range(5)]
        if score and (typed in starts or (is_fuzzy and any(is_within_one_edit(typed, each) for each in starts))):
            weight = 2**31 if string.lower() == typed else score if typed in starts else score / 8
            expected.append((-weight / math.sqrt(1 + abs(len(string) - len(typed))), string.encode()))
    for each in suggestions, suggestions.copy() if suggestions.entries else suggestions:
        found = each.complete(prefix.encode(), 8, is_fuzzy=is_fuzzy)
        assert [string for string, _ in found] == [string for _, string in sorted(expected)[:8]]
        assert each.size_bytes() == suggestions.size_bytes()


def test_commands_keep_scores_and_payloads() -> None:
    node = Node()
    assert node.ask("FT.SUGADD", "k", "Hero", 30, "PAYLOAD", "p") == node.ask("FT.SUGADD", "k", "Hero", 40, "INCR") == 1
    for score in "nan", "inf", "1e39", "x":
        assert node.error("FT.SUGADD", "k", "Hero", score) == "ERR invalid score"
    assert node.ask("FT.SUGGET", "k", "he", "WITHPAYLOADS", "WITHSCORES") == [b"Hero", b"40.414520263671875", b"p"]
    assert [node.ask("FT.SUGDEL", "k", string) for string in ("hero", "Hero", "Hero")] == [0, 1, 0]
    assert (node.ask("EXISTS", "k"), node.ask("FT.SUGLEN", "k"), node.ask("FT.SUGGET", "k", "h")) == (0, 0, [])
