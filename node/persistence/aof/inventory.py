"""A second record of the AOF's files, which shows a damaged manifest, and a file that has lost whole blocks.

It is a file of its own, so that the manifest stays exactly Redis's. It is written after the manifest, and never by
Redis, so it may be out of date. But until a rewrite replaces the base, a manifest only ever gains files.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import PurePath
from zlib import crc32

from ...host.files import write_atomically
from ...host.system import HOST
from ...storage.codecs.errors import DamageError
from .manifest import FileEntry, Manifest


def locate(manifest_path: PurePath) -> PurePath:
    return manifest_path.with_suffix(".inventory")


def save(manifest_path: PurePath, manifest: Manifest, *, is_synced: bool = False) -> None:
    """Record a manifest, with the sizes of its complete files. With `is_synced`, the last one may not shrink either."""
    with suppress(OSError):
        complete = manifest.files[:-1] if manifest.increments and not is_synced else manifest.files
        sizes = b" ".join(b"%d" % HOST.stat(manifest_path.with_name(entry.name)).st_size for entry in complete)
        text = b"%b\n%b" % (sizes, manifest.without_history().text())
        write_atomically(locate(manifest_path), [b"%08x\n%b" % (crc32(text), text)], durable=False)


def read(manifest_path: PurePath) -> tuple[Manifest, list[int]]:
    """Return the recorded manifest and sizes, which are empty if the record is missing or damaged. Raises OSError."""
    with suppress(FileNotFoundError):
        checksum, _, text = HOST.read_file(locate(manifest_path)).partition(b"\n")
        if text and checksum == b"%08x" % crc32(text):
            sizes, _, lines = text.partition(b"\n")
            return Manifest.parse(lines), [*map(int, sizes.split())]
    return Manifest(), []


def check(manifest_path: PurePath, manifest: Manifest) -> dict[FileEntry, int]:
    """Return the sizes below which no file may end. Raises OSError, or DamageError if the manifest lacks a file."""
    recorded, sizes = read(manifest_path)
    is_rewritten = manifest.base is not None and (recorded.base is None or manifest.base.name != recorded.base.name)
    if is_rewritten or not any(HOST.exists(manifest_path.with_name(entry.name)) for entry in recorded.files):
        return {}
    if manifest.files[: len(recorded.files)] != recorded.files:
        raise DamageError(manifest_path, 0, f"it does not list the files in {locate(manifest_path).name}")
    return dict(zip(recorded.files, sizes, strict=False))
