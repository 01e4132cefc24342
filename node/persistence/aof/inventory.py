"""A second record of the AOF's files, which shows a damaged manifest, a shortened file and another AOF's base.

It is a file of its own, so that the manifest stays exactly Redis's. It is written after the manifest, and never by
Redis, so it may be out of date. But until a rewrite replaces the base, a manifest only ever gains files.

A further file records how much of the last one has been synced. No block can show that for itself, because it is
written before its fsync.
"""

import os
from contextlib import suppress
from pathlib import PurePath
from typing import NamedTuple
from zlib import crc32

from ...host.files import write_atomically
from ...host.system import HOST
from ...storage.codecs.errors import DamageError
from .manifest import BASE, FileEntry, Manifest

SUFFIXES = _INVENTORY, _SYNCED = ".inventory", ".synced"
_SYNCED_FORMAT = b"%020d %020d\n"


class Inventory(NamedTuple):
    """The recorded manifest, the size below which each complete file may not end, and the ID in those files."""

    manifest: Manifest
    sizes: dict[FileEntry, int]
    aof_id: bytes = b""


def locate(manifest_path: PurePath) -> PurePath:
    return manifest_path.with_suffix(_INVENTORY)


def save(manifest_path: PurePath, manifest: Manifest, aof_id: bytes, *, is_synced: bool = False) -> None:
    """Record a manifest, with the sizes of its complete files. With `is_synced`, the last one may not shrink either."""
    with suppress(OSError):
        complete = manifest.files[:-1] if manifest.increments and not is_synced else manifest.files
        sizes = b" ".join(b"%d" % HOST.stat(manifest_path.with_name(entry.name)).st_size for entry in complete)
        text = b"%b#%b\n%b" % (sizes, aof_id, manifest.without_history().text())
        write_atomically(locate(manifest_path), [_add_checksum(text)])


def read(manifest_path: PurePath) -> Inventory:
    """Return the record, which is empty if its file is missing or damaged. Raises OSError."""
    header, _, lines = _read_checked(locate(manifest_path)).partition(b"\n")
    sizes, _, aof_id = header.partition(b"#")
    manifest = Manifest.parse(lines) if lines else Manifest()
    return Inventory(manifest, dict(zip(manifest.files, map(int, sizes.split()), strict=False)), aof_id)


def check(manifest_path: PurePath, manifest: Manifest) -> Inventory:
    """Return the record, or an empty one if it is of other files.

    Raises:
        OSError: If the record cannot be read.
        DamageError: If the manifest lacks a recorded file.
    """
    record = read(manifest_path)
    recorded = record.manifest
    is_rewritten = manifest.base is not None and (recorded.base is None or manifest.base.name != recorded.base.name)
    if is_rewritten or not any(HOST.exists(manifest_path.with_name(entry.name)) for entry in recorded.files):
        return Inventory(Manifest(), {})
    if manifest.files[: len(recorded.files)] != recorded.files:
        raise DamageError(manifest_path, 0, f"it does not list the files in {locate(manifest_path).name}")
    return record


class SyncedSizes:
    """Records the finished fsyncs of one file. A power cut may leave an earlier record, which proves less."""

    def __init__(self, manifest_path: PurePath, number: int) -> None:
        self._path = manifest_path.with_suffix(_SYNCED)
        self._number = number
        self._fd = -1

    def save(self, size: int) -> None:
        with suppress(OSError):
            if self._fd < 0:
                self._fd = HOST.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            HOST.pwrite(self._fd, _add_checksum(_SYNCED_FORMAT % (self._number, size)), 0)

    def close(self) -> None:
        if self._fd >= 0:
            HOST.close(self._fd)
            self._fd = -1


def reset_synced_size(manifest_path: PurePath, number: int, size: int) -> None:
    """Replace any other record durably, before the AOF is turned on. Raises OSError if the record cannot be read."""
    # 1. File 2 is synced. 2. The AOF is turned off, rewritten, and turned on, so numbers start again. 3. A new file 2
    # is created. 4. A power cut brings the old record back, which would make the new file seem shortened.
    path, record = manifest_path.with_suffix(_SYNCED), _SYNCED_FORMAT % (number, size)
    if (old := _read_checked(path)) != record and (old or size):
        with suppress(OSError):
            write_atomically(path, [_add_checksum(record)])


def read_synced_size(manifest_path: PurePath, entry: FileEntry) -> int | None:
    """Return what `SyncedSizes` has recorded for an incremental file, if anything. Raises OSError."""
    number, _, size = _read_checked(manifest_path.with_suffix(_SYNCED)).partition(b" ")
    return int(size) if size and entry.kind != BASE and int(number) == entry.number else None


def _add_checksum(text: bytes) -> bytes:
    return b"%08x\n%b" % (crc32(text), text)


def _read_checked(path: PurePath) -> bytes:
    """Return a record without its checksum, or b"" if it is missing or damaged."""
    with suppress(FileNotFoundError):
        record = HOST.read_file(path)
        if record == _add_checksum(text := record.partition(b"\n")[2]):
            return text
    return b""
