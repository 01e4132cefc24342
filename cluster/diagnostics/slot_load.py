"""Measure the load of each slot for `rebalance --by`, and describe a plan that balances it."""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import chain, groupby, pairwise
from statistics import median_low

from rich.table import Table

from ..admin.balance import LARGE_SLOT_SHARE, Balance, SlotUsage
from ..admin.connections import in_parallel
from ..admin.topology import Member, Topology
from ..errors import NodeRefused, PlanError
from .big_keys import find_biggest_key
from .hot_keys import find_hot_keys
from .render import format_bytes
from .slot_memory import SLOTS_PER_CALL, add_derived_memory, read_slot_stats

CPU_SAMPLE_S = 5.0
CPU_INTERVALS = 4
BUSY_CPU_NS_PER_S = 1_000_000
"""If no primary spends this much time on commands, their differences are noise."""
POOLED_SLOTS = 128
PRECISE_SLOTS_PER_CALL = 16
"""A node takes the most samples of each slot if it is asked for no more than these."""


@dataclass(frozen=True, slots=True)
class Metric:
    """Something to balance: its field in CLUSTER SLOT-STATS, and a threshold above the noise of its measurement."""

    field: bytes
    threshold_percent: float
    format: Callable[[int], str]


MEMORY = Metric(b"memory-bytes", 4, format_bytes)
KEYS = Metric(b"key-count", 2, "{:,} keys".format)
CPU = Metric(b"cpu-usec", 20, lambda ns_per_s: f"{ns_per_s / 1e7:.2f}% CPU")
METRICS = {"memory": MEMORY, "keys": KEYS, "cpu": CPU}


@dataclass(frozen=True, slots=True)
class Reading:
    """A node's CLUSTER SLOT-STATS by slot, and when they were read."""

    time_s: float
    stats: dict[int, dict[bytes, int]]


def measure_slots(topology: Topology, metric: Metric, sample_s: float = CPU_SAMPLE_S) -> dict[int, SlotUsage]:
    """Return the usage of every assigned slot. CPU time is in nanoseconds per second, over `sample_s`.

    Raises:
        OperatorError: If an owner is unreachable or does not report the metric, or there is no CPU load to measure.
    """
    if missing := topology.unreachable.keys() & topology.owners.values():
        raise PlanError(f"cannot measure all slots: {topology.unreachable[min(missing)]}")
    owners = [primary for primary in topology.primaries if topology.owned.get(primary.node_id)]

    def read_all(per_call: int) -> list[Reading]:
        return in_parallel(lambda owner: _read(owner, topology.owned[owner.node_id], metric, per_call), owners)

    with ExitStack() as stack:
        for owner in owners:
            stack.callback(owner.connection.close)  # That ends the measurement. The connection reconnects.
            with suppress(NodeRefused):  # Redis and Valkey have only the directive.
                owner.connection.call("CLUSTER", "MEASURESLOTS")
        if metric is CPU:
            rounds = [read_all(SLOTS_PER_CALL)]
            for _ in range(CPU_INTERVALS):
                time.sleep(sample_s / CPU_INTERVALS)
                rounds.append(read_all(SLOTS_PER_CALL))
        else:
            rounds = [read_all(PRECISE_SLOTS_PER_CALL)]
    usage = {}
    for owner, *readings in zip(owners, *rounds, strict=True):
        key_bytes = int(owner.info.get("used_memory_dataset", 0)) // max(1, owner.key_count)
        rates = estimate_cpu_rates(readings) if metric is CPU else {}
        add_derived_memory(owner, readings[-1].stats)
        for slot, stats in readings[-1].stats.items():
            load = rates[slot] if metric is CPU else stats[metric.field]
            usage[slot] = SlotUsage(load, stats.get(MEMORY.field, stats[KEYS.field] * key_bytes))
    if metric is CPU and all(_load_of(slots, usage) < BUSY_CPU_NS_PER_S for slots in topology.owned.values()):
        raise PlanError("the cluster is idle, so there is no CPU time to balance. Try again under its usual load.")
    return usage


def _read(owner: Member, slots: Collection[int], metric: Metric, per_call: int) -> Reading:
    stats = dict(read_slot_stats(owner, set(slots), per_call))
    if len(stats) < len(slots):
        raise PlanError(f"{owner.address} lost slots while they were measured. Try again.")
    if not all(metric.field in each for each in stats.values()):
        raise PlanError(
            f"{owner.address} does not report {metric.field.decode()} in CLUSTER SLOT-STATS. "
            "Allow this user CLUSTER MEASURESLOTS, or set cluster-slot-stats-enabled."
        )
    return Reading(time.monotonic(), stats)


