"""Find the keys that use the most CPU time, by running a short HOTKEYS session on each busy node.

A session that someone else started is read but not disturbed, while it runs and for SESSION_KEPT_MS afterwards.
"""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import chain
from typing import Any

from pyredis_cluster.node.protocol.quoting import quote

from ..admin.connections import AdminConnection, in_parallel
from ..admin.topology import Member
from ..errors import OperatorError

SHOWN = 5
KEY_SHOWN_MAX_BYTES = 100
SAMPLE_S = 0.1
BUSY_OPS_PER_S = 50
"""Nodes below this rate are not sampled."""

SESSION_KEPT_MS = 600_000


@dataclass(frozen=True, slots=True)
class HotKey:
    """A hot key, quoted as by redis-cli, and the CPU microseconds that its commands use per second."""

    key: str
    address: str
    cpu_us_per_s: int


def find_hot_keys(members: Iterable[Member]) -> tuple[HotKey, ...]:
    """Return the hottest keys first. Nodes that are unreachable or reject HOTKEYS are skipped."""
    busy = [each for each in members if int(each.info.get("instantaneous_ops_per_sec", 0)) >= BUSY_OPS_PER_S]
    found = chain.from_iterable(in_parallel(_read_hot_keys, busy))
    return tuple(sorted(found, key=lambda hot: -hot.cpu_us_per_s)[:SHOWN])


def _read_hot_keys(member: Member) -> list[HotKey]:
    try:
        session = _session(member.connection)
        ended_ms = session.get(b"collection-start-time-unix-ms", 0) + session.get(b"collection-duration-ms", 0)
        if int(member.info["server_time_usec"]) // 1000 - ended_ms > SESSION_KEPT_MS:
            session = _sample(member.connection)
    except OperatorError:
        return []
    top, duration_ms = session.get(b"by-cpu-time-us", []), session.get(b"collection-duration-ms") or 1
    return [
        HotKey(quote(key[:KEY_SHOWN_MAX_BYTES]).decode(), str(member.address), cpu_us * 1000 // duration_ms)
        for key, cpu_us in zip(top[::2], top[1::2], strict=True)
    ]


def _session(connection: AdminConnection) -> dict[bytes, Any]:
    """Return the fields of the node's HOTKEYS session, or an empty dict."""
    fields = (connection.call("HOTKEYS", "GET") or [[]])[0]
    return dict(zip(fields[::2], fields[1::2], strict=True))


def _sample(connection: AdminConnection) -> dict[bytes, Any]:
    """Run a short session. DURATION ends it even if this process is killed."""
    connection.call("HOTKEYS", "START", "METRICS", 1, "CPU", "COUNT", SHOWN, "DURATION", 1)
    try:
        time.sleep(SAMPLE_S)
        return _session(connection)
    finally:
        connection.call("HOTKEYS", "STOP")
        connection.call("HOTKEYS", "RESET")
