"""What each node must load when it starts, by the table "Persistence" of consistency.md."""

import re
from dataclasses import replace
from itertools import chain

from pyredis_cluster.node.cluster.migration.job import Job, JobState
from pyredis_cluster.node.execution.admission import Admission
from pyredis_cluster.node.persistence.aof.writer import AofWriter

from ..machine.disk import File, OpenFile
from ..timeline import Timeline
from ..world import DATA_DIRECTORY, World
from .contents import compare, describe_changes
from .copies import AofMark, Copy, Promise, Reply, Shard
from .history import ROOT, Candidates, Version

_NO_WRITES = re.compile(rb"(#.*\n|\*2\r\n\$6\r\nSELECT\r\n\$\d+\r\n\d+\r\n)*")
"""Annotations, and the SELECT with which a replica starts a file."""


def _is_last_copy(version: Version, kept: list[Version], elected: list[Version]) -> bool:
    """Return whether a version has acknowledged writes that are neither kept nor the tail of an election."""
    shared = max(map(version.meet, kept), key=lambda each: each.depth)
    is_dropped = any(version.meet(each) is not each or each is shared for each in elected)
    return not is_dropped and any(each.is_write and each.is_acknowledged for each in version.since(shared))


def is_copy_lost(before: Candidates, after: Candidates, *, kept: list[Version], elected: list[Version]) -> bool:
    """Return whether a full sync has lost writes, whichever of its candidates the copy had before and has now."""
    # The old and the new leader can make the same change after an election. The copy has only one of those versions.
    return all(
        _is_last_copy(old, [new, *kept], [*filter(new.includes, elected)]) for new in reversed(after) for old in before
    )


def _find_file(copy: Copy, writer: AofWriter) -> File:
    description = copy.process.describe(writer._fd)
    assert isinstance(description, OpenFile) and isinstance(description.inode, File)
    return description.inode


def _is_on_disk(mark: AofMark) -> bool:
    """Return whether a power cut would leave all commands up to a mark."""
    data, synced = mark.file.data, mark.file.synced
    has_all = len(synced) >= mark.size or _NO_WRITES.fullmatch(data, len(synced), mark.size) is not None
    return has_all and data.startswith(synced[: mark.size])


def _has_synced(copy: Copy, file: File, offset: int) -> bool:
    """Return whether a power cut would leave what a copy has written to a file, up to this offset of its journal."""
    claimed = (each for each in copy.aof_marks if each.file is file and each.offset <= offset)
    return all(_is_on_disk(each) or copy.promise.after_power_cut.includes(each.version) for each in claimed)


def _list_handoffs(source: Copy) -> list[Job]:
    jobs = source.data.migrations.jobs() if source.data.config.cluster_enabled else ()
    return [job for job in jobs if job.state is JobState.HANDOFF]


