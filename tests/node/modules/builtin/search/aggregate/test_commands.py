"""FT.AGGREGATE, FT.HYBRID and FT.CURSOR on one node."""

import gc
from itertools import chain
from random import Random
from typing import Any

import pytest
from pyredis_cluster.client.protocol.command_table import table_from_info
from pyredis_cluster.node.modules.builtin.search.aggregate import cursors, rows

from tests.support.node import Node

from ..support import ask
from .oracle import ORIGIN, SCHEMA, encode, generate_case, generate_documents

DOCUMENTS = generate_documents(Random(0))
OPEN = "FT.AGGREGATE idx * LOAD 1 @__key WITHCURSOR COUNT 1 MAXIDLE 1000"
HYBRID = "FT.HYBRID idx SEARCH red VSIM @v abcd"


@pytest.fixture
def node() -> Node:
    node = Node()
    node.ask("FT.CREATE", *SCHEMA.split())
    for key, fields in DOCUMENTS.items():
        node.ask("HSET", key, *chain(*fields.items()))
    return node


def run(node: Node, command: str) -> Any:
    return ask(node, *command.split())


def test_pipelines_match_the_oracle(node: Node) -> None:
    random = Random(0)
    for _ in range(300):
        command, expected = generate_case(random, DOCUMENTS)
        assert ask(node, *command)[1:] == expected, command


def test_mutated_commands_neither_raise_nor_leave_cycles(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    hybrid = f"{HYBRID} KNN 2 K 3 FILTER 3 blue POLICY ADHOC YIELD_SCORE_AS s COMBINE RRF 2 WINDOW 5 LOAD 1 a NOSORT"
    random, extra = Random(0), ["", "*", "-1", "0", 2**63 - 1, b"\xff", "@__score", "__hybrid_rank", "WITHCURSOR"]
    assert ask(node, *generate_case(random, DOCUMENTS)[0], "FILTER", 1)[0] >= 0
    assert run(node, hybrid)[1] > 0
    gc.collect()
    gc.disable()
    try:
        for _ in range(800):
            command = random.choice([generate_case(random, DOCUMENTS)[0], hybrid.split()])
            command[random.randrange(2, len(command))] = random.choice(command + extra * 3)
            ask(node, *command)
            assert not caplog.records, command
        assert gc.collect() == 0
    finally:
        gc.enable()


def test_sort_without_a_limit_returns_ten_rows(node: Node) -> None:
    total, *found = run(node, "FT.AGGREGATE idx * SORTBY 1 @a")
    assert (total, len(found)) == (40, 10)
    assert run(node, "FT.AGGREGATE idx * SORTBY 1 @a GROUPBY 0 REDUCE COUNT 0")[1] == [b"__generated_aliascount", b"40"]


def test_row_with_a_list_is_in_the_group_of_each_element(node: Node) -> None:
    reply = run(node, "FT.AGGREGATE idx red|blu* APPLY matched_terms() AS w GROUPBY 1 @w REDUCE COUNT 0 AS n")
    counts = [{"w": word, "n": sum(word in each["t"] for each in DOCUMENTS.values())} for word in ("blue", "red")]
    assert reply[1:] == encode(counts)


def test_random_sample_has_different_rows(node: Node) -> None:
    _, (_, keys) = run(node, "FT.AGGREGATE idx * GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @__key 7")
    assert len({key.decode() for key in keys} & DOCUMENTS.keys()) == 7


def test_json_numbers_sort_as_numbers_in_resp3(node: Node) -> None:
    run(node, "FT.CREATE json ON JSON SCHEMA $.t AS t TAG")
    for number in 10, 9:
        node.ask("JSON.SET", number, "$", f'{{"t":"X","n":{number}}}')
    node.ask("HELLO", 3)
    reply = run(node, "FT.AGGREGATE json * LOAD 4 @t $.n AS n SORTBY 1 @n MAX 1")
    assert reply[b"results"] == [{b"extra_attributes": {b"t": b"X", b"n": b"9"}, b"values": []}]


def test_hybrid_scores_are_available_to_steps(node: Node) -> None:
    command = (
        "FT.HYBRID idx SEARCH @a>=0 VSIM @v $origin YIELD_SCORE_AS near COMBINE LINEAR 4 BETA 3 YIELD_SCORE_AS all"
    )
    reply = ask(node, *f"{command} LOAD 1 @none APPLY @all+@near AS sum LIMIT 0 1".split(), *ORIGIN)
    assert reply[3] == encode([{"near": 1, "all": 3, "sum": 4}])


def test_script_sees_its_own_writes(node: Node) -> None:
    script = "redis.call('HSET', 'd:new', 'a', 99) return redis.call('FT.AGGREGATE', 'idx', '*', 'FILTER', '@a > 9')"
    assert node.ask("EVAL", script, 0) == [1, [b"a", b"99"]]


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("FT.AGGREGATE idx * SORTBY 1 @none", "`none` not loaded"),
        ("FT.AGGREGATE idx * GROUPBY 1 @a FILTER @b", "`b` not loaded"),
        ("FT.AGGREGATE idx * GROUPBY 1 @a LOAD 1 @b", "LOAD cannot"),
        ("FT.AGGREGATE idx * FILTER @b", "consider using EXISTS"),
        ("FT.AGGREGATE idx none GROUPBY 0 REDUCE MODE 0", "No such reducer"),
        ("FT.AGGREGATE idx * LIMIT 0 1" + " APPLY format('%s%s',@t,@t) AS t" * 30, "limited to strings"),
        ("FT.AGGREGATE idx *" + " FILTER 1" * 257, "256 steps"),
        ("FT.AGGREGATE idx *" + " GROUPBY 0 REDUCE COLLECT 2 FIELDS *" * 33, "32 GROUPBY steps"),
        (f"{HYBRID} FILTER red)|(blue", "Syntax error"),
        (f"{HYBRID} COMBINE FUNCTION 0", "`FUNCTION` is not supported"),
        (f"{HYBRID} KNN 2 SHARD_K_RATIO 0.5", "SHARD_K_RATIO is not supported"),
    ],
    ids=lambda text: text[:50],
)
def test_invalid_command_is_explained(node: Node, command: str, message: str) -> None:
    assert message in str(run(node, command))


