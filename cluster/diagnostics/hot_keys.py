"""The keys that take the most processor time, for `status`: each busy node follows its keys for a moment (HOTKEYS).

Law: somebody else's session is read and left as it is, while it runs and for KEPT_MS after its end.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import chain
from typing import Any

from pyredis_cluster.node.resp.quoting import quote

from ..admin.connections import NodeLink, in_parallel
from ..admin.topology import Member
from ..errors import OperatorError

SHOWN = 5
KEY_SHOWN_MAX_BYTES = 100
FOLLOWED_S = 0.1
BUSY_OPS_PER_S = 50
"""A node that does less has no key that is hot."""

KEPT_MS = 600_000


@dataclass(frozen=True, slots=True)
class HotKey:
    """`key` is quoted as by redis-cli. `cpu_us_per_s`: the time of its commands in each second."""

    key: str
    address: str
    cpu_us_per_s: int


def find_hot_keys(members: Iterable[Member]) -> tuple[HotKey, ...]:
    """find_hot_keys(members) -> the hottest first. A node that refuses HOTKEYS, or is gone, has none."""
    busy = [each for each in members if int(each.info.get("instantaneous_ops_per_sec", 0)) >= BUSY_OPS_PER_S]
    found = chain.from_iterable(in_parallel(_of_node, busy))
    return tuple(sorted(found, key=lambda hot: -hot.cpu_us_per_s)[:SHOWN])


def _of_node(member: Member) -> list[HotKey]:
    try:
        session = _session(member.link)
        ended_ms = session.get(b"collection-start-time-unix-ms", 0) + session.get(b"collection-duration-ms", 0)
        if int(member.info["server_time_usec"]) // 1000 - ended_ms > KEPT_MS:
            session = _follow(member.link)
    except OperatorError:
        return []
    top, duration_ms = session.get(b"by-cpu-time-us", []), session.get(b"collection-duration-ms") or 1
    return [
        HotKey(quote(key[:KEY_SHOWN_MAX_BYTES]).decode(), str(member.address), cpu_us * 1000 // duration_ms)
        for key, cpu_us in zip(top[::2], top[1::2], strict=True)
    ]


def _session(link: NodeLink) -> dict[bytes, Any]:
    """The fields of the node's session; none where it has none."""
    fields = (link.call("HOTKEYS", "GET") or [[]])[0]
    return dict(zip(fields[::2], fields[1::2], strict=True))


def _follow(link: NodeLink) -> dict[bytes, Any]:
    """A session of our own. DURATION ends it if this program is killed meanwhile."""
    link.call("HOTKEYS", "START", "METRICS", 1, "CPU", "COUNT", SHOWN, "DURATION", 1)
    try:
        time.sleep(FOLLOWED_S)
        return _session(link)
    finally:
        link.call("HOTKEYS", "STOP")
        link.call("HOTKEYS", "RESET")
