"""Real Sentinel cores and model servers, on simulated TCP connections in virtual time.

The cluster's simulated network carries datagrams between cluster cores, so it cannot serve here.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.config.config import SentinelLine
from pyredis_cluster.node.replication.restart_guard import AHEAD, ASSIGNED, SYNCED, ReplicationProgress, is_ahead
from pyredis_cluster.node.sentinel.core import conf
from pyredis_cluster.node.sentinel.core.context import Context
from pyredis_cluster.node.sentinel.core.effects import Close, Connect, Event, InstanceLink, Send
from pyredis_cluster.node.sentinel.core.instances import Vote
from pyredis_cluster.node.sentinel.core.messages import Address
from pyredis_cluster.node.sentinel.core.monitor import Monitor
from pyredis_cluster.node.sentinel.core.sentinel import Sentinel

NAME = "mymaster"
PORT = 6379
DOWN_AFTER_MS = 2000
FAILOVER_TIMEOUT_MS = 10_000
RETRANSMIT_MS = 500

Action = Callable[[], object]


class Stream:
    """One direction of a connection. It delivers in order, and retransmits for as long as it cannot deliver."""

    def __init__(self, source: Host, target: Host) -> None:
        self.source, self.target = source, target
        self.queue: list[Action] = []

    def send(self, action: Action) -> None:
        self.queue.append(action)
        if len(self.queue) == 1:
            world = self.source.world
            world.after(world.rng.randint(1, world.latency_max_ms), self._deliver)

    def _deliver(self) -> None:
        if not self.source.reaches(self.target):
            self.source.world.after(RETRANSMIT_MS, self._deliver)
            return
        actions, self.queue = self.queue, []
        for action in actions:
            action()


class Connection:
    """The two streams behind a Sentinel's link."""

    def __init__(self, client: SimSentinel, server: Host, link: InstanceLink) -> None:
        self.client, self.server, self.link = client, server, link
        self.requests, self.replies = Stream(client, server), Stream(server, client)
        self.is_subscribed = False
        self.transaction: list[tuple[str, ...]] | None = None
        self.requests.send(self._accept)

    def _accept(self) -> None:
        if self.server.is_up and self.link.is_open:
            self.server.clients[self] = None
            self._notify(partial(self.link.on_connected, self.client.address.host))
        else:
            self.close()

    def _notify(self, action: Action) -> None:
        self.replies.send(lambda: self.link in self.client.connections and self.client.handle(action))

    def request(self, args: tuple[str, ...]) -> None:
        self.requests.send(lambda: self in self.server.clients and self.reply(self.server.execute(self, args)))

    def reply(self, reply: object) -> None:
        self._notify(partial(self.link.on_reply, reply))

    def close(self) -> None:
        self.server.clients.pop(self, None)
        self._notify(self.link.close)


