"""The FAILOVER command, against a scripted replica."""

import socket
from collections.abc import Iterator, Sequence
from typing import Any

import pytest
import trio
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.replication.replica_link import SyncState

from tests.support.node import settle

Node = Any

WAIT_MS = 5000
NEW_ID = "f" * 40


class Caller:
    """A client with a connection."""

    def __init__(self, node: Node) -> None:
        self.server = node.server
        self.sock, theirs = socket.socketpair()
        theirs.setblocking(False)
        self.connection = self.server.build_connection(theirs)
        self.server.accept(self.connection, b"127.0.0.1:5")

    def tell(self, *command: bytes) -> None:
        self.sock.sendall(encode_command(command))
        self.connection.on_readable()

    def reply(self) -> bytes:
        """Return what has been received so far, which is b"" while the command is blocked."""
        self.connection.on_time_slice()
        try:
            return self.sock.recv(1000, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return b""

    def close(self) -> None:
        self.connection.close("the test ends")
        self.sock.close()


class Target(Caller):
    """An online replica with a listening socket."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.link: socket.socket | None = None
        self.tell(b"REPLCONF", b"listening-port", b"%d" % self.port, b"capa", b"psync2")
        replication = self.server.replication
        self.tell(b"PSYNC", replication.identity.replid.encode(), b"%d" % (replication.offset + 1))

    def acknowledge(self) -> None:
        """Acknowledge all writes so far."""
        self.tell(b"REPLCONF", b"ACK", b"%d" % self.server.replication.offset)

    async def until_asked(self) -> list[bytes]:
        """Answer the node's handshake, and return its PSYNC."""
        await settle()
        self.link, _ = self.listener.accept()
        self.link.settimeout(WAIT_MS / 1000)
        while b"PSYNC" not in (asked := self.link.recv(4096)):
            self.link.sendall(b"+OK\r\n" * asked.count(b"*"))
            await settle()
        return asked.split(b"\r\n")[2::2]

    async def answer(self, line: bytes) -> None:
        assert self.link is not None
        self.link.sendall(line + b"\r\n")
        await settle()

    def close(self) -> None:
        super().close()
        self.listener.close()
        if self.link is not None:
            self.link.close()


@pytest.fixture
def caller(node: Node) -> Iterator[Caller]:
    made = Caller(node)
    yield made
    made.close()


@pytest.fixture
def target_replica(node: Node) -> Iterator[Target]:
    node.server.replication.primary.open_backlog()
    node.server.replication._data_loaded = True
    node.ask("SET", "k", "before")
    made = Target(node)
    yield made
    if node.server.replication.link is not None:
        node.server.replication.link.close()
    made.close()


def state(node: Node) -> str:
    lines = node.ask("INFO", "replication").decode().split("\r\n")
    return next(line.split(":")[1] for line in lines if line.startswith("master_failover_state:"))


async def test_the_replica_takes_over_when_it_has_every_write(
    node: Node, nursery: trio.Nursery, target_replica: Target, caller: Caller
) -> None:
    node.serve(nursery)
    replid = node.server.replication.identity.replid
    assert node.ask("FAILOVER") == b"OK"
    caller.tell(b"SET", b"k", b"after")
    assert node.ask("GET", "k") == b"before", "reads go on"
    node.server.replication.cron()
    assert (state(node), node.ask("ROLE")[0]) == ("waiting-for-sync", b"master")
    target_replica.acknowledge()
    assert (state(node), node.ask("ROLE")[:3]) == (
        "failover-in-progress",
        [b"slave", b"127.0.0.1", target_replica.port],
    )
    offset = node.server.replication.offset
    assert await target_replica.until_asked() == [b"PSYNC", replid.encode(), b"%d" % (offset + 1), b"FAILOVER"]
    assert caller.reply() == b""
    await target_replica.answer(b"+CONTINUE " + NEW_ID.encode())
    assert state(node) == "no-failover"
    assert caller.reply().startswith(b"-READONLY")
    assert node.server.replication.identity.replid == NEW_ID


@pytest.mark.parametrize("answer", [b"-ERR PSYNC FAILOVER replid must match my replid.", b"-LOADING", b"-NOPERM", None])
async def test_node_stays_primary_if_the_replica_rejects_the_psync(
    node: Node, nursery: trio.Nursery, target_replica: Target, caller: Caller, answer: bytes | None
) -> None:
    node.serve(nursery)
    node.ask("FAILOVER", "TO", "127.0.0.1", target_replica.port)
    caller.tell(b"SET", b"k", b"after")
    target_replica.acknowledge()
    await target_replica.until_asked()
    if answer is not None:
        await target_replica.answer(answer)
    else:
        assert target_replica.link is not None
        target_replica.link.close()
        await settle()
    assert (state(node), node.ask("ROLE")[0]) == ("no-failover", b"master")
    assert caller.reply() == b"+OK\r\n"


async def test_unreachable_replica_is_retried_until_abort(
    node: Node, nursery: trio.Nursery, target_replica: Target, caller: Caller
) -> None:
    node.serve(nursery)
    target_replica.listener.close()
    node.ask("FAILOVER")
    caller.tell(b"SET", b"k", b"after")
    target_replica.acknowledge()
    await settle()
    assert node.ask("ROLE")[3] == b"connect"
    assert (state(node), caller.reply()) == ("failover-in-progress", b"")
    assert node.ask("FAILOVER", "ABORT") == b"OK"
    assert (state(node), node.ask("ROLE")[0], caller.reply()) == ("no-failover", b"master", b"+OK\r\n")


async def test_lagging_replica_is_awaited_until_the_timeout(
    node: Node, nursery: trio.Nursery, target_replica: Target, caller: Caller
) -> None:
    node.serve(nursery)
    node.ask("FAILOVER", "TO", "127.0.0.1", target_replica.port, "TIMEOUT", 500)
    caller.tell(b"SET", b"k", b"after")
    node.advance(499)
    node.server.replication.cron()
    assert (state(node), caller.reply()) == ("waiting-for-sync", b"")
    node.advance(1)
    node.server.replication.cron()
    assert (state(node), caller.reply()) == ("no-failover", b"+OK\r\n")
    assert len(node.server.replication.primary.links) == 1, "it stays a replica"


async def test_force_promotes_a_lagging_replica_after_the_timeout(
    node: Node, nursery: trio.Nursery, target_replica: Target
) -> None:
    node.serve(nursery)
    node.ask("FAILOVER", "TO", "127.0.0.1", target_replica.port, "FORCE", "TIMEOUT", 500)
    node.advance(500)
    node.server.replication.cron()
    assert (state(node), node.ask("ROLE")[2]) == ("failover-in-progress", target_replica.port)
    assert (await target_replica.until_asked())[-1] == b"FAILOVER"


def test_only_the_named_replica_takes_over(node: Node, target_replica: Target) -> None:
    other = Target(node)
    try:
        node.ask("FAILOVER", "TO", "127.0.0.1", target_replica.port)
        other.acknowledge()
        assert state(node) == "waiting-for-sync"
        target_replica.acknowledge()
        assert node.ask("ROLE")[2] == target_replica.port
    finally:
        other.close()


def test_other_role_changes_are_rejected_during_a_failover(node: Node, target_replica: Target, caller: Caller) -> None:
    node.ask("FAILOVER")
    assert node.error("FAILOVER") == "ERR FAILOVER already in progress."
    assert node.error("REPLICAOF", "NO", "ONE") == "ERR REPLICAOF not allowed while failing over."
    caller.tell(b"PSYNC", b"?", b"-1")
    assert caller.reply() == b"-NOMASTERLINK Can't SYNC while failing over\r\n"


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["ABORT"], "ERR No failover in progress."),
        (["TO", "127.0.0.1", 1], "ERR FAILOVER target HOST and PORT is not a replica."),
        (["TO", "127.0.0.1", "x"], "ERR value is not an integer or out of range"),
        (["TO", "127.0.0.1"], "ERR syntax error"),
        (["TIMEOUT", 0], "ERR FAILOVER timeout must be greater than 0"),
        (["TIMEOUT", 1, "TIMEOUT", 1], "ERR syntax error"),
        (["ABORT", "FORCE"], "ERR syntax error"),
        (["FORCE", "TIMEOUT", 1], "ERR FAILOVER with force option requires both a timeout and target HOST and IP."),
    ],
)
def test_invalid_arguments_are_rejected(
    node: Node, target_replica: Target, arguments: Sequence[str | int], error: str
) -> None:
    assert node.error("FAILOVER", *arguments) == error
    assert state(node) == "no-failover"


