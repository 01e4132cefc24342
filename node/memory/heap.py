"""Pages of memory that was freed go back to the system, block after block.

Law: no step takes longer than a block does, 0.1 ms.

The C extension's allocator knows its free pages. The C library's heap, which has Lua's and TLS's memory and in
pure Python the data, doesn't tell. Its `free` would give back all that is free at the heap's end at once, and
malloc_trim what is free anywhere, and every thread that needs memory would wait: 20 to 50 ms for 250 MB. So the first
is switched off, and the second is for MEMORY PURGE.

A free block is found by asking for one: what malloc gives without moving the heap's end was free before. Its pages are
dropped. It is freed again when no other is left, so that malloc gives each block once.
"""

from __future__ import annotations

import ctypes
import mmap
from collections.abc import Callable, Iterator
from time import perf_counter_ns
from typing import TYPE_CHECKING

from ..native.binding import native
from ..process.allocated import allocator_stats

if TYPE_CHECKING:
    from ..clock import Clock
    from ..config.config import Config
    from ..dispatch.dispatcher import Dispatcher
    from ..keyspace.keyspace import Keyspace

BLOCKS_BYTES = (1 << 20, 1 << 16, 1 << 14)
"""Large blocks are taken first, then smaller ones from what lies between data."""

FREE_MIN_BYTES = 16 << 20
"""Less free memory than that is left to the next who needs some."""

PURGED_BYTES = 1 << 18
"""So much of the allocator's dirty pages goes back in a step."""

INTERVAL_MS = 1000
"""Between two looks. Only what is free at two of them in a row is given back: much is taken again at once."""

REST_FACTOR = 100
"""After a look that took long there is none for so many times as long: it may all have been given back before."""

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
NEVER = -1
MMAP_THRESHOLD_BYTES = 32 << 20
"""Smaller values come from the heap. The C library's own rule ends at this too; the other option switches it off."""

LIMITED_MMAP_THRESHOLD_BYTES = 128 << 10
"""With maxmemory: larger values have pages of their own, which go back with them. In the heap they would leave holes,
which smaller ones that come later fill only in part."""


