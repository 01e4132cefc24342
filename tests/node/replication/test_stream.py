"""A replica applies transactions atomically, wherever the stream is split or the link is lost."""

import gc
import sys
from collections import Counter
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.node.execution.client_info import info_line
from pyredis_cluster.node.host.internal_errors import run_logging_errors
from pyredis_cluster.node.networking.outgoing import Outgoing
from pyredis_cluster.node.replication.primary_link import LinkState, PrimaryLink
from pyredis_cluster.node.scripting.functions import Library
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest

COMMANDS = [
    [b"SELECT", b"0"],
    [b"INCR", b"n"],
    [b"MULTI"],
    [b"SELECT", b"3"],
    [b"INCR", b"a"],
    [b"RPUSH", b"list", b"multi"],
    [b"INCR", b"b"],
    [b"EXEC"],
    [b"INCR", b"n"],
    [b"PING"],
    [b"SET", b"text", b"MULTI\r\n*1\r\n$4\r\nEXEC\r\n"],
    [b"multi"],
    [b"INCR", b"a"],
    [b"INCR", b"b"],
    [b"exec"],
    [b"INCR", b"last"],
]
DATA = encode_commands(COMMANDS)
CALLS_FOR_A_READ = 33
"""The most Python function calls per read of the stream."""


def replica(make_node: Any) -> tuple[Any, PrimaryLink]:
    """Provide a replica whose link is up on a dummy connection."""
    node = make_node()
    node.server.journal.unsubscribe(node.recorder)
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    link = node.server.replication.link
    node.server.replication.primary.open_backlog()
    link._connection = Outgoing(node.server.connector, link, ("127.0.0.1", 1))
    link.state = LinkState.CONNECTED
    return node, link


def counters(node: Any) -> tuple[Any, Any]:
    database = node.server.keyspace.databases[3]
    return database.get_raw(b"a"), database.get_raw(b"b")


@pytest.fixture(scope="module")
def expected(make_node: Any) -> str:
    node, link = replica(make_node)
    link._on_received(DATA)
    assert node.server.journal.offset == len(DATA)
    assert counters(node) == (b"2", b"2")
    assert node.server.keyspace.databases[3].get_raw(b"last") == b"1"
    return str(dataset_digest(node.server.keyspace))


def test_stream_can_arrive_byte_by_byte(make_node: Any, expected: str) -> None:
    node, link = replica(make_node)
    for index in range(len(DATA)):
        link._on_received(DATA[index : index + 1])
        assert len(set(counters(node))) == 1
        assert link.read_offset == index + 1
    assert str(dataset_digest(node.server.keyspace)) == expected
    assert node.server.journal.offset == len(DATA)


@pytest.mark.exhaustive
def test_link_lost_anywhere_resumes_from_its_offset(make_node: Any, expected: str) -> None:
    for cut in range(1, len(DATA)):
        node, link = replica(make_node)
        link._on_received(DATA[:cut])
        assert len(set(counters(node))) == 1
        link.disconnect("cut")
        offset = node.server.journal.offset
        assert offset <= cut
        link.state = LinkState.CONNECTED
        link._on_received(DATA[offset:])
        assert str(dataset_digest(node.server.keyspace)) == expected
        assert node.server.journal.offset == len(DATA)


@settings(max_examples=60)
@given(cuts=st.lists(st.integers(1, len(DATA) - 1), max_size=6), lose=st.booleans())
def test_sub_replicas_get_the_same_stream(make_node: Any, cuts: list[int], lose: bool) -> None:
    node, link = replica(make_node)
    for cut in sorted(cuts):
        position = link.read_offset
        if cut > position:
            link._on_received(DATA[position:cut])
        if lose:
            link.disconnect("cut")
            link.state = LinkState.CONNECTED
    link._on_received(DATA[link.read_offset :])
    backlog = node.server.replication.primary.backlog
    assert backlog.read(1, len(DATA) + 1) == DATA


