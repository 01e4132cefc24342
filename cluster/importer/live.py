"""Import a running server or cluster: check the target, supervise one thread per source shard, and cut over."""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.replication.restart_guard import HELLO_CHANNEL
from pyredis_cluster.node.scripting.functions import CHECKPOINT_PREFIX

from ..admin.connections import in_parallel
from ..admin.losses import Risk
from ..backup.layout import Layout, Servers, reject_unfinished_import
from ..backup.records import DatabaseMap
from ..backup.restore import check_memory, check_replicas
from ..errors import ClusterUnready, OperatorError
from ..resharding.slot_keys import each_database
from .destination import Destination
from .errors import is_transient
from .indexes import IndexCopier
from .libraries import Marker, copy_libraries, mark, merge_libraries, read_libraries, read_marker, unmark
from .scan import check_version, scan_keys
from .shard import RETRY_S, Job, Phase, ShardImport, find_shard, is_in_history

POLL_S = 1.0
CATCH_UP_S = 0.5
"""The source is paused only once the importer is less than this far behind."""
DRAIN_S = 3.0
"""How long the importer has to apply the remaining writes once the source is paused."""
TRIAL_PAUSE_S = 5
"""The initial write pause of a cutover, which is extended once the target has everything.

After a failure it is left to expire, because CLIENT UNPAUSE would also end any other client's pause.
"""
CUTOVER_RETRY_S = 2 * TRIAL_PAUSE_S
BACKLOG_ADVISED_BYTES = 64 << 20
_DRAIN_POLL_S = 0.005
_PING_BYTES = len(b"*1\r\n$4\r\nPING\r\n")


@dataclass(frozen=True, slots=True)
class ShardStatus:
    """The progress of one source shard. `lag_bytes` is None unless its stream is being applied."""

    name: str
    phase: Phase
    keys_copied: int
    keys_total: int
    lag_bytes: int | None


@dataclass(frozen=True, slots=True)
class Cutover:
    """How long source writes had been paused when the target was ready, and how long they remain paused."""

    took_s: float
    remaining_s: float


