"""The append-only directory on the disk: its manifest, atomically, and the upgrade of what Redis before 7 left."""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path
from typing import TYPE_CHECKING

from ...encodings.errors import LoadError
from ...files import sync_directory, write_atomically
from .manifest import BASE, FileEntry, Manifest, ManifestError

if TYPE_CHECKING:
    from ...config.config import Config

log = logging.getLogger("pyredis")


class AofFiles:
    """`manifest` is what the directory holds; `put(manifest)` makes another one count."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self.manifest = Manifest()

    @property
    def directory(self) -> Path:
        """appenddirname, in the working directory."""
        return Path(self._config.appenddirname)

    @property
    def name(self) -> str:
        """appendfilename, with which all names begin."""
        return str(self._config.appendfilename)

    @property
    def temporary_increment(self) -> Path:
        """What is appended while the first base is being written."""
        return self.directory / f"temp-{self.name}.incr"

    def path(self, entry: FileEntry) -> Path:
        """path(entry) -> where that file is."""
        return self.directory / entry.name

    def read(self, *, upgrade: bool = True) -> None:
        """read(): the manifest, if there is one, or a file of an older Redis in its place. Raises LoadError."""
        path = self.directory / f"{self.name}.manifest"
        try:
            self.manifest = Manifest.parse(path.read_bytes())
        except FileNotFoundError:
            self.manifest = Manifest()
        except OSError as error:
            raise LoadError(
                f"Fatal error: can't open the AOF manifest file {path} for reading: {error.strerror}"
            ) from None
        except ManifestError as error:
            log.warning("*** FATAL AOF MANIFEST FILE ERROR ***")
            if error.line:
                log.warning("Reading the manifest file, at line %d", error.line)
                log.warning(">>> '%s'", error.text)
            raise LoadError(error.reason) from None
        if upgrade:
            self._upgrade()

    def _upgrade(self) -> None:
        """One file in the working directory is Redis 6's: it becomes the base. Goes on where an upgrade was cut off."""
        old, manifest = Path(self.name), self.manifest
        new = self.directory / self.name
        files = manifest.files
        begun = len(files) == 1 and files[0].kind == BASE and files[0].name == self.name and not new.exists()
        if not old.is_file() or (files and not begun):
            return
        try:
            self.make_directory()
            self.put(Manifest(base=FileEntry(self.name, 1, BASE), base_number=1))
            old.rename(new)
        except OSError as error:
            raise LoadError(
                f"Error trying to move the old AOF file {old} into dir {self.directory}: {error.strerror}"
            ) from None
        log.info("Successfully migrated an old-style AOF file (%s) into the AOF directory (%s).", old, self.directory)

    def make_directory(self) -> None:
        """make_directory() unless it is there; what is in it survives only with its name. Raises OSError."""
        self.directory.mkdir(0o755, exist_ok=True)
        sync_directory(self.directory.parent)

    def put(self, manifest: Manifest) -> None:
        """put(manifest): from now on it counts, after a crash too. Raises OSError; then the former one does."""
        write_atomically(self.directory / f"{self.name}.manifest", [manifest.text()])
        self.manifest = manifest

    def delete_history(self) -> None:
        """delete_history(): files that no load needs any more. Raises OSError."""
        if self._config.aof_disable_auto_gc or not self.manifest.history:
            return
        for entry in self.manifest.history:
            log.info("Removing the history file %s in the background", entry.name)
            with contextlib.suppress(FileNotFoundError):
                self.path(entry).unlink()
        self.put(self.manifest.without_history())

    def size(self, entry: FileEntry | None) -> int:
        """size(entry) -> its bytes; 0 for None and for what isn't there."""
        try:
            return 0 if entry is None else self.path(entry).stat().st_size
        except OSError:
            return 0
