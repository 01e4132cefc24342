"""A file system that promises no more than POSIX does.

A file's data is durable once the file has been synced, and its name once its directory has. A power cut keeps any of
a file's later pages, and any of a directory's later changes. A lost page has its synced content, or else zeros.
"""

import errno
import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import count, pairwise, takewhile
from math import inf
from operator import eq
from random import Random
from stat import S_IFDIR, S_IFREG

from .descriptors import Description, os_error

PAGE_BYTES = 4096

_inode_numbers = count(1)


class File:
    def __init__(self, modified_s: float) -> None:
        self.number = next(_inode_numbers)
        self.modified_s = modified_s
        self.data = bytearray()
        self.synced = b""
        self.has_lost_page = False
        self._syncs_begun = self._latest_sync = 0

    def stat(self) -> os.stat_result:
        return os.stat_result((S_IFREG | 0o644, self.number, 0, 1, 0, 0, len(self.data), 0, self.modified_s, 0))

    def prepare_sync(self) -> Callable[[], None]:
        """Return a function that makes the present content durable, but nothing that is written before its call."""
        self._syncs_begun += 1
        data, number = bytes(self.data), self._syncs_begun

        def finish() -> None:
            if number > self._latest_sync:  # A slow sync does not undo one that has overtaken it.
                self.synced, self._latest_sync = data, number

        return finish

    def lose_power(self, rng: Random, page_bytes: int) -> None:
        if self.data != self.synced:
            common = len([*takewhile(bool, map(eq, self.synced, self.data))])
            torn = self.data[: rng.randint(common, len(self.data))]
            self.data = bytearray(rng.choice([self.synced, torn, torn.ljust(len(self.data), b"\0"), self.data]))
            if len(self.data) > page_bytes and rng.random() < 0.7:
                for start in range(common - common % page_bytes, len(self.data), page_bytes):
                    if rng.random() < 0.3:
                        self.lose_page(start, page_bytes)
            self.synced = bytes(self.data)

    def lose_page(self, start: int, page_bytes: int) -> None:
        stop, self.has_lost_page = min(start + page_bytes, len(self.data)), True
        self.data[start:stop] = self.synced[start:stop].ljust(stop - start, b"\0")


class Directory:
    def __init__(self) -> None:
        self.number = next(_inode_numbers)
        self._versions: list[dict[str, File | Directory]] = [{}]
        """The durable entries, and those after each later change."""

    @property
    def entries(self) -> dict[str, File | Directory]:
        return self._versions[-1]

    @property
    def synced_entries(self) -> dict[str, File | Directory]:
        return self._versions[0]

    def change(self, changes: dict[str, File | Directory | None]) -> None:
        self._versions.append({name: inode for name, inode in (self.entries | changes).items() if inode is not None})

    def stat(self) -> os.stat_result:
        return os.stat_result((S_IFDIR | 0o755, self.number, 0, 1, 0, 0, 0, 0, 0, 0))

    def prepare_sync(self) -> Callable[[], None]:
        entries = self.entries

        def finish() -> None:
            del self._versions[: next((index for index, each in enumerate(self._versions) if each is entries), 0)]

        return finish

    def lose_power(self, rng: Random, page_bytes: int) -> None:
        versions = self._versions[: 1 + rng.randrange(len(self._versions))]
        self._versions = versions[:1]
        for old, new in pairwise(versions):
            if new is versions[-1] or rng.random() < 0.7:  # A rename stays atomic.
                self.change({name: new.get(name) for name in old | new if old.get(name) is not new.get(name)})
        self._versions = [self.entries]
        for inode in self.entries.values():
            inode.lose_power(rng, page_bytes)

    def walk(self) -> Iterator[tuple[str, File | Directory]]:
        """Yield everything below, with its base name."""
        for name, inode in self.entries.items():
            yield name, inode
            if isinstance(inode, Directory):
                yield from inode.walk()


