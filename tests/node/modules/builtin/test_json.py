"""The JSON module: replies, limits, and generated commands that are checked against invariants and python-jsonpath."""

import gc
import json
import subprocess
import sys
from collections.abc import Iterator
from random import Random
from typing import Any

import jsonpath
import pytest
from hiredis import ReplyError
from pyredis_cluster.modules import CommandError
from pyredis_cluster.node.modules.builtin.json import document, limits
from pyredis_cluster.node.modules.builtin.json.document import Document

from tests.support.node import Node

SAMPLE = '{"a":[1,1.0,true,[2]],"o":{"a":"é","n":null},"n":2,"t":true}'


@pytest.fixture
def node() -> Node:
    node = Node(enable_debug_command="yes")
    assert node.ask("JSON.SET", "k", "$", SAMPLE) == b"OK"
    return node


def nested(levels: int) -> str:
    return "[" * levels + "]" * levels


@pytest.mark.parametrize(
    ("command", "resp2", "resp3"),
    [
        ("GET k", SAMPLE.encode(), ...),
        ("GET k o.a", '"é"'.encode(), ...),
        ("GET k .n t", b'{".n":2,"t":true}', ...),
        ("GET k .n $.x", b'{".n":[2],"$.x":[]}', ...),
        ("GET k INDENT _ NEWLINE / SPACE ~ NOESCAPE $.o", '[/_{/__"a":~"é",/__"n":~null/_}/]'.encode(), ...),
        ("GET k $.a[?(@==1)]", b"[1,1.0]", ...),
        ('GET k $[?(@.a=~"(?i)É")].n', b"[null]", ...),
        ("GET k $.a.[-1][0]", b"[2]", ...),
        ("GET k $.o.a[0:1]", b"[]", ...),
        ("MGET k none .n", [b"2", None], ...),
        ("TYPE k $..n", [b"integer", b"null"], [[b"integer", b"null"]]),
        ("TYPE k .x", None, [None]),
        ("NUMINCRBY k $..n 0.5", b"[2.5,null]", [2.5, None]),
        ("NUMMULTBY k n 3", b"6", [6]),
        ("TOGGLE k t", b"false", ...),
        ("TOGGLE k $.t", [0], ...),
        ("STRLEN k $..a", [None, 2], ...),
        ('STRAPPEND k ..a "x"', 3, ...),
        ("OBJKEYS k o", [b"a", b"n"], ...),
        ("OBJLEN k $.*", [None, 2, None, None], ...),
        ("ARRINDEX k a true", 2, ...),
        ("ARRINDEX k a 1.0", 1, ...),
        ("ARRINDEX k a [2.0]", -1, ...),
        ("ARRPOP k $.a 99", [b"[2]"], ...),
        ("RESP k a", [b"[", 1, b"1", b"true", [b"[", 2]], [b"[", 1, 1.0, b"true", [b"[", 2]]),
        ("DEBUG MEMORY k $.n", [32], ...),
        ("DEL k $..*", 4, ...),
        ("SET k $.x.y 1", None, ...),
        ("SET k $.n 1 NX", None, ...),
        ("SET k $.x 1 XX", None, ...),
    ],
)
@pytest.mark.parametrize("protocol", [2, 3])
def test_reply(node: Node, protocol: int, command: str, resp2: Any, resp3: Any) -> None:
    node.ask("HELLO", protocol)
    assert node.ask(*f"JSON.{command}".split()) == (resp2 if protocol == 2 or resp3 is ... else resp3)


@pytest.mark.parametrize(
    ("before", "command", "after"),
    [
        ("[0,1,2,3,4]", "DEL k $[3,0,-2]", "[1,2,4]"),
        ("[0,1,2,3,4]", "ARRTRIM k $ 1 -2", "[1,2,3]"),
        ("[0,1,2,3,4]", "ARRTRIM k $ 3 1", "[]"),
        ("[0,1]", "ARRINSERT k $ -1 8 9", "[0,8,9,1]"),
        ("[[],[]]", "ARRAPPEND k $[0,0,1] {}", "[[{}],[{}]]"),
        ('[1.5,"s",true,{"a":1}]', "CLEAR k $.*", '[0,"s",true,{}]'),
        ('{"a":{"a":1}}', "SET k $..a [2]", '{"a":[2]}'),
        ('{"a":1,"b":2}', 'MERGE k $ {"a":null,"b":{"c":null,"d":[null]}}', '{"b":{"d":[null]}}'),
        ("1", "MSET k $ {} k $.a [1] k $.a[0] 2", '{"a":[2]}'),
        ("1", "SET k $ [18446744073709551615,18446744073709551616]", "[18446744073709551615,1.8446744073709552e+19]"),
        ("1", 'SET k $ [[0.123456789,1,1e-9],[1,"[1]"]] FPHA fp16', '[[0.1235,1.0,0.0],[1,"[1]"]]'),
        ("[9007199254740992,9007199254740993]", "DEL k $[?@==9007199254740993]", "[9007199254740992]"),
    ],
)
def test_effect(node: Node, before: str, command: str, after: str) -> None:
    node.ask("JSON.SET", "k", "$", before)
    node.ask(*f"JSON.{command}".split())
    assert node.ask("JSON.GET", "k") == after.encode()


