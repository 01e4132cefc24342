"""The choice of the server to promote, by the rule of docs/guides/recovery.md.

Whatever has happened to the primary, `_find_intact` and `_is_required` describe the copies and `choose` decides.
"""

from typing import Final, NamedTuple

from pyredis_cluster.gossip.model.position import NO_DATA, Position
from pyredis_cluster.gossip.recovery.rule import Copy, choose

from ...replication.lineage import RECENT_S, Cause, Conflict, Lineage, find_conflict, has_cause
from .group import Group
from .instances import DataServer

LINK_DOWN_FACTOR: Final = 10
"""A replica is too stale if it lost its primary this many `down-after-milliseconds` before that went down."""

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

    if _list_later(group):  # The primary is about to yield, and its followers lack the same data.
        return None
    followers = (node for node in group.replicas if _is_willing(node) and is_in_sync(node))
    return min(
        followers, key=lambda node: (node.report.priority, -node.report.offset, node.report.run_id), default=None
    )


def choose_replacement(group: Group, now_ms: int, *, is_forced: bool = False) -> DataServer | None:
    """Return the server to take the place of a primary that does not work, which may be that primary, or None to wait.

    With `is_forced`, an operator has given up the copies that do not report.
    """
    primary = group.primary
    if primary.is_fresh and not all(map(group.find_node, primary.report.ahead)):
        return None
    trunk = _find_trunk(group)
    positions = _collect_positions(group, trunk)
    intact = _find_intact(group, positions, now_ms)
    nodes = {
        Copy(
            f"{node.report.run_id} {node.address}",
            positions.get(node),
            can_lead=not group.is_primary_behind if node is primary else _is_willing(node),
            is_intact=node in intact,
            is_required=not is_forced and _is_required(group, node, positions),
            is_primary=node.report.is_primary,
            priority=node.report.priority,
        ): node
        for node in group.nodes
    }
    candidates = choose([*nodes]).candidates
    # If the tail is lost in any case, priorities outrank offsets, as in Redis.
    if primary not in positions and not _list_later(group):
        candidates.sort(key=lambda copy: (0, copy.priority) if copy.is_intact else (1, 0))
    # 1. B is detached and flushed. 2. A fails. 3. C has as much of A's data as B had. It must not copy B.
    servers = [nodes[copy] for copy in candidates]
    strays = [node for node in servers if _is_stray(group, node, trunk)]
    best_other = max((positions[node] for node in servers if node not in strays), default=None)
    kept = (node for node in servers if node not in strays or best_other is None or positions[node] > best_other)
    return next(kept, None)


def _is_stray(group: Group, node: DataServer, history: Lineage) -> bool:
    """Return whether a replica has left `history` because it was detached, or because it restarted as a primary."""
    reached, own = node.report.lineage.split(history)
    has_restarted = node is not group.primary and node.report.is_primary and has_cause(own[:1], Cause.START)
    return _was_detached(node, history) or (reached > 0 and has_restarted)


def _was_detached(node: DataServer, history: Lineage) -> bool:
    """Return whether a server's data has left `history` through REPLICAOF NO ONE."""
    reached, own = node.report.lineage.split(history)
    return reached > 0 and has_cause(own[:1], Cause.MANUAL)


def _is_up(node: DataServer) -> bool:
    return not (node.is_down or node.is_refusing)


def _is_willing(replica: DataServer) -> bool:
    return _is_up(replica) and bool(replica.report.role and replica.report.priority)


def _has_restarted_as_replica(primary: DataServer) -> bool:
    """Return whether it is back in its configured role, as happens to servers that cannot rewrite their files."""
    report = primary.report
    return (
        report.upstream is not None
        and report.upstream.has_valid_port
        and (report.link_down_ms < 0 or report.lineage.has_restarted)
    )


def _has_lost_role(primary: DataServer) -> bool:
    """Return whether it is a replica because of a restart, and not because an operator has demoted it."""
    # 1. A restarts as a replica. 2. B restarts empty, and is detached. 3. A is pointed at B. C's data must still win.
    return _has_restarted_as_replica(primary) or (primary.has_boot_role and not primary.report.is_primary)


def _is_required(group: Group, node: DataServer, positions: Positions) -> bool:
    """Return whether a copy that is not intact has to be compared with that of `node`."""
    primary = group.primary
    is_empty = positions.get(primary) == NO_DATA
    is_awaited = _is_up(node) or node in group.ahead or _has_restarted_as_replica(primary)
    # To wait for a replica that may not lead is to wait for an operator, which a lost tail does not justify.
    return node is primary or is_empty or (is_awaited and node.report.priority != 0)


