"""The ranges and the wire encoding of slot sets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

SLOTS = st.sets(st.integers(0, SLOT_COUNT - 1), max_size=200)


@given(SLOTS)
def test_ranges_cover_exactly_the_slots(slots: set[int]) -> None:
    assert [*slot_set.ranges(slot_set.mask_of(slots))] == [*slot_ranges(slots)]


@given(SLOTS)
def test_encoding_is_reversible(slots: set[int]) -> None:
    mask = slot_set.mask_of(slots)
    assert slot_set.decode(slot_set.encode(mask)) == mask


@pytest.mark.parametrize(("first", "last"), [(0, 0), (0, 16383), (16383, 16383), (5461, 10922)])
def test_extremes_survive_encoding(first: int, last: int) -> None:
    mask = slot_set.range_mask(first, last)
    assert slot_set.decode(slot_set.encode(mask)) == mask
    assert [*slot_set.slots_of(mask)] == [*range(first, last + 1)]


def test_a_fragmented_map_is_sent_as_a_bitmap() -> None:
    every_other = slot_set.mask_of(range(0, SLOT_COUNT, 2))
    assert len(slot_set.encode(every_other)) == 1 + SLOT_COUNT // 8
    assert slot_set.decode(slot_set.encode(every_other)) == every_other


@given(st.binary(max_size=64))
def test_arbitrary_bytes_decode_or_are_rejected(data: bytes) -> None:
    try:
        mask = slot_set.decode(data)
    except Dropped:
        return
    assert 0 <= mask <= slot_set.ALL_SLOTS
