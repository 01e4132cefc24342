"""Foresee the evictions that new settings would cause, and notice those that a tool's keys have caused."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.protocol.errors import CommandError

from .._util.terminal import counted
from ..errors import ClusterUnready, NodeUnreachable, OperatorError
from .connections import AdminConnection
from .losses import Loss, Risk
from .topology import Member, parse_info
from .waiting import wait_for

INDEXING_TIMEOUT_S = 600.0


def list_memory_losses(members: Iterable[Member], settings: Mapping[str, str | None]) -> Iterator[Loss]:
    """Yield a loss for each node whose keys would no longer fit. None stands for a setting that is to be unset."""
    for member in (each for each in members if not each.myself.is_witness):
        try:
            limit_bytes = int(_predict_setting(member, settings, "maxmemory"))
            policy = _predict_setting(member, settings, "maxmemory-policy")
        except CommandError:
            return  # The node rejects the whole change.
        old_bytes, used_bytes = int(member.info["maxmemory"]), int(member.info["used_memory"])
        starts_evicting = _rank_policy(policy) > _rank_policy(member.info["maxmemory_policy"])
        if 0 < limit_bytes < used_bytes and (starts_evicting or not 0 < old_bytes <= limit_bytes):
            effect = "reject writes" if policy == "noeviction" else f"evict up to {counted(member.key_count, 'key')}"
            yield Loss(
                Risk.EVICTION,
                f"{member.address} uses {used_bytes:,} bytes, so with a maxmemory of {limit_bytes:,} bytes "
                f"(now {old_bytes:,}) and {policy} it would {effect}",
                "Give a higher limit with its unit, as in 2gb",
            )


def _predict_setting(member: Member, settings: Mapping[str, str | None], name: str) -> str:
    field = name.replace("-", "_")
    if name not in settings:
        return member.info[field]
    if (value := settings[name]) is None:
        return member.info.get(f"cluster_unset_{field}", member.info[field])
    return Config().parse_shared({name: value})[name]


def _rank_policy(policy: str) -> int:
    """Order the policies by the keys that they may evict: none, those with a TTL, or all."""
    return (policy != "noeviction") + policy.startswith("allkeys")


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
