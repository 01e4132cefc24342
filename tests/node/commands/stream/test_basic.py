"""Stream commands: IDs, trimming, ranges, consumer groups and propagation."""

import pytest
from pyredis_cluster.node.storage.types.payload import seal
from pyredis_cluster.node.storage.types.rewrite import rewrite_key

from tests.support.node import START_MS, Node, served, wait

NOW = b"%d" % START_MS
ID_TOP = "18446744073709551615"
E1, E2, E3 = ([b"%d-1" % number, [b"f", b"%d" % number]] for number in (1, 2, 3))


@pytest.fixture
def filled(node: Node) -> Node:
    """Create stream `s` with entries 1-1, 2-1 and 3-1, and a group `g` that has read nothing."""
    for number in (1, 2, 3):
        node.ask("XADD", "s", f"{number}-1", "f", number)
    node.ask("XGROUP", "CREATE", "s", "g", "0")
    node.propagated()
    return node


# Adding and trimming


def test_ids_increase_when_clock_goes_backwards(node: Node) -> None:
    assert node.ask("XADD", "s", "*", "f", "v") == NOW + b"-0"
    assert node.ask("XADD", "s", "*", "f", "v") == NOW + b"-1"
    node.server.clock.unix_ms -= 5000
    assert node.ask("XADD", "s", "*", "f", "v") == NOW + b"-2"
    assert node.ask("XADD", "s", f"{START_MS + 1}-*", "f", "v") == b"%d-0" % (START_MS + 1)
    assert node.ask("XADD", "s", f"{START_MS + 1}-*", "f", "v") == b"%d-1" % (START_MS + 1)


def test_xadd_works_after_entries_added_reaches_maximum(node: Node) -> None:
    node.ask("XADD", "s", "*", "f", "v")
    node.ask("XSETID", "s", f"{START_MS}-9", "ENTRIESADDED", (1 << 63) - 1)
    for _ in range(3):
        node.ask("XADD", "s", "*", "f", "v")
    assert (node.ask("XLEN", "s"), node.client.db.get_raw(b"s").entries_added) == (4, (1 << 63) + 2)


def test_xadd_propagates_generated_id_and_exact_trim(node: Node) -> None:
    node.ask("CONFIG", "SET", "stream-node-max-entries", "2")
    for _ in range(5):
        node.ask("XADD", "s", "*", "f", "v")
    node.propagated()
    node.ask("XADD", "s", "MAXLEN", "~", "3", "*", "f", "v")
    node.ask("XADD", "s", "MINID", "~", "5", "5-*", "f", "v")
    node.ask("XTRIM", "s", "MAXLEN", "~", "1")
    assert node.propagated() == [
        [b"XADD", b"s", b"MAXLEN", b"=", b"4", NOW + b"-5", b"f", b"v"],
        [b"XTRIM", b"s", b"MAXLEN", b"=", b"2"],
    ]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("XADD s 0-0 f v", "ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD s 3-1 f v", "ERR The ID specified in XADD is equal or smaller than the target stream top item"),
        ("XADD s 3-x f v", "ERR Invalid stream ID specified as stream command argument"),
        ("XADD s + f v", "ERR Invalid stream ID specified as stream command argument"),
        ("XADD s * f v x", "ERR wrong number of arguments for 'xadd' command"),
        ("XADD s MAXLEN -1 * f v", "ERR The MAXLEN argument must be >= 0."),
        ("XADD s MAXLEN 5 LIMIT 3 * f v", "ERR syntax error, LIMIT cannot be used without the special ~ option"),
        (
            "XADD s MAXLEN 5 MINID 3 * f v",
            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
        ),
        ("XTRIM s LIMIT 5", "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"),
        ("XRANGE s ( +", "ERR Invalid stream ID specified as stream command argument"),
        (f"XRANGE s ({ID_TOP}-{ID_TOP} +", "ERR invalid start ID for the interval"),
        ("XRANGE s - (0-0", "ERR invalid end ID for the interval"),
        ("XSETID s 2-1", "ERR The ID specified in XSETID is smaller than the target stream top item"),
        (
            "XSETID s 9-1 MAXDELETEDID 9-2 MAXDELETEDID 0",
            "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
        ),
        (
            "XREAD STREAMS s 0 t",
            "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.",
        ),
        (
            "XREAD COUNT 1 STREAMS s >",
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        ),
        (
            "XREADGROUP GROUP x c STREAMS s >",
            "NOGROUP No such key 's' or consumer group 'x' in XREADGROUP with GROUP option",
        ),
        ("XGROUP CREATE s g 0", "BUSYGROUP Consumer Group name already exists"),
        ("XGROUP SETID s x 0", "NOGROUP No such consumer group 'x' for key name 's'"),
        ("XPENDING s x", "NOGROUP No such key 's' or consumer group 'x'"),
        ("XCLAIM s g c 0 1-1 WHAT", "ERR Unrecognized XCLAIM option 'WHAT'"),
        ("XAUTOCLAIM s g c 0 0 COUNT 0", "ERR COUNT must be > 0"),
    ],
)
def test_errors_match_redis(filled: Node, command: str, error: str) -> None:
    assert filled.error(*command.split()) == error
    assert filled.propagated() == []


