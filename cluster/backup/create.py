"""Take a consistent backup: one RDB snapshot per shard, the catalog, and a manifest with slot ranges and checksums.

Writes are paused on all primaries until every snapshot has started, which takes as long as a fork. A shard's snapshot
comes from a replica if it has one, after the replica has caught up.
"""

import hashlib
import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.cluster.catalog.model import USERS

from ..admin.catalog import APPLY_ENTRIES, NODE_LOGIN, read_catalog
from ..admin.connections import Access, AdminConnection, in_parallel
from ..admin.plan import Address
from ..admin.settings import read_settings
from ..admin.topology import ClusterIdentity, Member, Topology, read_member, read_topology
from ..errors import NodeRefused, OperatorError
from ..resharding.slot_keys import describe_stray_keys, unsharded_databases
from .fetch_rdb import ReplicationConnection
from .layout import reject_unfinished_import
from .migrations import FORMAT, upgrade_manifest
from .pause import wait_for_replica, writes_paused
from .s3 import S3Error
from .storage import MANIFEST, Location, Writer, find_backups, open_writer

_UNSHARDED_FIELD = "whole_databases"  # The name in format 1.
PAUSE_MAX_MS = 2_000
"""The write pause ends after this long, even if this process dies."""
ATTEMPTS_MAX = 30
RETRY_S = 1.0
_REPLICA_INFO = re.compile(r"ip=(.*?),port=([1-9]\d*)")
"""A replica's line in INFO. A tool that fetches a snapshot has port 0."""


@dataclass(frozen=True, slots=True)
class ShardFile:
    """The snapshot of one shard, or the catalog. `slots` are inclusive ranges."""

    file: str
    slots: tuple[tuple[int, int], ...]
    node: str
    bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class Manifest:
    """The contents of a backup. `created_at` is Unix time in seconds."""

    created_at: float
    shards: tuple[ShardFile, ...]
    unsharded_databases: tuple[int, ...] = ()
    """The databases whose keys all shared one slot."""
    sequence: int = 0
    """Higher than that of the earlier backups in the same directory, whatever the clock has said."""
    catalog: ShardFile | None = None
    """The catalog's users and settings, if it had any."""
    catalog_error: str = ""
    """Why the catalog was left out."""
    key_counts: tuple[int, ...] = ()
    """The number of keys in each shard, or nothing if it is unknown."""
    database_key_counts: tuple[int, ...] = ()
    """The number of keys in each database, up to the last one that has any."""
    cluster_id: str = ""
    """Like `cluster_name`, it is empty if the source had none."""
    cluster_name: str = ""
    addresses: tuple[str, ...] = ()
    """Those of the source's nodes. They identify a source without an ID."""

    def has_other_source(self, other: Manifest) -> bool:
        """Return whether the two backups are known to be of different clusters or servers."""
        if not all(each.cluster_id or each.addresses for each in (self, other)):
            return False
        if self.cluster_id or other.cluster_id:
            return self.cluster_id != other.cluster_id
        return {*self.addresses}.isdisjoint(other.addresses)

    def render(self) -> str:
        """Return the text of manifest.json."""
        fields = asdict(self)
        fields[_UNSHARDED_FIELD] = fields.pop("unsharded_databases")
        return json.dumps({"format": FORMAT, **fields}, indent=2) + "\n"


def read_manifest(directory: Location) -> Manifest:
    """Read a backup's manifest, or raise OperatorError if it is missing, damaged or in an unknown format."""
    try:
        fields = upgrade_manifest(directory / MANIFEST, json.loads((directory / MANIFEST).read_bytes()))
        return Manifest(
            created_at=float(fields["created_at"]),
            shards=tuple(
                ShardFile(**{**shard, "slots": tuple((first, last) for first, last in shard["slots"])})
                for shard in fields["shards"]
            ),
            unsharded_databases=tuple(fields[_UNSHARDED_FIELD]),
            sequence=int(fields["sequence"]),
            catalog=ShardFile(**{**fields["catalog"], "slots": ()}) if fields["catalog"] else None,
            catalog_error=fields["catalog_error"],
            key_counts=tuple(map(int, fields["key_counts"])),
            database_key_counts=tuple(map(int, fields["database_key_counts"])),
            cluster_id=fields["cluster_id"],
            cluster_name=fields["cluster_name"],
            addresses=tuple(fields["addresses"]),
        )
    except FileNotFoundError:
        raise OperatorError(f"{directory} is not a backup: it has no {MANIFEST}") from None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise OperatorError(f"cannot read {directory / MANIFEST}: {error}") from error


