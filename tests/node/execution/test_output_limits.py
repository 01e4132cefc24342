"""A reply stops growing at the client's output limit, and that never cuts a write short."""

import socket
import tracemalloc
from collections.abc import Iterator

import pytest
from pyredis_cluster.node.execution.client import Client

from tests.support.node import Node

MEGABYTE = 1 << 20
LARGE = b"x" * MEGABYTE
REPEATS = 200
LIMIT_BYTES = 4 * MEGABYTE


@pytest.fixture
def node(plane: str) -> Node:
    node = Node(client_output_buffer_limit=f"normal {LIMIT_BYTES} 0 0 pubsub {LIMIT_BYTES} 0 0")
    for call in ("SET string", "HSET hash field", "XADD stream 1-1 field", "SADD set", "RPUSH list"):
        node.ask(*call.split(), LARGE)
    node.ask("XGROUP", "CREATE", "stream", "group", 0)
    node.propagated()
    return node


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        node.server.accept(connection := node.server.build_connection(ours), b"127.0.0.1:9")
        yield connection.client


def send(node: Node, client: Client, *lines: str) -> int:
    """Run a pipeline, and return its peak memory."""
    commands = [line.encode().split() for line in lines]
    tracemalloc.start()
    try:
        while commands and not client.close_reason:
            del commands[: node.server.dispatcher.run(client, commands)]
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "lines",
    [
        ["MGET" + " string" * REPEATS],
        ["SORT list BY none" + " GET #" * REPEATS],
        ["SORT_RO list BY none" + " GET #" * REPEATS],
        ["SRANDMEMBER set -16000000"],
        ["XREAD STREAMS" + " stream" * REPEATS + " 0" * REPEATS],
        ["GET string"] * REPEATS,
        ["GETEX string"] * REPEATS,
        ["MULTI", *["GET string"] * REPEATS, "EXEC"],
        ["HELLO 3", "PSUBSCRIBE" + "".join(f" {'*' * n}" for n in range(1, REPEATS)), f"PUBLISH a {LARGE.decode()}"],
    ],
    ids=lambda lines: lines[-1].split()[0],
)
def test_client_is_closed_before_its_output_outgrows_the_limit(node: Node, client: Client, lines: list[str]) -> None:
    assert send(node, client, *lines) < 3 * LIMIT_BYTES
    assert client.close_reason == "output buffer limit"
    assert b"client_output_buffer_limit_disconnections:1\r\n" in node.ask("INFO", "stats")


@pytest.mark.parametrize("lines", [["MGET" + " string" * REPEATS], ["LMOVE list list LEFT LEFT"] * 20])
def test_transaction_is_applied_and_journaled_although_its_reply_is_dropped(
    node: Node, client: Client, lines: list[str]
) -> None:
    assert send(node, client, "MULTI", "INCR a", *lines, "INCR b", "SUBSCRIBE c", "EXEC") < 3 * LIMIT_BYTES
    assert client.close_reason == "output buffer limit"
    first, *_, last = node.propagated()
    assert (first, last) == ([b"INCR", b"a"], [b"INCR", b"b"])
    assert node.ask("PUBSUB", "CHANNELS") == []


def test_write_is_journaled_although_its_reply_is_dropped(node: Node, client: Client) -> None:
    node.ask("SADD", "set", *(b"%d" % n + LARGE for n in range(9)))
    node.propagated()
    send(node, client, "SPOP set 8")
    assert client.close_reason == "output buffer limit"
    assert node.ask("SCARD", "set") == 2
    assert [(args[0], len(args)) for args in node.propagated()] == [(b"SREM", 2 + 8)]


