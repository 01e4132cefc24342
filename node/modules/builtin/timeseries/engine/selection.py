"""The cluster-wide commands. Each shard runs a `Scan`, and the node that received the command a `Merger`."""

from __future__ import annotations

from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

import numpy as np
from pyredis_cluster.node.modules.api import CommandError, Context, Database, EncodedReply, monotonic

from ..base import TIMEOUT_MS, TimeSeries
from .arguments import Selection
from .chunks import TIME, VALUE
from .compaction import open_view
from .query import Rows, View, reduce
from .reads import Budget, encode_labels, encode_rows, encode_sample
from .series import Labels

_SLICE_S: Final = 0.01
_ATOMIC_SHARE: Final = 8
"""A query that cannot pause gets an eighth of the time limit, because it blocks the node."""
_SCAN_STEPS_MIN: Final = 4
_MERGE_STEPS_MIN: Final = 32


class Match(NamedTuple):
    """A series with the labels that the reply needs. `data` is its last sample, or the arrays of `Rows` as bytes."""

    key: bytes
    labels: Labels
    data: Any


class _Timer:
    """Divides work into time slices, and limits their sum. The first `steps_min` steps are never interrupted."""

    def __init__(self, context: Context, steps_min: int) -> None:
        self._steps_left = steps_min
        self._limit_ms = TIMEOUT_MS.value / (1 if context.can_wait else _ATOMIC_SHARE)
        self._remaining_s = self._limit_ms / 1000
        self.start_slice()

    def start_slice(self) -> None:
        self._began_s = self._checked_s = monotonic()

    def count_step(self) -> bool:
        """Return whether the slice is over, or raise CommandError at the time limit."""
        previous_s, self._checked_s = self._checked_s, monotonic()
        self._remaining_s -= self._checked_s - previous_s
        self._steps_left -= 1
        if self._remaining_s < 0:
            raise CommandError(
                f"TSDB: the query takes more than {self._limit_ms:g} ms. Narrow it, or raise ts.timeout."
            )
        return self._steps_left <= 0 and self._checked_s - self._began_s > _SLICE_S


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
        self._slots = context.slots
        self._visited_by_slot: dict[int, list[bytes]] = {}
        self._budget = Budget()
        self._timer = _Timer(context, _SCAN_STEPS_MIN)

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
        while self._pending:
            self._visit(context, self._pending.pop())
            if self._timer.count_step() and context.can_wait:
                break
        return not self._pending

    def _visit(self, context: Context, key: bytes) -> None:
        self.matches.pop(key, None)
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
        self.matches[key] = Match(key, labels, _read(selection, view, self._budget))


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


class Merger:
    """Builds the reply from the shards' matches, in time slices."""

    def __init__(self, context: Context, selection: Selection) -> None:
        self._context = context
        self._selection = selection
        self._protocol = context.protocol
        self._timer = _Timer(context, _MERGE_STEPS_MIN)

    async def merge(self, answers: list[list[Any]]) -> object:
        """Return the reply, which is ordered by key or group."""
        groups = await self._collect(answers)
        if self._selection.command == "queryindex":
            return {*groups} if self._protocol == 3 else [*groups]
        entries, label = {}, self._selection.group_by
        for value in sorted(groups):
            members = groups.pop(value)
            if label is None:
                name, parts = value, await self._encode_series(*members)
            else:
                name, parts = b"%b=%b" % (label, value), await self._encode_group({label: value}, members)
            entries[name] = self._context.encode(parts if self._protocol == 3 else (name, parts[0], parts[-1]))
            await self._end_step()
        return entries if self._protocol == 3 else [*entries.values()]

    async def _collect(self, answers: list[list[Any]]) -> dict[bytes, list[Match]]:
        """Check the size of the result, and return the matches by the value of the GROUPBY label, or else by key."""
        selection, budget = self._selection, Budget()
        groups: dict[bytes, list[Match]] = {}
        for match in map(Match._make, sorted(chain.from_iterable(answers), key=itemgetter(0))):
            row_count = 0 if selection.command in ("queryindex", "mget") else len(match.data[0]) // TIME.itemsize
            budget.spend(_count_overhead(selection, match.labels) + row_count * selection.query.width)
            name = match.key if selection.group_by is None else match.labels[selection.group_by]
            groups.setdefault(name, []).append(match)
            await self._end_step()
        return groups

    async def _encode_series(self, match: Match) -> list[object]:
        labels = self._encode_labels(match.labels)
        if self._selection.command == "mget":
            return [labels, encode_sample(match.data, self._protocol)]
        rows = await self._encode_rows(_unpack_rows([match]))
        return [labels, {"aggregators": self._selection.query.aggregators}, rows]

    async def _encode_group(self, labels: Labels, members: list[Match]) -> list[object]:
        query, reducer, keys = self._selection.query, self._selection.reducer, [each.key for each in members]
        if self._selection.labels:
            labels = dict({*members[0].labels.items()}.intersection(*(each.labels.items() for each in members)))
        if self._protocol == 2:
            labels |= {b"__reducer__": reducer.encode(), b"__source__": b",".join(keys)}
        rows = await self._encode_rows(reduce(_unpack_rows(members), reducer).take(query.count, reverse=query.reverse))
        return [self._encode_labels(labels), {"reducers": [reducer]}, {"sources": keys}, rows]

    def _encode_labels(self, labels: Labels) -> object:
        names = self._selection.labels
        return encode_labels(labels if names is None else {name: labels.get(name) for name in names}, self._protocol)

    async def _encode_rows(self, rows: Rows) -> EncodedReply:
        pieces = []
        for piece in encode_rows(rows, self._protocol):
            pieces.append(piece)
            await self._end_step()
        return EncodedReply(b"".join(pieces))

    async def _end_step(self) -> None:
        if self._timer.count_step():
            await self._context.pause()
            self._timer.start_slice()


def _unpack_rows(matches: list[Match]) -> Rows:
    """Return the rows of some matches, one after the other."""
    times, *columns = map(b"".join, zip(*[each.data for each in matches], strict=True))
    return Rows(np.frombuffer(times, TIME), [np.frombuffer(each, VALUE) for each in columns])
