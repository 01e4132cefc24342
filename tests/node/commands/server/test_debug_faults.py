"""DEBUG's fault injection subcommands. See tests/cluster/testing for end-to-end tests."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.node import Node


@pytest.fixture
def debug(plane: str, make_node: Callable[..., Node]) -> Node:
    return make_node(enable_debug_command="yes")


def test_fail_next_fails_count_calls_without_running_them(debug: Node) -> None:
    debug.ask("DEBUG", "FAIL-NEXT", "incr", "LOADING please wait", 2)
    assert debug.error("INCR", "n") == "LOADING please wait"
    assert debug.ask("SET", "other", 1) == b"OK"
    assert debug.error("INCR", "n") == "LOADING please wait"
    assert debug.ask("INCR", "n") == 1
    assert debug.server.context.admission.mask == 0, "nothing is left that would cost time"


def test_failing_lists_the_failures_that_are_left(debug: Node) -> None:
    debug.ask("DEBUG", "FAIL-NEXT", "INCR", "no", 3)
    debug.ask("DEBUG", "FAIL-NEXT", "CLIENT|ID", "no")
    debug.error("INCR", "n")
    assert debug.ask("DEBUG", "FAILING") == [[b"incr", 2], [b"client|id", 1]]
    debug.error("CLIENT", "ID")
    assert debug.ask("DEBUG", "FAILING") == [[b"incr", 2]]


def test_fail_next_defaults_to_err_and_accepts_subcommands(debug: Node) -> None:
    debug.ask("DEBUG", "FAIL-NEXT", "CLIENT|ID", "no")
    assert debug.error("CLIENT", "ID") == "ERR no"
    assert debug.error("DEBUG", "FAIL-NEXT", "nothing", "no").startswith("ERR unknown command")


def test_fail_next_aborts_a_transaction(debug: Node) -> None:
    debug.ask("DEBUG", "FAIL-NEXT", "GET", "OOM no")
    debug.ask("MULTI")
    assert debug.error("GET", "a") == "OOM no"
    assert debug.error("EXEC").startswith("EXECABORT")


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
