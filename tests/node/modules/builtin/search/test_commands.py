"""What the generated tests leave out: syntax, options, replies, errors, permissions and the life of an index."""

import json
import shlex
import struct
from typing import Any

import msgpack
import pytest
import redis
from pyredis_cluster.testing import LocalCluster

from tests.support.node import Node
from tests.support.processes import wait_until

from .support import ask, find

SETUP = r"""
FT.CREATE idx SCHEMA t TEXT SORTABLE u TEXT NOSTEM INDEXEMPTY g TAG INDEXEMPTY c TAG CASESENSITIVE SEPARATOR ; n NUMERIC
FT.ALTER idx SCHEMA ADD p GEO v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2
HSET a t "Hello, big worlds" u running g "New York,x-1" c A;b n 1 p 13.4,52.5 v aa
HSET b t hello u 'moon e\-mail' g a*, c a n -2 v ab
HSET c t "goodbye moon" u "" v ad
"""


def run(node: Node, lines: str) -> Any:
    return [ask(node, *shlex.split(line)) for line in lines.strip().splitlines()][-1]


def to_dict(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


@pytest.fixture
def node() -> Node:
    node = Node()
    run(node, SETUP)
    return node


def test_query_syntax(node: Node) -> None:
    for query, options, keys in [
        ("@t:hello moon", "", "b"),
        ("@t:hello moon", "DIALECT 1", ""),
        ("-hello moon", "", "c"),
        ("-hello moon", "DIALECT 1", "a c"),
        ('hello big | "goodbye" moon', "", "a c"),
        ('hello big | "goodbye" moon', "DIALECT 1", "c"),
        ("-@n:[1 1] @c:{a}", "DIALECT 1", "b"),
        ("@t:hello @n:[1 1]", "DIALECT 1", "a"),
        ("@unknown:hello", "DIALECT 1", ""),
        ("@t|u:moon", "", "b c"),
        ("moon", "INFIELDS 1 u", "b"),
        ("moon", "INKEYS 2 c d", "c"),
        ("the world", "", "a"),
        ("the world", "NOSTOPWORDS", ""),
        ("world", "VERBATIM", ""),
        ("run | h* | -the", "", ""),
        ("world hello", "SLOP 1", "a"),
        ("world hello", "SLOP 0", ""),
        ("world hello", "INORDER", ""),
        ("$x | $y", "PARAMS 4 x e-mail y big-world", "a b"),
        ("$x", "PARAMS 2 x world-big", ""),
        ("hello-big", "", "a"),
        ("hello -big", "", "b"),
        (r"e\-mail", "", "b"),
        ('@u:"" | @g:{""}', "", "b c"),
        (r"@g:{ new york } @g:{x\-1} @g:{*ork} @g:{w'x?1'} @c:{A}", "", "a"),
        (r"@g:{a\*}", "", "b"),
        ("@g:{$x}", "PARAMS 2 x ne*", ""),
        ("$x* %$x%", "PARAMS 2 x Hell", "a b"),
        ("@n:[-$x ($x]", "PARAMS 2 x 2", "a b"),
        ("@n:[-2] @n==-2 @n!=1 @n>=-inf", "", "b"),
        ("*", "FILTER n (-2 +inf GEOFILTER p 13.41 52.5 1 km", "a"),
        ("*=>[KNN $k @v $v]=>{$EF_RUNTIME: 5}", "PARAMS 4 k 2 v ad", "b c"),
        ("", "", ""),
    ]:
        assert find(node, query, *options.split()) == keys, (query, options)


def test_bad_input_is_rejected_by_name(node: Node) -> None:
    run(node, "FT.CREATE floats SCHEMA f VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC IP")
    nan = struct.pack("<f", float("nan"))
    assert "NaN" in str(ask(node, "FT.SEARCH", "floats", "*=>[KNN 1 @f $v]", "PARAMS", 2, "v", nan, "DIALECT", 2))
    for query, message in {
        "hello)": "Syntax error at offset 5",
        "@x:a": "Unknown field",
        "@n:{a}": "Expected a TAG field",
        "@n:[nan 1]": "Bad lower range",
        "@p:[0 90 1 m]": "Invalid geo coordinates",
        "$x": "No such parameter `x`",
        "ismissing(@t)": "INDEXMISSING",
        '@t:""': "INDEXEMPTY",
        "*=>[KNN 1 @v $v]": "blob size (3)",
        "*=>[KNN 1 @v $v AS n]": "already exists",
        "-" * 5000 + "x": "nested",
        "(" * 20_000: "tokens",
    }.items():
        assert message in str(ask(node, "FT.SEARCH", "idx", query, "PARAMS", 2, "v", "abc", "DIALECT", 2))
    for line, message in {
        "FT.SEARCH none *": "no such index",
        "FT.SEARCH idx * SORTBY x": "not loaded nor in schema",
        "FT.SEARCH idx * LIMIT 1 1000000": "exceeds maximum",
        "FT.SEARCH idx * LIMIT 5 0": "must be 0",
        "FT.AGGREGATE idx * LIMIT 5 0": "must be 0",
        "FT.SEARCH idx * EXPLAINSCORE": "EXPLAINSCORE is not supported",
        f"FT.SEARCH idx {'%%moon%%|' * 500}x TIMEOUT 1": "Timeout",
        "FT.CREATE idx SCHEMA t TEXT": "already exists",
        "FT.CREATE x TEMPORARY 1 SCHEMA t TEXT": "TEMPORARY is not supported",
        "FT.CREATE x SCHEMA t GEOSHAPE": "GEOSHAPE is not supported",
        "FT.CREATE x FILTER ( SCHEMA t TEXT": "Syntax error",
        "FT.CREATE x SCHEMA v VECTOR FLAT 2 DIM 2": "TYPE",
        "FT.ALTER idx SCHEMA ADD t TAG": "Duplicate field",
        "FT.ALIASADD floats idx": "conflicts",
        "FT.TAGVALS idx t": "Not a tag field",
    }.items():
        assert message in str(run(node, line))


def test_replies_in_both_protocols(node: Node) -> None:
    line = "FT.SEARCH idx '*=>[KNN 1 @v $v AS d]' PARAMS 2 v af DIALECT 2 RETURN 5 d n t AS x SORTBY d WITHSORTKEYS"
    assert run(node, line) == [1, b"c", b"#4", [b"d", b"4", b"x", b"goodbye moon"]]
    node.ask("HELLO", 3)
    fields = {b"d": b"4", b"x": b"goodbye moon"}
    assert run(node, line)[b"results"] == [{b"id": b"c", b"sortkey": b"#4", b"extra_attributes": fields, b"values": []}]
    assert run(node, "FT.INFO idx")[b"attributes"][0][b"flags"] == [b"SORTABLE"]


def test_json_paths_are_returned_and_phrases_stay_within_a_string(node: Node) -> None:
    run(node, "FT.DROPINDEX idx\nFT.CREATE idx ON JSON SCHEMA $.t[*] AS t TEXT $.b AS b TAG")
    node.ask("JSON.SET", "j", "$", '{"t":["one two","three"],"b":true,"o":{"n":1.5}}')
    assert (find(node, '"one two" three @b:{true}'), find(node, '"two three"')) == ("j", "")
    assert run(node, "FT.SEARCH idx * RETURN 3 t $.o $.x")[2] == [b"t", b"one two", b"$.o", b'{"n":1.5}']
    assert run(node, "FT.SEARCH idx * RETURN 1 t DIALECT 3")[2] == [b"t", b'["one two","three"]']


def test_highlight_and_summarize(node: Node) -> None:
    node.ask("HSET", "d", "t", "One two Cats, three four five six cat seven eight", "g", "cat")
    assert run(node, "FT.SEARCH idx world RETURN 1 t HIGHLIGHT")[2] == [b"t", b"Hello, big <b>worlds</b>"]
    fields = to_dict(run(node, "FT.SEARCH idx cat SUMMARIZE LEN 3 SEPARATOR / HIGHLIGHT TAGS [ ]")[2])
    assert fields == {b"t": b"two [Cats], three/six [cat] seven/", b"g": b"cat"}


def test_documents_choose_their_language_score_and_membership(node: Node) -> None:
    run(node, "FT.DROPINDEX idx\nHSET d t Kinder l german s 0.5 n 10 y ab")
    run(node, "FT.CREATE idx FILTER @n>2 LANGUAGE_FIELD l SCORE_FIELD s PAYLOAD_FIELD y SCHEMA t TEXT n NUMERIC")
    assert find(node, "*") == find(node, "kindern", "LANGUAGE", "german") == "d"
    for scorer in "DOCSCORE", "TFIDF", "HAMMING PAYLOAD ac":
        reply = run(node, f"FT.SEARCH idx kinder NOCONTENT WITHSCORES WITHPAYLOADS SCORER {scorer}")
        assert reply == [1, b"d", b"0.5", b"ab"]
    node.ask("HSET", "d", "n", 2)
    assert find(node, "*") == ""


@pytest.mark.parametrize("is_added", [False, True], ids=["created", "altered"])
@pytest.mark.parametrize(
    ("kind", "valid", "invalid", "query"),
    [
        ("NUMERIC", "1", ["", "1,5", "nan"], "@f:[-inf inf]"),
        ("GEO", "1,1", ["", "1,91", "here"], "@f:[1 1 1 km]"),
        ("VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", "a", ["", "ab"], "*=>[KNN 5 @f $v]"),
        ("NUMERIC", [1], ["", True, [1, "2"], {}], "@f:[-inf inf]"),
        ("GEO", ["1,1"], ["", 5], "@f:[1 1 1 km]"),
        ("VECTOR HNSW 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", [1], ["", [], [1, 2], ["a"]], "*=>[KNN 5 @f $v]"),
        ("TEXT SORTABLE", ["word"], [5, {}], "@f:word"),
        ("TAG SORTABLE", ["word"], [5, {}], "@f:{word}"),
    ],
)
def test_invalid_value_leaves_the_other_fields_indexed(
    kind: str, valid: Any, invalid: list[Any], query: str, is_added: bool
) -> None:
    node, is_json = Node(), isinstance(valid, list)

    def write(value: Any) -> None:
        if is_json:
            node.ask("JSON.SET", "k", "$", json.dumps({"t": "tea", "f": value, "g": "red"}))
        else:
            node.ask("HSET", "k", "t", "tea", "f", value, "g", "red")

    def check(*, is_valid: bool) -> None:
        assert find(node, "tea @g:{red}") == find(node, "*", "SORTBY", "f") == "k"
        assert find(node, query, "PARAMS", 2, "v", "a") == "k" * is_valid
        assert find(node, "ismissing(@f)") == "k" * (not is_valid)
        assert run(node, "FT.AGGREGATE idx * LOAD 1 @f GROUPBY 1 @g REDUCE SUM 1 @f")[0] == 1
        info = to_dict(run(node, "FT.INFO idx"))
        assert (info[b"num_docs"], info[b"hash_indexing_failures"]) == (1, not is_valid)
        assert info[b"Index Errors"][5] == (b"N/A" if is_valid else b"k")

    root = "$." * is_json
    first, last = f"{root}t AS t TEXT {root}f AS f {kind} INDEXMISSING", f"{root}g AS g TAG"
    write(invalid[0])
    run(node, f"FT.CREATE idx ON {'JSON' if is_json else 'HASH'} SCHEMA {first} {last * (not is_added)}")
    if is_added:
        assert find(node, "tea") == "k"
        run(node, f"FT.ALTER idx SCHEMA ADD {last}")
    check(is_valid=False)
    for value in invalid:
        write(valid)
        check(is_valid=True)
        write(value)
        check(is_valid=False)


def test_key_that_changes_its_type_leaves_the_index(node: Node) -> None:
    node.ask("SET", "b", "no longer a hash")
    assert find(node, "*") == "a c"


def test_info_counts_a_backlog_of_writes() -> None:
    node = Node()
    run(node, "FT.CREATE idx SCHEMA n NUMERIC")
    assert find(node, "*") == ""
    node.ask("HSET", "a", "n", 1)
    assert to_dict(run(node, "FT.INFO idx"))[b"num_docs"] == 1


def test_aliases_and_synonyms_end_with_their_index(node: Node) -> None:
    run(node, "FT.ALIASADD alias idx\nFT.SYNUPDATE alias 1 Luna moon")
    assert find(node, "luna") == "b c"
    assert run(node, "FT.SYNDUMP idx") == [b"luna", [b"1"], b"moon", [b"1"]]
    assert run(node, "FT.EXPLAIN alias luna") == b"UNION {\n  luna\n  +luna(expanded)\n  moon(expanded)\n}\n"
    run(node, "FT.DROPINDEX alias\nFT.CREATE idx SCHEMA t TEXT")
    assert run(node, "FT.SYNDUMP idx") == run(node, "FT.ALIASLIST idx") == []


def test_script_sees_its_own_writes(node: Node) -> None:
    script = "redis.call('HSET', 'd', 't', 'fresh') return redis.call('FT.SEARCH', 'idx', 'fresh', 'NOCONTENT')"
    assert node.ask("EVAL", script, 0) == [1, b"d"]


def test_user_needs_access_to_all_keys_of_an_index(node: Node) -> None:
    run(node, "FT.ALIASADD alias idx\nFT.CREATE own PREFIX 1 a SCHEMA t TEXT\nACL SETUSER u on nopass +@all %R~a*")
    node.ask("AUTH", "u", "")
    assert (run(node, "FT._LIST"), run(node, "FT.SEARCH own hello NOCONTENT")) == ([b"own"], [1, b"a"])
    denied = """SEARCH alias *, INFO idx, EXPLAIN idx *, TAGVALS idx g, SYNDUMP idx, SYNUPDATE idx 1 a, DROPINDEX idx,
        DROPINDEX own DD, ALIASADD x idx, ALIASUPDATE alias own, ALIASDEL alias, ALIASLIST idx, CREATE x SCHEMA t TEXT,
        ALTER idx SCHEMA ADD x TAG"""
    for line in denied.split(","):
        assert str(run(node, "FT." + line.strip())).startswith("NOPERM"), line


@pytest.mark.system
def test_large_index_is_awaited_counts_as_memory_and_is_dropped_in_batches() -> None:
    with (
        LocalCluster(shards=1, replicas=1) as cluster,
        redis.Redis.from_url(cluster.nodes[0].url, protocol=2, socket_timeout=60) as client,
    ):
        call = client.execute_command
        call("FT.CREATE", "first", "SCHEMA", "t", "TEXT")
        assert client.ft("first").search("*").total == 0
        client.eval("for n = 1, 3000 do redis.call('HSET', '{a}' .. n, 't', 'common word' .. n) end", 1, "{a}")
        assert client.ft("first").info()["num_docs"] == 3000
        used = client.info("memory")["used_memory"]
        call("FT.CREATE", "idx", "SCHEMA", "t", "TEXT")
        assert client.ft().search("common").total == 3000
        assert client.info("memory")["used_memory"] > used + 300_000
        client.config_set("maxmemory", 1)
        assert client.ft().search("common").total == 3000
        call("FT.DROPINDEX", "idx", "DD")
        wait_until(lambda: cluster.nodes[1].call("DBSIZE") == 0, "the deletions")


def test_restore_cannot_hide_an_index_behind_an_alias() -> None:
    node = Node()
    for name in ("idx", "other"):
        node.ask("FT.CREATE", name, "SCHEMA", "t", "TEXT")
    reply = node.ask("METADATA", "RESTORE", msgpack.packb({"search": {b"alias:idx": b"other"}}), "REPLACE")
    assert "both an index and an alias" in str(reply)


def test_prefix_may_end_in_a_sigma() -> None:
    node, word = Node(), "\u0394\u03a3\u0394"
    ask(node, "FT.CREATE", "idx", "SCHEMA", "t", "TEXT", "g", "TAG")
    node.ask("HSET", "k", "t", word, "g", word)
    assert find(node, f"{word[:2]}* @g:{{{word[:2]}*}}") == "k"


def test_work_of_a_path_is_bounded_by_the_size_of_the_document() -> None:
    node = Node()
    ask(node, "FT.CREATE", "idx", "ON", "JSON", "SCHEMA", "$.t", "TEXT")
    node.ask("JSON.SET", "k", "$", '{"a":' * 100 + "1" + "}" * 100)
    assert "more specific path" in str(ask(node, "FT.SEARCH", "idx", "*", "RETURN", 1, "$..*..*..b"))
