"""COMMAND's replies: argument trees from syntax lines, ACL categories and legacy key ranges."""

from typing import Any

import pytest
from pyredis_cluster.node.commands.docs import arguments_of, legacy_range, subcommands_of
from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.execution.acl.categories import acl_categories
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.execution.command import Command, CommandTable, KeySpec
from pyredis_cluster.node.execution.syntax import Argument, parse_syntax
from pyredis_cluster.node.protocol.reply import OK


def parsed(syntax: str) -> list[Argument]:
    return [*parse_syntax(syntax, 1)]


def test_key_argument_has_key_type() -> None:
    assert parsed("GET key -> bulk") == [Argument("key", "key")]


def test_ellipsis_marks_preceding_argument_as_multiple() -> None:
    assert parsed("DEL key [key ...] -> integer") == [Argument("key", "key", multiple=True)]
    (block,) = parsed("MSET key value [key value ...] -> OK")
    assert (block.kind, block.multiple) == ("block", True)
    assert [child.name for child in block.children] == ["key", "value"]


def test_alternatives_are_a_choice() -> None:
    _, choice = parsed("SET key [NX | XX] -> OK")
    assert (choice.kind, choice.optional) == ("oneof", True)
    assert [(child.kind, child.token) for child in choice.children] == [
        ("pure-token", "NX"),
        ("pure-token", "XX"),
    ]


def test_uppercase_word_is_token_of_following_argument() -> None:
    _, option = parsed("X key [LIMIT offset count] -> array")
    assert (option.kind, option.optional) == ("block", True)
    assert [(child.name, child.token) for child in option.children] == [("offset", "LIMIT"), ("count", "")]
    (kind,) = parsed("CLIENT [TYPE <NORMAL | PUBSUB>] -> text")
    assert (kind.kind, kind.token, kind.optional) == ("oneof", "TYPE", True)


@pytest.fixture(scope="module")
def table() -> CommandTable:
    return discover()


def test_every_syntax_line_parses_completely(table: CommandTable) -> None:
    for command in table:
        for each in (command, *subcommands_of(command)):
            if not each.subcommands:
                words = each.name.upper().replace("|", " ")
                assert each.syntax.startswith(words), each.name
                assert " -> " in each.syntax, each.name
                assert each.summary, each.name
                assert each.complexity, each.name
                assert "" not in {argument.name for argument in arguments_of(each)}


def test_only_arguments_with_a_token_repeat_it(table: CommandTable) -> None:
    """redis-cli crashes while loading its hints if `multiple_token` comes without a token."""
    for command in table.each():
        pending = [*arguments_of(command)]
        while pending:
            argument = pending.pop()
            assert argument.token or not argument.multiple_token, command.name
            pending += argument.children


def test_syntax_is_consistent_with_arity(table: CommandTable) -> None:
    for command in table:
        for each in (command, *subcommands_of(command)):
            if not each.subcommands:
                words = 2 if each.parent else 1
                arguments = arguments_of(each)
                least = words + sum(_min_argument_count(argument) for argument in arguments)
                assert each.args_min <= least or each.arity < 0, each.name
                if each.arity > 0:
                    assert least == each.arity, each.name


def _min_argument_count(argument: Argument) -> int:
    if argument.optional:
        return 0
    if argument.kind == "oneof":
        size = min(_min_argument_count(child) for child in argument.children)
    elif argument.kind == "block":
        size = sum(_min_argument_count(child) for child in argument.children)
    else:
        return 1 + (1 if argument.token and argument.kind != "pure-token" else 0)
    return size + (1 if argument.token else 0)


def test_complexity_may_span_several_lines(table: CommandTable) -> None:
    scan = table.get(b"scan")
    assert scan is not None
    assert scan.complexity.endswith("elements inside the collection.")


def test_flags_imply_categories(table: CommandTable) -> None:
    def of(name: bytes) -> list[str]:
        found = table.get(name)
        assert found is not None
        return acl_categories(found)

    assert of(b"get") == ["read", "string", "fast"]
    assert of(b"set") == ["write", "string", "slow"]
    assert of(b"blpop") == ["write", "list", "slow", "blocking"]
    assert set(of(b"shutdown")) == {"admin", "slow", "dangerous"}


def command_with(specs: tuple[KeySpec, ...]) -> Command:
    def function(client: Client, args: list[bytes]) -> bytes:
        return OK

    return Command("x", function, -2, frozenset(), specs, (), "1.0.0", "generic")


@pytest.mark.parametrize(
    ("specs", "expected"),
    [
        ((KeySpec("RO"),), (1, 1, 1, False)),
        ((KeySpec("RO", last=-1),), (1, -1, 1, False)),
        ((KeySpec("OW", last=-1, step=2),), (1, -1, 2, False)),
        ((KeySpec("RW", 1), KeySpec("RW", 2)), (1, 2, 1, False)),
        ((KeySpec("RO", 1, keynum=(0, 1, 1)),), (0, 0, 0, True)),
        ((KeySpec("OW", 1), KeySpec("RO", 2, keynum=(0, 1, 1))), (1, 1, 1, True)),
    ],
)
def test_key_specs_become_a_legacy_range(specs: tuple[KeySpec, ...], expected: tuple[int, int, int, bool]) -> None:
    assert legacy_range(command_with(specs)) == expected


def test_getkeys_of_a_script_without_keys_is_empty(node: Any) -> None:
    assert node.ask("COMMAND", "GETKEYS", "EVAL", "return 1", 0) == []
    assert node.ask("COMMAND", "GETKEYS", "EVAL", "return 1", 1, "k") == [b"k"]
    assert node.ask("COMMAND", "GETKEYS", "EVAL", "return 1", "x") == []
    assert "Invalid arguments" in node.error("COMMAND", "GETKEYS", "ZDIFF", 0, "k")
