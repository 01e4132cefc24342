"""OBJECT reports Redis's encodings and each key's access metadata."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.node import Node


@pytest.mark.parametrize(
    ("value", "encoding"),
    [
        ("1", b"int"),
        ("-9223372036854775808", b"int"),
        ("9223372036854775808", b"embstr"),
        ("01", b"embstr"),
        ("", b"embstr"),
        ("x" * 40, b"embstr"),
        ("x" * 41, b"raw"),
    ],
)
def test_encodings_of_strings(node: Node, value: str, encoding: bytes) -> None:
    node.ask("SET", "k", value)
    assert node.ask("OBJECT", "ENCODING", "k") == encoding


def test_missing_key_returns_null(node: Node) -> None:
    for subcommand in ("ENCODING", "REFCOUNT", "IDLETIME", "FREQ"):
        assert node.ask("OBJECT", subcommand, "none") is None


def test_idletime_tracking_starts_on_demand_and_freq_needs_lfu_policy(node: Node) -> None:
    node.ask("SET", "k", "v")
    assert node.ask("OBJECT", "REFCOUNT", "k") == 1
    node.ask("OBJECT", "IDLETIME", "k")
    node.ask("GET", "k")
    node.advance(5000)
    node.ask("TYPE", "k")
    assert node.ask("OBJECT", "IDLETIME", "k") in (4, 5)
    assert node.error("OBJECT", "FREQ", "k").startswith("ERR An LFU maxmemory policy is not selected")


def test_help_and_unknown_subcommands(node: Node) -> None:
    assert b"OBJECT <subcommand>" in node.ask("OBJECT", "HELP")[0]
    assert node.error("OBJECT", "FOO", "k") == "ERR unknown subcommand 'FOO'. Try OBJECT HELP."
    assert node.error("OBJECT", "ENCODING") == "ERR wrong number of arguments for 'object|encoding' command"
