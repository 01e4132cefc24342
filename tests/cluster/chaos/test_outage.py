"""The bookkeeping of `chaos`: hash tags, outage gaps and quantiles."""

import pytest
from pyredis_cluster.chaos.outage import longest_gap_ms, quantiles
from pyredis_cluster.chaos.workloads import UniqueWrites, find_tags
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot


def test_tags_are_in_distinct_slots_of_their_shard() -> None:
    shards = {"a": range(8000), "b": range(8000, SLOT_COUNT)}
    for name, tags in find_tags(shards, 50).items():
        slots = {key_slot(f"key:{{{tag}}}".encode()) for tag in tags}
        assert len(slots) == 50
        assert slots <= set(shards[name])


def test_a_shard_without_slots_gets_no_tags() -> None:
    assert list(find_tags({"a": range(SLOT_COUNT), "b": []}, 4)) == ["a"]


def test_unique_writes_never_repeat_a_key() -> None:
    workloads = [UniqueWrites(["t"]) for _ in range(2)]
    keys = [workload.write("t").key for workload in workloads for _ in range(100)]
    assert len(set(keys)) == len(keys)


@pytest.mark.parametrize(
    ("times_s", "gap_s"), [([], 10.0), ([1.0, 2.0, 9.5], 7.5), ([6.0], 6.0), ([1.0], 9.0), ([-5.0, 12.0], 10.0)]
)
def test_the_longest_gap_counts_the_time_before_the_first_and_after_the_last_success(
    times_s: list[float], gap_s: float
) -> None:
    assert longest_gap_ms(times_s, 0.0, 10.0) == 1000 * gap_s


def test_quantiles_are_values_that_occurred() -> None:
    assert quantiles([]) == {}
    assert quantiles([5]) == {"p50": 5, "p90": 5, "p99": 5, "max": 5}
    assert quantiles(range(100, 0, -1)) == {"p50": 50, "p90": 90, "p99": 99, "max": 100}
