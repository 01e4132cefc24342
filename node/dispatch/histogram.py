"""How long a command's calls took: counts on a logarithmic scale of nanoseconds.

Law: one call is one increment. The C extension (native/latency.c) counts each on the same scale; without it equal
commands in a row of one pipeline all count with their mean.
"""

from __future__ import annotations

from collections.abc import Sequence

STEP_BITS = 4
"""Each doubling of the time has 1 << STEP_BITS buckets: none is wider than a sixteenth of its times."""

TIME_MAX_NS = (1 << 40) - 1
"""What took longer, 18 minutes, counts as that."""

BUCKETS = (TIME_MAX_NS.bit_length() - STEP_BITS + 1) << STEP_BITS
_SMALLEST_SHOWN_NS = 1024


def bucket_of(duration_ns: int) -> int:
    """bucket_of(duration_ns) -> the index of its bucket. O(1)."""
    duration_ns = min(duration_ns, TIME_MAX_NS)
    shift = max(duration_ns.bit_length() - STEP_BITS - 1, 0)
    return (shift << STEP_BITS) + (duration_ns >> shift)


SCALE_BITS = 10
SCALE = tuple(bucket_of((at << SCALE_BITS) + (1 << SCALE_BITS - 1)) for at in range(4096))
"""The bucket of each microsecond, about, up to 4 ms: what plain Python looks up instead of calling `bucket_of`."""


def longest_ns(bucket: int) -> int:
    """longest_ns(bucket) -> the longest time that counts there."""
    shift = max((bucket >> STEP_BITS) - 1, 0)
    return ((bucket - (shift << STEP_BITS) + 1) << shift) - 1


def new_histogram() -> memoryview:
    """new_histogram() -> BUCKETS counters of 64 bits, all 0."""
    return memoryview(bytearray(8 * BUCKETS)).cast("Q")


UNTRACKED = new_histogram()
"""Where all calls count while latency-tracking is off. Nobody reads it."""


def _filled(counts: memoryview) -> list[tuple[int, int]]:
    """The buckets that have any calls, with their number; the shortest times first."""
    data = counts.tobytes()
    first = (len(data) - len(data.lstrip(b"\0"))) // counts.itemsize
    stop = -(-len(data.rstrip(b"\0")) // counts.itemsize)
    return [(bucket, count) for bucket, count in enumerate(counts[first:stop], first) if count]


def percentiles_us(counts: memoryview, percentiles: Sequence[float]) -> list[float]:
    """percentiles_us(histogram, (50.0, 99.0)) -> the time in microseconds that so many percent of the calls didn't
    exceed, for each. The histogram isn't empty. O(buckets)."""
    filled = _filled(counts)
    total = sum(count for _, count in filled)
    found = []
    for percentile in percentiles:
        left = max(1, int(percentile / 100 * total + 0.5))
        for bucket, count in filled:
            left -= count
            if left <= 0:
                found.append(longest_ns(bucket) / 1000)
                break
    return found


def cumulative_us(counts: memoryview) -> list[tuple[int, int]]:
    """cumulative_us(histogram) -> (microseconds, how many calls took no longer), with limits of 1, 2, 4, 8 ...

    Limits that no further call came in by are left out (Redis: fillCommandCDF). O(buckets).
    """
    found: dict[int, int] = {}
    seen = 0
    for bucket, count in _filled(counts):
        seen += count
        found[max(_SMALLEST_SHOWN_NS, 1 << longest_ns(bucket).bit_length())] = seen
    return [(limit_ns // 1000, calls) for limit_ns, calls in found.items()]
