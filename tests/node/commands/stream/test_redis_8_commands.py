"""Stream features of Redis 8.2 to 8.8: group-aware deletion, CLAIM, XNACK and idempotent producers."""

from random import Random
from typing import Any

import pytest
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY, Client
from pyredis_cluster.node.execution.memory import reclaiming
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.types.rewrite import rewrite_key

from tests.support.node import Node, served, wait


def ask(node: Node, command: str) -> Any:
    return node.ask(*command.split())


def waiting(node: Node, command: str) -> Client:
    return wait(node, *command.split())


def ids(node: Node) -> list[int]:
    return [int(entry_id.split(b"-")[0]) for entry_id, _ in ask(node, "XRANGE s - +")]


def pending(node: Node, group: str, key: str = "s") -> list[list[Any]]:
    return [[int(row[0].split(b"-")[0]), *row[1:]] for row in ask(node, f"XPENDING {key} {group} - + 99")]


@pytest.fixture
def filled(node: Node) -> Node:
    """Create stream `s` with 1-1 to 6-1. In group `g` alice has read four entries, and in `h` bob has read two."""
    for number in range(1, 7):
        ask(node, f"XADD s {number}-1 f {number}")
    for group, consumer, count in (("g", "alice", 4), ("h", "bob", 2)):
        ask(node, f"XGROUP CREATE s {group} 0")
        ask(node, f"XREADGROUP GROUP {group} {consumer} COUNT {count} STREAMS s >")
    node.propagated()
    return node


# XDELEX, XACKDEL, XTRIM


@pytest.mark.parametrize(
    ("command", "reply", "left", "pending_in_g"),
    [
        ("XDELEX s IDS 3 1-1 9-9 1-1", [1, -1, -1], [2, 3, 4, 5, 6], [1, 2, 3, 4]),
        ("XDELEX s DELREF IDS 2 1-1 9-9", [1, -1], [2, 3, 4, 5, 6], [2, 3, 4]),
        ("XDELEX s IDS 2 1-1 6-1 ACKED", [2, 2], [1, 2, 3, 4, 5, 6], [1, 2, 3, 4]),
        ("XACKDEL s g IDS 3 1-1 5-1 1-1", [1, -1, -1], [2, 3, 4, 5, 6], [2, 3, 4]),
        ("XACKDEL s g ACKED IDS 2 1-1 4-1", [2, 2], [1, 2, 3, 4, 5, 6], [2, 3]),
        ("XACKDEL s none IDS 1 1-1", [-1], [1, 2, 3, 4, 5, 6], [1, 2, 3, 4]),
        ("XTRIM s MAXLEN 2 ACKED", 0, [1, 2, 3, 4, 5, 6], [1, 2, 3, 4]),
        ("XTRIM s DELREF MINID ~ 4", 3, [4, 5, 6], [4]),
        ("XADD s MAXLEN 2 DELREF 7-1 f v", b"7-1", [6, 7], []),
    ],
)
def test_deletion_follows_reference_policy(
    filled: Node, command: str, reply: object, left: list[int], pending_in_g: list[int]
) -> None:
    assert ask(filled, command) == reply
    assert ids(filled) == left
    assert [row[0] for row in pending(filled, "g")] == pending_in_g


