"""Simulate a power cut: reduce a node's directory to what had been fsynced.

Run as a program, this module starts a node that records its fsync calls. A cut discards the bytes appended to a file
after its last completed fsync began, and undoes the creations, renames and deletions since a directory's last fsync.
Files are assumed to be append-only. Each recorded file gets a hard link next to the records, so it survives deletion.
"""

import ctypes
import json
import os
import runpy
import shutil
import signal
import stat
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

NOTES = "notes"
PR_SET_PDEATHSIG = 1


def node_command(kept: Path) -> list[str]:
    """Return the command prefix for a node that records its fsyncs in `kept`."""
    return [sys.executable, "-P", __file__, str(kept)]


def cut_power(directory: Path, kept: Path) -> None:
    """Discard everything that was not fsynced. Call this after each stop of the node, before it restarts."""
    names: dict[str, dict[str, int]] = {}
    sizes: dict[int, int] = {}
    for line in (kept / NOTES).read_text().splitlines():
        what, value = json.loads(line)
        if isinstance(value, dict):
            names[what] = value
        else:
            sizes[what] = value
    shutil.rmtree(directory)

    def restore(path: Path) -> None:
        path.mkdir()
        for name, inode in names.get(str(path), {}).items():
            if not inode:
                restore(path / name)
                continue
            os.link(kept / str(inode), path / name)
            if (path / name).stat().st_size > sizes.get(inode, 0):
                os.truncate(path / name, sizes.get(inode, 0))

    restore(directory)
    shutil.rmtree(kept)


class _FsyncLog:
    def __init__(self, kept: Path) -> None:
        self._kept = kept

    def begin(self, directory: Path) -> None:
        """Record everything that exists at startup as durable."""
        self._kept.mkdir()
        for path in (directory, *directory.rglob("*")):
            fd = os.open(path, os.O_RDONLY)
            self._add(self._state(fd))
            os.close(fd)

    def recording(self, sync: Callable[[int], None]) -> Callable[[int], None]:
        """Wrap an fsync function so that it records the prior state once it has returned."""

        def recorded(fd: int) -> None:
            state = self._state(fd)
            sync(fd)
            self._add(state)

        return recorded

    def _state(self, fd: int) -> tuple[Any, Any] | None:
        """Return (inode, size) for a file or None if deleted, or (path, {name: inode or 0}) for a directory."""
        status, path = os.fstat(fd), f"/proc/self/fd/{fd}"
        if not stat.S_ISDIR(status.st_mode):
            return (status.st_ino, status.st_size) if self._keep(path, status.st_ino) else None
        inodes = {entry.name: 0 if entry.is_dir() else entry.inode() for entry in os.scandir(path)}
        return os.readlink(path), {
            name: inode for name, inode in inodes.items() if not inode or self._keep(f"{path}/{name}", inode)
        }

    def _keep(self, path: str, inode: int) -> bool:
        """Hard-link the file next to the records. Return False if it no longer exists."""
        try:
            # Passing a descriptor selects linkat, which follows the symlink in /proc.
            os.link(path, self._kept / str(inode), src_dir_fd=0, follow_symlinks=True)
        except FileExistsError:
            return True
        except FileNotFoundError:
            return False
        return True

    def _add(self, state: tuple[Any, Any] | None) -> None:
        if state is not None:
            # reopened each time because forked children close inherited descriptors
            with open(self._kept / NOTES, "ab", buffering=0) as notes:
                notes.write(json.dumps(state).encode() + b"\n")


def _die_with(node: int) -> None:
    """Make a forked child die with the node, as it would in a power cut."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != node:
        os._exit(1)


def record_fsyncs(directory: Path, kept: Path) -> None:
    """Record this process's fsyncs from now on, and make its forked children die with it."""
    notes = _FsyncLog(kept)
    notes.begin(directory)
    for function in (os.fsync, os.fdatasync):
        setattr(os, function.__name__, notes.recording(function))
    os.register_at_fork(after_in_child=partial(_die_with, os.getpid()))


def _run_node(kept: Path, arguments: list[str]) -> None:
    last = len(arguments) - 1 - arguments[::-1].index("--dir")
    record_fsyncs(Path(arguments[last + 1]), kept)
    sys.argv[1:] = arguments
    runpy.run_module("pyredis_cluster.node", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _run_node(Path(sys.argv[1]), sys.argv[2:])
