"""Active defragmentation: move data out of sparse slabs so that they can be freed (Redis: defrag.c).

A pass changes no values and no iteration order, and pauses while a forked child shares memory. Fragmentation that one
pass could not remove does not trigger another. Requires the C extension, which does the moving.
"""

import logging
from collections.abc import Callable
from sys import getrefcount

from ...config.config import Config
from ...config.kinds import ConfigError
from ...host.allocated import Allocated, allocator_stats
from ...native.binding import native
from ...storage.keyspace.keyspace import Keyspace

log = logging.getLogger("pyredis")

UNSUPPORTED_MESSAGE = "Active defragmentation cannot be enabled: it requires the C extension and its allocator"

ELEMENTS_PER_CHECK = 64
"""The number of elements moved between clock checks: at most 4 MB."""

FUTILE_SHARE = 16
"""A pass is considered futile if it moves less than 1/FUTILE_SHARE of the fragmented bytes."""

_OWN_REFERENCES = 2
"""The references held by the pass and by the argument of `getrefcount`."""


class Defragmenter:
    """Runs passes in steps, driven by `reclaiming.Reclaimer`. `cpu_percent` is the CPU budget, or 0 if idle."""

    def __init__(self, config: Config, keyspace: Keyspace, allocated: Allocated, must_wait: Callable[[], bool]) -> None:
        self._config = config
        self._keyspace = keyspace
        self._clock = keyspace.clock
        self._allocated = allocated
        self._must_wait = must_wait
        self._pending: list[tuple[object, int]] = []
        """The containers still to be scanned, each with its cursor."""
        self.cpu_percent = 0
        self._unmovable_bytes = 0
        """Fragmentation caused by blocks that cannot move."""
        self._at_start = self._at_reset = allocator_stats()
        self._started_ms = self._took_ms = 0
        self._config.on_change("activedefrag", self._configure)
        self._keyspace.on_flush.append(self.release)

    @property
    def is_possible(self) -> bool:
        """Whether the C extension's allocator is installed."""
        return self._allocated.is_current

    def _configure(self) -> None:
        if self._config.activedefrag and not self.is_possible:
            raise ConfigError(UNSUPPORTED_MESSAGE)

    def warn_if_unsupported(self) -> None:
        if self._config.activedefrag and not self.is_possible:
            log.warning(UNSUPPORTED_MESSAGE)

    def step(self, duration_ns: int) -> bool:
        """Defragment for `duration_ns`, starting a pass if one is due. Return whether more work is ready."""
        if not (self._config.activedefrag and self.is_possible):
            self._end()
            return False
        self.release()
        if self._must_wait():
            return False
        self.cpu_percent = max(self.cpu_percent, self._target_cpu_percent())
        if not self.cpu_percent:
            return False
        if not self._pending:
            self._begin()
        assert native is not None
        native.defragment(self._pending, ELEMENTS_PER_CHECK, duration_ns)
        if self._pending:
            return True
        before, now = self._at_start, allocator_stats()
        if (now.moved_bytes - before.moved_bytes) * FUTILE_SHARE < now.fragmented_bytes:
            self._unmovable_bytes = min(before.fragmented_bytes, now.fragmented_bytes)
        self._end()
        return False

    def release(self) -> None:
        """Drop the pass's references to deleted containers, so that they are freed. O(nesting depth)."""
        pending, index = self._pending, 0
        while index < len(pending):  # A container precedes its elements, so dropping it releases them too.
            if getrefcount(pending[index][0]) > _OWN_REFERENCES:
                index += 1
            else:
                del pending[index]
        if not pending:
            self._end()

    def _target_cpu_percent(self) -> int:
        """Return the CPU budget: 0 below the thresholds, then cycle-min to cycle-max (Redis: computeDefragCycles)."""
        config = self._config
        fragmented_bytes = allocator_stats().fragmented_bytes
        self._unmovable_bytes = min(self._unmovable_bytes, fragmented_bytes)
        fragmented_bytes -= self._unmovable_bytes
        above = 100 * fragmented_bytes / self._allocated.measure() - config.active_defrag_threshold_lower
        if fragmented_bytes < config.active_defrag_ignore_bytes or above < 0:
            return 0
        share = min(1, above / max(1, config.active_defrag_threshold_upper - config.active_defrag_threshold_lower))
        least = config.active_defrag_cycle_min
        return int(least + share * (config.active_defrag_cycle_max - least))

    def _begin(self) -> None:
        self._at_start, self._started_ms = allocator_stats(), self._clock.monotonic_ms
        for database in filter(None, self._keyspace.databases):
            self._pending += [(database.slots, 0), (database.subexpires, 0)]

    def _end(self) -> None:
        self._took_ms += self._running_ms()
        self._pending.clear()
        self.cpu_percent = 0

    def _running_ms(self) -> int:
        return self._clock.monotonic_ms - self._started_ms if self.cpu_percent else 0

    def stats_fields(self) -> dict[str, object]:
        now = allocator_stats()
        return {
            "active_defrag_hits": now.hits - self._at_reset.hits,
            "active_defrag_misses": now.misses - self._at_reset.misses,
            "total_active_defrag_time": self._took_ms + self._running_ms(),
            "current_active_defrag_time": self._running_ms(),
        }

    def reset_stats(self) -> None:
        self._at_reset, self._took_ms = allocator_stats(), 0
