"""The event loop of a simulation, and the life cycle of its cluster.

Faults are injected on a schedule drawn from the seed, and invariants are asserted at the event that could break them.
Then all faults stop, and the cluster must recover within a bound. The same seed always gives the same trace.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import inf
from typing import Any
from zlib import crc32

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Effect, Send
from pyredis_cluster.gossip.model.messages import KIND_NAMES, Kind, Message

from .assembly import assemble
from .audits import Audits
from .cpu import Scheduler
from .faults import Faults, ScheduledFault, draw_schedule
from .hosts import COMMAND_GAPS_MS, SimNode
from .injection import inject
from .moves import STEP_MS, SlotMove
from .network import Network
from .operator import Operator
from .prng import Prng, mixed
from .replication import FULL_SYNC_MS, LAGS_MS

RECOVERY_MAX_MS = 45_000.0
"""How long the cluster has to recover after the last fault."""
JOIN_MAX_MS = 20_000.0
CHECK_EVERY_MS = 20.0
LINK_LOST_MS = 0.5
"""How soon a replica notices that its primary's process has died."""
TICK_MIN_MS = 0.01
IMMEDIATE_TICKS_MAX = 100
"""This many immediate ticks in a row count as a busy loop."""
TRACE_TICKS_PER_MS = 1 << 20
"""The resolution of the timestamps that go into the trace hash."""


@dataclass(slots=True)
class Report:
    """The results of a run. An outage lasts from the loss of a primary to the promotion of its successor."""

    events: int = 0
    messages: int = 0
    promotions: int = 0
    overlaps: int = 0
    """How often a node began to serve slots that another one was still serving."""
    injected: Counter[str] = field(default_factory=Counter)
    datagrams: dict[str, int] = field(default_factory=dict)
    """The number of datagrams hit by each fault."""
    recovery_ms: float = 0.0
    outages_ms: list[float] = field(default_factory=list)
    trace: str = ""