class LiveImport:
    """One run of the importer. It starts an import, or resumes the one that the target holds.

    Args:
        follows: Whether to keep applying the source's writes. Otherwise the import ends once the target has everything
            that was written before this run.
        pause_s: With `follows`, cut over as soon as possible and leave the source paused for this long.
        report: Shows a message. It is called from several threads.

    Attributes:
        is_unfinished: Whether the target has the marker library, and so needs another run or `abandon`.
    """

    def __init__(
        self,
        source: Servers,
        target: Servers,
        databases: DatabaseMap,
        *,
        follows: bool,
        pause_s: int | None,
        report: Callable[[str], None],
        on_status: Callable[[Sequence[ShardStatus]], None],
        allowed: Collection[Risk] = (),
    ) -> None:
        self.is_unfinished = False
        self._job = Job(
            source, target, databases, discover(), follows, report, threading.Event(), threading.Event(), allowed
        )
        self._indexes = IndexCopier(source, target, databases, report)
        self._pause_s = pause_s
        self._on_status = on_status
        self._marker = Marker(1, str(databases))
        self._shards: dict[frozenset[int], ShardImport] = {}
        self._paused_at = -math.inf
        self._paused_source: Layout | None = None
        """The source as the last cutover saw it, once it was paused."""

    def run(self) -> Cutover | None:
        """Import until finished, waiting out failovers and outages.

        Raises:
            PsyncForbidden: If the source cannot be replicated.
            OperatorError: If a check fails, or a write cannot be applied.
        """
        job = self._job
        with job.source.read() as source, job.target.read() as target:
            self._check_source(source)
            self._check_target(target, source)
        try:
            checkpoints = self._retry(self._supervise)
        finally:
            self._stop_shards()
        self._retry(lambda: self._release(checkpoints))
        self.is_unfinished = False
        if self._pause_s is None:
            return None
        took_s = time.monotonic() - self._paused_at
        if took_s >= self._pause_s or not self._is_source_unchanged():
            raise OperatorError(
                "the import has ended, but the source's pause was interrupted at the last moment, so the cluster "
                "may lack writes. Stop the source's writers and run `diff` before you switch."
            )
        return Cutover(took_s, self._pause_s - took_s)

    def _retry[Result](self, attempt: Callable[[], Result]) -> Result:
        last_problem = ""
        while True:
            try:
                return attempt()
            except OperatorError as error:
                if not is_transient(error):
                    raise
                if str(error) != last_problem:
                    last_problem = str(error)
                    self._job.report(f"waiting: {error}")
                time.sleep(RETRY_S)

    # Checks

    def _check_source(self, source: Layout) -> None:
        check_version(source)
        reject_unfinished_import(source.shards)
        if self._pause_s is not None:
            for primary in source.shards:
                if primary.info["role"] != "master":
                    raise OperatorError(f"{primary.address} is a replica. To cut over, name its primary.")
                primary.connection.call("CLIENT", "PAUSE", 0, "WRITE")  # Fails now if it is not permitted.
            _reject_sentinels(source)
        infos = [primary.info for primary in source.shards]
        backlog_bytes = min(int(info.get("repl_backlog_size", 0)) for info in infos)
        if self._job.follows and backlog_bytes < BACKLOG_ADVISED_BYTES:
            self._job.report(
                f"the source's repl-backlog-size is only {backlog_bytes:,} bytes. "
                "If more is written during an interruption, the shard is copied again."
            )
        if any("min_slaves_good_slaves" in info for info in infos):
            self._job.report("the source counts the importer as a replica for min-replicas-to-write")

    def _check_target(self, target: Layout, source: Layout) -> None:
        if not all("cluster_import_in_progress" in primary.info for primary in target.primaries):
            raise OperatorError(
                "only a pyredis cluster of this version can import a server. Import an RDB file instead."
            )
        if source.shards[0].info.get("master_replid") in {primary.info["master_replid"] for primary in target.shards}:
            raise OperatorError("the source is the cluster itself. Check the addresses.")
        check_replicas(target)
        if markers := [marker for marker in map(read_marker, target.primaries) if marker is not None]:
            self.is_unfinished = True
            if markers[0].options != self._marker.options:
                raise OperatorError(
                    f"this import was started with {markers[0].options or 'no --map-db'}. Use the same."
                )
            self._marker = Marker(max(marker.run for marker in markers) + 1, self._marker.options)
            return
        wanted = merge_libraries(source)
        if any(primary.key_count or read_libraries(primary).items() - wanted.items() for primary in target.primaries):
            raise OperatorError(
                "the cluster has keys or functions, and importing a server needs an empty one. "
                "Delete them with FLUSHALL and FUNCTION FLUSH."
            )

    # Supervision

    def _supervise(self) -> list[tuple[int, bytes]]:
        """Keep the shards running until the import can end, and return the checkpoints to delete."""
        job = self._job
        while True:
            job.changed.clear()
            for shard in self._shards.values():
                if shard.error is not None:
                    raise shard.error
            with job.source.read() as source, job.target.read() as target:
                if self.is_unfinished or self._pass_checks(target):
                    self._keep_marked(target)
                    if not job.may_write.is_set():
                        self._indexes.copy()  # Early, so that they are complete by the cutover.
                    job.may_write.set()
                self._match_shards(source)
                self._on_status([*self._describe_shards(source)])
                if self.is_unfinished:
                    copy_libraries(merge_libraries(source), target)
                if self._are_all(Phase.DONE):
                    _require_linked_replicas(target)
                    return self._confirm(source)
                if self._pause_s is not None and self._can_cut_over(source, target):
                    return self._cut_over(source, self._pause_s)
            job.changed.wait(POLL_S)

    def _are_all(self, phase: Phase) -> bool:
        return bool(self._shards) and all(shard.phase is phase for shard in self._shards.values())

    def _pass_checks(self, target: Layout) -> bool:
        if not self._are_all(Phase.CHECKED):
            return False
        check_memory(target, sum((shard.needed_bytes for shard in self._shards.values()), Counter()))
        return True

    def _keep_marked(self, target: Layout) -> None:
        markers = [read_marker(primary) for primary in target.primaries]
        for primary, marker in zip(target.primaries, markers, strict=True):
            if marker is None and primary.key_count:
                self.is_unfinished = any(markers)
                raise OperatorError(
                    f"{primary.address} has keys but is not marked as importing. "
                    "Another command has ended the import, flushed its functions or written to the cluster."
                )
            if marker is not None and marker.run > self._marker.run:
                self.is_unfinished = False
                raise OperatorError("another `import` has taken over")
        self.is_unfinished = True
        if any(marker != self._marker for marker in markers):
            mark(target, self._marker)

    def _match_shards(self, source: Layout) -> None:
        """Run one thread for each shard of the source. After a resharding, the shards that changed get new ones."""
        wanted = {frozenset(source.slots_of(primary)): primary.address for primary in source.shards}
        outdated = self._shards.keys() - wanted.keys()
        for slots in outdated:
            self._shards.pop(slots).stop()
        if outdated or source.has_open_slots:
            raise ClusterUnready("the source is being resharded. The shards that change will be copied again")
        for slots, address in wanted.items():
            if slots in self._shards:
                self._shards[slots].notice_primary(address)
            else:
                self._shards[slots] = ShardImport(self._job, slots)

    def _stop_shards(self) -> None:
        in_parallel(ShardImport.stop, [*self._shards.values()])
        self._shards.clear()

    def _describe_shards(self, source: Layout) -> Iterator[ShardStatus]:
        for slots, shard in self._shards.items():
            lag_bytes = None
            if shard.phase is Phase.FOLLOWING and (position := shard.position) is not None:
                lag_bytes = max(0, find_shard(source, slots).replication_offset - position.offset)
            yield ShardStatus(shard.name, shard.phase, shard.keys_copied, shard.keys_total, lag_bytes)

    # Ending

    def _drain(self, source: Layout, timeout_s: float) -> bool:
        """Wait until the target has everything up to the offsets in `source`. Return False on timeout."""
        deadline = time.monotonic() + timeout_s
        for slots, shard in self._shards.items():
            primary = find_shard(source, slots)
            while (position := shard.position) is None or position.offset < primary.replication_offset:
                if time.monotonic() > deadline:
                    return False
                time.sleep(_DRAIN_POLL_S)
        return True

    def _can_cut_over(self, source: Layout, target: Layout) -> bool:
        if not self._are_all(Phase.FOLLOWING) or time.monotonic() - self._paused_at < CUTOVER_RETRY_S:
            return False
        _require_linked_replicas(target)
        return self._drain(source, CATCH_UP_S)

    def _cut_over(self, source: Layout, pause_s: int) -> list[tuple[int, bytes]]:
        _reject_sentinels(source)  # One may have started during the copy.
        self._paused_at = time.monotonic()
        _pause(source, TRIAL_PAUSE_S)
        with self._job.source.read() as paused:
            if _identify(paused) != _identify(source) or paused.has_open_slots:
                raise ClusterUnready("the source changed during the cutover, which will be repeated")
            if not self._drain(paused, DRAIN_S):
                raise ClusterUnready("the target did not catch up during the cutover, which will be repeated")
            checkpoints = self._confirm(paused)
        self._paused_source = paused
        _pause(source, pause_s)
        if not self._is_source_unchanged():
            raise ClusterUnready("the source's pause was interrupted, so the cutover will be repeated")
        return checkpoints

    def _is_source_unchanged(self) -> bool:
        """Return whether the primaries that were paused are known to have replicated nothing since but a PING."""
        before = self._paused_source
        assert before is not None
        with suppress(OperatorError), self._job.source.read() as after:
            return _identify(before) == _identify(after) and all(
                new.replication_offset - old.replication_offset <= _PING_BYTES
                for old, new in zip(before.shards, after.shards, strict=True)
            )
        return False

    def _confirm(self, source: Layout) -> list[tuple[int, bytes]]:
        """Stop the shards, and check that the target's current primaries and their replicas have what they wrote."""
        reached = {slots: shard.position for slots, shard in self._shards.items()}
        self._stop_shards()
        checkpoints = []
        with self._job.target.read() as target, ExitStack() as stack:
            self._keep_marked(target)
            _require_linked_replicas(target)
            for slots, position in reached.items():
                destination, info = Destination(slots, target, stack), find_shard(source, slots).info
                is_complete = position is not None and all(
                    lane.has_applied(position.offset) for lane in destination.lanes
                )
                if not is_complete or not all(is_in_history(each, info) for each in destination.positions):
                    raise ClusterUnready("a failover or a resharding has interrupted the end of the import")
                checkpoints += [(lane.database, lane.key) for lane in destination.lanes]
            copy_libraries(merge_libraries(source), target)
            self._indexes.copy()
            mark(target, self._marker)
            for node in target.topology.unreachable.values():
                if node.view.primary_id:
                    self._job.report(f"the replica {node.view.address} is down, and may lack imported writes")
        return checkpoints

    def _release(self, checkpoints: list[tuple[int, bytes]]) -> None:
        with self._job.target.read() as target:
            unmark(target, checkpoints)


