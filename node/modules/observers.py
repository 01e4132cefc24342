"""Observers, with which a module derives state such as an index from a database's keys.

Derived state is never saved or replicated. Whenever it may be wrong, the observer is discarded and a new one starts.
"""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..execution.blocking import Blocking
from ..execution.pausing import PausePurpose
from ..host.internal_errors import report
from ..storage.keyspace import database as stored
from ..storage.keyspace.keyspace import Keyspace
from ..storage.keyspace.observer import Event
from ..storage.types.hash import operations as hashes
from .tasks import Task, Tasks
from .values import Value

if TYPE_CHECKING:
    from .context import Context

_PAUSE_MS: Final = 2000
"""How long an overrun observer pauses writes, unless a tick renews or ends the pause."""


class Observer:
    """The base class of state that is derived from one database. Register a factory with `Module.observer`.

    Its methods are called in the middle of a command. If one raises, the observer is closed.
    """

    def on_key_changed(self, key: bytes) -> None:
        """Note that a key, or one of its TTLs, is being created, changed or deleted. Read it later."""

    def on_key_evicted(self, key: bytes) -> None:
        """Free a key's state now, after `on_key_changed`. The node evicts more keys until memory has been freed."""

    def on_metadata_changed(self) -> None:
        """Handle a possible change of the module's metadata."""

    def on_tick(self) -> None:
        """Do a little periodic work, such as checking timeouts. It is called between commands, ten times a second."""

    def is_overrun(self) -> bool:
        """Return whether the node must pause its clients' writes so that this catches up. It is asked at each tick."""
        return False

    def close(self) -> None:
        """Release resources. The observer gets no more calls, and its tasks have ended."""


class Database:
    """An observer's view of this node's part of a database. Reads have no side effects and check no permissions."""

    def __init__(
        self,
        database: stored.Database,
        module: str,
        start_task: Callable[[Task], None],
        is_out_of_memory: Callable[[], bool],
    ) -> None:
        self._database = database
        self._module = module
        self._start_task = start_task
        self._is_out_of_memory = is_out_of_memory

    def __len__(self) -> int:
        return len(self._database)

    @property
    def metadata(self) -> Mapping[bytes, bytes]:
        """This node's copy of the module's metadata."""
        return MappingProxyType(self._database.metadata.entries.get(self._module, {}))

    @property
    def now_ms(self) -> int:
        """The Unix time by which keys expire."""
        return self._database.keyspace.clock.unix_ms

    @property
    def monotonic_ms(self) -> int:
        """The clock for timeouts."""
        return self._database.keyspace.clock.monotonic_ms

    def is_out_of_memory(self) -> bool:
        """Return whether work that adds memory should pause: the node is well over `maxmemory`, and cannot evict."""
        return self._is_out_of_memory()

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor, which is 0 at the end, and about `count` keys, with the guarantees of SCAN."""
        return self._database.scan(cursor, count)

    def slot_of(self, key: bytes) -> int:
        """Return a key's hash slot, to compare with `Context.slots`."""
        return self._database.slot_of(key)

    def read_hash(self, key: bytes) -> dict[bytes, bytes] | None:
        """Return a copy of a hash without its expired fields, or None if the key holds no hash."""
        return hashes.copy_fields(self._read(key), self.now_ms) or None

    def read_value[V: Value](self, key: bytes, cls: type[V]) -> V | None:
        """Return the stored value, which must not be changed, or None if the key holds none of this type."""
        box = self._read(key)
        return box.value if type(box) is cls._type.box else None

    def next_expiry_ms(self, key: bytes) -> int | None:
        """Return the Unix time at which the key or one of its fields next expires, or None.

        `on_key_changed` is called only when the node deletes it, which may be much later.
        """
        if (value := self._read(key)) is None:
            return None
        times_ms = self._database.expiry_ms(key), hashes.next_expiry_ms(value, self.now_ms)
        return min(filter(None, times_ms), default=None)

    def start_task(self, task: Task) -> None:
        """Like `Context.start_task`. The task ends with the observer, and closes the observer if it raises."""
        self._start_task(task)

    def _read(self, key: bytes) -> Any:
        database = self._database
        return None if database.expires.count and database.is_expired(key) else database.get_raw(key)


class ObserverType[S: Observer](NamedTuple):
    """The result of `Module.observer`."""

    module: str
    factory: Callable[[Database], S]
    uses_metadata: bool = True

    def get(self, context: Context) -> S:
        """Return the observer of the caller's database, and create it if there is none."""
        return context._services.observers.get(context._caller.db, self)


