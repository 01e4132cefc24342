"""Load a backup or other RDB files into a cluster of any shape, by sending each key to its slot's owner.

The files are read twice. The first pass writes nothing: it checks that every primary accepts the databases and value
formats that it is about to receive and has the memory for them, and that linked keys stay together.
"""

import hashlib
import itertools
import json
import secrets
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack

import msgpack
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.persistence.rdb.writer import (
    CLUSTER_ID_AUX,
    CLUSTER_NAME_AUX,
    DATASET_BYTES_AUX,
)
from pyredis_cluster.node.protocol.errors import as_text
from pyredis_cluster.node.scripting.functions import IMPORT_LIBRARY
from pyredis_cluster.node.storage.keyspace.metadata import Metadata
from pyredis_cluster.node.storage.keyspace.slots import key_slot

from .._util.terminal import counted
from ..admin.catalog import LOGIN_ENTRIES, list_revocation_losses
from ..admin.connections import Access, AdminConnection, in_parallel
from ..admin.durability import MIN_REPLICAS, REPLICA_MINIMUMS, describe_replica_shortage
from ..admin.evictions import hold_eviction, list_setting_losses, require_no_evictions
from ..admin.libraries import list_libraries, load_libraries
from ..admin.losses import Loss, Risk, require_allowed
from ..admin.plan import Address
from ..admin.topology import Member
from ..admin.values import AnyValue, estimate_bytes, linked_keys_of, to_payload
from ..errors import NodeRefused, OperatorError
from .create import Manifest, ShardFile, list_backups, read_manifest, try_read_manifest
from .layout import Layout, Servers, reject_unfinished_import
from .records import KeyGroup, Snapshot
from .retention import can_replace
from .storage import MANIFEST, Location, is_backup
from .writer import CALL_TIMEOUT_MS, KeyWriter

ProgressCallback = Callable[[int, int], None]
"""Called with the additional bytes read and keys written."""


def newest_backup(directory: Location, allowed: Collection[Risk] = ()) -> Location:
    """Return `directory` if it is a backup, or else the newest backup in it.

    Raises:
        OperatorError: If there is no backup, or the choice is ambiguous.
        LossRefused: If another backup may be newer, or has many more keys.
    """
    inside = list_backups(directory)
    if is_backup(directory):
        if inside:
            raise OperatorError(
                f"{directory} is a backup, but also contains others, such as {inside[-1]}. "
                "Name one of those, or move them away."
            )
        return directory
    if not inside:
        raise OperatorError(f"{directory} contains no backup")
    read_manifest(max(inside, key=str))  # If that is damaged, it may have been the newest.
    found = [(path, each) for path in inside if (each := try_read_manifest(path))]
    newest: dict[Location, Manifest] = {}
    for path, each in reversed(found):
        if (each.cluster_id or each.addresses) and all(map(each.has_other_source, newest.values())):
            newest[path] = each
    if len(newest) > 1:
        choices = ", ".join(
            f"{path} ({each.cluster_name or each.cluster_id or each.addresses[0]})" for path, each in newest.items()
        )
        raise OperatorError(f"{directory} has backups of several clusters. Name one. The newest of each are: {choices}")
    chosen, manifest = found[-1]
    if later := [path for path, each in found if each.created_at > manifest.created_at]:
        problem = (
            f"{chosen} has the highest number, but {later[-1]} has a later time. "
            "A clock has been wrong, or backups have been copied from another directory"
        )
        require_allowed([Loss(Risk.DATA, problem, "Name the backup that you want")], allowed)
    if fuller := [path for path, each in found if not can_replace(manifest, each)]:
        problem = f"the newest backup, {chosen}, lacks most keys of a shard or a database of {fuller[-1]}"
        require_allowed([Loss(Risk.DATA, problem, "Name the backup that you want")], allowed)
    return chosen