def test_replica_in_a_full_sync_cannot_be_the_target(node: Node, target_replica: Target) -> None:
    link = next(iter(node.server.replication.primary.links.values()))
    link.state = SyncState.IN_SNAPSHOT
    assert (
        node.error("FAILOVER", "TO", "127.0.0.1", target_replica.port) == "ERR FAILOVER target replica is not online."
    )


def test_failover_needs_a_primary_with_replicas(node: Node) -> None:
    assert node.error("FAILOVER") == "ERR FAILOVER requires connected replicas."
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    assert node.error("FAILOVER") == "ERR FAILOVER is not valid when server is a replica."


def test_failover_is_rejected_in_cluster_mode(node: Node) -> None:
    node.server.config.cluster_enabled = True
    refusal = "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."
    assert (node.error("FAILOVER"), node.error("FAILOVER", "ABORT")) == (refusal, refusal)


# The target's side


def failover_option(node: Node, replid: str) -> bytes:
    """Return the node's reply to PSYNC with the FAILOVER option."""
    caller = Caller(node)
    caller.tell(b"PSYNC", replid.encode(), b"%d" % (node.server.replication.offset + 1), b"failover")
    answer = caller.reply()
    caller.close()
    return answer


def test_psync_failover_promotes_a_replica(node: Node) -> None:
    replication = node.server.replication
    assert failover_option(node, NEW_ID) == b"-ERR PSYNC FAILOVER can't be sent to a master.\r\n"
    replication.primary.open_backlog()
    replication.follow("127.0.0.1", 1, connect=False)
    assert failover_option(node, NEW_ID) == b"-ERR PSYNC FAILOVER replid must match my replid.\r\n"
    assert node.server.state.is_replica
    replid = replication.identity.replid
    assert failover_option(node, replid) == b"+CONTINUE\r\n"
    assert not node.server.state.is_replica
    assert replication.identity.replid2 == replid
    assert node.ask("SET", "k", "v") == b"OK"
