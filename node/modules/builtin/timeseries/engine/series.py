"""One time series: its settings, its samples and its side of the compaction rules."""

from math import isnan
from sys import getsizeof
from typing import Final, NamedTuple

import numpy as np

from ..base import TIME_MAX_MS
from .query import View
from .samples import Samples

POLICIES: Final = ("block", "first", "last", "min", "max", "sum")
ENCODINGS: Final = ("compressed", "uncompressed")
CHUNK_SIZES: Final = range(48, (1 << 20) + 1, 8)

_CHUNK_OVERHEAD_BYTES: Final = 250
_RULE_BYTES: Final = 200

Labels = dict[bytes, bytes]


class Settings(NamedTuple):
    """The options of TS.CREATE. `labels` is replaced, and never changed."""

    retention_ms: int = 0
    encoding: str = "compressed"
    chunk_bytes: int = 4096
    policy: str = "block"
    ignore_ms: int = 0
    ignore_difference: float = 0.0
    labels: Labels = {}


class Rule(NamedTuple):
    """A compaction rule.

    Attributes:
        open_ms: The start of the open bucket. Earlier ones are closed.
        writable_from_ms: The source rejects earlier writes, whose buckets could not be computed: they are from before
            the rule, or below a past retention limit.
        first_ms: Where the rule began. It aggregates no earlier sample.
    """

    aggregator: str
    bucket_ms: int
    align_ms: int
    open_ms: int = 0
    writable_from_ms: int = 0
    first_ms: int = 0

    def bucket_start(self, time_ms: int) -> int:
        return max(0, time_ms - (time_ms - self.align_ms) % self.bucket_ms)

    def bucket_last(self, time_ms: int) -> int:
        return min(TIME_MAX_MS, time_ms + (self.align_ms - time_ms - 1) % self.bucket_ms)


