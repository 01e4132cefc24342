"""Compare the keys and function libraries of a source with those of a cluster."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from pyredis_cluster.client.protocol.error_texts import BAD_DATABASE, SELECT_IN_CLUSTER
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.scripting.functions import CHECKPOINT_PREFIX
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.types.payload import load_value

from ..admin.connections import AdminConnection
from ..admin.values import contents_of, has_expired, name_type, prepare_decoding, to_payload
from ..backup.layout import Layout
from ..backup.records import DatabaseMap, Snapshot
from ..errors import NodeRefused
from ..resharding.slot_keys import each_database
from .libraries import merge_libraries, read_libraries
from .scan import Dump, ask_each, check_version, dump_keys, scan_keys

RECHECKS = 3
RECHECK_DELAY_S = 0.1
RECHECK_BUDGET_S = 30.0
"""A key that differs is read again, because a write to it may be on its way. This limits the total delay."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A key that differs, with its database in the target. For a function library, `database` is None."""

    database: int | None
    name: bytes
    problem: str


class Comparison:
    """Finds the differences between a source and `target`.

    Attributes:
        keys_compared: The number of source keys so far.
    """

    def __init__(self, target: Layout) -> None:
        self.keys_compared = 0
        self._target = target
        self._waited_s = 0.0

    def with_servers(self, source: Layout, databases: DatabaseMap) -> Iterator[Difference]:
        """Compare with a running server or cluster."""
        check_version(source)

        def compare(database: int, keys: Sequence[bytes]) -> list[Difference]:
            """Compare keys of a target database, and read those that differ again."""
            origin, found = databases.find_source(database), []
            for attempt in range(RECHECKS + 1):
                dumps = [None] * len(keys) if origin is None else _ask_owners(source, origin, keys, dump_keys)
                found = self._compare(database, keys, dumps)
                if not found or attempt == RECHECKS or self._waited_s > RECHECK_BUDGET_S:
                    break
                keys = [difference.name for difference in found]
                time.sleep(RECHECK_DELAY_S)
                self._waited_s += RECHECK_DELAY_S
            return found

        for database, keys in _scan_all(source):
            self.keys_compared += len(keys)
            yield from compare(databases[database], keys)
        for database, keys in self._scan_target():
            if (origin := databases.find_source(database)) is not None:
                exists = _ask_owners(
                    source, origin, keys, lambda connection, owned: ask_each(connection, "EXISTS", owned)
                )
                keys = [key for key, is_there in zip(keys, exists, strict=True) if not is_there]
            yield from compare(database, keys)
        yield from self._compare_libraries(merge_libraries(source))

    def with_snapshots(self, snapshots: Sequence[Snapshot]) -> Iterator[Difference]:
        """Compare with the RDB files of all shards. This keeps the names of their keys in memory."""
        seen: dict[int, set[bytes]] = defaultdict(set)
        for chunk in (chunk for snapshot in snapshots for chunk in snapshot.read(in_parts=False)):
            for database, entries, *_ in chunk.groups:
                dumps = {key: Dump(to_payload(value), expiry_ms) for _, key, value, expiry_ms in entries}
                seen[database].update(dumps)
                self.keys_compared += len(dumps)
                yield from self._compare(database, [*dumps], dumps.values())
        for database, keys in self._scan_target():
            extra = [key for key in keys if key not in seen[database]]
            yield from self._compare(database, extra, [None] * len(extra))
        yield from self._compare_libraries({name: code for each in snapshots for name, code in each.libraries.items()})

    def _scan_target(self) -> Iterator[tuple[int, list[bytes]]]:
        is_importing = any(primary.is_importing for primary in self._target.primaries)
        for database, keys in _scan_all(self._target):
            yield database, [key for key in keys if not (is_importing and key.startswith(CHECKPOINT_PREFIX))]

    def _compare(self, database: int, keys: Sequence[bytes], wanted: Iterable[Dump | None]) -> list[Difference]:
        found = _ask_owners(self._target, database, keys, dump_keys)
        now_ms = int(time.time() * 1000)
        problems = (_describe(*dumps, now_ms) for dumps in zip(wanted, found, strict=True))
        return [Difference(database, key, problem) for key, problem in zip(keys, problems, strict=True) if problem]

    def _compare_libraries(self, wanted: Mapping[bytes, bytes]) -> Iterator[Difference]:
        for primary in self._target.shards:
            for name in sorted({name for name, _ in read_libraries(primary).items() ^ wanted.items()}):
                yield Difference(None, name, f"differs on {primary.address}")


def _scan_all(layout: Layout) -> Iterator[tuple[int, list[bytes]]]:
    """Yield batches of keys with their database, over connections of its own."""
    with ExitStack() as stack:
        for connection in layout.open_connections(stack).values():
            for database in each_database(connection):
                yield from ((database, keys) for keys in scan_keys(connection) if keys)


def _ask_owners(
    layout: Layout, database: int, keys: Sequence[bytes], ask: Callable[[AdminConnection, Sequence[bytes]], list[Any]]
) -> list[Any]:
    """Call `ask` with each primary's keys, and return the results in the order of `keys`."""
    by_owner = defaultdict(list)
    for key in keys:
        by_owner[layout.find_owner(database, key)].append(key)
    results: dict[bytes, Any] = {}
    for owner, owned in by_owner.items():
        connection = layout.topology.members[owner].connection
        (selected,) = connection.pipeline([("SELECT", database)])
        if isinstance(selected, ResponseError):
            if BAD_DATABASE in selected.message or SELECT_IN_CLUSTER in selected.message:
                continue  # A database that does not exist has no keys.
            raise NodeRefused(connection.address, f"SELECT {database}", selected.message)
        results.update(zip(owned, ask(connection, owned), strict=True))
    return [results.get(key) for key in keys]


def _describe(source: Dump | None, target: Dump | None, now_ms: int) -> str | None:
    """Return how two versions of a key differ, or None. An expired key counts as missing."""
    if source == target:
        return None
    try:
        ours, theirs = _load(target, now_ms), _load(source, now_ms)
    except RdbFormatError as error:
        return f"cannot be compared: {error.reason}"
    if ours is None or theirs is None:
        return None if ours is theirs else "is missing in the target" if ours is None else "is only in the target"
    assert source is not None and target is not None
    if name_type(ours) != name_type(theirs):
        return f"is a {name_type(theirs)} in the source and a {name_type(ours)} in the target"
    if contents_of(ours, now_ms) != contents_of(theirs, now_ms):
        return "has a different value"
    if source.expiry_ms != target.expiry_ms:
        return f"expires {_format_expiry(source)} in the source and {_format_expiry(target)} in the target"
    return None


def _format_expiry(dump: Dump) -> str:
    return "never" if dump.expiry_ms is None else f"at {dump.expiry_ms}"


def _load(dump: Dump | None, now_ms: int) -> Any:
    if dump is None:
        return None
    value = load_value(dump.payload, prepare_decoding())
    return None if has_expired(value, dump.expiry_ms, now_ms) else value
