"""Keeping the indexes of a database equal to its keys."""

from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from typing import Final

from pyredis_cluster.node.modules.api import CommandError, Database, NotReadyError, Observer, decode_text
from sortedcontainers import SortedList

from .. import catalog
from ..base import TIMEOUT_MS
from ..deadline import Deadline
from .index import Index

_SCAN_COUNT: Final = 64
_STEP_MS: Final = 2
_CATCH_UP_MS: Final = 15
"""How long a query that can wait works on an incomplete index itself."""


@dataclass
class _Build:
    """The progress of an index's initial scan. `cursor` is None once `keys` has the last keys."""

    cursor: int | None = 0
    keys: list[bytes] = field(default_factory=list)
    scanned_count: int = 0


class Indexes(Observer):
    """The indexes of one database.

    A write only notes its key, which is indexed by the next query or at the end of the event-loop iteration.
    """

    def __init__(self, database: Database) -> None:
        self.indexes: dict[bytes, Index] = {}
        self._database = database
        self._definitions: dict[bytes, bytes] = {}
        self._builds: dict[bytes, _Build] = {}
        self._prefixes: tuple[bytes, ...] = ()
        self._changed: set[bytes] = set()
        self._backlog = 0
        self._expiries: dict[bytes, int] = {}
        self._expiry_queue: SortedList[tuple[int, bytes]] = SortedList()
        self._has_task = False
        self.on_metadata_changed()

    def on_key_changed(self, key: bytes) -> None:
        if key.startswith(self._prefixes) or key in self._expiries:
            self._changed.add(key)
            self._start_task()

    def on_metadata_changed(self) -> None:
        definitions = catalog.select_entries(self._database.metadata, catalog.INDEX)
        for name, _ in self._definitions.items() - definitions.items():
            del self.indexes[name]
            self._builds.pop(name, None)
        for name, data in definitions.items() - self._definitions.items():
            self.indexes[name] = Index(self._database, catalog.load_schema(name, data))
            self._builds[name] = _Build()
            self._start_task()
        self._definitions = definitions
        self._prefixes = tuple({prefix for index in self.indexes.values() for prefix in index.schema.prefixes})

    def close(self) -> None:
        self.indexes.clear()
        self._builds.clear()

    def open(self, name: bytes, *, can_wait: bool) -> Index:
        """Return an index that is up to date.

        Raises:
            NotReadyError: If that would take long, and the caller can wait.
            CommandError: If the caller cannot wait, and it takes longer than a query may.
        """
        if not self.catch_up(name, _CATCH_UP_MS if can_wait else TIMEOUT_MS.value):
            message = f"Index {decode_text(name)} is being built: retry when FT.INFO reports that indexing is 0"
            raise NotReadyError(message) if can_wait else CommandError(message)
        return self.indexes[name]

    def catch_up(self, name: bytes, timeout_ms: int = _CATCH_UP_MS) -> bool:
        """Work on an index for a limited time, and return whether it is up to date."""
        if name in self._builds or self._has_stale_keys():
            self._work(name, Deadline(timeout_ms))
            if name in self._builds or self._has_stale_keys():
                self._start_task()
                return False
        return True

    def estimate_progress(self, name: bytes) -> float:
        """Return the part of an index's initial scan that is done. It is 1 only at the end."""
        build = self._builds.get(name)
        return 1.0 if build is None else min(build.scanned_count / (len(self._database) + 1), 0.99)

    def _start_task(self) -> None:
        if not self._has_task:
            self._has_task = True
            self._database.start_task(self._maintain())

    def _maintain(self) -> Generator[None, None, None]:
        while self._builds or self._has_stale_keys():
            self._work(next(iter(self._builds), None), Deadline(_STEP_MS))
            yield
        self._has_task = False

    def _work(self, name: bytes | None, deadline: Deadline) -> None:
        self._refresh(deadline)
        if name is not None and name in self._builds:
            self._scan(name, deadline)

    def _has_stale_keys(self) -> bool:
        return bool(self._changed) or self._has_expired_keys()

    def _take_stale_keys(self, deadline: Deadline) -> Iterator[bytes]:
        """Yield changed and expired keys until the deadline.

        A burst of writes may leave a backlog. That must shrink at each step, so that writers cannot outrun the indexes.
        """
        while self._changed and (0 < self._backlog <= len(self._changed) or not deadline.has_passed()):
            yield self._changed.pop()
        self._backlog = len(self._changed)
        if not self._backlog:
            self._changed.clear()  # This releases its table.
        while self._has_expired_keys() and not deadline.has_passed():
            yield self._expiry_queue[0][1]

    def _refresh(self, deadline: Deadline) -> None:
        updated = set()
        for key in self._take_stale_keys(deadline):
            for index in self.indexes.values():
                if key.startswith(index.schema.prefixes):
                    index.update(key)
                    updated.add(index)
            self._track_expiry(key)
        for index in updated:
            index.finish_updates()

    def _scan(self, name: bytes, deadline: Deadline) -> None:
        index, build = self.indexes[name], self._builds[name]
        while name in self._builds:
            if build.keys:
                index.update(key := build.keys.pop())
                if key not in self._expiries:  # An entry that is due must remain for the other indexes.
                    self._track_expiry(key)
            elif build.cursor is None or not len(self._database):
                del self._builds[name]
            else:
                cursor, keys = self._database.scan(build.cursor, _SCAN_COUNT)
                build.cursor = cursor or None
                build.keys = [key for key in keys if key.startswith(index.schema.prefixes)]
                build.scanned_count += len(keys)
            if deadline.has_passed():
                break
        index.finish_updates()

    def _track_expiry(self, key: bytes) -> None:
        """Remember when to read a key again, because the node may delete it or its fields long after they expire."""
        if (previous_ms := self._expiries.pop(key, None)) is not None:
            self._expiry_queue.remove((previous_ms, key))
        expiry_ms = self._database.next_expiry_ms(key)
        if expiry_ms is not None:
            self._expiries[key] = expiry_ms
            self._expiry_queue.add((expiry_ms, key))

    def _has_expired_keys(self) -> bool:
        return bool(self._expiries) and self._expiry_queue[0][0] <= self._database.now_ms