class Series:
    """A time series. Its methods use no other key.

    Attributes:
        samples: These include expired samples, until their whole chunk has expired and no rule needs it.
        rules: The rules by destination key. One is in effect only while that key names this one as its `source`.
        source: The key that is compacted into this one. A series with a source has no rules.
    """

    __slots__ = ("_is_unconditional", "rules", "samples", "settings", "source")

    def __init__(self, settings: Settings) -> None:
        self.samples = Samples()
        self.rules: dict[bytes, Rule] = {}
        self.source: bytes | None = None
        self._adopt(settings)

    def _adopt(self, settings: Settings) -> None:
        self.settings = settings
        self._is_unconditional = not (settings.policy == "last" and settings.ignore_ms)
        self.samples.set_layout(settings.chunk_bytes, compress=settings.encoding == "compressed")

    def copy_without_links(self) -> Series:
        copy = Series(self.settings)
        copy.samples = self.samples.copy()
        return copy

    @property
    def has_links(self) -> bool:
        return bool(self.rules) or self.source is not None

    @property
    def retained_from_ms(self) -> int:
        """The earliest timestamp that has not expired."""
        retention_ms = self.settings.retention_ms
        return max(0, self.samples.last_ms - retention_ms) if retention_ms else 0

    @property
    def needed_from_ms(self) -> int:
        """The earliest timestamp that has not expired, or that a bucket depends on which can still change."""
        if (last_ms := self._find_expired_twa_ms()) is None:
            return self._buckets_from_ms
        from_ms = min(rule.bucket_start(last_ms) for rule in self.rules.values() if rule.aggregator == "twa")
        previous = View(self.samples, 0).find_number(from_ms, before=True)
        return from_ms if previous is None else previous[0]

    def _find_expired_twa_ms(self) -> int | None:
        """Return the time of the last number in an expired bucket, whose `twa` still depends on the next number."""
        if not any(rule.aggregator == "twa" for rule in self.rules.values()):
            return None
        last = View(self.samples, 0).find_number(self._buckets_from_ms, before=True)
        return None if last is None else last[0]

    @property
    def _buckets_from_ms(self) -> int:
        from_ms = self.retained_from_ms
        return min((rule.bucket_start(min(from_ms, rule.open_ms)) for rule in self.rules.values()), default=from_ms)

    @property
    def size_bytes(self) -> int:
        samples, labels = self.samples, self.settings.labels
        parts = self, samples, samples.times, samples.values, *self.settings, *labels, *labels.values(), *self.rules
        chunks_bytes = sum(chunk.size_bytes + _CHUNK_OVERHEAD_BYTES for chunk in samples.chunks)
        return sum(map(getsizeof, parts)) + chunks_bytes + _RULE_BYTES * len(self.rules)

    def alter(self, settings: Settings) -> None:
        self.delete_expired()
        self._adopt(settings)

    def try_append(self, time_ms: int, value: float) -> bool:
        """Add a sample and return True if it is the latest, no policy applies to it, and it closes no bucket."""
        samples = self.samples
        if time_ms <= samples.last_ms or not self._is_unconditional:
            return False
        if self.rules and self.needs_compaction(time_ms):
            return False
        if self.settings.retention_ms and len(samples.times) == 1:  # A chunk has just been sealed.
            self._trim()
        samples.append(time_ms, value)
        return True

    def try_replace_last(self, time_ms: int, value: float) -> bool:
        """Replace the latest sample and return True if it has this time, and neither IGNORE nor a rule may apply."""
        if not 0 <= time_ms == self.samples.last_ms or self.has_links or self.settings.policy == "last":
            return False
        self.samples.values[-1] = value
        return True

    def needs_compaction(self, time_ms: int) -> bool:
        return any(self._is_due(rule, time_ms) for rule in self.rules.values())

    def _is_due(self, rule: Rule, time_ms: int) -> bool:
        """Return whether a sample at this time may close a bucket, change a closed one, or be rejected."""
        if time_ms < rule.writable_from_ms or not rule.open_ms <= time_ms <= rule.bucket_last(rule.open_ms):
            return True
        # A time-weighted average also depends on the first number after its bucket.
        samples = self.samples
        return rule.aggregator == "twa" and (not rule.open_ms <= samples.last_ms < time_ms or isnan(samples.values[-1]))

    def put(self, samples: list[tuple[int, float]]) -> None:
        """Add or replace samples, and open their buckets. Those that they close stay readable until the next write."""
        retained_from_ms, last_ms = self.retained_from_ms, max(time_ms for time_ms, _ in samples)
        if last_ms < retained_from_ms:
            return
        if retained_from_ms:
            samples = [sample for sample in samples if sample[0] >= retained_from_ms]
            self._trim()
        for name, rule in self.rules.items():
            if last_ms > rule.bucket_last(rule.open_ms):
                self.rules[name] = rule._replace(open_ms=rule.bucket_start(last_ms))
        self.samples.update(samples)

    def delete(self, from_ms: int, to_ms: int) -> None:
        """Delete a range. If that removes the latest samples, open the bucket after those that remain."""
        self.delete_expired()
        self.samples.delete(from_ms, to_ms)
        last_ms = self.samples.last_ms
        for name, rule in self.rules.items():
            next_ms = rule.bucket_last(last_ms) + 1 if last_ms >= 0 else 0
            self.rules[name] = rule._replace(open_ms=min(rule.open_ms, next_ms))

    def _trim(self) -> None:
        """Drop the chunks that are not needed, and any expired NaNs after the number that `twa` needs."""
        chunks, to_ms = self.samples.chunks, self._buckets_from_ms - 1
        if not chunks or chunks[0].last_ms > to_ms:
            return  # The rest decodes chunks, which is too slow for every write.
        self.samples.drop_chunks_before(self.needed_from_ms)
        last_ms = self._find_expired_twa_ms()
        if last_ms is not None and self.samples.count(last_ms + 1, to_ms):
            self.samples.delete(last_ms + 1, to_ms)

    def delete_expired(self) -> None:
        """Make expiry permanent, because a longer retention, a deletion or a new rule could undo it."""
        self.samples.delete(0, self.needed_from_ms - 1)
        kept_for_twa = [*self.samples.scan(0, self._buckets_from_ms - 1)]
        for times, values in kept_for_twa:  # It needs only the numbers.
            self.samples.update((time_ms, None) for time_ms in times[np.isnan(values)].tolist())
        for name, rule in self.rules.items():
            self.rules[name] = rule._replace(writable_from_ms=max(rule.writable_from_ms, self.retained_from_ms))
