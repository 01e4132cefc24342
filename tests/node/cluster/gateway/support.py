"""A two-shard cluster with a gateway, and a minimal client that hides nothing."""

import shlex
import socket
from contextlib import ExitStack
from typing import Any

import hiredis
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster, Node

from tests.support.processes import wait_until

TIMEOUT_S = 60.0
CLOSED = "connection closed"


class Wire:
    """Sends commands written as shell words. Replies are decoded; an error becomes "-CODE message"."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._reader = hiredis.Reader(encoding="utf-8", notEnoughData=Ellipsis, replyError=lambda text: f"-{text}")

    def send(self, *commands: str) -> None:
        self.sock.sendall(encode_commands([word.encode() for word in shlex.split(each)] for each in commands))

    def read(self) -> Any:
        """Return the next reply or push, or CLOSED."""
        while (reply := self._reader.gets()) is Ellipsis:
            try:
                data = self.sock.recv(1 << 16)
            except ConnectionResetError:
                data = b""
            if not data:
                return CLOSED
            self._reader.feed(data)
        return reply

    def pipeline(self, *commands: str) -> list[Any]:
        self.send(*commands)
        return [self.read() for _ in commands]

    def call(self, command: str) -> Any:
        return self.pipeline(command)[0]


class Deployment:
    """Key `b` and database 1 start on `near`, the gateway's node. Key `a` and database 2 start on `far`."""

    def __init__(self, cluster: LocalCluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.near, self.far = cluster.nodes[:2]
        self.port = self.near.port + GATEWAY_PORT_OFFSET
        self._stack = stack

    def connect(self, *setup: str, port: int | None = None) -> Wire:
        """Connect to the gateway and run commands that must succeed."""
        wire = Wire(self._stack.enter_context(socket.create_connection(("127.0.0.1", port or self.port), TIMEOUT_S)))
        for reply in wire.pipeline(*setup):
            assert not str(reply).startswith(("-", CLOSED))
        return wire

    def migrate(self, database: int = 0) -> None:
        """Move key `a` of a database from `far` to `near` with an atomic migration."""
        slot = pinned_slot_of(database) if database else key_slot(b"a")
        self.far.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", self.near.call("CLUSTER", "MYID"))
        wait_until(lambda: b"success" in self.far.call("CLUSTER", "GETSLOTMIGRATIONS")[0], "the slot has moved")

    def fail_over(self) -> None:
        self.cluster.failover("a", database=0)

    def crash(self) -> None:
        self.far.kill()
        self.cluster.wait_until_ok()


def info(node: Node, section: str) -> dict[str, str]:
    lines = node.call("INFO", section).decode().split("\r\n")
    return dict(line.split(":", 1) for line in lines if ":" in line)


def wait_until_blocked(node: Node, count: int = 1) -> None:
    wait_until(lambda: node.call("CLIENT", "LIST", "FLAGS", "b").count(b"\n") == count, "the command blocks")


def codes(replies: list[Any]) -> list[Any]:
    """Shorten errors to their codes."""
    return [each.split()[0] if isinstance(each, str) and each.startswith("-") else each for each in replies]
