"""Measure `used_memory`: the bytes that Python has allocated since startup.

The C extension's allocator (native/src/alloc) counts every block. The interpreter and the program (about 40 MB) and
cached free memory are excluded; `used_memory_rss` includes them.

Without that allocator, each measurement reads the statistics of malloc and pymalloc. If those are unavailable (musl,
PYTHONMALLOC), private resident memory is used instead, which does not shrink when data is deleted.
"""

import ctypes
import os
import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import ClassVar, NamedTuple

from ..native.binding import native
from .platform import malloc_bytes
from .system import HOST

LIBRARY_MAX_BYTES = 32 << 20
"""This bounds the error if clients write while another thread imports a library."""

USED_MIN_BYTES = 1 << 10
"""The minimum reported usage, so that nothing fits under a tiny maxmemory, as in Redis."""

_SMALL_BYTES = re.compile(rb"bytes in allocated blocks +=([\s\d,]+)")
"""Finds the bytes in use in pymalloc's statistics report."""


@cache
def _library() -> ctypes.PyDLL:
    """Return the C library. Cached because every PyDLL is a reference cycle."""
    library = ctypes.PyDLL(None)
    library.open_memstream.restype = ctypes.c_void_p
    return library


def malloc_stats() -> bytes:
    """Return pymalloc's statistics report. Raises AttributeError if it is unavailable. O(memory)."""
    library = _library()
    describe = ctypes.pythonapi._PyObject_DebugMallocStats
    text, size = ctypes.c_char_p(), ctypes.c_size_t()
    stream = ctypes.c_void_p(library.open_memstream(ctypes.byref(text), ctypes.byref(size)))
    describe(stream)
    library.fclose(stream)
    try:
        return text.value or b""
    finally:
        library.free(text)


def _allocated_bytes() -> int:
    """Return the bytes in use according to pymalloc and malloc. Raises AttributeError if unavailable. O(memory)."""
    found = _SMALL_BYTES.search(malloc_stats())
    if found is None:
        raise AttributeError("pymalloc's statistics are unavailable")
    return int(found[1].replace(b",", b"")) + malloc_bytes()


class AllocatorStats(NamedTuple):
    """The overhead of the C extension's allocator, and its defragmentation counters."""

    fragmented_bytes: int = 0
    """Free space within slabs."""
    dirty_bytes: int = 0
    """Free pages that are still resident."""
    hits: int = 0
    """Blocks that defragmentation moved."""
    misses: int = 0
    """Blocks that did not need to move."""
    moved_bytes: int = 0


def allocator_stats() -> AllocatorStats:
    """Return the allocator's statistics, or zeros without the C extension. O(1)."""
    return AllocatorStats() if native is None else AllocatorStats(*native.allocator_stats())


def buffer_bytes(buffer: bytearray) -> int:
    """Return the bytes allocated for a buffer, including spare capacity and allocator rounding."""
    return block_bytes(buffer.__alloc__())


def block_bytes(size_bytes: int) -> int:
    """Return the size of the block that the allocator uses for a request."""
    return size_bytes if native is None else native.block_bytes(size_bytes)


class NativeMemory:
    """Memory that a library takes from malloc, such as a NumPy array's. It counts for as long as this object exists."""

    __slots__ = ("_size_bytes", "_spare_bytes")

    total_spare_bytes: ClassVar[int] = 0

    def __init__(self) -> None:
        self._size_bytes = self._spare_bytes = 0

    def resize(self, size_bytes: int, spare_bytes: int = 0) -> None:
        """Set how much this adds to `used_memory`, and how much more it has from malloc that is to be left out."""
        if native is not None:  # Without its allocator, malloc's own statistics include this memory.
            native.add_allocated(size_bytes - self._size_bytes)
        NativeMemory.total_spare_bytes += spare_bytes - self._spare_bytes
        self._size_bytes, self._spare_bytes = size_bytes, spare_bytes

    def __del__(self) -> None:
        self.resize(0)