def test_ranges_support_exclusive_bounds_and_count(filled: Node) -> None:
    assert filled.ask("XRANGE", "s", "-", "+") == [E1, E2, E3]
    assert filled.ask("XRANGE", "s", "(1-1", "3") == [E2, E3]
    assert filled.ask("XRANGE", "s", "2", "(3-1") == [E2]
    assert filled.ask("XREVRANGE", "s", "+", "-", "COUNT", 2) == [E3, E2]
    assert filled.ask("XRANGE", "s", "-", "+", "COUNT", 0) is None


def test_deleting_last_entry_keeps_the_stream(filled: Node) -> None:
    assert filled.ask("XDEL", "s", "1-1", "2-1", "3-1", "4-1") == 3
    assert (filled.ask("EXISTS", "s"), filled.ask("XLEN", "s")) == (1, 0)
    assert filled.error("XADD", "s", "3-1", "f", "v").startswith("ERR The ID specified in XADD is equal or smaller")


# Reading


def test_blocked_xread_receives_only_newer_entries(filled: Node) -> None:
    client = wait(filled, "XREAD", "BLOCK", "0", "STREAMS", "s", "t", "$", "$")
    filled.ask("XDEL", "s", "3-1")
    assert served(client) is None
    filled.ask("XADD", "s", "4-1", "f", "v")
    assert served(client) == [[b"s", [[b"4-1", [b"f", b"v"]]]]]


def test_plus_asks_for_the_last_entry(filled: Node) -> None:
    assert filled.ask("XREAD", "STREAMS", "s", "+") == [[b"s", [E3]]]
    filled.ask("XDEL", "s", "3-1")
    assert filled.ask("XREAD", "STREAMS", "s", "+") == [[b"s", [E2]]]
    assert filled.ask("XREAD", "STREAMS", "none", "+") is None


def test_each_entry_goes_to_one_consumer_until_it_is_acknowledged(filled: Node) -> None:
    assert filled.ask("XREADGROUP", "GROUP", "g", "alice", "COUNT", 2, "STREAMS", "s", ">") == [[b"s", [E1, E2]]]
    assert filled.ask("XREADGROUP", "GROUP", "g", "bob", "STREAMS", "s", ">") == [[b"s", [E3]]]
    assert filled.ask("XREADGROUP", "GROUP", "g", "bob", "STREAMS", "s", ">") is None
    assert filled.ask("XACK", "s", "g", "1-1", "9-9") == 1
    assert filled.ask("XREADGROUP", "GROUP", "g", "alice", "STREAMS", "s", "0") == [[b"s", [E2]]]
    assert filled.ask("XPENDING", "s", "g") == [2, b"2-1", b"3-1", [[b"alice", b"1"], [b"bob", b"1"]]]
    assert filled.ask("XPENDING", "s", "g", "-", "+", 9) == [[b"2-1", b"alice", 0, 2], [b"3-1", b"bob", 0, 1]]