def test_acked_deletes_entries_acknowledged_by_all_groups(filled: Node) -> None:
    ask(filled, "XACK s g 1-1 2-1")
    ask(filled, "XACK s h 2-1")
    assert ask(filled, "XTRIM s ACKED MAXLEN 0") == 1
    assert ids(filled) == [1, 3, 4, 5, 6]
    assert ask(filled, "XACKDEL s h ACKED IDS 1 1-1") == [1]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("XDELEX s DELREF ACKED 1", "ERR syntax error"),
        ("XDELEX s KEEPREF IDS 2 1-1", "ERR The `numids` parameter must match the number of arguments"),
        ("XACKDEL s g IDS 0 1-1", "ERR Number of IDs must be a positive integer"),
        ("XACKDEL s g IDS 1 x", "ERR Invalid stream ID specified as stream command argument"),
        ("XNACK s g AGAIN IDS 1 1-1", "ERR mode must be SILENT, FAIL, or FATAL"),
        ("XNACK s g FAIL IDS 2 1-1", "ERR number of IDs doesn't match numids"),
        ("XNACK s none FAIL IDS 1 1-1", "NOGROUP No such key 's' or consumer group 'none'"),
        ("XADD s IDMP p 1 7-1 f v", "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"),
        ("XADD s IDMP p 1 7-1 f *", "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"),
        ("XADD s IDMP p 1 IDMPAUTO p * f v", "ERR syntax error, IDMP/IDMPAUTO specified multiple times"),
        ("XCFGSET s IDMP-MAXSIZE 0", "ERR IDMP-MAXSIZE must be between 1 and 10000 entries"),
        ("XCFGSET s", "ERR At least one parameter must be specified"),
        ("XCFGSET none IDMP-MAXSIZE 1", "ERR no such key"),
        (
            "XREAD CLAIM 5 STREAMS s 0",
            "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
        ),
        ("XREADGROUP GROUP g a CLAIM -1 STREAMS s >", "ERR min-idle-time must be a positive integer"),
    ],
)
def test_errors_match_redis(filled: Node, command: str, error: str) -> None:
    assert filled.error(*command.split()) == error
    assert filled.propagated() == []


# XREADGROUP CLAIM, XNACK


def test_claim_returns_idle_entries_before_new_ones(filled: Node) -> None:
    filled.advance(100)
    ask(filled, "XCLAIM s g carol 0 1-1")
    ask(filled, "XDEL s 2-1")
    filled.advance(50)
    read = "XREADGROUP GROUP g bob COUNT 3 CLAIM 100 STREAMS s >"
    first, second, new = ask(filled, read)[0][1]
    assert first == [b"3-1", [b"f", b"3"], 150, 1]
    assert (second[0], new) == (b"4-1", [b"5-1", [b"f", b"5"], 0, 0])
    assert [row[:2] for row in pending(filled, "g")] == [
        *([1, b"carol"], [2, b"alice"], [3, b"bob"], [4, b"bob"], [5, b"bob"]),
    ]
    assert [row[3] for row in pending(filled, "g")] == [2, 1, 2, 2, 1]


def test_blocked_claim_receives_entry_once_it_is_idle(filled: Node) -> None:
    ask(filled, "XGROUP SETID s g $")
    client = waiting(filled, "XREADGROUP GROUP g bob BLOCK 0 COUNT 1 CLAIM 80 STREAMS s >")
    blocking, start_ms = filled.server.blocking, filled.server.clock.monotonic_ms
    assert blocking.next_deadline_ms() == start_ms + 80
    ask(filled, "XACK s g 1-1 2-1 3-1")
    filled.advance(60)
    ask(filled, "XCLAIM s g carol 0 4-1")
    filled.advance(20)
    blocking.expire(filled.server.clock.monotonic_ms)
    assert (served(client), blocking.next_deadline_ms()) == (None, start_ms + 140)
    filled.advance(60)
    blocking.expire(filled.server.clock.monotonic_ms)
    assert served(client) == [[b"s", [[b"4-1", [b"f", b"4"], 80, 2]]]]


def test_released_entries_have_no_owner_and_are_claimed_first(filled: Node) -> None:
    ask(filled, "XGROUP SETID s g $")
    client = waiting(filled, "XREADGROUP GROUP g bob BLOCK 0 CLAIM 5000 STREAMS s >")
    ask(filled, "MULTI")
    assert ask(filled, "XNACK s g SILENT IDS 2 4-1 9-1") == b"QUEUED"
    ask(filled, "XNACK s g FATAL IDS 1 2-1")
    ask(filled, "XNACK s g FAIL IDS 2 6-1 4-1 FORCE RETRYCOUNT 7")
    ask(filled, "XPENDING s g - + 9")
    released = [[b"2-1", b"", -1, (1 << 63) - 1], [b"4-1", b"", -1, 7], [b"6-1", b"", -1, 7]]
    owned = [[b"1-1", b"alice", 0, 1], [b"3-1", b"alice", 0, 1]]
    assert ask(filled, "EXEC") == [1, 1, 2, sorted(released + owned)]
    assert [entry[0] for entry in served(client)[0][1]] == [b"2-1", b"6-1", b"4-1"]


