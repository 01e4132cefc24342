"""Backups: the snapshots of all shards at one moment, in a directory with the slot map and checksums.

Writes wait from the moment that the first snapshot begins until the last one has begun: a few milliseconds, as long as
forks take. A replica's is taken where there is one, once it has all writes of its primary.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import Access, NodeLink, in_parallel
from ..admin.plan import Address
from ..admin.topology import Member, Topology, read_member, read_topology
from ..errors import OperatorError
from ..resharding.slot_keys import find_stray_slots, unsharded_databases
from .fetch_rdb import SnapshotLink

MANIFEST = "manifest.json"
_UNSHARDED_FIELD = "whole_databases"  # The manifest keeps the name that version 0.1.0 uses.
FORMAT = 1
PAUSE_MAX_MS = 2_000
"""Writes wait no longer, even if this process dies meanwhile."""
ATTEMPTS_MAX = 30
RETRY_S = 1.0
_POLL_S = 0.002


@dataclass(frozen=True, slots=True)
class ShardFile:
    """The snapshot of one shard: `slots` are ranges with both ends."""

    file: str
    slots: tuple[tuple[int, int], ...]
    node: str
    bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class Manifest:
    """What a backup consists of. `created_at` is Unix time in seconds."""

    created_at: float
    shards: tuple[ShardFile, ...]
    unsharded_databases: tuple[int, ...] = ()
    """Those whose keys shared a slot."""

    def render(self) -> str:
        """render() -> the text of manifest.json."""
        fields = asdict(self)
        fields[_UNSHARDED_FIELD] = fields.pop("unsharded_databases")
        return json.dumps({"format": FORMAT, **fields}, indent=2) + "\n"


def read_manifest(directory: Path) -> Manifest:
    """read_manifest(directory) -> Manifest. OperatorError if that isn't a backup, or one of a newer format."""
    try:
        fields = json.loads((directory / MANIFEST).read_text())
        if fields["format"] != FORMAT:
            raise OperatorError(f"{directory} has format {fields['format']}: this program reads {FORMAT}")
        shards = tuple(
            ShardFile(**{**shard, "slots": tuple((first, last) for first, last in shard["slots"])})
            for shard in fields["shards"]
        )
        return Manifest(float(fields["created_at"]), shards, tuple(fields.get(_UNSHARDED_FIELD, ())))
    except FileNotFoundError:
        raise OperatorError(f"{directory} is no backup: it has no {MANIFEST}") from None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise OperatorError(f"{directory / MANIFEST} can't be read: {error}") from error


Tell = Callable[[int, int], None]
"""Hears how many bytes of how many have arrived."""


def take_backup(seeds: Sequence[Address], access: Access, directory: Path, tell: Tell) -> Manifest:
    """take_backup(seeds, access, directory, tell) -> Manifest. The directory is there whole or not at all.

    OperatorError where it has files already, a shard doesn't answer, or the snapshots could not begin at one moment.
    """
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise OperatorError(f"{directory} is not empty")
    unfinished = directory.with_name(f".{directory.name}.unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        unfinished.mkdir(parents=True)
        with ExitStack() as links:
            begun = _begin(seeds, access, links)
            with closing(NodeLink(begun[0][0].address, access)) as link:
                unsharded = tuple(sorted(unsharded_databases(link)))
            manifest = Manifest(time.time(), _save(begun, unfinished, tell), unsharded)
        with open(unfinished / MANIFEST, "x") as file:
            file.write(manifest.render())
            file.flush()
            os.fsync(file.fileno())
        _sync_directory(unfinished)
        unfinished.replace(directory)
        _sync_directory(directory.parent)
    except OSError as error:
        raise OperatorError(f"can't write the backup: {error}") from error
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)
    return manifest


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


Begun = tuple[Member, SnapshotLink]
"""A primary, and the snapshot of its shard."""


