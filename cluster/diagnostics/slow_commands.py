"""Count the applications' commands in each node's slow log."""

from __future__ import annotations

from collections.abc import Iterable

from ..admin.connections import in_parallel
from ..admin.topology import Member
from ..errors import OperatorError

_HOUSEKEEPING = frozenset(b"PSYNC REPLCONF CLUSTER INFO HOTKEYS SLOWLOG PING AUTH HELLO".split())
"""What nodes and `status` send. These are logged whenever a node forks for a replica, or starts on a busy machine."""


def count_slow_commands(members: Iterable[Member]) -> dict[str, int]:
    """Return the counts by address. Nodes without any, and nodes that reject SLOWLOG, are left out."""
    logging = [member for member in members if member.info.get("slowlog_len", "0") != "0"]
    counts = zip(logging, in_parallel(_count, logging), strict=True)
    return {str(member.address): count for member, count in counts if count}


def _count(member: Member) -> int:
    try:
        entries = member.link.call("SLOWLOG", "GET", -1)
    except OperatorError:
        return 0
    return sum(args[0].upper() not in _HOUSEKEEPING for _, _, _, args, *_ in entries)