@pytest.mark.parametrize(
    ("again", "reply", "deliveries"),
    [("FATAL IDS 1 1-1", 1, (1 << 63) - 1), ("FAIL IDS 1 1-1 RETRYCOUNT 5", 1, 5), ("SILENT IDS 2 1-1 1-1", 2, 0)],
)
def test_xnack_updates_an_entry_that_is_already_released(filled: Node, again: str, reply: int, deliveries: int) -> None:
    assert ask(filled, "XNACK s g FAIL IDS 1 1-1") == 1
    assert ask(filled, f"XNACK s g {again}") == reply
    assert pending(filled, "g")[0] == [1, b"", -1, deliveries]


# Producers


def test_message_that_is_sent_again_is_added_once(node: Node) -> None:
    first = ask(node, "XADD s IDMP p m1 * f v")
    automatic = ask(node, "XADD s IDMPAUTO p * f v g w")
    assert ask(node, "XADD s IDMP p m1 * f other") == first
    assert ask(node, "XADD s IDMPAUTO p * g w f v") == automatic
    assert ask(node, "XADD s IDMP q m1 * f v") != first
    ask(node, "XDEL s " + first.decode())
    assert ask(node, "XADD s IDMP p m1 * f v") == first
    info = dict(zip(*[iter(ask(node, "XINFO STREAM s"))] * 2, strict=True))
    counts = [info[name] for name in (b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates")]
    assert (info[b"length"], counts) == (2, [2, 3, 3, 3])


def test_idempotent_ids_are_bounded_in_number_and_time(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    ask(node, "XADD s IDMP p m0 * f v")
    ask(node, "XCFGSET s IDMP-MAXSIZE 3 IDMP-DURATION 10")
    added = [ask(node, f"XADD s IDMP p m{number} * f v") for number in range(5)]
    assert ask(node, "XADD s IDMP p m2 * f v") == added[2]
    assert ask(node, "XADD s IDMP p m1 * f v") not in added
    node.advance(10_000)
    assert ask(node, "XADD s IDMP p m4 * f v") not in added
    node.advance(10_000)
    monkeypatch.setattr(reclaiming, "STREAMS_PER_SLICE", 1 << 30)  # other tests leave streams behind
    node.server.reclaimer.slice()
    assert len(node.client.db.get_raw(b"s").producers) == 0


# Replication and serialization


def state(node: Node, key: str = "s") -> list[Any]:
    """Return the stream's observable state, except for consumers' seen times."""
    info = ask(node, f"XINFO STREAM {key} FULL COUNT 0")
    stream = node.client.db.get_raw(key.encode())
    groups = [[name, group.last_id, group.entries_read, group.released_ids()] for name, group in stream.groups.items()]
    remembered = [*stream.producers.items()] if stream.producers else []
    return [
        info[:14],
        info[info.index(b"entries") + 1],
        groups,
        pending(node, "g", key),
        pending(node, "h", key),
        remembered,
    ]


COMMANDS = """
    XADD s IDMP p {n} * f v|XADD s IDMPAUTO p * f {n}|XADD s MAXLEN {n} ACKED * f v
    XADD s IDMP q {n} MAXLEN ~ 8 DELREF * f v|XADD s MAXLEN ~ {n} LIMIT 200 * f v
    XTRIM s MINID ~ {n} LIMIT 200
    XTRIM s MAXLEN {n} ACKED|XTRIM s MAXLEN {n} DELREF|XTRIM s KEEPREF MINID ~ {n}|XCFGSET s IDMP-MAXSIZE {n}
    XDELEX s ACKED IDS 2 {n}-1 3-1|XDELEX s DELREF IDS 2 {n}-1 1-1|XACKDEL s g ACKED IDS 2 {n}-1 2-1
    XACKDEL s h DELREF IDS 1 {n}-1|XNACK s g SILENT IDS 1 {n}-1|XNACK s h FAIL IDS 2 {n}-1 2-1 FORCE RETRYCOUNT {n}
    XREADGROUP GROUP g a COUNT {n} CLAIM 5 STREAMS s >|XREADGROUP GROUP h b COUNT 2 STREAMS s >
    XAUTOCLAIM s g c 0 0 COUNT 2|XACK s g {n}-1|XACK s h {n}-1
"""


@pytest.mark.parametrize("seed", range(8))
def test_replicas_copies_dumps_and_moved_slots_are_the_same(filled: Node, seed: int) -> None:
    rng = Random(seed)
    commands = "|".join(COMMANDS.strip().splitlines()).split("|")
    replica = Node()
    for args in rewrite_key(b"s", filled.client.db.get_raw(b"s"), None):
        replica.ask(*args)
    assert state(replica) == state(filled)
    replica.client.flags = CLIENT_PRIMARY
    for _ in range(60):
        ask(filled, rng.choice(commands).strip().replace("{n}", str(rng.randrange(1, 9))))
        filled.advance(3)
        replica.advance(3)
        for args in filled.propagated():
            replica.ask(*args)
        stream = filled.client.db.get_raw(b"s")
        stream._check()
        assert state(replica) == state(filled)
        payload = filled.ask("DUMP", "s")
        assert payload[0] in (rdb.TYPE_STREAM_LISTPACKS_2, rdb.TYPE_STREAM_LISTPACKS_4, rdb.TYPE_STREAM_LISTPACKS_5)
        filled.ask("RESTORE", "restored", 0, payload, "REPLACE")
        filled.ask("COPY", "s", "copied", "REPLACE")
        assert state(filled, "restored") == state(filled, "copied") == state(filled)
        filled.propagated()


@pytest.mark.parametrize("ids", ["1", "2", "2 FORCE", "2 FORCE JUSTID", "1 3 FORCE", "3 1 FORCE", "9 FORCE"])
@pytest.mark.parametrize("last_id", [1, 2, 3, 9])
def test_claim_with_last_id_is_not_replayed_as_a_read(node: Node, ids: str, last_id: int) -> None:
    ask(node, "XGROUP CREATE s g 0 MKSTREAM")
    for number in (1, 2, 3):
        ask(node, f"XADD s {number} f v")
    ask(node, "XREADGROUP GROUP g a COUNT 1 STREAMS s >")
    ask(node, f"XCLAIM s g a 0 {ids} LASTID {last_id}")
    replica = Node()
    replica.client.flags = CLIENT_PRIMARY
    for args in node.propagated():
        replica.ask(*args)
    assert replica.ask("XINFO", "GROUPS", "s") == node.ask("XINFO", "GROUPS", "s")


def test_replicated_delivery_time_is_kept_when_the_replicas_clock_is_behind(node: Node) -> None:
    node.ask("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    node.ask("XADD", "s", "1-0", "f", "v")
    delivered_ms = node.server.clock.unix_ms + 60_000
    node.client.flags = CLIENT_PRIMARY
    node.ask("XCLAIM", "s", "g", "c", 0, "1-0", "TIME", delivered_ms, "FORCE", "JUSTID")
    node.client.flags = 0
    assert str(delivered_ms) in repr(node.ask("XINFO", "STREAM", "s", "FULL"))


def test_dump_keeps_the_active_time_of_consumers(filled: Node) -> None:
    ask(filled, "XGROUP CREATECONSUMER s g carol")
    filled.advance(500)
    ask(filled, "XREADGROUP GROUP g alice STREAMS s 9")
    filled.ask("RESTORE", "copy", 0, ask(filled, "DUMP s"))
    assert ask(filled, "XINFO CONSUMERS copy g") == ask(filled, "XINFO CONSUMERS s g")


def test_propagated_xadd_with_limit_replays_when_a_value_is_an_asterisk(node: Node) -> None:
    node.ask("XADD", "s", "MAXLEN", "~", 5, "LIMIT", 10, "*", "f", "*")
    replica = Node()
    replica.client.flags |= CLIENT_PRIMARY
    for args in node.propagated():
        replica.run(*args)
    assert replica.ask("XLEN", "s") == 1


def test_trimming_between_referenced_entries_replays_to_the_same_metadata(filled: Node) -> None:
    for group in "gh":
        ask(filled, f"XACK s {group} 2-1")
    before = ask(filled, "DUMP s")
    filled.propagated()
    assert ask(filled, "XTRIM s ACKED MAXLEN 5") == 1
    expected, effects = ask(filled, "XINFO STREAM s"), filled.propagated()
    filled.ask("RESTORE", "s", 0, before, "REPLACE")
    for effect in effects:
        filled.ask(*effect)
    assert ask(filled, "XINFO STREAM s") == expected
