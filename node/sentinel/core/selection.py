"""The choice of the server to promote."""

from __future__ import annotations

from functools import partial
from typing import Final

from pyredis_cluster.gossip.model.position import NO_DATA, Position
from pyredis_cluster.gossip.recovery.rule import Copy, choose

from ...replication.leadership import LeaderState
from .group import Group
from .instances import DataServer
from .messages import Report

LINK_DOWN_FACTOR: Final = 10
"""A replica is too stale if it lost its primary this many `down-after-milliseconds` before that went down."""
REPORTS_TIMEOUT_MS: Final = 2000
"""How long a choice waits for the reports of servers that may be down."""


def rank_replicas(group: Group, now_ms: int) -> list[DataServer]:
    """Return the replicas that are up and recent enough, in Redis's order: by priority, then data, then run ID."""
    willing, outage_ms = _list_willing(group), now_ms - group.primary.alive_ms
    if not group.primary.report.role:  # It went down before this Sentinel started, so only the replicas know when.
        outage_ms += min((node.report.link_down_ms for node in willing if node.report.link_down_ms > 0), default=0)
    link_down_max_ms = outage_ms + LINK_DOWN_FACTOR * group.settings.down_after_ms
    recent = (node for node in willing if node.report.link_down_ms <= link_down_max_ms)
    return sorted(recent, key=lambda node: node.report.priority)


def _list_willing(group: Group) -> list[DataServer]:
    """Return the replicas that are up and have a priority, the one with the latest data first."""
    up = (node for node in group.replicas if not node.is_down and not node.is_refusing and node.report.role)
    willing = sorted((node for node in up if node.report.priority), key=lambda node: node.report.run_id)
    return sorted(willing, key=partial(_find_position, group), reverse=True)


def can_fail_over(group: Group, now_ms: int) -> bool:
    """Return whether an operator's request has a chance."""
    return bool(_list_willing(group) if group.primary.is_down else rank_replicas(group, now_ms))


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


def choose_replacement(group: Group, now_ms: int, *, is_forced: bool = False) -> DataServer | None:
    """Return the best server to take the place of a primary that does not work, which may be that primary."""
    primary = group.primary
    if not primary.is_fresh or (primary.report.is_primary and not primary.report.is_recovering):
        candidates = _rank_intact(group, now_ms) or (_list_willing(group) if is_forced else [])
        return next((node for node in candidates if node.is_fresh), None)
    return _choose_copy(group, now_ms)


def _rank_intact(group: Group, now_ms: int) -> list[DataServer]:
    """Return the replicas that have as much as one that has followed a primary since it started."""
    # 1. All servers crash. 2. An empty replica returns first. If it led now, the others would copy it.
    positions = {node: _find_position(group, node) for node in rank_replicas(group, now_ms) if node.is_fresh}
    followed = [position for node, position in positions.items() if _has_followed(node.report)]
    intact = [node for node, position in positions.items() if followed and position >= min(followed)]
    final = group.primary.final_position  # A planned stop has no tail to lose.
    return [node for node in intact if (node.report.position or final) >= final]


def _has_followed(report: Report) -> bool:
    if report.is_primary:  # An unfinished failover may have promoted it.
        return bool(report.fork_offset) and not report.is_recovering and report.leader_state != LeaderState.STARTING
    return report.link_down_ms >= 0


def _choose_copy(group: Group, now_ms: int) -> DataServer | None:
    """Choose by the rule of docs/guides/recovery.md, when the primary answers but has restarted or lost its role.

    The primary is then one candidate among the others. If it has restarted, a replica that has more is intact, and any
    other copy has to wait for all reports. That wait has a deadline, unless the primary is known to have lost data.
    """
    primary, is_in_time = group.primary, now_ms - group.primary.role_since_ms < REPORTS_TIMEOUT_MS
    may_miss_replicas = not all(map(group.find_node, primary.report.replicas)) or (is_in_time and not group.replicas)
    if primary.report.is_recovering and may_miss_replicas:
        return None
    # After the FAILOVER command, a server feeds the former primary. Only a working link shows that it has the data:
    # servers that cannot rewrite their configuration return to such roles whenever they restart.
    source = next((each for each in group.replicas if each.report.is_primary and primary.follows(each)), None)
    source = source if primary.report.is_link_up else None
    own, has_lost_data = _find_position(group, primary), primary.report.is_behind or primary.report.lacks_files

    def describe(node: DataServer) -> Copy:
        report, position = node.report, _find_position(group, node)
        if source and report.replid == source.report.replid:
            position = own  # They differ only by when they were asked.
        can_lead, is_gone = node is primary or report.priority != 0, node.is_down or node.is_refusing
        return Copy(
            str(node.address),
            position if node.is_fresh and not report.is_loading else None,
            can_lead=can_lead,
            is_intact=position > own if primary.report.is_recovering else position >= own,
            is_required=can_lead and (is_in_time or has_lost_data or not is_gone),
            is_primary=node is primary if primary.report.is_recovering else report.is_primary,
            priority=report.priority,
        )

    winner = choose([describe(node) for node in group.nodes]).winner
    return next((node for node in group.nodes if winner and str(node.address) == winner.node_id), None)


def _find_position(group: Group, node: DataServer) -> Position:
    """Return a server's position, or an estimate from the offsets if the group has no epochs or includes Redis."""
    if group.latest_epoch and all(each.report.position for each in group.nodes if each.report.role):
        return node.report.position or NO_DATA
    primary = group.primary
    is_candidate = primary.is_fresh and (primary.report.is_recovering or not primary.report.is_primary)
    return Position(0, 0, _comparable_offset(group, node) if is_candidate else node.report.inherited_offset)


def _comparable_offset(group: Group, node: DataServer) -> int:
    """Return how much a server has of the history that the primary had before it failed."""
    primary, report = group.primary, node.report
    if primary.report.is_recovering and report.replid == primary.report.replid:
        return primary.report.inherited_offset  # What it has written since its restart is another history.
    witnesses = (
        [each for each in group.replicas if each.follows(primary)] if primary.report.is_recovering else [primary]
    )
    is_related = not witnesses or any(
        each.report.replid in (report.replid, report.previous_replid) for each in witnesses
    )
    forks = [  # What a former primary wrote after its successor's promotion has been abandoned.
        each.report.fork_offset
        for each in witnesses
        if each.report.previous_replid == report.replid and each.report.replid != primary.report.replid
    ]
    return min([report.inherited_offset, *forks]) if is_related else 0