class Host:
    """A process with its own IP address. Hosts with different `side`s are partitioned."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.address = Address(f"10.0.0.{len(world.hosts) + 1}", PORT)
        self.is_up = self.is_frozen = False
        self.side = 0
        self.clients: dict[Connection, None] = {}
        world.hosts[self.address] = self

    def reaches(self, other: Host) -> bool:
        return self.side == other.side and not other.is_frozen

    def kill(self) -> None:
        self.is_up = self.is_frozen = False
        for connection in [*self.clients]:
            connection.close()

    def start(self) -> None:
        raise NotImplementedError

    def execute(self, connection: Connection, args: tuple[str, ...]) -> object:
        raise NotImplementedError


class SimServer(Host):
    """A model of a node with a restart guard. Its data is a list of writes, whose length is its offset."""

    def __init__(self, world: World, upstream: Address | None) -> None:
        super().__init__(world)
        self.saved_upstream = upstream
        self.writes: list[int] = []
        self.replid = ""
        self.priority = 100
        self.is_lagging = False
        self.denied_command = ""
        self.is_read_only = True
        self.pong: object = "PONG"
        self.start()
        self._replicate()

    def start(self) -> None:
        self.is_up, self.run_id = True, self.world.rng.randbytes(20).hex()
        self.paused_until_ms = 0
        self._set_upstream(self.saved_upstream)
        self.is_guarded, self.claim = self.upstream is None, b""

    def _set_upstream(self, upstream: Address | None) -> None:
        self.upstream, self.claim = upstream, ASSIGNED
        if upstream is None or not self.writes:
            self.previous_replid, self.inherited = self.replid if self.writes else "", len(self.writes)
            self.replid = self.world.rng.randbytes(20).hex()
        self.is_link_up = self.is_guarded = False
        self.ahead: SimServer | None = None
        self.synced_ms: int | None = None

    def _replicate(self) -> None:
        self.world.after(self.world.rng.randint(20, 400), self._replicate)
        source = self.world.aliases.get(self.upstream) or self.world.hosts.get(self.upstream)
        if self.is_frozen:
            return
        was_link_up = self.is_link_up and self.replid == source.replid
        self.is_link_up = bool(self.is_up and source and source.is_up and self.reaches(source))
        if self.is_link_up and source.is_guarded and not source.ahead and self.replid != source.replid:
            loaded = ReplicationProgress(source.previous_replid, source.inherited)
            source.ahead = (
                self if is_ahead(ReplicationProgress(self.replid, len(self.writes)), loaded, self.claim) else None
            )
        if self.is_link_up:  # A replica without a primary keeps its own replicas, but takes no new ones.
            self.is_link_up = not source.ahead and (was_link_up or source.upstream is None or source.is_link_up)
        if self.is_link_up and not self.is_lagging:
            self.writes, self.replid, self.synced_ms = [*source.writes], source.replid, self.world.now_ms
            self.previous_replid, self.inherited, self.claim = source.previous_replid, source.inherited, SYNCED

    @property
    def is_writable(self) -> bool:
        is_primary = self.is_up and self.upstream is None and not self.ahead
        return is_primary and not self.is_frozen and self.world.now_ms >= self.paused_until_ms

    def execute(self, connection: Connection, args: tuple[str, ...]) -> object:
        is_busy = str(self.pong).startswith("BUSY")
        match args:
            case ["EXEC"]:
                queued, connection.transaction = connection.transaction, None
                if is_busy or any(each[0] == self.denied_command for each in queued):
                    return ResponseError("EXECABORT")
                return [self.execute(connection, each) for each in queued]
            case _ if connection.transaction is not None:
                connection.transaction.append(args)
            case [self.denied_command, *_]:
                return ResponseError("NOPERM")
            case ["MULTI"]:
                connection.transaction = []
            case ["PING"]:
                return ResponseError("BEHIND") if self.ahead else self.pong
            case ["INFO", *_] if is_busy:
                return self.pong
            case ["INFO", *_]:
                return "".join(f"\n{name}:{value}\r" for name, value in self._info().items())
            case ["SUBSCRIBE", _]:
                connection.is_subscribed = True
            case ["PUBLISH", channel, text]:
                for client in filter(lambda each: each.is_subscribed, self.clients):
                    client.reply(["message", channel, text])
            case ["SLAVEOF", "NO", "ONE"]:
                self._set_upstream(None)
            case ["SLAVEOF", host, port]:
                self._set_upstream(Address(host, int(port)))
            case ["CONFIG", "SET", "replica-read-only", "yes"]:
                self.is_read_only = True
            case ["CONFIG", "REWRITE"]:
                self.saved_upstream = self.upstream
            case ["CLIENT", "KILL", *_]:
                for client in [each for each in self.clients if each is not connection]:
                    client.close()
            case ["CLIENT", "PAUSE", duration_ms, _] if self.world.do_pauses_work:
                self.paused_until_ms = self.world.now_ms + int(duration_ms)
            case ["CLIENT", "UNPAUSE"]:
                self.paused_until_ms = 0
        return "OK"

    def _info(self) -> dict[str, object]:
        info = {"run_id": self.run_id, "master_replid": self.replid, "master_repl_offset": len(self.writes)}
        for index, server in enumerate(self.world.servers):
            if server.upstream == self.address and server.is_link_up:
                info[f"slave{index}"] = f"ip={server.address.host},port={PORT}"
        if self.ahead:
            info["slave9"] = f"ip={self.ahead.address.host},port={PORT},state={AHEAD},lag=0"
        info |= {"master_replid2": self.previous_replid, "second_repl_offset": self.inherited + 1}
        if self.upstream is None:
            return info | {"role": "master"}
        if not self.is_link_up:
            down_s = (self.world.now_ms - self.synced_ms) // 1000 if self.synced_ms else -1
            info["master_link_down_since_seconds"] = down_s
        return info | {
            "role": "slave",
            "master_host": self.upstream.host,
            "master_port": self.upstream.port,
            "master_link_status": "up" if self.is_link_up else "down",
            "slave_repl_offset": len(self.writes),
            "slave_read_only": int(self.is_read_only),
            "slave_priority": self.priority,
        }


class SimSentinel(Host):
    """Drives a core as `SentinelService` does."""

    def __init__(self, world: World, quorum: int) -> None:
        super().__init__(world)
        self.disk = [
            SentinelLine("monitor", [NAME, world.servers[0].address.host, str(PORT), str(quorum)]),
            SentinelLine("down-after-milliseconds", [NAME, str(DOWN_AFTER_MS)]),
            SentinelLine("failover-timeout", [NAME, str(FAILOVER_TIMEOUT_MS)]),
            SentinelLine("auth-pass", [NAME, "secret"]),
        ]
        self.is_disk_full = False
        self.candidacy = 0
        self.connections: dict[InstanceLink, Connection] = {}
        self.start()
        self._tick()

    @property
    def monitor(self) -> Monitor:
        return self.core.monitors[NAME]

    @property
    def primary(self) -> SimServer:
        return self.world.hosts[self.monitor.group.primary.address]

    def start(self) -> None:
        self.is_up, self.is_disk_full = True, False
        self.core = Sentinel(Context(self.world.now_ms, self.world.rng, PORT))
        self.handle(lambda: conf.load(self.core, self.disk))

    def kill(self) -> None:
        super().kill()
        for connection in self.connections.values():
            connection.requests.send(connection.close)
        self.connections = {}

    def _tick(self) -> None:
        self.world.after(self.handle(self.core.tick) if self.is_up and not self.is_frozen else 100, self._tick)

    def handle(self, action: Action) -> object:
        """Pass one input to the core, and return its result."""
        self.core.advance(self.world.now_ms)
        result = action()
        while True:
            effects = self.core.take_effects()
            if not self.core.context.is_saved and not self.is_disk_full:
                self.disk, self.core.context.is_saved = conf.dump(self.core), True
            if not effects:
                return result
            for effect in effects:
                self._apply(effect)

    def _apply(self, effect: object) -> None:
        match effect:
            case Send(link, args):
                if args[0] == "SENTINEL":
                    self._audit(Vote(args[5], int(args[4])))
                self.connections[link].request(args)
            case Connect(link, address):
                self.connections[link] = Connection(
                    self, self.world.aliases.get(address) or self.world.hosts[address], link
                )
            case Close(link):
                connection = self.connections.pop(link)
                connection.requests.send(connection.close)
            case Event(name, text):
                self.world.on_event(self, name, text)

    def execute(self, connection: Connection, args: tuple[str, ...]) -> object:
        match args:
            case ["PUBLISH", _, text]:
                self.handle(partial(self.core.on_hello, text))
            case ["SENTINEL", _, host, port, epoch, candidate]:
                question = Address(host, int(port)), Vote(candidate, int(epoch))
                self.handle(partial(self.core.on_question, *question))
                is_down, vote = self.core.answer(*question)
                self._audit(vote)
                return [int(is_down), *vote]
        return "PONG"

    def _audit(self, vote: Vote) -> None:
        if vote.leader != "*":
            (saved,) = (int(line.args[1]) for line in self.disk if line.option == "leader-epoch")
            assert saved >= vote.epoch, "a vote was sent before it was saved"
            assert self.world.votes.setdefault((self, vote.epoch), vote) == vote, "two votes in one epoch"


class World:
    """A primary, its replicas and Sentinels that know each other, and a client that keeps writing.

    Attributes:
        acknowledged: The client's successful writes. It sends each to the primary of a random Sentinel.
        triggers: For the name of an event, what to do soon after its next occurrence.
    """

    def __init__(self, seed: int, sentinels: int = 3, replicas: int = 2, quorum: int = 2) -> None:
        self.rng = Random(seed)
        self.now_ms = 0
        self.latency_max_ms = self.rng.choice([1, 10, 100])
        self.do_pauses_work = True
        self.hosts: dict[Address, Host] = {}
        self.aliases: dict[Address, Host] = {}
        self.events: list[tuple[int, str, str, str]] = []
        self.triggers: dict[str, Callable[[SimSentinel], object]] = {}
        self.votes: dict[tuple[SimSentinel, int], Vote] = {}
        self.leaders: dict[int, SimSentinel] = {}
        self.acknowledged: list[int] = []
        self._timers: list[tuple[int, int, Action]] = []
        self._sequence = count()
        self.servers = [SimServer(self, None)]
        self.servers += [SimServer(self, self.servers[0].address) for _ in range(replicas)]
        self.sentinels = [SimSentinel(self, quorum) for _ in range(sentinels)]
        self._write()
        self.run_until_stable()

    def after(self, delay_ms: int, action: Action) -> None:
        heappush(self._timers, (self.now_ms + delay_ms, next(self._sequence), action))

    def run(self, duration_ms: int) -> None:
        end_ms = self.now_ms + duration_ms
        while self._timers[0][0] <= end_ms:
            self.now_ms, _, action = heappop(self._timers)
            action()
        self.now_ms = end_ms

    def _write(self) -> None:
        self.after(self.rng.randint(1, 200), self._write)
        sentinel = self.rng.choice(self.sentinels)
        if sentinel.is_up and not sentinel.is_frozen and sentinel.primary.is_writable:
            self.acknowledged.append(self.now_ms)
            sentinel.primary.writes.append(self.now_ms)

    def on_event(self, sentinel: SimSentinel, name: str, text: str) -> None:
        self.events.append((self.now_ms, sentinel.address.host, name, text))
        if name == "+vote-for-leader" and text.startswith(sentinel.core.context.my_id):
            sentinel.candidacy = int(text.split()[1])
        failover = sentinel.monitor.failover
        if name == "+elected-leader" and failover and not failover.is_manual:  # An operator needs no majority.
            assert self.leaders.setdefault(sentinel.candidacy, sentinel) is sentinel, "two leaders in one epoch"
        if trigger := self.triggers.pop(name, None):
            self.after(self.rng.randint(0, 8 * self.latency_max_ms), partial(trigger, sentinel))

    def count(self, event: str) -> int:
        return sum(name == event for _, _, name, _ in self.events)

    def heal(self) -> None:
        self.triggers.clear()
        self.run(1000)
        for host in self.hosts.values():
            host.side, host.is_frozen = 0, False
            if not host.is_up:
                host.start()
        for sentinel in self.sentinels:
            sentinel.is_disk_full = False

    def run_until_stable(self) -> SimServer:
        """Run until there has been one primary for a while, which every running host follows, and return it."""
        calm = 0
        for _ in range(300):
            self.run(1000)
            calm = calm + 1 if self._is_stable() else 0
            if calm == 3:
                return next(each for each in self.sentinels if each.is_up).primary
        raise AssertionError("no agreement on one primary:\n" + "\n".join(map(str, self.events[-60:])))

    def _is_stable(self) -> bool:
        sentinels = [each for each in self.sentinels if each.is_up]
        primary = sentinels[0].primary
        replicas = [each for each in self.servers if each.is_up and each is not primary]
        return (
            primary.is_writable
            and all(each.upstream == primary.address and each.is_link_up for each in replicas)
            and all(each.primary is primary and not each.monitor.is_urgent for each in sentinels)
            and all(len(each.monitor.group.instances) == len(self.hosts) - 1 for each in sentinels)
        )
