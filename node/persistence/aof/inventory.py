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
from .manifest import BASE, Manifest


def locate(manifest_path: PurePath) -> PurePath:
    return manifest_path.with_suffix(".inventory")


def save(manifest_path: PurePath, manifest: Manifest) -> None:
    """Record a manifest, with the sizes of the files that are complete."""
    with suppress(OSError):
        complete = [*filter(None, [manifest.base]), *manifest.increments[:-1]]
        sizes = b" ".join(b"%d" % HOST.stat(manifest_path.with_name(entry.name)).st_size for entry in complete)
        text = b"%b\n%b" % (sizes, manifest.without_history().text())
        write_atomically(locate(manifest_path), [b"%08x\n%b" % (crc32(text), text)], durable=False)


def check(manifest_path: PurePath, manifest: Manifest) -> None:
    """Raise DamageError if the files contradict their inventory. A damaged inventory is ignored. Raises OSError."""
    try:
        checksum, _, text = HOST.read_file(locate(manifest_path)).partition(b"\n")
    except FileNotFoundError:
        return
    if not text or checksum != b"%08x" % crc32(text):
        return
    sizes, _, lines = text.partition(b"\n")
    recorded = Manifest.parse(lines).files
    paths = [manifest_path.with_name(entry.name) for entry in recorded]
    is_rewritten = manifest.base is not None and (recorded[0].kind != BASE or manifest.base.name != recorded[0].name)
    if is_rewritten or not any(map(HOST.exists, paths)):
        return
    if manifest.files[: len(recorded)] != recorded:
        raise DamageError(manifest_path, 0, f"it does not list the files in {locate(manifest_path).name}")
    for path, size in zip(paths, map(int, sizes.split()), strict=False):
        if HOST.exists(path) and (found := HOST.stat(path).st_size) < size:
            raise DamageError(path, found, f"it had {size} bytes, according to {locate(manifest_path).name}")
