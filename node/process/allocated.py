"""How much memory the data takes: what Python's allocators have given out since the node is ready.

Law: counted, not estimated. The C extension brings an allocator that counts each block as it comes and goes
(native/src/alloc). The interpreter and the program, some 40 MB, don't count, nor does what the allocator keeps for
later: `used_memory_rss` has all that.

Without that allocator the C library's and Python's own statistics are read, all at each look. Where there are none
(another C library, PYTHONMALLOC), the private resident memory stands in, which doesn't fall when data goes.
"""

from __future__ import annotations

import ctypes
import os
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from ..native.binding import native
from .memory import used_bytes

USED_MIN_BYTES = 1 << 10
"""A node without data has more in use; so with a limit of a byte nothing fits, as in Redis."""

_SMALL_BYTES = re.compile(rb"bytes in allocated blocks +=([\s\d,]+)")


class _Mallinfo(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    ]


@cache
def _library() -> ctypes.PyDLL:
    """The C library. Each PyDLL is a reference cycle, so there is one."""
    library = ctypes.PyDLL(None)
    library.open_memstream.restype = ctypes.c_void_p
    return library


def described() -> bytes:
    """described() -> what Python's allocator tells of itself. AttributeError where it doesn't. O(memory)."""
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


def _given_out() -> int:
    """Bytes in use, by the allocators' own statistics. AttributeError where there are none. O(memory)."""
    found = _SMALL_BYTES.search(described())
    if found is None:
        raise AttributeError("no statistics of small blocks")
    mallinfo = _library().mallinfo2
    mallinfo.restype = _Mallinfo
    large = mallinfo()
    return int(found[1].replace(b",", b"")) + int(large.uordblks) + int(large.hblkhd)


class AllocatorStats(NamedTuple):
    """What the C extension's allocator holds beside the blocks in use, and what defragmentation did."""

    fragmented_bytes: int = 0
    """Free room in slabs."""
    dirty_bytes: int = 0
    """Free pages that are still resident."""
    hits: int = 0
    """Blocks that were moved."""
    misses: int = 0
    """Blocks that were well where they were."""
    moved_bytes: int = 0


def allocator_stats() -> AllocatorStats:
    """allocator_stats() -> AllocatorStats; all 0 without that allocator. O(1)."""
    return AllocatorStats() if native is None else AllocatorStats(*native.allocator_stats())


def buffer_bytes(buffer: bytearray) -> int:
    """buffer_bytes(buffer) -> what its content takes, with the room to grow and as the allocator rounds it."""
    return buffer.__alloc__() if native is None else native.block_bytes(buffer.__alloc__())


def _is_allocator_chosen() -> bool:
    """Whether Python was started with an allocator for debugging, which is to see every block."""
    return bool(sys.flags.dev_mode or os.environ.get("PYTHONMALLOC") or os.environ.get("PYTHONTRACEMALLOC"))


class Allocated:
    """`look()` -> the bytes in use. `latest()` is always cheap."""

    def __init__(self) -> None:
        self._read: Callable[[], int] = used_bytes
        self.is_current = False
        """Whether the C extension's allocator serves, so that `latest` is as of now."""
        self._before_bytes = 0
        """What was in use when the node was ready."""
        self._last_bytes = 0

    def switch_on(self, lua_bytes: Callable[[], int]) -> None:
        """switch_on(lua_bytes): what is in use now doesn't count, nor does Lua's; for a process that is a node's."""
        if native is not None and not _is_allocator_chosen() and native.install_allocator():
            self._read, self.is_current = native.allocated, True
            return
        with suppress(AttributeError):
            self._before_bytes = _given_out() - lua_bytes()
            self._read = lambda: _given_out() - lua_bytes()

    def measure(self) -> int:
        """look() -> the bytes in use, at least USED_MIN_BYTES. O(1) if `is_current`, else O(memory)."""
        self._last_bytes = max(USED_MIN_BYTES, self._read() - self._before_bytes)
        return self._last_bytes

    def latest(self) -> int:
        """latest() -> the bytes in use: as of now if `is_current`, else as of the last look."""
        return self._read() if self.is_current else self._last_bytes