@pytest.mark.parametrize(
    "line",
    [
        f"HGETEX hash EX 9 FIELDS {REPEATS}" + " field" * REPEATS,
        "XCLAIM stream group a 0" + " 1-1" * REPEATS + " FORCE",
    ],
    ids=lambda line: line.split()[0],
)
def test_write_that_would_repeat_data_beyond_the_limit_has_no_effect(node: Node, client: Client, line: str) -> None:
    assert send(node, client, line) < 3 * LIMIT_BYTES
    assert node.propagated() == node.ask("XINFO", "CONSUMERS", "stream", "group") == []
    assert node.ask("HTTL", "hash", "FIELDS", 1, "field") == [-1]


def test_limit_of_a_read_does_not_apply_to_its_journal_entries_and_events(node: Node, client: Client) -> None:
    key = "k" * 70_000
    node.ask("CONFIG", "SET", "notify-keyspace-events", "KEA", "client-output-buffer-limit", "normal 1000 0 0")
    node.ask("PSUBSCRIBE", "*", client=node.connect())
    node.ask("SET", key, 1, "PX", 1)
    node.advance(10)
    send(node, client, f"GET {key}")
    assert client.out == b"$-1\r\n"
    assert node.propagated()[-1] == [b"DEL", key.encode()]


def test_script_may_read_more_than_the_output_limit(node: Node, client: Client) -> None:
    send(node, client, "EVAL return#redis.call('mget',unpack(KEYS)) 8" + " string" * 8)
    assert client.out == b":8\r\n"


@pytest.mark.parametrize(("maxmemory", "limit_bytes"), [("0", 1 << 30), ("100mb", 100 << 20), ("1mb", 64 << 20)])
def test_reply_is_bounded_without_a_configured_limit(
    node: Node, client: Client, maxmemory: str, limit_bytes: int
) -> None:
    node.ask("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0", "maxmemory", maxmemory)
    assert send(node, client, "MGET" + " string" * 1100, "PING") < MEGABYTE
    assert client.out.startswith(b"-ERR the reply would be larger than %d bytes" % limit_bytes)
    assert client.out.endswith(b"+PONG\r\n")


def test_unread_output_is_bounded_without_a_configured_limit(
    node: Node, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyredis_cluster.node.execution.output_limits.IMPLICIT_LIMIT_MAX_BYTES", 64 * MEGABYTE)
    node.ask("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0", "proto-max-bulk-len", "2mb")
    assert send(node, client, *["GET string"] * REPEATS) < 150 * MEGABYTE
    assert client.close_reason == "output buffer limit"


@pytest.mark.parametrize("line", ["XPENDING s group - + 1000", "XINFO STREAM s FULL COUNT 0"])
def test_reply_that_repeats_a_stored_name_stops_at_the_limit(node: Node, client: Client, line: str) -> None:
    node.ask("XGROUP", "CREATE", "s", "group", 0, "MKSTREAM")
    for _ in range(50):
        node.ask("XADD", "s", "*", "a", "b")
        node.ask("XREADGROUP", "GROUP", "group", LARGE, "COUNT", 1, "STREAMS", "s", ">")
    assert send(node, client, line) < 3 * LIMIT_BYTES


def test_long_names_are_not_journaled_for_each_of_many_entries(node: Node) -> None:
    node.ask("XGROUP", "CREATE", "s", "group", 0, "MKSTREAM")
    ids = [node.ask("XADD", "s", "*", "a", "b") for _ in range(20)]
    assert "shorter names" in node.error("XREADGROUP", "GROUP", "group", LARGE, "STREAMS", "s", ">")
    node.ask("XREADGROUP", "GROUP", "group", "short", "STREAMS", "s", ">")
    assert "shorter names" in node.error("XCLAIM", "s", "group", LARGE, 0, *ids)
    assert "shorter names" in node.error("XAUTOCLAIM", "s", "group", LARGE, 0, 0)
    key = b"k" * 2000
    node.ask("HSETEX", key, "PX", 1, "FIELDS", 2, "a", 1, "b", 1)
    node.advance(10)
    node.propagated()
    assert node.ask("HMGET", key, "a", "b") == [None, None]
    assert node.propagated() == [[b"HDEL", key, b"a", b"b"]]
