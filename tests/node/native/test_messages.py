"""Keyspace notifications and published messages are the same in C and in Python, and do not leak."""

import gc
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import pytest
from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.node.execution.connection import MESSAGE_COPIED_MAX_BYTES

from tests.bench.inprocess import InProcessNode, in_process_node

from .pure_python import python_methods

pytestmark = pytest.mark.c_extension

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
    """Connect a RESP2 and a RESP3 client that subscribe to everything."""
    created = []
    for version in (2, 3):
        near, far = socket.socketpair()
        near.setblocking(False)
        connection = node.server.build_connection(near)
        node.server.accept(connection, b"in-process:0")
        far.sendall(encode_commands([[b"HELLO", b"%d" % version], [b"PSUBSCRIBE", b"__key*"], [b"SUBSCRIBE", b"news"]]))
        node.run_once()
        far.recv(1 << 20)
        created.append((connection, far))
    yield [far for _, far in created]
    for connection, far in created:
        connection.close("the end")
        far.close()


def play(with_c: bool) -> list[bytes]:
    """Return the replies to WRITES, and what each subscriber received."""
    mode = nullcontext() if with_c else python_methods()
    with mode, in_process_node(notify_keyspace_events="KEAnm") as node, subscribers(node) as far:
        replies = node.exchange(WRITES)
        node.run_once()  # The long message was queued.
        return [replies, *(each.recv(1 << 20) for each in far)]


def test_delivered_messages_match() -> None:
    replies, resp2, resp3 = play(with_c=True)
    assert [replies, resp2, resp3] == play(with_c=False)
    assert b"$19\r\n__keyspace@0__:n\0 \xff\r\n$6\r\nincrby\r\n" in resp2
    assert resp2.count(b"*4\r\n") == resp3.count(b">4\r\n") == 32
    assert resp2.count(b"*3\r\n$7\r\nmessage") == resp3.count(b">3\r\n$7\r\nmessage") == 2


def test_messages_do_not_leak() -> None:
    with (
        in_process_node(notify_keyspace_events="KEAnm", slowlog_log_slower_than="-1") as node,
        subscribers(node) as far,
    ):

        def rounds(count: int) -> int:
            for _ in range(count):
                node.exchange(WRITES)
                node.run_once()
                for each in far:
                    each.recv(1 << 20)
            gc.collect()
            return sys.getallocatedblocks()

        rounds(20)
        before = rounds(20)
        assert rounds(ROUNDS) - before < LEAK_MAX_BLOCKS


def test_notification_of_own_write_follows_the_reply() -> None:
    received = []
    for with_c in (True, False):
        with nullcontext() if with_c else python_methods(), in_process_node(notify_keyspace_events="EA") as node:
            node.exchange(encode_commands([[b"HELLO", b"3"], [b"SUBSCRIBE", b"__keyevent@0__:set"]]))
            received.append(node.exchange(encode_command([b"SET", b"k", b"v"])))
    assert received == [b"+OK\r\n>3\r\n$7\r\nmessage\r\n$18\r\n__keyevent@0__:set\r\n$1\r\nk\r\n"] * 2
