"""The static command table, checked against a real node's COMMAND reply."""

from typing import Any

import pytest
from pyredis_cluster.client.protocol.command_table import (
    COMMAND_TABLE,
    Keys,
    Target,
    block_ms,
    find_spec,
    first_key,
    spec_from_info,
    table_from_info,
)
from pyredis_cluster.client.protocol.resp import to_args
from pyredis_cluster.client.transport.connection import Connection


def key_of(*args: Any) -> bytes | None:
    encoded = to_args(args)
    spec = find_spec(encoded, COMMAND_TABLE)
    assert spec is not None
    return first_key(spec, encoded)


@pytest.mark.parametrize(
    ("command", "key"),
    [
        (("GET", "k"), b"k"),
        (("get", "k"), b"k"),
        (("GET",), None),
        (("OBJECT", "ENCODING", "k"), b"k"),
        (("object", "encoding", "k"), b"k"),
        (("OBJECT", "HELP"), None),
        (("OBJECT",), None),
        (("EVAL", "return 1", "2", "k", "l"), b"k"),
        (("EVAL", "return 1", "0", "arg"), None),
        (("EVAL", "return 1", "x", "arg"), None),
        (("ZUNION", "2", "k", "l"), b"k"),
        (("BLMPOP", "0", "1", "k", "LEFT"), b"k"),
        (("XREAD", "COUNT", "1", "streams", "k", "0"), b"k"),
        (("XREAD", "COUNT", "1", "k"), None),
        (("BITOP", "AND", "k", "l"), b"k"),
        (("DEBUG", "OBJECT", "k"), b"k"),
        (("DEBUG", "SLEEP", "0"), None),
        (("CONFIG", "GET", "x"), None),
        (("PING",), None),
    ],
)
def test_the_first_key_is_found(command: Any, key: bytes | None) -> None:
    assert key_of(*command) == key


def test_unlisted_command_has_no_spec() -> None:
    assert find_spec([b"NOSUCH", b"k"], COMMAND_TABLE) is None


@pytest.mark.parametrize(
    ("command", "expected_ms"),
    [
        (("BLPOP", "k", "0.25"), 250),
        (("BLPOP", "k", "0"), float("inf")),
        (("BLPOP", "k", "soon"), 0),
        (("BLPOP", "k", "-1"), 0),
        (("BLPOP", "k"), 0),
        (("BZMPOP", "2", "1", "k", "MIN"), 2000),
        (("WAIT", "1", "50"), 50),
        (("XREAD", "BLOCK", "50", "STREAMS", "k", "$"), 50),
        (("XREAD", "STREAMS", "k", "$"), 0),
        (("XREADGROUP", "GROUP", "block", "c", "BLOCK", 500, "STREAMS", "s", ">"), 500),
        (("XREAD", "STREAMS", "block", 0), 0),
        (("GET", "k"), 0),
    ],
)
def test_block_ms_reads_the_timeout_argument(command: Any, expected_ms: float) -> None:
    args = to_args(command)
    spec = find_spec(args, COMMAND_TABLE)
    assert spec is not None
    assert block_ms(spec, args) == expected_ms


def test_spec_is_built_from_command_info() -> None:
    readonly = spec_from_info([b"x", 2, [b"readonly", b"fast"], 1, 1, 1])
    assert readonly is not None
    assert (readonly.keys, readonly.position, readonly.replica, readonly.repeatable) == (Keys.AT, 1, True, True)
    movable = spec_from_info([b"x", -2, [b"write", b"movablekeys"], 0, 0, 0])
    assert movable is not None
    assert (movable.keys, movable.replica, movable.repeatable) == (Keys.ASK, False, False)
    assert spec_from_info(None) is None
    cursor = spec_from_info([b"ft.cursor", -2, [b"readonly", b"module"], 0, 0, 0])
    assert cursor is not None and not cursor.repeatable


def rows_of(reply: Any) -> Any:
    """Index a COMMAND reply's commands and subcommands by their names in the table."""
    for entry in reply:
        name = entry[0].decode().upper()
        subcommands = entry[9] if len(entry) > 9 else []
        if subcommands:
            yield from ((row[0].decode().upper(), row) for row in subcommands)
        else:
            yield name, entry


def test_the_table_agrees_with_a_real_node(cluster: Any) -> None:
    with Connection("127.0.0.1", cluster.ports[0]) as node:
        reply = node.call("COMMAND")
    rows = dict(rows_of(reply))
    # The client learns a module's commands from the node. All others must need no round trip.
    table = dict(COMMAND_TABLE)
    for entry in reply:
        if b"module" in entry[2]:
            table |= table_from_info(entry[0].upper(), entry)
    unknown, wrong = [], []
    for name, row in rows.items():
        flags = {flag.decode() if isinstance(flag, bytes) else flag for flag in row[2]}
        spec = table.get(name.encode())
        if spec is None:
            if row[3] > 0 or "movablekeys" in flags:
                unknown.append(name)
            continue
        if spec.target in (Target.OWN_CONNECTION, Target.CONTAINER):
            continue
        # For a COUNTED command the node reports the first key's position only if it is fixed.
        expected = row[3]
        if spec.keys is Keys.AT and spec.position != expected:
            wrong.append((name, spec.position, expected))
        if spec.keys is Keys.NONE and expected != 0:
            wrong.append((name, 0, expected))
        if spec.replica and "write" in flags:
            wrong.append((name, "replica", flags))
        if spec.keys is Keys.AT:
            learned = spec_from_info(row)
            assert learned is not None and (spec.last, spec.step) == (learned.last, learned.step), name
    assert unknown == []
    assert wrong == []


def test_only_readonly_subcommands_of_a_module_are_resent() -> None:
    subcommands = [[b"m|get", 3, [b"readonly"], 2, 2, 1], [b"m|put", 3, [b"write"], 2, 2, 1]]
    table = table_from_info(b"M", [b"m", -2, [b"readonly"], 0, 0, 0, [], [], [], subcommands])
    specs = [find_spec([b"m", name, b"key"], table) for name in (b"get", b"put", b"unknown")]
    assert [spec and (spec.repeatable, spec.position) for spec in specs] == [(True, 2), (False, 2), (False, 0)]
