"""The commands that change a series. One without links is replicated as a command, with an explicit timestamp."""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from math import isfinite, isinf, isnan
from typing import Final

from pyredis_cluster.node.modules.api import CommandError, Context, WritableKey, WrongTypeError, parse_float

from ..base import INVALID_TIMESTAMP, TimeSeries, require_value
from . import compaction
from .arguments import AddOptions, AlterOptions, CreateOptions, IncrementOptions, parse_natural, parse_span
from .series import Series, Settings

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


def add_to_existing(context: Context, key: WritableKey[TimeSeries], time_ms: int, value: float) -> int:
    request = b"TS.ADD", key.name, b"%d" % time_ms, b"%r" % value
    return _write(context, require_value(key).series, request, time_ms, value, None)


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
        return _write(context, stored.series, request, time_ms, value, policy)
    _check_timestamp(series := Series(options.to_settings(_DEFAULTS)), time_ms)
    series.put(time_ms, value)
    key.set(TimeSeries(series))
    context.replicate_as(*request)
    return time_ms


def _write(
    context: Context, series: Series, request: Sequence[bytes], time_ms: int, value: float, policy: str | None
) -> int:
    """Store a sample as the policies allow, and return the reply. `request` is a command that does the same."""
    event, name = request[0].lower(), request[1]
    if not series.try_append(time_ms, value):
        _check_timestamp(series, time_ms)
        policy = policy or series.settings.policy
        if (
            policy == "last"
            and _is_near_last(series, time_ms, value)
            and not compaction.find_source(context, name, series)
        ):
            return series.samples.last_ms
        if (previous := series.samples.get(time_ms)) is not None:
            value = _resolve_duplicate(policy, previous, value)
        if series.has_links:
            compaction.put(context, name, series, event, time_ms, value)
            return time_ms
        series.put(time_ms, value)
    context.mark_modified(name, event)
    context.replicate_as(*request)
    return time_ms


def _check_timestamp(series: Series, time_ms: int) -> None:
    if time_ms < 0:
        raise CommandError(f"{INVALID_TIMESTAMP}, must be a nonnegative integer")
    if time_ms < series.retained_from_ms:
        raise CommandError("TSDB: Timestamp is older than retention")


def _is_near_last(series: Series, time_ms: int, value: float) -> bool:
    """Return whether IGNORE applies to a sample. It never does if a value is NaN."""
    settings, samples = series.settings, series.samples
    if settings.policy != "last" or not samples.values or not 0 <= time_ms - samples.last_ms <= settings.ignore_ms:
        return False
    return abs(value - samples.values[-1]) <= settings.ignore_difference


def _resolve_duplicate(policy: str, previous: float, value: float) -> float:
    if policy == "block":
        raise CommandError("TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode")
    if policy not in _COMBINE:
        return previous if policy == "first" else value
    if isnan(previous) != isnan(value):
        raise CommandError(f"TSDB: Error at upsert, the policy {policy.upper()} cannot combine NaN with a number")
    return _check_overflow(_COMBINE[policy](previous, value))


def _check_overflow(value: float) -> float:
    if isinf(value):
        raise CommandError("TSDB: the resulting value would be infinite")
    return value
