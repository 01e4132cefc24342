"""Fixtures for the observability tests, including a client on a real socket."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import hiredis
import pytest
from pyredis_cluster.client.protocol.resp import encode_command

from tests.bench.inprocess import InProcessNode, in_process_node

PIECE_BYTES = 16 * 1024
ROUNDS_MAX = 100


@pytest.fixture
def node(make_node: Any) -> Any:
    """A new in-process node with DEBUG enabled."""
    return make_node(enable_debug_command="yes")


class Connected:
    """A socket client of an in-process node. It runs the node's reactor while it sends and waits."""

    def __init__(self, inner: InProcessNode) -> None:
        self.inner = inner
        self.server = inner.server
        self._reader = hiredis.Reader()

    def send(self, *args: bytes | int | str) -> None:
        """Send a command in chunks, and let the node read each one."""
        data = memoryview(encode_command([arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]))
        for at in range(0, len(data), PIECE_BYTES):
            self.inner.socket.sendall(data[at : at + PIECE_BYTES])
            self.inner.run_once()

    def reply(self) -> Any:
        """Run the reactor until the next reply arrives, and return it."""
        for _ in range(ROUNDS_MAX):
            found = self._reader.gets()
            if found is not False:
                return found
            self.inner.run_once()
            with suppress(BlockingIOError):
                self._reader.feed(self.inner.socket.recv(1 << 20))
        pytest.fail("no reply")

    def call(self, *args: bytes | int | str) -> Any:
        """Send a command and return its reply."""
        self.send(*args)
        return self.reply()


@pytest.fixture
def connected(plane: str) -> Iterator[Connected]:
    with in_process_node(enable_debug_command="yes") as inner:
        inner.socket.setblocking(False)
        yield Connected(inner)