def check_files(directory: Location, shards: Sequence[ShardFile]) -> None:
    """Raise OperatorError if a shard's file is missing or has the wrong checksum."""

    def check(shard: ShardFile) -> None:
        path = directory / shard.file
        try:
            with path.open("rb") as file:
                intact = hashlib.file_digest(file, "sha256").hexdigest() == shard.sha256
        except OSError as error:
            raise OperatorError(f"cannot read {path}: {error.strerror}") from error
        if not intact:
            raise OperatorError(f"{path} is damaged: its checksum does not match {MANIFEST}")

    in_parallel(check, shards)


def read_saved_entries(directory: Location, *, users: bool) -> dict[str, str]:
    """Return a backup's users and passwords, or else its other settings. Raise OperatorError if it has none."""
    manifest, values = read_manifest(directory), {}
    if manifest.catalog:
        check_files(directory, [manifest.catalog])
        values = json.loads((directory / manifest.catalog.file).read_bytes())
    if selected := {name: value for name, value in values.items() if (name in LOGIN_ENTRIES) == users}:
        return selected
    reason = manifest.catalog_error or "the catalog had none"
    raise OperatorError(f"{directory} has no {'users' if users else 'settings'}: {reason}. Nothing was written.")


def restore(
    seeds: Sequence[Address],
    access: Access,
    directory: Location,
    *,
    replace: bool,
    on_progress: ProgressCallback,
    settings: Mapping[str, str] = {},
    allowed: Collection[Risk] = (),
) -> list[str]:
    """Load a backup as `load_snapshots` does. Also raise OperatorError if a file is damaged."""
    manifest = read_manifest(directory)
    check_files(directory, manifest.shards)
    with ExitStack() as stack:
        snapshots = [
            Snapshot(
                str(directory / shard.file),
                stack.enter_context((directory / shard.file).open("rb")),
                # Keys in other slots were being imported. Their owner's file has the complete slot.
                slots=frozenset(slot for first, last in shard.slots for slot in range(first, last + 1)),
                unsharded=manifest.unsharded_databases,
                is_from_cluster=True,
                addresses=manifest.addresses,
            )
            for shard in manifest.shards
        ]
        return load_snapshots(
            snapshots,
            Servers(seeds, access),
            replace=replace,
            on_progress=on_progress,
            settings=settings,
            allowed=allowed,
        )


def load_snapshots(
    snapshots: Sequence[Snapshot],
    target: Servers,
    *,
    replace: bool,
    on_progress: ProgressCallback,
    settings: Mapping[str, str] = {},
    allowed: Collection[Risk] = (),
) -> list[str]:
    """Load the keys, functions and module metadata of RDB files, and return warnings about what was lost.

    Raises:
        OperatorError: Before any write, if a file is invalid, the target has keys or another version of a library and
            `replace` is false, linked keys would be in different slots, or a primary rejects a database or value format
            or lacks the memory. Later, if a node fails, runs out of memory or evicts keys, a replica does not confirm
            the keys, or a key has appeared and `replace` is false. The keys written until then stay.
        LossRefused: Before any write, if keys could be evicted, or overwritten with those of another cluster. Also if
            `settings`, which the caller applies, would lose something.
    """
    with target.read() as layout:
        reject_unfinished_import(layout.primaries)
        if not replace and any(primary.key_count for primary in layout.primaries):
            raise OperatorError("the cluster has keys. Use --replace to overwrite existing keys. Other keys are kept.")
        check_replicas(layout)
        needed = sum(in_parallel(lambda snapshot: _validate(snapshot, layout), snapshots), Counter[str]())
        check_memory(layout, needed)
        libraries = {name: code for snapshot in snapshots for name, code in snapshot.libraries.items()}
        warnings = [*_check_libraries(libraries, snapshots, layout, replace=replace)]
        require_allowed([*_list_overwrite_losses(snapshots, layout), *_list_displaced_keys(layout, needed)], allowed)
        if settings:
            _check_replica_minimums(layout, settings)
            require_allowed(list_setting_losses(layout.topology, settings), allowed)
            require_allowed(list_revocation_losses(layout.primaries, settings), allowed)
        hold_eviction(layout.topology, layout.primaries, allows_eviction=Risk.EVICTION in allowed)
        warnings += _restore_metadata(snapshots, layout.shards[0], replace=replace)
        _restore_libraries(libraries, layout, replace=replace)
        if expired := sum(in_parallel(lambda each: _write(each, layout, on_progress, replace=replace), snapshots)):
            warnings.append(f"That includes {counted(expired, 'key')} that had expired, and did not return.")
    if Risk.EVICTION not in allowed:
        require_no_evictions(layout.primaries)
    return warnings + [
        f"{snapshot.name} has module data outside of keys, which was skipped. Create any search indexes again."
        for snapshot in snapshots
        if snapshot.has_foreign_metadata
    ]


