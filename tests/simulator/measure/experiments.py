"""Experiments on detection time, outages, false positives, traffic and dissemination.

Each one uses fixed seeds and only reads the cores' state. Times are virtual milliseconds, sampled every RESOLUTION_MS.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Effect, Send
from pyredis_cluster.gossip.model.messages import Keyring, Kind, encode

from ..cluster import Simulation
from ..faults import Faults
from ..hosts import SimNode
from ..moves import EPOCH_POLL_MS

RESOLUTION_MS = 1.0
WARM_UP_MS = 2000.0
"""Long enough for the startup rumors to die out."""
LIMIT_MS = 30_000.0
FOREVER_MS = 1e9
VICTIMS_SHARE = 12
"""A fresh cluster is used after one in this many nodes has failed."""
LOSS = 0.01
SLOW_SHARE = 20
"""One in this many nodes is slow."""
SLOW_MS = (100.0, 1900.0)
SLOW_GAP_MS = (100.0, 3900.0)
"""A slow node alternates between pauses of SLOW_MS and runs of SLOW_GAP_MS."""
SAMPLE_INTERVAL_MS = 200.0
SAMPLES_PER_CYCLE = 40
"""How often FAIL marks are sampled in each cycle of stopping and running."""
DOWN_MS = 5000.0
START_INTERVAL_MS = 25.0
MOVE_EVERY_MS = 100.0
"""The interval between slot moves in the `cost` experiment."""


@dataclass(slots=True)
class Samples:
    """Durations in milliseconds."""

    values: list[float]

    def quantile(self, share: float) -> float:
        """Return the given quantile, such as 0.99."""
        ordered = sorted(self.values)
        return ordered[max(0, -int(-share * len(ordered) // 1) - 1)]

    def summary(self) -> dict[str, float]:
        return {
            "p50": round(self.quantile(0.5), 1),
            "p99": round(self.quantile(0.99), 1),
            "samples": len(self.values),
        }


class Meter(Simulation):
    """A simulation that counts the bytes sent."""

    bytes = 0
    _signer = Keyring([b"simulation"])

    def transmit(self, source: SimNode, send: Send) -> None:
        self.bytes += len(encode(send.message, self._signer))
        super().transmit(source, send)


def cluster(seed: int, nodes: int, kind: type[Simulation] = Simulation) -> Simulation:
    """Return a warmed-up cluster with one replica per primary, and a core for each node."""
    simulation = kind(seed, nodes, 1, ClusterConfig(), cores=nodes)
    simulation.assemble(diskless=True)
    simulation.run(WARM_UP_MS)
    return simulation


def wait(simulation: Simulation, done: Callable[[], bool], what: str) -> float:
    """Run until `done` holds, and return the time."""
    limit_ms = simulation.now_ms + LIMIT_MS
    while not done():
        assert simulation.now_ms < limit_ms, f"seed {simulation.seed}: not {what} within {LIMIT_MS} ms"
        simulation.run(RESOLUTION_MS)
    return simulation.now_ms


@dataclass(slots=True)
class Failures:
    """The times from each failure to the first FAIL mark, to the last one, and to the promotion of a replica."""

    first: Samples
    all: Samples
    outage: Samples


KILL_PRIMARY, KILL_REPLICA, FREEZE_PRIMARY = "kill", "kill_replica", "freeze"
"""A killed node refuses datagrams, and its replication links close at once. A frozen node is silent."""


def failures(nodes: int, samples: int, kind: str, *, seed: int = 1) -> Failures:
    """Measure `samples` consecutive failures of one kind."""
    found = Failures(Samples([]), Samples([]), Samples([]))
    while len(found.first.values) < samples:
        simulation = cluster(seed, nodes)
        seed += 1
        for _ in range(min(max(1, nodes // VICTIMS_SHARE), samples - len(found.first.values))):
            _fail_one(simulation, found, kind)
    return found


def _fail_one(simulation: Simulation, found: Failures, kind: str) -> None:
    simulation.run(simulation.rng.uniform(200, 1200))
    running = [node for node in simulation.nodes if node.running]
    followed = {node.core.myself.primary_id for node in running if node.core is not None}
    victims = [
        node
        for node in running
        if (node.core is not None and node.core.myself.primary_id if kind == KILL_REPLICA else node.id in followed)
    ]
    victim = victims[simulation.rng.randrange(len(victims))]
    start_ms = simulation.now_ms
    if kind == FREEZE_PRIMARY:
        simulation.pause(victim, FOREVER_MS)
    else:
        primary = simulation.find_node(victim.live_core().myself.primary_id)
        simulation.crash(victim)
        if primary is not None:
            primary.live_core().on_replica_lost(primary.clock())
            primary.apply()
    unaware = [node.core for node in running if node is not victim and node.core is not None]
    living = len(unaware)
    outages_ms = simulation.report.outages_ms
    promoted = len(outages_ms) + (kind != KILL_REPLICA)
    first_ms = all_ms = 0.0

    def is_over() -> bool:
        nonlocal unaware, first_ms, all_ms
        unaware = [core for core in unaware if victim.id not in core.failed]
        if not first_ms and len(unaware) < living:
            first_ms = simulation.now_ms
        if not all_ms and not unaware:
            all_ms = simulation.now_ms
        return bool(all_ms) and len(outages_ms) == promoted

    wait(simulation, is_over, "failed over")
    found.first.values.append(first_ms - start_ms)
    found.all.values.append(all_ms - start_ms)
    found.outage.values.extend(outages_ms[promoted - 1 : promoted] if kind != KILL_REPLICA else ())


def false_positives(nodes: int, minutes: float, condition: str, *, seed: int = 1) -> dict[str, float]:
    """Measure how often live nodes are suspected or marked FAIL. `condition` is "loss" or "slow".

    `fail_per_hour` is the maximum over all members, and `suspected_per_hour` the sum.
    """
    simulation = cluster(seed, nodes)
    if condition == "loss":
        simulation.network.set_faults(Faults(loss=LOSS))
    else:
        for node in simulation.nodes[:: min(nodes, SLOW_SHARE)]:
            _slow_down(simulation, node)
    before = _suspicions(simulation)
    simulation.run(minutes * 60_000)
    marks = max(node.core.stats.failures for node in simulation.nodes if node.core is not None)
    hours = minutes / 60
    return {
        "hours": hours,
        "fail_per_hour": marks / hours,
        "suspected_per_hour": round((_suspicions(simulation) - before) / hours, 1),
    }


def _suspicions(simulation: Simulation) -> int:
    return sum(node.core.stats.suspicions for node in simulation.nodes if node.core is not None)


def _slow_down(simulation: Simulation, node: SimNode) -> None:
    """Pause `node` repeatedly from now on."""

    def stop() -> None:
        stopped_ms = simulation.rng.uniform(*SLOW_MS)
        simulation.pause(node, stopped_ms)
        simulation.at(simulation.now_ms + stopped_ms + simulation.rng.uniform(*SLOW_GAP_MS), stop)

    simulation.at(simulation.now_ms + simulation.rng.uniform(*SLOW_GAP_MS), stop)


def simultaneous_pauses(
    nodes: int, stopped: int, stop_ms: float, run_ms: float, seconds: float, *, seed: int = 1
) -> dict[str, float]:
    """Run the Lifeguard paper's experiment, in which some members repeatedly stop and resume together.

    `healthy` counts the FAIL marks of members that never stopped, which are errors. `marked` counts those of the
    others, which are correct if they stop for longer than the node timeout.
    """
    simulation = cluster(seed, nodes)
    slow = simulation.nodes[:: max(1, nodes // stopped)][:stopped]
    slow_ids = {node.id for node in slow}
    marked: set[str] = set()
    end_ms = simulation.now_ms + seconds * 1000
    while simulation.now_ms < end_ms:
        for node in slow:
            simulation.pause(node, stop_ms)
        for _ in range(SAMPLES_PER_CYCLE):
            simulation.run((stop_ms + run_ms) / SAMPLES_PER_CYCLE)
            marked.update(*(node.core.failed for node in simulation.nodes if node.core is not None))
    healthy = [node.core for node in simulation.nodes if node.id not in slow_ids and node.core is not None]
    return {
        "stopped": stopped,
        "stop_ms": stop_ms,
        "run_ms": run_ms,
        "seconds": seconds,
        "healthy": len(marked - slow_ids),
        "marked": len(marked & slow_ids),
        "ok": sum(core.health.ok for core in healthy) / len(healthy),
    }


def inbound_loss(nodes: int, minutes: float, share: float, *, seed: int = 1) -> dict[str, float]:
    """Measure the false suspicions and reports of a node that loses `share` of its incoming datagrams."""
    simulation = cluster(seed, nodes)
    lossy_node = simulation.nodes[-1]
    assert lossy_node.core is not None
    rng = simulation.rng

    def lose(source: SimNode, effects: list[Effect]) -> list[Effect]:
        return [
            effect
            for effect in effects
            if not (isinstance(effect, Send) and effect.address == lossy_node.address and rng.random() < share)
        ]

    simulation.tap = lose
    before, reports = lossy_node.core.stats.suspicions, lossy_node.core.stats.sent[Kind.REPORT]
    hours = minutes / 60
    healthy = [node.core for node in simulation.nodes if node is not lossy_node and node.core is not None]
    marked: set[str] = set()
    end_ms = simulation.now_ms + minutes * 60_000
    while simulation.now_ms < end_ms:
        simulation.run(SAMPLE_INTERVAL_MS)
        marked.update(*(core.failed for core in healthy))
    return {
        "hours": hours,
        "suspected_per_hour": round((lossy_node.core.stats.suspicions - before) / hours, 1),
        "reports_per_hour": round((lossy_node.core.stats.sent[Kind.REPORT] - reports) / hours, 1),
        "healthy_failed": len(marked - {lossy_node.id}),
    }


def mass_failure(nodes: int, killed: int, *, seed: int = 1) -> dict[str, float]:
    """Kill `killed` primaries at once, and measure the outages and the traffic until all nodes report `ok`."""
    simulation = cluster(seed, nodes)
    victims = [node for node in simulation.nodes if node.core is not None and node.core.myself.owned][:killed]
    start_ms, datagrams = simulation.now_ms, simulation.report.messages
    for node in victims:
        simulation.crash(node)
    left = [node.core for node in simulation.nodes if node.core is not None]
    outages = Samples(simulation.report.outages_ms)
    simulation.run_until(lambda: len(outages.values) == killed, LIMIT_MS, "failed over")
    simulation.run_until(lambda: all(core.health.ok for core in left), LIMIT_MS, "ok")
    outcomes = sum((core.stats.election_outcomes for core in left), Counter[str]())
    return {
        "nodes": nodes,
        "killed": killed,
        **outages.summary(),
        "max": round(outages.quantile(1.0), 1),
        "all_ok_ms": round(simulation.now_ms - start_ms, 1),
        "elections": outcomes.total(),
        "datagrams_per_node": round((simulation.report.messages - datagrams) / len(left), 1),
    }


def overload(nodes: int, cores: int, *, is_sync: bool = False, seed: int = 1) -> list[dict[str, Any]]:
    """Measure how a cluster whose nodes share a few cores forms, restarts, and recovers from the loss of half."""
    simulation = Simulation(seed, nodes, 1, ClusterConfig(sync_durability=is_sync), cores=cores)
    simulation.command_gaps_ms = (500.0, 2000.0)
    results: list[dict[str, Any]] = []
    for step, hosts in (("form", []), ("restart all", simulation.nodes), ("restart half", simulation.nodes[::2])):
        for host in hosts:
            simulation.crash(host)
        simulation.run(DOWN_MS)
        start_ms, datagrams, busy_ms = simulation.now_ms, simulation.report.messages, simulation.cpu.busy_ms
        if not hosts:
            simulation.create()
        for host in hosts:
            simulation.restart(host)
            simulation.run(START_INTERVAL_MS)
        simulation.run_until(simulation.is_stable, LIMIT_MS, "stable")
        results.append({
            "nodes": nodes,
            "cores": cores,
            "step": step,
            "ms": round(simulation.now_ms - start_ms),
            "datagrams_per_node": round((simulation.report.messages - datagrams) / nodes),
            "cpu_ms_per_node": round((simulation.cpu.busy_ms - busy_ms) / nodes),
        })  # fmt: skip
        simulation.run(WARM_UP_MS)
    return results


def cost(nodes: int, seconds: float, *, moving: bool, seed: int = 1) -> dict[str, float]:
    """Measure the datagrams and bytes that a node sends per second, when idle or while slots are moving."""
    simulation = cluster(seed, nodes, Meter)
    assert isinstance(simulation, Meter)
    datagrams, sent_bytes = simulation.report.messages, simulation.bytes
    for step in range(round(seconds * 1000 / MOVE_EVERY_MS)):
        if moving:
            _move_slot(simulation, step)
        simulation.run(MOVE_EVERY_MS)
    scale = 1 / (nodes * seconds)
    return {
        "datagrams_per_s": round((simulation.report.messages - datagrams) * scale, 2),
        "bytes_per_s": round((simulation.bytes - sent_bytes) * scale, 1),
    }


def _move_slot(simulation: Simulation, step: int) -> SimNode:
    """Hand off one slot between two primaries, and return the new owner."""
    owners = [node for node in simulation.nodes if node.core is not None and node.core.myself.owned]
    source, target = owners[step % len(owners)], owners[(step + 1) % len(owners)]
    assert source.core is not None and target.core is not None
    slot, _ = next(slot_set.ranges(source.core.myself.owned))
    while not (epoch := admin.reserve_epoch(source.core, target.id, source.clock())):
        source.apply()
        simulation.run(EPOCH_POLL_MS)
    source.apply()
    admin.claim_slots(target.core, 1 << slot, epoch, target.clock())
    target.apply()
    admin.apply_claim(source.core, target.core.myself.record, source.clock())
    source.apply()
    return target


def dissemination(nodes: int, samples: int, change: str, *, seed: int = 1) -> Samples:
    """Measure how long it takes until all members know of a new node ("join") or a slot move ("slots")."""
    simulation = cluster(seed, nodes)
    times = Samples([])
    for step in range(samples):
        simulation.run(simulation.rng.uniform(200, 1200))
        subject = _join(simulation) if change == "join" else _move_slot(simulation, step)
        start_ms = simulation.now_ms
        assert subject.core is not None
        version = subject.core.myself.record.version
        unaware = [node.core for node in simulation.nodes if node.core is not None]

        def is_known_to_all(
            subject: SimNode = subject, version: int = version, unaware: list[ClusterCore] = unaware
        ) -> bool:
            unaware[:] = [
                core
                for core in unaware
                if subject.id not in core.nodes or core.nodes[subject.id].record.version < version
            ]
            return not unaware

        times.values.append(wait(simulation, is_known_to_all, "known to all") - start_ms)
    return times


def _join(simulation: Simulation) -> SimNode:
    """Start a new node and let it meet a random member."""
    contact = simulation.nodes[simulation.rng.randrange(len(simulation.nodes))]
    node = simulation.add_node()
    node.diskless = True
    node.start()
    assert node.core is not None
    admin.meet(node.core, contact.ip, 7000, None, node.clock())
    node.apply()
    return node
