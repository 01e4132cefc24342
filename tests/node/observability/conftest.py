"""A client on a socket, for tests of what is seen of commands on their way."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import hiredis
import pytest
from pyredis_cluster.bench.inprocess import InProcessNode, in_process_node
from pyredis_cluster.client.protocol.resp import encode_command

PIECE_BYTES = 16 * 1024
ROUNDS_MAX = 100


@pytest.fixture
def node(make_node: Any) -> Any:
    """A fresh in-process node that lets everybody use DEBUG SLEEP."""
    return make_node(enable_debug_command="yes")


class Connected:
    """A client on a socket of a node in this process, whose reactor runs when the client waits."""

    def __init__(self, inner: InProcessNode) -> None:
        self.inner = inner
        self.server = inner.server
        self._reader = hiredis.Reader()

    def send(self, *args: bytes | int | str) -> None:
        """send("GET", "k"): the node has it all."""
        data = memoryview(encode_command([arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]))
        for at in range(0, len(data), PIECE_BYTES):
            self.inner.socket.sendall(data[at : at + PIECE_BYTES])
            self.inner.round()

    def reply(self) -> Any:
        """reply() -> the next one."""
        for _ in range(ROUNDS_MAX):
            found = self._reader.gets()
            if found is not False:
                return found
            self.inner.round()
            with suppress(BlockingIOError):
                self._reader.feed(self.inner.socket.recv(1 << 20))
        pytest.fail("no reply")

    def call(self, *args: bytes | int | str) -> Any:
        """call("GET", "k") -> the reply."""
        self.send(*args)
        return self.reply()


@pytest.fixture
def connected(plane: str) -> Iterator[Connected]:
    with in_process_node(enable_debug_command="yes") as inner:
        inner.socket.setblocking(False)
        yield Connected(inner)
