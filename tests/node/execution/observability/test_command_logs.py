"""SLOWLOG and COMMANDLOG: thresholds, truncation and redaction."""

from typing import Any

import pytest
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.execution.observability.observation import MULTI_READ_REQUEST_BYTES

pytestmark = pytest.mark.usefixtures("plane")

REDACTED = b"(redacted)"


def logged(node: Any) -> list[list[bytes]]:
    """Return the arguments of the slow log's entries, oldest first, and reset the log."""
    found = [entry[3] for entry in reversed(node.ask("SLOWLOG", "GET", -1))]
    node.ask("SLOWLOG", "RESET")
    node.ask("SLOWLOG", "RESET")
    return [args for args in found if args[0] != b"SLOWLOG"]


def log_all(node: Any) -> None:
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    logged(node)


def test_only_slow_commands_are_logged(node: Any) -> None:
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", 100_000)
    node.ask("SET", "k", "v")
    assert node.ask("SLOWLOG", "LEN") == 0
    node.client.name, node.client.peer = b"slow one", b"10.1.1.1:77"
    node.ask("DEBUG", "SLEEP", "0.12")
    ((number, when_s, took_us, args, peer, name),) = node.ask("SLOWLOG", "GET")
    assert (number, args, peer, name) == (0, [b"DEBUG", b"SLEEP", b"0.12"], b"10.1.1.1:77", b"slow one")
    assert when_s > 1_700_000_000
    assert 120_000 <= took_us < 120_000_000


def test_slow_command_in_a_pipeline_is_logged(node: Any) -> None:
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", 100_000)
    commands = [[b"GET", b"k"], [b"DEBUG", b"SLEEP", b"0.12"], [b"GET", b"k"], [b"GET", b"k"]]
    node.server.dispatcher.run(node.client, commands)
    assert [entry[3] for entry in node.ask("SLOWLOG", "GET")] == [commands[1]]


def test_log_is_bounded_and_ids_keep_increasing(node: Any) -> None:
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 3)
    for number in range(20):
        node.ask("SET", "k", number)
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", -1)
    assert node.ask("SLOWLOG", "LEN") == 3
    entries = node.ask("SLOWLOG", "GET")
    assert [entry[0] for entry in entries] == [20, 19, 18]
    assert [len(node.ask("SLOWLOG", "GET", count)) for count in (0, 1, 3, 10, -1)] == [0, 1, 3, 3, 3]
    node.ask("CONFIG", "SET", "slowlog-max-len", 1)
    assert node.ask("SLOWLOG", "LEN") == 1
    assert node.error("SLOWLOG", "GET", -2) == "ERR count should be greater than or equal to -1"


def test_long_arguments_and_argument_lists_are_truncated(node: Any) -> None:
    log_all(node)
    node.ask("SADD", "set", "x" * 129)
    node.ask("SADD", "set", *range(30))
    node.ask("SADD", "set", *range(1000))
    cut, whole, many = logged(node)
    assert cut[2] == b"x" * 128 + b"... (1 more bytes)"
    assert len(whole) == 32
    assert whole[-1] == b"29"
    assert len(many) == 32
    assert many[-2:] == [b"28", b"... (971 more arguments)"]


def test_commands_in_a_transaction_are_logged_but_exec_is_not(node: Any) -> None:
    log_all(node)
    for words in (("MULTI",), ("SET", "k", "v"), ("GET", "k"), ("EXEC",)):
        node.ask(*words)
    assert logged(node) == [[b"MULTI"], [b"SET", b"k", b"v"], [b"GET", b"k"]]


def test_script_calls_are_logged_under_the_calling_client(node: Any) -> None:
    log_all(node)
    node.client.name = b"scripter"
    node.ask("EVAL", "return redis.call('get', KEYS[1])", 1, "k")
    entries = node.ask("SLOWLOG", "GET")
    assert [entry[3][0] for entry in entries][:2] == [b"EVAL", b"get"]
    assert entries[0][5] == entries[1][5] == b"scripter"


def test_a_blocked_command_is_logged_once_when_it_ends(node: Any) -> None:
    log_all(node)
    waiting, late = node.connect(), node.connect()
    assert node.run(b"BLPOP", b"l", b"0", client=waiting) == b""
    assert node.run(b"BLPOP", b"other", b"0.01", client=late) == b""
    assert logged(node) == []
    node.ask("RPUSH", "l", "x")
    assert sorted(logged(node)) == [[b"BLPOP", b"l", b"0"], [b"RPUSH", b"l", b"x"]]
    node.advance(20)
    node.server.blocking.expire(node.server.clock.monotonic_ms)
    assert logged(node) == [[b"BLPOP", b"other", b"0.01"]]


