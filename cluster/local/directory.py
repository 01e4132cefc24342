"""The directory of a local cluster: the names of its files, its lock, and its creation and removal."""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pyredis_cluster.node.cluster.catalog import store

from ..errors import DirectoryLocked, LaunchError

DEFAULT_DIRECTORY = Path(".pyredis-cluster")
DESCRIPTION_NAME = "cluster.json"
SECRET_NAME = "cluster.secret"
TLS_NAME = "tls"
CONFIG_NAME = "redis.conf"
NODES_FILE_NAME = "nodes.conf"
CATALOG_NAME = NODES_FILE_NAME + store.SUFFIX
LOG_NAME = "node.log"
PID_NAME = "node.pid"
SCALE_PLAN_NAME = "scale.json"
REMOVED_PREFIX = "removed-node-"
IGNORE_NAME = ".gitignore"
IGNORE_TEXT = "# Made by pyredis-cluster: data, logs and the secret of a local cluster.\n*\n"
CLUSTER_FROM_NODE = Path(os.pardir)

_LOCK_POLL_S = 0.05


@contextmanager
def lock_directory(directory: Path, timeout_s: float) -> Iterator[None]:
    """Lock the directory itself, so that `destroy` has no lock file to delete while others wait for it."""
    try:
        fd = os.open(directory, os.O_RDONLY)
    except OSError as error:
        raise LaunchError(f"cannot use {directory}: {error.strerror}") from error
    try:
        deadline = time.monotonic() + timeout_s
        while True:
            with suppress(BlockingIOError):
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if time.monotonic() >= deadline:
                raise DirectoryLocked(
                    f"another command is changing the nodes in {directory}. Wait for it or interrupt it, and try again."
                )
            time.sleep(_LOCK_POLL_S)
        yield
    finally:
        os.close(fd)


def directory_arguments(directory: Path) -> tuple[object, ...]:
    """Return the options that select a directory in a suggested command. The default one needs none."""
    return () if directory.absolute() == DEFAULT_DIRECTORY.absolute() else ("--dir", directory)


def make_private_directory(directory: Path) -> None:
    """Create a directory, with a .gitignore unless the user already keeps other files in it."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    ignore = directory / IGNORE_NAME
    if not ignore.exists() and (directory.name == DEFAULT_DIRECTORY.name or not any(directory.iterdir())):
        ignore.write_text(IGNORE_TEXT)


def remove_private_directory(directory: Path) -> None:
    """Remove a directory unless it still holds a cluster or the user's files."""
    if (directory / DESCRIPTION_NAME).exists():
        return
    ignore = directory / IGNORE_NAME
    with suppress(OSError):
        if ignore.read_text() == IGNORE_TEXT:
            ignore.unlink()
    with suppress(OSError):
        directory.rmdir()
