"""Keeping one index equal to its keys, in time slices."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from pyredis_cluster.node.modules.api import (
    CommandError,
    Database,
    NotReadyError,
    UnfinishedError,
    decode_text,
    monotonic,
)
from sortedcontainers import SortedList

from ..base import TIMEOUT_MS
from ..deadline import Deadline
from ..schema import Schema
from .index import Index

_SCAN_COUNT: Final = 64
_UNHURRIED_SHARE: Final = 4
"""A build or a purge gets a quarter of a step, since it need not keep pace with writers."""
_CATCH_UP_MS: Final = 15
"""How long a query that can wait works on an incomplete index itself."""
_LAG_MAX_MS: Final = 250
"""The indexing work by which writers may run ahead."""
_STALL_MAX_MS: Final = 500
"""The longest that keeping pace with them may occupy the node, well below the default `cluster-node-timeout`."""
_RETRY_MAX_MS: Final = 3000
"""A waiting query that has not returned after this time is taken to have ended."""


@dataclass
class _Build:
    """The progress of a scan of all keys.

    Attributes:
        is_extension: Whether the index is complete but for the fields that FT.ALTER has added.
        cursor: None once `keys` has the last keys.
    """

    is_extension: bool = False
    cursor: int | None = 0
    keys: list[bytes] = field(default_factory=list)
    scanned_count: int = 0


class Indexer:
    """An index, and the work that it needs: changed keys, expired keys, a build, and freeing deleted documents."""

    def __init__(self, database: Database, schema: Schema) -> None:
        self.index = Index(database, schema)
        self._database = database
        self._build: _Build | None = _Build()
        self._changed: set[bytes] = set()
        self._backlog = 0
        """The number of changed keys that the last time slice has left."""
        self._debt = 0
        """How many of those must be indexed to keep pace with the writers."""
        self._is_lagging = False
        self._was_overrun = False
        self._awaited_until_ms = 0
        self._expiries: dict[bytes, int] = {}
        self._expiry_queue: SortedList[tuple[int, bytes]] = SortedList()

    def on_key_changed(self, key: bytes) -> None:
        if key.startswith(self.index.schema.prefixes):
            self._changed.add(key)

    def on_key_evicted(self, key: bytes) -> None:
        if key in self._changed:
            self._changed.remove(key)
            self._backlog = min(self._backlog, len(self._changed))
            self._debt = min(self._debt, self._backlog)
            self.index.update(key)
            self._track_expiry(key)
            if self.index.deleted:
                self.index.purge_one()
                self.index.finish_updates()

    def extend(self, schema: Schema) -> None:
        """Begin to build the fields that a schema adds."""
        self._build = _Build(self._build is None or self._build.is_extension)
        self.index.extend(schema)

    def open(self, fields: Iterable[bytes | None], *, can_wait: bool) -> Index:
        """Return the index, with its set of documents and these fields up to date. Other names are ignored.

        Raises:
            NotReadyError: If that would take long, and the caller can wait.
            CommandError: If memory is short, or if the caller cannot wait and it takes longer than a query may.
        """
        duration_ms = _CATCH_UP_MS if can_wait else TIMEOUT_MS.value
        if self._build and not (self._build.is_extension and {*self.index.unbuilt}.isdisjoint(fields)):
            self.build(duration_ms)
            if self.is_paused():
                problem = "cannot be built within 'maxmemory': free memory, raise the limit or drop the index"
                raise CommandError(self._describe(problem), "OOM")
            if self._build:
                message = self._describe("is being built: retry when FT.INFO reports that indexing is 0")
                raise NotReadyError(message) if can_wait else CommandError(message)
        if self._has_stale_keys():
            self._refresh(duration_ms)
            if self._has_stale_keys():
                self._awaited_until_ms = self._database.monotonic_ms + _RETRY_MAX_MS
                message = self._describe("has not caught up with a burst of writes: retry later")
                raise UnfinishedError(message) if can_wait else CommandError(message)
        self._awaited_until_ms, self._was_overrun = 0, False
        return self.index

    def estimate_progress(self) -> float:
        """Return the part of the build that is done. It is 1 only at the end."""
        return 1.0 if self._build is None else min(self._build.scanned_count / (len(self._database) + 1), 0.99)

    def is_paused(self) -> bool:
        """Return whether the build waits for memory."""
        return self._build is not None and bool(self._build.keys) and self._database.is_out_of_memory()

    def is_overrun(self) -> bool:
        """Return whether writers must wait, until the index has kept pace with them and a waiting query has run."""
        return self._debt > 0 or (self._was_overrun and self._is_awaited())

    def has_work(self) -> bool:
        return self._has_stale_keys() or bool(self.index.deleted) or (self._build is not None and not self.is_paused())

    def step(self, duration_ms: float) -> None:
        """Do some of each kind of work."""
        began_s = monotonic()
        self._refresh(duration_ms)
        if self._build:  # It gets at least as much time as the writers have taken.
            self.build(max(duration_ms / _UNHURRIED_SHARE, min(1000 * (monotonic() - began_s), _LAG_MAX_MS)))
        if self.index.deleted:
            self.purge(duration_ms / _UNHURRIED_SHARE)

    def build(self, duration_ms: float = _CATCH_UP_MS) -> None:
        """Continue the build, if there is one."""
        index, deadline = self.index, Deadline(duration_ms)
        while (build := self._build) and not self.is_paused():
            if build.keys:
                index.update(key := build.keys.pop(), only_unbuilt=build.is_extension)
                if key not in self._expiries:  # An entry that is due must remain for the other fields.
                    self._track_expiry(key)
            elif build.cursor is None or not len(self._database):
                self._build = None
                index.finish_extension()
            else:
                index.finish_updates()  # Its memory must count before it grows further.
                cursor, keys = self._database.scan(build.cursor, _SCAN_COUNT)
                build.cursor = cursor or None
                build.keys = [key for key in keys if key.startswith(index.schema.prefixes)]
                build.scanned_count += len(keys)
            if deadline.has_passed():
                break
        index.finish_updates()

    def purge(self, duration_ms: float = _CATCH_UP_MS) -> None:
        """Free some deleted documents."""
        deadline = Deadline(duration_ms)
        while self.index.deleted:
            self.index.purge_one()
            if deadline.has_passed():
                break
        self.index.finish_updates()

    def _describe(self, problem: str) -> str:
        return f"Index {decode_text(self.index.schema.name)} {problem}"

    def _refresh(self, duration_ms: float) -> None:
        """Index changed and expired keys for one time slice.

        A burst of writes is spread over many slices. So that writers cannot outrun an index that lags, it first takes
        as many keys as they have added. While a query waits it takes twice as many, which soon leaves none.
        If that would stall the node, the rest is spread over more slices, during which the index `is_overrun`.
        """
        added_count = len(self._changed) - self._backlog
        due_count = added_count * (2 if self._is_awaited() else 1 if self._is_lagging else 0)
        self._debt += due_count - self._update_stale_keys(_STALL_MAX_MS, due_count)
        count = self._update_stale_keys(duration_ms, len(self._changed) + len(self._expiries))
        self._backlog = len(self._changed)
        self._debt = min(max(0, self._debt - count), self._backlog)
        self._was_overrun = self.is_overrun()
        self._is_lagging = self._backlog > count / duration_ms * _LAG_MAX_MS
        if not self._backlog:
            self._changed.clear()  # This releases its table.
        self.index.finish_updates()

    def _update_stale_keys(self, duration_ms: float, count_max: int) -> int:
        """Index keys up to either limit, and return their number."""
        count, deadline = 0, Deadline(duration_ms)
        while count < count_max and self._has_stale_keys() and not (count and deadline.has_passed()):
            key = self._changed.pop() if self._changed else self._expiry_queue[0][1]
            self.index.update(key)
            self._track_expiry(key)
            count += 1
        return count

    def _is_awaited(self) -> bool:
        return self._database.monotonic_ms < self._awaited_until_ms

    def _has_stale_keys(self) -> bool:
        return bool(self._changed) or (bool(self._expiries) and self._expiry_queue[0][0] <= self._database.now_ms)

    def _track_expiry(self, key: bytes) -> None:
        """Remember when to read a key again, because the node may delete it or its fields long after they expire."""
        if (previous_ms := self._expiries.pop(key, None)) is not None:
            self._expiry_queue.remove((previous_ms, key))
        expiry_ms = self._database.next_expiry_ms(key)
        if expiry_ms is not None:
            self._expiries[key] = expiry_ms
            self._expiry_queue.add((expiry_ms, key))
