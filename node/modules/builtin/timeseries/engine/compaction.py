"""Compaction rules, which link a source series to its destinations.

A bucket is aggregated from the source's samples when it closes, and again if they change. A rule that is in effect has
never skipped a write: one that is too old for it is rejected, and one that finds the destination gone ends the rule.

Whatever depends on a second key is replicated as one TS._APPLY for each changed key, so a replay needs no permissions,
arithmetic or other keys. A new rule is replicated as TS._LINK with both keys, so that an import sees if it spans slots.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from math import isnan, nan
from typing import Final

from pyredis_cluster.node.modules.api import CommandError, Context, WritableKey, parse_float

from ..base import INVALID_TIMESTAMP, INVALID_VALUE, TIME_MAX_MS, TimeSeries, require_value
from .aggregation import Sample
from .arguments import parse_natural, parse_span
from .payload import deserialize_links, serialize_links
from .query import Query, View, run
from .series import Rule, Series

# New rules are journaled as TS._LINK, but earlier AOFs have the `ts.createrule` events.
_EVENTS: Final = frozenset(
    b"""ts.add ts.incrby ts.decrby ts.del ts.add:dest
    ts.createrule:src ts.createrule:dest ts.deleterule:src ts.deleterule:dest""".split()
)


def apply(context: Context, name: bytes, series: Series, event: bytes, *effect: bytes) -> None:
    """Make, report and replicate a change to one key."""
    match effect if event in _EVENTS else ():
        case (b"PUT", timestamp, value):
            number = nan if value == b"nan" else parse_float(value, INVALID_VALUE)
            series.put(parse_natural(timestamp, INVALID_TIMESTAMP), number)
        case (b"DEL", start, end):
            series.delete(*parse_span(start, end))
        case (b"LINKS", links):
            series.source, series.rules = _parse_links(links)
        case _:
            raise CommandError("syntax error")
    context.mark_modified(name, event)
    context.replicate_as(b"TS._APPLY", name, event, *effect)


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
        found = _aggregate(View(source.samples, source.needed_from_ms), rule, rule.open_ms, rule.open_ms)
        extra = found[0] if found and found[0][0] > series.samples.last_ms else None
    return View(series.samples, series.retained_from_ms, extra)


def put(context: Context, name: bytes, series: Series, event: bytes, time_ms: int, value: float) -> None:
    """Store a sample, and update the buckets that it closes or changes."""
    effect = event, b"PUT", b"%d" % time_ms, b"%r" % value
    if not series.needs_compaction(time_ms):
        apply(context, name, series, *effect)
        return
    is_exempt = context.is_replaying and time_ms > series.samples.last_ms  # 0.2.0 accepted and journaled more appends.
    destinations = _open_destinations(context, name, series, TIME_MAX_MS if is_exempt else time_ms)
    changes_numbers = not isnan(value) or ((old := series.samples.get(time_ms)) is not None and not isnan(old))
    _change(context, name, series, destinations, (time_ms, time_ms), effect, changes_numbers=changes_numbers)


def delete(context: Context, name: bytes, series: Series, from_ms: int, to_ms: int) -> None:
    """Delete a range that has samples, and update the closed buckets from the first to the last of them."""
    destinations = _open_destinations(context, name, series, from_ms)
    (first, _), (last, _) = (next(series.samples.scan(from_ms, to_ms, reverse=each)) for each in (False, True))
    span = int(first[0]), int(last[-1])
    _change(context, name, series, destinations, span, (b"ts.del", b"DEL", *(b"%d" % each for each in span)))


def _change(
    context: Context,
    name: bytes,
    series: Series,
    destinations: dict[bytes, Series],
    span: tuple[int, int],
    effect: tuple[bytes, ...],
    *,
    changes_numbers: bool = True,
) -> None:
    """Apply an effect to the samples in `span`, and write the buckets that this closes or changes."""
    _keep_rules(context, name, series, destinations)
    source, rules = View(series.samples, series.needed_from_ms), {**series.rules}
    apply(context, name, series, *effect)
    for each, rule in rules.items():
        _rewrite(context, each, destinations[each], source, rule, span)
        due = [rule.open_ms] if span[0] > rule.bucket_last(rule.open_ms) else []
        if rule.aggregator == "twa" and changes_numbers:
            due += _find_neighbors(source, rule, span)
        for at_ms in due:
            _store(context, each, destinations[each], _aggregate(source, rule, at_ms, at_ms))


def _open_destinations(context: Context, name: bytes, series: Series, from_ms: int) -> dict[bytes, Series]:
    """Return the destinations, or raise CommandError if one of them cannot follow a change from `from_ms` on."""
    destinations = find_destinations(context, name, series)
    for each in destinations:
        context.check_key(each, write=True)
        if from_ms < (limit_ms := max(series.rules[each].writable_from_ms, series.retained_from_ms)):
            raise CommandError(
                f"TSDB: the samples before {limit_ms} are final, because they precede a compaction rule or have been "
                "older than the retention period. To change them, delete the rule first."
            )
    return destinations


def _rewrite(
    context: Context, name: bytes, destination: Series, source: View, rule: Rule, span: tuple[int, int]
) -> None:
    """Write or delete the closed buckets that overlap `span`."""
    from_ms, to_ms = rule.bucket_start(span[0]), min(span[1], rule.open_ms - 1)
    if from_ms > to_ms:
        return
    samples = _aggregate(source, rule, from_ms, to_ms)
    if destination.samples.count(from_ms, to_ms) > sum(destination.samples.get(at) is not None for at, _ in samples):
        apply(context, name, destination, b"ts.del", b"DEL", b"%d" % from_ms, b"%d" % to_ms)
    _store(context, name, destination, samples)


def _find_neighbors(source: View, rule: Rule, span: tuple[int, int]) -> Iterator[int]:
    """Yield a time in each closed bucket outside `span` whose `twa` depends on the numbers in it."""
    for edge_ms, before in zip(span, (True, False), strict=True):
        sample = source.find_neighbor(Query(), edge_ms, before=before)
        if sample and sample[0] < rule.open_ms and rule.bucket_start(sample[0]) != rule.bucket_start(edge_ms):
            yield sample[0]


def _aggregate(view: View, rule: Rule, from_ms: int, to_ms: int) -> list[Sample]:
    """Aggregate the buckets from that of `from_ms` to that of `to_ms`."""
    from_ms = max(rule.first_ms, rule.bucket_start(from_ms))
    query = Query(from_ms, rule.bucket_last(to_ms), (rule.aggregator,), rule.bucket_ms, rule.align_ms)
    times, [values] = run(view, query, twa_to_ms=TIME_MAX_MS)
    return [*zip(times.tolist(), values.tolist(), strict=True)]


def _store(context: Context, name: bytes, destination: Series, samples: list[Sample]) -> None:
    for time_ms, value in samples:
        apply(context, name, destination, b"ts.add:dest", b"PUT", b"%d" % time_ms, b"%r" % value)
