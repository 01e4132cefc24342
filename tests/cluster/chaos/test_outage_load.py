"""The bookkeeping of `chaos`: hash tags, outage gaps and lost writes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import pytest
from pyredis_cluster.admin.connections import Access, NodeLink
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.chaos.outage_load import AcknowledgedWrite, UniqueWrites, longest_gap_s, lost_writes
from pyredis_cluster.chaos.workloads import find_tags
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
    workloads = [UniqueWrites(["t"], series) for series in ("first", "second")]
    keys = [workload.write("t").key for workload in workloads for _ in range(100)]
    assert len(set(keys)) == len(keys)


@pytest.mark.parametrize(
    ("times_s", "gap_s"), [([], 10.0), ([1.0, 2.0, 9.5], 7.5), ([6.0], 6.0), ([1.0], 9.0), ([-5.0, 12.0], 10.0)]
)
def test_the_longest_gap_counts_the_time_before_the_first_and_after_the_last_success(
    times_s: list[float], gap_s: float
) -> None:
    writes = [AcknowledgedWrite("k", b"v", 1, at_s) for at_s in times_s] + [AcknowledgedWrite("other", b"v", 2, 5.0)]
    assert longest_gap_s(writes, frozenset({1}), 0.0, 10.0) == gap_s


class HoldingLink(NodeLink):
    """A link to a node that holds some keys."""

    __slots__ = ("_values",)

    def __init__(self, port: int, values: dict[str, bytes]) -> None:
        super().__init__(Address("127.0.0.1", port), Access())
        self._values = values

    def pipeline(self, commands: Iterable[Sequence[Any]], timeout_ms: float | None = None) -> list[Any]:
        return [self._values.get(command[1]) for command in commands]


def test_write_is_lost_if_its_key_is_missing_or_different() -> None:
    writes = [
        AcknowledgedWrite("a", b"v", 1, 0.0),
        AcknowledgedWrite("b", b"v", 2, 0.0),
        AcknowledgedWrite("c", b"v", 2, 0.0),
        AcknowledgedWrite("d", b"v", 2, 0.0),
    ]
    owners: dict[int, NodeLink] = {
        1: HoldingLink(7000, {"a": b"v", "c": b"v"}),
        2: HoldingLink(7001, {"b": b"v", "d": b"old"}),
    }
    assert lost_writes(writes, owners) == writes[2:]
