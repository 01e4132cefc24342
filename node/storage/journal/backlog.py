"""The replication backlog: the most recent bytes of the journal, for lagging and reconnecting replicas.

It holds one contiguous range that ends at the journal's offset. All replicas share that copy, and nothing that a
connected replica still needs is dropped.
"""

from bisect import bisect_right
from collections.abc import Callable

from ...host.allocated import buffer_bytes

BLOCK_MIN_BYTES = 16 * 1024
BLOCK_MAX_BYTES = 64 * 1024
BLOCKS_MIN = 16
"""Data is dropped in blocks of a sixteenth of the backlog, within the limits above."""

BLOCK_OVERHEAD_BYTES = 124
"""The memory per block for the bytearray object, its offset and two list entries."""

SIZE_MIN_BYTES = 16 * 1024
"""The minimum effective `repl-backlog-size` (Redis: CONFIG_REPL_BACKLOG_MIN_SIZE)."""


class Backlog:
    """The bytes of the stream from `start` up to, but excluding, `end`. As in PSYNC, the first byte has offset 1.

    Args:
        needed_from: Returns the next offset of the slowest reader. Later data is kept even beyond `size_bytes`.
        on_data: Called for the first entry after `quiet` was set.
    """

    __slots__ = ("_block_bytes", "_blocks", "_needed_from", "_on_data", "_size_bytes", "_starts", "_tail", "quiet")

    def __init__(
        self,
        size_bytes: int,
        next_offset: int,
        needed_from: Callable[[], int | None],
        on_data: Callable[[], None] = lambda: None,
    ) -> None:
        self._needed_from = needed_from
        self._on_data = on_data
        self.quiet = True
        """Whether the next entry calls `on_data`."""
        self._tail = bytearray()
        self._blocks = [self._tail]
        self._starts = [next_offset]
        self._set_size(size_bytes)

    def _set_size(self, size_bytes: int) -> None:
        self._size_bytes = max(size_bytes, SIZE_MIN_BYTES)
        self._block_bytes = min(max(self._size_bytes // BLOCKS_MIN, BLOCK_MIN_BYTES), BLOCK_MAX_BYTES)

    def __len__(self) -> int:
        return self.end - self._starts[0]

    @property
    def allocated_bytes(self) -> int:
        """The memory in use. O(blocks)."""
        return sum(map(buffer_bytes, self._blocks)) + BLOCK_OVERHEAD_BYTES * len(self._blocks)

    @property
    def excess_bytes(self) -> int:
        """The memory beyond the configured size, which is kept for slow readers. O(blocks)."""
        return max(0, self.allocated_bytes - self._size_bytes)

    @property
    def start(self) -> int:
        """The offset of the first byte."""
        return self._starts[0]

    @property
    def end(self) -> int:
        """The offset of the next byte to be appended."""
        return self._starts[-1] + len(self._tail)

    def append(self, data: bytes) -> None:
        """Append bytes to the stream."""
        self.journal_entry(data, 0, 0, [])

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        """Append a journal entry. This runs for every write."""
        tail = self._tail
        tail += data
        if len(tail) >= self._block_bytes:
            self._seal()
            self.trim()
        if self.quiet:
            self.quiet = False
            self._on_data()

    def _seal(self) -> None:
        """Start a new tail block, and split the old one if a large entry made it oversized."""
        tail, size = self._tail, self._block_bytes
        if len(tail) >= 2 * size:
            start = self._starts[-1]
            cuts = range(0, len(tail), size)
            self._blocks[-1:] = [tail[cut : cut + size] for cut in cuts]
            self._starts[-1:] = [start + cut for cut in cuts]
        self._starts.append(self._starts[-1] + len(self._blocks[-1]))
        self._tail = bytearray()
        self._blocks.append(self._tail)

    def trim(self) -> None:
        """Drop the oldest blocks that are beyond the configured size and that no reader needs."""
        keep_from = self.end - self._size_bytes
        needed = self._needed_from()
        if needed is not None:
            keep_from = min(keep_from, needed)
        # A block can go if the next one starts at or before `keep_from`.
        count = bisect_right(self._starts, keep_from) - 1
        if count > 0:
            del self._blocks[:count], self._starts[:count]

    def resize(self, size_bytes: int) -> None:
        """Change the size, keeping the newest bytes."""
        self._set_size(size_bytes)
        self.trim()

    def holds(self, offset: int) -> bool:
        """Return whether the stream can be continued from `offset`."""
        return self._starts[0] <= offset <= self.end

    def read(self, offset: int, limit_bytes: int) -> bytes:
        """Return up to `limit_bytes` from `offset`, or b"" at the end."""
        starts = self._starts
        if (position := offset - starts[-1]) >= 0:
            return bytes(self._tail[position : position + limit_bytes])
        index = bisect_right(starts, offset) - 1
        assert index >= 0
        position = offset - starts[index]
        part = bytes(self._blocks[index][position : position + limit_bytes])
        if len(part) == limit_bytes:
            return part
        parts = [part]
        left = limit_bytes - len(part)
        for block in self._blocks[index + 1 :]:
            parts.append(bytes(block[:left]))
            left -= len(parts[-1])
            if not left:
                break
        return b"".join(parts)

    def _check(self) -> None:
        """Assert the invariants. For tests."""
        assert len(self._blocks) == len(self._starts) > 0
        assert self._blocks[-1] is self._tail
        for index, block in enumerate(self._blocks[:-1]):
            assert self._starts[index] + len(block) == self._starts[index + 1]
            assert len(block) >= 1