def _find_intact(group: Group, positions: Positions, now_ms: int) -> list[DataServer]:
    """Return the copies that have as much as a replica that followed the primary to its end, and more than it kept."""
    # 1. All servers crash. 2. An empty or old replica returns first. If it led now, the others would copy it.
    followed = [positions[node] for node in positions if _has_followed(group, node) and _is_recent(group, node, now_ms)]
    kept = positions.get(group.primary)
    return [
        node
        for node, position in positions.items()
        if followed and position >= min(followed)
        if kept is None or position > kept
    ]


def _has_followed(group: Group, node: DataServer) -> bool:
    """Return whether a server has been in sync with the primary since it started."""
    report, known = node.report, group.primary.report.lineage
    if node is group.primary or (report.is_primary and report.lineage.has_restarted) or report.link_down_ms < 0:
        return False
    if (later := _list_later(group)) or group.is_primary_behind:
        return node in later
    if _find_conflict(group, node):
        return False
    # It may have followed another server, which had restarted as a primary with old data.
    # The primary's last report cannot rule that out, because the primary has taken writes since.
    reached, own = report.lineage.split(known)
    follows_stray = report.lineage.has_restarted and not node.follows(group.primary)
    return not report.has_guard or not has_cause(own, Cause.START) or (reached >= known.offset and not follows_stray)


def _is_recent(group: Group, node: DataServer, now_ms: int) -> bool:
    outage_ms = now_ms - group.primary.alive_ms
    if not group.primary.report.role:  # It went down before this Sentinel started, so only the replicas know when.
        times_ms = (each.report.link_down_ms for each in group.replicas)
        outage_ms += min((each for each in times_ms if each > 0), default=0)
    return node.report.link_down_ms <= outage_ms + LINK_DOWN_FACTOR * group.settings.down_after_ms


def _list_reporting(group: Group) -> list[DataServer]:
    """Return the servers that have answered since they were last asked. A primary counts if it does not serve."""
    is_primary_idle = group.is_primary_behind or not group.primary.report.is_primary
    nodes = group.nodes if is_primary_idle else group.replicas
    return [node for node in nodes if node.is_fresh and not node.report.is_loading]


def _find_conflict(group: Group, node: DataServer) -> Conflict | None:
    """Apply the replica's rule to the last reports, because the primary may have failed before the replica asked."""
    primary = group.primary.report
    if node.report.conflict == Conflict.DIVERGED and node.follows(group.primary):
        return Conflict.DIVERGED
    if not (primary.has_guard and node.report.has_guard):
        return None
    is_stray = not (group.ahead or node.follows(group.primary) or node.report.conflict)
    return find_conflict(primary.lineage, node.report.lineage, uptime_s=primary.uptime_s, is_stray=is_stray)


def _list_later(group: Group) -> list[DataServer]:
    """Return the replicas that should replace a restarted primary."""
    return [
        node
        for node in _list_reporting(group)
        if node in group.ahead or (_is_willing(node) and _find_conflict(group, node) is Conflict.BEHIND)
    ]


class _Standing(NamedTuple):
    """The evidence that clients were directed to a server's history and not to a rival's. The strongest comes first."""

    has_failover: bool
    """A Sentinel has chosen this history since the two have parted."""
    has_primarys_failover: bool
    """If both have a failover, this Sentinel's own primary has the later one."""
    served_offset: int
    """How much it has of what this Sentinel has seen the primary serve. A data file may be older than that choice."""
    is_in_use: bool
    length: int
    is_attached: bool
    """Whether it is not a stray, whose own writes may have changed any key."""


def _find_trunk(group: Group) -> Lineage:
    """Return the history to continue, which is the contender's with the best `_Standing`.

    Offsets can be compared only within one history.
    """
    contenders, counts_failovers = _list_contenders(group)

    def rank(node: DataServer, rival: DataServer) -> _Standing:
        has_failover = counts_failovers and _has_failover(node, rival)
        return _Standing(
            has_failover=has_failover,
            has_primarys_failover=has_failover and node is group.primary,
            served_offset=node.report.lineage.find_shared_offset(group.served),
            is_in_use=_is_in_use(group, node, rival),
            length=_measure_without_strays(group, node, rival),
            is_attached=not _is_stray(group, node, rival.report.lineage),
        )

    best, *others = contenders or [group.primary]
    for node in others:
        if rank(node, best) > rank(best, node):
            best = node
    return best.report.lineage