def test_expansion_of_lists_is_bounded(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    applied = "".join(f" APPLY split('1,2,3,4,5,6,7,8,9') AS {name}" for name in "abcdefghij")
    command = f"FT.AGGREGATE idx * {applied} GROUPBY 10 @a @b @c @d @e @f @g @h @i @j"
    assert "Timeout" in str(run(node, command + " TIMEOUT 10"))
    monkeypatch.setattr(rows, "MEMORY_MAX_BYTES", 1 << 20)
    assert "more than 1 MB" in str(run(node, command))


def test_cursor_belongs_to_its_user_index_and_database(node: Node) -> None:
    node.ask("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "%R~d:*")
    run(node, "FT.CREATE other PREFIX 1 d: SCHEMA a NUMERIC")
    _, foreign = run(node, OPEN)
    node.ask("AUTH", "reader", "")
    _, cursor = run(node, OPEN)
    assert "not found" in node.error("FT.CURSOR", "READ", "idx", foreign)
    assert "does not exist" in node.error("FT.CURSOR", "DEL", "idx", foreign)
    assert "not found" in node.error("FT.CURSOR", "READ", "other", cursor)
    node.ask("SELECT", 1)
    node.ask("FT.CREATE", *SCHEMA.split())
    assert "not found" in node.error("FT.CURSOR", "READ", "idx", cursor)
    node.ask("SELECT", 0)
    assert node.ask("FT.CURSOR", "READ", "idx", cursor) == [[40, [b"__key", b"d:1"]], cursor]
    node.ask("ACL", "SETUSER", "reader", "resetkeys", "~d:1*")
    for command in f"FT.CURSOR READ idx {cursor}", OPEN, HYBRID:
        assert node.error(*command.split()).startswith("NOPERM")


@pytest.mark.parametrize(
    "end", ["FT.CURSOR DEL idx {}", "FT.CURSOR READ idx {} COUNT 40", "FT.DROPINDEX idx", "FLUSHDB"]
)
def test_cursor_ends(node: Node, end: str) -> None:
    run(node, "FT.CREATE other SCHEMA a NUMERIC")
    _, cursor = run(node, OPEN)
    run(node, end.format(cursor))
    node.ask("FT.CREATE", *SCHEMA.split())
    assert "not found" in node.error("FT.CURSOR", "READ", "idx", cursor)


@pytest.mark.parametrize(("count", "expected"), [(20, [20, 20, 0]), (30, [30, 10]), (40, [40, 0]), (41, [40])])
def test_cursor_stays_open_after_a_full_page(node: Node, count: int, expected: list[int]) -> None:
    page, cursor = run(node, f"FT.AGGREGATE idx * LOAD 1 @__key WITHCURSOR COUNT {count}")
    sizes = [len(page) - 1]
    while cursor:
        page, cursor = node.ask("FT.CURSOR", "READ", "idx", cursor)
        sizes.append(len(page) - 1)
    assert sizes == expected


def test_idle_cursors_make_room_for_others(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cursors, "CURSORS_MAX", 2)
    (_, idle), (_, used) = run(node, OPEN), run(node, OPEN)
    assert "Too many cursors" in str(run(node, OPEN))
    for _ in range(2):
        node.advance(600)
        assert node.ask("FT.CURSOR", "READ", "idx", used)[1] == used
    assert "not found" in node.error("FT.CURSOR", "READ", "idx", idle)
    node.server.observers.cron()
    assert run(node, OPEN)[1]


def test_cursors_count_toward_maxmemory(node: Node) -> None:
    node.ask("HSET", "d:9", "large", bytes(2 << 20))
    run(node, OPEN + " LOAD *")
    node.ask("CONFIG", "SET", "maxmemory", 1)
    assert node.error(*OPEN.split()).startswith("OOM")
    assert node.ask("FT.AGGREGATE", "idx", "*")[0] == 40


def test_bundled_client_never_repeats_a_cursor_read(node: Node) -> None:
    [entry] = node.ask("COMMAND", "INFO", "FT.CURSOR")
    assert not any(spec.repeatable for spec in table_from_info(b"FT.CURSOR", entry).values())


@pytest.mark.parametrize("flags", ["", "SEPARATOR , INDEXEMPTY", "NOINDEX"])
def test_tags_are_grouped_as_they_are_stored(node: Node, flags: str) -> None:
    node.ask(*f"FT.CREATE json ON JSON SCHEMA $.t AS t TAG {flags}".split())
    values = ['"a"', '"A"', '" a, É"', '""', '["a"]', '["a","b"]', "[]", "null", '"a"']
    for _ in range(2):
        values.reverse()
        for number, value in enumerate(values):
            node.ask("JSON.SET", f"json:{number}", "$", f'{{"t":{value}}}')
        group = "GROUPBY 1 @t REDUCE TOLIST 1 @__key"
        from_documents = run(node, f"FT.AGGREGATE json * LOAD 3 $.t AS t {group}")
        assert from_documents[0] == len({*values})
        assert run(node, f"FT.AGGREGATE json * {group}") == from_documents
