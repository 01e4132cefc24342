"""Reading a packed collection in place gives the same results as unpacking it."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.list.value import List
from pyredis_cluster.node.storage.types.packed import (
    PACKED_MAX_ELEMENTS,
    count_before,
    expiry_in,
    filter_members,
    find_in,
    first_expiry_ms,
    length_of,
    packed,
    ranked_in,
    strings_of,
    unpack,
)
from pyredis_cluster.node.storage.types.set.value import LISTPACK, Set
from pyredis_cluster.node.storage.types.sorted_set.value import SortedSet

elements = st.binary(max_size=3) | st.binary(min_size=30, max_size=34)
scores = st.integers(-3, 3).map(float) | st.sampled_from([-inf, inf]) | st.floats(allow_nan=False)


def draw_range(data: st.DataObject, size: int) -> tuple[int, int]:
    start = data.draw(st.integers(0, size))
    return start, data.draw(st.integers(start, size))


@given(st.dictionaries(elements, scores, min_size=1, max_size=128), scores, st.data())
def test_ranking_matches_sorting(members: dict[bytes, float], bound: float, data: st.DataObject) -> None:
    start, stop = draw_range(data, len(members))
    pairs = sorted((score, member) for member, score in members.items())
    zset = SortedSet(members)
    value = packed(zset)
    expected = [member for _, member in pairs[start:stop]], [score for score, _ in pairs[start:stop]]
    assert ranked_in(value, start, stop) == zset.ranked(start, stop) == expected
    for ranking in (value, zset):
        assert count_before(ranking, (bound, None, False)) == sum(score < bound for score in members.values())
        assert count_before(ranking, (bound, None, True)) == sum(score <= bound for score in members.values())
        assert [count_before(ranking, (*pair, False)) for pair in pairs] == [*range(len(pairs))]


@given(st.dictionaries(elements, scores, min_size=1), elements, st.booleans(), st.booleans())
def test_member_bounds_do_not_depend_on_the_form(
    members: dict[bytes, float], member: bytes, inclusive: bool, has_one_score: bool
) -> None:
    zset = SortedSet(dict.fromkeys(members, 0.0) if has_one_score else members)
    bound = None, member, inclusive
    rank = count_before(packed(zset), bound)
    assert zset.count_before(bound) == rank
    assert len(zset.index) == len(members)
    assert zset.count_before(bound) == rank


@given(st.lists(elements, min_size=1, max_size=40), st.data())
def test_list_slices_match(items: list[bytes], data: st.DataObject) -> None:
    value = packed(List(items))
    start, stop = draw_range(data, len(items))
    assert (length_of(value), strings_of(value, start, stop)) == (len(items), items[start:stop])


@given(st.dictionaries(elements, elements, min_size=1, max_size=40))
def test_hash_contents_match(fields: dict[bytes, bytes]) -> None:
    value = Hash()
    value.fields = fields
    assert length_of(packed(value)) == len(fields)
    assert strings_of(packed(value), 0, 2 * len(fields)) == [text for pair in fields.items() for text in pair]


@given(st.lists(elements, min_size=1, unique=True), st.lists(elements, min_size=1, unique=True))
def test_common_members_match(first: list[bytes], second: list[bytes]) -> None:
    for wanted in (True, False):
        expected = [member for member in first if (member in second) is wanted]
        assert filter_members(first, packed(Set(second, LISTPACK)), wanted) == expected


def test_the_largest_packed_set_can_filter() -> None:
    members = [b"%d" % number for number in range(PACKED_MAX_ELEMENTS)]
    assert filter_members([*members, b"x"], packed(Set(members, LISTPACK)), True) == members


@given(
    st.dictionaries(
        elements, st.tuples(elements, st.none() | st.integers(0, 3) | st.integers(0, 1 << 46)), max_size=40
    ),
    elements,
)
def test_fields_with_ttls_match(items: dict[bytes, tuple[bytes, int | None]], absent: bytes) -> None:
    items[b"timed"] = b"value", 2
    fields = {field: string for field, (string, _) in items.items()}
    expiries = {field: when_ms for field, (_, when_ms) in items.items() if when_ms is not None}
    value = packed(Hash.of(fields.items(), 128, 64, expiries.items()))
    assert first_expiry_ms(value) == min(expiries.values())
    assert (unpack(value).fields, unpack(value).expiries) == (fields, expiries)
    for field in (*fields, absent):
        assert find_in(value, field) == fields.get(field)
        assert expiry_in(value, field) == expiries.get(field, -1 if field in fields else -2)


@pytest.mark.c_extension
@pytest.mark.parametrize(("size", "stop"), [(2, 3), (20, 21)])
def test_reading_out_of_bounds_raises(size: int, stop: int) -> None:
    value = packed(SortedSet({b"%d" % number: 0.0 for number in range(size)}))
    with pytest.raises(TypeError):
        ranked_in(value, 0, stop)
    with pytest.raises(TypeError):
        strings_of(value, 0, 2 * size)