def _list_contenders(group: Group) -> tuple[list[DataServer], bool]:
    """Return the servers whose history may be continued, and whether their failovers count.

    They must continue the primary's last reported history, unless a restart has made that report meaningless.
    """
    primary, reporting = group.primary.report, _list_reporting(group)
    related = [node for node in reporting if node.report.lineage.is_related(primary.lineage)]
    # 1. A detached replica lacks writes. 2. The primary restarts as its replica. That is no operator's choice.
    if (later := _list_later(group)) or not related or _has_lost_role(group.primary):
        return [*later, *_list_extending(group, later)] or reporting, True
    # The primary's last report may be old. If it was serving then, any failover since has been abandoned.
    return [node for node in related if not primary.lineage.split(node.report.lineage)[1]], not primary.is_primary


def _list_extending(group: Group, later: list[DataServer]) -> list[DataServer]:
    """Return the other replicas that have all the data of one of `later`, but have not asked the primary to yield."""
    # 1. B has more than C, and is detached. 2. A restarts with less, and yields to C. 3. B's writes must be kept.
    return [
        node
        for node in _list_reporting(group)
        if node not in later and node is not group.primary and _is_willing(node)
        if any(node.report.lineage.includes(each.report.replid, each.report.offset) for each in later)
    ]


def _has_failover(node: DataServer, rival: DataServer) -> bool:
    """Leave out the server's own promotion, which may never have been announced."""
    reached, own = node.report.lineage.split(rival.report.lineage)
    return reached > 0 and has_cause(own[:-1] if node.report.is_primary else own, Cause.FAILOVER)


def _is_in_use(group: Group, node: DataServer, rival: DataServer) -> bool:
    """Return whether a server has followed the primary beyond the rival's data, and until about as recently."""
    # 1. C is diverged, and B follows A. 2. A restarts empty. 3. C has the higher offset, but B has the clients' writes.
    report = node.report
    is_outlasted = 0 <= rival.report.link_down_ms <= report.link_down_ms - RECENT_S * 1000
    is_following = node.follows(group.primary) and report.link_down_ms >= 0 and not is_outlasted
    # A demoted stray follows the primary too, but what it has beyond the rival is its own.
    splits = map(report.lineage.split, (group.primary.report.lineage, group.served))
    has_own_writes = any(reached > 0 and has_cause(own, Cause.MANUAL) for reached, own in splits)
    return (
        is_following and not has_own_writes and report.offset > report.lineage.find_shared_offset(rival.report.lineage)
    )


def _measure_without_strays(group: Group, node: DataServer, rival: DataServer) -> int:
    """Return a server's offset without the writes of a stray: a replica that was detached or restarted as a primary."""
    # 1. B restarts as a primary, and C copies its writes. 2. Those bytes outweigh the acknowledged writes that D has.
    report = node.report
    reached, own = report.lineage.split(rival.report.lineage)
    # A primary that starts as a replica begins no branch, so a start that has dropped the rival's writes is a stray's.
    has_dropped_writes = has_cause(own[:1], Cause.START) and rival.report.lineage.split(report.lineage)[0] > reached
    if _was_detached(node, rival.report.lineage) or (reached and has_dropped_writes and _has_lost_role(group.primary)):
        return reached
    others = [each.report for each in _list_reporting(group) if each is not group.primary]
    strays = {each.replid: each.inherited_offset for each in others if each.is_primary and each.lineage.has_restarted}
    return min(report.inherited_offset, strays.get(report.replid, report.offset))


def _collect_positions(group: Group, trunk: Lineage) -> Positions:
    primary = group.primary
    positions = {node: Position(0, 0, node.report.lineage.find_shared_offset(trunk)) for node in _list_reporting(group)}
    # After the FAILOVER command, a server feeds the former primary, and they differ only by when they were asked. Only
    # a working link shows that: servers that cannot rewrite their configuration return to such roles when they restart.
    # The replication ID identifies that server, which the former primary may follow under another name.
    writers = [each.report.replid for each in positions if each.report.is_primary]
    is_fed = primary.report.is_link_up and primary.report.replid in writers
    if primary in positions and is_fed:
        positions |= {node: positions[primary] for node in positions if node.report.replid == primary.report.replid}
    return positions
