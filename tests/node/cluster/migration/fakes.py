"""A fake cluster and scripted peers, for testing one side of a migration without a bus."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence
from typing import Any

import hiredis
import trio
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model.slot_set import mask_of
from pyredis_cluster.node.cluster.bus import STALE_EPOCH
from pyredis_cluster.node.cluster.event_log import EventLog
from pyredis_cluster.node.cluster.migration.job import Job
from pyredis_cluster.node.cluster.migration.outgoing import OutgoingMigration
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.protocol.parser import RequestParser
from pyredis_cluster.node.server.data_node import DataNode

from tests.support.node import settle

ME, OTHER, THIRD = "a" * 40, "b" * 40, "c" * 40
CLAIM = b"$40\r\n" + OTHER.encode()
"""The target's reply to FINISH. In these tests a record is just the node's ID."""


class FakeBus:
    def __init__(self) -> None:
        self.now = 0.0
        self.events = EventLog()

    def now_ms(self) -> float:
        return self.now


class FakeDurability:
    """A commit that succeeds as soon as `can_commit` is set."""

    can_commit = True

    def start_commit(self) -> int:
        return 1

    def is_committed(self, offset: int) -> bool:
        return self.can_commit


class FakeCluster:
    """The part of `Cluster` that migrations use, with state that the tests can set and inspect."""

    my_id = ME

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self.owners: dict[int, str] = {}
        self.unconfirmed: set[int] = set()
        """The slots whose new owner has not announced its claim yet."""
        self.importing: set[int] = set()
        """Slots that are importing by CLUSTER SETSLOT."""
        self.durability = FakeDurability()
        self.up = True
        self.is_confirmed = True
        self.agreed = False
        """Whether the voters know of no claim on this node's slots."""
        self.is_releasing = False
        """Whether claimed slots are still waiting to be released."""
        self.claim_awaits_release = False
        self.votes = True
        """Whether the voters grant epochs."""
        self.epoch = self.config_epoch = 10
        self.stale_epoch = 0
        """The highest epoch that is too old for a claim."""
        self.done: list[str] = []
        self.bus = FakeBus()
        self.requests: list[tuple[trio.Event, list[object]]] = []

    async def call(self, node_id: str, args: list[bytes]) -> object:
        """Act as the `Shards`."""
        self.requests.append((answered := trio.Event(), reply := []))
        await self._reactor.wait(answered)
        return reply[0]

    def owner_id(self, slot: int) -> str:
        return self.owners.get(slot, "")

    def give(self, slots: Iterable[int], owner: str) -> None:
        self.owners.update(dict.fromkeys(slots, owner))

    def owns_all(self, slots: Iterable[int]) -> bool:
        return self.is_owned_by(slots, ME)

    def is_owned_by(self, slots: Iterable[int], node_id: str) -> bool:
        return all(self.owners.get(slot) == node_id for slot in slots)

    def has_open_slots(self, slots: Iterable[int]) -> bool:
        return not self.importing.isdisjoint(slots)

    def is_ours(self, slot: int) -> bool:
        return self.owners.get(slot) == ME or slot in self.importing

    def is_foreign(self, slot: int) -> bool:
        return slot in self.owners and not self.is_ours(slot) and slot not in self.unconfirmed

    def slots_of_other_shards(self) -> int:
        return mask_of(slot for slot in self.owners if not self.is_ours(slot))

    def start_convergence_check(self) -> FakeCluster:
        return self

    def is_reached(self) -> bool:
        """Act as the `ConvergenceCheck`."""
        return self.agreed

    def is_handoff_in_progress(self) -> bool:
        return self.is_releasing

    def is_awaiting_release(self) -> bool:
        return self.is_releasing

    def is_claim_confirmed(self) -> bool:
        return self.is_confirmed

    def can_hand_off(self) -> bool:
        return self.up

    def primary_address(self, node_id: str) -> tuple[str, int]:
        return "127.0.0.1", 1

    def reserve_epoch(self, node_id: str) -> int:
        if not self.up or self.is_releasing or not self.votes:
            return 0
        self.epoch += 1
        return self.epoch

    def claim_slots(self, slots: Iterable[int], epoch: int) -> None:
        if epoch <= self.stale_epoch:
            raise CommandError(f"a configEpoch above {epoch}", STALE_EPOCH)
        self.give(slots, ME)
        self.done.append(f"claim under {epoch}")
        self.is_releasing = self.claim_awaits_release

    def my_record(self) -> bytes:
        return ME.encode()

    def apply_claim(self, data: bytes, slots: Iterable[int], node_id: str) -> bool:
        if data != node_id.encode():
            return False
        self.give(slots, node_id)
        self.done.append("cede")
        return True

    def apply_release(self, data: bytes) -> None:
        self.is_releasing = False

    def take_back_slots(self) -> bool:
        if self.agreed:
            self.done.append("take back")
        return self.agreed


