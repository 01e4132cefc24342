"""Copy and follow one source shard, resuming from the target's checkpoints after any failure."""

import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from enum import StrEnum
from functools import cache, partial
from itertools import islice
from operator import itemgetter

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges
from pyredis_cluster.node.execution.command import CommandTable

from .._util.terminal import counted
from ..admin.connections import AdminConnection
from ..admin.losses import Loss, Risk, require_allowed
from ..admin.plan import Address
from ..admin.topology import Member
from ..backup.fetch_rdb import ReplicationConnection
from ..backup.layout import Layout, Servers
from ..backup.records import DatabaseMap, Snapshot
from ..backup.restore import KeySurvey
from ..errors import ClusterUnready, NodeRefused, OperatorError
from .destination import Destination, Position, reject_reserved_keys
from .errors import CopyNeeded, PsyncForbidden, is_transient
from .modules import TargetCommands, check_value_types
from .refetch import UncertainKeys
from .replay import Replayer
from .stream import ReplicationStream

RETRY_S = 0.25
FAILED_COPIES_MAX = 5
"""Each copy makes the source fork, so they are not retried forever."""
SAMPLE_KEYS = 1000
"""How many imported keys are looked for in the snapshot of an unknown server."""
LINGER_S = 0.01
"""How long writes are collected for the next batch when the importer has caught up."""


class Phase(StrEnum):
    CONNECTING = "connecting"
    DOWNLOADING = "downloading"
    CHECKING = "checking"
    CHECKED = "checked"
    COPYING = "copying"
    FOLLOWING = "following"
    DONE = "done"


@dataclass(frozen=True, slots=True)
class Job:
    """What the shards of an import share.

    Attributes:
        follows: Whether to go on after reaching the offset that the source had at the start.
        report: Shows a message to the operator.
        may_write: Set once all shards have passed their checks and the target is marked.
        changed: Set by a shard whose phase has changed, or that has failed.
    """

    source: Servers
    target: Servers
    databases: DatabaseMap
    table: CommandTable
    follows: bool
    report: Callable[[str], None]
    may_write: threading.Event
    changed: threading.Event
    allowed: Collection[Risk]


