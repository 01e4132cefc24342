"""Compaction rules, which link a source series to its destinations.

A bucket is aggregated from the source's samples when it closes, and again if they change. A rule that is in effect has
never skipped a write: one that is too old for it is rejected, and one that finds the destination gone ends the rule.

Whatever depends on a second key is replicated as one TS._APPLY for each changed key, so a replay needs no permissions,
arithmetic or other keys. A new rule is replicated as TS._LINK with both keys, so that an import sees if it spans slots.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import groupby
from math import isnan, nan
from typing import Final

import numpy as np
from pyredis_cluster.node.modules.api import CommandError, Context, WritableKey, parse_float

from ..base import INVALID_TIMESTAMP, INVALID_VALUE, TIME_MAX_MS, TimeSeries, require_value
from .aggregation import Sample
from .arguments import parse_natural, parse_span
from .chunks import TIME
from .payload import deserialize_links, serialize_links
from .query import Query, View, run
from .series import Rule, Series
from .slices import finish

# New rules are journaled as TS._LINK, but earlier AOFs have the `ts.createrule` events.
_EVENTS: Final = frozenset(
    b"""ts.add ts.incrby ts.decrby ts.del ts.add:dest
    ts.createrule:src ts.createrule:dest ts.deleterule:src ts.deleterule:dest""".split()
)


def apply(context: Context, name: bytes, series: Series, event: bytes, *effect: bytes) -> None:
    """Make, report and replicate a change to one key."""
    event_count = 1
    match effect if event in _EVENTS else ():
        case (b"PUT", *pairs) if pairs and len(pairs) % 2 == 0:
            series.put([*map(_parse_sample, pairs[::2], pairs[1::2])])
            event_count = len(pairs) // 2
        case (b"REMOVE", *timestamps) if not series.rules:
            changes = [(parse_natural(each, INVALID_TIMESTAMP), None) for each in timestamps]
            series.delete_expired()
            series.samples.update(changes)
        case (b"DEL", start, end):
            series.delete(*parse_span(start, end))
        case (b"LINKS", links):
            series.source, series.rules = _parse_links(links)
        case _:
            raise CommandError("syntax error")
    for _ in range(event_count):
        context.mark_modified(name, event)
    context.replicate_as(b"TS._APPLY", name, event, *effect)


def _parse_sample(timestamp: bytes, value: bytes) -> Sample:
    return parse_natural(timestamp, INVALID_TIMESTAMP), nan if value == b"nan" else parse_float(value, INVALID_VALUE)


# Links


def link(context: Context, key: WritableKey[TimeSeries], other: WritableKey[TimeSeries], links: bytes) -> None:
    """Replace the rules of `key`, and make it the source of `other`."""
    source, destination = require_value(key).series, require_value(other).series
    parsed = _parse_links(links)
    source.delete_expired()
    source.source, source.rules = parsed
    destination.source, destination.rules = key.name, {}
    context.mark_modified(key.name, b"ts.createrule:src")
    context.mark_modified(other.name, b"ts.createrule:dest")
    context.replicate_as(b"TS._LINK", key.name, other.name, links)


def _parse_links(links: bytes) -> tuple[bytes | None, dict[bytes, Rule]]:
    try:
        return deserialize_links(links)
    except ValueError:
        raise CommandError("TSDB: invalid compaction rules") from None


def find_source(context: Context, name: bytes, series: Series) -> Series | None:
    linked = None if series.source is None else context.read_linked(name, series.source, TimeSeries)
    return linked.series if linked is not None and name in linked.series.rules else None


def find_destinations(context: Context, name: bytes, series: Series) -> dict[bytes, Series]:
    """Return the destinations of the rules that are in effect."""
    linked = {each: context.read_linked(name, each, TimeSeries) for each in series.rules}
    return {each: value.series for each, value in linked.items() if value is not None and value.series.source == name}


def find_rules(context: Context, name: bytes, series: Series) -> dict[bytes, Rule]:
    return {each: series.rules[each] for each in find_destinations(context, name, series)}


def create_rule(context: Context, key: WritableKey[TimeSeries], other: WritableKey[TimeSeries], rule: Rule) -> None:
    if key.name == other.name:
        raise CommandError("TSDB: the source key and destination key should be different")
    source, destination = require_value(key).series, require_value(other).series
    if find_source(context, key.name, source):
        raise CommandError("TSDB: the source key already has a source rule")
    if find_source(context, other.name, destination):
        raise CommandError("TSDB: the destination key already has a src rule")
    if find_destinations(context, other.name, destination):
        raise CommandError("TSDB: the destination key already has a dst rule")
    rules, first_ms = find_rules(context, key.name, source), min(source.samples.last_ms + 1, TIME_MAX_MS)
    rules[other.name] = rule._replace(open_ms=rule.bucket_start(first_ms), writable_from_ms=first_ms, first_ms=first_ms)
    link(context, key, other, serialize_links(None, rules))


def delete_rule(context: Context, key: WritableKey[TimeSeries], other: bytes) -> None:
    source = require_value(key).series
    destinations = find_destinations(context, key.name, source)
    if other not in destinations:
        raise CommandError("TSDB: compaction rule does not exist")
    destination = destinations.pop(other)
    _keep_rules(context, key.name, source, destinations)
    apply(context, other, destination, b"ts.deleterule:dest", b"LINKS", serialize_links(None, {}))


def _keep_rules(context: Context, name: bytes, series: Series, destinations: Collection[bytes]) -> None:
    """End all rules but those for `destinations`."""
    if len(destinations) < len(series.rules):
        rules = {each: series.rules[each] for each in destinations}
        apply(context, name, series, b"ts.deleterule:src", b"LINKS", serialize_links(None, rules))


# Samples


def open_view(context: Context, name: bytes, series: Series, *, latest: bool) -> View:
    """Return the samples that have not expired and, with `latest`, the aggregate of the source's open bucket."""
    extra = None
    if latest and series.source is not None and (source := find_source(context, name, series)):
        context.check_key(series.source)
        rule = source.rules[name]
        found = _aggregate(View(source.samples, source.needed_from_ms), rule, [rule.open_ms])
        extra = found[0] if found and found[0][0] > series.samples.last_ms else None
    return View(series.samples, series.retained_from_ms, extra)


