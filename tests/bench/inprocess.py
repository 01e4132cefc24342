"""A node that runs inside the calling process, for profiling and tests.

A request takes the real path (socket, poller, parser, dispatcher, command, reply), synchronously on the calling
thread. Trio and the timers do not run.
"""

import os
import socket
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.local.ports import PortClaims
from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.protocol.reply import bulk, integer
from pyredis_cluster.node.server.data_node import DataNode

RECEIVE_BYTES = 1 << 20
STORED_ELEMENTS = 300
"""Keys or elements to preload: too many for a packed encoding, too few for a seed-dependent hash table split."""

FILL_BATCH = 20
VALUE = b"xxx"
SAMPLE_INTEGER = 345
"""An arbitrary value for timing the encoding of an integer reply."""


@dataclass(frozen=True, slots=True)
class Request:
    """A command to profile.

    Attributes:
        words: Builds the nth request.
        fill: Builds the nth command that preloads its data.
        encode: Encodes a typical reply, unless the reply is a constant.
    """

    words: Callable[[int], list[bytes]]
    fill: Callable[[int], list[bytes]] | None = None
    encode: Callable[[], bytes] | None = None

    def encoded(self, first: int, count: int) -> bytes:
        """Encode `count` requests as a pipeline, starting at number `first`."""
        return encode_commands(map(self.words, range(first, first + count)))


def _element(number: int) -> bytes:
    return b"element:%012d" % number


def _new_element(number: int) -> bytes:
    return b"element:new:%08d" % number


def _key(number: int) -> bytes:
    return b"key:%012d" % (number % STORED_ELEMENTS)


def _integer() -> bytes:
    return integer(SAMPLE_INTEGER)


def _bulk() -> bytes:
    return bulk(VALUE)


REQUESTS: dict[str, Request] = {
    "PING": Request(lambda n: [b"PING"]),
    "GET": Request(lambda n: [b"GET", _key(n)], lambda n: [b"SET", _key(n), VALUE], _bulk),
    "SET": Request(lambda n: [b"SET", _key(n), VALUE], lambda n: [b"SET", _key(n), VALUE]),
    "SET_EX": Request(lambda n: [b"SET", _key(n), VALUE, b"EX", b"600"], lambda n: [b"SET", _key(n), VALUE]),
    "EXPIRE": Request(lambda n: [b"EXPIRE", _key(n), b"600"], lambda n: [b"SET", _key(n), VALUE]),
    "INCR": Request(lambda n: [b"INCR", _key(n)], lambda n: [b"SET", _key(n), b"1"], _integer),
    "LPUSH": Request(lambda n: [b"LPUSH", b"mylist", VALUE], lambda n: [b"RPUSH", b"mylist", VALUE], _integer),
    "RPUSH": Request(lambda n: [b"RPUSH", b"mylist", VALUE], lambda n: [b"RPUSH", b"mylist", VALUE], _integer),
    "LPOP": Request(lambda n: [b"LPOP", b"mylist"], lambda n: [b"RPUSH", b"mylist", VALUE], _bulk),
    "RPOP": Request(lambda n: [b"RPOP", b"mylist"], lambda n: [b"RPUSH", b"mylist", VALUE], _bulk),
    "SADD": Request(
        lambda n: [b"SADD", b"myset", _new_element(n)], lambda n: [b"SADD", b"myset", _element(n)], _integer
    ),
    "SPOP": Request(lambda n: [b"SPOP", b"myset"], lambda n: [b"SADD", b"myset", _element(n)], _bulk),
    "HSET": Request(
        lambda n: [b"HSET", b"myhash", _new_element(n), VALUE],
        lambda n: [b"HSET", b"myhash", _element(n), VALUE],
        _integer,
    ),
    "ZADD": Request(
        lambda n: [b"ZADD", b"myzset", b"%d" % n, _new_element(n)],
        lambda n: [b"ZADD", b"myzset", b"%d" % n, _element(n)],
        _integer,
    ),
    "ZPOPMIN": Request(
        lambda n: [b"ZPOPMIN", b"myzset"], lambda n: [b"ZADD", b"myzset", b"%d" % n, _element(n)], _bulk
    ),
}
"""The commands that can be profiled, with deterministic keys and elements."""


class InProcessNode:
    """A node with one connection. Its event loop runs only when `run_once` is called."""

    def __init__(self, server: DataNode) -> None:
        self.server = server
        self._server_socket, self.socket = socket.socketpair()
        self._server_socket.setblocking(False)
        self.connection = server.build_connection(self._server_socket)
        server.accept(self.connection, b"in-process:0")

    def exchange(self, data: bytes) -> bytes:
        """Send requests and return the replies. `data` must fit in one read."""
        self.socket.sendall(data)
        self.run_once()
        while self.connection.queued and self.connection.client.blocked is None:
            self.run_once()  # on a busy machine, the time slice can end before the last request
        return self.socket.recv(RECEIVE_BYTES)

    def run_once(self) -> None:
        """Run one event-loop iteration without blocking."""
        reactor = self.server.reactor
        reactor._drain(reactor._poller.poll(0))

    def fill(self, request: Request) -> None:
        """Preload the data for a request."""
        if request.fill is not None:
            for first in range(0, STORED_ELEMENTS, FILL_BATCH):
                self.exchange(encode_commands(map(request.fill, range(first, first + FILL_BATCH))))

    def close(self) -> None:
        """Close the connection and the poller."""
        self.connection.close("the end")
        self.socket.close()
        self.server.reactor._poller.close()


@contextmanager
def in_process_node(**directives: str) -> Iterator[InProcessNode]:
    """Yield a cluster-mode node that owns all slots and uses a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="pyredis-profile-") as directory, PortClaims("127.0.0.1") as ports:
        values = {"cluster_enabled": "yes", "port": str(ports.choose(1)[0]), "save": "", "cluster_secret": "in-process"}
        values["cluster_durability"] = "async"
        values["cluster_config_file"] = os.path.join(directory, "nodes.conf")
        server = DataNode(Config(**values | directives), discover())
        node = InProcessNode(server)
        try:
            node.exchange(encode_command([b"CLUSTER", b"ADDSLOTSRANGE", b"0", b"16383"]))
            yield node
        finally:
            node.close()
            server.bus.close()
            server.cluster.driver.close()
