"""Compare replicas with their primaries, for `check --data`.

A shard's nodes take snapshots at the same replication offset, so every difference between those is real. A short write
pause only makes it likely that the offsets are equal. Snapshots whose offsets differ are discarded.
"""

import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from .._util.terminal import counted
from ..admin.connections import in_parallel
from ..admin.topology import Member, Topology, read_member
from ..admin.values import contents_of, has_expired, name_type
from ..errors import OperatorError
from .fetch_rdb import ReplicationConnection
from .pause import wait_for_replica, writes_paused
from .records import Snapshot

PAUSE_MAX_MS = 250
FORK_TIMEOUT_S = 10.0
ATTEMPTS_MAX = 30
RETRY_S = 1.0
BUCKETS = 1 << 16
"""Keys are first compared in this many groups, to keep their names out of memory."""
DIFFERENCES_SHOWN = 10


class _Item(NamedTuple):
    """A key, or something else that is replicated."""

    kind: str
    database: int | None = None
    name: bytes | None = None

    def __str__(self) -> str:
        name = "" if self.name is None else f" {repr(self.name[:100])[1:]}"
        return f"{self.kind}{name}" + ("" if self.database is None else f" in db {self.database}")


def compare_replicas(topology: Topology) -> tuple[int, list[str]]:
    """Return the number of replicas that equal their primaries, and problems that describe the others."""
    equal, problems = 0, []
    for primary in topology.primaries:
        # `check` reports the replicas that are not connected.
        if replicas := [each for each in topology.replicas_of(primary.node_id) if each.link_up]:
            try:
                found = [*_compare_shard(primary, replicas)]
            except (OperatorError, OSError) as error:
                problems.append(f"{primary.address} could not be compared with its replicas: {error}")
            else:
                equal += len(replicas) - len(found)
                problems += found
    return equal, problems


def _compare_shard(primary: Member, replicas: Sequence[Member]) -> Iterator[str]:
    with ExitStack() as stack:
        links = _start_snapshots(primary, replicas, stack)
        now_ms = int(primary.info["server_time_usec"]) // 1000
        files = {link: stack.enter_context(tempfile.TemporaryFile()) for link in links}
        in_parallel(lambda link: files[link].writelines(data for data, _ in link.download()), links)
        original, *copies = (Snapshot(f"the snapshot of {link.address}", files[link]) for link in links)
        wanted = _hash_buckets(original, now_ms)
        for replica, copy in zip(replicas, copies, strict=True):
            if buckets := [index for index, each in enumerate(_hash_buckets(copy, now_ms)) if each != wanted[index]]:
                differences = _describe_differences(original, copy, buckets, now_ms)
                yield f"replica {replica.address} differs from its primary {primary.address}: {differences}"


def _start_snapshots(primary: Member, replicas: Sequence[Member], stack: ExitStack) -> list[ReplicationConnection]:
    """Start a snapshot of each node at one offset, with the primary's first. Raise OperatorError if that fails."""
    for attempt in range(ATTEMPTS_MAX):
        if attempt:
            time.sleep(RETRY_S)
        if reason := _find_obstacle(primary, replicas):
            continue
        reason = "their offsets kept changing, as they do while slots are migrating"
        with ExitStack() as connections:
            links = [connections.enter_context(ReplicationConnection(each.connection)) for each in (primary, *replicas)]
            with writes_paused([primary], PAUSE_MAX_MS) as deadline:
                if not all(wait_for_replica(primary, replica, deadline) for replica in replicas):
                    continue
                # Redis would delay a diskless snapshot.
                starts = in_parallel(lambda link: link.begin(FORK_TIMEOUT_S, diskless=primary.is_pyredis), links)
            if all(starts) and len(set(starts)) == 1:
                stack.enter_context(connections.pop_all())
                return links
    raise OperatorError(f"{reason}. Try again later.")


def _find_obstacle(primary: Member, replicas: Sequence[Member]) -> str:
    """Return why a pause would be in vain now, or "". Raise OperatorError if the shard has another primary."""
    for member in (read_member(each.connection) for each in (primary, *replicas)):
        if (member.myself.primary_id or member.node_id) != primary.node_id:
            raise OperatorError(f"{member.address} has changed its role. Try again.")
        if "1" in (member.info["rdb_bgsave_in_progress"], member.info["aof_rewrite_in_progress"]):
            return f"{member.address} is busy with another snapshot"
    for replica in replicas:
        if not wait_for_replica(primary, replica, time.monotonic() + PAUSE_MAX_MS / 1000):
            return f"{replica.address} is more than {PAUSE_MAX_MS} ms behind"
    return ""


def _hash_items(snapshot: Snapshot, now_ms: int) -> Iterator[tuple[_Item, int]]:
    """Yield each item with a hash of its name and contents, which is valid only in this process."""
    for chunk in snapshot.read(in_parts=False):
        for database, key, value, expiry_ms in (entry for group in chunk.groups for entry in group.entries):
            if not has_expired(value, expiry_ms, now_ms):
                # A tuple's hash is too weak to be combined with others. That of a string is SipHash.
                contents = hash(value) if type(value) is bytes else (name_type(value), contents_of(value, now_ms))
                yield _Item("key", database, key), hash(repr((database, key, expiry_ms, contents)))
    yield _Item("the set of function libraries"), hash(repr(sorted(snapshot.libraries.values())))
    for database, metadata in snapshot.read_metadata().items():
        for module, entries in metadata.entries.items():
            for name, data in entries.items():
                yield _Item(f"{module} metadata", database, name), hash(repr((database, module, name, data)))


def _hash_buckets(snapshot: Snapshot, now_ms: int) -> list[int]:
    hashes = [0] * BUCKETS
    for item, item_hash in _hash_items(snapshot, now_ms):
        hashes[hash(item) % BUCKETS] ^= item_hash
    return hashes


def _describe_differences(original: Snapshot, copy: Snapshot, buckets: Sequence[int], now_ms: int) -> str:
    """Name the items that differ in the first of these buckets."""
    chosen = set(buckets[:DIFFERENCES_SHOWN])
    wanted, found = (
        {item: item_hash for item, item_hash in _hash_items(snapshot, now_ms) if hash(item) % BUCKETS in chosen}
        for snapshot in (original, copy)
    )
    texts = sorted(
        f"{item} {'is missing' if item not in found else 'differs' if item in wanted else 'is only on the replica'}"
        for item in {item for item, _ in wanted.items() ^ found.items()}
    )
    more = len(texts[DIFFERENCES_SHOWN:]) + len(buckets[DIFFERENCES_SHOWN:])
    return "; ".join(texts[:DIFFERENCES_SHOWN]) + (f"; and at least {counted(more, 'other')}" if more else "")
