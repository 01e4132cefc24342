"""Read the applications' commands in each node's slow log."""

from collections.abc import Iterable
from dataclasses import dataclass

from pyredis_cluster.node.protocol.quoting import quote

from ..admin.connections import in_parallel
from ..admin.topology import Member
from ..errors import OperatorError

_HOUSEKEEPING = frozenset(b"PSYNC REPLCONF CLUSTER INFO HOTKEYS SLOWLOG PING AUTH HELLO".split())
"""Commands from other nodes and from `status`. They are slow whenever a node forks or starts on a busy machine."""


@dataclass(frozen=True, slots=True)
class SlowCommand:
    """An entry of a slow log. The arguments are quoted as by redis-cli."""

    address: str
    at_s: int
    duration_us: int
    command: str


def read_slow_commands(member: Member) -> list[SlowCommand]:
    """Return a node's entries, newest first."""
    return [
        SlowCommand(str(member.address), at_s, duration_us, b" ".join(map(quote, args)).decode())
        for _, at_s, duration_us, args, *_ in member.connection.call("SLOWLOG", "GET", -1)
        if args[0].upper() not in _HOUSEKEEPING
    ]


def count_slow_commands(members: Iterable[Member]) -> dict[str, int]:
    """Return the counts by address. Nodes without any, and nodes that reject SLOWLOG, are left out."""
    logging = [member for member in members if member.info.get("slowlog_len", "0") != "0"]
    counts = zip(logging, in_parallel(_count, logging), strict=True)
    return {str(member.address): count for member, count in counts if count}


def _count(member: Member) -> int:
    try:
        return len(read_slow_commands(member))
    except OperatorError:
        return 0
