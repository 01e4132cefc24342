"""Spend the swarm's requests where they matter: while a fault begins, or data is on the move."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import cycle
from math import inf

from pyredis_cluster.admin.plan import Address

from ..machine.process import UNIX_START_NS, Machine
from ..machine.scheduler import Waitable
from ..timeline import Timeline
from ..world import Node, World
from .clients import BlockingClient, PipelineClient, ReadingClient
from .generator import Generator, Mix

IDLE_PAUSE_MAX_S = 3.0
BUSY_PAUSES_MAX_S = (0.0002, 0.002, 0.005, 0.03)
"""What a client is to interrupt may take anything from a round trip to many."""
PIPELINES_PER_MIGRATION_STEP = 2
PIPELINES_PER_HAMMER = 8
READERS_PER_LANE = 2
READ_DELAY_MAX_S = 0.0005
"""About the time that a node takes to run a pipeline."""

_BEGINNINGS = re.compile(
    "started by pid|Partial resynchronization request|MASTER MODE|FAILOVER requested|Manual failover|election"
    r"|\+selected-slave|User requested shutdown"
)
"""Log lines with which a save, a rewrite, a sync or a change of primary begins."""


class _Lane(Waitable):
    """The clients of one hash tag.

    Attributes:
        due: The number of pipelines to send before the next long pause.
    """

    def __init__(self, world: World, tag: str, gateways: Sequence[Address]) -> None:
        super().__init__()
        self.rng = rng = world.create_rng(f"swarm {tag}")
        generator = Generator(tag, rng, lambda: (UNIX_START_NS + world.scheduler.now_ns) // 10**6)
        self.writer = PipelineClient(world, tag, generator, gateways, rng)
        self.waiter = BlockingClient(world, tag, generator, gateways, rng)
        self.readers = [ReadingClient(world, tag, generator, gateways, rng) for _ in range(READERS_PER_LANE)]
        self.due = 0

    def hurry(self, pipelines: int) -> None:
        if pipelines > self.due:
            self.due = pipelines
            self.notify()


class Swarm:
    """Clients for each hash tag, which send during `running`. Blocked ones stay blocked afterwards."""

    def __init__(
        self, world: World, tags: Sequence[str], gateways: Sequence[Address], *, wipes_databases: bool
    ) -> None:
        self._world = world
        self._rng = world.create_rng("swarm")
        self._wipes_databases = wipes_databases
        self._lanes = [_Lane(world, tag, gateways) for tag in tags]
        self._is_running = False
        world.timeline.watchers[self] = None
        world.network.on_send.append(self._on_send)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Send a new mix of commands during the block, and wait for the last pipelines after it."""
        self._mix = mix = Mix.choose(self._rng, wipes_databases=self._wipes_databases)
        self._world.timeline.note("", f"[the swarm uses {mix}]")
        self._is_running = True
        threads = []
        for process, lane in zip(cycle(self._world.applications), self._lanes):
            threads += (process.spawn("reader", partial(self._read, lane, reader)) for reader in lane.readers)
            threads.append(process.spawn("swarm", partial(self._run, lane, mix)))
        yield
        self._is_running = False
        for lane in self._lanes:
            lane.notify()
            lane.writer.notify()
        for thread in threads:
            thread.join()

    def _run(self, lane: _Lane, mix: Mix) -> None:
        scheduler, rng = self._world.scheduler, lane.rng
        if rng.random() < 0.3:
            lane.waiter.close()
        lane.due = 1
        while self._is_running:
            lane.due = max(0, lane.due - 1)
            lane.writer.tick(mix)
            if self._is_running:
                lane.waiter.tick(mix)
            if self._is_running and not lane.due:
                scheduler.wait_for_change(lane, rng.uniform(0, IDLE_PAUSE_MAX_S) * self._world.settings.slowdown)
            scheduler.sleep(rng.uniform(0, rng.choice(BUSY_PAUSES_MAX_S)))

    def _read(self, lane: _Lane, reader: ReadingClient) -> None:
        """Follow each of the writer's pipelines so closely that the reads arrive before its writes are committed."""
        world = self._world
        while self._is_running:
            world.scheduler.wait_for_change(lane.writer, inf)
            if self._is_running and (pipeline := lane.writer.latest):
                world.scheduler.sleep(lane.rng.uniform(0, 2 * world.network.latency_s + READ_DELAY_MAX_S))
                reader.read_beside(pipeline)

    @contextmanager
    def pausing(self, word: str) -> Iterator[None]:
        """During the block, send no new rare commands whose template contains `word`."""
        templates = self._mix.rare_templates
        paused = [each for each in templates if word in each]
        templates[:] = [each for each in templates if each not in paused]
        yield
        templates += paused

    def burst(self) -> None:
        """Write to some of the slots, because a fault is about to begin."""
        for lane in self._rng.sample(self._lanes, max(2, len(self._lanes) // 2)):
            lane.hurry(self._rng.randint(1, 2))

    def hammer(self, slot: int) -> None:
        """Keep writing to one slot for a while."""
        for lane in self._lanes:
            if lane.writer.slot == slot:
                lane.hurry(PIPELINES_PER_HAMMER)

    def on_change(self, timeline: Timeline) -> None:
        if self._is_running and _BEGINNINGS.search(timeline.lines[-1]):
            node = self._find_data_node(timeline.last_writer)
            lanes = self._lanes
            if node is not None and node.data.config.cluster_enabled:
                primary = node.core.my_primary() or node.core.myself
                lanes = [lane for lane in lanes if primary.owned >> lane.writer.slot & 1]
            if lanes:
                self._rng.choice(lanes).hurry(1)

    def _on_send(self, machine: Machine, data: bytes) -> None:
        """Follow migrations by their messages, because they log only their end."""
        is_step = self._world.settings.is_cluster and (b"SYNCSLOTS" in data or b"RESTORE-ASKING" in data)
        if is_step and (node := self._find_data_node(machine)):
            jobs = [job for job in node.data.migrations.jobs() if job.exporting and not job.state.is_final]
            moving = [node.core.slot_map.migrating, node.core.slot_map.leaving, *(job.slots for job in jobs)]
            for lane in self._lanes:
                if any(lane.writer.slot in slots for slots in moving):
                    lane.hurry(PIPELINES_PER_MIGRATION_STEP)

    def _find_data_node(self, machine: Machine | None) -> Node | None:
        return next((node for node in self._world.data_nodes if node.machine is machine and node.is_ready), None)

    def close(self) -> None:
        for lane in self._lanes:
            for client in (lane.writer, lane.waiter, *lane.readers):
                client.close()