def test_an_open_transaction_is_neither_applied_nor_counted(make_node: Any) -> None:
    node, link = replica(make_node)
    first, transaction = encode_commands(COMMANDS[:2]), encode_commands(COMMANDS[2:7])
    link._on_received(first + transaction)
    assert node.server.journal.offset == len(first)
    assert counters(node) == (None, None)


@pytest.mark.parametrize("is_read_only", ["yes", "no"])
@pytest.mark.parametrize("failing", [b"NOSUCH x", b"MOVE l 1 LATER-OPTION", b"INCR l", b"MULTI, NOSUCH x, EXEC"])
def test_replica_that_cannot_apply_a_write_acknowledges_nothing_until_a_full_sync(
    make_node: Any, caplog: Any, failing: bytes, is_read_only: str
) -> None:
    node, link = replica(make_node)
    node.ask("CONFIG", "SET", "replica-read-only", is_read_only)
    link._send = send = Mock()
    commands = b"LPUSH l 1, %b, SET k v, REPLCONF GETACK *" % failing
    link._on_received(encode_commands([each.split() for each in commands.split(b", ")]))
    assert "== CRITICAL ==" in caplog.text
    assert (link.state, node.server.journal.offset, send.call_count) == (LinkState.DOWN, 0, 0)
    assert node.server.replication.position() == ("?", -1)


@pytest.mark.parametrize("argument", [b"*", b"7"], ids=["of Redis", "with a configEpoch"])
def test_getack_is_answered_with_the_offset_that_was_applied(make_node: Any, argument: bytes) -> None:
    _, link = replica(make_node)
    sent: list[list[bytes]] = []
    link._send = sent.append
    data = encode_commands([[b"SET", b"k", b"v"], [b"REPLCONF", b"GETACK", argument]])
    link._on_received(data)
    assert sent == [[b"REPLCONF", b"ACK", b"%d" % len(data)]]


def test_replicated_keys_expire_only_by_the_primarys_del(make_node: Any) -> None:
    node, link = replica(make_node)
    when_ms = b"%d" % (node.server.clock.unix_ms + 10)
    link._on_received(encode_commands([[b"SET", b"k", b"5"], [b"PEXPIREAT", b"k", when_ms]]))
    node.advance(20)
    assert node.ask("GET", "k") is None
    link._on_received(encode_commands([[b"INCR", b"k"]]))
    assert node.server.keyspace.databases[0].get_raw(b"k") == b"6"
    assert node.ask("EXISTS", "k") == 0
    link._on_received(encode_commands([[b"DEL", b"k"]]))
    assert node.server.keyspace.databases[0].get_raw(b"k") is None


def test_protocol_error_closes_the_link(make_node: Any) -> None:
    node, link = replica(make_node)
    link._on_received(b"*1\r\n$4\r\nPING\r\n*1\r\n:5\r\n")
    assert link.state is LinkState.DOWN
    assert node.server.journal.offset in (0, 14)


@pytest.mark.c_extension
def test_ordinary_commands_need_few_python_calls(make_node: Any) -> None:
    _, link = replica(make_node)
    data = encode_commands([b"SET", b"k%d" % number, b"v"] for number in range(30))
    link._on_received(data)
    called: Counter[str] = Counter()
    gc.disable()  # A collection would run the finalizers of other tests.
    sys.setprofile(lambda frame, event, argument: called.update([frame.f_code.co_qualname] * (event == "call")))
    try:
        link._on_received(data)
    finally:
        sys.setprofile(None)
        gc.enable()
    functions = called.pop("set_", 0)
    assert functions == data.count(b"SET")
    assert called.total() < CALLS_FOR_A_READ, sorted(called)


def test_client_pause_postpones_the_stream(make_node: Any, expected: str) -> None:
    node, link = replica(make_node)
    node.ask("CLIENT", "PAUSE", 1000, "WRITE")
    link._on_received(DATA[:50])
    link._on_received(DATA[50:])
    link.cron()
    assert (node.server.journal.offset, link.read_offset) == (0, len(DATA))
    node.ask("CLIENT", "UNPAUSE")
    link.cron()
    assert (node.server.journal.offset, link.read_offset) == (len(DATA), len(DATA))
    assert str(dataset_digest(node.server.keyspace)) == expected