class Disks:
    """Raises a node's `Promise` whenever the node, or the documentation, says that something is saved."""

    def __init__(self, world: World, running: dict[object, Copy]) -> None:
        self._world = world
        self._former_owners: dict[int, Shard] = {}
        self._unserved: dict[int, Shard] = {}
        """The slots that a shard has claimed in an atomic migration, and has not been allowed to serve yet."""
        self._running = running
        self._saving: dict[Copy, Version] = {}
        self._set_aside: dict[int, Candidates] = {}
        """By the number of each such file, what its node had at the first full sync after the file was written."""
        self._before_handoff: dict[str, Promise] = {}
        """By the name of each job, what its source had saved before a snapshot that began during the handoff."""
        world.timeline.watchers[self] = None

    def check_loaded(self, copy: Copy, previous: Copy) -> None:
        promise = copy.promise
        if copy.node.machine.power_cut_s >= previous.started_s:
            promise.after_crash = promise.after_power_cut
        if copy.data.state.is_damaged:
            promise.lower_to(ROOT)  # "It serves no data and cannot lead until it has synced from a good copy."
        if not copy.may_include(required := promise.after_crash):
            lost = describe_changes(compare(required.content, copy.content))
            self._world.timeline.fail("lost-from-disk", f"{copy} has loaded {copy.lowest}, not {required}\n{lost}")

    def check_set_aside(self, copy: Copy, before: Candidates, shards: list[Shard]) -> None:
        """Require that "a node saves its copy before a full sync", unless no acknowledged write goes with that copy."""
        directory, _ = copy.node.machine.disk.split(f"{DATA_DIRECTORY}/")
        files = [each for name, each in directory.synced_entries.items() if re.match("set-aside-(?!slots)", name)]
        saved = [self._set_aside.setdefault(each.number, before) for each in files if isinstance(each, File)]
        # "A server without persistence syncs even if it cannot write the file."
        is_excused = not (copy.is_persistent or self._world.settings.is_cluster)
        kept = [*(shard.history.head for shard in shards), *chain.from_iterable(saved)]
        elected = [each for shard in shards for each in shard.elected]
        if not is_excused and is_copy_lost(before, copy.candidates, kept=kept, elected=elected):
            text = f"{copy} has replaced {before[-1]} with {copy.lowest}, and has not set it aside"
            self._world.timeline.fail("lost-copy", text)

    def observe_aof(self, copy: Copy, *, has_just_loaded: bool = False) -> None:
        """Require what the node has just loaded from or written to its AOF, and after a power cut what is synced."""
        aof = copy.data.append_only
        if (writer := aof._writer) is not None and (has_just_loaded or not aof.unwritten_bytes):
            file = _find_file(copy, writer)
            marks, mark = copy.aof_marks, AofMark(file, len(file.data), copy.lowest, writer.offset, aof.is_on)
            while marks and marks[-1].file is not mark.file and not marks[-1].is_loadable:
                marks.pop()  # The first rewrite has started again.
            if not marks or marks[-1] != mark:
                marks.append(mark)
            if aof.is_on:
                copy.promise.raise_to(mark.version, is_synced=False)
        self._observe_fsyncs(copy)

    @staticmethod
    def _observe_fsyncs(copy: Copy) -> None:
        """Require after a power cut what the simulated disk has synced, whatever the node believes."""
        marks = copy.aof_marks
        while copy.data.append_only.is_on and marks:
            if _is_on_disk(mark := marks[0]):
                if copy.may_include(mark.version):  # Otherwise a full sync has replaced it.
                    copy.promise.raise_to(mark.version, is_synced=True)
            elif mark.file is marks[-1].file or not _is_on_disk(marks[-1]):
                return
            marks.popleft()

    def check_fsync(self, copy: Copy, writer: AofWriter) -> None:
        """Compare what a node takes for synced with its disk. Its replies, ACKs and `.synced` file rest on that."""
        file = _find_file(copy, writer)
        if writer.synced_size > len(file.synced) or not _has_synced(copy, file, writer.synced_offset):
            text = f"{copy} takes its AOF for synced up to byte {writer.synced_size} and offset {writer.synced_offset}"
            self._world.timeline.fail("unsynced", f"{text}, but its disk has only {len(file.synced)} bytes")

    def check_ack(self, copy: Copy, offset: int) -> None:
        """Require that "a replica acknowledges only what it has synced", under `appendfsync always`."""
        aof = copy.data.append_only
        if copy.data.config.appendfsync == "always" and aof.is_on and not aof.error and aof._writer is not None:
            file = _find_file(copy, aof._writer)
            if offset > aof._writer.offset or not _has_synced(copy, file, offset):
                self._world.timeline.fail("unsynced", f"{copy} has acknowledged offset {offset} before its fsync")

    def check_waitaof(self, copy: Copy, version: Version) -> None:
        """Require the last write of a client to which WAITAOF reports a local fsync."""
        if copy.may_include(version):
            self._require(copy, version, is_synced=True, action="answered waitaof for")
        copy.promise.raise_to(version, is_synced=True)

    def on_acknowledged(self, copy: Copy, reply: Reply) -> None:
        config, aof, version = copy.data.config, copy.data.append_only, reply.revealed
        if not config.appendonly or config.appendfsync == "everysec":
            return
        if aof.is_waiting and not copy.data.context.admission.has(Admission.AOF_REBUILD):
            return  # After CONFIG SET, "the AOF protects no write until that rewrite has finished".
        is_synced, is_working = config.appendfsync == "always", aof.is_on and not aof.error
        if is_working and (is_synced or (version.is_write and not version.is_acknowledged)):
            self._require(
                copy, version, is_synced=is_synced, action=f"answered {reply.command} from", or_up_to=reply.version
            )
        # Under the other policies, "the writes that were running when the error occurred are acknowledged".
        if is_synced or is_working:
            copy.promise.raise_to(version, is_synced=is_synced)

    def _require(
        self, copy: Copy, version: Version, *, is_synced: bool, action: str, or_up_to: Version | None = None
    ) -> None:
        """Require a version on disk. A content can recur, so that of a descendant up to `or_up_to` counts too."""
        self._observe_fsyncs(copy)
        saved = copy.promise.after_power_cut if is_synced else copy.promise.after_crash
        if saved.includes(version):
            return
        if all(saved.content != each.content for each in (version, *(or_up_to or version).since(version))):
            self._world.timeline.fail("unsynced", f"{copy} has {action} {version}, but its disk has only {saved}")

    def on_change(self, timeline: Timeline) -> None:
        """Follow the snapshots and the end of the AOF in the log. With an AOF, only its row of the table counts."""
        copy, line = self._running.get(self._world.scheduler.current.owner), timeline.lines[-1]
        if copy is None or not copy.is_loaded or copy.data.config.appendonly:
            return
        if "Background saving started" in line:
            self._on_snapshot(copy)
            self._saving[copy] = copy.lowest
        elif "Background saving terminated with success" in line and copy.may_include(self._saving.get(copy, ROOT)):
            copy.promise.raise_to(self._saving.get(copy, ROOT), is_synced=True)
        elif "DB saved on disk" in line:
            self._on_snapshot(copy)
            self.on_saved(copy)

    def _on_snapshot(self, copy: Copy) -> None:
        """A source cannot recall its request for a claim, so "a snapshot that begins after that does not count"."""
        for job in _list_handoffs(copy):
            self._before_handoff.setdefault(job.name, replace(copy.promise))

    def on_shutdown(self, copy: Copy) -> None:
        """Require everything, in either role."""
        if copy.is_persistent and not copy.data.state.is_damaged:
            self.on_saved(copy)

    @staticmethod
    def on_saved(copy: Copy) -> None:
        copy.promise.raise_to(copy.lowest, is_synced=True)

    def observe_releases(self, leader: Copy) -> None:
        """Note the claims that have taken effect. A claimant may hear of an override before the oracle sees that."""
        core = leader.data.cluster.core
        served = core.myself.owned & ~core.slot_map.unreleased
        self._unserved = {
            slot: shard for slot, shard in self._unserved.items() if not (shard is leader.shard and served >> slot & 1)
        }

    def is_override(self, slot: int, source: Copy, target: Copy) -> bool:
        """Return whether a slot's owner has overridden a claim that never took effect, so that no key has moved."""
        is_unserved = (
            self._unserved.get(slot) is source.shard or source.data.cluster.core.slot_map.unreleased >> slot & 1
        )
        return self._former_owners.get(slot, target.shard) is target.shard and bool(is_unserved)

    def on_handoff(self, slot: int, source: Copy, target: Copy, *, is_atomic: bool) -> None:
        """Require of the target the keys that were on the source's disk: a move never makes a key less durable."""
        is_override, self._former_owners[slot] = self.is_override(slot, source, target), source.shard
        self._unserved.pop(slot, None)
        if is_atomic:
            self._unserved[slot] = target.shard
        if is_override:
            return
        earlier = (self._before_handoff.get(job.name) for job in _list_handoffs(source) if slot in job.slots)
        head, promise = target.lowest, next(earlier, None) or source.promise
        for saved, is_synced in (promise.after_crash, False), (promise.after_power_cut, True):
            later = source.lowest.since(source.lowest.meet(saved))
            changed = {key for each in later if not each.is_move for key in each.changes}  # A value can recur.
            kept = (entry for entry in saved.content & head.content if entry.key not in changed)
            if entries := {entry for entry in kept if entry.key.slot == slot}:
                first = next(each for each in head.ancestors() if each.parent and not entries <= each.parent.content)
                if is_atomic:  # After MIGRATE, the target saves later, and the source keeps copies until then.
                    self._require(target, first, is_synced=is_synced, action=f"claimed slot {slot} with")
                target.promise.raise_to(first, is_synced=is_synced)