@pytest.mark.parametrize(
    "text",
    [b"", b"NaN", b"[-Infinity]", b"1e999", b"9" * 5000, b'{"\\ud800":1}', b'"\xff"', b"1 2", b"[1,]", b'"\n"', b"01"]
    + [nested(levels).encode() for levels in (129, 100_000)],
    ids=lambda text: repr(text[:12]),
)
def test_invalid_json_is_rejected_in_commands_and_payloads(node: Node, text: bytes) -> None:
    assert node.error("JSON.SET", "k", "$", text).startswith(("ERR invalid JSON", "ERR recursion limit"))
    with pytest.raises(CommandError):
        Document.from_bytes(text)


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("SET new $.a 1", "at the root"),
        ("SET k $.a[9] 1", "ERR index out of bounds"),
        ("SET k $..x 1", "static path"),
        ("SET k $ [65520] FPHA FP16", "out of range for F16"),
        ("SET k $ [1] FPHA", "wrong number of arguments"),
        ("MSET k $.n 5 k $.x 6 new $ 1 k $.y.z 7", "does not exist"),
        ("MSET k $.n 5 k $.a[?@==[0]] 6", "array literals"),
        *[(f"DEL k $.a[?{each}]", "cannot be compared") for each in ("!@!=1", "1==!@", "0<@<2", '!@=~"x"')],
        ("NUMINCRBY k $.a[1,0] 18446744073709551615", "overflow"),
        ("NUMMULTBY k $..* 1e308", "not a number"),
        ("NUMINCRBY k n true", "bad input"),
        ("ARRINSERT k $..* 2 0", "out of bounds"),
        ("ARRLEN k n", "WRONGTYPE"),
        ('GET k $[?@.a=~"(a)\\\\1"]', "regular expression"),
        pytest.param(f"SET k $.n {nested(128)}", "recursion limit", id="deep set"),
        pytest.param(f"MERGE k $.n {nested(128)}", "recursion limit", id="deep merge"),
        pytest.param(f"ARRAPPEND k $.a {nested(127)}", "recursion limit", id="deep append"),
        pytest.param("GET k $" + ".a" * 5000, "longer than", id="long path"),
        pytest.param("GET k $" + "[?@" * 17 + "]" * 17, "levels", id="nested path"),
        pytest.param(f"GET k $[?{'!' * 129}@]", "operators", id="operators"),
    ],
)
def test_error_changes_nothing(node: Node, command: str, message: str) -> None:
    assert message in node.error(*f"JSON.{command}".split())
    assert node.ask("JSON.GET", "k") == SAMPLE.encode()
    assert node.ask("DBSIZE") == 1


@pytest.mark.parametrize(
    ("before", "command", "reply", "exists"),
    [
        ('{"x":0}', "DEL k $.x", 1, 0),
        ("[0,1]", "FORGET k $[*]", 2, 0),
        ("[[0]]", "DEL k $[0][0]", 1, 1),
        ("{}", "DEL k $.x", 0, 1),
        ("[0]", "CLEAR k", 1, 1),
    ],
)
def test_deleting_the_last_value_deletes_the_key(
    node: Node, before: str, command: str, reply: int, exists: int
) -> None:
    node.ask("JSON.SET", "k", "$", before)
    assert node.ask(*f"JSON.{command}".split()) == reply
    assert node.ask("EXISTS", "k") == exists


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("match(@,'.')", "x."),
        ("search(@,'.')", "x."),
        ("match(@,'[.]')", "."),
        ("match(@,'[[:digit:].]')", "."),
        (r"match(@,'\\.')", "."),
        ("@=~'.' && !search(@,'.')", "\r"),
    ],
)
def test_dot_excludes_carriage_return_in_functions(node: Node, condition: str, expected: str) -> None:
    node.ask("JSON.SET", "k", "$", json.dumps([*"x.\r\n"]))
    assert json.loads(node.ask("JSON.GET", "k", f"$[?{condition}]")) == [*expected]


