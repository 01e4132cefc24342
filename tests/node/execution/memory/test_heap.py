"""Free memory is returned to the system gradually after a flush, and immediately by MEMORY PURGE."""

import subprocess
import sys
from typing import Any

import pytest

from tests.support.processes import wait_until

pytestmark = pytest.mark.system

KEYS = 60_000
VALUE_BYTES = 1000
KEPT_MAX_BYTES = KEYS * VALUE_BYTES // 3


def resident_bytes(server: Any) -> int:
    with open(f"/proc/{server.process.pid}/status") as status:
        return 1024 * next(int(line.split()[1]) for line in status if line.startswith("VmRSS"))


@pytest.fixture
def full(processes: Any) -> Any:
    """A node with 60 MB of data. `empty_bytes` is its resident size before loading."""
    processes.forks_nodes = False
    server = processes.node(enable_debug_command="yes")
    server.empty_bytes = resident_bytes(server)
    server.call("DEBUG", "POPULATE", KEYS, "key", VALUE_BYTES)
    assert resident_bytes(server) > server.empty_bytes + 2 * KEPT_MAX_BYTES
    return server


def test_flushed_memory_is_released_gradually(full: Any) -> None:
    full.call("FLUSHALL")
    wait_until(lambda: resident_bytes(full) < full.empty_bytes + KEPT_MAX_BYTES, "the memory is given back")


def test_memory_purge_releases_memory_immediately(full: Any) -> None:
    full.call("CONFIG", "SET", "jemalloc-bg-thread", "no")
    full.call("FLUSHALL", "SYNC")

    def purged() -> bool:
        assert full.call("MEMORY", "PURGE") == b"OK"
        return resident_bytes(full) < full.empty_bytes + KEPT_MAX_BYTES

    wait_until(purged, "what was flushed is free")


def test_scan_does_not_count_as_used_memory(processes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYREDIS_NO_SPEEDUPS", "1")
    processes.forks_nodes = False
    server = processes.node(enable_debug_command="yes")
    empty_bytes = resident_bytes(server)
    server.call("DEBUG", "POPULATE", KEYS, "key", VALUE_BYTES)
    server.call("FLUSHALL", "SYNC")
    server.call("CONFIG", "SET", "maxmemory", "10mb")
    server.call("SET", "k", "v")  # This waits until enough has been freed.

    def is_released() -> bool:
        for _ in range(100):
            assert int(server.info("memory")["used_memory"]) < 11 << 20
        return resident_bytes(server) < empty_bytes + KEPT_MAX_BYTES

    wait_until(is_released, "the memory is given back")


@pytest.mark.parametrize("maxmemory", ["0", "1gb"])
def test_scans_do_not_grow_the_heap(maxmemory: str) -> None:
    program = f"""
import ctypes, random
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.main import create_server

heap, values = create_server(Config(maxmemory="{maxmemory}")).heap, {{}}
heap.enable()
start = heap._library.sbrk(0)
for number in range(300):
    values[number % 10] = ctypes.create_string_buffer(random.randrange(50_000))
    sum(heap._free_blocks(heap._library, drop_pages=True))
print(heap._library.sbrk(0) - start)
"""
    assert int(subprocess.check_output([sys.executable, "-c", program])) < 4 << 20