class Simulation:
    """A simulated cluster. Call `create` or `assemble` to start it, and `run` to advance time.

    The hosts share a number of CPU `cores`. With 0, processing takes no time, which suits scripted timings.
    """

    def __init__(
        self,
        seed: int,
        nodes: int = 6,
        replicas: int = 1,
        config: ClusterConfig | None = None,
        faults: Faults | None = None,
        trace: Callable[[str], None] | None = None,
        cores: int = 0,
    ) -> None:
        self.seed = seed
        self.rng = Prng(seed)
        self.now_ms = 0.0
        self.config = config or ClusterConfig()
        self.faults = faults or Faults()
        self.replicas = replicas
        self.network = Network(self)
        self.cpu = Scheduler(self, cores)
        self.events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self.sequence = 0
        self.lags_ms, self.full_sync_ms, self.move_step_ms = LAGS_MS, FULL_SYNC_MS, STEP_MS
        self.command_gaps_ms = COMMAND_GAPS_MS
        self.tap: Callable[[SimNode, list[Effect]], list[Effect]] | None = None
        """A hook that can inspect and change a node's effects before they are applied."""
        self._report = Report(datagrams=self.network.fault_counts)
        self._trace = trace
        self._hash = 0
        self.takeovers: set[str] = set()
        """The IDs of nodes that are promoted without votes, so that their epochs need not be unique."""
        self.is_recovering = False
        """Whether the faults have ended, so that delayed ones are dropped."""
        self.audits = Audits(self)
        self.operator = Operator(self)
        self.moves: list[SlotMove] = []
        self._lost_at_ms: dict[str, float] = {}
        self._hosts_created = 0
        self.nodes: list[SimNode] = []
        self.by_ip: dict[str, SimNode] = {}
        for _ in range(nodes):
            self.add_node()

    def add_node(self) -> SimNode:
        """Add a host without starting its process."""
        node = SimNode(self, self._hosts_created)
        self._hosts_created += 1
        if self.faults.drift:
            node.clock_rate += Prng(self.seed ^ self._hosts_created << 32).uniform(
                -self.faults.drift, self.faults.drift
            )
        self.nodes.append(node)
        self.by_ip[node.ip] = node
        self.network.connect(node)
        return node

    def find_node(self, node_id: str) -> SimNode | None:
        return next((node for node in self.nodes if node.id == node_id), None)

    # Event loop

    def at(self, time_ms: float, action: Callable[..., None], *arguments: Any) -> None:
        self.sequence += 1
        heappush(self.events, (time_ms, self.sequence, action, arguments))

    def run(self, duration_ms: float) -> None:
        """Advance virtual time by `duration_ms`."""
        until_ms = self.now_ms + duration_ms
        events, network = self.events, self.network
        in_flight = network.in_flight
        while True:
            event_ms = events[0][0] if events else inf
            # Most events are datagrams. They have their own heap, which stays small and cheap.
            if in_flight and in_flight[0][0] < event_ms:
                if in_flight[0][0] > until_ms:
                    break
                self.now_ms, _, source, target, message = heappop(in_flight)
                if self.cpu.cores and target.running:
                    self.cpu.submit_datagram(target, network.arrive, source, target, message)
                else:
                    network.arrive(source, target, message)
            elif event_ms <= until_ms:
                self.now_ms, _, action, arguments = heappop(events)
                action(*arguments)
            else:
                break
        self.now_ms = until_ms

    def run_until(self, condition: Callable[[], bool], limit_ms: float, what: str) -> float:
        """Run until `condition` holds and return the elapsed time, or fail an assertion after `limit_ms`."""
        start_ms = self.now_ms
        while not condition():
            assert self.now_ms - start_ms < limit_ms, f"seed {self.seed}: not {what} within {limit_ms} ms"
            self.run(CHECK_EVERY_MS)
        return self.now_ms - start_ms

    @property
    def report(self) -> Report:
        report = self._report
        report.messages = self.network.messages
        report.events = self.sequence - len(self.events) - len(self.network.in_flight)
        report.trace = f"{self._hash:015x}"
        return report

    @property
    def delays_ms(self) -> tuple[float, float]:
        """The range of the network delay without faults."""
        return self.network.delays_ms

    @delays_ms.setter
    def delays_ms(self, bounds: tuple[float, float]) -> None:
        self.network.delays_ms = bounds

    def retire(self, node: SimNode, *, machine: bool) -> None:
        """Remove a node for good. If the `machine` is gone too, datagrams to it are lost instead of refused."""
        node.gone = machine
        self.nodes.remove(node)
        node.lose_data()

    def trace_event(self, node: SimNode | None, what: str, detail: str = "") -> None:
        """Add a line to the trace."""
        line = f"{self.now_ms:.3f} {'-' if node is None else node.index} {what} {detail}"
        self._hash = mixed(self._hash, crc32(line.encode()))
        if self._trace is not None:
            self._trace(line)

    def trace_fault(self, source: SimNode, what: str, target: SimNode) -> None:
        """Print a network fault if tracing is on."""
        if self._trace is not None:
            self._trace(f"{self.now_ms:.3f} {source.index} {what} to {target.index}")

    def trace_log(self, node: SimNode, text: str) -> None:
        if self._trace is not None:
            self._trace(f"{self.now_ms:.3f} {node.index} logs {text}")

    def trace_message(self, target: SimNode, message: Message) -> None:
        """Add a delivered datagram to the trace."""
        seen = mixed(self._hash, message.digest)
        seen = mixed(seen, message.epoch << 20 | target.index << 5 | message.kind)
        self._hash = mixed(seen, int(self.now_ms * TRACE_TICKS_PER_MS))
        if self._trace is not None:
            kind = KIND_NAMES[Kind(message.kind)]
            self._trace(f"{self.now_ms:.3f} {target.index} receives {kind} {message.sender[:6]}")

    # Hosts

    def schedule_tick(self, node: SimNode) -> None:
        node.tick_at_ms = due_ms = max(node.due_ms, self.now_ms + TICK_MIN_MS)
        self.at(due_ms, self._tick, node, due_ms)

    def _tick(self, node: SimNode, queued_ms: float) -> None:
        if node.tick_at_ms != queued_ms:
            return
        node.tick_at_ms = inf
        if node.core is None or node.stopped:
            return
        if node.due_ms > queued_ms:
            self.schedule_tick(node)
            return
        self.cpu.submit_task(node, self._run_tick, node, queued_ms)

    def _run_tick(self, node: SimNode, queued_ms: float) -> None:
        if node.core is None or node.stopped:
            return
        node.core.tick(node.clock())
        node.apply()
        node.immediate_ticks = node.immediate_ticks + 1 if node.due_ms < queued_ms + TICK_MIN_MS else 0
        assert node.immediate_ticks < IMMEDIATE_TICKS_MAX, f"seed {self.seed}: {node.index} is in a busy loop"
        if node.tick_at_ms == inf:
            self.schedule_tick(node)

    def transmit(self, source: SimNode, send: Send) -> None:
        """Send a datagram from `source`."""
        self.network.transmit(source, send)

    def crash(self, node: SimNode) -> None:
        """Kill a node's process, after which datagrams to it are refused."""
        if node.core is None:
            return
        self.trace_event(node, "crashes")
        self._start_outage(node)
        for other in self.nodes:
            if other.replication.upstream is node:
                self.at(self.now_ms + LINK_LOST_MS, self._link_lost, other, node.id)
        node.crash()
        self.relink()

    def _link_lost(self, node: SimNode, primary_id: str) -> None:
        if node.running and node.core is not None:
            node.core.on_link_lost(primary_id, node.clock())
            node.apply()

    def restart(self, node: SimNode) -> None:
        if node.core is None and node in self.nodes:
            self.trace_event(node, "restarts")
            self._lost_at_ms.pop(node.id, None)
            node.start()
            self.relink()

    def pause(self, node: SimNode, duration_ms: float) -> None:
        """Stop a node's process for `duration_ms`, as SIGSTOP does."""
        if not node.running:
            return
        self.trace_event(node, "pauses", f"{duration_ms:.0f}")
        self._start_outage(node)
        node.stopped = True
        node.stopped_at_ms = self.now_ms
        node.paused_until_ms = self.now_ms + duration_ms
        node.refresh()
        self.relink()
        self.at(node.paused_until_ms, self._resume, node, node.paused_until_ms)

    def resume(self, node: SimNode) -> None:
        """End a pause early."""
        self._resume(node, node.paused_until_ms)

    def _resume(self, node: SimNode, until_ms: float) -> None:
        if not node.stopped or node.core is None or node.paused_until_ms != until_ms:
            return
        self.trace_event(node, "resumes")
        self._lost_at_ms.pop(node.id, None)
        node.stopped = False
        node.resumed_at_ms = self.now_ms
        waiting, node.backlog = node.backlog, []
        for source, message in waiting:
            self.network.deliver(node, source, message)
        node.core.tick(node.clock())
        node.apply()
        self.schedule_tick(node)
        node.refresh()
        self.relink()

    def abort_for_role_change(self, node: SimNode) -> None:
        """Abort the slot migrations of a node whose role is changing."""
        for move in list(self.moves):
            if move.source is node:
                move.abort_for_role_change()

    def relink(self) -> None:
        """Update all replication links after a change of reachability or roles."""
        for node in self.nodes:
            if node.replication.following is not None:
                node.replication.relink()

    # Partitions

    def reachable(self, source: SimNode, target: SimNode) -> bool:
        return self.network.reachable(source, target)

    def cut(self, sources: list[SimNode], targets: list[SimNode], duration_ms: float) -> None:
        """Drop all traffic from `sources` to `targets` for `duration_ms`."""
        until_ms = self.now_ms + duration_ms
        self.network.cut(sources, targets, until_ms)
        self.relink()
        self.at(until_ms, self.relink)

    def heal(self) -> None:
        """End all partitions."""
        self.network.heal()
        self.relink()

    # Checks and statistics

    def fail(self, problem: str) -> None:
        """Raise AssertionError for a broken invariant."""
        raise AssertionError(f"seed {self.seed} at {self.now_ms:.3f} ms: {problem}")

    def _start_outage(self, node: SimNode) -> None:
        if node.core is not None and node.core.myself.serves_slots:
            self._lost_at_ms[node.id] = self.now_ms

    def on_promotion(self, node: SimNode, replaces: str) -> None:
        """Check and count the promotion of `node`."""
        core = node.core
        assert core is not None
        self.trace_event(node, "promoted", str(core.myself.config_epoch))
        self._report.promotions += 1
        self.audits.on_promotion(node, takeover=node.id in self.takeovers)
        self.takeovers.discard(node.id)
        if replaces in self._lost_at_ms:
            self._report.outages_ms.append(self.now_ms - self._lost_at_ms.pop(replaces))

    # Life cycle

    def create(self) -> None:
        """Form the cluster with admin commands, and wait until it is healthy."""
        for node in self.nodes:
            node.start()
        primaries = self.nodes[: max(1, len(self.nodes) // (self.replicas + 1))]
        share = -(-slot_set.ALL_SLOTS.bit_length() // len(primaries))
        for index, node in enumerate(self.nodes):
            core = node.core
            assert core is not None
            admin.set_config_epoch(core, index + 1, node.clock())
            if node in primaries:
                last = min((index + 1) * share, slot_set.ALL_SLOTS.bit_length())
                admin.add_slots(core, range(index * share, last), node.clock())
            if index:
                admin.meet(core, self.nodes[0].ip, 7000, None, node.clock())
            node.apply()
        self.run_until(self.is_converged, JOIN_MAX_MS, "joined")
        for index, node in enumerate(self.nodes[len(primaries) :]):
            core = node.core
            assert core is not None
            primary_id = primaries[index % len(primaries)].id
            admin.replicate(core, primary_id, has_keys=False, now_ms=node.clock())
            node.apply()
        self.run_until(lambda: self.is_replicating() and self.is_healthy(), JOIN_MAX_MS, "created")
        self.run_until(self.is_in_sync, JOIN_MAX_MS, "in sync")

    def assemble(self, *, diskless: bool = False) -> None:
        """Start as an already formed cluster. With `diskless`, no node can be restarted."""
        assemble(self.nodes, self.replicas, diskless=diskless)
        for node in self.nodes:
            if node.replication.following is not None:
                node.data = self.by_ip[node.replication.following[0]].data
        self.relink()

    def is_converged(self) -> bool:
        """Return whether all running nodes have the same state and know every node."""
        cores = [node.core for node in self.nodes if node.core is not None]
        return len({core.view.digest for core in cores}) == 1 and all(
            len(core.nodes) == len(self.nodes) for core in cores
        )

    def is_healthy(self) -> bool:
        """Return whether all nodes run, agree, vote and report `ok`, and all primaries have distinct epochs."""
        cores = [node.core for node in self.nodes if node.core is not None]
        if len(cores) < len(self.nodes) or not self.is_converged() or not all(core.health.ok for core in cores):
            return False
        if any(core.myself.is_learner for core in cores):
            return False
        for core in cores:
            primary = core.my_primary()
            if core.failed or core.slot_map.unassigned or bool(core.myself.primary_id) != (primary is not None):
                return False
            if primary is not None and not primary.is_primary:
                return False
        epochs = [core.myself.config_epoch for core in cores if core.myself.is_primary]
        return len(set(epochs)) == len(epochs)

    def is_stable(self) -> bool:
        """Return whether the cluster is healthy and no sync, migration or operator task is pending."""
        is_idle = self.is_replicating() and not self.moves and self.operator.done()
        return is_idle and self.is_healthy() and self.is_in_sync()

    def is_in_sync(self) -> bool:
        """Return whether every primary can commit and all replicas are in sync, if the cluster is synchronous."""
        return not self.config.sync_durability or all(node.is_in_sync() for node in self.nodes)

    def is_replicating(self) -> bool:
        """Return whether every replica is linked to its primary."""
        return all(node.in_sync() for node in self.nodes if node.replication.following is not None)

    def run_with_faults(self, duration_ms: float, schedule: Sequence[ScheduledFault] | None = None) -> None:
        """Inject faults for `duration_ms`, then stop them and wait for the cluster to recover.

        `schedule` replaces the one drawn from the seed.
        """
        if schedule is None:
            schedule = draw_schedule(self.seed, self.faults, duration_ms)
        self.is_recovering = False
        self.network.set_faults(self.faults)
        self.operator.begin()
        self._schedule_next_fault(iter(schedule), self.now_ms)
        self.run(duration_ms)
        self.trace_event(None, "faults end")
        self.is_recovering = True
        self.network.set_faults(Faults())
        self.heal()
        for node in self.nodes:
            node.set_disk_full(False)
            self.restart(node)
            self.resume(node)
        self._report.recovery_ms = self.run_until(self.is_stable, RECOVERY_MAX_MS, "recovered")
        for node in self.nodes:
            assert node.core is not None
            node.core.slot_map.check(node.core.nodes.values())

    def _schedule_next_fault(self, schedule: Iterator[ScheduledFault], began_ms: float) -> None:
        """Schedule only the next fault, which keeps the event heap small."""
        fault = next(schedule, None)
        if fault is not None:
            self.at(began_ms + fault.at_ms, self._inject, schedule, began_ms, fault)

    def _inject(self, schedule: Iterator[ScheduledFault], began_ms: float, fault: ScheduledFault) -> None:
        self._schedule_next_fault(schedule, began_ms)
        inject(self, fault)
