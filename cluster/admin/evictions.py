"""Show in a plan what new settings would lose, and have the nodes hold eviction during a step.

A plan rests on what the nodes use now. What changes afterwards is up to each node's `EvictionHold`.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from pyredis_cluster.node.config.table import PERSISTENCE_SETTINGS
from pyredis_cluster.node.execution.memory.eviction_pool import rank_policy
from pyredis_cluster.node.protocol.errors import CommandError

from .._util.terminal import counted
from ..errors import ClusterUnready, NodeRefused, NodeUnreachable, OperatorError
from .catalog import read_catalog
from .connections import AdminConnection
from .losses import Loss, Risk
from .persistence import find_saving_source, list_copy_losses, list_persistence_losses
from .settings import predict_settings
from .topology import Member, Topology, parse_info
from .waiting import wait_for

INDEXING_TIMEOUT_S = 600.0


def list_setting_losses(topology: Topology, settings: Mapping[str, str | None]) -> Iterator[Loss]:
    """Yield a loss for each node whose keys would no longer fit, or would no longer be saved.

    None stands for a setting that is to be unset.
    """
    unmeasured = ", ".join(
        topology.name_of(primary_id)
        for primary_id in topology.key_holders
        if all(each.info.get("loading") == "1" for each in topology.shard_of(primary_id))
    )
    for member in (each for each in topology.members.values() if not each.myself.is_witness):
        with suppress(CommandError):  # The node rejects the whole change.
            yield from _list_memory_losses(member, settings, unmeasured=unmeasured)
            if (member.key_count or unmeasured) and settings.keys() & PERSISTENCE_SETTINGS:
                yield from list_persistence_losses(member, settings)


def _list_memory_losses(member: Member, settings: Mapping[str, str | None], *, unmeasured: str) -> Iterator[Loss]:
    old_bytes, old_policy = int(member.info["maxmemory"]), member.info["maxmemory_policy"]
    old_backlog_bytes = int(member.info.get("repl_backlog_size", 0))
    old = {"maxmemory": str(old_bytes), "maxmemory-policy": old_policy, "repl-backlog-size": str(old_backlog_bytes)}
    new = predict_settings(member, old, settings)
    limit_bytes, policy, backlog_bytes = int(new["maxmemory"]), new["maxmemory-policy"], int(new["repl-backlog-size"])
    # The backlog counts towards the limit, and any writes fill it in the end.
    growth_bytes = max(0, backlog_bytes - int(member.info.get("mem_replication_backlog", 0)))
    used_bytes = int(member.info["used_memory"]) + growth_bytes
    keeps_capacity = old_bytes and old_bytes - old_backlog_bytes <= limit_bytes - backlog_bytes
    if not limit_bytes or (keeps_capacity and rank_policy(policy) <= rank_policy(old_policy)):
        return
    if limit_bytes < used_bytes:
        effect = "reject writes" if policy == "noeviction" else f"evict up to {counted(member.key_count, 'key')}"
        yield Loss(
            Risk.EVICTION,
            f"{member.address} needs {used_bytes:,} bytes, including a repl-backlog-size of {backlog_bytes:,}. "
            f"With a maxmemory of {limit_bytes:,} bytes (now {old_bytes:,}) and {policy} it would {effect}",
            "Give a higher limit with its unit, as in 2gb",
        )
    elif unmeasured:
        problem = f"the shard of {unmeasured} is down or loading, and may not fit into {limit_bytes:,} bytes"
        yield Loss(Risk.EVICTION, problem, "Wait until it is back")


def list_placement_losses(
    topology: Topology,
    node: Member,
    *,
    primary: Member | None = None,
    changes: Mapping[str, str | None] | None = None,
) -> Iterator[Loss]:
    """Yield a loss if a node that is to get keys would not save them, or is too small to be their replica.

    Args:
        node: A member, or a node that is about to join.
        primary: The node that it is to replicate, if any.
        changes: The catalog entries that change first.
    """
    if node.myself.is_witness:
        return
    members, settings = topology.members, changes or {}
    if node.node_id not in members:  # The catalog overrides a new node's config file.
        settings = {**read_catalog(members.values()), **settings}
    if primary and settings.get("maxmemory") is None:
        # A new shard will get its keys from the others, so their sizes stand in for its own.
        for each in [primary] if primary.myself.ranges else topology.primaries:
            yield from list_promotion_losses(node, each)
    if not topology.is_sync and (source := find_saving_source(members.values())):  # Sync mode gives every node an AOF.
        yield from list_copy_losses(source, node, settings)


def list_promotion_losses(node: Member, primary: Member) -> Iterator[Loss]:
    """Yield a loss if a shard's keys would not fit once a node leads it. As a replica, the node ignores its limit."""
    limit_bytes, primary_limit_bytes = (int(each.info["maxmemory"]) or sys.maxsize for each in (node, primary))
    used_bytes = int((node if node.myself.primary_id == primary.node_id else primary).info["used_memory"])
    if limit_bytes < min(primary_limit_bytes, used_bytes):
        problem = f"{node.address} has a maxmemory of {limit_bytes:,} bytes, but its shard needs {used_bytes:,}"
        yield Loss(Risk.EVICTION, problem, "Raise that limit")


def hold_eviction(topology: Topology, primaries: Iterable[Member], *, allows_eviction: bool) -> None:
    """Keep shards from evicting for a step that lasts as long as their connections, or else let them evict."""
    command = "CLIENT", "HOLD-EVICTION", "OFF" if allows_eviction else "ON"
    for primary in (each for each in primaries if each.is_pyredis):
        for replica in topology.replicas_of(primary.node_id):
            with suppress(NodeRefused, NodeUnreachable):
                replica.connection.call(*command)
        try:
            primary.connection.call(*command)
        except NodeRefused as error:
            may_evict = int(primary.info.get("maxmemory", 0)) and primary.info["maxmemory_policy"] != "noeviction"
            # A user without @admin, or a relay, can still load keys if no eviction is at stake.
            if error.code not in ("NOPERM", "ERR") or (may_evict and not allows_eviction):
                raise


def require_no_evictions(primaries: Iterable[Member]) -> None:
    """Wait for the indexes of the reachable nodes after a step.

    Raises:
        OperatorError: If a node is full, or has evicted keys since it was read. Redis cannot hold eviction.
    """
    for primary in primaries:
        with suppress(NodeUnreachable):
            _check(primary)


def _check(primary: Member) -> None:
    def describe_growth() -> str | None:
        info = parse_info(connection.call("INFO").decode(errors="replace"))
        if not int(info.get("maxmemory", 0)):
            return None
        if (count := int(info["evicted_keys"]) - int(primary.info["evicted_keys"])) > 0:
            raise OperatorError(
                f"{primary.address} evicted keys ({count:,} so far). Raise its maxmemory or add shards."
            )
        if info.get("write_error") == "OOM" or int(info.get("maxmemory_raised", 0)):
            raise OperatorError(f"{primary.address} is out of memory. Raise its maxmemory or add shards.")
        return "indexing" if int(info.get("module_indexing_tasks", 0)) else None

    # Under constant writes, the indexing may never end.
    with AdminConnection(primary.address, primary.connection.access) as connection, suppress(ClusterUnready):
        wait_for(describe_growth, INDEXING_TIMEOUT_S)