def test_xreadgroup_is_propagated_as_xclaim(filled: Node) -> None:
    filled.ask("XREADGROUP", "GROUP", "g", "a", "COUNT", 1, "STREAMS", "s", ">")
    filled.ask("XREADGROUP", "GROUP", "g", "b", "COUNT", 1, "NOACK", "STREAMS", "s", ">")
    claim = [b"XCLAIM", b"s", b"g", b"a", b"0", b"1-1", b"TIME", NOW, b"RETRYCOUNT", b"1", b"FORCE", b"JUSTID"]
    assert filled.propagated() == [
        [*claim, b"LASTID", b"1-1"],
        [b"XGROUP", b"SETID", b"s", b"g", b"1-1", b"ENTRIESREAD", b"1"],
        [b"XGROUP", b"CREATECONSUMER", b"s", b"g", b"b"],
        [b"XGROUP", b"SETID", b"s", b"g", b"2-1", b"ENTRIESREAD", b"2"],
    ]


@pytest.mark.parametrize("change", ["XGROUP SETID s g 3-1 ENTRIESREAD 5", "XSETID s 5-1 ENTRIESADDED 2"])
def test_group_counts_no_more_reads_than_a_replica_would_accept(node: Node, change: str) -> None:
    for number in range(1, 6):
        node.ask("XADD", "s", "MAXLEN", 3 if "XGROUP" in change else 2, f"{number}-1", "f", "v")
    node.ask("XGROUP", "CREATE", "s", "g", "4-1", "ENTRIESREAD", 4)
    for command in (change, "XREADGROUP GROUP g a STREAMS s >"):
        node.ask(*command.split())
        stream = node.server.keyspace.databases[0].get_raw(b"s")
        assert 0 <= stream.groups[b"g"].entries_read <= stream.entries_added


def test_empty_xreadgroup_does_not_affect_next_propagation(filled: Node) -> None:
    filled.ask("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">")
    filled.propagated()
    assert filled.ask("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">") is None
    assert filled.ask("XCLAIM", "s", "g", "a", 1000, "1-1") == []
    assert filled.ask("XAUTOCLAIM", "s", "g", "a", 1000, "0") == [b"0-0", [], []]
    filled.ask("SET", "k", "v")
    assert filled.propagated() == [[b"SET", b"k", b"v"]]


def test_no_op_xack_in_script_or_transaction_is_not_propagated(filled: Node) -> None:
    filled.server.keyspace.dirty = 1 << 40  # large enough that equal integers are distinct objects
    filled.ask("EVAL", "return redis.call('XACK', 's', 'g', '1-1')", 0)
    filled.ask("SET", "k", "v")
    filled.ask("MULTI")
    filled.ask("XACK", "s", "g", "1-1")
    filled.ask("EXEC")
    assert filled.propagated() == [[b"SET", b"k", b"v"]]


def test_replica_that_follows_the_journal_has_the_same_stream(filled: Node) -> None:
    replica = Node()
    for number in (1, 2, 3):
        replica.ask("XADD", "s", f"{number}-1", "f", number)
    replica.ask("XGROUP", "CREATE", "s", "g", "0")
    for command in (
        "XREADGROUP GROUP g a COUNT 2 STREAMS s >",
        "XADD s MAXLEN ~ 2 * f v",
        "XCLAIM s g b 0 1-1 2-1",
        "XDEL s 2-1",
        "XAUTOCLAIM s g c 0 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XACK s g 3-1",
        "XSETID s 9999999999999-0",
    ):
        filled.ask(*command.split())
    for args in filled.propagated():
        replica.ask(*args)
    assert replica.ask("XPENDING", "s", "g", "-", "+", 9) == filled.ask("XPENDING", "s", "g", "-", "+", 9)
    assert replica.ask("XRANGE", "s", "-", "+") == filled.ask("XRANGE", "s", "-", "+")
    assert replica.ask("XINFO", "STREAM", "s") == filled.ask("XINFO", "STREAM", "s")


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("XGROUP DESTROY s g", "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"),
        ("DEL s", "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"),
        ("FLUSHALL", "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"),
        ("SWAPDB 0 1", "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"),
        ("SET s v", "WRONGTYPE Operation against a key holding the wrong kind of value"),
    ],
)
def test_blocked_consumer_gets_error_when_group_is_removed(filled: Node, command: str, error: str) -> None:
    filled.ask("XGROUP", "SETID", "s", "g", "$")
    client = wait(filled, "XREADGROUP", "GROUP", "g", "a", "BLOCK", "0", "STREAMS", "s", ">")
    filled.ask(*command.split())
    assert served(client) == error


