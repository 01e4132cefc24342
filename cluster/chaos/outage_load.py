"""The load of `chaos`: one writer per shard, with a new key for every write, so that losses can simply be counted."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import count, cycle, islice, pairwise

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.slots import key_slot

from ..admin.connections import Access, NodeLink
from ..admin.plan import Address
from ..admin.waiting import wait_for
from ..errors import ClusterUnready, NodeRefused
from .clients import BundledClient, Request
from .history import History, Operation, Outcome
from .load import RETRY_TIMEOUT_S, Load, Recorder, Worker
from .models import READ
from .workloads import find_tags, read_register, tag_slot, write_register

DEFAULT_RATE_PER_S = 1_000
TAGS_PER_SHARD = 64
# Short, so that a frozen node costs the client less time than the cluster needs to replace it.
REQUEST_TIMEOUT_MS = 300.0
RECENT_WRITES = 1_000
FILLER_KEYS = 20_000
_FILLER_PIPELINE = 500
_REQUESTS_PER_WRITE = 1.5


@dataclass(frozen=True, slots=True)
class AcknowledgedWrite:
    """A write that the cluster acknowledged at `at_s` on the monotonic clock."""

    key: str
    value: bytes
    slot: int
    at_s: float


class UniqueWrites:
    """A workload that sets each key once, and reads a recent key back after every other write."""

    def __init__(self, tags: Sequence[str], series: str) -> None:
        self.tags = tags
        self.last_write_s = 0.0
        self._series = series
        self._numbers = count()
        self._read_pattern = cycle([False, False, True])
        self._recent: deque[str] = deque(maxlen=RECENT_WRITES)

    def generate(self, rng: random.Random) -> Request:
        if next(self._read_pattern) and self._recent:
            return read_register(rng.choice(self._recent))
        return self.write(rng.choice(self.tags))

    def write(self, tag: str) -> Request:
        number = next(self._numbers)
        return write_register(f"chaos:{{{tag}}}:{self._series}:{number}", number)

    def observe(self, operation: Operation) -> None:
        if operation.function != READ and operation.outcome is Outcome.OK:
            self._recent.append(operation.key)
            self.last_write_s = operation.end_s

    def final_reads(self) -> list[Request]:
        return []


class OutageLoad(Load):
    """Writes to every shard through the bundled client, which retries until the shard is back.

    Args:
        shards: The slots of each shard, by any name.
        series: Keeps the keys apart from those of other loads.
        rate_per_s: Writes per second, over all shards.
    """

    def __init__(
        self,
        seeds: Sequence[Address],
        access: Access,
        shards: Mapping[str, Iterable[int]],
        series: str,
        rate_per_s: float = DEFAULT_RATE_PER_S,
        seed: int = 0,
    ) -> None:
        self._seeds = seeds
        self._access = replace(access, timeout_ms=REQUEST_TIMEOUT_MS)
        self._history = History()
        self._workloads = [UniqueWrites(tags, series) for tags in find_tags(shards, TAGS_PER_SHARD).values()]
        rate_each = rate_per_s * _REQUESTS_PER_WRITE / len(self._workloads)
        workers = [
            Worker(self._connect(f"writer-{index}"), [workload], random.Random(seed + index), rate_each)
            for index, workload in enumerate(self._workloads)
        ]
        super().__init__(workers, (tag_slot(tag) for workload in self._workloads for tag in workload.tags))

    def _connect(self, name: str) -> Recorder:
        # Repeating a SET of a key that nothing else writes does no harm.
        client = BundledClient(self._seeds, self._access, retry_timeout_ms=RETRY_TIMEOUT_S * 1000, retry_writes=True)
        return Recorder(name, client, self._history)

    def _tags_in(self, slots: frozenset[int]) -> list[tuple[UniqueWrites, str]]:
        return [(workload, tag) for workload in self._workloads for tag in workload.tags if tag_slot(tag) in slots]

    def prepare_migration(self, slots: frozenset[int]) -> None:
        """Write `FILLER_KEYS` keys to the slots, so that moving them takes a while. They count like any other write."""
        requests = (workload.write(tag) for workload, tag in islice(cycle(self._tags_in(slots)), FILLER_KEYS))
        recorder = self._connect("filler")
        with closing(recorder.client):
            while pipeline := list(islice(requests, _FILLER_PIPELINE)):
                recorder.execute(pipeline)

    def wait_until_writable(self, slots: frozenset[int]) -> None:
        """Wait until a new write to one of the slots succeeds, and then until their writer succeeds again.

        Raises:
            ClusterUnready: If either takes longer than `RETRY_TIMEOUT_S`.
        """
        for workload, tag in self._tags_in(slots)[:1]:
            recorder = self._connect("probe")
            with closing(recorder.client):
                (probe,) = recorder.execute([workload.write(tag)])
            if probe.outcome is not Outcome.OK:
                raise ClusterUnready(f"slot {tag_slot(tag)} does not accept writes: {probe.error}")
            self._wait_for_write(workload, probe.end_s)

    @staticmethod
    def _wait_for_write(workload: UniqueWrites, since_s: float) -> None:
        wait_for(lambda: None if workload.last_write_s >= since_s else "the load is stalled", RETRY_TIMEOUT_S)

    def _successful_operations(self, function: str) -> list[Operation]:
        return [op for op in self._history.select(Operation) if op.function == function and op.outcome is Outcome.OK]

    @property
    def read_count(self) -> int:
        return len(self._successful_operations(READ))

    @property
    def errors(self) -> list[str]:
        """The error of each request that did not succeed."""
        return [op.error for op in self._history.select(Operation) if op.outcome is not Outcome.OK]

    @property
    def missing_reads(self) -> list[str]:
        """Keys that a read did not find although their write had been acknowledged."""
        return [op.key for op in self._successful_operations(READ) if str(op.result) != op.key.rpartition(":")[2]]

    def acknowledged_writes(self, since_s: float = 0.0) -> list[AcknowledgedWrite]:
        """Return the writes acknowledged since a time on the monotonic clock."""
        origin_s = self._history.origin_s
        return [
            AcknowledgedWrite(op.key, b"%d" % op.args[0], key_slot(op.key.encode()), origin_s + op.end_s)
            for op in self._successful_operations("write")
            if origin_s + op.end_s >= since_s
        ]


def longest_gap_s(writes: Iterable[AcknowledgedWrite], slots: frozenset[int], since_s: float, until_s: float) -> float:
    """Return the longest time in an interval without an acknowledged write to the slots."""
    times_s = sorted(write.at_s for write in writes if write.slot in slots and since_s <= write.at_s < until_s)
    return max(later - earlier for earlier, later in pairwise([since_s, *times_s, until_s]))


def lost_writes(writes: Sequence[AcknowledgedWrite], owners: Mapping[int, NodeLink]) -> list[AcknowledgedWrite]:
    """Return the writes whose keys are missing or different on the primary that owns their slot."""
    by_link: dict[NodeLink, list[AcknowledgedWrite]] = {}
    for write in writes:
        by_link.setdefault(owners[write.slot], []).append(write)
    lost = []
    for link, expected in by_link.items():
        for write, reply in zip(expected, link.pipeline([("GET", write.key) for write in expected]), strict=True):
            if isinstance(reply, ResponseError):
                raise NodeRefused(link.address, f"GET {write.key}", reply.message)
            if reply != write.value:
                lost.append(write)
    return lost