class LibraryMemory:
    """The code of lazily imported libraries, such as NumPy. Like the program's own, it is left out of `used_memory`.

    Otherwise the first command that needs a library would evict keys, even if it is a read or fails.
    """

    size_bytes = 0
    reserved_bytes = 0
    """The most that the imports in progress can still add to `size_bytes`."""
    has_c_allocator = False
    _lock = threading.RLock()
    _depth = _before_bytes = 0

    @classmethod
    @contextmanager
    def measure(cls) -> Iterator[None]:
        """Leave out what the block allocates, up to 32 MB. Blocks that overlap are measured as one."""
        with cls._lock:
            if not cls._depth:
                cls._before_bytes, cls.reserved_bytes = cls._read(), LIBRARY_MAX_BYTES
            cls._depth += 1
        try:
            yield
        finally:
            with cls._lock:
                cls._depth -= 1
                if not cls._depth:
                    more_bytes = min(max(0, cls._read() - cls._before_bytes), LIBRARY_MAX_BYTES)
                    cls.size_bytes += more_bytes
                    if cls.has_c_allocator and native is not None:
                        native.add_allocated(-more_bytes)
                    cls.reserved_bytes = 0

    @classmethod
    def _read(cls) -> int:
        if cls.has_c_allocator and native is not None:
            return int(native.allocated())
        with suppress(AttributeError):
            return _allocated_bytes()
        return HOST.private_bytes()


class MeasuredImports(SourceFileLoader):
    """An import hook that counts whatever the node imports late, of its own code or Python's, as `LibraryMemory`."""

    @classmethod
    def enable(cls) -> None:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), cls)

    @classmethod
    def find_spec(cls, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        package = name.partition(".")[0]
        if package != "pyredis_cluster" and package not in sys.stdlib_module_names:
            return None  # A user's module can be unloaded, which would free what was left out.
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = cls(name, spec.loader.path)
        return spec

    def exec_module(self, module: ModuleType) -> None:
        with LibraryMemory.measure():
            super().exec_module(module)


def _has_debug_allocator() -> bool:
    """Return whether Python was started with a debugging allocator, which must not be replaced."""
    return bool(sys.flags.dev_mode or os.environ.get("PYTHONMALLOC") or os.environ.get("PYTHONTRACEMALLOC"))


class Allocated:
    """Tracks the bytes in use. `measure` is always up to date, and `latest` is always cheap."""

    def __init__(self) -> None:
        self._read: Callable[[], int] = HOST.private_bytes
        self.is_current = False
        """Whether the C extension's allocator is installed, which makes `latest` exact."""
        self._baseline_bytes = 0
        """The usage at startup."""
        self._last_bytes = 0
        self.latest: Callable[[], int] = lambda: self._last_bytes
        """Returns the bytes in use: now if `is_current`, otherwise at the last `measure`."""

    def enable(self, excluded_bytes: Callable[[], int]) -> None:
        """Start counting from the current usage. Only for a dedicated server process.

        `excluded_bytes` returns how much of malloc's memory does not count, such as Lua's.
        """
        if native is not None and not _has_debug_allocator() and native.install_allocator():
            self._read = self.latest = native.allocated
            self.is_current = LibraryMemory.has_c_allocator = True
            return
        with suppress(AttributeError):
            self._baseline_bytes = _allocated_bytes() - excluded_bytes() - LibraryMemory.size_bytes
            self._read = lambda: (
                _allocated_bytes() - excluded_bytes() - LibraryMemory.size_bytes - NativeMemory.total_spare_bytes
            )

    def measure(self) -> int:
        """Return the bytes in use, at least USED_MIN_BYTES. O(1) if `is_current`, otherwise O(memory)."""
        self._last_bytes = max(USED_MIN_BYTES, self._read() - self._baseline_bytes)
        return self._last_bytes

    def expect(self, more_bytes: int) -> None:
        """Include an imminent allocation in `latest` until the next `measure`."""
        self._last_bytes += more_bytes