def with_cluster(node: Any) -> FakeCluster:
    """Attach a fake cluster to an in-process node, turn its snapshots off, and return the cluster."""
    node.server.config.save = ()
    cluster = FakeCluster(node.server.reactor)
    node.server._cluster = cluster
    node.server._create_migrations(cluster)
    return cluster


class ScriptedTarget:
    """The peer of an `OutgoingMigration`, whose replies the test controls."""

    def __init__(self, server: DataNode, slots: Sequence[int]) -> None:
        self._server: Any = server
        self.listener = socket.create_server(("127.0.0.1", 0))
        now_ms = server.clock.unix_ms
        self.job = Job("j" * 40, True, tuple(slots), ME, OTHER, now_ms, now_ms)
        self.ended: list[OutgoingMigration] = []
        self.export = OutgoingMigration(server.migrations, self.job, self.listener.getsockname(), self.ended.append)

    async def start(self) -> None:
        self.export.start()
        await settle()
        self.sock, _ = self.listener.accept()
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._parser = RequestParser(1 << 30)

    async def received(self) -> list[list[bytes]]:
        """Return the commands received since the last call."""
        await settle()
        self.sock.setblocking(False)
        found: list[list[bytes]] = []
        try:
            while data := self.sock.recv(1 << 20):
                found += self._parser.feed(data)
        except BlockingIOError:
            pass
        self.sock.setblocking(True)
        return found

    async def answer(self, *replies: bytes) -> None:
        """Send replies, and let the export read them."""
        self.sock.sendall(b"".join(reply + b"\r\n" for reply in replies))
        await settle()

    async def answer_all(self) -> list[list[bytes]]:
        """Reply OK to all received commands, and return them."""
        commands = await self.received()
        if commands:
            await self.answer(*[b"+OK"] * len(commands))
        return commands

    async def until_finish(self) -> list[bytes]:
        """Reply to everything before FINISH, and return that command."""
        while True:
            commands = await self.received()
            if commands and commands[-1][:3] == [b"CLUSTER", b"SYNCSLOTS", b"FINISH"]:
                assert len(commands) == 1
                return commands[0]
            assert commands, "the export does not go on"
            await self.answer(*[b"+OK"] * len(commands))

    async def cron(self) -> None:
        self.export.cron()
        await settle()

    def close(self) -> None:
        self.export.cancel()
        self.export.fail_overridden_handoffs()
        self.sock.close()
        self.listener.close()


class ScriptedSource:
    """The peer of an `IncomingMigration`, connected to a node as a client."""

    def __init__(self, server: DataNode) -> None:

        self.sock, theirs = socket.socketpair()
        theirs.setblocking(False)
        self.server = server
        self.connection = server.build_connection(theirs)
        server.accept(self.connection, b"test")
        self._reader = hiredis.Reader()

    def send(self, *commands: Sequence[bytes]) -> list[Any]:
        """Send commands, and return the replies that arrive at once."""
        self.sock.sendall(b"".join(encode_command(list(command)) for command in commands))
        handler = self.server.reactor._handlers.get(self.connection.fd)
        if handler is not None:
            handler.on_readable()
        return self.replies()

    def replies(self) -> list[Any]:
        """Return the replies received since the last call."""
        self.sock.setblocking(False)
        found = []
        try:
            while data := self.sock.recv(1 << 16):
                self._reader.feed(data)
        except BlockingIOError:
            pass
        self.sock.setblocking(True)
        while (reply := self._reader.gets()) is not False:
            found.append(reply)
        return found

    def establish(self, slots: Sequence[int]) -> list[Any]:
        bounds = [b"%d" % slot for slot in slots for _ in range(2)]
        return self.send([b"CLUSTER", b"SYNCSLOTS", b"ESTABLISH", OTHER.encode(), b"job", b"SLOTSRANGE", *bounds])

    def finish(self, epoch: int) -> list[Any]:
        return self.send([b"CLUSTER", b"SYNCSLOTS", b"FINISH", b"job", b"%d" % epoch])

    def close(self) -> None:
        self.connection.close("the test ends")
        self.sock.close()
