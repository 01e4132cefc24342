"""The allocator keeps what is written to its blocks, and defragmentation keeps the data: each in a new process."""

from __future__ import annotations

import ctypes
import gc
import os
import subprocess
import sys
from array import array
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from pyredis_cluster.node import server  # noqa: F401 - it binds the data plane
from pyredis_cluster.node.memory.lazy_free import LazyFree
from pyredis_cluster.node.native.binding import native
from pyredis_cluster.node.process.allocated import allocator_stats
from pyredis_cluster.node.process.memory import resident_bytes
from pyredis_cluster.node.values.hash import Hash
from pyredis_cluster.node.values.sorted_set import SortedSet
from pyredis_cluster.node.values.table import CompactDict, Table

MB = 1 << 20


def _function(name: str, arguments: int) -> Any:
    function = ctypes.pythonapi[name]
    function.argtypes, function.restype = [ctypes.c_size_t] * arguments, ctypes.c_size_t
    return function


def random_blocks_keep_their_content_and_are_counted() -> None:
    calloc, realloc, free = _function("PyMem_Calloc", 2), _function("PyMem_Realloc", 2), _function("PyMem_Free", 1)
    rng, before = Random(1), native.allocated()
    blocks = [(calloc(0, 0), 0) for _ in range(255)]
    for turn in range(20_000):
        mark = rng.randrange(len(blocks))
        (address, size), wanted = blocks[mark], int(MB ** rng.random()) - 1 if turn % 5000 else 33 * MB
        if rng.random() < 0.5:
            address = realloc(address, wanted)
            assert ctypes.string_at(address, min(size, wanted)) == bytes([mark + 1]) * min(size, wanted)
        else:
            free(address)
            address = calloc(1, wanted)
            assert ctypes.string_at(address, wanted) == bytes(wanted)
        assert address % 16 == 0
        ctypes.memset(address, mark + 1, wanted)
        blocks[mark] = address, wanted
        if turn % 50 == 0:
            native.purge(rng.randrange(MB))
    assert 1 <= (native.allocated() - before) / sum(size for _, size in blocks) < 1.07
    for address, _ in blocks:
        free(address)
    assert native.allocated() - before < MB // 8


def free_pages_go_back_before_the_process_grows() -> None:
    small = [b"x" * (100_000 + number) for number in range(1000)]
    full = resident_bytes()
    del small[::2]
    large = [b"x" * (MB + number) for number in range(48)]
    assert resident_bytes() < full + 10 * MB
    del small, large
    native.purge(allocator_stats().dirty_bytes)
    assert resident_bytes() < full - 90 * MB


def _texts(number: int, count: int) -> list[bytes]:
    return [b"%0300d" % (number * 10_000 + at) for at in range(count)]


def _indexed(number: int) -> SortedSet:
    made = SortedSet({text: at / 2 for at, text in enumerate(_texts(number, 3))})
    assert made.index
    return made


def _shortened(number: int) -> bytearray:
    made = bytearray(b"%0900d" % number)
    del made[:7]
    return made


MAKERS: tuple[Callable[[int], Any], ...] = (
    lambda number: (*_texts(number, 3), number << 70, number / 3, f"é{number:0300}"),
    lambda number: deque(range(1000 + number, 1100 + number)),
    lambda number: array("d", range(number, number + 100)),
    lambda number: CompactDict(zip(_texts(number, 2), [b"short", _texts(number, 2)], strict=True)),
    lambda number: Hash.of(zip(_texts(number, 2), _texts(-number, 2), strict=True), 0, 0),
    _indexed,
    _shortened,
)


def _content(value: Any) -> object:
    if isinstance(value, SortedSet):
        value._check()
    if isinstance(value, deque):
        return [*value, *reversed(value)]
    value = getattr(value, "fields", value)
    return [*value.items()] if hasattr(value, "items") else value


def _defragment(root: object, between_steps: Callable[[], object] = lambda: None) -> None:
    pending = [(root, 0)]
    while pending:
        native.defragment(pending, 16, 0)
        between_steps()


def each_kind_of_container_is_moved_and_stays_equal() -> None:
    for make in MAKERS:
        values = [make(number) for number in range(10_000)][::5]
        shared = values[7]
        gc.collect()  # it empties Python's lists of free objects
        before = allocator_stats().fragmented_bytes
        _defragment(values)
        assert allocator_stats().fragmented_bytes < before / 3, values[0]
        gc.collect()
        assert values[7] is shared
        assert all(_content(value) == _content(make(5 * at)) for at, value in enumerate(values))


def large_collections_may_change_and_go_during_a_pass() -> None:
    rng, count = Random(2), 30_000
    values: list[Any] = [SortedSet(), Table(), deque()]
    there = set(range(count))

    def change(number: int) -> None:
        if number in there:
            values[0].put(b"%050d" % number, rng.random())
            values[1][b"%d" % number] = b"%0300d" % number
            values[2].append(b"%0300d" % number)
        else:
            values[0].remove(b"%050d" % number)
            values[1].pop(b"%d" % number)
            values[2].popleft()

    def toggle(number: int) -> None:
        there.symmetric_difference_update({number})
        change(number)

    for number in range(count):
        change(number)
    for number in rng.sample(range(count), count * 4 // 5):
        toggle(number)
    before = allocator_stats().fragmented_bytes
    _defragment(values, lambda: toggle(rng.randrange(count)))
    assert allocator_stats().fragmented_bytes < before / 3
    values[0]._check()
    assert {*map(int, values[0].members())} == {*map(int, values[1].values())} == there
    assert len([*map(int, values[2])]) == len(there)
    lazy_free = LazyFree()
    lazy_free.add(values)
    _defragment(values, lambda: lazy_free.step(lambda: False))


@pytest.mark.requires("c-extension")
@pytest.mark.skipif("PYTHONMALLOC" in os.environ, reason="needs the C allocator: unset PYTHONMALLOC")
@pytest.mark.parametrize(
    "scenario",
    [
        random_blocks_keep_their_content_and_are_counted,
        free_pages_go_back_before_the_process_grows,
        each_kind_of_container_is_moved_and_stays_equal,
        large_collections_may_change_and_go_during_a_pass,
    ],
)
def test_with_the_allocator(scenario: Callable[[], None]) -> None:
    done = subprocess.run([sys.executable, "-P", __file__, scenario.__name__], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()


if __name__ == "__main__":
    assert native.install_allocator()
    globals()[sys.argv[1]]()