def _identify(source: Layout) -> list[tuple[object, ...]]:
    return [
        (primary.address, primary.info["role"], primary.info["master_replid"], source.slots_of(primary))
        for primary in source.shards
    ]


def _reject_sentinels(source: Layout) -> None:
    # 1. The pause blocks a Sentinel's hello, and the PINGs after it. 2. The Sentinels promote a replica.
    # 3. That replica is not paused, and accepts writes that are never imported.
    primary = source.shards[0]
    may_be_monitored = primary.is_standalone and primary.info.get("pubsub_channels") != "0"
    if may_be_monitored and primary.connection.call("PUBSUB", "NUMSUB", HELLO_CHANNEL)[1]:
        raise OperatorError(
            f"Sentinel monitors {primary.address}. It would take the pause for a failure, and promote a replica whose "
            "writes are not imported. Stop the Sentinels first, or stop the writers and import without --cutover."
        )


def _pause(source: Layout, seconds: int) -> None:
    in_parallel(lambda primary: primary.connection.call("CLIENT", "PAUSE", seconds * 1000, "WRITE"), source.shards)


def _require_linked_replicas(target: Layout) -> None:
    """Raise ClusterUnready if a replica that could be elected is not receiving its primary's writes."""
    topology = target.topology
    views = [member.myself for member in topology.members.values() if member.myself.primary_id and not member.link_up]
    views += [node.view for node in topology.unreachable.values() if node.view.primary_id and not node.view.failed]
    if views:
        raise ClusterUnready(f"the replica {views[0].address} is not in sync with its primary")


def abandon(target: Servers) -> None:
    """End an unfinished import without its source. The keys that have arrived stay."""
    with target.read() as layout:
        checkpoints = [
            (database, key)
            for primary in layout.shards
            for database in each_database(primary.connection)
            for keys in scan_keys(primary.connection, CHECKPOINT_PREFIX + b"{*}")
            for key in keys
        ]
        if not checkpoints and not any(primary.is_importing for primary in layout.primaries):
            raise OperatorError("the cluster holds no unfinished import")
        unmark(layout, checkpoints)
