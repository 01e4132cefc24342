"""Keyspace events and published messages are the same on either data plane, and nothing is kept of them."""

from __future__ import annotations

import gc
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import pytest
from pyredis_cluster.bench.inprocess import InProcessNode, in_process_node
from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.node.networking.connection import MESSAGE_COPIED_MAX_BYTES, Connection

from .planes import python_plane

pytestmark = pytest.mark.requires("c-extension")

WRITES = encode_commands(
    [
        [b"SET", b"k", b"v"],
        [b"SET", b"k", b"v", b"EX", b"100"],
        [b"GET", b"none"],
        [b"INCR", b"n\0 \xff"],
        [b"RPUSH", b"l", b"a", b"b"],
        [b"LPOP", b"l"],
        [b"ZADD", b"z", b"1", b"m"],
        *([b"DEL", key] for key in (b"k", b"l", b"z", b"n\0 \xff")),
        [b"PUBLISH", b"news", b"short"],
        [b"PUBLISH", b"news", b"x" * MESSAGE_COPIED_MAX_BYTES],
        [b"PUBLISH", b"nobody", b"hears"],
    ]
)
ROUNDS = 300
LEAK_MAX_BLOCKS = 100


@contextmanager
def subscribers(node: InProcessNode) -> Iterator[list[socket.socket]]:
    """Two clients, one of RESP2 and one of RESP3, that hear everything."""
    made = []
    for version in (2, 3):
        near, far = socket.socketpair()
        near.setblocking(False)
        connection = Connection(node.server, near, next(node.server.client_ids))
        node.server.accept(connection, b"in-process:0")
        far.sendall(encode_commands([[b"HELLO", b"%d" % version], [b"PSUBSCRIBE", b"__key*"], [b"SUBSCRIBE", b"news"]]))
        node.round()
        far.recv(1 << 20)
        made.append((connection, far))
    yield [far for _, far in made]
    for connection, far in made:
        connection.close("the end")
        far.close()


def play(compiled: bool) -> list[bytes]:
    """play(compiled) -> the replies to WRITES, and what either subscriber heard."""
    plane = nullcontext() if compiled else python_plane()
    with plane, in_process_node(notify_keyspace_events="KEAnm") as node, subscribers(node) as far:
        replies = node.exchange(WRITES)
        node.round()  # the long message waited for the socket
        return [replies, *(each.recv(1 << 20) for each in far)]


def test_subscribers_hear_the_same_from_either_plane() -> None:
    replies, resp2, resp3 = play(compiled=True)
    assert [replies, resp2, resp3] == play(compiled=False)
    assert b"$19\r\n__keyspace@0__:n\0 \xff\r\n$6\r\nincrby\r\n" in resp2
    assert resp2.count(b"*4\r\n") == resp3.count(b">4\r\n") == 32
    assert resp2.count(b"*3\r\n$7\r\nmessage") == resp3.count(b">3\r\n$7\r\nmessage") == 2


def test_nothing_is_kept_of_messages() -> None:
    with in_process_node(notify_keyspace_events="KEAnm") as node, subscribers(node) as far:

        def rounds(count: int) -> int:
            for _ in range(count):
                node.exchange(WRITES)
                node.round()
                for each in far:
                    each.recv(1 << 20)
            gc.collect()
            return sys.getallocatedblocks()

        rounds(20)
        before = rounds(20)
        assert rounds(ROUNDS) - before < LEAK_MAX_BLOCKS


def test_a_subscriber_that_writes_hears_of_it_behind_the_reply() -> None:
    heard = []
    for compiled in (True, False):
        with nullcontext() if compiled else python_plane(), in_process_node(notify_keyspace_events="EA") as node:
            node.exchange(encode_commands([[b"HELLO", b"3"], [b"SUBSCRIBE", b"__keyevent@0__:set"]]))
            heard.append(node.exchange(encode_command([b"SET", b"k", b"v"])))
    assert heard == [b"+OK\r\n>3\r\n$7\r\nmessage\r\n$18\r\n__keyevent@0__:set\r\n$1\r\nk\r\n"] * 2