def list_backups(directory: Location) -> list[Location]:
    """Return the complete backups in a directory, in the order in which they were taken."""
    return sorted(find_backups(directory), key=lambda path: (_read_sequence(path), path.name))


def _read_sequence(backup: Location) -> int:
    return manifest.sequence if (manifest := try_read_manifest(backup)) else 0


def try_read_manifest(backup: Location) -> Manifest | None:
    """Return a backup's manifest, or None if it is damaged."""
    try:
        return read_manifest(backup)
    except S3Error:
        raise  # Otherwise --keep could take the newest backup for the oldest.
    except OperatorError:
        return None


ProgressCallback = Callable[[int, int], None]
"""Called with the bytes received and the total bytes."""


def take_backup(
    seeds: Sequence[Address],
    access: Access,
    directory: Location,
    on_progress: ProgressCallback,
    *,
    diskless: bool = False,
    identity: ClusterIdentity | None = None,
) -> Manifest:
    """Write a backup. Its manifest appears only once it is complete.

    With `diskless`, the nodes send their snapshots without writing them to disk first. A caller that takes several
    backups passes the same `identity`, as for `read_topology`.

    Raises:
        OperatorError: If the directory is not empty, a shard is unreachable, a primary holds keys of a slot that it
            does not own, an import is unfinished, or the snapshots cannot be started together.
    """
    try:
        with open_writer(directory) as writer, ExitStack() as connections:
            parent = directory.absolute().parent if isinstance(directory, Path) else directory.parent
            sequence = 1 + max(map(_read_sequence, find_backups(parent)), default=0)
            started = _start_snapshots(seeds, access, identity or ClusterIdentity(), connections, diskless=diskless)
            with AdminConnection(started[0][0].address, access) as connection:
                unsharded = tuple(sorted(unsharded_databases(connection)))
            primaries = [primary for primary, _ in started]
            for primary in primaries:
                connections.enter_context(primary.connection)
            catalog = _save_catalog(primaries, writer)
            counts = tuple(primary.key_count for primary in primaries)
            manifest = Manifest(time.time(), _save(started, writer, on_progress), unsharded, sequence, *catalog, counts)
            manifest = replace(
                manifest,
                database_key_counts=_count_by_database(primaries),
                cluster_id=primaries[0].cluster_id,
                cluster_name=primaries[0].cluster_name,
                addresses=_list_addresses(seeds, primaries),
            )
            writer.commit(manifest.render().encode())
    except OSError as error:
        raise OperatorError(f"cannot write the backup: {error}") from error
    return manifest


def _count_by_database(primaries: Sequence[Member]) -> tuple[int, ...]:
    last = max((index for primary in primaries for index in primary.keys_by_database), default=-1)
    return tuple(sum(primary.keys_by_database.get(index, 0) for primary in primaries) for index in range(last + 1))


def _list_addresses(seeds: Sequence[Address], primaries: Sequence[Member]) -> tuple[str, ...]:
    """Include the replicas, so that a backup after a failover still has an address in common with the earlier ones."""
    replicas = (_REPLICA_INFO.match(value) for primary in primaries for value in primary.info.values())
    addresses = {*seeds, *(each.address for each in primaries), *(Address(it[1], int(it[2])) for it in replicas if it)}
    return tuple(sorted(map(str, addresses)))


def _save_catalog(members: Sequence[Member], writer: Writer) -> tuple[ShardFile | None, str]:
    try:
        values = {name: value for name, value in read_catalog(members).items() if name not in APPLY_ENTRIES}
        if USERS in values:  # Their passwords are hashed, so another cluster's nodes could not derive their login.
            values = read_settings(members[0].connection, NODE_LOGIN) | values
    except NodeRefused as error:  # A user may be trusted with the keys, but not with the passwords.
        return None, str(error)
    if not values:
        return None, ""
    data = json.dumps(values, indent=2).encode()
    name = writer.write("catalog.json", [data])
    return ShardFile(name, (), "", len(data), hashlib.sha256(data).hexdigest()), ""


ShardSnapshot = tuple[Member, ReplicationConnection]
"""A primary and the running snapshot of its shard."""


