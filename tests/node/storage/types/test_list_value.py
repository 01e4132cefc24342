"""The list value, checked against a Python list, and its encoding thresholds."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.storage.types.list.value import LISTPACK, QUICKLIST, List

FILL = -2

ELEMENTS = st.sampled_from([b"a", b"b", b"c", b"x" * 70, b"12345", b"y" * 5000])
FILLS = st.sampled_from([-5, -2, -1, 0, 1, 3, 100])


class Model:
    """Applies the same operations to a `List` and a Python list."""

    def __init__(self, fill: int) -> None:
        self.fill = fill
        self.value = List([])
        self.expected: list[bytes] = []

    def check(self) -> None:
        self.value._check()
        assert [*self.value] == self.expected
        assert len(self.value) == len(self.expected)
        assert [*map(self.value.get, range(0, len(self.expected), 97))] == self.expected[::97]

    def push(self, elements: list[bytes], left: bool) -> None:
        self.expected = elements[::-1] + self.expected if left else self.expected + elements
        assert self.value.push(elements, left, self.fill) == len(self.expected)

    def pop(self, left: bool) -> None:
        if self.expected:
            assert self.value.pop(left, self.fill) == self.expected.pop(0 if left else -1)

    def drop(self, count: int, left: bool) -> None:
        count = min(count, len(self.expected))
        self.value.drop(count, left, self.fill)
        self.expected = self.expected[count:] if left else self.expected[: len(self.expected) - count]

    def insert(self, pivot: bytes, element: bytes, after: bool) -> None:
        there = pivot in self.expected
        assert self.value.insert(pivot, element, after, self.fill) is there
        if there:
            self.expected.insert(self.expected.index(pivot) + after, element)

    def replace(self, index: int, element: bytes) -> None:
        if 0 <= index < len(self.expected):
            self.value.replace(index, element, self.fill)
            self.expected[index] = element
        else:
            with pytest.raises(IndexError):
                self.value.replace(index, element, self.fill)

    def remove(self, element: bytes, count: int) -> None:
        found = [at for at, item in enumerate(self.expected) if item == element]
        gone = set(found[count:] if count < 0 else found[: count or None])
        assert self.value.remove(element, count, self.fill) == len(gone)
        self.expected = [item for at, item in enumerate(self.expected) if at not in gone]

    def find(self, element: bytes, backward: bool, limit: int) -> None:
        order = range(len(self.expected))[:: -1 if backward else 1][:limit]
        assert [*self.value.find(element, backward, limit)] == [at for at in order if self.expected[at] == element]


STEPS = st.one_of(
    st.tuples(st.just("push"), st.lists(ELEMENTS, max_size=100), st.booleans()),
    st.tuples(st.just("pop"), st.booleans()),
    st.tuples(st.just("drop"), st.integers(1, 90), st.booleans()),
    st.tuples(st.just("insert"), ELEMENTS, ELEMENTS, st.booleans()),
    st.tuples(st.just("replace"), st.integers(-8, 8), ELEMENTS),
    st.tuples(st.just("remove"), ELEMENTS, st.integers(-30, 30)),
    st.tuples(st.just("find"), ELEMENTS, st.booleans(), st.integers(0, 150)),
)


@given(FILLS, st.lists(STEPS, max_size=25))
def test_list_equals_a_python_list_after_any_operations(fill: int, steps: list[tuple[object, ...]]) -> None:
    model = Model(fill)
    for name, *arguments in steps:
        getattr(model, str(name))(*arguments)
        model.check()


@pytest.mark.parametrize("start", [0, 5, 999, 1001, 2500, 4000, 4990])
def test_slice_is_the_same_wherever_it_starts(start: int) -> None:
    elements = [b"%d" % number for number in range(5000)]
    value = List.of(elements, FILL)
    for stop in (start, start + 1, min(start + 600, 5000), 5000):
        assert value.slice(start, stop) == elements[start:stop]
    assert [*value] == elements


def test_size_class_limits_a_listpack() -> None:
    for fill, size in ((-1, 4096), (-2, 8192), (-3, 16384), (-4, 32768), (-5, 65536), (-6, 65536)):
        value = List([])
        value.push([b"x" * (size - 7)], False, fill)
        assert value.encoding is LISTPACK
        value.push([b""], False, fill)
        assert value.encoding is QUICKLIST


def test_entries_limit_a_listpack_and_zero_counts_as_one() -> None:
    for fill, entries in ((0, 1), (1, 1), (3, 3)):
        value = List([])
        for _ in range(entries):
            value.push([b"a"], False, fill)
        assert value.encoding is LISTPACK
        value.push([b"a"], False, fill)
        assert value.encoding is QUICKLIST


def test_quicklist_converts_back_at_half_the_limit() -> None:
    value = List.of([b"a", b"b", b"c", b"d"], 3)
    assert value.encoding is QUICKLIST
    value.pop(False, 3)
    value.pop(False, 3)
    assert value.encoding is QUICKLIST
    value.pop(False, 3)
    assert value.encoding is LISTPACK
    large = List.of([b"x" * 4000, b"y" * 3000], -1)
    large.pop(True, -1)
    assert large.encoding is QUICKLIST
    large.replace(0, b"y" * 2000, -1)
    assert large.encoding is LISTPACK


def test_copy_is_independent_and_keeps_the_encoding() -> None:
    value = List.of([b"a", b"b"], 1)
    twin = value.copy()
    twin.push([b"c"], False, 1)
    assert [*value] == [b"a", b"b"]
    assert twin.encoding is value.encoding is QUICKLIST
    twin._check()


@pytest.mark.parametrize("seed", range(4))
def test_list_with_blocks_equals_a_python_list_after_any_operations(seed: int) -> None:
    rng, model = Random(seed), Model(FILL)
    for step in range(200):
        flag, new = rng.random() < 0.5, b"new:%d" % step
        if len(model.expected) < 3000:
            model.push([b"%d" % rng.randrange(500) * rng.choice((1, 1, 21, 32)) for _ in range(3000)], flag)
        index = rng.randrange(len(model.expected))
        assert model.value.get(index) == model.expected[index]
        match rng.randrange(7):
            case 0:
                model.push([new] * rng.choice((1, 7, 300)), flag)
            case 1:
                model.drop(rng.choice((0, 1, 128, 900)), flag)
            case 2:
                for _ in range(200):
                    model.pop(flag)
            case 3:
                model.replace(index, new * rng.choice((1, 1, 9, 20_000)))
            case 4:
                model.insert(model.expected[index], new, flag)
            case 5:
                model.remove(model.expected[index], rng.choice((-200, -1, 0, 1, 2)))
            case _:
                model.find(model.expected[index], flag, index)
                model.value = model.value.copy()
        start, stop = sorted(rng.choices(range(len(model.expected) + 1), k=2))
        assert model.value.slice(start, stop) == model.expected[start:stop]
        model.check()


def test_list_used_as_queue_keeps_its_interior_packed() -> None:
    value = List.of([b"old"] * 6000, FILL)
    for number in range(10_000):
        value.push([b"%d" % number], True, FILL)
        value.pop(False, FILL)
    assert sum(isinstance(node, list) for node in value.nodes) <= 2
    value._check()


def test_large_elements_are_not_packed() -> None:
    assert {*map(type, List.of([b"x" * 1000] * 5120, FILL).nodes)} == {list}