# Claiming


def test_only_sufficiently_idle_entries_are_claimed(filled: Node) -> None:
    filled.ask("XREADGROUP", "GROUP", "g", "a", "COUNT", 1, "STREAMS", "s", ">")
    filled.server.clock.unix_ms += 1000
    filled.ask("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">")
    assert filled.ask("XCLAIM", "s", "g", "b", 1000, "1-1", "2-1") == [E1]
    assert filled.ask("XAUTOCLAIM", "s", "g", "b", 1, "-") == [b"0-0", [], []]
    assert filled.ask("XAUTOCLAIM", "s", "g", "b", 0, "-", "COUNT", 2, "JUSTID") == [b"3-1", [b"1-1", b"2-1"], []]
    filled.ask("XDEL", "s", "2-1")
    assert filled.ask("XAUTOCLAIM", "s", "g", "b", 0, "(1-1") == [b"0-0", [E3], [b"2-1"]]
    assert filled.ask("XPENDING", "s", "g", "-", "+", 9, "b") == [[b"1-1", b"b", 0, 2], [b"3-1", b"b", 0, 2]]


# Serialization and migration


def test_stream_survives_dump_and_copy(filled: Node) -> None:
    filled.ask("XREADGROUP", "GROUP", "g", "a", "COUNT", 2, "STREAMS", "s", ">")
    filled.ask("XGROUP", "CREATECONSUMER", "s", "g", "idle")
    filled.ask("XDEL", "s", "2-1")
    filled.ask("RESTORE", "restored", 0, filled.ask("DUMP", "s"))
    filled.ask("COPY", "s", "copied")
    before = filled.ask("XINFO", "STREAM", "s", "FULL")
    assert filled.ask("XINFO", "STREAM", "copied", "FULL") == before
    assert filled.ask("XPENDING", "restored", "g", "-", "+", 9) == filled.ask("XPENDING", "s", "g", "-", "+", 9)
    assert filled.ask("XRANGE", "restored", "-", "+") == [E1, E3]
    assert (filled.ask("TYPE", "restored"), filled.ask("OBJECT", "ENCODING", "restored")) == (b"stream", b"stream")


def test_corrupted_payload_gives_error_or_consistent_stream(filled: Node) -> None:
    filled.ask("XREADGROUP", "GROUP", "g", "a", "COUNT", 2, "STREAMS", "s", ">")
    filled.ask("XNACK", "s", "g", "FAIL", "IDS", 1, "1-1")
    filled.ask("XADD", "s", "IDMP", "producer", "message", "*", "f", "v")
    body = filled.ask("DUMP", "s")[:-10]
    replies = set()
    for place in range(1, len(body)):
        for bits in (1, 4, 128, 255):
            changed = bytearray(body)
            changed[place] ^= bits
            reply = filled.ask("RESTORE", "t", 0, seal(bytes(changed)), "REPLACE")
            replies.add(str(reply))
            if reply == b"OK":
                filled.client.db.get_raw(b"t")._check()
                assert type(filled.ask("XINFO", "STREAM", "t", "FULL")) is list
    assert replies == {"b'OK'", "ERR Bad data format"}


def test_counters_saturate(filled: Node) -> None:
    top = (1 << 63) - 1
    filled.ask("XADD", "s", "IDMP", "producer", "message", "*", "f", "v")
    filled.ask("RESTORE", "s", 0, seal(filled.ask("DUMP", "s")[:-12] + (b"\x81" + b"\xff" * 8) * 2), "REPLACE")
    filled.ask("XSETID", "s", NOW, "ENTRIESADDED", top)
    for _ in range(2):
        filled.ask("XADD", "s", "IDMP", "producer", "another", "*", "f", "v")
    filled.ask("XREADGROUP", "GROUP", "g", "a", "NOACK", "STREAMS", "s", ">")
    assert str(top + 1) not in str(filled.propagated())
    assert filled.ask("RESTORE", "t", 0, filled.ask("DUMP", "s")) == b"OK"
    for name in "st":
        assert str(filled.ask("XINFO", "STREAM", name, "FULL")).count(str(top)) == 4


def test_idle_stream_is_packed_and_remains_usable(filled: Node) -> None:
    db = filled.client.db
    stream = db.get_raw(b"s")
    filled.ask("XTRIM", "s", "MAXLEN", 2)
    for number in (4, 5):
        assert b"s" in db.unpacked
        db.unpacked.recent.clear()
        db.pack(b"s")
        assert [type(block) for block in stream._blocks] == [bytes]
        assert filled.ask("XADD", "s", f"{number}-1", "f", number) == b"%d-1" % number
    assert filled.ask("XRANGE", "s", "-", "3") == [E2, E3]
    assert filled.ask("XINFO", "STREAM", "s")[3] == 1


def test_group_commands_do_not_fail_watch(filled: Node) -> None:
    filled.ask("WATCH", "s")
    filled.ask("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">")
    filled.ask("XACK", "s", "g", "1-1")
    filled.ask("MULTI")
    filled.ask("XLEN", "s")
    assert filled.ask("EXEC") == [3]


def test_large_stream_moves_entry_by_entry(filled: Node) -> None:
    for number in range(4, 900):
        filled.ask("XADD", "s", f"{number}-1", "f", number)
    filled.ask("XREADGROUP", "GROUP", "g", "a", "COUNT", 700, "STREAMS", "s", ">")
    filled.ask("XDEL", "s", "899-1", "800-1")
    target = Node()
    commands = [*rewrite_key(b"s", filled.client.db.get_raw(b"s"), None)]
    assert max(map(len, commands)) < 20
    for args in commands:
        target.ask(*args)
    assert target.ask("XRANGE", "s", "-", "+") == filled.ask("XRANGE", "s", "-", "+")
    for command in ("XPENDING s g - + 999", "XINFO STREAM s", "XINFO GROUPS s"):
        assert target.ask(*command.split()) == filled.ask(*command.split())


@pytest.mark.parametrize(
    "command",
    [
        "XREADGROUP GROUP g new STREAMS s >",
        "XREADGROUP GROUP g new STREAMS s 0",
        "XREADGROUP GROUP g old STREAMS s 0",
        "XCLAIM s g new 0 9-9",
        "XAUTOCLAIM s g new 1000 0",
    ],
)
def test_replay_reproduces_consumers_and_delivery_counts(node: Node, command: str) -> None:
    for line in ("XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g old STREAMS s >", command):
        node.ask(*line.split())
    replica = Node()
    for args in node.propagated():
        replica.run(*args)
    for query in ("XINFO CONSUMERS s g", "XPENDING s g - + 9"):
        assert replica.ask(*query.split()) == node.ask(*query.split())


@pytest.mark.parametrize("name", ["XCLAIM", "XAUTOCLAIM"])
def test_claim_counts_one_keyspace_hit(node: Node, name: str) -> None:
    node.ask("XGROUP", "CREATE", "claimed", "group", 0, "MKSTREAM")
    hits = node.server.keyspace.hits
    node.ask(name, "claimed", "group", "consumer", 0, "1-1")
    assert node.server.keyspace.hits == hits + 1


def test_numbers_of_an_id_may_have_leading_spaces(node: Node) -> None:
    assert node.ask("XADD", "spaced", " 3-\t1", "f", "v") == b"3-1"