def _start_snapshots(
    seeds: Sequence[Address], access: Access, identity: ClusterIdentity, connections: ExitStack, *, diskless: bool
) -> list[ShardSnapshot]:
    """Start a snapshot of every shard at the same time. Retry while a migration or another fork prevents it."""
    reason = ""
    for attempt in range(ATTEMPTS_MAX):
        if attempt:
            time.sleep(RETRY_S)
        with (
            ExitStack() as attempt_connections,
            read_topology(seeds, access, identity, allow_standalone=True) as topology,
        ):
            reject_unfinished_import(topology.primaries)
            previous_reason, reason = reason, _find_obstacle(topology)
            if reason:
                continue
            reason = _find_stray_keys(topology)
            if reason and reason == previous_reason:
                raise OperatorError(f"{reason}. A backup would miss these keys. Run `fix`, then try again.")
            if reason:
                continue
            started, reason = _try_start_snapshots(topology, attempt_connections, diskless=diskless)
            if not reason:
                connections.enter_context(attempt_connections.pop_all())
                return started
    raise OperatorError(f"the backup failed after {ATTEMPTS_MAX} attempts: {reason}")


def _find_obstacle(topology: Topology) -> str:
    """Return why a backup cannot start now, or ""."""
    if problem := topology.describe_unserved_slots():
        return problem
    for primary in topology.primaries:
        if primary.myself.slot_count and primary.lacks_leadership:
            return f"{primary.address} is not the leader of its shard, so it may lack acknowledged writes"
    if any(member.myself.migrating or member.myself.importing for member in topology.primaries):
        return "slots are being migrated. If a migration was interrupted, run `fix`."
    return ""


def _find_stray_keys(topology: Topology) -> str:
    found = in_parallel(lambda primary: describe_stray_keys(primary, range(SLOT_COUNT)), topology.primaries)
    return "; ".join(filter(None, found))


def _try_start_snapshots(
    topology: Topology, connections: ExitStack, *, diskless: bool
) -> tuple[list[ShardSnapshot], str]:
    primaries = [member for member in topology.primaries if topology.owned.get(member.node_id)]
    sources = [_choose_source(topology, primary) for primary in primaries]
    snapshots = [connections.enter_context(ReplicationConnection(source.connection)) for source in sources]
    with writes_paused(primaries, PAUSE_MAX_MS) as deadline:
        pairs = zip(primaries, sources, strict=True)
        if not all(source is primary or wait_for_replica(primary, source, deadline) for primary, source in pairs):
            return [], "a replica did not catch up in time"
        began = in_parallel(lambda snapshot: snapshot.begin(deadline - time.monotonic(), diskless=diskless), snapshots)
        if not all(began) or time.monotonic() > deadline:
            hint = ", or its repl-diskless-sync-delay is not 0" if diskless and not sources[0].is_pyredis else ""
            return [], f"a node was busy with another snapshot{hint}"
        # Slots may have moved since the topology was read, and keys may have been deleted.
        paused = [read_member(primary.connection, allow_standalone=primary.is_standalone) for primary in primaries]
        for primary, current in zip(primaries, paused, strict=True):
            if current.myself.ranges != primary.myself.ranges or current.myself.migrating:
                return [], "slots were moved"
    return list(zip(paused, snapshots, strict=True)), ""


def _choose_source(topology: Topology, primary: Member) -> Member:
    """Return the node to take a shard's snapshot from: a synced, read-only replica, or else the primary."""
    replicas = topology.replicas_of(primary.node_id)
    return next((each for each in replicas if each.link_up and each.info.get("slave_read_only") != "0"), primary)


def _save(started: Sequence[ShardSnapshot], writer: Writer, on_progress: ProgressCallback) -> tuple[ShardFile, ...]:
    progress = [(0, 0)] * len(started)

    def save(index: int) -> ShardFile:
        primary, snapshot = started[index]
        digest = hashlib.sha256()

        def download() -> Iterator[bytes]:
            for data, total in snapshot.download():
                digest.update(data)
                progress[index] = progress[index][0] + len(data), total
                on_progress(sum(each for each, _ in progress), sum(each for _, each in progress))
                yield data

        name = writer.write(f"shard-{index}.rdb", download())
        return ShardFile(name, primary.myself.ranges, primary.node_id, progress[index][0], digest.hexdigest())

    return tuple(in_parallel(save, range(len(started))))
