"""Background reclaiming, in short slices: keys and fields of hashes whose time has come, keys that are evicted while
nobody writes, what was freed lazily, collections to be packed, idempotent IDs that are too old, pages of free memory,
and the room in sparse slabs.

Laws: a slice ends after SLICE_NS, so that no request waits much longer for it; between slices the node serves. Only a
primary that is neither paused, loading nor importing slots expires keys and fields, which it propagates as DEL and
HDEL.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING

import trio

from ..keyspace.expiry_rule import ExpiryPolicy
from ..keyspace.field_expiry import expire_due
from ..values.stream.idempotency import expire_some
from .defrag import Defragmenter
from .lazy_free import LazyFree

if TYPE_CHECKING:
    from ..server import Server

SLICE_NS = 1_000_000
FREEING_NS = 250_000
"""The part of a slice for what was freed lazily while requests come, which would notice a whole slice."""
FREEING_NOW_NS = 4_000_000
KEYS_PER_CHECK = 32
"""So many keys, or fields of a hash, are deleted between two looks at the clock."""

COLLECTIONS_PER_CHECK = 16
"""So many collections are packed between two looks at the clock."""

STREAMS_PER_SLICE = 64
"""So many streams with idempotent IDs are looked at in a slice."""

DEFRAG_INTERVAL_SECONDS = 0.5
"""So often the fragmentation is looked at while no pass runs."""

CPU_PERCENT = 25
CPU_PERCENT_PER_EFFORT = 2
"""The share of time spent on it while work remains, by active-expire-effort (Redis: expire.c)."""

PRESSING_CPU_PERCENT = 60
"""The share while writes come faster than keys are evicted, or collections are packed; and for idle freeing."""


def seconds_to_tick(interval_seconds: float) -> float:
    """seconds_to_tick(0.1) -> until the next multiple of that: what is periodic wakes an idle node together."""
    return interval_seconds - trio.current_time() % interval_seconds


async def _rest(took_ns: int, percent: int) -> None:
    """Wait so long that what took this time had that share of it."""
    await trio.sleep(took_ns / 1e9 * (100 - percent) / percent)


class Reclaimer:
    """`slice()` does one slice; `run()` repeats it, at once while work remains and `hz` times a second else."""

    def __init__(self, server: Server, counter_ns: Callable[[], int] = perf_counter_ns) -> None:
        self._server = server
        self._counter_ns = counter_ns
        self._next_database = 0
        self._reads = 0
        self._is_idle = False
        """Whether no request came between the last two slices."""
        self.active_expiry = True
        """False while DEBUG SET-ACTIVE-EXPIRE 0 holds."""
        self.lazy_free = LazyFree()
        server.keyspace.free_later = self.lazy_free.add
        self.defragmenter = Defragmenter(server)
        server.tasks += [self.run, self._defragment]

    def slice(self) -> bool:
        """slice() -> whether work remains. Takes SLICE_NS, or a little longer, at most."""
        has_time = self._for(SLICE_NS)
        reads = self._server.stats.reads_processed
        self._is_idle, self._reads = reads == self._reads, reads
        expiring = self._expires_keys() and self._server.reactor.batch(lambda: self._expire(has_time))
        evicting = self._server.reactor.batch(lambda: self._server.eviction.step(SLICE_NS))
        freeing = self.lazy_free.step(has_time if self._is_idle else self._for(FREEING_NS))
        expire_some(self._server.clock.now_ms, STREAMS_PER_SLICE)
        returning = not freeing and self._server.heap.step(self._for(FREEING_NS))
        return self._pack(has_time) or evicting or freeing or expiring or returning

    def free_now(self) -> None:
        """free_now(): what was freed lazily goes before somebody sees how much memory is in use, if it isn't much."""
        if self.lazy_free.is_busy:
            self.lazy_free.step(self._for(FREEING_NOW_NS))

    def _for(self, duration_ns: int) -> Callable[[], bool]:
        """_for(duration_ns) -> a function that says whether so much time has not passed yet."""
        ends_ns = self._counter_ns() + duration_ns
        return lambda: self._counter_ns() < ends_ns

    def _expires_keys(self) -> bool:
        server = self._server
        return (
            self.active_expiry
            and server.keyspace.expiry_policy is ExpiryPolicy.DELETE
            and not (server.loading or server.cron_paused)
            and not server.keyspace.importing_slots
        )

    def _expire(self, has_time: Callable[[], bool]) -> bool:
        """Delete due keys and fields of hashes, database after database -> whether more are due."""
        databases = self._server.keyspace.databases
        now_ms = self._server.clock.now_ms
        for _ in databases:
            database = databases[self._next_database]
            while (keys := database.expires.due(now_ms, KEYS_PER_CHECK)) is not None:
                for key in keys:
                    database.expire(key)
                if not has_time():
                    return True
            while database.subexpires and expire_due(database, KEYS_PER_CHECK):
                if not has_time():
                    return True
            self._next_database = (self._next_database + 1) % len(databases)
        return False

    def _pack(self, has_time: Callable[[], bool]) -> bool:
        """Pack collections that have been unpacked for a while -> whether there are more.

        While a forked child shares the memory they wait, unless there are too many: to write to a page copies it.
        """
        now_ms = self._server.clock.now_ms
        may_wait = self._server.persistence.shares_memory
        for database in self._server.keyspace.databases:
            if may_wait and not database.unpacked.is_pressing(len(database)):
                continue
            while keys := database.unpacked.due(now_ms, len(database), COLLECTIONS_PER_CHECK):
                for key in keys:
                    database.pack(key)
                if not has_time():
                    return True
        return False

    async def run(self) -> None:
        """run() until cancelled."""
        while True:
            await trio.sleep(seconds_to_tick(1 / max(1, self._server.config.hz)))
            with self._server.reactor.without_lingering():
                while took_ns := self._timed("expire-cycle", self.slice):
                    await _rest(took_ns, self._percent())

    async def _defragment(self) -> None:
        """As `run`, with a share of time of its own: expiry doesn't wait for the long rests of a slow pass."""
        while True:
            await trio.sleep(seconds_to_tick(DEFRAG_INTERVAL_SECONDS))
            while took_ns := self._timed("active-defrag-cycle", lambda: self.defragmenter.step(SLICE_NS)):
                await _rest(took_ns, self.defragmenter.cpu_percent)

    def _timed(self, event: str, work: Callable[[], bool]) -> int:
        """How many nanoseconds a slice took, if work remains; else 0."""
        self._server.clock.update()
        began_ns = self._counter_ns()
        more = work()
        took_ns = self._counter_ns() - began_ns
        self._server.observation.latency.add(event, took_ns)
        return took_ns if more else 0

    def _percent(self) -> int:
        """The share of time for what remains."""
        databases = self._server.keyspace.databases
        if (
            self._server.eviction.is_pressing
            or (self._is_idle and self.lazy_free.is_busy)
            or any(each.unpacked.is_pressing(len(each)) for each in databases)
        ):
            return PRESSING_CPU_PERCENT
        effort: int = self._server.config.active_expire_effort
        return CPU_PERCENT + CPU_PERCENT_PER_EFFORT * (effort - 1)
