"""The commands that change a series. A simple append is replicated as a command, with an explicit timestamp."""

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf, isfinite, isinf, isnan, nan
from typing import Final

from pyredis_cluster.node.modules.api import CommandError, Context, WritableKey, WrongTypeError, monotonic, parse_float

from ..base import INVALID_TIMESTAMP, TIMEOUT_MS, TimeSeries, require_value
from . import compaction
from .aggregation import Sample
from .arguments import AddOptions, AlterOptions, CreateOptions, IncrementOptions, parse_natural, parse_span
from .series import Series, Settings

TIMED_OUT: Final = CommandError("TSDB: the sample was not added within ts.timeout. Send it again, in a smaller batch.")
REPEATED_NAME_MAX_BYTES: Final = 1024
_DEFAULTS: Final = Settings()
_COMBINE: Final[dict[str, Callable[[float, float], float]]] = {"min": min, "max": max, "sum": operator.add}
_INVALID_INCREMENT: Final = "TSDB: invalid increase/decrease value"


def create(key: WritableKey[TimeSeries], args: Sequence[bytes]) -> None:
    settings = CreateOptions.read(args).to_settings(_DEFAULTS)
    try:
        exists = key.get() is not None
    except WrongTypeError:
        exists = True
    if exists:
        raise CommandError("TSDB: key already exists")
    key.set(TimeSeries(Series(settings)))


def alter(key: WritableKey[TimeSeries], args: Sequence[bytes]) -> None:
    stored = require_value(key)
    stored.series.alter(AlterOptions.read(args).to_settings(stored.series.settings))
    key.set(stored)


def add(context: Context, key: WritableKey[TimeSeries], time_ms: int, value: float, args: Sequence[bytes]) -> int:
    options = AddOptions.read(args)
    request = b"TS.ADD", key.name, b"%d" % time_ms, b"%r" % value, *args
    return _create_or_write(context, key, options, request, time_ms, value, options.on_duplicate)


def increment(
    context: Context, key: WritableKey[TimeSeries], command: bytes, text: bytes, args: Sequence[bytes]
) -> int:
    if not isfinite(amount := parse_float(text, _INVALID_INCREMENT)):
        raise CommandError(_INVALID_INCREMENT)
    options = IncrementOptions.read(args)
    time_ms = context.now_ms if options.timestamp == b"*" else parse_natural(options.timestamp, INVALID_TIMESTAMP)
    value = 0.0
    if (stored := key.get()) is not None and (samples := stored.series.samples).values:
        if time_ms < samples.last_ms:
            raise CommandError("TSDB: timestamp must be equal to or higher than the maximum existing timestamp")
        if isnan(value := samples.values[-1]):
            raise CommandError("TSDB: cannot increment/decrement NaN value")
    value = _check_overflow(value + amount if command == b"TS.INCRBY" else value - amount)
    if found := IncrementOptions.locate(args, 0, "timestamp"):  # It stays in its place, where it may end the labels.
        request = command, key.name, text, *args[: found[0]], b"%d" % time_ms, *args[found[0] + 1 :]
    else:
        request = command, key.name, text, b"TIMESTAMP", b"%d" % time_ms, *args
    return _create_or_write(context, key, options, request, time_ms, value, "last")


def delete(context: Context, key: WritableKey[TimeSeries], start: bytes, end: bytes) -> int:
    from_ms, to_ms = parse_span(start, end)
    series = (stored := require_value(key)).series
    count = series.samples.count(max(from_ms, series.retained_from_ms), to_ms)
    if count and series.rules:
        compaction.delete(context, key.name, series, from_ms, to_ms)
    elif count:
        series.delete(from_ms, to_ms)
        key.set(stored)
    return count


def _create_or_write(
    context: Context,
    key: WritableKey[TimeSeries],
    options: CreateOptions,
    request: Sequence[bytes],
    time_ms: int,
    value: float,
    policy: str | None,
) -> int:
    if (stored := key.get()) is not None:
        writer = Writer(context, request[0].lower())
        reply = writer.write(stored, request, time_ms, value, policy)
        writer.flush()
        return reply
    series = Series(options.to_settings(_DEFAULTS))
    _check_timestamp(time_ms)
    series.samples.append(time_ms, value)
    key.set(TimeSeries(series))
    context.replicate_as(*request)
    return time_ms


