"""Which replicas have later data than a primary."""

import pytest
from pyredis_cluster.node.replication.lineage import (
    BRANCHES_MAX,
    RECENT_S,
    Conflict,
    Lineage,
    find_conflict,
    parse_branches,
    read_lineage,
)
from pyredis_cluster.node.replication.restart_guard import Claim


def lineage(text: str) -> Lineage:
    """Parse branches as ID-OFFSET-CAUSE, followed by the final offset."""
    *branches, offset = text.split()
    return Lineage(parse_branches("/".join(branches).encode()), int(offset))


BEHIND, DIVERGED = Conflict
HISTORIES = {
    "clean restart": ("a-0-s b-50-s 60", "a-0-s 50", None),
    "outdated replica": ("a-0-s b-50-s c-70-s 80", "a-0-s 40", None),
    "replica older than the remembered branches": ("b-50-s c-70-s 80", "a-0-s 40", None),
    "empty primary": ("b-0-s 0", "a-0-s 1", BEHIND),
    "same file twice": ("a-0-s c-50-s 50", "a-0-s b-50-s 60", BEHIND),
    "more new writes than lost ones": ("a-0-s b-50-s 900", "a-0-s 51", DIVERGED),
    "loss at an earlier restart": ("a-0-s b-50-s c-70-s 70", "a-0-s 900", DIVERGED),
    "two different old files": ("a-0-s c-50-s 50", "a-0-s b-40-s 45", DIVERGED),
    "tail that a failover has dropped": ("a-0-s b-50-f c-60-s 60", "a-0-s 900", None),
    "two failovers from one history": ("a-0-s b-50-f 60", "a-0-s c-40-f 900", None),
    "old file from an abandoned failover": ("a-0-s b-50-f d-90-s 90", "a-0-s c-40-f 60", DIVERGED),
    "old file from a failover that a restart has undone": ("a-0-s b-40-f d-90-s 90", "a-0-s c-40-s 99", DIVERGED),
    "copy of a replaced primary that has returned": ("a-0-s b-50-f c-50-s 50", "a-0-s d-60-s 90", DIVERGED),
    "keys of unknown origin": ("b-1-s c-0-s 0", "a-0-s 50", DIVERGED),
    "replaced primary": ("a-0-s c-50-s 50", "a-0-s b-40-f 45", DIVERGED),
    "detached replica": ("a-0-s c-50-s 60", "a-0-s b-50-m 900", DIVERGED),
    "restarted stray": ("a-0-s b-40-m c-50-s 50", "a-0-s 900", DIVERGED),
    "failover to an empty server": ("b-0-s c-0-f 0", "a-0-s 50", BEHIND),
    "failover within an emptied group": ("b-0-s c-10-f 900", "a-0-s 50", DIVERGED),
    "failover to the good copy": ("a-0-s c-50-f 50", "b-0-s 10", None),
    "chosen by an operator": ("b-0-m 0", "a-0-s 50", None),
}


@pytest.mark.parametrize("uptime_s", [0, RECENT_S])
@pytest.mark.parametrize(("primary", "replica", "conflict"), HISTORIES.values(), ids=HISTORIES)
def test_conflict_does_not_depend_on_time(primary: str, replica: str, conflict: Conflict | None, uptime_s: int) -> None:
    assert find_conflict(lineage(primary), lineage(replica), uptime_s=uptime_s) is conflict


def test_new_writes_are_undone_only_just_after_the_restart() -> None:
    copies = lineage("a-0-s b-50-s 60"), lineage("a-0-s 900")
    assert [find_conflict(*copies, uptime_s=each) for each in (0, RECENT_S)] == [BEHIND, DIVERGED]


@pytest.mark.parametrize(("primary", "conflict"), [("a-0-s c-50-s 50", None), ("c-0-s 0", BEHIND)])
def test_demoted_stray_gives_up_only_its_own_writes(primary: str, conflict: Conflict | None) -> None:
    assert find_conflict(lineage(primary), lineage("a-0-s b-40-m 900"), uptime_s=0, is_stray=True) is conflict


@pytest.mark.parametrize(("stray", "conflict"), [("b-50-s c-50-m", None), ("b-50-s c-70-m", DIVERGED)])
def test_demoted_stray_keeps_the_writes_of_its_earlier_branches(stray: str, conflict: Conflict | None) -> None:
    copies = lineage("a-0-s d-50-s 50"), lineage(f"a-0-s {stray} 900")
    assert find_conflict(*copies, uptime_s=0, is_stray=True) is conflict


@pytest.mark.parametrize("text", [b"", b"a-0-x", b"a-0-s/\xff", b"a-0-s/" * BRANCHES_MAX + b"a-0-s"])
def test_malformed_branches_count_as_none(text: bytes) -> None:
    assert parse_branches(text) == ()


@pytest.mark.parametrize(("keys", "conflict"), [("0", BEHIND), ("1000", DIVERGED)])
def test_redis_at_offset_zero_counts_as_emptied_only_if_it_has_loaded_nothing(keys: str, conflict: Conflict) -> None:
    primary = read_lineage({"master_replid": "b", "master_repl_offset": "0", "rdb_last_load_keys_loaded": keys})
    assert find_conflict(primary, lineage("a-0-s 50"), uptime_s=0) is conflict


REDIS_PRIMARIES = {
    "empty": ("aof_enabled:1", BEHIND, BEHIND),
    "emptied, with new keys": ("db0:keys=1", BEHIND, BEHIND),
    "AOF": ("aof_enabled:1 db0:keys=1", None, DIVERGED),
    "promoted without a backlog": ("rdb_last_load_keys_loaded:1 db0:keys=1", None, DIVERGED),
    "old snapshot": ("master_replid2:a second_repl_offset:41 master_repl_offset:40 db0:keys=1", DIVERGED, DIVERGED),
    "last snapshot": ("master_replid2:a second_repl_offset:51 master_repl_offset:50 db0:keys=1", None, None),
}


@pytest.mark.parametrize(("fields", "at_first", "after_refusal"), REDIS_PRIMARIES.values(), ids=REDIS_PRIMARIES)
def test_redis_is_refused_only_on_proof_and_replaced_only_if_emptied(
    fields: str, at_first: Conflict | None, after_refusal: Conflict | None
) -> None:
    info = f"role:master uptime_in_seconds:1 master_replid:b master_repl_offset:0 {fields}".replace(" ", "\n")
    claims = [Claim(lineage("a-0-s 50"), has_refused=each) for each in (False, True)]
    assert [each.find_conflict_with_redis(info, is_promoted=False) for each in claims] == [at_first, after_refusal]
