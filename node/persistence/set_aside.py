"""Snapshots of copies that are about to be overwritten, although they may have writes that no other copy has."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress
from pathlib import PurePath
from typing import Final

from ..host.files import write_snapshot_file
from ..host.system import HOST

log = logging.getLogger("pyredis")

FILES_MAX: Final = 3


class SetAsideFiles:
    """The set-aside snapshots beside the RDB file at `rdb_path`. Only the latest FILES_MAX are kept."""

    def __init__(self, rdb_path: PurePath) -> None:
        self._rdb_path = HOST.absolute(rdb_path)
        self.error = ""
        """Why the last snapshot could not be saved, if so."""
        found = (HOST.absolute(name) for name in HOST.glob("set-aside-*") if name.endswith(rdb_path.name))
        self._paths = sorted(filter(HOST.exists, found), key=lambda path: HOST.stat(path).st_mtime)

    def paths(self) -> list[PurePath]:
        """Return the files that the operator has not removed, oldest first."""
        self._paths = [path for path in self._paths if HOST.exists(path)]
        return self._paths

    def add(self, timeline: str, offset: int, snapshot: Iterator[bytes]) -> None:
        """Save the copy at this offset of a timeline, unless that has been done before. Raises OSError. O(data)."""
        path = self._rdb_path.with_name(f"set-aside-{timeline}-{offset}-{self._rdb_path.name}")
        if path in self.paths():
            return
        try:
            write_snapshot_file(path, snapshot, incremental_fsync=True)
        except OSError as error:
            self.error = error.strerror or str(error)
            raise
        self.error = ""
        log.warning("This node may have writes that its shard lacks. Its data was saved in %s.", path)
        self._paths.append(path)
        while len(self._paths) > FILES_MAX:
            log.warning("Deleting the oldest set-aside snapshot, %s.", self._paths[0])
            with suppress(FileNotFoundError):
                HOST.unlink(self._paths.pop(0))
