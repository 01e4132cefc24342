"""LRU, LRM and LFU metadata, for eviction and the OBJECT command.

A key gets 32 bits of metadata on its first recorded access. The C extension stores them with the key, and pure Python
in `Database.access_metadata`. Until a policy or OBJECT needs them, nothing is recorded.
"""

from enum import Enum
from itertools import chain
from random import Random
from typing import TYPE_CHECKING, Final

from ...host.clock import Clock
from ...native.binding import overridden_in_c
from .slots import Keys

if TYPE_CHECKING:
    from .database import Database

RankedKey = tuple[int, "Database", bytes, int]
"""A key's eviction rank, its database, its name, and the metadata from which the rank was computed."""

METADATA_BITS: Final = 30
"""The bits above these hold the `AccessMetric`, so that a new policy does not mistake a time for a frequency."""

METADATA_MAX: Final = (1 << METADATA_BITS) - 1

TICK_SHIFT: Final = 4
"""Times are stored in ticks of 16 ms and wrap around after 198 days (Redis: seconds and 194 days)."""

FREQUENCY_INITIAL: Final = 5
FREQUENCY_MAX: Final = 255
FREQUENCY_BITS: Final = 8
"""The low bits hold the LFU counter. Above them is the minute of its last update, as in Redis."""

MINUTE_MS: Final = 60_000
MINUTE_MAX: Final = METADATA_MAX >> FREQUENCY_BITS

AHEAD_SHARE: Final = 256
"""A time up to this fraction of the range in the future counts as now, because the clock may have been set back."""


def _elapsed(now: int, then: int, maximum: int) -> int:
    """Return the time since `then` on a clock that wraps around after `maximum`."""
    elapsed = now - then & maximum
    return elapsed if elapsed < maximum - maximum // AHEAD_SHARE else 0


class AccessMetric(Enum):
    """What is recorded for each key. The C extension uses the same values."""

    USED = 1
    """The time of the last read or write, for the LRU policies and OBJECT IDLETIME."""
    MODIFIED = 2
    """The time of the last write, for the LRM policies."""
    FREQUENCY = 3
    """A logarithmic access counter (Redis: LFULogIncr), for the LFU policies and OBJECT FREQ."""


class Accesses:
    """Records accesses to keys and ranks keys for eviction, in O(1) per key.

    `log_factor` and `decay_minutes` are the directives lfu-log-factor and lfu-decay-time.
    """

    __slots__ = ("_rng", "_since_ms", "clock", "decay_minutes", "kind", "log_factor", "metric", "tracks_reads")

    def __init__(self, metric: AccessMetric, clock: Clock, rng: Random, since_ms: int) -> None:
        self.clock = clock
        self._rng = rng
        self.metric = metric
        self.kind: int = metric.value
        self._since_ms = since_ms
        """The assumed last access of a key without metadata."""
        self.tracks_reads = True
        """False under CLIENT NO-TOUCH, and while a forked child exists, when a read would copy a page."""
        self.log_factor = 10
        self.decay_minutes = 1

    @overridden_in_c("accesses_get")
    def get(self, database: Database, key: bytes) -> int:
        """Return the key's metadata, or -1."""
        metadata = database.access_metadata.get(key) or 0
        return metadata & METADATA_MAX if metadata >> METADATA_BITS == self.kind else -1

    @overridden_in_c("accesses__put")
    def _put(self, database: Database, key: bytes, metadata: int) -> None:
        """Set the key's metadata, if the key exists."""
        if database.get_raw(key) is not None:
            database.access_metadata[key] = self.kind << METADATA_BITS | metadata & METADATA_MAX

    def _tick(self) -> int:
        return self.clock.unix_ms >> TICK_SHIFT

    def _minute(self) -> int:
        return self.clock.unix_ms // MINUTE_MS

    def read(self, database: Database, key: bytes) -> None:
        """Record a lookup of the key."""
        if not self.tracks_reads:
            return
        if self.metric is AccessMetric.USED:
            self._put(database, key, self._tick())
        elif self.metric is AccessMetric.FREQUENCY:
            frequency = self.frequency(database, key)
            above = max(0, frequency - FREQUENCY_INITIAL)
            if frequency < FREQUENCY_MAX and self._rng.random() * (above * self.log_factor + 1) < 1:
                frequency += 1
            self.set_frequency(database, key, frequency)

    def record_write(self, database: Database, key: bytes) -> None:
        """Record the creation or modification of the key."""
        if self.metric is AccessMetric.FREQUENCY:
            if self.get(database, key) < 0:
                self.set_frequency(database, key, FREQUENCY_INITIAL)
        elif self.tracks_reads or self.metric is AccessMetric.MODIFIED or self.get(database, key) < 0:
            self._put(database, key, self._tick())

    def last_ms(self, database: Database, key: bytes) -> int:
        """Return the Unix time of the last access or, under the LRM policies, of the last write."""
        metadata = self.get(database, key)
        return (
            self._since_ms
            if metadata < 0
            else self._tick() - _elapsed(self._tick(), metadata, METADATA_MAX) << TICK_SHIFT
        )

    def idle_ms(self, database: Database, key: bytes) -> int:
        return max(0, self.clock.unix_ms - self.last_ms(database, key))

    def set_idle(self, database: Database, key: bytes, idle_ms: int) -> None:
        """Backdate the key's last access by `idle_ms`, up to 99 days."""
        self._put(database, key, max(self.clock.unix_ms - idle_ms >> TICK_SHIFT, self._tick() - METADATA_MAX // 2))

    def frequency(self, database: Database, key: bytes) -> int:
        """Return the LFU counter (0 to 255), less one for each idle `decay_minutes` (Redis: LFUDecrAndReturn)."""
        metadata = self.get(database, key)
        if metadata < 0:
            return FREQUENCY_INITIAL
        elapsed = _elapsed(self._minute(), metadata >> FREQUENCY_BITS, MINUTE_MAX)
        return max(0, (metadata & FREQUENCY_MAX) - (elapsed // self.decay_minutes if self.decay_minutes else 0))

    def set_frequency(self, database: Database, key: bytes, frequency: int) -> None:
        self._put(database, key, self._minute() << FREQUENCY_BITS | frequency)

    @overridden_in_c("accesses_find_lowest")
    def find_lowest(self, database: Database, groups: list[Keys], count: int) -> list[RankedKey]:
        """Return the `count` lowest-ranked of some existing keys, lowest first. Keys that tie keep their order."""
        keys = [*chain.from_iterable(groups)]
        ranks = [self._rank(database, key) for key in keys]
        lowest = sorted(range(len(keys)), key=ranks.__getitem__)[:count]
        return [(ranks[at], database, keys[at], self.get(database, keys[at])) for at in lowest]

    def _rank(self, database: Database, key: bytes) -> int:
        """Return the key's eviction rank. Lower ranks are evicted first."""
        if self.metric is AccessMetric.FREQUENCY:
            return self.frequency(database, key)
        return (self.last_ms(database, key) >> TICK_SHIFT) - (self._since_ms >> TICK_SHIFT)  # Small ints sort faster.