def estimate_cpu_rates(readings: Sequence[Reading]) -> dict[int, int]:
    """Return the nanoseconds per second that each slot of a node takes, from consecutive readings.

    Nodes time commands by the clock, so one that was preempted makes its slot look hot. The estimate is therefore a
    slot's request bytes times its median cost per byte, or the node's median if it was used in only one interval.

    Which of the rarely used slots were hit is chance, and moving just those would shift less load than planned.
    Neighbouring ones therefore share their load, in proportion to their keys.
    """
    request_bytes: Counter[int] = Counter()
    costs_ns: dict[int, list[float]] = {}
    for start, end in pairwise(readings):
        for slot, stats in end.stats.items():
            took_us, size = (stats[name] - start.stats[slot][name] for name in (CPU.field, b"network-bytes-in"))
            if size > 0 and took_us >= 0:  # CONFIG RESETSTAT makes them negative.
                request_bytes[slot] += size
                costs_ns.setdefault(slot, []).append(1000 * took_us / size)
    usual_ns = median_low([*chain.from_iterable(costs_ns.values())] or [0.0])
    elapsed_s = readings[-1].time_s - readings[0].time_s
    rates = {
        slot: request_bytes[slot] * (median_low(costs) if len(costs) > 1 else usual_ns) / elapsed_s
        for slot, costs in costs_ns.items()
    }
    large = LARGE_SLOT_SHARE * sum(rates.values())
    certain = {slot for slot, costs in costs_ns.items() if len(costs) == len(readings) - 1 or rates[slot] > large}
    latest = readings[-1].stats
    for _, pool in groupby(sorted(latest.keys() - certain), lambda slot: slot // POOLED_SLOTS):
        weights = {slot: latest[slot][KEYS.field] + 1 for slot in pool}  # An empty slot can have misses.
        unit = sum(rates.get(slot, 0) for slot in weights) / sum(weights.values())
        rates.update((slot, unit * weight) for slot, weight in weights.items())
    return {slot: round(rate) for slot, rate in rates.items()}


def _load_of(slots: Collection[int], usage: Mapping[int, SlotUsage]) -> int:
    return sum(usage[slot].load for slot in slots)


def render_balance(topology: Topology, metric: Metric, usage: Mapping[int, SlotUsage], balance: Balance) -> Table:
    """Return a table of each shard's load and slots, before and after the plan."""
    table = Table("primary", box=None, pad_edge=False, header_style="dim")
    for heading in ("before", "slots", "after", "slots"):
        table.add_column(heading, justify="right")
    for node_id, after in balance.owned.items():
        cells = [topology.name_of(node_id)]
        for slots in (topology.owned[node_id], after):
            cells += metric.format(_load_of(slots, usage)), str(len(slots))
        table.add_row(*cells)
    return table


def describe_obstacles(
    topology: Topology, metric: Metric, usage: Mapping[int, SlotUsage], balance: Balance, threshold_percent: float
) -> Iterator[str]:
    """Name the largest slot of each shard that the plan leaves above its share."""
    margin = 1 + threshold_percent / 100
    for node_id, slots in balance.owned.items():
        if _load_of(slots, usage) <= balance.shares[node_id] * margin:
            continue
        slot = max(slots, key=lambda slot: usage[slot].load)
        load, share = metric.format(usage[slot].load), metric.format(round(balance.shares[node_id]))
        if usage[slot].load <= max(balance.shares.values()) * margin:
            yield f"{topology.name_of(node_id)} stays above its share of {share}. Its largest slot, {slot}, has {load}."
            continue
        yield f"No plan can balance slot {slot}: it has {load}, and its shard's share is {share}."
        owner = topology.members[topology.owners[slot]]
        if metric is MEMORY and (big := find_biggest_key(owner, slot)) and 2 * big.size_bytes > usage[slot].load:
            yield f"The key {big.key} in database {big.database} takes {format_bytes(big.size_bytes)}."
        elif metric is CPU and (hot := find_hot_keys([owner])):
            yield f"The hottest key on {owner.address} is {hot[0].key}."
