"""The choice of the server to promote."""

from __future__ import annotations

from typing import Final

from pyredis_cluster.gossip.model.position import Position
from pyredis_cluster.gossip.recovery.rule import Copy, choose

from .group import Group
from .instances import DataServer

LINK_DOWN_FACTOR: Final = 10
"""A replica is too stale if it lost its primary this many `down-after-milliseconds` before that went down."""


def rank_replicas(group: Group, now_ms: int) -> list[DataServer]:
    """Return the replicas that may be promoted, in Redis's order: by priority, then offset, then run ID."""
    outage_ms = now_ms - group.primary.alive_ms
    link_down_max_ms = outage_ms + LINK_DOWN_FACTOR * group.settings.down_after_ms

    def is_eligible(node: DataServer) -> bool:
        is_up = not node.is_down and not node.is_refusing and bool(node.report.role)
        return is_up and node.report.priority != 0 and node.report.link_down_ms <= link_down_max_ms

    def rank(node: DataServer) -> tuple[int, int, str]:
        return node.report.priority, -node.report.inherited_offset, node.report.run_id

    return sorted(filter(is_eligible, group.replicas), key=rank)


def choose_follower(group: Group, now_ms: int) -> DataServer | None:
    """Return the best replica that is in sync with a working primary."""

    def is_in_sync(node: DataServer) -> bool:
        report = node.report
        if not node.is_fresh or not report.is_link_up or report.upstream is None:
            return False
        # An unknown address that serves the primary's history is taken for another address of the primary.
        follows_alias = not group.find_node(report.upstream) and report.replid == group.primary.report.replid
        return node.follows(group.primary) or follows_alias

    return next(filter(is_in_sync, rank_replicas(group, now_ms)), None)


def choose_replacement(group: Group, now_ms: int) -> DataServer | None:
    """Return the best server to take the place of a primary that does not work."""
    primary = group.primary
    if not primary.is_fresh or (primary.report.is_primary and not primary.report.is_behind):
        return next((node for node in rank_replicas(group, now_ms) if node.is_fresh), None)
    for node in group.replicas:
        if node.is_fresh and node.report.is_primary and primary.follows(node):
            return node  # The two have already swapped roles, as with the FAILOVER command.
    return _choose_copy(group)


def _choose_copy(group: Group) -> DataServer | None:
    """Choose by the rule of docs/guides/recovery.md, when the primary answers but has lost data or its role.

    The primary is then one candidate among the others. If it has lost data, a replica that has more is intact, and any
    other copy has to wait until all have reported.
    """
    primary = group.primary
    if primary.report.is_behind and not all(map(group.find_node, primary.report.replicas)):
        return None
    intact_offset = primary.report.inherited_offset + (1 if primary.report.is_behind else 0)

    def describe(node: DataServer) -> Copy:
        report, offset = node.report, _comparable_offset(group, node)
        can_lead = node is primary or report.priority != 0
        return Copy(
            str(node.address),
            Position(group.config_epoch, group.config_epoch, offset) if node.is_fresh else None,
            can_lead=can_lead,
            is_intact=offset >= intact_offset,
            is_required=can_lead,
            is_primary=report.is_primary,
            priority=report.priority,
        )

    winner = choose([describe(node) for node in group.nodes]).winner
    return next((node for node in group.nodes if winner and str(node.address) == winner.node_id), None)


def _comparable_offset(group: Group, node: DataServer) -> int:
    """Return how much a server has of the history that the primary had before it failed."""
    primary, report = group.primary, node.report
    if primary.report.is_behind and report.replid == primary.report.replid:
        return primary.report.inherited_offset  # What it has written since its restart is another history.
    witnesses = [each for each in group.replicas if each.follows(primary)] if primary.report.is_behind else [primary]
    is_related = not witnesses or any(
        each.report.replid in (report.replid, report.previous_replid) for each in witnesses
    )
    forks = [  # What a former primary wrote after its successor's promotion has been abandoned.
        each.report.fork_offset
        for each in witnesses
        if each.report.previous_replid == report.replid and each.report.replid != primary.report.replid
    ]
    return min([report.inherited_offset, *forks]) if is_related else 0