def test_stream_over_the_query_buffer_limit_during_a_pause_closes_the_link(make_node: Any) -> None:
    node, link = replica(make_node)
    node.server.config.set({"client-query-buffer-limit": "1mb"})
    node.ask("CLIENT", "PAUSE", 1000)
    link._on_received(bytes(1 << 20))
    assert link.streaming
    link._on_received(b"x")
    assert not link.streaming


def test_select_of_a_missing_database_ends_the_link(make_node: Any) -> None:
    node, link = replica(make_node)
    link._on_received(encode_commands([[b"SET", b"k", b"right"], [b"SELECT", b"99"], [b"SET", b"k", b"wrong"]]))
    assert node.server.keyspace.databases[0].get_raw(b"k") == b"right"
    assert link.state is LinkState.DOWN
    assert node.server.replication.primary.backlog is None


@pytest.mark.allow_internal_errors
@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("source", ["command", "observer"])
def test_internal_error_forces_a_full_sync(
    make_node: Any, monkeypatch: pytest.MonkeyPatch, source: str, is_paused: bool
) -> None:
    node, link = replica(make_node)
    link.connect = Mock()
    dispatcher = node.server.dispatcher
    if is_paused:
        node.ask("CLIENT", "PAUSE", 1000, "WRITE")
        link._on_received(DATA)
        node.ask("CLIENT", "UNPAUSE")
    with monkeypatch.context() as patch:
        if source == "command":
            patch.setattr(node.server.table.get(b"RPUSH"), "function", Mock(side_effect=MemoryError))
        else:
            observer = Mock(before_command=Mock(side_effect=[None] * 4 + [MemoryError]))
            patch.setattr(dispatcher, "observers", (observer,))
        if is_paused:
            run_logging_errors("cron hook", link.cron)
        elif not run_logging_errors("handler", lambda: link._on_received(DATA)):
            link.on_fault()  # As the reactor does.
    assert counters(node)[0] == b"1"
    assert not link.streaming
    assert node.server.replication.position() == ("?", -1)
    assert "MASTERDOWN" in str(node.ask("GET", "n"))


def test_full_syncs_back_off_while_the_snapshot_cannot_be_loaded(make_node: Any) -> None:
    node, link = replica(make_node)
    link.disconnect("")
    start_ms, attempts_s = node.server.clock.monotonic_ms, []

    def fail_to_sync() -> None:
        attempts_s.append((node.server.clock.monotonic_ms - start_ms) // 1000)
        link.state = LinkState.HANDSHAKE
        link._on_received(b"+FULLRESYNC %b 0\r\n$10\r\nno RDB xxx" % (b"a" * 40))

    link.connect = fail_to_sync
    for _ in range(30):
        link.cron()
        node.advance(1000)
    assert attempts_s == [0, 1, 2, 3, 5, 9, 17, 25]


def test_full_sync_fails_if_a_library_cannot_be_loaded(make_node: Any) -> None:
    primary, (node, link) = make_node(), replica(make_node)
    primary.server.scripting.functions.libraries[b"new"] = Library(b"new", b"#!js name=new\n")
    snapshot = b"".join(primary.server.persistence.snapshot())
    library = b"#!lua name=old\nredis.register_function('f', function() end)"
    link._on_received(encode_commands([[b"SET", b"k", b"old"], [b"FUNCTION", b"LOAD", library]]))
    link.disconnect("")
    replid = node.server.replication.identity.replid.encode()
    link.state = LinkState.HANDSHAKE
    link._on_received(b"+FULLRESYNC %b 9999\r\n$%d\r\n%b" % (replid, len(snapshot), snapshot))
    assert link.state is LinkState.DOWN
    assert (node.ask("GET", "k"), node.server.scripting.functions.codes) == (b"old", [library])


def test_link_reports_its_last_command(make_node: Any) -> None:
    _, link = replica(make_node)
    for args in ([b"SET", b"k", b"v"], [b"SELECT", b"1"]):
        link._on_received(encode_commands([args]))
        assert b" cmd=%b " % args[0].lower() in info_line(link.client, None)
