"""Print the function calls and bytecode instructions that each command costs in the reactor, as JSON.

The counts are deterministic on any machine. As for a node, the environment selects the C extension or pure Python.
"""

import gc
import json
import sys
import time
from collections import Counter
from sys import monitoring
from types import CodeType, FrameType
from typing import Any

from pyredis_cluster.node.execution import connection
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.native.binding import native

from tests.bench.inprocess import REQUESTS, InProcessNode, in_process_node

PIPELINES = (1, 16)
TRIES = 2
STALLED_TRIES_MAX = 8
"""Stalls on a busy machine add calls, so stalled measurements are repeated and the lowest count is used."""
WARM_UP_ROUNDS = 3
CLOCK_UPDATE_S = 0.002
"""The C extension skips the clock update unless a millisecond has passed. Waiting makes it count every time."""
FOREVER_NS = 1 << 62
STOPPED_CLOCK = (0).bit_length
"""Always returns 0, and counts as one call of a built-in function, as the real clock does."""


def count(node: InProcessNode) -> tuple[Counter[str], int]:
    """Run one reactor iteration, and return the functions called and the number of instructions executed."""
    called: Counter[str] = Counter()
    instructions = 0

    def profile(frame: FrameType, event: str, argument: Any) -> None:
        if event == "call":
            called[f"{frame.f_globals['__name__']}.{frame.f_code.co_name}"] += 1
        elif event == "c_call":
            called[f"built-in {getattr(argument, '__qualname__', argument)}"] += 1

    def on_instruction(code: CodeType, offset: int) -> None:
        nonlocal instructions
        instructions += code is not count.__code__

    monitoring.register_callback(monitoring.PROFILER_ID, monitoring.events.INSTRUCTION, on_instruction)
    monitoring.set_events(monitoring.PROFILER_ID, monitoring.events.INSTRUCTION)
    sys.setprofile(profile)
    try:
        node.run_once()
    finally:
        sys.setprofile(None)
        monitoring.set_events(monitoring.PROFILER_ID, 0)
    del called["built-in setprofile"]
    return called, instructions


def count_command(name: str, depth: int) -> tuple[Counter[str], int]:
    """Count one iteration with a pipeline of `depth` commands, after warming up."""
    request = REQUESTS[name]
    with in_process_node(slowlog_log_slower_than="-1") as node:  # Tracing makes every command slow.
        node.server.clock.freeze(node.server.clock.unix_ms)  # Otherwise each millisecond of tracing adds a call.
        node.fill(request)
        for number in range(WARM_UP_ROUNDS):
            node.exchange(request.encoded(number * depth, depth))
        node.socket.sendall(request.encoded(WARM_UP_ROUNDS * depth, depth))
        time.sleep(CLOCK_UPDATE_S)
        counted = count(node)
        replies = node.socket.recv(1 << 16)
        assert replies.count(b"\r\n") >= depth, replies
        assert b"-ERR" not in replies, replies
        return counted


def count_lowest(name: str, depth: int) -> tuple[Counter[str], int]:
    found = [count_command(name, depth) for _ in range(TRIES)]
    while len(found) < STALLED_TRIES_MAX and all(called["built-in time_ns"] > 1 for called, _ in found):
        found.append(count_command(name, depth))
    return min(found, key=lambda each: each[1])


def main() -> None:
    gc.disable()
    monitoring.use_tool_id(monitoring.PROFILER_ID, "budget")
    # Tracing is slow. That must not end a time slice early, or make a command count as slow.
    vars(connection).update(BATCH_NS=FOREVER_NS, TIME_SLICE_NS=FOREVER_NS)
    HOST.monotonic_ns = STOPPED_CLOCK
    counts = {}
    for name in REQUESTS:
        for depth in PIPELINES:
            called, instructions = count_lowest(name, depth)
            counts[f"{name} {depth}"] = {"called": called, "instructions": instructions}
    print(json.dumps({"mode": "python" if native is None else "c", "counts": counts}))


if __name__ == "__main__":
    main()