def _check_libraries(
    libraries: Mapping[bytes, bytes], snapshots: Sequence[Snapshot], layout: Layout, *, replace: bool
) -> Iterator[str]:
    """Yield a warning for each version of a library that gives way to the one in `libraries`.

    Raises:
        OperatorError: If that version is the target's, and `replace` is false.
    """
    present = [list_libraries(primary.connection) for primary in layout.primaries] if libraries else []
    for name, code in libraries.items():
        label = f"the function library '{as_text(name)}'"
        if any(each.get(name, code) != code for each in present):
            if not replace:
                raise OperatorError(f"the cluster has another version of {label}. Use --replace to overwrite it.")
            yield f"The cluster's version of {label} was overwritten."
        if others := [each.name for each in snapshots if each.libraries.get(name, code) != code]:
            yield f"The shards had different versions of {label}. Left out: the version in {', '.join(others)}."


def _restore_libraries(libraries: Mapping[bytes, bytes], layout: Layout, *, replace: bool) -> None:
    for primary in layout.primaries if libraries else ():
        present = list_libraries(primary.connection)
        try:
            codes = [code for name, code in libraries.items() if present.get(name) != code]
            load_libraries(primary.connection, codes, replace=replace)
        except NodeRefused as error:
            raise OperatorError(
                f"{primary.address} rejects the function libraries: {error.message}. No key was written, but indexes "
                "and other primaries' libraries may have been. Correct that, and run the command again."
            ) from error


def _restore_metadata(snapshots: Sequence[Snapshot], primary: Member, *, replace: bool) -> list[str]:
    """Add the metadata of files that have been read, such as index definitions. Where they differ, the newest wins."""
    merged: defaultdict[int, Metadata] = defaultdict(Metadata)
    copies = [copy for snapshot in snapshots for copy in snapshot.read_metadata().items()]
    for database, copy in sorted(copies, key=lambda each: each[1].version):
        merged[database] = merged[database].apply(copy.entries, copy.version)
    if not primary.is_pyredis:
        return [
            f"The target cannot load {name.decode(errors='replace')!r} of the module {module}. Create it again there."
            for each in merged.values()
            for module, entries in each.entries.items()
            for name in entries
        ]
    warnings = []
    for database, each in merged.items():
        primary.connection.call("SELECT", database)
        command = "METADATA", "RESTORE", msgpack.packb(each.entries)
        try:
            primary.connection.call(*command, timeout_ms=CALL_TIMEOUT_MS)
        except NodeRefused as error:
            if error.code != "BUSYKEY":
                raise
            conflicts = error.message.removeprefix("BUSYKEY ")
            if not replace:
                raise OperatorError(f"database {database} has {conflicts}. Use --replace to overwrite it.") from None
            primary.connection.call(*command, "REPLACE", timeout_ms=CALL_TIMEOUT_MS)
            warnings.append(f"Database {database} had {conflicts}, which was overwritten.")
    return warnings


def check_replicas(layout: Layout) -> None:
    """Raise OperatorError if a primary has too few in-sync replicas to accept writes."""
    for primary in layout.primaries:
        if problem := describe_replica_shortage(primary):
            raise OperatorError(f"{problem} Nothing was written.")


