"""All clients of a run: those of `pyredis-cluster verify` with their workloads, the sessions and the swarm."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import cycle
from random import Random

from pyredis_cluster.admin.plan import Address, allocate_slots
from pyredis_cluster.chaos import workloads
from pyredis_cluster.chaos.clients import BundledClient, Client, DirectClient, Request, Response, Words
from pyredis_cluster.chaos.history import History, Operation
from pyredis_cluster.chaos.load import Recorder, Worker
from pyredis_cluster.chaos.workloads import SMALL_KEY_WORKLOADS, Workload, find_tags, tag_slot
from pyredis_cluster.client.protocol.errors import ResponseError, TransportError

from .catalog import CatalogChanges
from .machine.scheduler import Waitable
from .sessions import Session, WatchingClient
from .swarm.schedule import Swarm
from .world import GATEWAY_PORT, World

CLIENTS = 6
TAGS_PER_SHARD = 2
PIPELINE_MAX = 3
OPERATIONS_PER_KEY_MAX = 25
"""Overlapping faults make many operations optional, and the checker's work grows exponentially with those."""
PAUSE_MAX_S = 0.5
BURST_S = 0.005
"""Requests matter most while a fault begins, so the clients hardly pause then."""
WIPING_RATE = 1 / 12

INDEX = "documents"
CREATE_INDEX = ("FT.CREATE", INDEX, "PREFIX", 1, "document:", "SCHEMA", "n", "NUMERIC")
SEARCH = ("FT.SEARCH", INDEX, "@n:[0 49]", "NOCONTENT", "LIMIT", 0, 1000)


class IndexedHashes:
    """Writes and searches documents. The index is compared with the keys whenever the load pauses."""

    def __init__(self, tags: Sequence[str]) -> None:
        self._tags = tags

    def generate(self, rng: Random) -> Request:
        key = f"document:{{{rng.choice(self._tags)}}}:{rng.randrange(4)}"
        commands: list[Words] = [("HSET", key, "n", rng.randrange(100)), ("HDEL", key, "n"), ("UNLINK", key), SEARCH]
        [command] = rng.choices(commands, [8, 1, 1, 1])
        return Request("", key, str(command[0]), tuple(command[1:]), [command], lambda reply: None)

    def observe(self, operation: Operation) -> None:
        return None

    def final_reads(self) -> list[Request]:
        return []


class NeighborAwareClient:
    """Takes a rejected login for a request without effect, if a node of the other cluster may have received it."""

    def __init__(self, client: Client, world: World) -> None:
        self._client = client
        self._world = world

    def execute(self, pipeline: Sequence[Request]) -> list[Response]:
        start_s = self._world.scheduler.now_s
        responses = self._client.execute(pipeline)
        if start_s > self._world.address_reused_until_s:
            return responses
        return [
            replace(each, reply=TransportError(each.reply.message))
            if isinstance(each.reply, ResponseError) and each.reply.code in ("NOAUTH", "WRONGPASS")
            else each
            for each in responses
        ]

    def close(self) -> None:
        self._client.close()


