"""The leader of each shard, and the copies that the documented rule could have chosen instead.

Each `Claim` says that a new leader must have what some copy had, and quotes the documentation that promises it.
Writes that no claim covers may vanish.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import NamedTuple, Self

from pyredis_cluster.gossip.model.member import ClusterNode
from pyredis_cluster.node.replication.leadership import LeaderState
from pyredis_cluster.node.sentinel.core.instances import DataServer
from pyredis_cluster.node.server.data_node import DataNode

from ..timeline import Timeline
from ..world import Node, World
from .copies import Copy, Report, Shard, Term
from .history import Candidates, Version

PLANNED = "Planned failovers, rolling restarts and slot migrations lose no acknowledged write."
SYNCHRONOUS = "an acknowledged write survives as long as one in-sync copy does."
LINEARIZABLE = "operations on primaries are linearizable"
LISTED = "Every listed incarnation therefore has every committed write."
COPIES = "with fewer in-sync replicas, writes are rejected with `NOREPLICAS` before they run."
LATEST = "decides which copy of a shard survives: the one with the latest data."
ASKS = "a replica asks the other replicas for their positions, and waits at least 60 ms for those that are not marked"
FINAL = "it publishes its final position, and no replica with less is elected while it is down."
REQUIRED = "A copy may lead if it is *intact*, or if every *required* copy has reported and none has a higher position."
NO_DEADLINE = "waits only about one node timeout for a replica that is down, unless its files are missing"
HANDOVER = "`SENTINEL FAILOVER` while the primary is reachable and not marked down | None"
IN_SYNC = "Only a replica that has been in sync with it since it started is promoted"
NO_SENTINEL_DEADLINE = "There is no deadline if the primary has persistence, but has come back empty"
HAS_EPOCH = "A primary writes only under an epoch that it has won"
STOPS = "after about 2 s; it has stopped by then"
WAIT = "`WAIT 1 0` after a write returns once a replica has it."
CONFIRMED = "until a Sentinel has [compared the copies](recovery.md#the-rule)."

REPORT_WAIT_MS = 60
"""How long a replica must wait for the current positions of the other replicas."""
DEADLINE_MAX_S = 5
"""A restarted primary waits for a silent replica for one node timeout, up to this."""
FORCE_S = 5
"""How long a forced failover may take."""


class Claim(NamedTuple):
    copy: Copy
    candidates: Candidates
    reason: str
    is_on_disk: bool = False

    @classmethod
    def for_all_of(cls, copy: Copy, reason: str) -> Self:
        """Claim what a copy has now, in memory or, if its process has ended, on disk."""
        return cls(copy, copy.list_known(), reason, is_on_disk=not copy.process.is_alive)

    @property
    def is_handover(self) -> bool:
        """Whether the copy is a leader that has agreed to stop."""
        return self.reason in (PLANNED, HANDOVER)


class _Selection(NamedTuple):
    """The copies that answered a Sentinel before it selected one, and the `leaders` that have to hand over."""

    reports: list[Report]
    leaders: list[Copy]
    is_forced: bool


class Rules:
    """The rules of standalone replication, in which only an operator chooses the primary."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._forced_s: dict[Node, float] = {}

    @property
    def _now_s(self) -> float:
        return self._world.scheduler.now_s

    def on_forced(self, node: Node) -> None:
        """Allow the loss of "whatever that replica lacks"."""
        self._forced_s[node] = self._now_s

    def may_drop_tail(self, winner: Copy) -> bool:
        """Return whether the writes that a new leader lacks need not be set aside."""
        return False

    def find_shard_id(self, data: DataNode) -> str:
        return ""

    def find_term(self, copy: Copy) -> Term | None:
        """Return what orders a primary among the leaders of its shard, or None if it does not claim to lead."""
        return ()

    def list_claims(self, shard: Shard, winner: Copy, version: Version) -> Iterator[Claim]:
        """Yield the claims on a copy that is about to take over with this version."""
        old = shard.leader
        if old is not None and old.node is not winner.node and old.process.is_alive:
            yield Claim(old, [shard.history.head], PLANNED)


def _is_intact(winner: Copy, version: Version, shard: Shard, reports: list[Report]) -> bool:
    """Return whether a copy is, or has as much as, a replica that has followed the primary and not restarted since."""
    followed = [shard.history.at_least(each.candidates) for each in reports if each.has_followed]
    return winner.has_followed or any(map(version.includes, followed))


