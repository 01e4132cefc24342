"""Measure outages by repeating a fault on random shards, or check that load alone causes no failover.

An outage is the longest gap between accepted writes that a `ShardProbe` sees. Failovers and suspicions come from the
nodes' own counters.
"""

from __future__ import annotations

import contextlib
import math
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from ..admin.topology import Topology
from ..diagnostics.bus_status import gather_bus
from .arena import Shard
from .cpu_load import CpuLoad
from .faults import Fault
from .outage_load import longest_gap_s
from .runner import Experiment, FaultReport, find_lost, remove_keys, run_fault
from .shard_probe import ShardProbe
from .workloads import find_tags

QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
AFTERMATH_S = 0.2
"""The probe is evaluated until this long after the load's client recovers."""
FAULT_FREE_POLL_S = 5.0
COUNTER_NAMES = ("promotions", "failures", "suspicions", "suspicions_refuted")


@dataclass(slots=True)
class Outages:
    """The results of repeating one fault. Write counts include both the probe and the load.

    `counted` is the increase of each of `COUNTER_NAMES`, summed over all nodes.
    """

    fault: str
    runs: int = 0
    expected_failovers: int = 0
    outage_ms: list[float] = field(default_factory=list)
    client_outage_ms: list[float] = field(default_factory=list)
    acknowledged: int = 0
    lost: int = 0
    failed_requests: int = 0
    counted: Counter[str] = field(default_factory=Counter)

    @property
    def false_failovers(self) -> int:
        """The number of promotions beyond those that the fault should cause."""
        return max(0, self.counted["promotions"] - self.expected_failovers)

    def to_json(self) -> dict[str, Any]:
        """Return the results and their quantiles as dicts and lists."""
        return asdict(replace(self, counted=Counter())) | {
            "counted": dict(self.counted),
            "outage_quantiles_ms": quantiles(self.outage_ms),
            "client_outage_quantiles_ms": quantiles(self.client_outage_ms),
            "false_failovers": self.false_failovers,
        }


def quantiles(values: Sequence[float]) -> dict[str, float]:
    """Return the nearest-rank p50, p90, p99 and maximum, or an empty dict for no values."""
    ordered = sorted(values)
    return {name: ordered[max(0, math.ceil(share * len(ordered)) - 1)] for name, share in QUANTILES.items() if ordered}


class _Counters:
    """Tracks the nodes' counters, which start from zero after a restart."""

    def __init__(self) -> None:
        self._last: dict[str, dict[str, int]] = {}

    def since_last(self, topology: Topology) -> Counter[str]:
        """Return the total increase of each counter since the last call."""
        sums: Counter[str] = Counter()
        for member in topology.members.values():
            bus = gather_bus([member])
            process = f"{member.node_id} {member.info.get('run_id')}"
            now = {name: int(getattr(bus, name)) for name in COUNTER_NAMES}
            before = self._last.get(process, {})
            for name in COUNTER_NAMES:
                sums[name] += now[name] - before.get(name, 0)
            self._last[process] = now
        return sums


@contextlib.contextmanager
def cpu_load(*, wanted: bool) -> Iterator[CpuLoad | None]:
    """Yield a CpuLoad if one is wanted, otherwise None."""
    if not wanted:
        yield None
        return
    with CpuLoad() as load:
        yield load


def measure_outages(
    experiment: Experiment,
    faults: Sequence[Fault],
    runs: int,
    *,
    load: bool,
    on_run: Callable[[str, float, FaultReport], None],
) -> list[Outages]:
    """Inject each fault `runs` times and return its outages. `on_run` is called after each run.

    Raises:
        OperatorError: If the cluster does not heal.
    """
    arena = experiment.arena
    measured = []
    counters = _Counters()
    with cpu_load(wanted=load) as background:
        for fault in faults:
            outages = Outages(fault.name)
            measured.append(outages)
            for _ in range(runs):
                with arena.read() as topology:
                    counters.since_last(topology)
                    if background is not None:
                        background.refresh(topology)
                    (shard,) = experiment.choose_shards(topology, 1)
                report = _run(experiment, fault, shard, outages)
                with arena.read() as topology:
                    outages.counted += counters.since_last(topology)
                on_run(fault.name, outages.outage_ms[-1], report)
    return measured


def _run(experiment: Experiment, fault: Fault, shard: Shard, outages: Outages) -> FaultReport:
    arena = experiment.arena
    (tag,) = find_tags({"": shard.slots}, 1)[""]
    with ShardProbe([member.address for member in shard.members], arena.access, tag, secrets.token_hex(4)) as probe:
        report = run_fault(experiment, fault, first=shard.primary.node_id)
    with arena.read() as topology:
        accepted = probe.acknowledged_writes()
        lost = len(find_lost(topology, accepted))
        remove_keys(topology, probe.keys())
    outages.runs += 1
    outages.expected_failovers += fault.failovers
    outages.outage_ms.append(1000 * probe.outage_s(report.hit_s, report.served_s + AFTERMATH_S))
    outages.client_outage_ms.append(1000 * report.hit_gap_s)
    outages.failed_requests += report.failed_requests
    outages.acknowledged += len(accepted) + report.writes
    outages.lost += lost + report.lost
    with arena.read() as topology:
        remove_keys(topology, (write.key for write in experiment.writes))
    experiment.writes.clear()
    return report


@dataclass(slots=True)
class FaultFreeRun:
    """The results of a run without faults. `gap_ms` is the longest time that any shard accepted no write."""

    minutes: float
    writes: int
    failed_requests: int
    lost: int
    gap_ms: float
    rtt_p99_ms: float | None
    counted: Counter[str]

    @property
    def false_failovers(self) -> int:
        return self.counted["promotions"]

    def to_json(self) -> dict[str, Any]:
        """Return the results as dicts and lists."""
        counted = {"counted": dict(self.counted), "false_failovers": self.false_failovers}
        return asdict(replace(self, counted=Counter())) | counted


def run_without_faults(experiment: Experiment, minutes: float, *, load: bool) -> FaultFreeRun:
    """Run the load without faults, and return what the nodes did meanwhile."""
    arena = experiment.arena
    counters = _Counters()
    with cpu_load(wanted=load) as background:
        with arena.read() as topology:
            groups = [frozenset(member.myself.slots) for member in topology.primaries if member.myself.slot_count]
            for member in topology.members.values():
                member.link.call("CONFIG", "RESETSTAT")
            counters.since_last(topology)
            write_load = experiment.new_load(topology)
        with write_load:
            started_s = time.monotonic()
            ends_s = started_s + 60 * minutes
            while (left_s := ends_s - time.monotonic()) > 0:
                with arena.read() as topology:
                    if background is not None:
                        background.refresh(topology)
                time.sleep(min(FAULT_FREE_POLL_S, left_s))
            ended_s = time.monotonic()
    writes = write_load.acknowledged_writes()
    with arena.read() as topology:
        counted = counters.since_last(topology)
        bus = gather_bus(topology.members.values())
        lost = len(find_lost(topology, writes))
        remove_keys(topology, (write.key for write in writes))
    gap_s = max(longest_gap_s(writes, slots, started_s, ended_s) for slots in groups)
    return FaultFreeRun(minutes, len(writes), len(write_load.errors), lost, 1000 * gap_s, bus.rtt_p99_ms, counted)
