"""Keeping the indexes of a database equal to its keys."""

from collections.abc import Iterator
from typing import Final

from pyredis_cluster.node.modules.api import Database, Observer

from .. import catalog
from .indexer import Indexer

_STEP_MS: Final = 8


class Indexes(Observer):
    """The indexes of one database.

    A write only notes its key. The next query of an index updates that index, and a background task updates all.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._indexers: dict[bytes, Indexer] = {}
        self._definitions: dict[bytes, bytes] = {}
        self._prefixes: tuple[bytes, ...] = ()
        self._has_task = False
        self.on_metadata_changed()

    def __getitem__(self, name: bytes) -> Indexer:
        return self._indexers[name]

    def on_key_changed(self, key: bytes) -> None:
        if key.startswith(self._prefixes):
            for indexer in self._indexers.values():
                indexer.on_key_changed(key)
            self._start_task()

    def on_key_evicted(self, key: bytes) -> None:
        for indexer in self._indexers.values():
            indexer.on_key_evicted(key)

    def on_metadata_changed(self) -> None:
        definitions = catalog.select_entries(self._database.metadata, catalog.INDEX)
        for name in self._definitions.keys() - definitions:
            del self._indexers[name]
        for name, data in sorted(definitions.items() - self._definitions.items()):
            schema, indexer = catalog.load_schema(name, data), self._indexers.get(name)
            if indexer and catalog.is_extension(data, self._definitions[name]) and indexer.index.can_extend(schema):
                indexer.extend(schema)
            else:
                self._indexers[name] = Indexer(self._database, schema)
            self._start_task()
        self._definitions = definitions
        self._prefixes = tuple({prefix for each in self._indexers.values() for prefix in each.index.schema.prefixes})

    def on_tick(self) -> None:
        """Attend to expired keys, and resume what has paused for lack of memory."""
        for indexer in self._indexers.values():
            if indexer.has_work():
                self._start_task()
            elif indexer.index.vectors:
                indexer.index.finish_updates()

    def is_overrun(self) -> bool:
        return any(each.is_overrun() for each in self._indexers.values())

    def close(self) -> None:
        self._indexers.clear()

    def _start_task(self) -> None:
        if not self._has_task:
            self._has_task = True
            self._database.start_task(self._maintain())

    def _maintain(self) -> Iterator[None]:
        while busy := [each for each in self._indexers.values() if each.has_work()]:
            for indexer in busy:
                indexer.step(_STEP_MS / len(busy))
            yield
        self._has_task = False
