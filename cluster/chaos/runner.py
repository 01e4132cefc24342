"""The driver of `chaos`: injects one fault at a time into a local cluster, and measures outages and lost writes."""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from pyredis_cluster.gossip.model.slots import key_slot

from ..admin.topology import Topology
from ..diagnostics.check import plan_repairs
from ..errors import OperatorError
from .arena import Arena, Injection, Shard, list_shards
from .faults import FAULTS, Fault
from .outage_load import DEFAULT_RATE_PER_S, AcknowledgedWrite, OutageLoad, longest_gap_s, lost_writes

CHAOS_FAULTS = {name: fault for name, fault in FAULTS.items() if not fault.verify_only}
SEED_MAX = 2**32
WARM_UP_S = 0.3
SETTLE_S = 0.5
"""Undisturbed load after a fault, in which late effects show."""


@dataclass(slots=True)
class FaultReport:
    """What one fault did. Times are on the monotonic clock.

    Attributes:
        hit_s: When the fault began.
        served_s: When all affected slots had accepted a write again.
        hit_gap_s: The longest time without a successful write to the affected slots of a shard.
        other_gap_s: The same for the other slots.
        split_slots: How many slots needed a repair afterwards, such as for having keys on two primaries.
    """

    fault: str
    detail: str
    started_s: float
    hit_s: float = 0.0
    served_s: float = 0.0
    hit_gap_s: float = 0.0
    other_gap_s: float = 0.0
    heal_s: float = 0.0
    writes: int = 0
    reads: int = 0
    lost: int = 0
    failed_requests: int = 0
    split_slots: int = 0
    lossless: bool = False
    ended_s: float = 0.0
    errors: list[str] = field(default_factory=list)
    missing_reads: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class ChaosReport:
    """A whole run. `lost` counts acknowledged writes that are gone, `split_slots` have keys on two primaries."""

    faults: tuple[FaultReport, ...]
    duration_s: float
    writes: int
    reads: int
    failed_requests: int
    lost: int
    split_slots: int
    first_errors: tuple[str, ...]

    @property
    def guarantees_held(self) -> bool:
        """Whether no key was on two primaries and no lossless fault lost a write."""
        return not self.split_slots and not any(
            report.split_slots or (report.lossless and report.lost) for report in self.faults
        )


@dataclass(slots=True)
class Experiment:
    """A series of faults on one cluster. `writes` are the acknowledged writes whose keys are still to be removed."""

    arena: Arena
    rng: random.Random = field(default_factory=random.Random)
    rate_per_s: float = DEFAULT_RATE_PER_S
    writes: list[AcknowledgedWrite] = field(default_factory=list)

    def new_load(self, topology: Topology) -> OutageLoad:
        """Return a load, not yet started, with a writer for each shard."""
        # Not derived from the seed: keys left by an earlier run must not hide the loss of this run's keys.
        series = secrets.token_hex(4)
        arena, seed = self.arena, self.rng.randrange(SEED_MAX)
        return OutageLoad(
            arena.cluster.running_addresses(), arena.access, topology.owned, series, self.rate_per_s, seed
        )

    def choose_shards(self, topology: Topology, count: int, first: str = "") -> list[Shard]:
        """Return random shards that have a replica in sync, starting with that of the primary `first`, if given.

        Raises:
            OperatorError: If there are too few.
        """
        shards = [shard for shard in list_shards(topology) if any(replica.link_up for replica in shard.replicas)]
        if len(shards) < count:
            raise OperatorError(f"{count} shards with a replica in sync are needed, but there are {len(shards)}")
        self.rng.shuffle(shards)
        return sorted(shards, key=lambda shard: shard.primary.node_id != first)[:count]


