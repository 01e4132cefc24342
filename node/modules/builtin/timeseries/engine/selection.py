"""The cluster-wide commands. Each shard runs `select`, and the node that received the command runs `merge`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any, NamedTuple

import numpy as np
from pyredis_cluster.node.modules.api import Context

from ..base import INDEX
from .arguments import Selection
from .chunks import TIME, VALUE
from .compaction import open_view
from .query import Rows, View, reduce
from .reads import Budget, encode_labels, encode_rows, encode_sample
from .series import Labels


class Match(NamedTuple):
    """A series with the labels that the reply needs. `data` is its last sample, or the arrays of `Rows` as bytes."""

    key: bytes
    labels: Labels
    data: Any

    def unpack_rows(self) -> Rows:
        return Rows(np.frombuffer(self.data[0], TIME), [np.frombuffer(each, VALUE) for each in self.data[1:]])


def select(context: Context, selection: Selection) -> list[Match]:
    matches, budget = [], Budget()
    wanted = {*(selection.labels or ()), selection.group_by}
    for key, series in INDEX.get(context).find(context, selection.filters):
        context.check_key(key)
        labels = series.settings.labels
        if selection.group_by is not None and selection.group_by not in labels:
            continue
        budget.spend(_count_overhead(selection, labels))
        if selection.labels is not None:
            labels = {name: value for name, value in labels.items() if name in wanted}
        view = open_view(context, key, series, latest=selection.query.latest)
        matches.append(Match(key, labels, _read(selection, view, budget)))
    return matches


def _read(selection: Selection, view: View, budget: Budget) -> object:
    if selection.command == "queryindex":
        return None
    if selection.command == "mget":
        return view.last
    times, columns = budget.run(view, selection.query)
    return [each.tobytes() for each in (times, *columns)]


def _count_overhead(selection: Selection, labels: Labels) -> int:
    """Count the key and each reported label as a value."""
    return 1 + len(labels if selection.labels is None else selection.labels)


def merge(selection: Selection, answers: list[list[Any]], protocol: int) -> object:
    """Return the reply, which is ordered by key."""
    matches = sorted((Match(*each) for answer in answers for each in answer), key=attrgetter("key"))
    budget = Budget()
    budget.spend(sum(_count_overhead(selection, each.labels) for each in matches))
    if selection.command == "queryindex":
        keys = [each.key for each in matches]
        return {*keys} if protocol == 3 else keys
    if selection.command != "mget":
        budget.spend(sum(len(each.data[0]) for each in matches) // TIME.itemsize * selection.query.width)
    if selection.group_by is None:
        entries = {each.key: _encode_series(selection, each, protocol) for each in matches}
    else:
        entries = dict(_encode_groups(selection, selection.group_by, matches, protocol))
    return entries if protocol == 3 else [(name, parts[0], parts[-1]) for name, parts in entries.items()]


def _choose_labels(selection: Selection, labels: Labels) -> Mapping[bytes, bytes | None]:
    return labels if selection.labels is None else {name: labels.get(name) for name in selection.labels}


def _encode_series(selection: Selection, match: Match, protocol: int) -> list[object]:
    labels = encode_labels(_choose_labels(selection, match.labels), protocol)
    if selection.command == "mget":
        return [labels, encode_sample(match.data, protocol)]
    return [labels, {"aggregators": selection.query.aggregators}, encode_rows(match.unpack_rows(), protocol)]


def _encode_groups(
    selection: Selection, label: bytes, matches: list[Match], protocol: int
) -> Iterator[tuple[bytes, list[object]]]:
    groups: dict[bytes, list[Match]] = {}
    for each in matches:
        groups.setdefault(each.labels[label], []).append(each)
    query, reducer = selection.query, selection.reducer
    for value, members in sorted(groups.items()):
        keys, labels = [each.key for each in members], {label: value}
        if selection.labels:
            labels = dict(set.intersection(*({*each.labels.items()} for each in members)))
        if protocol == 2:
            labels |= {b"__reducer__": reducer.encode(), b"__source__": b",".join(keys)}
        rows = reduce([each.unpack_rows() for each in members], reducer).take(query.count, reverse=query.reverse)
        head = encode_labels(_choose_labels(selection, labels), protocol), {"reducers": [reducer]}, {"sources": keys}
        yield b"%b=%b" % (label, value), [*head, encode_rows(rows, protocol)]
