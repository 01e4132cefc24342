"""Write and delete backups in a directory or in S3. In both, only a complete backup has a manifest."""

import fcntl
import os
import re
import secrets
import shutil
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path

from pyredis_cluster.node.host.files import sync_path
from pyredis_cluster.node.host.platform import sync_file

from .._util.closeable import Closeable
from ..errors import OperatorError
from .s3 import S3Error, S3Path

MANIFEST = "manifest.json"
_PART_OBJECT = re.compile(r"shard-\d+-[0-9a-f]+\.rdb|catalog-[0-9a-f]+\.json")

Location = Path | S3Path


class DirectoryWriter(Closeable):
    """Writes a backup into a hidden subdirectory, and then moves the files up. Closing discards an unfinished backup.

    The directory itself is never replaced: it may be a mount point or a link, or have an owner and a mode of its own.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unfinished = directory / ".unfinished"
        self._is_new = not directory.exists()
        if self._is_new and directory.is_symlink():  # Its volume may not be mounted.
            raise OperatorError(f"{directory} is a link to {directory.readlink()}, which does not exist")
        directory.mkdir(0o700, parents=True, exist_ok=True)
        with ExitStack() as stack:
            _lock_directory(directory, stack)
            if any(path.name not in (self._unfinished.name, "lost+found") for path in directory.iterdir()):
                raise OperatorError(f"{directory} is not empty")
            shutil.rmtree(self._unfinished, ignore_errors=True)
            self._unfinished.mkdir()
            self._lock = stack.pop_all()

    def write(self, name: str, chunks: Iterable[bytes]) -> str:
        """Store a file, and return the name that it got."""
        with open(self._unfinished / name, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.writelines(chunks)
            file.flush()
            sync_file(file.fileno())
        return name

    def commit(self, manifest: bytes) -> None:
        parts = [*self._unfinished.iterdir()]
        self.write(MANIFEST, [manifest])
        for path in parts:
            path.rename(self._directory / path.name)
        sync_path(self._directory)
        (self._unfinished / MANIFEST).rename(self._directory / MANIFEST)
        sync_path(self._directory)
        if self._is_new:
            sync_path(self._directory.parent)

    def close(self) -> None:
        with self._lock, suppress(OSError):
            shutil.rmtree(self._unfinished)
            if self._is_new:
                self._directory.rmdir()  # This fails if the backup is complete.


def _lock_directory(directory: Path, stack: ExitStack) -> None:
    stack.callback(os.close, fd := os.open(directory, os.O_RDONLY))
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise OperatorError(f"another backup is being written to {directory}") from None
    except OSError:
        pass  # Some network file systems cannot lock a directory.


class S3Writer(Closeable):
    """Like `DirectoryWriter`, but in place, because S3 cannot rename.

    Object names are unique, so that another attempt at the same URL cannot overwrite what a manifest names.
    """

    def __init__(self, directory: S3Path) -> None:
        if not all(_PART_OBJECT.fullmatch(path.name) for path in directory.iterdir()):
            raise OperatorError(f"{directory} is not empty")
        self._directory = directory
        self._unfinished: list[S3Path] = []

    def write(self, name: str, chunks: Iterable[bytes]) -> str:
        """Store an object, which is private unless the bucket's policy shares it."""
        path = self._directory / name.replace(".", f"-{secrets.token_hex(4)}.")
        self._unfinished.append(path)
        path.upload(chunks)
        return path.name

    def commit(self, manifest: bytes) -> None:
        self._unfinished.clear()  # A request that fails may still have stored the manifest.
        (self._directory / MANIFEST).write_bytes(manifest)

    def close(self) -> None:
        with suppress(S3Error):
            for path in self._unfinished:
                path.unlink()


Writer = DirectoryWriter | S3Writer


def open_writer(directory: Location) -> Writer:
    """Begin a backup. Raise OperatorError if the directory has anything but the remains of an interrupted one."""
    return DirectoryWriter(directory) if isinstance(directory, Path) else S3Writer(directory)


def find_backups(directory: Location) -> list[Location]:
    """Return the complete backups in a directory, in any order."""
    inside: Iterable[Location] = directory.glob("[!.]*") if isinstance(directory, Path) else directory.iterdir()
    return [*filter(is_backup, inside)]


def is_backup(directory: Location) -> bool:
    with suppress(OSError):
        return (directory / MANIFEST).is_file()
    return False


def delete_backup(directory: Location) -> None:
    """Delete the manifest first, so that an interruption leaves nothing that counts as a backup."""
    if isinstance(directory, S3Path):
        (directory / MANIFEST).unlink()
        for path in [*directory.iterdir()]:
            path.unlink()
    elif not directory.is_symlink():
        with suppress(OSError):
            (directory / MANIFEST).unlink()
            shutil.rmtree(directory)
