"""Command latency histograms, on a logarithmic scale of nanoseconds."""

from collections.abc import Sequence

STEP_BITS = 4
"""There are 16 buckets per doubling, so the relative error is at most 1/16."""

TIME_MAX_NS = (1 << 40) - 1
"""Longer calls are recorded as this duration (18 minutes)."""

BUCKETS = (TIME_MAX_NS.bit_length() - STEP_BITS + 1) << STEP_BITS
_SMALLEST_SHOWN_NS = 1024


def bucket_of(duration_ns: int) -> int:
    """Return the index of a duration's bucket."""
    if duration_ns > TIME_MAX_NS:
        duration_ns = TIME_MAX_NS
    shift = (duration_ns >> STEP_BITS + 1).bit_length()
    return (shift << STEP_BITS) + (duration_ns >> shift)


def longest_ns(bucket: int) -> int:
    """Return the upper bound of a bucket."""
    shift = max((bucket >> STEP_BITS) - 1, 0)
    return ((bucket - (shift << STEP_BITS) + 1) << shift) - 1


def new_histogram() -> memoryview:
    """Return `BUCKETS` 64-bit counters."""
    return memoryview(bytearray(8 * BUCKETS)).cast("Q")


UNTRACKED = new_histogram()
"""The histogram that absorbs all calls while latency-tracking is off. It is never read."""


def _non_empty_buckets(counts: memoryview) -> list[tuple[int, int]]:
    """Return the non-empty buckets with their counts, in ascending order."""
    data = counts.tobytes()
    first = (len(data) - len(data.lstrip(b"\0"))) // counts.itemsize
    stop = -(-len(data.rstrip(b"\0")) // counts.itemsize)
    return [(bucket, count) for bucket, count in enumerate(counts[first:stop], first) if count]


def percentiles_us(counts: memoryview, percentiles: Sequence[float]) -> list[float]:
    """Return the given percentiles of a non-empty histogram, in microseconds."""
    buckets = _non_empty_buckets(counts)
    total = sum(count for _, count in buckets)
    found = []
    for percentile in percentiles:
        left = max(1, int(percentile / 100 * total + 0.5))
        for bucket, count in buckets:
            left -= count
            if left <= 0:
                found.append(longest_ns(bucket) / 1000)
                break
    return found


def cumulative_us(counts: memoryview) -> list[tuple[int, int]]:
    """Return (microseconds, cumulative calls) at the powers of two where the count rises (Redis: fillCommandCDF)."""
    found: dict[int, int] = {}
    seen = 0
    for bucket, count in _non_empty_buckets(counts):
        seen += count
        found[max(_SMALLEST_SHOWN_NS, 1 << longest_ns(bucket).bit_length())] = seen
    return [(limit_ns // 1000, calls) for limit_ns, calls in found.items()]