@pytest.mark.parametrize(
    "name", ["user:1", "text/html", "a+1", "%", "^a~b", "-x", "$ref", "2fa", "1", "null", "true-x"]
)
def test_dot_notation_accepts_redis_member_names(node: Node, name: str) -> None:
    assert node.ask("JSON.SET", "k", f"$.o.{name}", "7") == b"OK"
    for path in (f"$.o['{name}']", f"$..{name}", f"$[?@.{name}==7].{name}"):
        assert node.ask("JSON.GET", "k", path) == b"[7]", path


def test_deepest_document_survives_the_most_complex_path(node: Node) -> None:
    node.ask("JSON.SET", "k", "$", nested(128))
    node.ask("RESTORE", "copy", 0, node.ask("DUMP", "k"))
    path = "$" + "[?@" * 15 + "[?" + "@.x||" * 127 + "@==@]" + "]" * 15
    assert node.ask("JSON.GET", "copy", path, "INDENT", " ").replace(b" ", b"") == nested(128).encode()
    assert not isinstance(node.ask("JSON.RESP", "copy"), ReplyError)


@pytest.mark.parametrize(
    "args",
    [
        ("GET", "$..*..*..*..*.x"),
        ("GET", "$..[?$..[?$..x]]"),
        ("GET", f"$[{'1,' * 100}1]"),
        ("GET", *(f"$[{' ' * spaces}1]" for spaces in range(100))),
        ("MGET", *["k"] * 100, "$"),
        ("MGET", *["k"] * 1000, "$[2]"),
        ("GET", "INDENT", " " * 1000),
        ("GET", '$[?@=~"(a?){500}b"]'),
        ("SET", "$[2].*", json.dumps("x" * 10_000)),
    ],
    ids=lambda args: args[1][:16],
)
def test_work_is_bounded(node: Node, monkeypatch: pytest.MonkeyPatch, args: tuple[str, ...]) -> None:
    monkeypatch.setattr(limits.Budget, "steps_max", 10_000)
    node.ask("JSON.SET", "k", "$", f'[{nested(100)},"{"a" * 10_000}",{[0] * 100}]')
    assert "steps" in node.error(f"JSON.{args[0]}", "k", *args[1:])
    assert node.ask("JSON.GET", "k", '$[?@=~"(a+)+b"]') == b"[]"


@pytest.mark.parametrize(
    "args",
    [
        ("SET", "$", json.dumps([{}] * 100_000)),
        ("MERGE", "$", json.dumps([{}] * 100_000)),
        ("MSET", "$[*]", json.dumps("x" * 5000)),
        ("STRAPPEND", "$[*]", json.dumps("x" * 5000)),
        ("ARRAPPEND", "$", json.dumps([{}] * 100_000)),
    ],
    ids=lambda args: args[0],
)
def test_document_cannot_outgrow_maxmemory(node: Node, args: tuple[str, ...]) -> None:
    node.ask("JSON.SET", "k", "$", before := json.dumps(["x"] * 1000, separators=(",", ":")))
    node.server.config.maxmemory = 4 << 20
    assert node.error(f"JSON.{args[0]}", "k", *args[1:]).startswith("OOM")
    assert node.ask("JSON.GET", "k") == before.encode()


