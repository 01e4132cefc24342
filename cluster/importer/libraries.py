"""The function libraries of an import: the source's, and the one that marks the target as unfinished.

While a node has the marker, it leaves expiry and eviction to the source, as a replica does. Otherwise a key could
expire there just before a delayed write to it, or a longer TTL, arrives.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from pyredis_cluster.node.scripting.functions import IMPORT_LIBRARY

from ..admin.connections import in_parallel
from ..admin.libraries import list_libraries, load_libraries
from ..admin.topology import Member
from ..backup.layout import Layout
from ..errors import ClusterUnready

REPLICATION_TIMEOUT_MS = 2_000


@dataclass(frozen=True, slots=True)
class Marker:
    """The contents of the marker library.

    Attributes:
        run: Counts the importers that have worked on this import. One that finds a higher number stops.
        options: The options that must stay the same when the import is resumed.
    """

    run: int
    options: str

    @property
    def code(self) -> bytes:
        return (
            b"#!lua name=%b\n-- run %d, options: %b\n"
            b"redis.register_function('%b', function() return 'An import is in progress' end)"
        ) % (IMPORT_LIBRARY, self.run, self.options.encode(), IMPORT_LIBRARY)


def read_marker(primary: Member) -> Marker | None:
    found = re.search(rb"-- run (\d+), options: (.*)", list_libraries(primary.connection).get(IMPORT_LIBRARY, b""))
    return None if found is None else Marker(int(found[1]), found[2].decode())


def read_libraries(primary: Member) -> dict[bytes, bytes]:
    """Return the code of each library apart from the marker, by name."""
    return {name: code for name, code in list_libraries(primary.connection).items() if name != IMPORT_LIBRARY}


def merge_libraries(source: Layout) -> dict[bytes, bytes]:
    """Return the libraries of all shards, or raise ClusterUnready if two have different code under one name."""
    merged: dict[bytes, bytes] = {}
    for libraries in in_parallel(read_libraries, source.shards):
        for name, code in libraries.items():
            if merged.setdefault(name, code) != code:
                raise ClusterUnready(f"the source's shards have different versions of the library {name.decode()}")
    return merged


def copy_libraries(wanted: Mapping[bytes, bytes], target: Layout) -> None:
    """Give every primary exactly these libraries, apart from the marker."""
    for primary in target.primaries:
        present = read_libraries(primary)
        for name, _ in present.items() - wanted.items():
            primary.connection.call("FUNCTION", "DELETE", name)
        if wanted.items() - present.items():
            load_libraries(primary.connection, wanted.values())


def mark(target: Layout, marker: Marker) -> None:
    """Load the marker on every primary, and wait until the replicas have it and all earlier writes."""
    for primary in target.primaries:
        primary.connection.call("FUNCTION", "LOAD", "REPLACE", marker.code)
    _wait_for_replicas(target)


def unmark(target: Layout, checkpoints: Iterable[tuple[int, bytes]]) -> None:
    """Delete the marker, which stops any importer, and then the checkpoints, given as (database, key). Idempotent."""
    for primary in target.primaries:
        if primary.is_importing:
            primary.connection.call("FUNCTION", "DELETE", IMPORT_LIBRARY)
    for database, key in checkpoints:
        connection = target.topology.members[target.find_owner(database, key)].connection
        connection.call("SELECT", database)
        connection.call("DEL", key)
    _wait_for_replicas(target)


def _wait_for_replicas(target: Layout) -> None:
    def wait(primary: Member) -> None:
        count = sum(replica.link_up for replica in target.topology.replicas_of(primary.node_id))
        if primary.connection.call("WAIT", count, REPLICATION_TIMEOUT_MS) < count:
            raise ClusterUnready(f"a replica of {primary.address} is behind")

    in_parallel(wait, target.primaries)
