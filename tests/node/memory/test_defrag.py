"""Active defragmentation in a running node: memory goes back after scattered deletions, and the data stay."""

from __future__ import annotations

import os

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.native.binding import DISABLED_BY

from tests.support.processes import Processes, ServerProcess, wait_until

KEYS = 200_000
THIN_OUT = "for i = 0, ARGV[1] - 1 do if i % 5 > 0 then redis.call('DEL', 'key:' .. i) end end"

c_allocator = pytest.mark.skipif("PYTHONMALLOC" in os.environ, reason="needs the C allocator: unset PYTHONMALLOC")


def figure(node: ServerProcess, name: str) -> int:
    return int(node.info("all")[name])


@pytest.fixture
def sparse(processes: Processes) -> ServerProcess:
    """sparse -> a node of whose keys four in five were deleted, with activedefrag off."""
    node = processes.node(enable_debug_command="yes", activedefrag="no")
    node.call("DEBUG", "POPULATE", KEYS, "key", 200)
    node.call("EVAL", THIN_OUT, 0, KEYS)
    assert figure(node, "allocator_frag_bytes") > 3 * figure(node, "used_memory")
    return node


@pytest.mark.requires("c-extension")
@c_allocator
def test_resident_memory_follows_the_keys_that_are_left(sparse: ServerProcess) -> None:
    digest = sparse.call("DEBUG", "DIGEST")
    wanted_bytes = figure(sparse, "rss_overhead_bytes") + 1.5 * figure(sparse, "used_memory")
    sparse.call("CONFIG", "SET", "activedefrag", "yes")
    wait_until(lambda: figure(sparse, "used_memory_rss") < wanted_bytes, "the memory is given back")
    wait_until(lambda: not figure(sparse, "active_defrag_running"), "the pass ends")
    assert figure(sparse, "active_defrag_hits") > KEYS // 10
    assert sparse.call("DEBUG", "DIGEST") == digest


@pytest.mark.requires("c-extension")
@c_allocator
def test_a_pass_does_not_keep_what_was_flushed(sparse: ServerProcess) -> None:
    sparse.call("CONFIG", "SET", "active-defrag-cycle-max", 1, "activedefrag", "yes")
    wait_until(lambda: figure(sparse, "active_defrag_hits"), "a pass begins")
    sparse.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
    sparse.call("BGSAVE")  # the pass waits for it
    sparse.call("FLUSHDB", "SYNC")
    wait_until(lambda: figure(sparse, "used_memory") < 1 << 20, "the data are gone")


def test_pure_python_rejects_activedefrag(processes: Processes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(DISABLED_BY, "1")
    node = processes.node()
    assert node.call("CONFIG", "GET", "activedefrag") == [b"activedefrag", b"no"]
    with pytest.raises(ResponseError, match="requires the C extension"):
        node.call("CONFIG", "SET", "activedefrag", "yes")
