"""Return freed memory to the operating system in small steps of about 0.1 ms.

The C extension's allocator tracks its free pages. The glibc heap, which holds Lua and TLS memory (and the data, without
the extension), does not expose them. Its automatic trimming and `malloc_trim` release everything at once and block all
allocating threads, for 20 to 50 ms per 250 MB. So automatic trimming is disabled, and only MEMORY PURGE trims.

Instead, free blocks are found by allocating them: a block that `malloc` returns without growing the heap was free, and
its pages can be dropped. The blocks are held until the scan ends, so that each is found only once.
"""

import ctypes
import mmap
from collections.abc import Callable, Iterator

from ...host.allocated import allocator_stats
from ...host.system import HOST
from ...native.binding import native
from ..context import NodeContext
from ..dispatch.dispatcher import Dispatcher

PROBE_SIZES_BYTES = (1 << 20, 1 << 16, 1 << 14)
"""The block sizes to probe: large ones first, then smaller ones that fit between live data."""

FREE_MIN_BYTES = 16 << 20
"""Less free memory than this is kept for reuse."""

PURGE_STEP_BYTES = 1 << 18
"""The amount of the allocator's dirty pages released in one step."""

INTERVAL_MS = 1000
"""The interval between scans. Memory is released only if two scans in a row find it free, as much is reused."""

INTERVAL_FACTOR = 100
"""After a scan, wait at least this multiple of its duration: the free memory may already have been released."""

_POLLS = (b"replconf", b"ping", b"info", b"cluster|nodes", b"cluster|info", b"cluster|events")
"""What replicas and monitors send even to an idle node. These free no memory, so they do not start a scan."""

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
"""Parameters of glibc's `mallopt` (malloc.h)."""
TRIM_DISABLED = -1
MMAP_THRESHOLD_BYTES = 32 << 20
"""Smaller blocks come from the heap. This is the cap of glibc's dynamic threshold, which `mallopt` disables."""

LIMITED_MMAP_THRESHOLD_BYTES = 128 << 10
"""The threshold with maxmemory. Larger values get their own mappings instead of leaving holes in the heap."""