class Load:
    """Clients that send requests during `running`, and record those of the `workloads` in `history`.

    Attributes:
        wipes_databases: Whether the swarm sends FLUSHALL, FLUSHDB and SWAPDB. Then it is the only load, and no key or
            index can be expected to last.
    """

    def __init__(self, world: World) -> None:
        workloads.OPERATIONS_PER_KEY_MAX = OPERATIONS_PER_KEY_MAX
        self._world = world
        self._rng = rng = world.create_rng("load")
        self._wakeup = Waitable()
        self._is_running = False
        self._burst_until_s = 0.0
        self.wipes_databases = world.create_rng("wiping").random() < WIPING_RATE
        self.catalog = CatalogChanges(world, with_indexes=not self.wipes_databases)
        self.history = History(origin_s=0)
        shards = {str(first): range(first, last + 1) for first, last in allocate_slots(world.settings.shards)}
        self.tags = [tag for found in find_tags(shards, TAGS_PER_SHARD).values() for tag in found]
        self.slots = [*map(tag_slot, self.tags)]
        names = ["append", *rng.sample([*SMALL_KEY_WORKLOADS], 3)]
        self.workloads: list[Workload] = [SMALL_KEY_WORKLOADS[name](self.tags) for name in dict.fromkeys(names)]
        self.has_index = rng.random() < 0.25 and not self.wipes_databases
        self.workloads += [IndexedHashes(self.tags)] * self.has_index
        kinds = {"cluster": ["direct", "bundled", "gateway"], "sentinel": ["bundled"], "standalone": ["bundled"]}
        self._workers = [
            Worker(self.connect(kind, f"{kind}-{index}"), self.workloads, Random(rng.random()), 0, PIPELINE_MAX)
            for index, kind in enumerate((kinds[world.settings.topology] * CLIENTS)[:CLIENTS])
        ]
        gateways = self._list_gateways() * world.settings.is_cluster
        addresses = [node.address for node in world.data_nodes] + gateways * 2
        self._sessions = [
            Session(addresses, world.access, self.tags, Random(rng.random())) for _ in range(rng.choice([0, 0, 3]))
        ]
        if self.wipes_databases:
            self.workloads, self._workers, self._sessions = [], [], []
        self.swarm = Swarm(world, self.tags, gateways, wipes_databases=self.wipes_databases)

    def tag_of(self, slot: int) -> str:
        return self.tags[self.slots.index(slot)]

    def _list_gateways(self) -> list[Address]:
        return [Address(node.machine.ip, GATEWAY_PORT) for node in self._world.relays or self._world.data_nodes]

    def connect(self, kind: str, name: str) -> Recorder:
        world, rng = self._world, Random(self._rng.random())
        nodes = world.sentinels or (world.data_nodes if world.settings.is_cluster else world.data_nodes[:1])
        access, seeds = world.access, [node.address for node in nodes]
        client: Client
        if kind == "bundled":
            client = BundledClient(
                seeds, access, retry_timeout_ms=access.timeout_ms, via_sentinel=bool(world.sentinels)
            )
        elif kind == "direct":
            client = DirectClient(lambda: seeds, access, rng)
        else:
            choose = partial(rng.choice, self._list_gateways())
            client = WatchingClient(choose, access, lambda: world.scheduler.sleep(rng.uniform(0, PAUSE_MAX_S)))
        if world.neighbors and kind != "gateway":  # A gateway must not pass on the errors of its own logins.
            client = NeighborAwareClient(client, world)
        return Recorder(name, client, self.history)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Send requests during the block, and wait for the last replies after it, except those of blocked clients."""
        self._is_running = True
        workers: list[Worker | Session] = [*self._workers, *self._sessions]
        placed = zip(cycle(self._world.applications), workers)
        threads = [process.spawn("client", partial(self._run, worker)) for process, worker in placed]
        with self.swarm.running():
            yield
            self._is_running = False
            self._wakeup.notify()
        for thread in threads:
            thread.join()

    def burst(self) -> None:
        self._burst_until_s = self._world.scheduler.now_s + BURST_S
        self._wakeup.notify()
        self.swarm.burst()

    def _run(self, worker: Worker | Session) -> None:
        scheduler = self._world.scheduler
        while self._is_running:
            if scheduler.now_s < self._burst_until_s:
                scheduler.sleep(worker.rng.uniform(0, 2 * BURST_S))
            worker.tick()
            if self._is_running and scheduler.now_s >= self._burst_until_s:
                scheduler.wait_for_change(
                    self._wakeup, worker.rng.uniform(0, PAUSE_MAX_S) * self._world.settings.slowdown
                )

    def close(self) -> None:
        for worker in self._workers:
            worker.recorder.client.close()
        for session in self._sessions:
            session.close()
        self.swarm.close()
