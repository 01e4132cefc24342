"""Active defragmentation in a running node releases memory after scattered deletions and preserves the data."""

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.native.binding import DISABLED_BY

from tests.support.processes import Processes, ServerProcess, wait_until

pytestmark = pytest.mark.system

KEYS = 200_000
THIN_OUT = "for i = 0, ARGV[1] - 1 do if i % 5 > 0 then redis.call('DEL', 'key:' .. i) end end"


def info_field(node: ServerProcess, name: str) -> int:
    return int(node.info("all")[name])


@pytest.fixture
def sparse(processes: Processes, monkeypatch: pytest.MonkeyPatch) -> ServerProcess:
    """A node with activedefrag off, in which four of every five keys have been deleted."""
    monkeypatch.delenv("PYTHONMALLOC", raising=False)  # It would replace the C allocator.
    processes.forks_nodes = False
    node = processes.node(enable_debug_command="yes", activedefrag="no")
    node.call("DEBUG", "POPULATE", KEYS, "key", 200)
    node.call("EVAL", THIN_OUT, 0, KEYS)
    assert info_field(node, "allocator_frag_bytes") > 3 * info_field(node, "used_memory")
    return node


@pytest.mark.c_extension
def test_resident_memory_shrinks_to_fit_remaining_keys(sparse: ServerProcess) -> None:
    digest = sparse.call("DEBUG", "DIGEST")
    wanted_bytes = info_field(sparse, "rss_overhead_bytes") + 1.5 * info_field(sparse, "used_memory")
    sparse.call("CONFIG", "SET", "activedefrag", "yes")
    wait_until(lambda: info_field(sparse, "used_memory_rss") < wanted_bytes, "the memory is given back")
    wait_until(lambda: not info_field(sparse, "active_defrag_running"), "the pass ends")
    assert info_field(sparse, "active_defrag_hits") > KEYS // 10
    assert sparse.call("DEBUG", "DIGEST") == digest


@pytest.mark.c_extension
def test_defragmentation_does_not_retain_flushed_values(sparse: ServerProcess) -> None:
    sparse.call("CONFIG", "SET", "active-defrag-cycle-max", 1, "activedefrag", "yes")
    wait_until(lambda: info_field(sparse, "active_defrag_hits"), "a pass begins")
    sparse.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
    sparse.call("BGSAVE")  # defragmentation pauses while the child runs
    sparse.call("FLUSHDB", "SYNC")
    wait_until(lambda: info_field(sparse, "used_memory") < 1 << 20, "the data are gone")


def test_pure_python_rejects_activedefrag(processes: Processes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(DISABLED_BY, "1")
    processes.forks_nodes = False
    node = processes.node()
    assert node.call("CONFIG", "GET", "activedefrag") == [b"activedefrag", b"no"]
    with pytest.raises(ResponseError, match="requires the C extension"):
        node.call("CONFIG", "SET", "activedefrag", "yes")