def _check_replica_minimums(layout: Layout, settings: Mapping[str, str]) -> None:
    for primary, name in itertools.product(layout.primaries, REPLICA_MINIMUMS):
        is_unmet = int(settings.get(name, 0)) > int(primary.info["connected_slaves"])
        if is_unmet and (primary.is_sync or name != MIN_REPLICAS):
            raise OperatorError(
                f"the backup has {name} {settings[name]}, so {primary.address} would reject all writes. "
                "Nothing was written. Add replicas, or omit --settings."
            )


def check_memory(layout: Layout, needed: Counter[str]) -> None:
    """Raise OperatorError if the bytes that a primary needs, by its ID, exceed its limit."""
    for primary in layout.primaries:
        if (use := primary.memory_use) is None:
            continue
        # Existing keys may be replaced, so only an empty node's memory is sure to stay in use.
        free_bytes = use.limit_bytes - (0 if primary.key_count else use.used_bytes)
        if needed[primary.node_id] > free_bytes:
            raise OperatorError(
                f"{primary.address} needs about {needed[primary.node_id]:,} bytes for its keys, but its {use.limit} "
                f"leaves {max(0, free_bytes):,}. Nothing was written. Raise the limit or add shards."
            )


def _list_overwrite_losses(snapshots: Sequence[Snapshot], layout: Layout) -> Iterator[Loss]:
    """Yield a loss if the target has keys, and a file is of another cluster or server.

    A rebuilt cluster keeps its name. A source without an ID is known only by its addresses.
    """
    addresses = {str(member.address) for member in layout.topology.members.values()}
    for snapshot, node in itertools.product(snapshots, layout.primaries):
        cluster_id, name = (as_text(snapshot.aux.get(field, b"")) for field in (CLUSTER_ID_AUX, CLUSTER_NAME_AUX))
        source = name or cluster_id or min(snapshot.addresses, default="")
        target = node.cluster_name or node.cluster_id or str(node.address)
        is_own = cluster_id == node.cluster_id if cluster_id else not addresses.isdisjoint(snapshot.addresses)
        if node.key_count and not is_own and source not in ("", target):
            problem = f"{snapshot.name} is from '{source}', and would overwrite keys of '{target}'"
            yield Loss(Risk.DATA, problem, "Check the address")


def _list_displaced_keys(layout: Layout, needed: Counter[str]) -> Iterator[Loss]:
    """Assume that no existing key is replaced, because only asking for each key would show that."""
    for node in (each for each in layout.primaries if each.key_count and needed[each.node_id]):
        total_bytes = int(node.info["used_memory"]) + needed[node.node_id]
        if 0 < int(node.info.get("maxmemory", 0)) < total_bytes and node.info["maxmemory_policy"] != "noeviction":
            problem = f"{node.address} could evict keys: with its existing keys, it may need {total_bytes:,} bytes"
            yield Loss(Risk.EVICTION, problem, "Raise its maxmemory")


class KeySurvey:
    """What the keys of a snapshot need from a target, collected before anything is written."""

    def __init__(self, snapshot: Snapshot, target: Layout) -> None:
        self._snapshot = snapshot
        self._target = target
        self._separated: set[tuple[int, bytes, bytes]] = set()
        """Keys that name a key in another slot. That is harmless unless the other key names them too."""
        self._key_bytes: Counter[str] = Counter()
        self.samples: dict[tuple[str, int, object], tuple[bytes, AnyValue]] = {}
        """A key and its value for each primary's ID, database and value format."""

    def add(self, group: KeyGroup) -> None:
        """Count some keys. Raise OperatorError if the target would separate linked keys, as of a compaction rule."""
        self._check_linked_keys(group)
        for owner, share in group.split(self._target.owners, self._target.unsharded).items():
            self._key_bytes[owner] += sum([estimate_bytes(key, value) for _, key, value, _ in share.entries])
            for value_format, (_, key, value, _) in share.sample_formats().items():
                self.samples[owner, group.database, value_format] = key, value

    def estimate_memory(self) -> Counter[str]:
        """Return the bytes that each primary needs, by ID. That includes indexes, if the file records their memory."""
        factor = max(1, self._snapshot.read_number(DATASET_BYTES_AUX) / max(1, self._key_bytes.total()))
        return Counter({node_id: int(size_bytes * factor) for node_id, size_bytes in self._key_bytes.items()})

    def _check_linked_keys(self, group: KeyGroup) -> None:
        """Raise OperatorError if one of these keys is linked to one that was checked earlier, in another slot."""
        snapshot, target = self._snapshot, self._target
        source_database = snapshot.databases.find_source(group.database)
        was_sharded = snapshot.is_from_cluster and source_database not in snapshot.unsharded
        if was_sharded or not target.is_cluster or group.database in target.unsharded:
            return
        for _, key, value, _ in group.entries:
            for name in linked_keys_of(value):
                if (group.database, name, key) in self._separated:
                    first, second = sorted(each.decode(errors="replace") for each in (key, name))
                    raise OperatorError(
                        f"the keys {first!r} and {second!r} are linked, as by a compaction rule, but are in different "
                        "slots of this cluster. Nothing was written. Give them a common {hash tag}, delete the rule, "
                        "or use `import --map-db` with an unsharded database."
                    )
                if key_slot(name) != key_slot(key):
                    self._separated.add((group.database, key, name))


