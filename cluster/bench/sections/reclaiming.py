"""Compare how the servers release memory after random deletions and during eviction, with default settings."""

from __future__ import annotations

import time
from collections.abc import Iterable
from random import Random

from ..results import Figure, Section
from ..servers import OURS, REDIS, BenchServer, cpu_time
from ..site import Scale, Site

DELETED_PERCENT = 80
AT_REST_S = 10.0
RESIDENT_FACTOR_MAX = 1.5
EVICTING_TIMEOUT_S = 60.0
SEED = 1
NOTES = (
    f"{DELETED_PERCENT}% of a set of 64-byte strings are deleted at random. After {AT_REST_S:g} s, the growth in "
    "RSS is divided by the growth in `used_memory`. `activedefrag` is at each server's default. Then `maxmemory` "
    "is set to the current use, with allkeys-lru, for pipelined SETs of new keys. Finally it is halved."
)


def _write(server: BenchServer, numbers: Iterable[int]) -> None:
    server.link.pipeline([b"SET", b"key:%012d" % number, b"%064d" % number] for number in numbers)


def _used_bytes(server: BenchServer) -> int:
    return int(server.info("memory")["used_memory"])


def _resident_factors(server: BenchServer, keys: int) -> tuple[float, float]:
    """Return the ratio of RSS growth to `used_memory` growth, before and after the deletions."""
    used_bytes, resident_bytes = _used_bytes(server), server.rss_bytes()

    def factor() -> float:
        return (server.rss_bytes() - resident_bytes) / (_used_bytes(server) - used_bytes)

    _write(server, range(keys))
    full = factor()
    deleted = Random(SEED).sample(range(keys), keys * DELETED_PERCENT // 100)
    server.link.pipeline([b"DEL", b"key:%012d" % number] for number in deleted)
    time.sleep(AT_REST_S)
    return full, factor()


def _evicting_us(server: BenchServer, numbers: range) -> float:
    server.link.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", _used_bytes(server))
    before = cpu_time(server.primaries)
    _write(server, numbers)
    return cpu_time(server.primaries).since(before).total_ns / 1000 / len(numbers)


def _longest_wait_ms(server: BenchServer) -> float:
    """Halve maxmemory, and return the longest write latency until a third of the keys are evicted."""
    link = server.link
    wanted, ends_s = link.call("DBSIZE") * 2 // 3, time.monotonic() + EVICTING_TIMEOUT_S
    link.call("CONFIG", "SET", "maxmemory", _used_bytes(server) // 2)
    longest_s = 0.0
    while link.call("DBSIZE") > wanted and (began_s := time.monotonic()) < ends_s:
        link.pipeline([["SET", "probe", "x"]])
        longest_s = max(longest_s, time.monotonic() - began_s)
    return 1000 * longest_s


def measure_reclaiming(site: Site, scale: Scale) -> Section:
    figures = [
        Figure(f"resident by used memory, {scale.keys:,} keys", "times", ours_max=1.1),
        Figure(f"the same after {DELETED_PERCENT} % are deleted", "times", ours_max=RESIDENT_FACTOR_MAX),
        Figure("CPU of a SET that evicts a key", "µs"),
        Figure("the longest SET after maxmemory was halved", "ms", ours_max=5),
    ]
    for name in (OURS, REDIS):
        site.report(f"reclaiming, {name}")
        with site.server(name) as server:
            factors = _resident_factors(server, scale.keys)
            evicting_us = _evicting_us(server, range(scale.keys, scale.keys + scale.requests))
            for figure, value in zip(figures, (*factors, evicting_us, _longest_wait_ms(server)), strict=True):
                (figure.ours if name == OURS else figure.redis).append(value)
    return Section("reclaiming", "Deletion and eviction", NOTES, figures=figures)
