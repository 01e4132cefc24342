"""The logarithmic latency histogram."""

from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.execution.histogram import (
    BUCKETS,
    STEP_BITS,
    TIME_MAX_NS,
    bucket_of,
    cumulative_us,
    longest_ns,
    new_histogram,
    percentiles_us,
)


@given(st.integers(0, TIME_MAX_NS))
def test_bucket_width_is_proportional_to_duration(duration_ns: int) -> None:
    bucket = bucket_of(duration_ns)
    assert 0 <= bucket < BUCKETS
    assert longest_ns(bucket) >= duration_ns
    assert longest_ns(bucket) - duration_ns <= duration_ns >> STEP_BITS
    assert bucket == 0 or longest_ns(bucket - 1) < duration_ns


def test_excessive_durations_fall_in_last_bucket() -> None:
    assert bucket_of(TIME_MAX_NS + 1) == bucket_of(1 << 62) == BUCKETS - 1


def test_percentiles_and_cumulative_counts() -> None:
    counts = new_histogram()
    for duration_ns in (500, 900, 1023, 1024, 3000, 300_000):
        counts[bucket_of(duration_ns)] += 1
    assert cumulative_us(counts) == [(1, 3), (2, 4), (4, 5), (524, 6)]
    half, most, all_ = percentiles_us(counts, (50.0, 80.0, 100.0))
    assert half == 1.023
    assert 3.0 <= most < 3.2
    assert 300 <= all_ < 320
    assert percentiles_us(counts, ()) == []