class ShardImport:
    """A thread that imports the source shard with `slots`.

    Attributes:
        position: How far the target has applied the shard's stream, or None during a copy.
        needed_bytes: The memory that the last snapshot needs on each target primary.
        error: Why the thread has given up.
    """

    def __init__(self, job: Job, slots: frozenset[int]) -> None:
        self.slots = slots
        self.name = "slots " + ",".join(f"{first}-{last}" for first, last in slot_ranges(slots))
        self.phase = Phase.CONNECTING
        self.position: Position | None = None
        self.keys_copied = self.keys_total = 0
        self.needed_bytes: Counter[str] = Counter()
        self.error: Exception | None = None
        self._job = job
        self._last_problem = self._copied_replid = ""
        self._failed_copies = 0
        self._connection: ReplicationConnection | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End the thread and wait for it."""
        self._stopping.set()
        if (connection := self._connection) is not None:
            connection.hang_up()
        self._thread.join()

    def notice_primary(self, address: Address) -> None:
        """Drop a connection to any other node. A primary that froze before it was replaced never closes it."""
        if (connection := self._connection) is not None and connection.address != address:
            connection.hang_up()

    def _check_stopping(self) -> None:
        if self._stopping.is_set():
            raise ClusterUnready("the import is stopping")

    def _enter(self, phase: Phase) -> None:
        self.phase = phase
        self._job.changed.set()

    def _report(self, text: str) -> None:
        self._job.report(f"{self.name}: {text}")

    def _run(self) -> None:
        while self.phase is not Phase.DONE and self.error is None and not self._stopping.is_set():
            try:
                with ExitStack() as stack:
                    self._synchronize(stack)
            except OSError as error:
                self.error = OperatorError(f"cannot use a temporary file: {error}. Set TMPDIR to a larger disk.")
            except Exception as error:
                if isinstance(error, OperatorError) and is_transient(error):
                    self._wait_to_retry(str(error))
                else:
                    self.error = error
        self._job.changed.set()

    def _wait_to_retry(self, problem: str) -> None:
        if self._stopping.is_set():
            return
        self._failed_copies += self.phase not in (Phase.CONNECTING, Phase.FOLLOWING)
        if self._failed_copies == FAILED_COPIES_MAX:
            self.error = OperatorError(
                f"{self.name}: {FAILED_COPIES_MAX} copies in a row failed: {problem}. See that server's log."
            )
            return
        self.phase = Phase.CONNECTING
        if problem != self._last_problem:
            self._last_problem = problem
            self._report(f"{problem}. Retrying.")
        self._stopping.wait(RETRY_S)

    def _synchronize(self, stack: ExitStack) -> None:
        """Resume or copy, and then follow the stream, over one set of connections."""
        job = self._job
        with job.source.read() as source, job.target.read() as target:
            primary = find_shard(source, self.slots)
            destination = Destination(self.slots, target, stack)
        map_database = cache(partial(self._map_database, source, destination))
        self._connection = connection = stack.enter_context(ReplicationConnection(primary.connection))
        self._check_stopping()
        obstacle = _find_obstacle(destination, primary.info)
        start = None if obstacle else min(destination.positions, key=lambda position: position.offset)
        replid, snapshot_offset = _psync(connection, start)
        if snapshot_offset is not None:
            if any(lane.checkpoint for lane in destination.lanes) or self.keys_copied:
                self._report(f"copying again, because {obstacle or 'the source no longer has the backlog'}")
            snapshot = self._download(connection, source, stack)
            stream = stack.enter_context(ReplicationStream(connection, snapshot_offset))
            self._check(snapshot, target, map_database)
            with job.target.read() as target:  # It may have failed over during the download.
                destination = Destination(self.slots, target, stack)
            start = Position(replid, snapshot_offset, int(snapshot.aux.get(b"repl-stream-db", 0)))
            if obstacle and replid != self._copied_replid:
                self._require_most_keys(destination, snapshot, primary.info)
            self._copied_replid = replid
            self._copy(snapshot, destination, start)
        elif start is not None and replid == primary.info["master_replid"]:
            self._report(f"resuming from {connection.address} at offset {start.offset}")
            stream = stack.enter_context(ReplicationStream(connection, start.offset))
        else:
            raise ClusterUnready(f"{connection.address} has just changed its replication ID")
        start = start._replace(replid=replid)
        uncertain = UncertainKeys(
            stack.enter_context(AdminConnection(connection.address, primary.connection.access)), replid
        )
        commands = TargetCommands(job.table, job.target)
        replayer = Replayer(destination, start, self.slots, map_database, commands, uncertain)
        try:
            self._follow(stream, replayer, int(primary.info["master_repl_offset"]) if snapshot_offset is None else 0)
        except CopyNeeded as reason:
            self._report(str(reason))
            self.position = None
            destination.commit(None)

    def _map_database(self, source: Layout, destination: Destination, database: int) -> int:
        mapped = self._job.databases[database]
        if mapped >= destination.database_count:
            raise OperatorError(
                f"the source uses database {database}, but this cluster has no database {mapped}. "
                "Raise cluster-databases, or use --map-db."
            )
        if len(self.slots) < SLOT_COUNT and (mapped in destination.unsharded or database in source.unsharded):
            raise OperatorError(
                f"database {database} comes from several shards, so it must be sharded on both sides. "
                "Use --map-db, or create the cluster with another cluster-unsharded-databases."
            )
        return mapped

    def _download(self, connection: ReplicationConnection, source: Layout, stack: ExitStack) -> Snapshot:
        self.position = None
        self._enter(Phase.DOWNLOADING)
        file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
        file.writelines(data for data, _ in connection.download())
        name = f"the snapshot of {connection.address}"
        return Snapshot(name, file, self._job.databases, self.slots, source.unsharded, source.is_cluster)

    def _check(self, snapshot: Snapshot, target: Layout, map_database: Callable[[int], int]) -> None:
        """Read the snapshot without writing, and wait until the other shards have passed too."""
        self._enter(Phase.CHECKING)
        self.needed_bytes, self.keys_copied, self.keys_total = Counter(), 0, 0
        survey = KeySurvey(snapshot, target)
        for chunk in snapshot.read():
            self._check_stopping()
            for group in chunk.groups:
                source_database = self._job.databases.find_source(group.database)
                assert source_database is not None
                map_database(source_database)
                reject_reserved_keys(map(itemgetter(1), group.entries))
                survey.add(group)
            self.keys_total += chunk.key_count
        self.needed_bytes = survey.estimate_memory()
        check_value_types(self._job.target, survey)
        if snapshot.unowned:
            self._report(f"leaving out {counted(snapshot.unowned, 'key')} of slots that the shard does not own")
        self._enter(Phase.CHECKED)
        while not self._job.may_write.wait(RETRY_S):
            self._check_stopping()

    def _require_most_keys(self, destination: Destination, snapshot: Snapshot, info: Mapping[str, str]) -> None:
        """Keep what may be the last copy, if the source has restarted empty or is the wrong server."""
        imported, kept = sum(1 for _ in destination.list_keys()), self.keys_total
        replids = {position.replid for position in destination.positions}
        if imported and replids and replids.isdisjoint([info["master_replid"], info["master_replid2"]]):
            # Nothing shows that this is the same server, so its keys may be as many, but others.
            stride = 1 + imported // SAMPLE_KEYS
            sample = {*islice(destination.list_keys(), 0, None, stride)}
            groups = (group for chunk in snapshot.read() for group in chunk.groups if group.is_last)
            kept = stride * sum((group.database, entry[1]) in sample for group in groups for entry in group.entries)
        if imported > 2 * kept:
            problem = f"{self.name}: a new copy would keep only about {kept:,} of {counted(imported, 'key')}"
            require_allowed([Loss(Risk.DATA, problem, "Check the source's address and data")], self._job.allowed)

    def _copy(self, snapshot: Snapshot, destination: Destination, position: Position) -> None:
        self._enter(Phase.COPYING)
        destination.commit(None)
        destination.delete_keys()
        for chunk in snapshot.read():
            self._check_stopping()
            for group in chunk.groups:
                destination.copy(group)
            self.keys_copied += chunk.key_count
        destination.commit(position)
        snapshot.file.close()

    def _follow(self, stream: ReplicationStream, replayer: Replayer, goal_offset: int) -> None:
        self.position, self._failed_copies = replayer.position, 0
        self._enter(Phase.FOLLOWING)
        while self._job.follows or replayer.position.offset < goal_offset:
            self._check_stopping()
            replayer.apply(stream.read())
            self.position, self._last_problem = replayer.position, ""
            if stream.is_drained:
                self._stopping.wait(LINGER_S)
        if not replayer.is_exact:
            raise CopyNeeded("the source was still writing when the results of SORT or geo searches were read")
        self._enter(Phase.DONE)


def find_shard(source: Layout, slots: frozenset[int]) -> Member:
    """Return the primary that has exactly these slots, or raise ClusterUnready."""
    for primary in source.shards:
        if frozenset(source.slots_of(primary)) == slots:
            return primary
    raise ClusterUnready("the source was resharded")


def is_in_history(position: Position, info: Mapping[str, str]) -> bool:
    """Return whether the stream up to `position` is part of the history of the server with this INFO."""
    if position.replid == info["master_replid2"]:
        return position.offset < int(info["second_repl_offset"])
    return position.replid == info["master_replid"]


def _find_obstacle(destination: Destination, info: Mapping[str, str]) -> str | None:
    """Return why the stream cannot be resumed, or None."""
    if not destination.positions:
        if all(lane.fingerprint.encode() in lane.checkpoint for lane in destination.lanes):
            return "the last copy is incomplete or out of date"
        return "the source or the target was resharded, or the target lost its checkpoint or rejected a write"
    # PSYNC checks only the lane that is furthest behind. Another may have writes that a promoted replica never got.
    if not all(is_in_history(position, info) for position in destination.positions):
        return "the source has restarted, or failed over to a replica that lacks imported writes"
    return None


def _psync(connection: ReplicationConnection, start: Position | None) -> tuple[str, int | None]:
    try:
        # `psync` adds 1 to the offset, so -2 sends the usual `PSYNC ? -1`.
        return connection.psync("?", -2) if start is None else connection.psync(start.replid, start.offset)
    except NodeRefused as error:
        if is_transient(error):
            raise
        raise PsyncForbidden(str(error)) from error
