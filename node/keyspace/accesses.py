"""When or how often each key was used, for the eviction policies that ask, and for OBJECT.

Law: a key has a note of 32 bits from its first use that is noted until it is deleted. The compiled data plane keeps it
in the key's own block (native/accesses.c), plain Python in `Database.notes`. While nobody asks no key gets one, and a
lookup costs one test.
"""

from __future__ import annotations

from enum import Enum
from random import Random
from typing import TYPE_CHECKING, Final

from ..clock import Clock
from ..native.binding import overridden_in_c

if TYPE_CHECKING:
    from .database import Database

NOTE_BITS: Final = 30
"""The bits above these say what is noted, so that another policy doesn't take a time for a frequency."""

NOTE_MAX: Final = (1 << NOTE_BITS) - 1

TICK_SHIFT: Final = 4
"""Times are noted in ticks of 16 ms, and begin anew after 198 days (Redis: seconds, 194 days)."""

FREQUENCY_INITIAL: Final = 5
FREQUENCY_MAX: Final = 255
FREQUENCY_BITS: Final = 8
"""A frequency is a note's lower bits; above them stands the minute when it was noted, as in Redis."""

MINUTE_MS: Final = 60_000
MINUTE_MAX: Final = NOTE_MAX >> FREQUENCY_BITS

AHEAD_SHARE: Final = 256
"""A note that is ahead by less than this part of its range counts as made now: the clock was set back."""


def _past(now: int, then: int, most: int) -> int:
    """The time since then, on a clock that begins anew after `most`."""
    past = now - then & most
    return past if past < most - most // AHEAD_SHARE else 0


class Noted(Enum):
    """What is known of the keys. The values are C's, too."""

    USED = 1
    """When a key was last read or written: the lru policies, OBJECT IDLETIME."""
    MODIFIED = 2
    """When it was last written: the lrm policies."""
    FREQUENCY = 3
    """How often it was used, logarithmically (Redis: LFULogIncr): the lfu policies, OBJECT FREQ."""


class Accesses:
    """`read` and `written` note a use; `idle_ms` and `frequency` tell; `rank` orders keys for eviction. All are O(1).

    `log_factor` and `decay_minutes` are redis.conf's lfu-log-factor and lfu-decay-time.
    """

    __slots__ = ("_rng", "_since_ms", "clock", "decay_minutes", "kind", "log_factor", "noted", "notes_reads")

    def __init__(self, noted: Noted, clock: Clock, rng: Random, since_ms: int) -> None:
        self.clock = clock
        self._rng = rng
        self.noted = noted
        self.kind: int = noted.value
        self._since_ms = since_ms
        """A key of which nothing is noted counts as last used then."""
        self.notes_reads = True
        """False under CLIENT NO-TOUCH; and beside a forked child, where a read would copy a page (Redis: lookupKey)."""
        self.log_factor = 10
        self.decay_minutes = 1

    @overridden_in_c("accesses__get")
    def _get(self, database: Database, key: bytes) -> int:
        """The key's note, or -1."""
        note = database.notes.get(key) or 0
        return note & NOTE_MAX if note >> NOTE_BITS == self.kind else -1

    @overridden_in_c("accesses__put")
    def _put(self, database: Database, key: bytes, note: int) -> None:
        """Nothing is noted of a key that isn't there."""
        if database.peek(key) is not None:
            database.notes[key] = self.kind << NOTE_BITS | note & NOTE_MAX

    def _tick(self) -> int:
        return self.clock.now_ms >> TICK_SHIFT

    def _minute(self) -> int:
        return self.clock.now_ms // MINUTE_MS

    def read(self, database: Database, key: bytes) -> None:
        """read(database, key): a command looked it up."""
        if not self.notes_reads:
            return
        if self.noted is Noted.USED:
            self._put(database, key, self._tick())
        elif self.noted is Noted.FREQUENCY:
            frequency = self.frequency(database, key)
            above = max(0, frequency - FREQUENCY_INITIAL)
            if frequency < FREQUENCY_MAX and self._rng.random() * (above * self.log_factor + 1) < 1:
                frequency += 1
            self.set_frequency(database, key, frequency)

    def written(self, database: Database, key: bytes) -> None:
        """written(database, key): its value changed, or the key came."""
        if self.noted is Noted.FREQUENCY:
            if self._get(database, key) < 0:
                self.set_frequency(database, key, FREQUENCY_INITIAL)
        elif self.notes_reads or self.noted is Noted.MODIFIED or self._get(database, key) < 0:
            self._put(database, key, self._tick())

    def last_ms(self, database: Database, key: bytes) -> int:
        """last_ms(database, key) -> Unix time when it was last used or, with the lrm policies, modified."""
        note = self._get(database, key)
        return self._since_ms if note < 0 else self._tick() - _past(self._tick(), note, NOTE_MAX) << TICK_SHIFT

    def idle_ms(self, database: Database, key: bytes) -> int:
        """idle_ms(database, key) -> how long ago that was."""
        return max(0, self.clock.now_ms - self.last_ms(database, key))

    def set_idle(self, database: Database, key: bytes, idle_ms: int) -> None:
        """set_idle(database, key, 60_000): as if it had last been used a minute ago. At most 99 days."""
        self._put(database, key, max(self.clock.now_ms - idle_ms >> TICK_SHIFT, self._tick() - NOTE_MAX // 2))

    def frequency(self, database: Database, key: bytes) -> int:
        """frequency(database, key) -> 0 to 255, less one for each idle `decay_minutes` (Redis: LFUDecrAndReturn)."""
        note = self._get(database, key)
        if note < 0:
            return FREQUENCY_INITIAL
        past = _past(self._minute(), note >> FREQUENCY_BITS, MINUTE_MAX)
        return max(0, (note & FREQUENCY_MAX) - (past // self.decay_minutes if self.decay_minutes else 0))

    def set_frequency(self, database: Database, key: bytes, frequency: int) -> None:
        """set_frequency(database, key, 5): so often it was used, as of now."""
        self._put(database, key, self._minute() << FREQUENCY_BITS | frequency)

    @overridden_in_c("accesses_rank")
    def rank(self, database: Database, key: bytes) -> int:
        """rank(database, key) -> the lower, the sooner it may go."""
        return self.frequency(database, key) if self.noted is Noted.FREQUENCY else self.last_ms(database, key)
