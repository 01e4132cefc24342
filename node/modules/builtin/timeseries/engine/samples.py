"""The samples of one series in time order: sealed chunks, and an open tail."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Final

import numpy as np

from .chunks import SAMPLE_BYTES, SAMPLES_MAX, TIME, VALUE, Array, Block, Chunk, decode

_MERGED_CHUNKS: Final = 8
"""A short tail saves memory, but long chunks compress better and decode faster. So this many tails are merged."""
_BLOCK_CHUNKS_MAX: Final = 16
_NEARBY_CHUNKS: Final = 8
_FIRST: Final = attrgetter("first_ms")
_LAST: Final = attrgetter("last_ms")

Change = tuple[int, float | None]


class Samples:
    """A mapping from timestamps to values. Ranges include both ends.

    Attributes:
        times: The timestamps of the tail, which always has the latest sample.
        values: The values of the tail.
        last_ms: The latest timestamp, or -1.
    """

    __slots__ = ("_compress", "_tail_max", "chunks", "last_ms", "times", "values")

    def __init__(self) -> None:
        self.chunks: list[Chunk] = []
        self.times, self.values = array("q"), array("d")
        self.last_ms = -1

    def set_layout(self, chunk_bytes: int, *, compress: bool) -> None:
        """Choose how new chunks are stored. This must precede any write."""
        self._tail_max = min(chunk_bytes // SAMPLE_BYTES, SAMPLES_MAX // _MERGED_CHUNKS)
        self._compress = compress

    def copy(self) -> Samples:
        """Return a copy, which shares the immutable chunks."""
        copy = Samples()
        copy.chunks, copy.times, copy.values = self.chunks[:], self.times[:], self.values[:]
        copy.last_ms, copy._tail_max, copy._compress = self.last_ms, self._tail_max, self._compress
        return copy

    def export_chunks(self) -> list[Chunk]:
        """Return the chunks, and the tail as one more."""
        return [*self.chunks, Chunk.encode(*self._copy_tail(), compress=False)] if self.times else []

    def import_chunks(self, chunks: list[Chunk]) -> None:
        """Reverse `export_chunks`."""
        times, values = decode(chunks[-1:])
        self.chunks, self.last_ms = chunks[:-1], chunks[-1].last_ms if chunks else -1
        self.times, self.values = array("q", times.tolist()), array("d", values.tolist())

    # Reading

    def get(self, time_ms: int) -> float | None:
        if time_ms > self.last_ms:
            return None
        if (index := self.find_chunk(time_ms)) < len(self.chunks):
            return self.chunks[index].get(time_ms)
        return self.values[at] if self.times[at := bisect_left(self.times, time_ms)] == time_ms else None

    def find_chunk(self, time_ms: int) -> int:
        """Return the index of the chunk that a time belongs in, or the number of chunks for the tail."""
        return bisect_left(self.chunks, time_ms, key=_LAST)

    def group_nearby(self, times: list[int]) -> Iterator[list[int]]:
        """Split ascending times into groups that are cheaper to read as one range than one by one."""
        return ([*group] for _, group in groupby(times, lambda each: self.find_chunk(each) // _NEARBY_CHUNKS))

    def count(self, from_ms: int, to_ms: int) -> int:
        total = max(0, bisect_right(self.times, to_ms) - bisect_left(self.times, from_ms))
        for chunk in self.chunks[self._locate(from_ms, to_ms)]:
            is_inside = from_ms <= chunk.first_ms and chunk.last_ms <= to_ms
            total += chunk.length if is_inside else len(_clip(decode([chunk]), from_ms, to_ms)[0])
        return total

    def scan(self, from_ms: int, to_ms: int, *, reverse: bool = False) -> Iterator[Block]:
        """Yield a range in blocks that are not empty. `reverse` applies to the blocks, and not within them."""
        for block in self._decode_range(from_ms, to_ms, reverse):
            if len((clipped := _clip(block, from_ms, to_ms))[0]):
                yield clipped

    def _decode_range(self, from_ms: int, to_ms: int, reverse: bool) -> Iterator[Block]:
        has_tail = from_ms <= self.last_ms and self.times[0] <= to_ms
        if has_tail and reverse:
            yield self._copy_tail()
        span, size = self._locate(from_ms, to_ms), 1  # The blocks grow, because the caller may need only one sample.
        low, high = span.start, span.stop
        while (size := min(size, high - low, _BLOCK_CHUNKS_MAX)) > 0:
            yield decode(self.chunks[high - size : high] if reverse else self.chunks[low : low + size])
            low, high = (low, high - size) if reverse else (low + size, high)
            size *= 2
        if has_tail and not reverse:
            yield self._copy_tail()

    def _locate(self, from_ms: int, to_ms: int) -> slice:
        return slice(self.find_chunk(from_ms), bisect_right(self.chunks, to_ms, key=_FIRST))

    def _copy_tail(self) -> Block:
        return np.array(self.times, TIME), np.array(self.values, VALUE)

    # Writing

    def append(self, time_ms: int, value: float) -> None:
        """Add a sample after `last_ms`."""
        self.times.append(time_ms)
        self.values.append(value)
        self.last_ms = time_ms
        if len(self.times) > self._tail_max:
            self._seal()

    def update(self, changes: Iterable[Change]) -> None:
        """Add, replace or, for None, delete any samples. Those in one chunk are changed together."""
        # The last change to a time wins. A dict would let clients choose timestamps whose hashes collide.
        ordered = [[*same][-1] for _, same in groupby(sorted(changes, key=itemgetter(0)), itemgetter(0))]
        start = 0
        while start < len(ordered):
            if (index := self.find_chunk(ordered[start][0])) < len(self.chunks):
                stop = bisect_right(ordered, self.chunks[index].last_ms, key=itemgetter(0))
                self._update_chunk(index, ordered[start:stop])
                start = stop
            else:
                self._update_tail(*ordered[start])
                start += 1

    def _update_tail(self, time_ms: int, value: float | None) -> None:
        if value is None:
            self.delete(time_ms, time_ms)
        elif time_ms > self.last_ms:
            self.append(time_ms, value)
        elif self.times[at := bisect_left(self.times, time_ms)] == time_ms:
            self.values[at] = value
        else:
            self.times.insert(at, time_ms)
            self.values.insert(at, value)
            if len(self.times) > self._tail_max:
                self._seal()

    def _update_chunk(self, index: int, changes: list[Change]) -> None:
        times, values = decode([self.chunks[index]])
        rows = times.searchsorted(changed := np.array([time_ms for time_ms, _ in changes], TIME))
        is_kept = np.ones(len(times), bool)
        is_kept[rows[times[rows] == changed]] = False
        added = [change for change in changes if change[1] is not None]
        times = np.concatenate((times[is_kept], np.array([time_ms for time_ms, _ in added], TIME)))
        values = np.concatenate((values[is_kept], np.array([value for _, value in added], VALUE)))
        order = times.argsort(kind="stable")
        self.chunks[index : index + 1] = self._encode(times[order], values[order])

    def delete(self, from_ms: int, to_ms: int) -> None:
        if from_ms > to_ms:
            return
        span = self._locate(from_ms, to_ms)
        times, values = decode([each for each in self.chunks[span] if each.first_ms < from_ms or each.last_ms > to_ms])
        is_kept = (times < from_ms) | (times > to_ms)
        self.chunks[span] = self._encode(times[is_kept], values[is_kept])
        span = slice(bisect_left(self.times, from_ms), bisect_right(self.times, to_ms))
        del self.times[span], self.values[span]
        if self.times:
            self.last_ms = self.times[-1]
        else:
            self.import_chunks(self.chunks)
            if len(self.times) > self._tail_max:
                self._seal()

    def drop_chunks_before(self, time_ms: int) -> None:
        if self.chunks and self.chunks[0].last_ms < time_ms:
            del self.chunks[: self.find_chunk(time_ms)]

    def _seal(self) -> None:
        times, values = self._copy_tail()
        self.chunks += self._encode(times[:-1], values[:-1])
        self.times, self.values = self.times[-1:], self.values[-1:]
        recent = self.chunks[-_MERGED_CHUNKS:]
        if sum(chunk.length < 2 * self._tail_max for chunk in recent) == _MERGED_CHUNKS:
            self.chunks[-_MERGED_CHUNKS:] = self._encode(*decode(recent))

    def _encode(self, times: Array, values: Array) -> list[Chunk]:
        if len(times) <= self._tail_max * _MERGED_CHUNKS:
            return [Chunk.encode(times, values, compress=self._compress)] if len(times) else []
        half = len(times) // 2
        return self._encode(times[:half], values[:half]) + self._encode(times[half:], values[half:])


def _clip(block: Block, from_ms: int, to_ms: int) -> Block:
    times, values = block
    span = slice(times.searchsorted(from_ms), times.searchsorted(to_ms, "right"))
    return times[span], values[span]
