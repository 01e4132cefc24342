"""`used_memory` grows and shrinks with the data set."""

import gc
from pathlib import Path

from pyredis_cluster.node.host.allocated import malloc_stats

from tests.support.processes import Processes, ServerProcess, wait_until

PAGE_BYTES = 4096
TOLERANCE = 0.1


def used_bytes(node: ServerProcess) -> int:
    lines = node.call("INFO", "memory").decode().splitlines()
    return int(dict(line.split(":", 1) for line in lines if ":" in line)["used_memory"])


def private_bytes(node: ServerProcess) -> int:
    assert node.process is not None
    fields = Path(f"/proc/{node.process.pid}/statm").read_text().split()
    return (int(fields[1]) - int(fields[2])) * PAGE_BYTES


def test_used_memory_tracks_process_growth_and_falls_after_flushall(processes: Processes) -> None:
    processes.forks_nodes = False
    node = processes.node(enable_debug_command="yes")
    used, private = used_bytes(node), private_bytes(node)
    node.call("DEBUG", "POPULATE", 100_000, "small", 100)
    node.call("DEBUG", "POPULATE", 1_000, "large", 20_000)
    grown = used_bytes(node) - used
    assert grown > 30_000_000
    assert abs(grown - (private_bytes(node) - private)) < TOLERANCE * grown
    node.call("FLUSHALL")
    wait_until(lambda: used_bytes(node) - used < TOLERANCE * grown, "the memory falls")


def test_reading_allocator_statistics_creates_no_cycles() -> None:
    malloc_stats()
    # Collect until nothing is left: finalizers of earlier tests' objects can create more garbage.
    assert any(not gc.collect() for _ in range(100))
    for _ in range(10):
        malloc_stats()
    assert gc.collect() < 10


def test_dump_and_copy_do_not_duplicate_a_large_stream_entry(processes: Processes) -> None:
    node, payload = processes.node(), bytes(5_000_000)
    node.call("XADD", "s", "1-1", "payload", payload)
    node.call("DUMP", "s")
    node.call("COPY", "s", "copy")
    wait_until(lambda: used_bytes(node) < 1.5 * len(payload), "only one copy remains")
    node.call("XADD", "copy", "1-2", "a", "b")
    assert node.call("XRANGE", "s", "-", "+") == node.call("XRANGE", "copy", "-", "1-1")
