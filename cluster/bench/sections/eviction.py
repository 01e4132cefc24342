"""Compare the hit ratios of the eviction policies on the same traces.

Both servers hold the same number of keys and get the same reads at the same time, because the policies depend on the
clock. Each miss is followed by a write, as in a cache.
"""

from __future__ import annotations

import socket
from array import array
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import accumulate
from random import Random

import hiredis
from pyredis_cluster.client.protocol.resp import encode_command

from ...errors import OperatorError
from ..results import Figure, Section
from ..servers import CALL_TIMEOUT_MS, HOST, OURS, REDIS, BenchServer
from ..site import Scale, Site

POLICIES = (
    *("allkeys-lru", "allkeys-lfu", "allkeys-random", "allkeys-lrm"),
    *("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "volatile-lrm"),
)
SHAPES = ((0.9, 5, False), (0.9, 20, False), (1.1, 5, False), (1.1, 20, False), (1.1, 5, True))
"""(Zipf exponent, percentage of the keys that fit in memory, whether a scan is mixed in)."""

READS_PER_KEY = 10
SCAN_EVERY = 5
UPDATE_EVERY = 10
VALUE = b"v" * 200
BATCH = 250
BATCHES_PER_ADJUSTMENT = 20
RECEIVED_MAX_BYTES = 1 << 17
TTL_MIN_S, TTL_MAX_S = 10_000, 10_600
SEED = 1
POINTS_BEHIND_MAX = 0.5
NOTES = (
    f"{{reads:,}} Zipf-distributed reads of {{keys:,}} keys, of which the first half is warm-up. Each row gives "
    "the exponent and the share of the keys that fits in `maxmemory`. A miss is followed by a write, with a TTL "
    f"under the volatile policies. With a scan, every {SCAN_EVERY}th read is of the next key in order. Under the "
    f"lrm policies, every {UPDATE_EVERY}th read is also a write, and the baseline is an exact model."
)


@dataclass(frozen=True, slots=True)
class Trace:
    """A sequence of key numbers to read, and how many keys fit in memory."""

    name: str
    reads: Sequence[int]
    held: int

    def batches(self) -> Iterator[tuple[Sequence[int], bool]]:
        """Yield batches of reads, each with whether it is past the warm-up half."""
        for first in range(0, len(self.reads), BATCH):
            yield self.reads[first : first + BATCH], first >= len(self.reads) // 2

    def percent(self, hits: int) -> float:
        """Return hits as a percentage of the reads after warm-up."""
        return 100 * hits / sum(len(batch) for batch, counts in self.batches() if counts)


def _traces(keys: int, count: int) -> Iterator[Trace]:
    for exponent, percent, scans in SHAPES:
        weights = accumulate(rank**-exponent for rank in range(1, keys + 1))
        reads = array("i", Random(SEED).choices(range(keys), cum_weights=[*weights], k=count))
        if scans:
            reads[1::SCAN_EVERY] = array("i", (number % keys for number in range(len(reads[1::SCAN_EVERY]))))
        yield Trace(f"{exponent}, {percent} %{', scan' if scans else ''}", reads, keys * percent // 100)


def _keys_to_write(policy: str, batch: Sequence[int], missing: list[int]) -> dict[int, None]:
    """Return the keys to write after a batch. The lrm policies also get updates, without which they are random."""
    return dict.fromkeys([*missing, *batch[::UPDATE_EVERY]] if policy.endswith("lrm") else missing)


class _Cache:
    """A server used as a cache. Requests are pre-encoded, so that the client is not the bottleneck."""

    def __init__(self, server: BenchServer, sock: socket.socket) -> None:
        self._server = server
        self._sock = sock
        self._reader = hiredis.Reader()
        self._unanswered = 0
        self._limit_bytes = 0
        self.hits = 0

    def send(self, requests: list[bytes]) -> None:
        self._sock.sendall(b"".join(requests))
        self._unanswered += len(requests)

    def replies(self) -> list[object]:
        """Read all outstanding replies. An error reply raises OperatorError."""
        found: list[object] = []
        while len(found) < self._unanswered:
            if not (data := self._sock.recv(RECEIVED_MAX_BYTES)):
                raise OperatorError(f"{self._server.name} closed the connection")
            self._reader.feed(data)
            found += iter(self._reader.gets, False)
        if hiredis.ReplyError in set(map(type, found)):
            raise OperatorError(f"{self._server.name} refused a request of the trace")
        self._unanswered = 0
        return found

    def hold(self, keys: int) -> None:
        """Adjust maxmemory towards the size that holds `keys` keys."""
        lacking = keys - int(self._server.link.call("DBSIZE"))
        if lacking < 0 or self._limit_bytes:
            self._limit_bytes = self._limit_bytes or int(self._server.info("memory")["used_memory"])
            self._limit_bytes += lacking * len(VALUE) // 2
            self._server.link.call("CONFIG", "SET", "maxmemory", self._limit_bytes)


def _measure_hits(site: Site, names: Sequence[str], policy: str, trace: Trace, requests: _Requests) -> list[float]:
    """Return the hit percentage of each named server."""
    writes = requests.expiring if policy.startswith("volatile") else requests.persistent
    with ExitStack() as stack:
        caches = []
        for name in names:
            server = stack.enter_context(site.server(name, settings={"maxmemory-policy": policy}, anywhere=True))
            sock = stack.enter_context(socket.create_connection((HOST, server.port), CALL_TIMEOUT_MS / 1000))
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            caches.append(_Cache(server, sock))
        for number, (batch, counts) in enumerate(trace.batches()):
            reads = [requests.reads[key] for key in batch]
            for cache in caches:
                cache.send(reads)
            for cache in caches:
                values = cache.replies()[-len(batch) :]
                missing = [key for key, value in zip(batch, values, strict=True) if value is None]
                cache.hits += counts * (len(batch) - len(missing))
                if number % BATCHES_PER_ADJUSTMENT == 0:
                    cache.hold(trace.held)
                cache.send([writes[key] for key in _keys_to_write(policy, batch, missing)])
        return [trace.percent(cache.hits) for cache in caches]


def modelled_lrm(trace: Trace) -> float:
    """Return the hit percentage of an exact least-recently-modified policy."""
    held: OrderedDict[int, None] = OrderedDict()
    hits = 0
    for batch, counts in trace.batches():
        missing = [key for key in batch if key not in held]
        hits += counts * (len(batch) - len(missing))
        for key in _keys_to_write("lrm", batch, missing):
            held[key] = None
            held.move_to_end(key)
        while len(held) > trace.held:
            held.popitem(last=False)
    return trace.percent(hits)


class _Requests:
    """The encoded GET, SET and SET EX for each key."""

    def __init__(self, keys: int) -> None:
        names, rng = [b"key:%07d" % number for number in range(keys)], Random(SEED)
        self.reads = [encode_command([b"GET", name]) for name in names]
        self.persistent = [encode_command([b"SET", name, VALUE]) for name in names]
        self.expiring = [
            encode_command([b"SET", name, VALUE, b"EX", b"%d" % rng.randrange(TTL_MIN_S, TTL_MAX_S)]) for name in names
        ]


def measure_eviction(site: Site, scale: Scale) -> Section:
    keys = scale.reads // READS_PER_KEY
    section = Section("eviction", "Hit ratios", NOTES.format(reads=scale.reads, keys=keys))
    requests = _Requests(keys)
    for trace in _traces(keys, scale.reads):
        modelled = modelled_lrm(trace)
        for policy in POLICIES:
            what = f"{policy}, {trace.name}"
            site.report(f"eviction, {what}")
            if policy.endswith("lrm"):
                ours, other = _measure_hits(site, [OURS], policy, trace, requests)[0], modelled
            else:
                ours, other = _measure_hits(site, [OURS, REDIS], policy, trace, requests)
            ratio_max = round(other / (other - POINTS_BEHIND_MAX), 4)
            section.figures.append(Figure(what, "% hits", [ours], [other], less_is_better=False, ratio_max=ratio_max))
    return section
