"""Detect damage that a node would take for a torn tail, a valid value or a new database.

AOF files only grow and their names are not reused, so the checksums of the last clean exit still hold after a crash.
All paths are relative to the working directory.
"""

from __future__ import annotations

import json
import zlib
from contextlib import suppress
from pathlib import Path

from pyredis_cluster.node.host.files import write_atomically

from ..errors import LaunchError
from .files import CHECKSUMS, PRIVATE, SETTINGS

_AOF = Path("appendonlydir")
_MANIFEST = _AOF / "appendonly.aof.manifest"
_READ_BYTES = 1 << 20


def record_checksums(paths: list[Path]) -> None:
    """Record the size and checksum of complete files. If the disk is full, the earlier record stays."""
    with suppress(OSError):
        found = {path.name: (size := path.stat().st_size, _compute_checksum(path, size)) for path in paths}
        write_atomically(CHECKSUMS, [json.dumps(found).encode()])


def require_intact() -> None:
    """Raise LaunchError if the files have lost or changed anything that they are known to have had."""
    if Path("nodes.conf").exists() or Path("cluster.json").exists():
        raise LaunchError("The directory belongs to a cluster or to `pyredis-cluster create`. Choose another one.")
    if damaged := _find_damaged_file():
        raise LaunchError(
            f"{damaged} is damaged or missing. Restore the directory from a backup. "
            f"To load what is left instead, copy the directory, and delete {PRIVATE}/ from the copy."
        )


def _find_damaged_file() -> Path | None:
    if not _MANIFEST.exists():
        return _MANIFEST if SETTINGS.exists() else None
    try:
        recorded: dict[str, list[int]] = json.loads(CHECKSUMS.read_bytes()) if CHECKSUMS.exists() else {}
        for name, (size, checksum) in recorded.items():
            if not (path := _AOF / name).exists():
                continue  # A rewrite has replaced it, or else the node reports it.
            if name.encode() not in _MANIFEST.read_bytes():
                return _MANIFEST
            if _compute_checksum(path, size) != checksum:
                return path
    except (ValueError, TypeError, AttributeError):
        return CHECKSUMS
    return None


def _compute_checksum(path: Path, size_bytes: int) -> int:
    checksum = 0
    with path.open("rb") as file:
        while data := file.read(min(_READ_BYTES, size_bytes - file.tell())):
            checksum = zlib.crc32(data, checksum)
    return checksum