class Writer:
    """Writes the samples of one command to existing series. Call `flush` at the end.

    The outcome is that of writing them one by one, but chunks and buckets are not computed again for each.
    """

    def __init__(self, context: Context, event: bytes) -> None:
        self._context = context
        self._event = event
        self._batches: dict[bytes, _Batch] = {}
        self._position = 0
        self._ends_s = inf

    def watch[T](self, samples: Iterable[T]) -> Iterator[T]:
        """Start the time limit, and yield the command's samples until it is reached.

        A write cannot pause, and a primary that it blocked for `cluster-busy-timeout` would be replaced.
        """
        if not self._context.is_replaying:
            self._ends_s = monotonic() + TIMEOUT_MS.value / 1000
        for sample in samples:
            yield sample
            self._position += 1
            if monotonic() > self._ends_s:
                return

    def write(
        self, stored: TimeSeries, request: Sequence[bytes], time_ms: int, value: float, policy: str | None = None
    ) -> int:
        """Accept a sample as the policies allow, and return the reply. `request` is a command that does the same."""
        name, series, batches = request[1], stored.series, self._batches
        if name not in batches:
            for linked in stored.linked_keys() if batches else ():
                if linked in batches:  # Both sides of a rule write to its destination, so their order matters.
                    batches[linked].check_early_flush()
                    batches.pop(linked).flush()
            if series.try_append(time_ms, value) or (policy == "last" and series.try_replace_last(time_ms, value)):
                self._context.mark_modified(name, self._event)
                self._context.replicate_as(*request)
                return time_ms
            batches[name] = _Batch(self._context, name, series, self._event)
        return batches[name].add(time_ms, value, policy or series.settings.policy, self._position)

    def flush(self) -> dict[bytes, int]:
        """Store one batch, and others until the time limit.

        Returns:
            For each series whose batch is dropped, the position in `watch` from which its samples have had no effect.
        """
        dropped, has_time = {}, True
        for name, batch in self._batches.items():
            if batch.position is None:
                continue
            if has_time:
                batch.flush()
                has_time = monotonic() <= self._ends_s
            else:
                dropped[name] = batch.position
        return dropped


class _Batch:
    """The samples that one series has accepted, but not stored yet."""

    def __init__(self, context: Context, name: bytes, series: Series, event: bytes) -> None:
        self.position: int | None = None
        """Where the first of them is among the command's samples."""
        self._context = context
        self._name = name
        self._series = series
        self._event = event
        self._samples: list[Sample] = []
        self._values: dict[bytes, float] = {}
        """The same by timestamp, as bytes because clients could make the hashes of integers collide."""
        self._last_ms = series.samples.last_ms
        self._last_value = series.samples.values[-1] if series.samples.values else nan
        self._destinations: dict[bytes, Series] | None = None
        """None until a sample needs a compaction."""

    def add(self, time_ms: int, value: float, policy: str, position: int) -> int:
        series = self._series
        _check_timestamp(time_ms)
        if 0 < series.settings.retention_ms < self._last_ms - time_ms:
            raise CommandError("TSDB: Timestamp is older than retention")
        key = time_ms.to_bytes(8)
        if policy != "last":
            previous = self._values[key] if key in self._values else series.samples.get(time_ms)
            value = value if previous is None else _resolve_duplicate(policy, previous, value)
        elif self._is_near_last(time_ms, value) and not compaction.find_source(self._context, self._name, series):
            return self._last_ms
        if series.rules:
            self._check_rules(time_ms)
        if time_ms >= self._last_ms and self._destinations is None and not self._samples:
            self._store([(time_ms, value)])  # Whether the next sample needs a compaction may depend on this one.
        else:
            if self.position is None:
                self.position = position
            self._samples.append((time_ms, value))
            self._values[key] = value
        if time_ms >= self._last_ms:
            self._last_ms, self._last_value = time_ms, value
        return time_ms

    def check_early_flush(self) -> None:
        """Raise CommandError if alternating samples could journal the long name of a destination again and again."""
        if any(len(name) > REPEATED_NAME_MAX_BYTES for name in self._destinations or ()):
            raise CommandError("TSDB: the source has a rule with a long key name. Send this sample separately.")

    def flush(self) -> None:
        samples = sorted(self._samples, key=operator.itemgetter(0))
        if samples[1:] and self._series.settings.retention_ms:  # The second write drops what the first has expired.
            self._store(samples[:-1])
            self._store(samples[-1:])
        elif samples:
            self._store(samples)

    def _is_near_last(self, time_ms: int, value: float) -> bool:
        """Return whether IGNORE applies to a sample. It never does if a value is NaN."""
        settings = self._series.settings
        if settings.policy != "last" or not 0 <= time_ms - self._last_ms <= settings.ignore_ms:
            return False
        return abs(value - self._last_value) <= settings.ignore_difference

    def _check_rules(self, time_ms: int) -> None:
        context, series, destinations = self._context, self._series, self._destinations
        if destinations is None:
            if not series.needs_compaction(time_ms):
                return
            destinations = compaction.open_destinations(context, self._name, series)
        if not (context.is_replaying and time_ms > self._last_ms):  # 0.2.0 accepted and journaled any append.
            compaction.check_writable(series, destinations, time_ms)
        self._destinations = destinations

    def _store(self, samples: list[Sample]) -> None:
        if self._destinations is None:
            compaction.store(self._context, self._name, self._series, self._event, samples)
        else:
            compaction.put(self._context, self._name, self._series, self._event, samples, self._destinations)


def _check_timestamp(time_ms: int) -> None:
    if time_ms < 0:
        raise CommandError(f"{INVALID_TIMESTAMP}, must be a nonnegative integer")


def _resolve_duplicate(policy: str, previous: float, value: float) -> float:
    if policy == "block":
        raise CommandError("TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode")
    if policy == "first":
        return previous
    if isnan(previous) != isnan(value):
        raise CommandError(f"TSDB: Error at upsert, the policy {policy.upper()} cannot combine NaN with a number")
    return _check_overflow(_COMBINE[policy](previous, value))


def _check_overflow(value: float) -> float:
    if isinf(value):
        raise CommandError("TSDB: the resulting value would be infinite")
    return value
