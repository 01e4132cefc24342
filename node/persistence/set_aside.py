"""Save a node's data before it is overwritten or deleted, if the data may have writes that no other copy has.

1. Replica B has the latest writes, and is down. 2. The shard goes on from an older copy. 3. B returns, and gets a full
sync. Without a set-aside copy, an operator could never get B's writes back.
"""

import logging
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import PurePath
from typing import Final

from ..host.files import list_matching, sync_path, temporary_rdb_path, write_snapshot_file
from ..host.system import HOST
from .fork import Child
from .rdb.writer import write_snapshot
from .snapshots import Persistence

log = logging.getLogger("pyredis")

FILES_MAX: Final = 3
SLOT_FILES_MAX: Final = 16
_LABEL: Final = r"[^-]*-\d+"
"""A label has exactly two fields, so that a copy of `b-dump.rdb` cannot pass for a copy of `dump.rdb`."""


class SetAsideFiles:
    """The set-aside copies beside the RDB file.

    The copies must not fill the disk, so a node keeps at most FILES_MAX whole copies, and SLOT_FILES_MAX copies of
    slots. To make room, the node deletes the oldest copy of that kind that is not the largest.
    """

    def __init__(self, persistence: Persistence) -> None:
        self._persistence = persistence
        self._rdb_path = rdb_path = HOST.absolute(persistence.rdb_path)
        self._child: Child | None = None
        self._has_child_failed = False
        self.error = ""
        """Why the last snapshot could not be saved, if so."""
        found = list_matching(rdb_path.parent, f"set-aside-{_LABEL}-{re.escape(rdb_path.name)}")
        self._paths = sorted(filter(HOST.exists, found), key=lambda path: HOST.stat(path).st_mtime)

    def paths(self) -> list[PurePath]:
        """Return the copies that the operator has not removed, oldest first."""
        self._paths = [path for path in self._paths if HOST.exists(path)]
        return self._paths

    def _locate(self, label: str) -> PurePath:
        return self._rdb_path.with_name(f"set-aside-{label}-{self._rdb_path.name}")

    def _is_saved(self, path: PurePath) -> bool:
        return path in self.paths() or not any(map(len, self._persistence.context.keyspace.databases))

    def save(self, label: str) -> None:
        """Save any keys under a label that identifies the copy, unless that has been done. Raises OSError. O(data)."""
        if not self._is_saved(path := self._locate(label)):
            write_snapshot_file(path, self._persistence.snapshot(), incremental_fsync=True)
            self._add(path)

    def save_in_background(self, label: str) -> bool:
        """Like `save`, in a child. Repeat the call until it returns True or raises OSError."""
        return self._save_in_child(self._locate(label), self._persistence.snapshot)

    def save_slots_in_background(self, unix_ms: int, slots: Sequence[int]) -> bool:
        """Like `save_in_background`, for the keys of `slots`. The file has no position, as it is no whole copy."""
        keyspace = self._persistence.context.keyspace
        return self._save_in_child(self._locate(f"slots-{unix_ms}"), lambda: write_snapshot(keyspace, slots=slots))

    def _save_in_child(self, path: PurePath, snapshot: Callable[[], Iterable[bytes]]) -> bool:
        if self._is_saved(path):
            return True
        if self._has_child_failed:
            self._has_child_failed = False
            raise OSError(f"this node's data cannot be set aside: {self.error}")
        if self._child is None:
            write, on_exit = partial(write_snapshot_file, path, incremental_fsync=True), partial(self._on_exit, path)
            try:
                self._child = self._persistence.fork_concurrently(
                    "pyredis-set-aside", lambda _: snapshot(), write, on_exit
                )
            except OSError as error:
                self.error = error.strerror or str(error)
                raise
        return False

    def move(self, label: str, files: Iterable[PurePath]) -> None:
        """Move files into a directory, which has the layout of the node's. Raises OSError."""
        aside = self._locate(label)
        for path in files:
            for directory in (aside, aside / path.parent):
                with suppress(FileExistsError):
                    HOST.mkdir(directory, 0o700)
            HOST.rename(path, aside / path)
            for directory in (aside / path.parent, aside, aside.parent, path.parent):
                sync_path(directory)
            if aside not in self._paths:
                self._add(aside)

    def _on_exit(self, path: PurePath, child: Child) -> None:
        self._child, self.error, self._has_child_failed = None, child.error or "", bool(child.error)
        if child.error:
            with suppress(OSError):
                HOST.unlink(temporary_rdb_path(child.pid))
        else:
            self._add(path)

    def _add(self, path: PurePath) -> None:
        log.warning(
            "This node may have writes that no other node has. Its data was saved in %s. Recover any keys "
            "that you need from that copy, and then delete it.",
            path,
        )
        self._paths.append(path)
        copies = [each for each in self.paths() if _is_of_slots(each) == _is_of_slots(path)]
        while len(copies) > (SLOT_FILES_MAX if _is_of_slots(path) else FILES_MAX):
            # Otherwise a primary that keeps restarting empty would push out the one copy that matters.
            largest = max(reversed(copies), key=_measure)
            copies.remove(oldest := next(each for each in copies if each != largest))
            self._paths.remove(oldest)
            log.warning(
                "Deleting the set-aside copy %s. To keep the other copies for good, move them to another directory.",
                oldest,
            )
            HOST.rmtree(oldest, ignore_errors=True)
            with suppress(OSError):
                HOST.unlink(oldest)

    def close(self) -> None:
        if (child := self._child) is not None:
            child.kill()
            child.wait()


def _is_of_slots(path: PurePath) -> bool:
    return path.name.startswith("set-aside-slots-")


def _measure(path: PurePath) -> int:
    """Return the size in bytes of a file, or of the files in a directory."""
    with suppress(OSError):
        if HOST.is_file(path):
            return HOST.stat(path).st_size
        return sum(map(_measure, list_matching(path, ".*")))
    return 0
