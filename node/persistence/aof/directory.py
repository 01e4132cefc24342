"""The AOF directory: atomic manifest updates, and the upgrade from the single file used before Redis 7."""

import contextlib
import errno
import logging
import re
from dataclasses import replace
from functools import partial
from pathlib import PurePath
from typing import Final

from ...config.config import Config
from ...host.files import list_matching, sync_path, write_atomically
from ...host.system import HOST
from ...storage.codecs.errors import DamageError, LoadError
from ..lock import FileLock
from . import inventory
from .manifest import BASE, FileEntry, Manifest, ManifestError

log = logging.getLogger("pyredis")

ID_MARK: Final = b"#AOF-ID:"
ID_AUX: Final = b"pyredis-aof-id"
PART_AUX: Final = b"pyredis-aof-part"
PART_SUFFIX: Final = r"\.(\d+\.base\.(rdb|aof)|\d+\.incr\.aof|inventory|synced|manifest)"
"""The pattern for what follows `appendfilename` in the names of an AOF's files."""

TRIMMED_FILES_MAX: Final = 10
_COPY_BYTES: Final = 1 << 20


class AofFiles:
    """The files in the AOF directory. `manifest` lists them, and `put` replaces it."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self.manifest = Manifest()
        self._is_manifest_synced = True
        self.recorded = inventory.Inventory(Manifest(), {})
        """What the inventory had at the last `read`."""
        self.has_own_data = False
        """Whether the files exist and are this node's, rather than those of another that shares the directory."""
        self.lock = FileLock("appenddirname")
        self.renew_id()

    def renew_id(self) -> None:
        """Choose the ID that each file records, so that another node's file stands out. A load adopts the files' ID."""
        self.id = HOST.random_hex(8).encode()

    def encode_id(self, part: bytes) -> bytes:
        """Return the annotation with which a file of commands starts. `part` is from its name, as in `2.incr`."""
        return b"%b%b %b\r\n" % (ID_MARK, self.id, part) if self._config.aof_checksum else b""

    @property
    def directory(self) -> PurePath:
        """The `appenddirname` directory, relative to the working directory."""
        return PurePath(self._config.appenddirname)

    @property
    def name(self) -> str:
        """The prefix of the file names (`appendfilename`)."""
        return str(self._config.appendfilename)

    @property
    def manifest_path(self) -> PurePath:
        return self.directory / f"{self.name}.manifest"

    @property
    def temporary_increment(self) -> PurePath:
        """The file that receives writes while the first base file is being created."""
        return self.directory / f"temp-{self.name}.incr"

    def path(self, entry: FileEntry) -> PurePath:
        return self.directory / entry.name

    def read(self, *, upgrade: bool = True) -> None:
        """Read the manifest, if any, and upgrade a single-file AOF if `upgrade` is set. Raises LoadError."""
        path = self.manifest_path
        try:
            self.manifest, self.recorded = Manifest(), inventory.Inventory(Manifest(), {})
            with contextlib.suppress(FileNotFoundError):
                self.manifest = Manifest.parse(HOST.read_file(path))
                self._is_manifest_synced = False  # The last process may have died just after it had replaced it.
            if self._config.aof_checksum:
                self.recorded = inventory.check(path, self.manifest)
        except OSError as error:
            raise LoadError(
                f"Fatal error: can't open the AOF manifest file {path} for reading: {error.strerror}"
            ) from None
        except ManifestError as error:
            log.warning("*** FATAL AOF MANIFEST FILE ERROR ***")
            if error.line:
                log.warning("Reading the manifest file, at line %d", error.line)
                log.warning(">>> '%s'", error.text)
            raise DamageError(path, 0, error.reason) from None
        if self._config.appendonly and not self.manifest.files and not HOST.is_file(self._config.dbfilename):
            # A crash during the first start can leave an empty base and an empty incremental file.
            orphans = [each for each in self.list_paths() if each.name.endswith(".incr.aof")]
            if any(HOST.stat(each).st_size or not each.name.endswith(".1.incr.aof") for each in orphans):
                raise DamageError(path, 0, "it is missing, but the AOF's other files exist")
        if upgrade:
            self._upgrade()

    def _upgrade(self) -> None:
        """Make a Redis 6 AOF in the working directory the base file. Resumes an interrupted upgrade."""
        old, manifest = PurePath(self.name), self.manifest
        new = self.directory / self.name
        files = manifest.files
        was_interrupted = (
            len(files) == 1 and files[0].kind == BASE and files[0].name == self.name and not HOST.exists(new)
        )
        if not HOST.is_file(old) or (files and not was_interrupted):
            return
        try:
            self.claim()
            self.put(Manifest(base=FileEntry(self.name, 1, BASE), base_number=1))
            HOST.rename(old, new)
        except OSError as error:
            raise LoadError(
                f"Error trying to move the old AOF file {old} into dir {self.directory}: {error.strerror}"
            ) from None
        log.info("Successfully migrated an old-style AOF file (%s) into the AOF directory (%s).", old, self.directory)

    def reject_foreign(self) -> None:
        """Raise OSError if there is an AOF that this node has neither loaded nor written. Its owner may be down."""
        if not self.has_own_data and HOST.exists(self.manifest_path):
            remedy = "Give each node its own dir or appenddirname, or move that AOF away"
            raise OSError(errno.EEXIST, f"{HOST.absolute(self.manifest_path)} belongs to another node. {remedy}")

    def claim(self) -> None:
        """Create the directory durably if needed, and lock the files. Raises OSError."""
        with contextlib.suppress(FileExistsError):
            HOST.mkdir(self.directory, 0o700)
        sync_path(self.directory.parent)
        self.sync_manifest()
        self.lock.acquire(self.manifest_path)

    def set_aside(self) -> PurePath:
        """Move the files to a subdirectory, in place of any earlier ones, and return it. Raises OSError."""
        aside, old = self.directory / f"set-aside-{self.name}", self.manifest
        HOST.rmtree(aside, ignore_errors=True)
        HOST.mkdir(aside, 0o700)
        with contextlib.suppress(FileNotFoundError):
            HOST.unlink(inventory.locate(self.manifest_path))
        # The manifest goes first. Without it, a restart loads the RDB file.
        for path in reversed(self.list_paths()):
            HOST.rename(path, aside / path.name)
            sync_path(self.directory)
        self.manifest = Manifest(base_number=old.base_number, increment_number=old.increment_number)
        return aside

    def add_increment(self, manifest: Manifest) -> Manifest:
        """Return a manifest with one more incremental file. Skip obsolete files that a power cut has brought back."""
        while self.size((extended := manifest.with_increment(self.name)).increments[-1]):
            manifest = replace(manifest, increment_number=extended.increment_number)
        return extended

    def put(self, manifest: Manifest) -> None:
        """Make a manifest with new files the current one, durably. After an OSError, a restart may find either one."""
        # 1. A new file is created or renamed. 2. The manifest that lists it is renamed. 3. A power cut keeps only 2.
        sync_path(self.directory)
        self._replace_manifest(manifest)
        self.sync_manifest()
        self.save_inventory()

    def save_inventory(self, *, is_synced: bool = False) -> None:
        """Record the current files. With `is_synced`, the last one may not shrink either."""
        # An upgraded single file has not been loaded yet, so its ID is unknown.
        aof_id = self.id if self.manifest.increments else b""
        inventory.save(self.manifest_path, self.manifest, aof_id, is_synced=is_synced)

    def _replace_manifest(self, manifest: Manifest) -> None:
        write_atomically(self.manifest_path, [manifest.text()], durable=False)
        self.manifest, self.has_own_data = manifest, True  # Its file names must not be used again.
        self._is_manifest_synced = False

    def sync_manifest(self) -> None:
        """Make the manifest durable, unless it already is. Raises OSError."""
        if not self._is_manifest_synced:
            sync_path(self.directory)
            self._is_manifest_synced = True

    def list_paths(self) -> list[PurePath]:
        """Return all files of this AOF, whatever the manifest says. That comes last."""
        paths = list_matching(self.directory, f"{re.escape(self.name)}({PART_SUFFIX})?")
        return sorted(paths, key=lambda path: path == self.manifest_path)

    def delete_history(self) -> None:
        """Delete the files that a rewrite has made obsolete. Raises OSError."""
        if self._config.aof_disable_auto_gc or not self.manifest.history:
            return
        self.sync_manifest()
        for entry in self.manifest.history:
            log.info("Removing the history file %s in the background", entry.name)
            with contextlib.suppress(FileNotFoundError):
                HOST.unlink(self.path(entry))
        # A restart can load the previous manifest just as well, so clients need not wait for one more sync now.
        self._replace_manifest(self.manifest.without_history())

    def trim(self, entry: FileEntry, size: int) -> None:
        """Move a torn tail to a file of its own, because a damaged length looks the same. Raises OSError."""
        kept = self.directory / f"trimmed-{HOST.unix_ns()}-{self.name}"
        with HOST.open_reader(self.path(entry)) as file:
            file.seek(size)
            write_atomically(kept, iter(partial(file.read, _COPY_BYTES), b""))
        log.warning("The trimmed bytes are in %s.", HOST.absolute(kept))
        HOST.truncate(self.path(entry), size)
        sync_path(self.path(entry))  # A snapshot records the new size, and would lose to a longer AOF.
        earlier = [
            path for path in list_matching(self.directory, rf"trimmed-\d+-{re.escape(self.name)}") if path != kept
        ]
        for path in earlier[: 1 - TRIMMED_FILES_MAX]:
            HOST.unlink(path)

    def size(self, entry: FileEntry | None) -> int:
        """Return the file's size in bytes, or 0 if `entry` is None or the file is missing."""
        try:
            return 0 if entry is None else HOST.stat(self.path(entry)).st_size
        except OSError:
            return 0