def test_oversized_document_can_only_shrink(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(document, "DOCUMENT_BYTES_MAX", 100)
    for command in ("SET k x 1", "ARRAPPEND k a 1", 'STRAPPEND k o.a "x"', 'MERGE k $ {"x":1}'):
        assert "memory" in node.error(*f"JSON.{command}".split())
    assert node.ask("JSON.SET", "k", "a", "1") == b"OK"


@pytest.mark.system
def test_libraries_are_imported_on_first_use() -> None:
    code = "import sys, pyredis_cluster.node.modules.builtin; assert not {'json', 'jsonpath', 're2'} & {*sys.modules}"
    subprocess.run([sys.executable, "-c", code], check=True)


# Generated commands

SEGMENTS = (
    *(".a", ".b", "[0]", "[-1]", "['é']", ".*", "..a", "..*", "[0,0,1]", "[1:]", "[::-1]", "..[0]", "[?@.a]"),
    *("[?@>0]", "[?@.a<=@.b||!@[0]]", "[?length(@)==2&&count(@.*)>1]", "[?@!=$.a]", "[?search(@,'x+')]"),
)
COMMANDS = (
    *("SET K $ V", "SET K P V", "SET K P V NX", "MSET K P V K P V", "MERGE K P V", "DEL K P", "CLEAR K P"),
    *("TOGGLE K P", "NUMINCRBY K P I", "NUMMULTBY K P 1e200", 'STRAPPEND K P "😀"', "ARRAPPEND K P V V"),
    *("ARRINSERT K P I V", "ARRPOP K P I", "ARRTRIM K P I I", "ARRINDEX K P V I", "GET K P P INDENT _", "RESP K P"),
    *("MGET K K P", "OBJKEYS K P", "STRLEN K P", "ARRLEN K P", "TYPE K P"),
)


def random_value(rng: Random, levels: int = 3) -> Any:
    choice = rng.randrange(5) if levels else 0
    if choice == 0:
        return rng.choice([None, True, 2, -3, 1.5, "x", "é", 2**64 - 1])
    if choice < 3:
        return [random_value(rng, levels - 1) for _ in range(rng.randrange(4))]
    return {name: random_value(rng, levels - 1) for name in rng.sample("abé", rng.randrange(4))}


def random_path(rng: Random) -> str:
    return "$" + "".join(rng.choices(SEGMENTS, k=rng.randrange(3)))


def random_commands(rng: Random, count: int) -> Iterator[list[str]]:
    def path() -> str:
        text = random_path(rng)
        if rng.random() < 0.15:
            at = rng.randrange(len(text))
            return text[:at] + rng.choice([*"()[]'\\!@$,.- ", "=~", "1e999", "'\\ud800'"]) + text[at + 1 :]
        return text[rng.random() < 0.2 :]

    fill = {"K": lambda: rng.choice("kl"), "P": path, "I": lambda: str(rng.randint(-3, 3))}
    fill["V"] = lambda: json.dumps(random_value(rng))
    for template in rng.choices(COMMANDS, k=count):
        yield [fill[word]() if word in fill else word for word in f"JSON.{template}".split()]


def container_ids(value: Any) -> list[int]:
    if not isinstance(value, dict | list):
        return []
    children = value.values() if isinstance(value, dict) else value
    return [id(value), *(each for child in children for each in container_ids(child))]


def test_failures_change_nothing_and_replay_gives_the_same_data() -> None:
    primary, replica = Node(enable_debug_command="yes"), Node(enable_debug_command="yes")
    for args in random_commands(Random(0), 2000):
        reply, journal = primary.ask(*args), primary.propagated()
        if isinstance(reply, ReplyError):
            assert "server's log" not in str(reply), args
            assert not journal, args
        for entry in journal:
            assert not replica.run(*entry).startswith(b"-")
        assert primary.ask("DEBUG", "DIGEST") == replica.ask("DEBUG", "DIGEST"), args
        if box := primary.client.db.get_raw(args[1].encode()):
            reloaded = Document.from_bytes(box.value.to_bytes())
            assert box.value.size == reloaded.size, args
            assert len(set(container_ids(box.value.holder))) == len(container_ids(reloaded.holder)), args
            replica.client.db.get_raw(args[1].encode()).value = reloaded


def test_documents_behave_the_same_packed_and_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    def run_commands() -> list[str]:
        node, rng, replies = Node(), Random(1), []
        for args in random_commands(Random(1), 1000):
            replies.append(repr((args, node.ask(*args), node.ask("JSON.GET", args[1]))))
            if rng.random() < 0.5:
                node.client.db.pack(args[1].encode())
        return replies

    with_packing = run_commands()
    monkeypatch.setattr(Document, "pack", lambda self: None)
    assert with_packing == run_commands()


@pytest.mark.parametrize("command", ["JSON.GET k $[0]", "JSON.NUMINCRBY k $[0].id 1"])
def test_idle_document_takes_little_more_than_its_text(node: Node, command: str) -> None:
    text, database = json.dumps([{"id": number} for number in range(50)]), node.client.db
    node.ask("JSON.SET", "k", "$", text)
    assert node.ask("MEMORY", "USAGE", "k") < 2 * len(text)
    database.unpacked.recent.clear()
    node.ask(*command.split())
    assert b"k" in database.unpacked
    node.ask("RENAME", "k", "renamed")
    for key in database.unpacked.recent:
        database.pack(key)
    assert node.ask("MEMORY", "USAGE", "renamed") < 2 * len(text)


def test_paths_match_what_the_library_finds(node: Node) -> None:
    rng = Random(0)
    for _ in range(800):
        value, path = {"a": random_value(rng), "b": random_value(rng)}, random_path(rng)
        node.ask("JSON.SET", "k", "$", json.dumps(value))
        # The library also slices strings.
        found = jsonpath.finditer(path, value, strict=True)
        expected = [each.obj for each in found if not (each.parent and isinstance(each.parent.obj, str))]
        assert json.loads(node.ask("JSON.GET", "k", path)) == expected, (path, value)


@pytest.mark.parametrize("comma", [",", " ,", ", "])
def test_union_concatenates_the_matches_of_its_selectors(node: Node, comma: str) -> None:
    node.ask("JSON.SET", "k", "$", "[0,1,2]")
    selectors = {"1": [1], "-1": [2], ":2": [0, 1], "1 :": [1, 2], "::-1": [2, 1, 0], "*": [0, 1, 2], "?@>1": [2]}
    for first, first_matches in selectors.items():
        for second, second_matches in selectors.items():
            assert json.loads(node.ask("JSON.GET", "k", f"$[{first}{comma}{second}]")) == first_matches + second_matches


def test_commands_leave_no_reference_cycles(node: Node) -> None:
    commands = [*random_commands(Random(0), 2000)]
    node.ask("JSON.GET", "k", "$..a")
    gc.collect()
    gc.disable()
    try:
        for args in commands:
            node.run(*map(str.encode, args))
        assert gc.collect() < 20
    finally:
        gc.enable()


@pytest.mark.parametrize("name", ["#text", "@type", "a#b", "user@host", "{id}", "a;b", "True"])
def test_punctuation_after_a_dot_is_part_of_a_name(node: Node, name: str) -> None:
    assert node.ask("JSON.SET", "k", f"$.o.{name}", "7") == b"OK"
    for path in (f"$.o['{name}']", f"$..{name}", f"$[?(@.{name}==7)].{name}"):
        assert node.ask("JSON.GET", "k", path) == b"[7]", path
    assert node.ask("JSON.GET", "k", f"o.{name}") == b"7"


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ('@.tags[*]=="red"', [0, 1]),
        ('"blue"==@.tags[*]', [1]),
        ('@.tags[*]!="red"', [1]),
        ('!(@.tags[*]=="red")', [2, 3]),
        ('@.tags[*]=~"^r"', [0, 1]),
        ("@..n>2", [3]),
        ("@.tags[*]==$[1].tags[0:1]", [1]),
        ("@.tags[*]==@.absent", []),
        ("@[ 'id' ] == 01", [1]),
        ("@.ok==True || @.ok==NULL", [0, 1]),
        (r'@.text=~"^\d+\.\d$"', [2]),
        (r'@.text=~"^\\d"', [2]),
        (r'@.text=="it\'s \ud83c\udf55\n"', [3]),
    ],
)
def test_filter_means_what_it_does_in_redis(node: Node, condition: str, expected: list[int]) -> None:
    items = [
        {"tags": ["red"], "ok": True},
        {"tags": ["blue", "red"], "ok": None},
        {"tags": [], "text": "12.5"},
        {"a": {"n": 1}, "b": {"n": 3}, "text": "it's 🍕\n"},
    ]
    node.ask("JSON.SET", "k", "$", json.dumps([{"id": number, **item} for number, item in enumerate(items)]))
    assert json.loads(node.ask("JSON.GET", "k", f"$[?({condition})].id")) == expected


def test_spaces_and_long_numbers_do_not_change_a_path(node: Node) -> None:
    assert node.ask("JSON.SET", "k", "$.o[ 'new' ] ", "7") == b"OK"
    assert node.ask("JSON.GET", "k", "$.o.new") == b"[7]"
    assert node.ask("JSON.GET", "k", f"$.a[03:{2**63 - 1}]") == b"[[2]]"


@pytest.mark.parametrize("path", ["$[$.n]", "$.a[$]", "$.a[0:4 1]", r'$["\ud800"]'])
def test_extension_of_the_library_is_rejected(node: Node, path: str) -> None:
    assert "invalid" in node.error("JSON.DEL", "k", path)
    assert node.ask("JSON.GET", "k") == SAMPLE.encode()
