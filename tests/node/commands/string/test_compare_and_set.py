"""SET's value conditions, DIGEST, DELEX and DELIFEQ, following Redis 8.4's string.tcl."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.node import Node

HELLO = b"9555e8555c62dcfd"
OTHER = b"0123456789abcdef"


def test_digest_is_xxh3(node: Node) -> None:
    node.ask("SET", "k", "hello")
    assert node.ask("DIGEST", "k") == HELLO
    node.ask("APPEND", "k", "!")
    assert node.ask("DIGEST", "k") != HELLO
    assert node.ask("DIGEST", "none") is None
    node.ask("LPUSH", "l", "1")
    assert node.error("DIGEST", "l").startswith("WRONGTYPE")


@pytest.mark.parametrize(
    ("condition", "met", "met_without_key"),
    [
        (("IFEQ", "hello"), True, False),
        (("ifeq", "other"), False, False),
        (("IFNE", "other"), True, True),
        (("IFNE", "hello"), False, True),
        (("IFDEQ", HELLO.upper()), True, False),
        (("IFDEQ", OTHER), False, False),
        (("IFDNE", OTHER), True, True),
        (("IFDNE", HELLO), False, True),
    ],
)
def test_conditions(node: Node, condition: tuple[str, str], met: bool, met_without_key: bool) -> None:
    assert node.ask("SET", "none", "new", *condition) == (b"OK" if met_without_key else None)
    assert node.ask("EXISTS", "none") == met_without_key
    node.ask("SET", "k", "hello")
    assert node.ask("SET", "k", "new", "GET", *condition) == b"hello"
    assert node.ask("GET", "k") == (b"new" if met else b"hello")
    node.ask("SET", "k", "hello")
    assert node.ask("DELEX", "k", *condition) == met
    assert node.ask("EXISTS", "k") == (not met)
    assert node.ask("DELEX", "missing", *condition) == 0


def test_effect_is_propagated_without_condition(node: Node) -> None:
    node.ask("SET", "k", "1")
    node.ask("SET", "k", "2", "IFEQ", "1", "KEEPTTL")
    node.ask("SET", "k", "3", "IFEQ", "1")
    node.ask("DELEX", "k", "IFEQ", "3")
    node.ask("DELIFEQ", "k", "2")
    assert node.propagated() == [[b"SET", b"k", b"1"], [b"SET", b"k", b"2", b"KEEPTTL"], [b"DEL", b"k"]]


def test_delex_without_a_condition_deletes_any_type(node: Node) -> None:
    node.ask("LPUSH", "l", "1")
    assert node.error("DELEX", "l", "IFEQ", "1") == "ERR Key should be of string type if conditions are specified"
    assert node.error("DELIFEQ", "l", "1").startswith("WRONGTYPE")
    assert node.ask("DELEX", "l") == 1
    assert node.ask("DELEX", "l") == 0


def test_errors(node: Node) -> None:
    node.ask("SET", "k", "1")
    assert node.error("DELEX", "k", "IFEQ").startswith("ERR wrong number of arguments")
    assert node.error("DELEX", "k", "IF", "1").startswith("ERR Invalid condition")
    assert node.error("DELEX", "k", "IFDEQ", "12") == "ERR must be exactly 16 hexadecimal characters"
    assert node.error("SET", "k", "2", "IFEQ", "1", "NX") == "ERR syntax error"
    assert node.error("SET", "k", "2", "IFEQ", "1", "IFNE", "2") == "ERR syntax error"
    node.ask("LPUSH", "l", "1")
    assert node.error("SET", "l", "2", "IFEQ", "1").startswith("WRONGTYPE")