def _validate(snapshot: Snapshot, layout: Layout) -> Counter[str]:
    """Try one value of each format on every primary and database that will receive it, and estimate the memory."""
    survey = KeySurvey(snapshot, layout)
    for chunk in snapshot.read():
        for group in chunk.groups:
            survey.add(group)
    if IMPORT_LIBRARY in snapshot.libraries:
        raise OperatorError(f"{snapshot.name} was saved during an import, so it is incomplete.")
    with ExitStack() as stack:
        connections = layout.open_connections(stack)
        for (owner, database, _), (key, value) in survey.samples.items():
            try_restore(connections[owner], layout, database, key, value)
    return survey.estimate_memory()


def try_restore(connection: AdminConnection, layout: Layout, database: int, key: bytes, value: AnyValue) -> None:
    """Restore a value under an unused name with an expired TTL: the server checks everything and keeps nothing.

    Raises:
        OperatorError: If the server rejects it. Its cause is the `NodeRefused`.
    """
    try:
        connection.call("SELECT", database)
    except NodeRefused as error:
        raise OperatorError(
            f"the data has keys in database {database}, but {error}. "
            "Nothing was written. Use a cluster that has this database."
        ) from error
    owner = layout.find_owner(database, key)
    prefix = key + secrets.token_hex(8).encode()  # still matches the user's ACL key patterns
    names = (b"%b%d" % (prefix, number) for number in itertools.count())
    unused = next(name for name in names if layout.find_owner(database, name) == owner)
    # During an import, keys do not expire.
    reply, _ = connection.pipeline(
        [("RESTORE", unused, 1, to_payload(value), "ABSTTL"), ("UNLINK", unused)], CALL_TIMEOUT_MS
    )
    if isinstance(reply, ResponseError):
        raise OperatorError(
            f"{connection.address} cannot restore key {key.decode(errors='replace')!r}: {reply.message}. "
            "Nothing was written."
        ) from NodeRefused(connection.address, "RESTORE", reply.message)


def _write(snapshot: Snapshot, layout: Layout, on_progress: ProgressCallback, *, replace: bool) -> int:
    """Write a snapshot's keys, and return how many have been left out as expired."""
    with ExitStack() as stack:
        connections = layout.open_connections(stack)
        writers = {
            each.node_id: KeyWriter(each, connections[each.node_id], replace=replace) for each in layout.primaries
        }
        for chunk in snapshot.read():
            for group in chunk.groups:
                for owner, share in group.split(layout.owners, layout.unsharded).items():
                    writers[owner].send(share)
            on_progress(chunk.size_bytes, chunk.key_count)
        for writer in writers.values():
            writer.wait()
        for owner, writer in writers.items():
            writer.wait_for_replicas(sum(replica.link_up for replica in layout.topology.replicas_of(owner)))
        return sum(writer.expired_keys for writer in writers.values())