class ClusterRules(Rules):
    def may_drop_tail(self, winner: Copy) -> bool:
        """The new data may "lack only the tail that an election has dropped"."""
        failover = winner.data.cluster.core.stats.last_failover
        return failover is not None and failover.kind in ("automatic", "manual")

    def find_shard_id(self, data: DataNode) -> str:
        return data.cluster.core.myself.record.shard_id

    def find_term(self, copy: Copy) -> Term | None:
        epoch, core = copy.data.journal.epoch, copy.data.cluster.core
        has_epoch = epoch.shard_id == core.myself.record.shard_id and epoch.end_offset is None
        return epoch.numbers if has_epoch and core.myself.is_primary and not core.leadership.is_recovering else None

    def list_claims(self, shard: Shard, winner: Copy, version: Version) -> Iterator[Claim]:
        if winner.data.state.is_synchronous and self._world.settings.is_sync:
            yield from self._list_sync_claims(shard, winner)
        elif self._now_s > self._forced_s.get(winner.node, -inf) + FORCE_S:
            yield from self._list_async_claims(shard, winner, version)

    @staticmethod
    def _list_sync_claims(shard: Shard, winner: Copy) -> Iterator[Claim]:
        """Require the members of the old leader's last set, unless a majority may since have accepted a smaller one."""
        if (old := shard.leader) is None:
            return
        later = [
            each for proposer, each in shard.proposals if proposer is not winner and each.supersedes(shard.sync_set)
        ]
        for copy in shard.members.values():
            is_member = all(each and each.lists(copy.data.cluster.my_id) for each in (shard.sync_set, *later))
            if is_member or copy.node is old.node:
                yield Claim.for_all_of(copy, SYNCHRONOUS)

    def _list_async_claims(self, shard: Shard, winner: Copy, version: Version) -> Iterator[Claim]:
        core, old = winner.data.cluster.core, shard.leader
        if old is None:
            return
        members = {copy: core.nodes.get(copy.data.cluster.my_id) for copy in shard.members.values()}
        others = {copy: known for copy, known in members.items() if known is not None and copy is not winner}
        reports = [winner.reports[copy.node] for copy in others if copy.node in winner.reports]
        # An intact replica has reached its primary's "config epoch, which covers imported slots".
        imports = [each for slot, each in shard.imports.items() if winner.answers_for(slot) and each in shard.history]
        is_intact = _is_intact(winner, version, shard, reports) and all(map(version.includes, imports))
        failed_at_ms = known.failed_at_ms if (known := others.get(old)) and known.failed else -inf
        for copy, known in others.items():
            report = winner.reports.get(copy.node)
            if copy is old and old.term is not None and not known.failed:
                yield Claim(old, [shard.history.head], PLANNED)
            if report and report.can_lead and not known.failed:
                yield Claim(copy, report.candidates, LATEST)
            is_unheard = known.copy_at_ms < failed_at_ms and known.primary_id == old.data.cluster.my_id
            if is_unheard and not known.failed and core.now_ms < failed_at_ms + REPORT_WAIT_MS:
                yield Claim(copy, copy.list_known(), ASKS)
            if report and report.copy is old and report.is_stopping and old.is_persistent:
                yield Claim.for_all_of(copy, FINAL)
            if not is_intact and (reason := self._find_requirement(winner, version, copy, known, old)):
                yield Claim.for_all_of(copy, reason)

    def _find_requirement(self, winner: Copy, version: Version, copy: Copy, known: ClusterNode, old: Copy) -> str:
        """Return why a winner that is not intact had to compare its copy with another, or an empty string."""
        core = winner.data.cluster.core
        if winner.has_been_replica:
            return REQUIRED if copy.node is old.node else ""
        if winner.is_persistent and winner.has_loaded_nothing:
            return NO_DEADLINE
        silent_s = min(self._now_s - winner.started_s, (core.now_ms - known.heard_at_ms) / 1000)
        return REQUIRED if silent_s < min(DEADLINE_MAX_S, core.config.node_timeout_ms / 1000) else ""