def open_destinations(context: Context, name: bytes, series: Series) -> dict[bytes, Series]:
    """Return the destinations, or raise CommandError if the caller cannot write to one of them."""
    destinations = find_destinations(context, name, series)
    for each in destinations:
        context.check_key(each, write=True)
    return destinations


def check_writable(series: Series, destinations: Iterable[bytes], from_ms: int) -> None:
    """Raise CommandError if a destination cannot follow a change from `from_ms` on."""
    retained_from_ms = series.retained_from_ms
    for each in destinations:
        if from_ms < (limit_ms := max(series.rules[each].writable_from_ms, retained_from_ms)):
            raise CommandError(
                f"TSDB: the samples before {limit_ms} are final, because they precede a compaction rule or have been "
                "older than the retention period. To change them, delete the rule first."
            )


def store(context: Context, name: bytes, series: Series, event: bytes, samples: list[Sample]) -> None:
    """Store samples that need no compaction."""
    if samples:
        apply(context, name, series, event, b"PUT", *[b"%r" % number for sample in samples for number in sample])


def put(
    context: Context,
    name: bytes,
    series: Series,
    event: bytes,
    samples: list[Sample],
    destinations: dict[bytes, Series],
) -> None:
    """Store ascending samples, and write each bucket that they close or change once."""
    _keep_rules(context, name, series, destinations)
    source, rules = View(series.samples, series.needed_from_ms), {**series.rules}
    times = [time_ms for time_ms, _ in samples]
    erased = [at for at, value in samples if isnan(value) and _has_number(series, at)]
    changed_numbers = sorted(erased + [at for at, value in samples if not isnan(value)])
    store(context, name, series, event, samples)
    for each, rule in rules.items():
        destination, open_ms = destinations[each], series.rules[each].open_ms
        due = [rule.open_ms, *times, *_find_neighbors(source, rule, changed_numbers)]
        if not (closed := [at for at in due if at < open_ms]):
            continue
        buckets = _aggregate(source, rule, closed)
        touched = np.array([rule.bucket_start(at) for at in erased if at < open_ms], TIME)
        if erased and (emptied := np.setdiff1d(touched, np.array([at for at, _ in buckets], TIME)).tolist()):
            apply(context, each, destination, b"ts.del", b"REMOVE", *[b"%d" % at for at in emptied])
        store(context, each, destination, b"ts.add:dest", buckets)