def run_fault(experiment: Experiment, fault: Fault, first: str = "") -> FaultReport:
    """Keep a fault in effect until its slots accept writes again, undo it, and wait for the cluster to heal.

    Args:
        first: The ID of a primary whose shard is to be hit.

    Raises:
        OperatorError: If the cluster does not heal.
    """
    arena = experiment.arena
    with arena.read() as topology, experiment.new_load(topology) as load:
        time.sleep(WARM_UP_S)
        shard_slots = [shard.slots for shard in list_shards(topology)]
        shards = experiment.choose_shards(topology, fault.shards, first)
        injection = Injection(arena, topology, shards, load, experiment.rng, fault.name)
        report = FaultReport(fault.name, "", time.monotonic(), lossless=fault.is_lossless or topology.is_sync)
        with fault.inject(injection):
            for slots in shard_slots:
                load.wait_until_writable(slots & injection.slots)
            report.served_s = time.monotonic()
        arena.wait_until_healed()
        report.heal_s = time.monotonic() - report.served_s
        time.sleep(SETTLE_S)
        assert injection.hit_s is not None
        report.hit_s = arena.history.origin_s + injection.hit_s
        report.detail, report.ended_s = injection.detail, time.monotonic()
    writes = load.acknowledged_writes()
    experiment.writes += writes
    report.writes, report.reads = len(writes), load.read_count
    report.errors, report.missing_reads = load.errors, load.missing_reads
    report.failed_requests = len(report.errors)

    def longest_gap_of_s(parts: Iterable[frozenset[int]]) -> float:
        used = [part for part in parts if part & load.slots]
        return max((longest_gap_s(writes, part, report.started_s, report.ended_s) for part in used), default=0.0)

    report.hit_gap_s = longest_gap_of_s(slots & injection.slots for slots in shard_slots)
    report.other_gap_s = longest_gap_of_s(slots - injection.slots for slots in shard_slots)
    with arena.read() as topology:
        report.lost = len(find_lost(topology, writes))
        report.split_slots = len(plan_repairs(topology))
    return report


def run_chaos(
    experiment: Experiment, faults: Sequence[Fault], duration_s: float, on_fault: Callable[[FaultReport], None]
) -> ChaosReport:
    """Run faults in random order until the time is up, then remove the load's keys.

    Raises:
        OperatorError: If the cluster does not heal.
    """
    reports: list[FaultReport] = []
    started_s = time.monotonic()
    queue: list[Fault] = []
    try:
        while time.monotonic() - started_s < duration_s:
            queue = queue or experiment.rng.sample(list(faults), len(faults))
            reports.append(run_fault(experiment, queue.pop()))
            on_fault(reports[-1])
    except BaseException:
        experiment.arena.revive()
        raise
    with experiment.arena.read() as topology:
        lost = find_lost(topology, experiment.writes)
        repairs = plan_repairs(topology)
        remove_keys(topology, (write.key for write in experiment.writes))
    return ChaosReport(
        faults=tuple(reports),
        duration_s=time.monotonic() - started_s,
        writes=len(experiment.writes),
        reads=sum(report.reads for report in reports),
        failed_requests=sum(report.failed_requests for report in reports),
        lost=len(lost),
        split_slots=len(repairs),
        first_errors=tuple(text for report in reports for text in report.errors),
    )


def choose_faults(names: Sequence[str], arena: Arena) -> list[Fault]:
    """Return the named faults, or all that the cluster is large enough for.

    Raises:
        OperatorError: If a node is not local, or the cluster is too small for a named fault, or for all of them.
    """
    with arena.read() as topology:
        for member in topology.members.values():
            if arena.cluster.find_node(member.node_id) is None:
                raise OperatorError(f"cannot inject faults into {member.address}, because it is not a local node")
        replicated = sum(1 for shard in list_shards(topology) if shard.replicas)

    def shards_needed(fault: Fault) -> int:
        # Two simultaneous elections need a third shard for their majority.
        return fault.shards + (fault.failovers > 1)

    chosen = [CHAOS_FAULTS[name] for name in names or CHAOS_FAULTS]
    fit = [fault for fault in chosen if shards_needed(fault) <= replicated]
    if not fit or (names and len(fit) < len(chosen)):
        needed = max(map(shards_needed, chosen))
        raise OperatorError(f"the cluster has {replicated} shards with a replica; the faults need up to {needed}")
    return fit


def find_lost(topology: Topology, writes: Sequence[AcknowledgedWrite]) -> list[AcknowledgedWrite]:
    """Return the writes that the primaries of their slots do not have."""
    return lost_writes(writes, {slot: topology.members[owner].link for slot, owner in topology.owners.items()})


def remove_keys(topology: Topology, keys: Iterable[str]) -> None:
    by_owner: dict[str, list[str]] = {}
    for key in keys:
        by_owner.setdefault(topology.owners[key_slot(key.encode())], []).append(key)
    for owner, owned in by_owner.items():
        topology.members[owner].link.pipeline(("UNLINK", key) for key in owned)
