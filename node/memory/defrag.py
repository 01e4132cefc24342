"""Active defragmentation: data move out of sparse slabs, so that these become free (Redis: defrag.c).

Laws: a pass changes no value and no order. It waits while a forked child shares the memory. Fragmentation that a pass
could not mend starts no other one. The C extension does the moving (defrag.c); pure Python can't.
"""

from __future__ import annotations

import logging
from sys import getrefcount
from typing import TYPE_CHECKING

from ..config.kinds import ConfigError
from ..native.binding import native
from ..process.allocated import allocator_stats

if TYPE_CHECKING:
    from ..server import Server

log = logging.getLogger("pyredis")

IMPOSSIBLE = "Active defragmentation cannot be enabled: it requires the C extension and its allocator"

ELEMENTS_PER_CHECK = 64
"""So many elements are moved between two looks at the clock: 4 MB at most."""

FUTILE_SHARE = 16
"""A pass that moved less than this part of the fragmented bytes has found nothing to mend."""

_OWN_REFERENCES = 2
"""The pass's, and getrefcount's argument."""


class Defragmenter:
    """The reclaimer calls `step`. `cpu_percent` is the share of time that the running pass may have; 0: none runs."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._pending: list[tuple[object, int]] = []
        """The containers that the pass has yet to walk, each with where it goes on."""
        self.cpu_percent = 0
        self._lasting_bytes = 0
        """Fragmentation around what can't move."""
        self._at_start = self._at_reset = allocator_stats()
        self._started_ms = self._took_ms = 0
        server.config.on_change("activedefrag", self._configure)
        server.keyspace.on_flush.append(self.release)
        server.info.contribute("memory", lambda: {"active_defrag_running": self.cpu_percent})
        server.info.contribute("stats", self._info)
        server.info.on_reset.append(self._reset)

    @property
    def is_possible(self) -> bool:
        """Whether the process has the C extension, and its allocator."""
        return self._server.allocated.is_current

    def _configure(self) -> None:
        if self._server.config.activedefrag and not self.is_possible:
            raise ConfigError(IMPOSSIBLE)

    def warn_if_unsupported(self) -> None:
        if self._server.config.activedefrag and not self.is_possible:
            log.warning(IMPOSSIBLE)

    def step(self, duration_ns: int) -> bool:
        """step(duration_ns) -> whether there is more to do now. It begins a pass if one is due."""
        server = self._server
        if not (server.config.activedefrag and self.is_possible):
            self._end()
            return False
        self.release()
        if server.persistence.shares_memory or server.loading:
            return False
        self.cpu_percent = max(self.cpu_percent, self._wanted_percent())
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
            self._lasting_bytes = min(before.fragmented_bytes, now.fragmented_bytes)
        self._end()
        return False

    def release(self) -> None:
        """release(): the pass keeps nothing in memory that was deleted. O(depth of the data)."""
        pending, at = self._pending, 0
        while at < len(pending):  # a container stands before its elements, which go with it
            if getrefcount(pending[at][0]) > _OWN_REFERENCES:
                at += 1
            else:
                del pending[at]
        if not pending:
            self._end()

    def _wanted_percent(self) -> int:
        """0 below the thresholds; between them it rises from cycle-min to cycle-max (Redis: computeDefragCycles)."""
        config = self._server.config
        fragmented_bytes = allocator_stats().fragmented_bytes
        self._lasting_bytes = min(self._lasting_bytes, fragmented_bytes)
        fragmented_bytes -= self._lasting_bytes
        above = 100 * fragmented_bytes / self._server.allocated.measure() - config.active_defrag_threshold_lower
        if fragmented_bytes < config.active_defrag_ignore_bytes or above < 0:
            return 0
        share = min(1, above / max(1, config.active_defrag_threshold_upper - config.active_defrag_threshold_lower))
        least = config.active_defrag_cycle_min
        return int(least + share * (config.active_defrag_cycle_max - least))

    def _begin(self) -> None:
        self._at_start, self._started_ms = allocator_stats(), self._server.clock.now_ms
        for database in filter(None, self._server.keyspace.databases):
            self._pending += [(database.slots, 0), (database.expires, 0), (database.subexpires, 0)]

    def _end(self) -> None:
        self._took_ms += self._running_ms()
        self._pending.clear()
        self.cpu_percent = 0

    def _running_ms(self) -> int:
        return self._server.clock.now_ms - self._started_ms if self.cpu_percent else 0

    def _info(self) -> dict[str, object]:
        now = allocator_stats()
        return {
            "active_defrag_hits": now.hits - self._at_reset.hits,
            "active_defrag_misses": now.misses - self._at_reset.misses,
            "total_active_defrag_time": self._took_ms + self._running_ms(),
            "current_active_defrag_time": self._running_ms(),
        }

    def _reset(self) -> None:
        self._at_reset, self._took_ms = allocator_stats(), 0