def _begin(seeds: Sequence[Address], access: Access, links: ExitStack) -> list[Begun]:
    """Snapshots of all shards that begin at one moment; tried again while children or moving slots are in the way."""
    reason = ""
    for attempt in range(ATTEMPTS_MAX):
        if attempt:
            time.sleep(RETRY_S)
        with ExitStack() as attempt_links, read_topology(seeds, access) as topology:
            previous_reason, reason = reason, _obstacle(topology)
            if reason:
                continue
            # Keys are stray for a moment at the end of a migration, so only a repeated finding is final.
            reason = _describe_stray_keys(topology)
            if reason and reason == previous_reason:
                raise OperatorError(f"{reason}, and a backup would miss them. Run `fix`, then try again.")
            if reason:
                continue
            begun, reason = _begin_once(topology, attempt_links)
            if not reason:
                links.enter_context(attempt_links.pop_all())
                return begun
    raise OperatorError(f"no backup after {ATTEMPTS_MAX} attempts: {reason}")


def _obstacle(topology: Topology) -> str:
    """Why the data of all slots can't be had now, or ""."""
    missing = SLOT_COUNT - sum(map(len, topology.owned.values()))
    if missing:
        return f"{missing} slots have no primary that answers"
    if any(member.myself.migrating or member.myself.importing for member in topology.primaries):
        return "slots are being migrated. If a migration was interrupted, run `fix`."
    return ""


def _describe_stray_keys(topology: Topology) -> str:
    primaries = topology.primaries
    found = in_parallel(lambda primary: find_stray_slots(primary, range(SLOT_COUNT)), primaries)
    for primary, slots in zip(primaries, found, strict=True):
        if slots:
            return f"{primary.address} holds keys of slot {slots[0]}, which it does not own"
    return ""


def _begin_once(topology: Topology, links: ExitStack) -> tuple[list[Begun], str]:
    primaries = [member for member in topology.primaries if topology.owned.get(member.node_id)]
    sources = [_source(topology, primary) for primary in primaries]
    snapshots = [links.enter_context(SnapshotLink(source.link)) for source in sources]
    with _writes_paused(primaries) as deadline:
        if not _caught_up(primaries, sources, deadline):
            return [], "a replica lags behind"
        began = in_parallel(lambda snapshot: snapshot.begin(deadline - time.monotonic()), snapshots)
        if not all(began) or time.monotonic() > deadline:
            return [], "a node was busy with another snapshot"
        # A slot may have moved since the topology was read.
        for primary in primaries:
            current = read_member(primary.link).myself
            if current.ranges != primary.myself.ranges or current.migrating:
                return [], "slots were moved"
    return list(zip(primaries, snapshots, strict=True)), ""


def _source(topology: Topology, primary: Member) -> Member:
    """Who is asked for a shard's data: a replica in step, if there is one."""
    return next((replica for replica in topology.replicas_of(primary.node_id) if replica.link_up), primary)


@contextmanager
def _writes_paused(primaries: Sequence[Member]) -> Iterator[float]:
    """All writes wait; gives the monotonic time at which the first primary lets them go by itself."""
    deadline = time.monotonic() + PAUSE_MAX_MS / 1000
    try:
        in_parallel(lambda primary: primary.link.call("CLIENT", "PAUSE", PAUSE_MAX_MS, "WRITE"), primaries)
        yield deadline
    finally:
        with suppress(OperatorError):
            in_parallel(lambda primary: primary.link.call("CLIENT", "UNPAUSE"), primaries)


def _caught_up(primaries: Sequence[Member], sources: Sequence[Member], deadline: float) -> bool:
    """Whether each replica has what its primary had when writes were paused, before `deadline`."""
    for primary, source in zip(primaries, sources, strict=True):
        if source is primary:
            continue
        wanted = read_member(primary.link).replication_offset
        while read_member(source.link).replication_offset < wanted:
            if time.monotonic() > deadline:
                return False
            time.sleep(_POLL_S)
    return True


def _save(begun: Sequence[Begun], directory: Path, tell: Tell) -> tuple[ShardFile, ...]:
    progress = [(0, 0)] * len(begun)

    def save(index: int) -> ShardFile:
        def tell_all(done: int, total: int) -> None:
            progress[index] = done, total
            tell(sum(each for each, _ in progress), sum(each for _, each in progress))

        primary, snapshot = begun[index]
        name = f"shard-{index}.rdb"
        size, digest = snapshot.save(directory / name, tell_all)
        return ShardFile(name, primary.myself.ranges, primary.node_id, size, digest)

    return tuple(in_parallel(save, range(len(begun))))
