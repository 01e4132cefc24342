"""DEBUG's fault injection subcommands. See tests/cluster/testing for end-to-end tests."""

from collections.abc import Callable

import pytest

from tests.support.node import Node


@pytest.fixture
def debug(plane: str, make_node: Callable[..., Node]) -> Node:
    return make_node(enable_debug_command="yes")


@pytest.mark.parametrize("name", ["INTERCEPT", "FULL-MEMORY", "EVICT", "PAUSE-REPLICATION"])
def test_a_node_with_default_settings_takes_no_fault(make_node: Callable[..., Node], name: str) -> None:
    assert "DEBUG command not allowed" in make_node().error("DEBUG", name, 1)


def test_full_memory_rejects_denyoom_commands(debug: Node) -> None:
    debug.ask("SET", "a", 1)
    debug.ask("DEBUG", "FULL-MEMORY", 1)
    assert debug.error("SET", "a", 2).startswith("OOM command not allowed")
    assert debug.ask("GET", "a") == b"1"
    assert debug.ask("DEL", "a") == 1
    debug.ask("DEBUG", "FULL-MEMORY", 0)
    assert debug.ask("SET", "a", 2) == b"OK"


def test_debug_expire_expires_keys_immediately(debug: Node) -> None:
    debug.ask("MSET", "a", 1, "b", 2)
    debug.propagated()
    assert debug.ask("DEBUG", "EXPIRE", "a", "none") == 1
    assert debug.ask("KEYS", "*") == [b"b"]
    assert debug.server.keyspace.expired_keys == 1
    assert debug.propagated() == [[b"DEL", b"a"]]


def test_record_keeps_last_commands_of_other_clients(debug: Node) -> None:
    other = debug.connect()
    debug.ask("DEBUG", "RECORD", 2)
    debug.ask("SET", "mine", 1)
    for name in "abc":
        debug.ask("SET", name, 1, client=other)
    debug.ask("PING", client=other)
    assert [words[1:] for words in debug.ask("DEBUG", "RECORDED")] == [[b"SET", b"b", b"1"], [b"SET", b"c", b"1"]]
    debug.ask("DEBUG", "RECORD", 0)
    assert debug.ask("DEBUG", "RECORDED") == []
    assert debug.server.context.admission.mask == 0


def test_empty_resets_everything_and_returns_commands_run(debug: Node) -> None:
    debug.ask("SET", "a", 1)
    debug.ask("FUNCTION", "LOAD", "#!lua name=mine\nredis.register_function('one', function() return 1 end)")
    debug.ask("SCRIPT", "LOAD", "return 1")
    debug.ask("DEBUG", "FULL-MEMORY", 1)
    debug.propagated()
    assert sorted(debug.ask("DEBUG", "EMPTY")) == [b"debug", b"function|load", b"script|load", b"set"]
    assert debug.propagated() == [[b"FLUSHALL"], [b"FUNCTION", b"FLUSH"]]
    assert (debug.ask("DBSIZE"), debug.ask("FUNCTION", "LIST")) == (0, [])
    assert debug.ask("SET", "a", 1) == b"OK"
    assert sorted(debug.ask("DEBUG", "EMPTY")) == [b"dbsize", b"debug", b"function|list", b"set"]
