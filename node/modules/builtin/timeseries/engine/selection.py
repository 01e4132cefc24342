"""The cluster-wide commands. Each shard runs a `Scan`, and the node that received the command a `Merger`."""

from itertools import chain, islice
from operator import itemgetter
from typing import Any, Final, NamedTuple

import numpy as np
from pyredis_cluster.node.modules.api import Context, Database

from ..base import TimeSeries
from .arguments import Selection
from .chunks import TIME, VALUE
from .compaction import open_view
from .query import Rows, View, reduce
from .reads import Budget, encode_labels, encode_rows, encode_sample
from .series import Labels
from .slices import Steps, Timer

_SCAN_STEPS_MIN: Final = 4
_SHORT_READ_STEPS: Final = 6
"""A series that takes fewer steps is read at once. Its first blocks are small."""


class Match(NamedTuple):
    """A series with the labels that the reply needs. `data` is its last sample, or the arrays of `Rows` as bytes."""

    key: bytes
    labels: Labels
    data: Any


class Scan:
    """A shard's part of a query. It reads each series at some moment, and ends with those that match at the end.

    Attributes:
        relabeled: The keys that have been created, deleted, renamed or given other labels since the last slice.
    """

    def __init__(self, context: Context, database: Database, selection: Selection, candidates: list[bytes]) -> None:
        self.matches: dict[bytes, Match] = {}
        self.relabeled: set[bytes] = set()
        self.permissions_id = context.permissions_id
        self._database = database
        self._selection = selection
        self._wanted_labels = {*(selection.labels or ()), selection.group_by}
        self._pending = candidates
        self._reads: dict[bytes, Steps[None]] = {}
        """The unfinished reads by key."""
        self._slots = context.slots
        self._visited_by_slot: dict[int, list[bytes]] = {}
        self._budget = Budget()
        self._timer = Timer(context, _SCAN_STEPS_MIN)

    def advance(self, context: Context) -> bool:
        """Work for one time slice, or to the end if the caller cannot wait. Return whether `matches` is complete."""
        self._timer.start_slice()
        if moved := self._slots ^ context.slots:
            self._slots = context.slots
            for slot in [each for each in self._visited_by_slot if moved >> each & 1]:
                self._pending += self._visited_by_slot.pop(slot)
        while self.relabeled:  # All of them, so that writers cannot outrun the scan.
            self._visit(context, self.relabeled.pop())
            self._timer.count_step()
        self._timer.start_slice()
        while self._reads or self._pending:
            if self._reads:
                self._continue_read(*self._reads.popitem(), 1)
            else:
                self._visit(context, self._pending.pop())
            if self._timer.count_step() and context.can_wait:
                break
        return not (self._reads or self._pending)

    def _visit(self, context: Context, key: bytes) -> None:
        self.matches.pop(key, None)
        self._reads.pop(key, None)
        if (value := self._database.read_value(key, TimeSeries)) is None:
            return
        selection, labels, slot = self._selection, value.series.settings.labels, self._database.slot_of(key)
        self._visited_by_slot.setdefault(slot, []).append(key)
        if not (self._slots >> slot & 1 and all(each.matches(labels) for each in selection.filters)):
            return
        context.check_key(key)
        if selection.group_by is not None and selection.group_by not in labels:
            return
        self._budget.spend(_count_overhead(selection, labels))
        if selection.labels is not None:
            labels = {name: label for name, label in labels.items() if name in self._wanted_labels}
        view = open_view(context, key, value.series, latest=selection.query.latest)
        if selection.command in ("queryindex", "mget"):
            self.matches[key] = Match(key, labels, view.last if selection.command == "mget" else None)
        else:
            self._continue_read(key, self._read_range(key, labels, view), _SHORT_READ_STEPS)

    def _continue_read(self, key: bytes, steps: Steps[None], count: int) -> None:
        if len([*islice(steps, count)]) == count:
            self._reads[key] = steps

    def _read_range(self, key: bytes, labels: Labels, view: View) -> Steps[None]:
        times, columns = yield from self._budget.run(view, self._selection.query)
        self.matches[key] = Match(key, labels, [each.tobytes() for each in (times, *columns)])


def _count_overhead(selection: Selection, labels: Labels) -> int:
    """Count the key and each reported label as a value."""
    return 1 + len(labels if selection.labels is None else selection.labels)


class Merger:
    """Builds the reply from the shards' matches, in steps."""

    def __init__(self, context: Context, selection: Selection) -> None:
        self._context = context
        self._selection = selection
        self._protocol = context.protocol

    def merge(self, answers: list[list[Any]]) -> Steps[object]:
        """Return the reply, which is ordered by key or group."""
        groups = yield from self._collect(answers)
        if self._selection.command == "queryindex":
            return {*groups} if self._protocol == 3 else [*groups]
        entries, label = {}, self._selection.group_by
        for value in sorted(groups):
            members = groups.pop(value)
            if label is None:
                name = value
                parts = yield from self._encode_series(*members)
            else:
                name = b"%b=%b" % (label, value)
                parts = yield from self._encode_group({label: value}, members)
            entries[name] = self._context.encode(parts if self._protocol == 3 else (name, parts[0], parts[-1]))
            yield
        return entries if self._protocol == 3 else [*entries.values()]

    def _collect(self, answers: list[list[Any]]) -> Steps[dict[bytes, list[Match]]]:
        """Check the size of the result, and return the matches by the value of the GROUPBY label, or else by key."""
        selection, budget = self._selection, Budget()
        groups: dict[bytes, list[Match]] = {}
        for match in map(Match._make, sorted(chain.from_iterable(answers), key=itemgetter(0))):
            row_count = 0 if selection.command in ("queryindex", "mget") else len(match.data[0]) // TIME.itemsize
            budget.spend(_count_overhead(selection, match.labels) + row_count * selection.query.width)
            name = match.key if selection.group_by is None else match.labels[selection.group_by]
            groups.setdefault(name, []).append(match)
            yield
        return groups

    def _encode_series(self, match: Match) -> Steps[list[object]]:
        labels = self._encode_labels(match.labels)
        if self._selection.command == "mget":
            return [labels, encode_sample(match.data, self._protocol)]
        rows = yield from encode_rows(_unpack_rows([match]), self._protocol)
        return [labels, {"aggregators": self._selection.query.aggregators}, rows]

    def _encode_group(self, labels: Labels, members: list[Match]) -> Steps[list[object]]:
        query, reducer, keys = self._selection.query, self._selection.reducer, [each.key for each in members]
        if self._selection.labels:
            labels = dict({*members[0].labels.items()}.intersection(*(each.labels.items() for each in members)))
        if self._protocol == 2:
            labels |= {b"__reducer__": reducer.encode(), b"__source__": b",".join(keys)}
        reduced = yield from reduce(_unpack_rows(members), reducer)
        rows = yield from encode_rows(reduced.take(query.count, reverse=query.reverse), self._protocol)
        return [self._encode_labels(labels), {"reducers": [reducer]}, {"sources": keys}, rows]

    def _encode_labels(self, labels: Labels) -> object:
        names = self._selection.labels
        return encode_labels(labels if names is None else {name: labels.get(name) for name in names}, self._protocol)


def _unpack_rows(matches: list[Match]) -> Rows:
    """Return the rows of some matches, one after the other."""
    times, *columns = map(b"".join, zip(*[each.data for each in matches], strict=True))
    return Rows(np.frombuffer(times, TIME), [np.frombuffer(each, VALUE) for each in columns])