class Heap:
    """Releases free memory. Call `enable` once at startup, then `step` periodically."""

    def __init__(
        self,
        context: NodeContext,
        dispatcher: Dispatcher,
    ) -> None:
        self._config = context.config
        self._clock = context.clock
        self._keyspace = context.keyspace
        self._context = context
        self._dispatcher = dispatcher
        self._library: ctypes.PyDLL | None = None
        self._scan: Iterator[None] | None = None
        """The scan in progress."""
        self.held_bytes = 0
        """The size of the free blocks that the scan holds, which malloc reports as used."""
        self._took_ns = 0
        self._next_scan_ms = 0
        self._was_free = False
        self._last_activity: object = None
        """The activity counters at the last scan that left nothing to release."""
        self._next_purge_ms = 0
        self._idle_bytes = self._due_bytes = 0
        """The fewest dirty bytes seen in this interval, and how much of the last interval's is yet to be released."""

    def enable(self) -> None:
        """Take over heap trimming if the C library is glibc. Only for a dedicated server process."""
        library = ctypes.PyDLL(None)  # PyDLL keeps the GIL, which suits these short calls.
        if hasattr(library, "gnu_get_libc_version"):
            library.malloc.argtypes, library.malloc.restype = [ctypes.c_size_t], ctypes.c_size_t
            library.sbrk.argtypes, library.sbrk.restype = [ctypes.c_ssize_t], ctypes.c_size_t
            library.free.argtypes = [ctypes.c_size_t]
            library.madvise.argtypes = [ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int]
            library.mallopt(M_TRIM_THRESHOLD, TRIM_DISABLED)
            self._library = library
            self._set_threshold()
            self._config.on_change("maxmemory", self._set_threshold)

    def _set_threshold(self) -> None:
        assert self._library is not None
        threshold = LIMITED_MMAP_THRESHOLD_BYTES if self._config.maxmemory else MMAP_THRESHOLD_BYTES
        self._library.mallopt(M_MMAP_THRESHOLD, threshold)

    def step(self, has_time: Callable[[], bool]) -> bool:
        """Release memory until `has_time()` is false. Return whether more work is ready."""
        if not self._config.jemalloc_bg_thread:
            return False
        return self._purge_dirty(has_time) or self._trim(has_time)

    def _purge_dirty(self, has_time: Callable[[], bool]) -> bool:
        """Release the idle dirty pages of the C extension's allocator."""
        now_ms, dirty_bytes = self._clock.monotonic_ms, allocator_stats().dirty_bytes
        self._idle_bytes = min(self._idle_bytes, dirty_bytes)
        if now_ms >= self._next_purge_ms:
            self._due_bytes, self._idle_bytes, self._next_purge_ms = self._idle_bytes, dirty_bytes, now_ms + INTERVAL_MS
        while native is not None and self._due_bytes >= PURGE_STEP_BYTES:
            native.purge(PURGE_STEP_BYTES)
            self._due_bytes -= PURGE_STEP_BYTES
            if not has_time():
                return True
        return False

    def _trim(self, has_time: Callable[[], bool]) -> bool:
        """Advance the scan of the glibc heap."""
        if self._scan is None and not self._start_scan():
            return False
        assert self._scan is not None
        started_ns = HOST.monotonic_ns()
        for _ in self._scan:
            if not has_time():
                self._took_ns += HOST.monotonic_ns() - started_ns
                return True
        self._took_ns += HOST.monotonic_ns() - started_ns
        self._next_scan_ms = self._clock.monotonic_ms + max(INTERVAL_MS, self._took_ns * INTERVAL_FACTOR // 1_000_000)
        self._scan, self._took_ns = None, 0
        return False

    def purge(self) -> None:
        """Release all free memory at once, blocking the server (MEMORY PURGE)."""
        self._scan = None
        if native is not None:
            native.purge(allocator_stats().dirty_bytes)
        if self._library is not None:
            self._library.malloc_trim(0)

    def _start_scan(self) -> bool:
        """Start a scan if one is due and the node has been active since the last. Return whether it started."""
        if self._library is None or self._clock.monotonic_ms < self._next_scan_ms:
            return False
        polls = sum(self._context.table.original[name].calls for name in _POLLS)
        activity = (self._dispatcher.commands_processed - polls, self._keyspace.dirty)
        if activity == self._last_activity:
            self._next_scan_ms = self._clock.monotonic_ms + INTERVAL_MS
            return False
        self._scan = self._release_free_blocks(self._library, activity)
        return True

    def _release_free_blocks(self, library: ctypes.PyDLL, activity: object) -> Iterator[None]:
        """Measure the free memory, and release it if two scans in a row found at least FREE_MIN_BYTES."""
        free_bytes = 0
        for taken_bytes in self._free_blocks(library):
            free_bytes += taken_bytes
            if free_bytes >= FREE_MIN_BYTES:
                break
            yield
        is_free, was_free = free_bytes >= FREE_MIN_BYTES, self._was_free
        self._was_free = is_free
        if is_free and not was_free:
            return
        self._last_activity = activity
        if is_free:
            for database in self._keyspace.databases:
                yield from database.drop_empty_slots()
            for _ in self._free_blocks(library, drop_pages=True):
                yield

    def _free_blocks(self, library: ctypes.PyDLL, *, drop_pages: bool = False) -> Iterator[int]:
        """Allocate the heap's free blocks and yield their sizes, then free them, yielding 0 for each.

        The blocks are also freed if the generator is closed early.
        """
        blocks: list[tuple[int, int]] = []
        try:
            for size in PROBE_SIZES_BYTES:
                while True:
                    end = library.sbrk(0)
                    address = library.malloc(size)
                    # Leave the end of the heap free, or the next probe would extend it, and so would every scan.
                    if not 0 < address < end - 2 * size - mmap.PAGESIZE:
                        library.free(address)
                        break
                    blocks.append((address, size))
                    self.held_bytes += size
                    if drop_pages:
                        first = -(-address // mmap.PAGESIZE) * mmap.PAGESIZE
                        last = (address + size) // mmap.PAGESIZE * mmap.PAGESIZE
                        library.madvise(first, last - first, mmap.MADV_DONTNEED)
                    yield size
            while blocks:
                address, size = blocks.pop()
                library.free(address)
                self.held_bytes -= size
                yield 0
        finally:
            for address, size in blocks:
                library.free(address)
                self.held_bytes -= size