class Observers:
    """The observers of all databases. The keyspace reports changes only while there is one.

    Args:
        types: Returns the observer types of the loaded modules.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        tasks: Tasks,
        blocking: Blocking,
        types: Callable[[], Iterable[ObserverType[Any]]],
        is_out_of_memory: Callable[[], bool],
    ) -> None:
        self._keyspace = keyspace
        self._tasks = tasks
        self._blocking = blocking
        self._types = types
        self._is_out_of_memory = is_out_of_memory
        keyspace.on_metadata_changed.append(self.on_metadata_changed)
        self._open: dict[stored.Database, Mapping[ObserverType[Any], Any]] = dict.fromkeys(keyspace.databases, {})  # noqa: RUF024
        """The inner mappings are replaced instead of changed, because an observer may be closed during a loop."""

    def info_fields(self) -> dict[str, object]:
        """Return the number of observers and of their running tasks, if there are any observers."""
        count = sum(map(len, self._open.values()))
        return {"module_observers": count, "module_indexing_tasks": self.count_tasks()} if count else {}

    def count_tasks(self) -> int:
        return sum(self._tasks.count((database, kind)) for database, kinds in self._open.items() for kind in kinds)

    def get[S: Observer](self, database: stored.Database, kind: ObserverType[S]) -> S:
        if kind not in self._open[database]:
            owner = database, kind
            start_task = partial(self._tasks.start, owner=owner, on_failure=partial(self._close, *owner))
            self._open[database] = {
                **self._open[database],
                kind: kind.factory(Database(database, kind.module, start_task, self._is_out_of_memory)),
            }
            self._keyspace.observe(self, wanted=True)
        observer: S = self._open[database][kind]
        return observer

    def on_key_changed(self, database: stored.Database, key: bytes, created: bool, event: Event) -> None:
        for kind, observer in self._open[database].items():
            try:
                observer.on_key_changed(key)
            except BaseException as error:
                self._on_exception(database, kind, error)

    def on_key_evicted(self, database: stored.Database, key: bytes) -> bool:
        """Let a database's observers free their state of a key. Return whether there are any."""
        for kind, observer in self._open[database].items():
            try:
                observer.on_key_evicted(key)
            except BaseException as error:
                self._on_exception(database, kind, error)
        return bool(self._open[database])

    def on_db_emptied(self, database: stored.Database) -> None:
        """Replace a database's observers."""
        for kind in self._open[database]:
            self._close(database, kind)
        self.on_metadata_changed(database)

    def on_metadata_changed(self, database: stored.Database) -> None:
        """Notify or create the observers of the modules that have metadata, and close the others."""
        for kind in self._types():
            if not kind.uses_metadata:
                continue
            try:
                if kind.module not in database.metadata.entries:
                    self._close(database, kind)
                elif kind in self._open[database]:
                    self._open[database][kind].on_metadata_changed()
                else:
                    self.get(database, kind)
            except BaseException as error:
                self._on_exception(database, kind, error)

    def cron(self) -> None:
        """Tick the observers, and pause writes while one of them is overrun."""
        is_overrun = False
        for database, observers in self._open.items():
            for kind, observer in observers.items():
                try:
                    observer.on_tick()
                    is_overrun |= observer.is_overrun()
                except BaseException as error:
                    self._on_exception(database, kind, error)
        if is_overrun:
            self._blocking.pause(PausePurpose.INDEXING, self._keyspace.clock.monotonic_ms + _PAUSE_MS, writes_only=True)
        elif self._blocking.pauses.has(PausePurpose.INDEXING):
            self._blocking.unpause(PausePurpose.INDEXING)

    def close_module(self, module: str) -> None:
        """Close the observers of a module that is being unloaded."""
        for database, observers in self._open.items():
            for kind in observers:
                if kind.module == module:
                    self._close(database, kind)

    def _on_exception(self, database: stored.Database, kind: ObserverType[Any], error: BaseException) -> None:
        report(f"an observer of the module {kind.module}, which is discarded", error)
        self._close(database, kind)

    def _close(self, database: stored.Database, kind: ObserverType[Any]) -> None:
        self._tasks.cancel((database, kind))
        self._open[database] = remaining = {**self._open[database]}
        if (observer := remaining.pop(kind, None)) is not None:
            self._keyspace.observe(self, wanted=any(self._open.values()))
            try:
                observer.close()
            except BaseException as error:
                report(f"closing an observer of the module {kind.module}", error)