def test_replica_logs_replicated_commands(node: Any) -> None:
    log_all(node)
    link = node.connect()
    link.peer = b"10.1.1.1:6379"
    Replayer(link, lambda reply, name: None).apply([[b"SET", b"k", b"v"], [b"INCR", b"n"]])
    entries = node.ask("SLOWLOG", "GET")[:2]
    assert [(entry[3], entry[4]) for entry in entries] == [
        ([b"INCR", b"n"], b"10.1.1.1:6379"),
        ([b"SET", b"k", b"v"], b"10.1.1.1:6379"),
    ]


def test_rejected_and_discarded_commands_are_not_logged(node: Any) -> None:
    log_all(node)
    node.error("NOSUCH", "thing")
    node.error("GET")
    node.ask("MULTI")
    node.ask("SET", "k", "v")
    node.ask("DISCARD")
    assert logged(node) == [[b"MULTI"], [b"DISCARD"]]


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("AUTH secret", "AUTH *"),
        ("AUTH default secret", "AUTH * *"),
        ("HELLO 2 AUTH default secret SETNAME me", "HELLO 2 AUTH * * SETNAME me"),
        ("CONFIG SET masterauth secret hz 10", "CONFIG SET masterauth * hz 10"),
        ("config set HZ 10 RequirePass secret", "config set HZ 10 RequirePass *"),
        ("MIGRATE 127.0.0.1 1 k 0 9 AUTH secret", "MIGRATE 127.0.0.1 1 k 0 9 AUTH *"),
        ("MIGRATE 127.0.0.1 1 k 0 9 COPY auth2 me secret", "MIGRATE 127.0.0.1 1 k 0 9 COPY auth2 * *"),
    ],
)
def test_secrets_are_not_logged(node: Any, words: str, shown: str) -> None:
    log_all(node)
    node.ask(*words.split())
    (args,) = logged(node)
    assert args == [REDACTED if word == "*" else word.encode() for word in shown.split()]


def test_large_replies_are_logged_separately(node: Any) -> None:
    node.ask("CONFIG", "SET", "commandlog-reply-larger-than", 1000, "slowlog-log-slower-than", -1)
    node.ask("SET", "small", "x" * 900)
    node.ask("SET", "large", "x" * 1000)
    for key in ("small", "large", "small"):
        node.ask("GET", key)
    ((number, _, size, args, _, _),) = node.ask("COMMANDLOG", "GET", -1, "large-reply")
    assert (number, size, args) == (0, len(b"$1000\r\n\r\n") + 1000, [b"GET", b"large"])
    assert node.ask("COMMANDLOG", "LEN", "Large-Reply") == 1
    assert node.ask("COMMANDLOG", "LEN", "slow") == 0
    assert node.ask("COMMANDLOG", "RESET", "large-reply") == b"OK"
    assert node.ask("COMMANDLOG", "LEN", "large-reply") == 0


def test_valkey_directive_is_an_alias_of_the_redis_one(node: Any) -> None:
    node.ask("CONFIG", "SET", "commandlog-execution-slower-than", 7)
    assert node.ask("CONFIG", "GET", "slowlog-log-slower-than") == [b"slowlog-log-slower-than", b"7"]
    assert not [name for name in node.ask("CONFIG", "GET", "*")[::2] if name.startswith(b"commandlog")]
    assert "slow, large-request, large-reply" in node.error("COMMANDLOG", "LEN", "fast")


@pytest.mark.parametrize(
    ("limit", "size"), [(100, 200), (MULTI_READ_REQUEST_BYTES, MULTI_READ_REQUEST_BYTES + 1), (1 << 20, 3 << 20)]
)
def test_large_requests_are_logged_separately(connected: Any, limit: int, size: int) -> None:
    connected.call("CONFIG", "SET", "commandlog-request-larger-than", limit)
    connected.call("COMMANDLOG", "RESET", "large-request")
    head = len(b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$%d\r\n\r\n" % size)
    connected.call("SET", "key", "x" * (size - head))
    connected.call("SET", "key", "x" * (limit - head - 1))
    ((number, _, value, args, _, _),) = connected.call("COMMANDLOG", "GET", -1, "large-request")
    assert (number, value, args[:2]) == (0, size, [b"SET", b"key"])
