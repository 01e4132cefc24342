"""Step through a migration between simulated nodes, with the test as the connection between them.

The first primary is the target and the last the source. A partition between them cuts only the bus.
"""

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import hiredis
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.cluster.migration.job import Job
from pyredis_cluster.node.execution.pausing import PausePurpose

from tests.simulator.nodes.machine.network import StreamSocket
from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import Test, simulated

SLOT = key_slot(b"{a}")
"""A slot of the last primary."""
TARGET_SLOT = key_slot(b"{b}")
STEP_S = 0.01
"""Enough for a few round trips."""
CRON_S = 0.25
"""Enough for cron to run."""


def on_cluster(shards: int = 2, replicas: int = 0, **options: Any) -> Callable[[Test], Test]:
    """Like `simulated`, on a cluster in which silence causes no failover."""
    directives = {"cluster-node-timeout": 15_000, "cluster-require-full-coverage": "no", "repl-timeout": 60}
    directives |= options.pop("directives", {})
    return simulated(topology="cluster", shards=shards, replicas=replicas, directives=directives, **options)


def last_job(node: Node) -> Job:
    return node.data.migrations.jobs()[0]


def is_owner(node: Node, slot: int = SLOT) -> bool:
    return node.data.cluster.owns_all([slot])


def is_paused(node: Node) -> bool:
    return node.data.blocking.pauses.has(PausePurpose.SLOT_MIGRATION)


def migrate(source: Node, target: Node, *slots: int, options: Sequence[object] = ()) -> Job:
    bounds = sorted(2 * slots)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *bounds, "NODE", target.core.myself.id, *options)
    return next(job for job in source.data.migrations.jobs() if slots[0] in job.slots)


def make_network_fast(world: World) -> None:
    world.network.latency_s, world.network.buffer_bytes, world.network.short_io_rate = 0.0001, 1 << 20, 0


class Wire:
    """The test's end of a connection, which does not block on a silent peer."""

    def __init__(self, world: World, sock: Any) -> None:
        make_network_fast(world)
        self.world = world
        self.sock = sock
        self._reader = hiredis.Reader()

    def read(self, wait_s: float = STEP_S) -> list[Any]:
        """Return the commands or replies that have arrived since the last call."""
        self.world.scheduler.sleep(wait_s)
        with suppress(OSError):
            while data := self.sock.recv(1 << 20):
                self._reader.feed(data)
        found = []
        while (value := self._reader.gets()) is not False:
            found.append(value)
        return found

    def close(self) -> None:
        self.sock.close()
        self.world.scheduler.sleep(STEP_S)


class Caller(Wire):
    """A client of a node, which can speak for the source of a migration."""

    def __init__(self, world: World, node: Node) -> None:
        super().__init__(world, socket.create_connection((node.address.host, node.address.port), 1))
        self._node = node

    def send(self, *commands: str | Sequence[bytes], wait_s: float = STEP_S) -> list[Any]:
        """Send a pipeline, and return the replies that arrive at once."""
        split = [each.encode().split() if isinstance(each, str) else each for each in commands]
        self.sock.send(b"".join(map(encode_command, split)))
        return self.read(wait_s)

    def establish(self, *further: str, slot: int = SLOT) -> list[Any]:
        source_id = self._node.data.cluster.owner_id(slot)
        return self.send(f"CLUSTER SYNCSLOTS ESTABLISH {source_id} job SLOTSRANGE {slot} {slot}", *further)

    def finish(self, epoch: int = 100) -> list[Any]:
        return self.send(f"CLUSTER SYNCSLOTS FINISH job {epoch}")


def begin_import(world: World, target: Node, *commands: str, slot: int = SLOT) -> Caller:
    """Start an import of which the slot's owner knows nothing."""
    caller = Caller(world, target)
    assert caller.establish(slot=slot) == [b"OK"]
    assert len(caller.send(*commands)) == len(commands)
    return caller


class Proxy(Wire):
    """Starts a migration and intercepts its connection. The target gets only what the test forwards."""

    def __init__(self, world: World, slot: int = SLOT) -> None:
        target, source, *_ = world.nodes
        self.to_target = Caller(world, target)
        listeners, address = world.network.listeners, (target.address.host, target.address.port)
        real, listeners[address] = listeners[address], StreamSocket(world.operator)
        self.job = migrate(source, target, slot)
        wait_for(world, listeners[address].events)
        super().__init__(world, listeners[address].accept()[0])
        listeners[address] = real

    def answer(self, *replies: bytes | Exception) -> None:
        for reply in replies:
            is_error = isinstance(reply, Exception)
            self.sock.send(f"-{reply}\r\n".encode() if is_error else b"$%d\r\n%b\r\n" % (len(reply), reply))
        self.world.scheduler.sleep(STEP_S)

    def forward(self, *commands: list[bytes]) -> None:
        """Pass commands on, by default all that have arrived, and their replies back."""
        self.answer(*self.to_target.send(*commands or self.read()))

    def forward_until(self, verb: bytes = b"FINISH") -> list[bytes]:
        """Forward everything before a subcommand of CLUSTER SYNCSLOTS, and return that."""
        for _ in range(200):
            for command in self.read():
                if command[1:3] == [b"SYNCSLOTS", verb]:
                    return command
                self.forward(command)
        raise AssertionError(f"the migration does not go on: {self.job}")
