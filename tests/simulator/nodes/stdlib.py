"""Put the bundled client and the operator's tools on simulated machines.

Unlike a node they have no `Host`, so this replaces the few functions of the standard library that they use. That is
permanent, which is one reason why each run has a process of its own.
"""

import socket
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import outcome
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.node.scripting.engine import _SOURCES
from pyredis_cluster.resharding.slot_keys import count_keys

from .machine.descriptors import os_error
from .machine.network import Address, StreamSocket
from .machine.scheduler import Scheduler
from .timeline import current_process


def simulate_stdlib(scheduler: Scheduler, rng: Random) -> None:
    def create_connection(address: Address, timeout: float) -> StreamSocket:
        sock = StreamSocket(current_process(scheduler)).install()
        sock.connect_ex(address)
        is_answered = scheduler.wait(sock, sock.events, timeout)
        if (code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)) or not is_answered:
            sock.close()
            raise os_error(code) if code else TimeoutError()
        vars(sock)["getpeername"] = lambda: address
        return sock

    def map_in_threads(function: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
        results: dict[int, outcome.Outcome[Any]] = {}

        def run(index: int, item: object) -> None:
            results[index] = outcome.capture(function, item)

        for thread in [current_process(scheduler).spawn("pool", partial(run, *each)) for each in enumerate(items)]:
            thread.join()
        return [results[index].unwrap() for index in sorted(results)]

    system = SimpleNamespace(system="Simulated", release="1", machine="any")
    replacements = {
        "time.monotonic": lambda: scheduler.now_s,
        "pyredis_cluster.client.transport.clock.monotonic": lambda: scheduler.now_s,
        "time.sleep": scheduler.sleep,
        "secrets.token_bytes": rng.randbytes,
        "select.poll": lambda: current_process(scheduler).create_poll(),
        "socket.create_connection": create_connection,
        "pyredis_cluster.admin.topology._has_other_ip": lambda _: False,  # The tools are inside the network.
        "pyredis_cluster.client.api.base.random": SimpleNamespace(Random=lambda: Random(rng.random())),
        "pyredis_cluster.admin.connections.ThreadPoolExecutor": lambda _: nullcontext(
            SimpleNamespace(map=map_in_threads)
        ),
        # INFO describes the interpreter, and the length of a reply decides how it is split into packets.
        "gc.get_count": lambda: (0, 0, 0),
        "platform.uname": lambda: system,
        "platform.python_version": lambda: "3",
        "pyredis_cluster.node.host.allocated.LibraryMemory.size_bytes": 0,
        "sys.argv": ["/pyredis-node"],
        "pyredis_cluster.node.server.info.sections.system_memory_bytes": lambda: 1 << 30,
    }
    for target, replacement in replacements.items():
        patch(target, replacement).start()
    # Lua hashes addresses, so the size of its heap varies between processes. It decides when a script reads the clock.
    before, after = _SOURCES[b"sandbox"].split(b"hooks_since_poll * gcinfo()")
    _SOURCES[b"sandbox"] = before + b"hooks_since_poll * 200" + after


def count_only(used_slots: Sequence[int]) -> None:
    """Spare the tools their 16,384 requests to each primary, which take longer than a whole run."""

    def count_used(connection: AdminConnection, slots: Sequence[int]) -> list[int]:
        counts = dict(zip(used_slots, count_keys(connection, used_slots), strict=True))
        return [counts.get(slot, 0) for slot in slots]

    for module in ("diagnostics.check", "diagnostics.slot_memory", "resharding.reshard", "resharding.slot_keys"):
        patch(f"pyredis_cluster.{module}.count_keys", count_used).start()
