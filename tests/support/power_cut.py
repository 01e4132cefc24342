"""A power cut for one node: of its directory stays what was fsynced, and nothing else.

Run as a program this is a node whose calls of fsync are noted. What isn't noted counts as lost: a file's bytes behind
the length that it had when its last finished fsync began, and names created, renamed or deleted since their directory's
last one. Files are taken to be appended to only. A noted file has a second name beside the notes: it outlives deletion.
"""

from __future__ import annotations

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
    """node_command(kept) -> runs a node that notes there what it has fsynced; to be followed by its arguments."""
    return [sys.executable, "-P", __file__, str(kept)]


def cut_power(directory: Path, kept: Path) -> None:
    """cut_power(directory, kept): after each end of a node that noted there, and before its next start."""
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


class _Notes:
    def __init__(self, kept: Path) -> None:
        self._kept = kept

    def begin(self, directory: Path) -> None:
        """What is there at the start has survived all that came before."""
        self._kept.mkdir()
        for path in (directory, *directory.rglob("*")):
            fd = os.open(path, os.O_RDONLY)
            self._add(self._state(fd))
            os.close(fd)

    def noting(self, sync: Callable[[int], None]) -> Callable[[int], None]:
        """noting(os.fsync) -> the same, noted once it has returned, with the state from before it began."""

        def noted(fd: int) -> None:
            state = self._state(fd)
            sync(fd)
            self._add(state)

        return noted

    def _state(self, fd: int) -> tuple[Any, Any] | None:
        """(inode, size) of a file, (path, {name: inode; 0 for a directory}) of a directory; None for a deleted file."""
        status, path = os.fstat(fd), f"/proc/self/fd/{fd}"
        if not stat.S_ISDIR(status.st_mode):
            return (status.st_ino, status.st_size) if self._keep(path, status.st_ino) else None
        inodes = {entry.name: 0 if entry.is_dir() else entry.inode() for entry in os.scandir(path)}
        return os.readlink(path), {
            name: inode for name, inode in inodes.items() if not inode or self._keep(f"{path}/{name}", inode)
        }

    def _keep(self, path: str, inode: int) -> bool:
        """Whether it is there, and has its second name now."""
        try:
            # With a descriptor it is linkat, which follows the link in /proc.
            os.link(path, self._kept / str(inode), src_dir_fd=0, follow_symlinks=True)
        except FileExistsError:
            return True
        except FileNotFoundError:
            return False
        return True

    def _add(self, state: tuple[Any, Any] | None) -> None:
        if state is not None:
            with open(self._kept / NOTES, "ab", buffering=0) as notes:  # a forked child has no descriptor of it
                notes.write(json.dumps(state).encode() + b"\n")


def _end_with(node: int) -> None:
    """In a forked child: a power cut ends it, too."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != node:
        os._exit(1)


def note_fsyncs(directory: Path, kept: Path) -> None:
    """note_fsyncs(directory, kept): from now on this process does; its forked children die with it."""
    notes = _Notes(kept)
    notes.begin(directory)
    for function in (os.fsync, os.fdatasync):
        setattr(os, function.__name__, notes.noting(function))
    os.register_at_fork(after_in_child=partial(_end_with, os.getpid()))


def _run_node(kept: Path, arguments: list[str]) -> None:
    last = len(arguments) - 1 - arguments[::-1].index("--dir")
    note_fsyncs(Path(arguments[last + 1]), kept)
    sys.argv[1:] = arguments
    runpy.run_module("pyredis_cluster.node", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _run_node(Path(sys.argv[1]), sys.argv[2:])
