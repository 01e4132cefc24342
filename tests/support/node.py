"""An in-process node for command tests, with a real keyspace, dispatcher and journal but no sockets.

By default the clock only moves when a test advances it, and randomness is seeded. The slow log is off, because any
command can be slow on a busy machine.
"""

import gc
from random import Random
from typing import Any, ClassVar
from unittest.mock import Mock

import hiredis
import trio.testing
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.host.clock import Clock
from pyredis_cluster.node.host.platform import Poller
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.storage.journal.journal import Journal
from pyredis_cluster.node.storage.keyspace.keyspace import Keyspace, KeyspaceHooks
from pyredis_cluster.node.storage.lazy_free import LazyFree

START_MS = 1_700_000_000_000
SEED = 20240611


class Recorder:
    """A journal subscriber that records all commands except SELECT."""

    def __init__(self) -> None:
        self.commands: list[list[bytes]] = []

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        if args[0] != b"SELECT":
            self.commands.append(list(args))


NODES_BETWEEN_COLLECTIONS = 50
"""A node takes 4 MB in few objects, so automatic garbage collection would let thousands pile up."""


class Node:
    """A node and a default client for running commands on it."""

    made: ClassVar[int] = 0
    pollers: ClassVar[list[Poller]] = []
    """The pollers of the nodes that the current test created."""

    def __init__(self, *modules: str, has_real_clock: bool = False, **directives: str) -> None:
        Node.made += 1
        if Node.made % NODES_BETWEEN_COLLECTIONS == 0:
            gc.collect()
        config = Config(**{"slowlog_log_slower_than": "-1", "cluster_durability": "async", **directives})
        config.modules = dict.fromkeys(modules)
        self.server = create_server(config)
        self.pollers.append(self.server.reactor._poller)
        if not has_real_clock:
            self.server.clock.freeze(START_MS)
        self.server.keyspace.rng = Random(SEED)
        self.recorder = Recorder()
        self.server.journal.subscribe(self.recorder)
        self.client = self.connect()

    def connect(self) -> Client:
        """Return a new client of this node."""
        return self.server.create_client()

    def reclaim(self) -> None:
        """Run the reclaimer until it is idle. Memory left by earlier tests may take several slices to release."""
        assert any(not self.server.reclaimer.slice() for _ in range(10_000))

    def run(self, *args: bytes, client: Client | None = None) -> bytes:
        """Run a command and return the encoded reply, which is empty if the client blocked."""
        client = client or self.client
        client.out.clear()
        self.server.dispatcher.run(client, [list(args)])
        reply = bytes(client.out)
        client.out.clear()
        return reply

    def ask(self, *args: bytes | int | str, client: Client | None = None) -> Any:
        """Run a command and return the decoded reply. Errors are returned as `hiredis.ReplyError`."""
        encoded = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        reader = hiredis.Reader()
        reader.feed(self.run(*encoded, client=client))
        return reader.gets()

    def error(self, *args: bytes | int | str, client: Client | None = None) -> str:
        """Run a command that must fail, and return the error message."""
        reply = self.ask(*args, client=client)
        assert isinstance(reply, hiredis.ReplyError), reply
        return str(reply)

    def advance(self, milliseconds: int) -> None:
        """Advance both clocks."""
        self.server.clock.unix_ms += milliseconds
        self.server.clock.monotonic_ms += milliseconds

    def serve(self, nursery: trio.Nursery) -> None:
        """Run the reactor and its tasks, but not cron. The clocks still move only when the test advances them."""
        self.server.reactor.update_clock = lambda: None
        self.server.reactor.linger_ms = 0
        nursery.start_soon(self.server.reactor.run)

    def propagated(self) -> list[list[bytes]]:
        """Return the commands journalled since the last call, except SELECT, MULTI and EXEC."""
        commands, self.recorder.commands = self.recorder.commands, []
        return [args for args in commands if args not in ([b"MULTI"], [b"EXEC"])]


async def settle() -> None:
    """Wait until the serving nodes have handled all that was sent to them."""
    await trio.testing.wait_all_tasks_blocked()


async def next_iteration(node: Node) -> None:
    """Let the commands of a serving node that have paused for a millisecond run one more time slice."""
    await settle()
    node.advance(1)
    node.server.reactor.continue_later(node.server.module_tasks)
    await settle()


def create_keyspace(databases: int, clock: Clock | None = None) -> Keyspace:
    """Return a keyspace that belongs to no node."""
    config = Config(databases=str(databases))
    return Keyspace(config, clock or Clock(), Random(1), Journal(), LazyFree(), Mock(KeyspaceHooks))


def wait(node: Node, *args: str) -> Client:
    """Return a new client that is blocked on the command."""
    client = node.connect()
    assert node.run(*(arg.encode() for arg in args), client=client) == b""
    assert client.blocked is not None
    return client


def served(client: Client) -> Any:
    """Return the client's pending reply, or None. An error is returned as its message."""
    reader = hiredis.Reader()
    reader.feed(bytes(client.out))
    client.out.clear()
    reply = reader.gets()
    return None if reply is False else str(reply) if isinstance(reply, Exception) else reply
