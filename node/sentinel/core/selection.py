"""The choice of the server to promote, by the rule of docs/guides/recovery.md.

Whatever has happened to the primary, `_find_intact` and `_is_required` describe the copies and `choose` decides.
"""

from __future__ import annotations

from typing import Final

from pyredis_cluster.gossip.model.position import NO_DATA, Position
from pyredis_cluster.gossip.recovery.rule import Copy, choose

from ...replication.leadership import LeaderState
from .group import Group
from .instances import DataServer

LINK_DOWN_FACTOR: Final = 10
"""A replica is too stale if it lost its primary this many `down-after-milliseconds` before that went down."""
REPORTS_TIMEOUT_MS: Final = 2000
"""How long a choice waits for the reports of servers that may be down."""

Positions = dict[DataServer, Position]


def can_fail_over(group: Group, now_ms: int) -> bool:
    """Return whether an operator's request has a chance."""
    return any(group.primary.is_down or _is_recent(group, node, now_ms) for node in filter(_is_willing, group.replicas))


def choose_follower(group: Group) -> DataServer | None:
    """Return a replica that is in sync with a working primary, in Redis's order: by priority, offset and run ID."""

    def is_in_sync(node: DataServer) -> bool:
        report = node.report
        if not node.is_fresh or not report.is_link_up or report.upstream is None:
            return False
        # An unknown address that serves the primary's history is taken for another address of the primary.
        follows_alias = not group.find_node(report.upstream) and report.replid == group.primary.report.replid
        return node.follows(group.primary) or follows_alias

    followers = (node for node in group.replicas if _is_willing(node) and is_in_sync(node))
    return min(
        followers, key=lambda node: (node.report.priority, -node.report.offset, node.report.run_id), default=None
    )


def choose_replacement(group: Group, now_ms: int, *, is_forced: bool = False) -> DataServer | None:
    """Return the server to take the place of a primary that does not work, which may be that primary, or None to wait.

    With `is_forced`, an operator has given up the copies that do not report.
    """
    primary, positions = group.primary, _collect_positions(group)
    is_in_time = now_ms - primary.role_since_ms < REPORTS_TIMEOUT_MS
    may_miss_replicas = not all(map(group.find_node, primary.report.ahead)) or (is_in_time and not group.replicas)
    if primary in positions and primary.report.is_recovering and may_miss_replicas:
        return None
    intact = _find_intact(group, positions, now_ms)
    nodes = {
        Copy(
            f"{node.report.run_id} {node.address}",
            positions.get(node),
            can_lead=node is primary or _is_willing(node),
            is_intact=node in intact,
            is_required=not is_forced and _is_required(group, node, is_in_time=is_in_time),
            is_primary=node is primary if primary.report.is_recovering else node.report.is_primary,
            priority=node.report.priority,
        ): node
        for node in group.nodes
    }
    candidates = choose([*nodes]).candidates
    if primary not in positions:  # The tail is lost in any case, so as in Redis, priorities outrank offsets.
        candidates.sort(key=lambda copy: (0, copy.priority) if copy.is_intact else (1, 0))
    return nodes[candidates[0]] if candidates else None


def _is_up(node: DataServer) -> bool:
    return not (node.is_down or node.is_refusing)


def _is_willing(replica: DataServer) -> bool:
    return _is_up(replica) and bool(replica.report.role and replica.report.priority)


def _is_candidate(primary: DataServer) -> bool:
    """Return whether the primary answers, but has restarted or lost its role."""
    return primary.is_fresh and (primary.report.is_recovering or not primary.report.is_primary)


def _is_required(group: Group, node: DataServer, *, is_in_time: bool) -> bool:
    """Return whether a copy that is not intact has to be compared with that of `node`."""
    report = group.primary.report
    is_short = not _reaches_floor(group, group.primary)
    has_lost_files = report.lacks_files or (is_short and report.epoch > 0)  # A cache returns without an epoch.
    is_awaited = _is_up(node) or is_in_time or has_lost_files or node in map(group.find_node, report.ahead)
    # To wait for a replica that may not lead is to wait for an operator, which a lost tail does not justify.
    is_worth_it = node.report.priority != 0 or is_short
    return node is group.primary or (is_awaited and is_worth_it)


def _find_intact(group: Group, positions: Positions, now_ms: int) -> list[DataServer]:
    """Return the copies that have as much as a replica that followed the primary to its end, and more than it kept."""
    # 1. All servers crash. 2. An empty or old replica returns first. If it led now, the others would copy it.
    followed = [positions[node] for node in positions if _has_followed(group, node) and _is_recent(group, node, now_ms)]
    kept = positions.get(group.primary)
    return [
        node
        for node, position in positions.items()
        if followed and position >= min(followed)
        if (kept is None or position > kept) and _reaches_floor(group, node)
    ]


def _reaches_floor(group: Group, node: DataServer) -> bool:
    return (node.report.position or group.floor._replace(offset=node.report.offset)) >= group.floor


def _has_followed(group: Group, node: DataServer) -> bool:
    """Return whether a server has been in sync with the primary since it started."""
    report = node.report
    if node is group.primary or (report.position and report.epoch < group.floor.epoch):
        return False  # It has followed a server that returned empty, or had been replaced.
    if report.is_primary:  # An unfinished failover may have promoted it.
        return bool(report.fork_offset) and not report.is_recovering and report.leader_state != LeaderState.STARTING
    return report.link_down_ms >= 0


def _is_recent(group: Group, node: DataServer, now_ms: int) -> bool:
    outage_ms = now_ms - group.primary.alive_ms
    if not group.primary.report.role:  # It went down before this Sentinel started, so only the replicas know when.
        times_ms = (each.report.link_down_ms for each in group.replicas)
        outage_ms += min((each for each in times_ms if each > 0), default=0)
    return node.report.link_down_ms <= outage_ms + LINK_DOWN_FACTOR * group.settings.down_after_ms


def _collect_positions(group: Group) -> Positions:
    """Return the positions of the servers that have reported one since they were last asked."""
    primary = group.primary
    nodes = group.nodes if _is_candidate(primary) else group.replicas
    positions = {node: _find_position(group, node) for node in nodes if node.is_fresh and not node.report.is_loading}
    # After the FAILOVER command, a server feeds the former primary, and they differ only by when they were asked. Only
    # a working link shows that: servers that cannot rewrite their configuration return to such roles when they restart.
    is_fed = primary.report.is_link_up and any(each.report.is_primary and primary.follows(each) for each in positions)
    if primary in positions and is_fed:
        positions |= {node: positions[primary] for node in positions if node.report.replid == primary.report.replid}
    return positions


def _find_position(group: Group, node: DataServer) -> Position:
    """Return a server's position, or an estimate from the offsets if the group has no epochs or includes Redis."""
    if group.latest_epoch and all(each.report.position for each in group.nodes if each.report.role):
        return node.report.position or NO_DATA
    is_candidate = _is_candidate(group.primary)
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
