"""Background memory reclamation, in slices of `SLICE_NS` between which the node serves requests.

This covers active expiry, eviction while idle, lazy freeing, packing of collections, old idempotent IDs, returning
pages to the system and defragmentation. Only a primary that is not paused, loading or importing slots expires keys.
"""

from collections.abc import Callable
from dataclasses import dataclass

import trio

from ...host.clock import start_time_slice
from ...host.system import HOST
from ...networking.reactor import Reactor
from ...networking.traffic import Stats
from ...storage.keyspace.expiry_rule import ExpiryPolicy
from ...storage.lazy_free import LazyFree
from ...storage.types.hash.operations import expire_all_fields, expire_due
from ...storage.types.stream.idempotency import expire_idempotent_ids
from ..blocking import Blocking
from ..context import NodeContext
from ..observability.latency import LatencyMonitor
from .defrag import Defragmenter
from .eviction import Eviction
from .heap import Heap

SLICE_NS = 1_000_000
LAZY_FREE_NS = 250_000
"""The time for lazy freeing in each slice while clients are active."""
KEYS_PER_CHECK = 32
"""The number of keys or hash fields deleted between two clock readings."""

COLLECTIONS_PER_CHECK = 16
"""The number of collections packed between two clock readings."""

STREAMS_PER_SLICE = 64
"""The number of streams checked for expired idempotent IDs per slice."""

DEFRAG_INTERVAL_SECONDS = 0.5
"""How often fragmentation is checked between passes."""

CPU_PERCENT = 25
CPU_PERCENT_PER_EFFORT = 2
"""The share of CPU time while work remains, depending on active-expire-effort (Redis: expire.c)."""

URGENT_CPU_PERCENT = 60
"""The share while eviction or packing is falling behind, or while an idle node frees memory."""


def seconds_to_tick(interval_seconds: float) -> float:
    """Return the time until the next multiple of the interval, so that periodic tasks wake an idle node together."""
    return interval_seconds - trio.current_time() % interval_seconds


async def _throttle(took_ns: int, percent: int) -> None:
    """Sleep long enough for work of `took_ns` to take up only `percent` of the time."""
    await trio.sleep(took_ns / 1e9 * (100 - percent) / percent)


@dataclass(eq=False)
class Reclaimer:
    """Runs reclamation `hz` times a second, and continuously while work remains."""

    context: NodeContext
    blocking: Blocking
    reactor: Reactor
    stats: Stats
    latency: LatencyMonitor
    lazy_free: LazyFree
    defragmenter: Defragmenter
    eviction: Eviction
    heap: Heap

    def __post_init__(self) -> None:
        self._clock = self.context.clock
        self._keyspace = self.context.keyspace
        self._state = self.context.state
        self._next_database = 0
        self._reads = 0
        self._is_idle = False
        """Whether no request arrived between the last two slices."""
        self.active_expiry = True
        """False after DEBUG SET-ACTIVE-EXPIRE 0."""

    def slice(self) -> bool:
        """Work for about `SLICE_NS`. Return whether work remains."""
        has_time = start_time_slice(SLICE_NS)
        reads = self.stats.reads_processed
        self._is_idle, self._reads = reads == self._reads, reads
        expiring = self._expires_keys() and self.reactor.batch(lambda: self._expire(has_time))
        evicting = self.reactor.batch(lambda: self.eviction.step(SLICE_NS))
        freeing = self.lazy_free.step(has_time if self._is_idle else start_time_slice(LAZY_FREE_NS))
        expire_idempotent_ids(self._clock.unix_ms, STREAMS_PER_SLICE)
        returning = not freeing and self.heap.step(start_time_slice(LAZY_FREE_NS))
        return self._pack(has_time) or evicting or freeing or expiring or returning

    def expire_all(self) -> None:
        """Delete all expired keys and fields now, unless active expiry is suspended. O(keys with a TTL)."""
        if not self._expires_keys():
            return
        for database in self._keyspace.databases:  # `due` leaves a large bucket until all of its time has passed.
            expired = [(database.expiry_ms(key), key) for key in database.expires if database.is_expired(key)]
            for _, key in sorted(expired):
                database.expire(key)
            expire_all_fields(database)

    def _expires_keys(self) -> bool:
        return (
            self.active_expiry
            and self._keyspace.expiry_policy is ExpiryPolicy.DELETE
            and not (self._state.is_loading or self._state.is_cron_paused)
            and not self._keyspace.importing_slots
        )

    def _expire(self, has_time: Callable[[], bool]) -> bool:
        """Delete expired keys and fields in each database. Return whether more remain."""
        has_more = self._delete_due(has_time)
        if self._keyspace.ready:
            self.blocking.serve_ready()
        return has_more

    def _delete_due(self, has_time: Callable[[], bool]) -> bool:
        databases = self._keyspace.databases
        now_ms = self._clock.unix_ms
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
        """Pack collections that have been idle for a while. Return whether more remain.

        This waits for a forked child to exit if possible, because each write would copy a page.
        """
        now_ms = self._clock.monotonic_ms
        may_wait = self._state.shares_memory
        for database in self._keyspace.databases:
            if may_wait and not database.unpacked.is_behind(len(database)):
                continue
            while keys := database.unpacked.due(now_ms, len(database), COLLECTIONS_PER_CHECK):
                for key in keys:
                    database.pack(key)
                if not has_time():
                    return True
        return False

    async def run(self) -> None:
        """Reclaim memory until cancelled."""
        while True:
            await trio.sleep(seconds_to_tick(self._state.cron_slowdown / max(1, self.context.config.hz)))
            with self.reactor.without_lingering():
                while took_ns := self._timed("expire-cycle", self.slice):
                    await _throttle(took_ns, self._percent())

    async def run_defragmenter(self) -> None:
        """Defragment in a separate task, so that its long sleeps do not delay expiry."""
        while True:
            await trio.sleep(seconds_to_tick(DEFRAG_INTERVAL_SECONDS * self._state.cron_slowdown))
            while took_ns := self._timed("active-defrag-cycle", lambda: self.defragmenter.step(SLICE_NS)):
                await _throttle(took_ns, self.defragmenter.cpu_percent)

    def _timed(self, event: str, work: Callable[[], bool]) -> int:
        """Run one slice. Return its duration if work remains, otherwise 0."""
        self._clock.update()
        began_ns = HOST.monotonic_ns()
        more = work()
        took_ns = HOST.monotonic_ns() - began_ns
        self.latency.add(event, took_ns)
        return took_ns if more else 0

    def _percent(self) -> int:
        """Return the share of CPU time for the remaining work."""
        databases = self._keyspace.databases
        if (
            self.eviction.is_behind
            or (self._is_idle and self.lazy_free.is_busy)
            or any(each.unpacked.is_behind(len(each)) for each in databases)
        ):
            return URGENT_CPU_PERCENT
        effort: int = self.context.config.active_expire_effort
        return CPU_PERCENT + CPU_PERCENT_PER_EFFORT * (effort - 1)