def delete(context: Context, name: bytes, series: Series, from_ms: int, to_ms: int) -> None:
    """Delete a range that has samples, and update the closed buckets from the first to the last of them."""
    destinations = open_destinations(context, name, series)
    check_writable(series, destinations, from_ms)
    (first, _), (last, _) = (next(series.samples.scan(from_ms, to_ms, reverse=each)) for each in (False, True))
    ends = [int(first[0]), int(last[-1])]
    _keep_rules(context, name, series, destinations)
    source, rules = View(series.samples, series.needed_from_ms), {**series.rules}
    apply(context, name, series, b"ts.del", b"DEL", *(b"%d" % each for each in ends))
    for each, rule in rules.items():
        destination, due = destinations[each], [*ends, *_find_neighbors(source, rule, ends)]
        buckets = _aggregate(source, rule, [at for at in due if at < rule.open_ms])
        from_ms, to_ms = rule.bucket_start(ends[0]), min(ends[1], rule.open_ms - 1)
        kept_count = sum(from_ms <= at <= to_ms and destination.samples.get(at) is not None for at, _ in buckets)
        if destination.samples.count(from_ms, to_ms) > kept_count:
            apply(context, each, destination, b"ts.del", b"DEL", b"%d" % from_ms, b"%d" % to_ms)
        store(context, each, destination, b"ts.add:dest", buckets)


def _has_number(series: Series, time_ms: int) -> bool:
    return (value := series.samples.get(time_ms)) is not None and not isnan(value)


def _find_neighbors(source: View, rule: Rule, changed: list[int]) -> Iterator[int]:
    """For `twa`, yield the times of the numbers around some ascending times, since their buckets depend on those."""
    if rule.aggregator != "twa":
        return
    for group in source.samples.group_nearby(changed):
        for edge_ms, before in (group[0], True), (group[-1], False):
            if sample := source.find_number(edge_ms, before=before):
                yield sample[0]
        if group[1:] and (blocks := [*source.scan(Query(), group[0], group[-1])]):
            numbers = np.concatenate([times[~np.isnan(values)] for times, values in blocks])
            rows = np.union1d(numbers.searchsorted(group) - 1, numbers.searchsorted(group, "right"))
            yield from numbers[rows[(rows >= 0) & (rows < len(numbers))]].tolist()


def _aggregate(view: View, rule: Rule, due: list[int]) -> list[Sample]:
    """Aggregate the buckets that contain these times, in ascending order. Empty ones are left out."""
    buckets: list[Sample] = []
    for starts in view.samples.group_nearby([start for start, _ in groupby(sorted(map(rule.bucket_start, due)))]):
        span = max(rule.first_ms, starts[0]), rule.bucket_last(starts[-1])
        query = Query(*span, (rule.aggregator,), rule.bucket_ms, rule.align_ms)
        times, [values] = finish(run(view, query, twa_to_ms=TIME_MAX_MS))
        wanted = np.array(starts, TIME)
        is_due = wanted[wanted.searchsorted(times)] == times
        buckets += zip(times[is_due].tolist(), values[is_due].tolist(), strict=True)
    return buckets
