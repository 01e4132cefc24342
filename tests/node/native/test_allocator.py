"""The allocator and defragmentation preserve data. Each scenario runs in a new process with the allocator installed."""

import ctypes
import os
import subprocess
import sys
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from pyredis_cluster.node.host.allocated import allocator_stats
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.native.binding import native
from pyredis_cluster.node.server import data_node as server  # noqa: F401 - binds the C extension
from pyredis_cluster.node.storage.expiry_index import ExpiryIndex
from pyredis_cluster.node.storage.lazy_free import LazyFree
from pyredis_cluster.node.storage.table import Table
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.sorted_set.value import SortedSet

from tests.support.requirements import ROOT

from .compact import build_compact_dict

MB = 1 << 20
IS_SANITIZED = "libasan" in os.environ.get("LD_PRELOAD", "")

pytestmark = [pytest.mark.system, pytest.mark.c_extension]


def _function(name: str, arguments: int) -> Any:
    function = ctypes.pythonapi[name]
    function.argtypes, function.restype = [ctypes.c_size_t] * arguments, ctypes.c_size_t
    return function


def random_blocks_keep_their_content_and_are_counted() -> None:
    calloc, realloc, free = _function("PyMem_Calloc", 2), _function("PyMem_Realloc", 2), _function("PyMem_Free", 1)
    rng, before = Random(1), native.allocated()
    blocks = [(calloc(0, 0), 0) for _ in range(255)]
    for step in range(6000 if IS_SANITIZED else 20_000):
        mark = rng.randrange(len(blocks))
        (address, size), wanted = blocks[mark], int(MB ** rng.random()) - 1 if step % 5000 else 33 * MB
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
        if step % 50 == 0:
            native.purge(rng.randrange(MB))
    assert 1 <= (native.allocated() - before) / sum(size for _, size in blocks) < 1.07
    for address, _ in blocks:
        free(address)
    assert native.allocated() - before < MB // 8


def free_pages_are_purged_before_the_process_grows() -> None:
    small = [b"x" * (100_000 + number) for number in range(1000)]
    full = HOST.resident_bytes()
    del small[::2]
    large = [b"x" * (MB + number) for number in range(48)]
    assert HOST.resident_bytes() < full + 10 * MB
    del small, large
    native.purge(allocator_stats().dirty_bytes)
    assert HOST.resident_bytes() < full - 90 * MB


def _strings(number: int, count: int, size: int = 200) -> list[bytes]:
    return [b"%0*d" % (size, number * 10_000 + at) for at in range(count)]


def _defragment(root: object, between_steps: Callable[[], object] = lambda: None) -> None:
    pending = [(root, 0)]
    while pending:
        native.defragment(pending, 16, 0)
        between_steps()


def short_and_long_strings_are_compacted() -> None:
    for size in (200, 1000):
        values = [build_compact_dict(zip(_strings(n, 3), _strings(-n, 3, size), strict=True)) for n in range(10_000)][
            ::5
        ]
        _assert_compacts(values)
        assert all(
            dict(value.items()) == dict(zip(_strings(5 * n, 3), _strings(-5 * n, 3, size), strict=True))
            for n, value in enumerate(values)
        )


def hash_fields_and_ttls_are_compacted() -> None:
    keys, index = _strings(1, 30_000), ExpiryIndex()
    value = Hash.of(zip(keys, keys, strict=True), 0, 0)
    for key in keys:
        index.set(key, 1000)
    for key in set(keys) - set(keys[::5]):
        value.fields.pop(key)
        index.discard(key)
    _assert_compacts([build_compact_dict([(b"hash", value)]), index])
    assert dict(value.fields.items()) == {key: key for key in keys[::5]}
    assert all(index.get(key) == 1000 for key in keys[::5])


def _assert_compacts(root: object) -> None:
    before = allocator_stats().fragmented_bytes
    _defragment(root)
    assert allocator_stats().fragmented_bytes < before / 3


def python_objects_do_not_move() -> None:
    values = [build_compact_dict([(b"list", deque(_strings(n, 2))), (b"bytes", bytearray(900))]) for n in range(5000)][
        ::5
    ]
    before = [[*map(id, (*value.values(), *value[b"list"]))] for value in values]
    _defragment(values)
    assert [[*map(id, (*value.values(), *value[b"list"]))] for value in values] == before


def large_collections_can_change_and_be_freed_during_a_pass() -> None:
    rng, count = Random(2), 30_000
    values: list[Any] = [SortedSet(), Table()]
    present = set(range(count))

    def change(number: int) -> None:
        if number in present:
            values[0].put(b"%050d" % number, rng.random())
            values[1][b"%d" % number] = b"%0300d" % number
        else:
            values[0].remove(b"%050d" % number)
            values[1].pop(b"%d" % number)

    def toggle(number: int) -> None:
        present.symmetric_difference_update({number})
        change(number)

    for number in range(count):
        change(number)
    for number in rng.sample(range(count), count * 4 // 5):
        toggle(number)
    before = allocator_stats().fragmented_bytes
    _defragment(values, lambda: toggle(rng.randrange(count)))
    assert allocator_stats().fragmented_bytes < before / 2
    values[0]._check()
    assert {*map(int, values[0].members(0, len(values[0])))} == {*map(int, values[1].values())} == present
    lazy_free = LazyFree()
    lazy_free.add(values)
    _defragment(values, lambda: lazy_free.step(lambda: False))


def write_after_free() -> None:
    malloc, free = _function("PyMem_Malloc", 1), _function("PyMem_Free", 1)
    _, address, _ = (malloc(3000) for _ in range(3))  # The neighbors keep the slab from being reused.
    free(address)
    ctypes.memset(address + 16, 0, 1)


def write_past_the_end() -> None:
    ctypes.memset(_function("PyMem_Malloc", 1)(100), 0, 101)


def _run(scenario: Callable[[], None]) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONMALLOC"}
    command = [sys.executable, "-m", "tests.node.native.test_allocator", scenario.__name__]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "scenario",
    [
        random_blocks_keep_their_content_and_are_counted,
        pytest.param(
            free_pages_are_purged_before_the_process_grows,
            marks=pytest.mark.skipif(IS_SANITIZED, reason="shadow memory distorts RSS"),
        ),
        short_and_long_strings_are_compacted,
        hash_fields_and_ttls_are_compacted,
        python_objects_do_not_move,
        large_collections_can_change_and_be_freed_during_a_pass,
    ],
)
def test_allocator_scenario(scenario: Callable[[], None]) -> None:
    process = _run(scenario)
    assert process.returncode == 0, process.stderr


@pytest.mark.skipif(not IS_SANITIZED, reason="runs in `make sanitize`")
@pytest.mark.parametrize("scenario", [write_after_free, write_past_the_end])
def test_address_sanitizer_detects_misuse(scenario: Callable[[], None]) -> None:
    assert "use-after-poison" in _run(scenario).stderr


if __name__ == "__main__":
    assert native.install_allocator()
    globals()[sys.argv[1]]()
