"""The index from labels to keys. A node builds it for a database when the first query needs it."""

from collections.abc import Iterator
from itertools import chain
from typing import Final

from pyredis_cluster.node.modules.api import (
    CommandError,
    Context,
    Database,
    NotReadyError,
    Observer,
    UnfinishedError,
    monotonic,
)

from ..base import TimeSeries
from .arguments import Filter, Selection
from .selection import Match, Scan
from .series import Labels

_KEYS_PER_STEP: Final = 256
_CATCH_UP_S: Final = 0.015
_CATCH_UP_MAX_S: Final = 2
"""How long a query works on an incomplete index itself: if it can wait, and if it cannot."""
_SCAN_IDLE_MAX_MS: Final = 2000
_INCOMPLETE: Final = "TSDB: the label index is being built"


class LabelIndex(Observer):
    """The labeled series of one database. A write only notes its key, until a query arrives or many have changed."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._labels: dict[bytes, Labels] = {}
        self._keys: dict[tuple[bytes, bytes], set[bytes]] = {}
        self._changed: set[bytes] = set()
        self._scans: dict[bytes, tuple[Scan, int]] = {}
        """The unfinished queries by ID, each with the time at which it counts as abandoned."""
        self._cursor: int | None = 0 if len(database) else None
        self._start_task()

    def on_key_changed(self, key: bytes) -> None:
        self._changed.add(key)
        if len(self._changed) >= _KEYS_PER_STEP and not self._has_task:
            self._start_task()

    def on_key_evicted(self, key: bytes) -> None:
        self._changed.discard(key)
        if key in self._labels:
            self._relabel(key, {})

    def on_tick(self) -> None:
        now_ms = self._database.monotonic_ms
        self._scans = {query_id: (scan, end_ms) for query_id, (scan, end_ms) in self._scans.items() if now_ms < end_ms}

    def select(self, context: Context, query_id: bytes, selection: Selection) -> list[Match]:
        """Begin or continue a query. Return the matches in the context's slots, or raise NotReadyError."""
        self._catch_up(can_wait=context.can_wait)
        scan, _ = self._scans.pop(query_id, (None, 0))
        if scan is None or scan.permissions_id is not context.permissions_id:
            scan = Scan(context, self._database, selection, self._find_candidates(selection.filters))
        if not scan.advance(context):
            self._scans[query_id] = scan, self._database.monotonic_ms + _SCAN_IDLE_MAX_MS
            raise UnfinishedError("TSDB: the query has not finished within fan-out-timeout-ms")
        return [*scan.matches.values()]

    def _find_candidates(self, filters: list[Filter]) -> list[bytes]:
        choices = [
            [self._keys.get((each.label, value), ()) for value in each.values] for each in filters if each.is_indexed
        ]
        return [*chain.from_iterable(min(choices, key=lambda sets: sum(map(len, sets))))]

    def _catch_up(self, *, can_wait: bool) -> None:
        ends_s = monotonic() + (_CATCH_UP_S if can_wait else _CATCH_UP_MAX_S)
        while not self._step():
            if monotonic() > ends_s:
                raise NotReadyError(_INCOMPLETE) if can_wait else CommandError(_INCOMPLETE)

    def _start_task(self) -> None:
        self._has_task = True
        self._database.start_task(self._maintain())

    def _maintain(self) -> Iterator[None]:
        while not self._step():
            yield
        self._has_task = False

    def _step(self) -> bool:
        """Index the changed keys, continue the initial scan, and return whether that is complete."""
        if self._cursor is not None:
            cursor, keys = self._database.scan(self._cursor, _KEYS_PER_STEP)
            self._cursor = cursor or None
            self._changed.update(keys)
        for key in self._changed:
            value = self._database.read_value(key, TimeSeries)
            labels = {} if value is None else value.series.settings.labels
            if (labels or None) is not self._labels.get(key):  # Equal labels may be those of another series.
                self._relabel(key, labels)
        self._changed.clear()
        return self._cursor is None

    def _relabel(self, key: bytes, labels: Labels) -> None:
        for scan, _ in self._scans.values():
            scan.relabeled.add(key)
        for pair in self._labels.pop(key, {}).items():
            self._keys[pair].remove(key)
            if not self._keys[pair]:
                del self._keys[pair]
        if labels:
            self._labels[key] = labels
        for pair in labels.items():
            self._keys.setdefault(pair, set()).add(key)
