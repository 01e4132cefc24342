"""Tables behave like dicts, and a scan returns every key that is present throughout."""

from collections import Counter
from random import Random

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, initialize, invariant, rule
from pyredis_cluster.node.storage.table import (
    DICT_MAX_ENTRIES,
    PARTITION_MAX_ENTRIES,
    SCAN_EMPTY_FACTOR,
    Table,
    copy_mapping,
    random_key,
    scan_entries,
    scan_keys,
    table_if_large,
)


class Scan:
    """A scan in progress, and the bounds on what it must return."""

    def __init__(self, present: set[bytes]) -> None:
        self.cursor = 0
        self.kept = set(present)
        """The keys that have been present since the scan started."""
        self.ever = set(present)
        """The keys that have been present at any time since the scan started."""
        self.seen: set[bytes] = set()


class TableMachine(RuleBasedStateMachine):
    """Applies the same operations to a table and a dict, with concurrent scans."""

    scans = Bundle("scans")

    @initialize(size=st.sampled_from([0, 5, 200, 1500]))
    def fill(self, size: int) -> None:
        self.model = {b"initial:%d" % number: number for number in range(size)}
        self.table: Table[int] = Table(dict(self.model))
        self.running: list[Scan] = []

    @rule(start=st.integers(0, 3000), count=st.integers(1, 400))
    def insert(self, start: int, count: int) -> None:
        for number in range(start, start + count):
            key = b"key:%d" % number
            self.table[key] = self.model[key] = number
            for scan in self.running:
                scan.ever.add(key)

    def _removed(self, keys: list[bytes]) -> None:
        for scan in self.running:
            scan.kept.difference_update(keys)

    @rule(share=st.floats(0, 1), seed=st.integers(0, 9))
    def remove_some(self, share: float, seed: int) -> None:
        keys = Random(seed).sample(sorted(self.model), int(share * len(self.model)))
        for key in keys:
            assert self.table.pop(key) == self.model.pop(key)
        self._removed(keys)

    @rule(number=st.integers(0, 3400))
    def remove_one(self, number: int) -> None:
        key = b"key:%d" % number
        assert (key in self.table) == (key in self.model)
        assert self.table.get(key) == self.model.get(key)
        if key in self.model:
            del self.table[key], self.model[key]
            self._removed([key])
        else:
            assert self.table.pop(key) is None
            with pytest.raises(KeyError):
                del self.table[key]

    @rule(keeps_order=st.booleans())
    def copy_and_change_the_copy(self, keeps_order: bool) -> None:
        copy = copy_mapping(self.table, keeps_order)
        assert {key: copy.pop(key) for key in self.model} == self.model == dict(self.table.items())
        assert not copy

    @rule(target=scans)
    def start_scan(self) -> Scan:
        scan = Scan(set(self.model))
        self.running.append(scan)
        return scan

    @rule(scan=scans, count=st.sampled_from([1, 10, 100]))
    def continue_scan(self, scan: Scan, count: int) -> None:
        if scan not in self.running:
            return
        scan.cursor, pairs = scan_entries(self.table, scan.cursor, count, 2)
        keys, values = pairs[::2], pairs[1::2]
        assert len(keys) < count + PARTITION_MAX_ENTRIES // 2
        for key, value in zip(keys, values, strict=True):
            assert self.model[key] == value
            scan.seen.add(key)
        if scan.cursor == 0:
            self._finish(scan)

    @rule(scan=consumes(scans))
    def run_to_the_end(self, scan: Scan) -> None:
        while scan in self.running:
            self.continue_scan(scan, 50)

    def _finish(self, scan: Scan) -> None:
        self.running.remove(scan)
        assert scan.kept <= scan.seen <= scan.ever

    @invariant()
    def invariants_hold(self) -> None:
        if hasattr(self, "table"):
            self.table._check()
            assert len(self.table) == len(self.model)
            assert dict(self.table.items()) == self.model
            assert {*self.table} == {*self.table.keys()} == self.model.keys()


TestTable = TableMachine.TestCase
TestTable.settings = settings(max_examples=40, stateful_step_count=25)


def test_dict_turns_into_a_table_past_the_bound() -> None:
    entries: dict[bytes, int] = {b"%d" % number: number for number in range(DICT_MAX_ENTRIES)}
    assert table_if_large(entries) is entries
    entries[b"one more"] = 1
    table = table_if_large(entries)
    assert isinstance(table, Table)
    assert dict(table.items()) == entries
    assert table_if_large(table) is table


@pytest.mark.parametrize("steps", [1, 5, 15])
@pytest.mark.parametrize(("size_before", "size_after"), [(200, 0), (200, 20), (200, 400), (200, 800), (800, 200)])
def test_scan_survives_a_change_between_dict_and_table(steps: int, size_before: int, size_after: int) -> None:
    keys = [b"%d" % number for number in range(800)]
    before, after = (copy_mapping(dict.fromkeys(keys[:size]), False) for size in (size_before, size_after))
    cursor, seen = 0, []
    for step in range(1000):
        cursor, found = scan_entries(before if step < steps else after, cursor, 10, 1)
        seen += found
        if not cursor:
            break
    assert cursor == 0
    assert {*seen} >= {*keys[: min(size_before, size_after)]}


def test_scan_of_an_emptied_table_is_bounded_and_ends() -> None:
    table: Table[int] = Table({b"%d" % number: number for number in range(100_000)})
    for number in range(100_000):
        del table[b"%d" % number]
    calls = 1
    cursor, items = scan_keys(table, 0, 10)
    while cursor:
        calls += 1
        cursor, more = scan_keys(table, cursor, 10)
        items += more
    assert items == []
    assert calls < 100_000 / PARTITION_MAX_ENTRIES * 8 / SCAN_EMPTY_FACTOR


@pytest.mark.parametrize("size", [3, 40, 3000])
def test_random_key_is_uniform(size: int) -> None:
    rng = Random(7)
    mapping = table_if_large({b"k%d" % number: number for number in range(size)})
    draws = 20 * size
    counts = Counter(random_key(mapping, rng) for _ in range(draws))
    expected = draws / size
    chi_squared = sum((counts[key] - expected) ** 2 / expected for key in mapping)
    assert chi_squared < size + 6 * (2 * size) ** 0.5


def test_random_key_of_empty_mapping_raises() -> None:
    for empty in ({}, Table[int]()):
        with pytest.raises(KeyError):
            random_key(empty, Random(1))


def test_clear_removes_everything() -> None:
    table: Table[int] = Table({b"a": 1})
    table.clear()
    assert len(table) == 0
    table._check()


@pytest.mark.parametrize("steps", range(1, 20))
@pytest.mark.parametrize("size_after", [20, 200, 800])
def test_scan_that_stopped_inside_a_partition_survives_resizing(steps: int, size_after: int) -> None:
    keys = [b"%d" % number for number in range(800)]
    table, cursor, seen = Table(dict.fromkeys(keys[:200])), 0, []
    for step in range(1000):
        if step == steps:
            for key in keys[size_after:200]:
                del table[key]
            for key in keys[200:size_after]:
                table[key] = None
        cursor, found = scan_entries(table, cursor, 1, 1)
        seen += found
        if not cursor:
            break
    assert cursor == 0
    assert {*seen} >= {*keys[: min(200, size_after)]}
    assert size_after != 200 or len(seen) == 200
