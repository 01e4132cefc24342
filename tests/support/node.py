"""An in-process node for command tests: real keyspace, dispatcher, journal and parking; no sockets.

Law: the clock stands still unless a test advances it, and randomness comes from one seed.
"""

from __future__ import annotations

import gc
import select
from random import Random
from typing import Any, ClassVar

import hiredis
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.networking.client import Client
from pyredis_cluster.node.server import Server

START_MS = 1_700_000_000_000
SEED = 20240611


class Recorder:
    """A journal subscriber that keeps the commands, without SELECT."""

    def __init__(self) -> None:
        self.commands: list[list[bytes]] = []

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        if args[0] != b"SELECT":
            self.commands.append(list(args))


NODES_BETWEEN_COLLECTIONS = 50
"""A node is 4 MB, but few objects: Python's collector would think of it when thousands are there."""


class Node:
    """One client's view of the node: `run` and `ask` a command, `advance` the clock, read the journal."""

    made: ClassVar[int] = 0
    epolls: ClassVar[list[select.epoll]] = []
    """Of the nodes that the running test made."""

    def __init__(self, **directives: str) -> None:
        Node.made += 1
        if Node.made % NODES_BETWEEN_COLLECTIONS == 0:
            gc.collect()
        self.server = Server(Config(**directives))
        self.epolls.append(self.server.reactor._epoll)
        self.server.clock.now_ms = START_MS
        self.server.keyspace.rng = Random(SEED)
        self.recorder = Recorder()
        self.server.journal.subscribe(self.recorder)
        self.client = self.connect()

    def connect(self) -> Client:
        """connect() -> another client of this node."""
        return Client(self.server, next(self.server.client_ids))

    def reclaim(self) -> None:
        """Run the reclaimer until it is idle. One slice may not do: earlier tests leave memory to give back."""
        assert any(not self.server.reclaimer.slice() for _ in range(10_000))

    def run(self, *args: bytes, client: Client | None = None) -> bytes:
        """run(b"SET", b"k", b"v") -> b"+OK\\r\\n": the encoded reply; b"" when the client was parked."""
        client = client or self.client
        client.out.clear()
        self.server.dispatcher.run(client, [list(args)])
        reply = bytes(client.out)
        client.out.clear()
        return reply

    def ask(self, *args: bytes | int | str, client: Client | None = None) -> Any:
        """ask("GET", "k") -> the decoded reply; an error reply is a `hiredis.ReplyError` value."""
        encoded = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        reader = hiredis.Reader()
        reader.feed(self.run(*encoded, client=client))
        return reader.gets()

    def error(self, *args: bytes | int | str) -> str:
        """error("GET", "list") -> the text of the error reply; the command must fail."""
        reply = self.ask(*args)
        assert isinstance(reply, hiredis.ReplyError), reply
        return str(reply)

    def advance(self, milliseconds: int) -> None:
        """advance(50): the clock moves on."""
        self.server.clock.now_ms += milliseconds

    def propagated(self) -> list[list[bytes]]:
        """propagated() -> the commands journalled since the last call, without SELECT, MULTI and EXEC."""
        commands, self.recorder.commands = self.recorder.commands, []
        return [args for args in commands if args not in ([b"MULTI"], [b"EXEC"])]
