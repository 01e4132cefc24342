"""Notice that the keys which a tool has added did not fit after all, since any estimate of their size can be wrong."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from ..errors import ClusterUnready, NodeUnreachable, OperatorError
from .connections import AdminConnection
from .topology import Member, parse_info
from .waiting import wait_for

INDEXING_TIMEOUT_S = 600.0


def require_no_evictions(primaries: Iterable[Member], *, waits_for_indexes: bool = True) -> None:
    """Raise OperatorError if a node has evicted keys since it was read, or is full. Unreachable ones are skipped."""
    for primary in primaries:
        if int(primary.info.get("maxmemory", 0)):
            with suppress(NodeUnreachable):
                _check(primary, INDEXING_TIMEOUT_S if waits_for_indexes else 0)


def _check(primary: Member, timeout_s: float) -> None:
    def describe_growth() -> str | None:
        info = parse_info(connection.call("INFO").decode(errors="replace"))
        if (count := int(info["evicted_keys"]) - int(primary.info["evicted_keys"])) > 0:
            raise OperatorError(
                f"{primary.address} evicted keys ({count:,} so far). Raise its maxmemory or add shards."
            )
        if info.get("write_error") == "OOM":
            raise OperatorError(f"{primary.address} is out of memory. Raise its maxmemory or add shards.")
        return "indexing" if int(info.get("module_indexing_tasks", 0)) else None

    # Under constant writes, the indexing may never end.
    with AdminConnection(primary.address, primary.connection.access) as connection, suppress(ClusterUnready):
        wait_for(describe_growth, timeout_s)