class SentinelRules(Rules):
    """The leader is the primary of the highest config epoch. Any other primary's writes may be lost."""

    def __init__(self, world: World, copies: dict[Node, Copy]) -> None:
        super().__init__(world)
        self._copies = copies
        self._writers: dict[int, Node] = {}
        """By config epoch."""
        self._has_operator_chosen = False
        self._latest = 0, world.data_nodes[0].address.port
        self._asked: dict[Node, list[Report]] = {}
        """What each copy held when a Sentinel began to compare them."""
        self._selections: dict[Copy, _Selection] = {}
        world.timeline.watchers[self] = None

    def on_change(self, timeline: Timeline) -> None:
        """Follow the events in the log."""
        sentinel = next((each for each in self._world.sentinels if each.machine is timeline.last_writer), None)
        if sentinel is None or not sentinel.is_ready:
            return
        group, failover = sentinel.monitor.group, sentinel.monitor.failover
        match timeline.lines[-1].split()[2:]:
            case ["+elected-leader", *_] if failover:
                self._has_operator_chosen |= failover.is_manual
                self._asked[sentinel] = [copy.report() for copy in self._copies.values()]
            case ["+selected-slave", *_] if failover and failover.selected:
                answering = [self._copies[self._find_node(each)] for each in group.nodes if each.is_fresh]
                reports = [each for each in self._asked[sentinel] if each.copy in answering and each.copy.is_loaded]
                is_planned = failover.is_manual and not (failover.is_forced or sentinel.monitor.election.is_odown)
                asked = self._asked[sentinel] if is_planned else reports
                leaders = [each.copy for each in asked if each.copy.term is not None and each.copy.is_loaded]
                selected = self._copies[self._find_node(failover.selected)]
                self._selections[selected] = _Selection(reports, leaders, failover.is_forced)

    def _find_node(self, server: DataServer) -> Node:
        return next(node for node in self._world.data_nodes if node.address.port == server.address.port)

    def find_term(self, copy: Copy) -> Term | None:
        groups = [each.monitor.group for each in self._world.sentinels if each.server and each.is_ready]
        self._latest = max(((each.config_epoch, each.primary.address.port) for each in groups), default=self._latest)
        epoch, port = self._latest
        is_confirmed = copy.data.replication.leadership.state in (LeaderState.NONE, LeaderState.LEADING)
        if port != copy.node.address.port or not is_confirmed:
            return None
        # SENTINEL FAILOVER "needs no majority".
        if (writer := self._writers.setdefault(epoch, copy.node)) is not copy.node and not self._has_operator_chosen:
            self._world.timeline.fail("two-leaders", f"{writer} and {copy} have the config epoch {epoch}")
        return self._latest

    def list_claims(self, shard: Shard, winner: Copy, version: Version) -> Iterator[Claim]:
        if (old := shard.leader) is None:
            return
        if (selection := self._selections.pop(winner, None)) is None:
            yield from self._list_restart_claims(shard, winner)
            return
        if old in selection.leaders:
            yield Claim(old, [shard.history.head], HANDOVER)
        for report in selection.reports:
            if report.can_lead:
                yield Claim(report.copy, report.candidates, LATEST)
        if not selection.is_forced and not _is_intact(winner, version, shard, selection.reports):
            yield Claim.for_all_of(self._copies[old.node], IN_SYNC)

    def _list_restart_claims(self, shard: Shard, winner: Copy) -> Iterator[Claim]:
        """Yield the claims on a primary that has restarted and is not replaced."""
        is_unchosen = winner.data.replication.leadership.state is not LeaderState.LEADING
        for copy in shard.members.values():
            if winner.is_persistent and winner.has_loaded_nothing:
                yield Claim.for_all_of(copy, NO_SENTINEL_DEADLINE)
            elif is_unchosen or (copy.started_s < winner.started_s and self._is_up_for_all(copy)):
                yield Claim.for_all_of(copy, CONFIRMED)

    def _is_up_for_all(self, copy: Copy) -> bool:
        groups = [sentinel.monitor.group for sentinel in self._world.sentinels if sentinel.is_ready]
        up = [
            [self._find_node(each) for each in group.nodes if not (each.is_down or each.is_refusing)]
            for group in groups
        ]
        return copy.is_loaded and all(copy.node in nodes for nodes in up)


def choose_rules(world: World, copies: dict[Node, Copy]) -> Rules:
    """Return the rules of a world's topology. `copies` must always have each node's latest one."""
    if world.sentinels:
        return SentinelRules(world, copies)
    return ClusterRules(world) if world.settings.is_cluster else Rules(world)
