"""Support for migration tests on real processes: test data, a recorded write load, a proxy and checks."""

import itertools
import signal
import socket
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from pyredis_cluster.admin.connections import Access
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.local.processes import kill, send_signal
from pyredis_cluster.node.cluster.migration.outgoing import HANDOFF_TIMEOUT_MS
from redis.exceptions import RedisError

from tests.support.clusters import RunningNodes
from tests.support.processes import wait_until

SLOTS = 40
KEYS_OF_EACH_TYPE = 60
WRITERS = 3
COUNTERS_EACH = 20
HEAL_TIMEOUT_S = 30.0
SOCKET_TIMEOUT_S = HANDOFF_TIMEOUT_MS / 1000 + 2
"""Longer than the longest write pause."""

TAG_OF_SLOT: dict[int, str] = {}
for _number in itertools.count():
    TAG_OF_SLOT.setdefault(key_slot(b"t%d" % _number), f"t{_number}")
    if len(TAG_OF_SLOT) == 16384:
        break


class Tap:
    """A TCP proxy between the source and the target that can interfere with a migration.

    `on(marker, act)` calls `act` once, before forwarding a request that contains `marker` or, with `answer`, the reply
    to it. If `act` returns False, the connection is closed.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._rules: dict[tuple[bytes, bool], Callable[[], bool | None]] = {}
        self._open: list[socket.socket] = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def on(self, marker: bytes, act: Callable[[], bool | None], *, answer: bool = False) -> None:
        self._rules[marker, answer] = act

    def _accept(self) -> None:
        while True:
            try:
                near, _ = self._listener.accept()
            except OSError:
                return
            try:
                far = socket.create_connection(("127.0.0.1", self._port))
            except OSError:
                near.close()
                continue
            self._open += [near, far]
            awaiting: list[bytes] = []
            for source, sink, back in ((near, far, False), (far, near, True)):
                thread = threading.Thread(target=self._pump, args=(source, sink, back, awaiting))
                self._threads.append(thread)
                thread.start()

    def _pump(self, source: socket.socket, sink: socket.socket, back: bool, awaiting: list[bytes]) -> None:
        try:
            while data := source.recv(1 << 16):
                if not self._passes(data, back, awaiting):
                    break
                sink.sendall(data)
        except OSError:
            pass
        for sock in (source, sink):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def _passes(self, data: bytes, back: bool, awaiting: list[bytes]) -> bool:
        markers = [marker for marker, answer in self._rules if answer and marker in awaiting] if back else []
        if not back:
            awaiting += [marker for marker, answer in self._rules if answer and marker in data]
            markers = [marker for marker, answer in self._rules if not answer and marker in data]
        acts = [act for marker in markers if (act := self._rules.pop((marker, back), None)) is not None]
        return all(act() is not False for act in acts)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for sock in self._open:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        for sock in self._open:
            sock.close()


@dataclass
class Count:
    """The numbers of acknowledged and attempted increments of one key."""

    key: str
    acknowledged: int = 0
    tried: int = 0


@dataclass
class Writer:
    """A thread that increments its counters and records the acknowledgements."""

    client: ClusterClient
    counts: list[Count]
    errors: list[str] = field(default_factory=list)

    def run(self, stop: threading.Event) -> None:
        for count in itertools.cycle(self.counts):
            if stop.is_set():
                return
            count.tried += 1
            try:
                self.client.execute_command("INCR", count.key)
                count.acknowledged += 1
            except RedisError as error:
                self.errors.append(str(error))
            stop.wait(0.001)


class Lab:
    """A test cluster in which `slots` are to migrate from `source` to `target`."""

    def __init__(self, nodes: RunningNodes) -> None:
        self.nodes = nodes
        self.heal()
        primaries = nodes.primaries()
        for port in primaries:
            nodes.call(port, "FLUSHALL")
        counts = Counter(nodes.owners(nodes.port).values())
        self.source, self.target, self.third = (port for port, _ in counts.most_common(3))
        self.slots = [slot for slot, owner in sorted(nodes.owners(self.source).items()) if owner == self.source][:SLOTS]
        self._taps: list[tuple[int, Tap]] = []
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []
        self.writers: list[Writer] = []
        self._fill()
        self.digests = self._digests()

    # Keys

    def key(self, number: int, name: str) -> str:
        return f"{{{TAG_OF_SLOT[self.slots[number % len(self.slots)]]}}}{name}:{number}"

    def _fill(self) -> None:
        commands: list[Sequence[str | bytes | int]] = []
        for number in range(KEYS_OF_EACH_TYPE):
            commands += [
                ("SET", self.key(number, "s"), "x" * number),
                ("SET", self.key(number, "e"), number, "EX", 10_000),
                ("HSET", self.key(number, "h"), "f", number, "g", "x"),
                ("RPUSH", self.key(number, "l"), *range(number + 1)),
                ("SADD", self.key(number, "t"), *range(number + 1)),
                ("ZADD", self.key(number, "z"), number, "m", 1.5, "n"),
                ("PEXPIRE", self.key(number, "z"), 10_000_000),
            ]
        replies = self.nodes.pipeline(self.source, commands)
        assert not [reply for reply in replies if isinstance(reply, Exception)]

    def _static_keys(self) -> list[str]:
        return [
            self.key(number, name) for number in range(KEYS_OF_EACH_TYPE) for name in ("s", "e", "h", "l", "t", "z")
        ]

    def _digests(self) -> list[tuple[bytes, int]]:
        """Return the digest and the expiry time of each static key, read from its owner."""
        owner = self.owner()
        keys = self._static_keys()
        owners = self.nodes.owners(owner)
        assert len({owners[slot] for slot in self.slots}) == 1
        digests = self.nodes.call(owner, "DEBUG", "DIGEST-VALUE", *keys)
        times = self.nodes.pipeline(owner, [("PEXPIRETIME", key) for key in keys])
        return list(zip(digests, times, strict=True))

    # Actions

    def migrate(self, source: int | None = None, target: int | None = None, slots: Sequence[int] | None = None) -> None:
        """Start the migration."""
        ranges = [bound for slot in slots or self.slots for bound in (slot, slot)]
        target_id = self.nodes.node_id(target or self.target)
        source = source or self.source
        self.nodes.call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target_id)

    def jobs(self, port: int) -> list[dict[str, Any]]:
        found = self.nodes.call(port, "CLUSTER", "GETSLOTMIGRATIONS")
        return [dict(zip([name.decode() for name in job[::2]], job[1::2], strict=True)) for job in found]

    def state(self, port: int | None = None) -> str:
        """Return the state of a node's newest job."""
        return str(self.jobs(port or self.source)[0]["state"].decode())

    def wait_until_state(self, *states: str, port: int | None = None) -> str:
        return str(wait_until(lambda: (found := self.state(port)) in states and found, f"{states}", HEAL_TIMEOUT_S))

    def tap(self, port: int) -> Tap:
        """Put a proxy in front of a node, and have the node announce the proxy's port."""
        made = Tap(port)
        self._taps.append((port, made))
        self._announce(port, made.port)
        return made

    def _announce(self, port: int, announced: int) -> None:
        self.nodes.call(port, "CONFIG", "SET", "cluster-announce-port", announced)
        node_id = self.nodes.node_id(port)
        shown = announced or port

        def seen(other: int) -> bool:
            return any(words[0] == node_id and f":{shown}@" in words[1] for words in self.nodes.nodes(other))

        wait_until(lambda: all(seen(other) for other in self.nodes.ports), "the address is known")

    def signal(self, port: int, number: int) -> None:
        process = self.nodes.local.node_at(port).process
        assert process is not None
        if number == signal.SIGKILL:
            kill([process])
        else:
            send_signal(process, number)

    def replaced(self, port: int) -> bool:
        """Return whether another primary has taken over the node's slots."""
        other = next(other for other in self.nodes.ports if other != port and self.nodes.local.node_at(other).alive)
        return port not in self.nodes.owners(other).values()

    def fail_over(self, primary: int) -> None:
        replica = self.nodes.replica_of(primary)
        self.nodes.call(replica, "CLUSTER", "FAILOVER")
        wait_until(lambda: replica in self.nodes.primaries(), "the replica was promoted")

    def load(self, socket_timeout_s: float = SOCKET_TIMEOUT_S) -> None:
        """Increment counters in the migrating slots from several threads, until `stop_load`."""
        for writer in range(WRITERS):
            counts = [Count(self.key(number, f"n{writer}")) for number in range(COUNTERS_EACH)]
            seeds = [("127.0.0.1", port) for port in self.nodes.ports]
            client = ClusterClient(startup_nodes=seeds, socket_timeout=socket_timeout_s, retry_timeout_ms=20_000)
            self.writers.append(Writer(client, counts))
            thread = threading.Thread(target=self.writers[-1].run, args=(self._stop,))
            self._threads.append(thread)
            thread.start()
        wait_until(lambda: all(w.counts[-1].acknowledged for w in self.writers), "the load runs")

    def stop_load(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        self._threads = []

    # Checks

    def owner(self) -> int:
        """Return the port of the slots' owner, once all nodes agree on it."""
        self.nodes.wait_until_agreed()
        maps = [self.nodes.owners(port) for port in self.nodes.ports]
        owners = {owners[slot] for owners in maps for slot in self.slots}
        assert len(owners) == 1
        return self._bypass_tap(owners.pop())

    def _bypass_tap(self, shown: int) -> int:
        """Return a node's own port. A tap keeps its sockets, so polling through it would use up the descriptors."""
        return next((port for port, tap in self._taps if tap.port == shown), shown)

    def assert_sound(self, *, lost_max: int = 0) -> None:
        """Assert that no key or acknowledged write is lost or duplicated, and that the replicas match."""
        self.stop_load()
        owner = self.owner()
        wait_until(self._is_every_key_on_its_owner, "each key is on its slot's primary only")
        assert self._digests() == self.digests
        counts = [count for writer in self.writers for count in writer.counts]
        values = [int(value or 0) for value in self.nodes.pipeline(owner, [("GET", count.key) for count in counts])]
        assert all(value <= count.tried for count, value in zip(counts, values, strict=True))
        lost = sum(max(0, count.acknowledged - value) for count, value in zip(counts, values, strict=True))
        assert lost <= lost_max, [(c.key, c.acknowledged, v) for c, v in zip(counts, values, strict=True)]
        wait_until(lambda: all(map(self._has_equal_replica, self.nodes.primaries())), "the replicas follow")

    def _has_equal_replica(self, primary: int) -> bool:
        primary = self._bypass_tap(primary)
        ports = primary, self._bypass_tap(self.nodes.replica_of(primary))
        return len({self.nodes.call(port, "DEBUG", "DIGEST") for port in ports}) == 1

    def _is_every_key_on_its_owner(self) -> bool:
        for primary in self.nodes.primaries():
            owners = self.nodes.owners(primary)
            if any(owners[key_slot(key)] != primary for key in self.nodes.call(primary, "KEYS", "*")):
                return False
        return True

    def assert_no_failed_request(self) -> None:
        assert not [error for writer in self.writers for error in writer.errors]

    # Cleanup

    def heal(self) -> None:
        """Resume or restart every node, and wait for the cluster to agree."""
        for node in self.nodes.local.nodes:
            if node.alive:
                self.signal(node.port, signal.SIGCONT)
            else:
                self.nodes.local.start([node], Access())
        self.nodes.wait_until_agreed()

    def close(self) -> None:
        self.stop_load()
        for writer in self.writers:
            writer.client.close()
        self.heal()
        for port, tap in self._taps:
            self._announce(port, 0)
            tap.close()
        self.heal()