class Disk:
    """One machine's files. All paths are absolute.

    Attributes:
        failure_rate: The probability that an operation fails with EIO.
        sync_s: The longest time that a sync takes.
        page_bytes: The unit in which unsynced data is lost.
        overwritten: For each path, the contents that a rename has replaced, oldest first.
    """

    def __init__(self, rng: Random, unix_s: Callable[[], float]) -> None:
        self.rng = rng
        self.unix_s = unix_s
        self.root = Directory()
        self.free_bytes = inf
        self.failure_rate = 0.0
        self.has_failed = False
        self.page_bytes = PAGE_BYTES
        self.overwritten = defaultdict[str, list[bytes]](list)
        self.sync_s = rng.choice([0.0002, 0.003])

    def maybe_fail(self) -> None:
        if self.failure_rate and self.rng.random() < self.failure_rate:
            self.has_failed = True
            raise os_error(errno.EIO)

    def find(self, path: str) -> File | Directory:
        inode: File | Directory = self.root
        for name in filter(None, path.split("/")):
            if not isinstance(inode, Directory) or name not in inode.entries:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            inode = inode.entries[name]
        return inode

    def read_synced(self, path: str) -> bytes:
        """Return what a power cut would certainly leave of a file, which is nothing if its name is not durable."""
        directory, name = self.split(path)
        file = directory.synced_entries.get(name)
        return file.synced if isinstance(file, File) else b""

    def split(self, path: str) -> tuple[Directory, str]:
        head, _, name = path.rpartition("/")
        parent = self.find(head)
        assert isinstance(parent, Directory)
        return parent, name

    def open(self, path: str, flags: int) -> File | Directory:
        parent, name = self.split(path)
        if flags & os.O_CREAT and name not in parent.entries:
            parent.change({name: File(self.unix_s())})
        inode = self.find(path)
        if flags & os.O_TRUNC:
            self.truncate(inode, 0)
        return inode

    def truncate(self, file: File | Directory, size: int) -> None:
        assert isinstance(file, File)
        self.free_bytes += max(0, len(file.data) - size)
        file.data, file.modified_s = file.data[:size].ljust(size, b"\0"), self.unix_s()

    def mkdir(self, path: str) -> None:
        parent, name = self.split(path)
        if name in parent.entries:
            raise os_error(errno.EEXIST)
        parent.change({name: Directory()})

    def remove(self, path: str) -> None:
        self.free_bytes += self.find(path).stat().st_size
        parent, name = self.split(path)
        parent.change({name: None})

    def rename(self, source: str, target: str) -> None:
        inode, (old_parent, old_name), (parent, name) = self.find(source), self.split(source), self.split(target)
        if isinstance(replaced := parent.entries.get(name), File):
            self.free_bytes += len(replaced.data)
            self.overwritten[target].append(bytes(replaced.data))
        if parent is old_parent:
            parent.change({old_name: None, name: inode})
        else:
            parent.change({name: inode})
            old_parent.change({old_name: None})

    def sync_all(self) -> None:
        """Write everything back, as the kernel does sooner or later."""
        for _, inode in [("", self.root), *self.root.walk()]:
            inode.prepare_sync()()


class OpenFile(Description):
    """Nodes write at the end of a file, unless they give a position."""

    inode: File | Directory

    def __init__(self, disk: Disk, path: str) -> None:
        super().__init__()
        self.path = path
        self._disk = disk
        self._position = 0

    def read(self, size: int) -> bytes:
        assert isinstance(self.inode, File)
        self._disk.maybe_fail()
        data = bytes(self.inode.data[self._position : self._position + size])
        self._position += len(data)
        return data

    def write(self, data: bytes) -> int:
        return self.write_at(data, self.inode.stat().st_size)

    def write_at(self, data: bytes, position: int) -> int:
        disk, file = self._disk, self.inode
        assert isinstance(file, File)
        disk.maybe_fail()
        file.data += bytes(max(0, position - len(file.data)))
        allocated = len(file.data) - position
        if not allocated + disk.free_bytes:
            raise os_error(errno.ENOSPC)
        size = int(min(allocated + disk.free_bytes, len(data)))
        if size and disk.failure_rate and disk.rng.random() < disk.failure_rate:
            size = disk.rng.randint(1, size)
        disk.free_bytes -= max(0, size - allocated)
        file.data[position : position + size] = data[:size]
        file.modified_s = disk.unix_s()
        return size
