"""The sections of `make bench`. To add one, add an entry to SECTIONS, which is in the order of the report."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from ..measure import Load, Repeats, load, measure_loads
from ..results import Row, Section
from ..site import Scale, Site
from ..workloads import EXPIRING, WORKLOADS, Workload, fill_keys
from .big_requests import measure_big_requests
from .client import measure_client
from .cluster import measure_clusters
from .eviction import measure_eviction
from .gateway import measure_gateway
from .latency import measure_lone_client
from .memory import measure_memory
from .messages import measure_messages
from .operations import measure_operations
from .reclaiming import measure_reclaiming
from .scripts import measure_scripts
from .stalls import measure_stalls
from .tls import measure_tls

CROWD_CLIENTS = 1_000
CROWD_TESTS = ("PING_MBULK", "SET", "GET")
LONE_REQUESTS_DIVISOR = 10
FSYNC_POLICIES = ("everysec", "always")
FSYNC_DIVISOR = 4
"""With `always`, every batch waits for the disk, so it gets fewer requests."""


@dataclass(frozen=True, slots=True)
class ValueSize:
    """A value size. `cost` divides the number of requests, and `keys_divisor` the number of keys."""

    value_bytes: int
    pipelines: tuple[int, ...]
    cost: int
    keys_divisor: int


VALUE_SIZES = (ValueSize(1_024, (1, 16), 1, 20), ValueSize(65_536, (1,), 5, 1_000))


@dataclass(frozen=True, slots=True)
class Selection:
    """The workloads and pipeline depths to measure, and whether single servers run in cluster mode."""

    workloads: Sequence[Workload]
    pipelines: Sequence[int]
    clustered: bool = True

    @property
    def mode(self) -> str:
        return "cluster mode, one node with all slots" if self.clustered else "standalone"


def _measure(loads: Sequence[Load], site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> list[Row]:
    """Measure loads with the same value size on preloaded servers."""
    with site.pair(clustered=selection.clustered) as servers:
        for server in servers:
            site.report(f"filling {server.name}")
            fill_keys(server.link, loads[0].keyspace, loads[0].value_bytes)
        return measure_loads(loads, servers, repeats, site.programs.benchmark, selection.clustered, site.report)


def _at_each_depth(
    workloads: Sequence[Workload], site: Site, scale: Scale, repeats: Repeats, selection: Selection
) -> list[Row]:
    loads = [
        load(workload, pipeline, scale.requests, scale.keyspace)
        for pipeline in selection.pipelines
        for workload in workloads
    ]
    return _measure(loads, site, scale, repeats, selection)


def _commands(site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> Section:
    section = Section("commands", "Commands", f"redis-benchmark's default tests, 50 clients; {selection.mode}.")
    section.rows = _at_each_depth(selection.workloads, site, scale, repeats, selection)
    return section


def _expiring(site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> Section:
    section = Section("expiring", "Keys with a time to live", f"As a cache uses them, 50 clients; {selection.mode}.")
    section.rows = _at_each_depth(EXPIRING, site, scale, repeats, selection)
    return section


def _append_only(site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> Section:
    section = Section(
        "append-only", "The append-only file", f"SET under each `appendfsync`, 50 clients; {selection.mode}."
    )
    for left, policy in zip(range(len(FSYNC_POLICIES), 0, -1), FSYNC_POLICIES, strict=True):
        workload = replace(WORKLOADS["SET"], name=f"SET, {policy}")
        requests = scale.requests // (FSYNC_DIVISOR if policy == "always" else 1)
        loads = [load(workload, pipeline, requests, scale.keyspace) for pipeline in selection.pipelines]
        settings = {"appendonly": "yes", "appendfsync": policy}
        with site.pair(clustered=selection.clustered, settings=settings) as servers:
            section.rows += measure_loads(
                loads, servers, repeats.one_of(left), site.programs.benchmark, selection.clustered, site.report
            )
    return section


def _lone(site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> Section:
    notes = (
        "One client that sends a request when it has the reply to the last one. The client is a loop in Python, the "
        f"same for both: its own cost is in both latencies; {selection.mode}."
    )
    section = Section("lone", "A lone client", notes)
    with site.pair(clustered=selection.clustered) as servers:
        section.rows = measure_lone_client(servers, scale.requests // LONE_REQUESTS_DIVISOR, repeats, site.report)
    return section


def _crowd(site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> Section:
    section = Section(
        "clients", f"{CROWD_CLIENTS:,} clients", f"As above, with {CROWD_CLIENTS:,} clients; {selection.mode}."
    )
    loads = [
        Load(WORKLOADS[name], 1, scale.requests, scale.keyspace, clients)
        for clients in (50, CROWD_CLIENTS)
        for name in CROWD_TESTS
    ]
    section.rows = _measure(loads, site, scale, repeats, selection)
    return section


def _values(site: Site, scale: Scale, repeats: Repeats, selection: Selection) -> Section:
    section = Section("values", "Larger values", f"50 clients; {selection.mode}.")
    for number, size in enumerate(VALUE_SIZES):
        loads = [
            replace(
                load(WORKLOADS[name], pipeline, scale.requests // size.cost, scale.keyspace // size.keys_divisor),
                value_bytes=size.value_bytes,
            )
            for pipeline in size.pipelines
            for name in ("SET", "GET")
        ]
        section.rows += _measure(loads, site, scale, repeats.one_of(len(VALUE_SIZES) - number), selection)
    return section


@dataclass(frozen=True, slots=True)
class Part:
    """A section's measuring function and its share of the time limit."""

    measure: Callable[[Site, Scale, Repeats, Selection], Section]
    share: float


SECTIONS: dict[str, Part] = {
    "commands": Part(_commands, 8),
    "expiring": Part(_expiring, 1),
    "append-only": Part(_append_only, 0.5),
    "lone": Part(_lone, 0.5),
    "clients": Part(_crowd, 1),
    "values": Part(_values, 1),
    "big": Part(lambda site, scale, repeats, selection: measure_big_requests(site, scale, repeats), 1.5),
    "scripts": Part(lambda site, scale, repeats, selection: measure_scripts(site, scale, repeats), 0.5),
    "messages": Part(lambda site, scale, repeats, selection: measure_messages(site, scale, repeats), 0.5),
    "tls": Part(lambda site, scale, repeats, selection: measure_tls(site, scale, repeats), 0.5),
    "cluster": Part(lambda site, scale, repeats, selection: measure_clusters(site, scale, repeats), 1.5),
    "client": Part(lambda site, scale, repeats, selection: measure_client(site, scale, repeats), 0.5),
    "gateway": Part(lambda site, scale, repeats, selection: measure_gateway(site, scale, repeats), 1),
    "memory": Part(lambda site, scale, repeats, selection: measure_memory(site, scale, selection.clustered), 1),
    "eviction": Part(lambda site, scale, repeats, selection: measure_eviction(site, scale), 1),
    "reclaiming": Part(lambda site, scale, repeats, selection: measure_reclaiming(site, scale), 0.5),
    "operations": Part(lambda site, scale, repeats, selection: measure_operations(site, scale), 1),
    "stalls": Part(lambda site, scale, repeats, selection: measure_stalls(site, scale, repeats), 4),
}