class Heap:
    """`switch_on()` once at the start; then `step()`, again and again."""

    def __init__(
        self,
        config: Config,
        clock: Clock,
        keyspace: Keyspace,
        dispatcher: Dispatcher,
        counter_ns: Callable[[], int] = perf_counter_ns,
    ) -> None:
        self._config = config
        self._clock = clock
        self._keyspace = keyspace
        self._dispatcher = dispatcher
        self._counter_ns = counter_ns
        self._library: ctypes.PyDLL | None = None
        self._look: Iterator[None] | None = None
        """The one that is under way."""
        self._took_ns = 0
        self._next_look_ms = 0
        self._was_free = False
        self._seen: object = None
        """What the node had done at the last look that left nothing to do."""
        self._next_purge_ms = 0
        self._idle_bytes = self._due_bytes = 0
        """The least that was dirty in this interval; and in the last one, less what has gone back since."""

    def switch_on(self) -> None:
        """switch_on(): from now on, where the C library is glibc; for a process that is a node's."""
        library = ctypes.PyDLL(None)  # its calls keep the GIL: they are short
        if hasattr(library, "gnu_get_libc_version"):
            library.malloc.argtypes, library.malloc.restype = [ctypes.c_size_t], ctypes.c_size_t
            library.sbrk.argtypes, library.sbrk.restype = [ctypes.c_ssize_t], ctypes.c_size_t
            library.free.argtypes = [ctypes.c_size_t]
            library.madvise.argtypes = [ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int]
            library.mallopt(M_TRIM_THRESHOLD, NEVER)
            self._library = library
            self._set_threshold()
            self._config.on_change("maxmemory", self._set_threshold)

    def _set_threshold(self) -> None:
        assert self._library is not None
        threshold = LIMITED_MMAP_THRESHOLD_BYTES if self._config.maxmemory else MMAP_THRESHOLD_BYTES
        self._library.mallopt(M_MMAP_THRESHOLD, threshold)

    def step(self, has_time: Callable[[], bool]) -> bool:
        """step(has_time) -> whether there is more to do now. Stops soon after `has_time()` says no."""
        if not self._config.jemalloc_bg_thread:
            return False
        return self._purge_dirty(has_time) or self._trim(has_time)

    def _purge_dirty(self, has_time: Callable[[], bool]) -> bool:
        """A step for the allocator's pages."""
        now_ms, dirty_bytes = self._clock.now_ms, allocator_stats().dirty_bytes
        self._idle_bytes = min(self._idle_bytes, dirty_bytes)
        if now_ms >= self._next_purge_ms:
            self._due_bytes, self._idle_bytes, self._next_purge_ms = self._idle_bytes, dirty_bytes, now_ms + INTERVAL_MS
        while native is not None and self._due_bytes >= PURGED_BYTES:
            native.purge(PURGED_BYTES)
            self._due_bytes -= PURGED_BYTES
            if not has_time():
                return True
        return False

    def _trim(self, has_time: Callable[[], bool]) -> bool:
        """A step for the C library's heap."""
        if self._look is None and not self._begin():
            return False
        assert self._look is not None
        began_ns = self._counter_ns()
        for _ in self._look:
            if not has_time():
                self._took_ns += self._counter_ns() - began_ns
                return True
        self._took_ns += self._counter_ns() - began_ns
        self._next_look_ms = self._clock.now_ms + max(INTERVAL_MS, self._took_ns * REST_FACTOR // 1_000_000)
        self._look, self._took_ns = None, 0
        return False

    def purge(self) -> None:
        """purge(): all that is free goes back now, while the node stands still (MEMORY PURGE)."""
        self._look = None
        if native is not None:
            native.purge(allocator_stats().dirty_bytes)
        if self._library is not None:
            self._library.malloc_trim(0)

    def _begin(self) -> bool:
        """Begin a look if it's time for one, and the node has done anything since the last."""
        if self._library is None or self._clock.now_ms < self._next_look_ms:
            return False
        done = (self._dispatcher.commands_processed, self._keyspace.dirty)
        if done == self._seen:
            self._next_look_ms = self._clock.now_ms + INTERVAL_MS
            return False
        self._look = self._give_back(self._library, done)
        return True

    def _give_back(self, library: ctypes.PyDLL, done: object) -> Iterator[None]:
        """See how much is free. If that's much, for the second time, give it back."""
        free_bytes = 0
        for taken_bytes in _free_blocks(library):
            free_bytes += taken_bytes
            if free_bytes >= FREE_MIN_BYTES:
                break
            yield
        is_free, was_free = free_bytes >= FREE_MIN_BYTES, self._was_free
        self._was_free = is_free
        if is_free and not was_free:
            return
        self._seen = done
        if is_free:
            for database in self._keyspace.databases:
                yield from database.drop_empty_slots()
            for _ in _free_blocks(library, drop_pages=True):
                yield


def _free_blocks(library: ctypes.PyDLL, *, drop_pages: bool = False) -> Iterator[int]:
    """The sizes of the heap's free blocks. Each is taken until there are no more; then 0 for each that is freed again.

    They are freed in any case, also if nobody asks for the last one.
    """
    blocks: list[int] = []
    try:
        for size in BLOCKS_BYTES:
            while True:
                end = library.sbrk(0)
                address = library.malloc(size)
                blocks.append(address)
                if not address < end == library.sbrk(0):
                    break
                if drop_pages:
                    first = -(-address // mmap.PAGESIZE) * mmap.PAGESIZE
                    last = (address + size) // mmap.PAGESIZE * mmap.PAGESIZE
                    library.madvise(first, last - first, mmap.MADV_DONTNEED)
                yield size
        while blocks:
            library.free(blocks.pop())
            yield 0
    finally:
        for address in blocks:
            library.free(address)
