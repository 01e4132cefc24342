"""Which replicas have later data than a primary."""

from __future__ import annotations

import pytest
from pyredis_cluster.node.replication.lineage import (
    BRANCHES_MAX,
    RECENT_S,
    Conflict,
    Lineage,
    find_conflict,
    parse_branches,
)


def lineage(text: str) -> Lineage:
    """Parse branches as ID-OFFSET-CAUSE, followed by the final offset."""
    *branches, offset = text.split()
    return Lineage(parse_branches("/".join(f"{each}-0" for each in branches).encode()), int(offset))


@pytest.mark.parametrize(
    ("primary", "replica", "conflict"),
    [
        pytest.param("a-0-s b-50-s 60", "a-0-s 50", None, id="clean restart"),
        pytest.param("a-0-s b-50-s c-70-s 80", "a-0-s 40", None, id="outdated replica"),
        pytest.param("a-0-s b-50-s c-70-s 900", "a-0-s 51", Conflict.BEHIND, id="loss at an earlier restart"),
        pytest.param("b-0-s 900", "a-0-s 1", Conflict.BEHIND, id="empty primary"),
        pytest.param("a-0-s c-50-s 50", "a-0-s b-50-s 60", Conflict.BEHIND, id="same file twice"),
        pytest.param("a-0-s b-50-f c-60-s 60", "a-0-s 900", None, id="tail that a failover has dropped"),
        pytest.param("a-0-s c-50-s 50", "a-0-s b-40-m 900", None, id="stray"),
        pytest.param("a-0-s c-50-s 50", "a-0-s b-40-s 45", Conflict.DIVERGED, id="two different old files"),
        pytest.param("b-50-s 50", "a-0-f 40", None, id="Redis has freed its backlog"),
        pytest.param("a-0-s b-40-m c-50-s 50", "a-0-s 900", Conflict.DIVERGED, id="restarted stray"),
        pytest.param("a-0-s c-50-s 50", "a-0-s b-40-f 45", Conflict.DIVERGED, id="replaced primary"),
        pytest.param("b-0-m 0", "a-0-s 50", None, id="chosen by an operator"),
    ],
)
def test_time_decides_only_who_chooses(primary: str, replica: str, conflict: Conflict | None) -> None:
    copies = lineage(primary), lineage(replica)
    assert find_conflict(*copies, 0, is_stray=False) is conflict
    assert find_conflict(*copies, RECENT_S, is_stray=False) is (conflict and Conflict.DIVERGED)


@pytest.mark.parametrize("text", [b"", b"a-0-x-0", b"a-0-s-0/\xff", b"a-0-s-0/" * BRANCHES_MAX + b"a-0-s-0"])
def test_malformed_branches_count_as_none(text: bytes) -> None:
    assert parse_branches(text) == ()


def test_old_file_from_an_abandoned_failover_does_not_count_as_chosen() -> None:
    primary = Lineage(parse_branches(b"a-0-s-1/b-50-f-2/d-90-s-4"), 90)
    replica = Lineage(parse_branches(b"a-0-s-1/c-40-f-3"), 60)
    assert find_conflict(primary, replica, 4, is_stray=False) is Conflict.DIVERGED
