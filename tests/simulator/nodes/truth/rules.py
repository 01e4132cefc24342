"""The leader of each shard, and the copies that the documented rule could have chosen instead.

Each `Claim` says that a new leader must have what some copy had, and quotes the documentation that promises it.
Writes that no claim covers may vanish.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from typing import NamedTuple, Self

from pyredis_cluster.gossip.model.member import ClusterNode
from pyredis_cluster.node.sentinel.core.failover import Failover
from pyredis_cluster.node.sentinel.core.instances import DataServer
from pyredis_cluster.node.server.data_node import DataNode

from ..timeline import Timeline
from ..world import Node, World
from .copies import Copy, Report, Shard, Term
from .history import ROOT, Candidates, Version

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
IN_SYNC = "a replica is promoted only if it has been in sync with the primary since the replica started"
HAS_EPOCH = "A primary writes only under an epoch that it has won"
STOPS = "after about 2 s; it has stopped by then"
WAIT = "`WAIT 1 0` after a write returns once a replica has it."
KEEPS = "A monitored replica does not give up later data for a primary that has restarted with less"
REPLACES = "Sentinel promotes the replica with the latest data from before the restart."
YIELDS = "The primary yields only if that costs no writes, or only writes of the first minute after its restart"

YIELD_S = 60
REPORT_WAIT_MS = 60
"""How long a replica must wait for the current positions of the other replicas."""
DEADLINE_MAX_S = 5
"""A restarted primary waits for a silent replica for one node timeout, up to this."""
FORCE_MS = 5000
"""How long a forced failover may take on fast machines."""


class Claim(NamedTuple):
    """A new leader must have what a copy has of the acknowledged history, or else of `history`."""

    copy: Copy
    candidates: Candidates
    reason: str
    is_on_disk: bool = False
    history: Version | None = None

    @classmethod
    def for_all_of(cls, copy: Copy, reason: str) -> Self:
        """Claim what a copy has now, in memory or, if its process has ended, on disk.

        Files that the process has rejected do not count, although an operator may repair them later.
        """
        is_on_disk = not (copy.process.is_alive or copy.data.state.is_damaged)
        return cls(copy, copy.list_known(), reason, is_on_disk=is_on_disk)

    @property
    def is_handover(self) -> bool:
        """Whether the copy is a leader that has agreed to stop."""
        return self.reason in (PLANNED, HANDOVER)


@dataclass
class _Selection:
    """What a Sentinel's failover has chosen from. It is kept until the selected copy leads."""

    failover: Failover
    selected: Copy
    reports: list[Report]
    """Those of the copies that answered the Sentinel."""
    leaders: list[Copy]
    """Those that have to hand over."""
    is_forced: bool
    yielder: Copy | None
    """The primary's process, if it has reported that it is behind."""
    is_promoted: bool = False

    def is_ended_by(self, leader: Copy) -> bool:
        return self.selected is leader or (self.is_promoted and self.selected.node is leader.node)


class _Restart(NamedTuple):
    """A primary has returned, and has `kept` a part of the history that was `acknowledged`."""

    acknowledged: Version
    kept: Version


def _share(candidates: Candidates, history: Version) -> Version:
    """Return how much of a history a copy certainly has."""
    return min(map(history.meet, candidates), key=lambda each: each.depth, default=ROOT)


class Rules:
    """The rules of standalone replication, in which only an operator chooses the primary."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._forced: set[Node] = set()

    @property
    def _now_s(self) -> float:
        return self._world.scheduler.now_s

    def on_forced(self, node: Node) -> None:
        """Allow the loss of "whatever that replica lacks"."""
        self._forced.add(node)

    def may_drop_tail(self, winner: Copy) -> bool:
        """Return whether the writes that a new leader lacks need not be set aside."""
        return False

    def on_psync(self, source: Copy, replica_host: str) -> None:
        """Record what is true when a replica decides whether to sync. Its snapshot may arrive much later."""

    def check_full_sync(self, copy: Copy, before: Candidates, source: Copy) -> None:
        """Check that a replica was allowed to give up what it had before."""

    def find_promoted(self, node: Node) -> Copy | None:
        """Return the process of a node that has been chosen to lead, if that process has not taken over yet."""
        return None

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
        elif not self._is_forced(winner):
            yield from self._list_async_claims(shard, winner, version)
        self._forced.discard(winner.node)

    def _is_forced(self, winner: Copy) -> bool:
        """Return whether an operator has promoted a copy in time. "A timeout for another member is stretched"."""
        core = winner.data.cluster.core
        failover = core.stats.last_failover
        if winner.node not in self._forced or failover is None or failover.kind not in ("forced", "takeover"):
            return False
        return failover.stages["elected"] - min(failover.stages.values()) <= core.clock.stretch_ms(FORCE_MS)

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
        reports = [each for known in others.values() if (each := winner.reports.get(known.id))]
        # An intact replica has reached its primary's "config epoch, which covers imported slots".
        imports = [each for slot, each in shard.imports.items() if winner.answers_for(slot) and each in shard.history]
        is_intact = _is_intact(winner, version, shard, reports) and all(map(version.includes, imports))
        failed_at_ms = known.failed_at_ms if (known := others.get(old)) and known.failed else -inf
        for copy, known in others.items():
            report = winner.reports.get(known.id)
            # After a switch to sync mode, a node can return between the election and the winner's first set.
            has_failed = known.failed or known.id in winner.failed_ids
            if copy is old and old.term is not None and not has_failed:
                yield Claim(old, [shard.history.head], PLANNED)
            if report and report.can_lead and not has_failed:
                yield Claim(copy, report.candidates, LATEST)
            is_unheard = known.copy_at_ms < failed_at_ms and known.primary_id == old.data.cluster.my_id
            # "No replica waits for one that has `replica-priority 0` or `cluster-replica-no-failover`".
            if is_unheard and known.electable and not known.failed and core.now_ms < failed_at_ms + REPORT_WAIT_MS:
                yield Claim(copy, copy.list_known(), ASKS)
            if report and report.copy is old and report.is_stopping and old.is_persistent:
                yield Claim.for_all_of(copy, FINAL)
            if not is_intact and (reason := self._find_requirement(winner, copy, known, old)):
                yield Claim.for_all_of(copy, reason)

    def _find_requirement(self, winner: Copy, copy: Copy, known: ClusterNode, old: Copy) -> str:
        """Return why a winner that is not intact had to compare its copy with another, or an empty string."""
        if not winner.has_been_replica:
            return self._find_wait(winner, known)
        if copy.node is not old.node:
            return ""
        # The old leader's promotion may be unknown to its predecessor, which then "asks that replica to stand".
        predecessor = _find_restarted_primary(winner)
        if predecessor is None or predecessor is copy:
            return REQUIRED
        return self._find_wait(predecessor, predecessor.data.cluster.core.nodes.get(known.id, known))

    def _find_wait(self, primary: Copy, replica: ClusterNode) -> str:
        """Return why a restarted primary still has to wait for a silent replica, or an empty string."""
        core = primary.data.cluster.core
        if primary.is_persistent and primary.has_loaded_nothing:
            return NO_DEADLINE
        silent_s = min(self._now_s - primary.started_s, (core.now_ms - replica.heard_at_ms) / 1000)
        return REQUIRED if silent_s < min(DEADLINE_MAX_S, core.config.node_timeout_ms / 1000) else ""


def _find_restarted_primary(winner: Copy) -> Copy | None:
    """Return the primary that a replica has just replaced, if that is running and has not led since its start."""
    failover = winner.data.cluster.core.stats.last_failover
    for copy in winner.shard.members.values():
        is_waiting = copy.is_loaded and not copy.has_been_replica and copy.data.cluster.core.leadership.is_recovering
        if is_waiting and failover is not None and copy.data.cluster.my_id == failover.primary_id:
            return copy
    return None


class SentinelRules(Rules):
    """The leader is the primary of the highest config epoch. Any other primary's writes may be lost."""

    def __init__(self, world: World, copies: dict[Node, Copy]) -> None:
        super().__init__(world)
        self._copies = copies
        self._writers: dict[int, Node] = {}
        """By config epoch."""
        self._primaries: dict[str, Copy] = {}
        """By run ID."""
        self._has_operator_chosen = False
        self._latest = 0, world.data_nodes[0].address.port
        self._configs: dict[Node, tuple[int, int]] = {}
        """The config epoch and the primary's port that each Sentinel would announce. It first tries to save them."""
        self._asked: dict[Node, list[Report]] = {}
        """What each copy held when a Sentinel began to compare them."""
        self._selections: list[_Selection] = []
        """The latest comes first."""
        self._restarts: list[_Restart] = []
        """Those after a crash or with less data, since a primary was last chosen."""
        self._histories_at_psync: dict[str, list[Version]] = {}
        """What was acknowledged when each replica, by IP address, last sent PSYNC."""
        world.timeline.watchers[self] = None

    def on_change(self, timeline: Timeline) -> None:
        """Follow the events in the log."""
        sentinel = next((each for each in self._world.sentinels if each.machine is timeline.last_writer), None)
        if sentinel is None or not sentinel.is_ready:
            return
        self._read_config(sentinel)  # It logs an event only after saving the state that has led to it.
        group, failover = sentinel.monitor.group, sentinel.monitor.failover
        ongoing = next((each for each in self._selections if each.failover is failover), None)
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
                yielder = self._primaries[group.primary.report.run_id] if group.primary.report.ahead else None
                selection = _Selection(failover, selected, reports, leaders, failover.is_forced, yielder)
                self._selections.insert(0, selection)
            case ["+failover-state-send-slaveof-noone", *_] if failover and failover.selected and ongoing:
                # The replica may have restarted during a handover, which then has waited for its new process.
                latest = self._copies[self._find_node(failover.selected)]
                if latest.data.run_id == failover.selected.report.run_id:
                    ongoing.selected = latest
            case ["+promoted-slave", *_] if ongoing:
                ongoing.is_promoted = True

    def find_promoted(self, node: Node) -> Copy | None:
        promoted = (each.selected for each in self._selections if each.is_promoted)
        return next((copy for copy in promoted if copy.node is node), None)

    def _find_selection(self, copy: Copy) -> _Selection | None:
        return next((each for each in self._selections if each.selected is copy), None)

    def _read_config(self, sentinel: Node) -> None:
        group = sentinel.monitor.group
        self._configs[sentinel] = group.config_epoch, group.primary.address.port

    def _find_node(self, server: DataServer) -> Node:
        return next(node for node in self._world.data_nodes if node.address.port == server.address.port)

    def find_term(self, copy: Copy) -> Term | None:
        self._primaries[copy.data.run_id] = copy
        running = [each for each in self._world.sentinels if each.server and each.is_ready]
        for sentinel in running:
            if sentinel.monitor.group._context.is_saved or sentinel not in self._configs:
                self._read_config(sentinel)
        self._latest = max((self._configs[each] for each in running), default=self._latest)
        epoch, port = self._latest
        if port != copy.node.address.port or copy.data.replication.guard.ahead:
            return None
        # SENTINEL FAILOVER "needs no majority".
        if (writer := self._writers.setdefault(epoch, copy.node)) is not copy.node and not self._has_operator_chosen:
            self._world.timeline.fail("two-leaders", f"{writer} and {copy} have the config epoch {epoch}")
        return self._latest

    def list_claims(self, shard: Shard, winner: Copy, version: Version) -> Iterator[Claim]:
        if (old := shard.leader) is None:
            return
        if (selection := self._find_selection(winner)) is None:
            self._on_restart(shard, old, version)
            return
        self._selections = [each for each in self._selections if not each.is_ended_by(winner)]
        restarts, self._restarts = self._restarts, []
        if (yielder := selection.yielder) and not selection.is_forced:
            writes = (each for each in shard.history.acknowledged.ancestors() if each.is_write)
            kept = next((each for each in writes if not 0 <= each.time_s - yielder.started_s < YIELD_S), ROOT)
            yield Claim(old, [kept], YIELDS)
        if restart := self._find_undone(restarts, selection, version):
            # "Those writes are set aside."
            yield Claim(old, [restart.kept], REPLACES, history=restart.acknowledged)
            for report in selection.reports:
                if report.can_lead:
                    yield Claim(report.copy, report.candidates, REPLACES, history=restart.acknowledged)
            return
        if old in selection.leaders:
            yield Claim(old, [shard.history.head], HANDOVER)
        for report in selection.reports:
            if report.can_lead:
                yield Claim(report.copy, report.candidates, LATEST)
        if not selection.is_forced and not _is_intact(winner, version, shard, selection.reports):
            yield Claim.for_all_of(self._copies[old.node], IN_SYNC)

    def _on_restart(self, shard: Shard, old: Copy, version: Version) -> None:
        """A restarted primary serves at once. What it lacks must stay on the replicas."""
        acknowledged = shard.history.acknowledged
        if not (old.data.state.is_stopping and old.is_persistent and version.includes(acknowledged)):
            self._restarts.append(_Restart(acknowledged, acknowledged.meet(version)))

    @staticmethod
    def _find_undone(restarts: list[_Restart], selection: _Selection, version: Version) -> _Restart | None:
        """Return the restart that a failover to this version goes back to, if any."""
        for restart in restarts:
            if not restart.kept.includes(restart.acknowledged.meet(version)):
                return restart
        # A replica can also be ahead by what is no acknowledged write, such as a PING.
        reached = [restart for restart in restarts if version.includes(restart.kept)]
        return reached[-1] if reached and selection.yielder else None

    def on_forced(self, node: Node) -> None:
        """Record that an operator has chosen the data of the restarted primary."""
        self._restarts.clear()

    def on_psync(self, source: Copy, replica_host: str) -> None:
        before_restarts = (each.acknowledged for each in self._restarts)
        self._histories_at_psync[replica_host] = [source.shard.history.acknowledged, *before_restarts]

    def check_full_sync(self, copy: Copy, before: Candidates, source: Copy) -> None:
        for _ in self._copies:
            if source.data.replication.link:
                source = source.upstream or source
        if source.is_chosen or copy.chosen_link is copy.data.replication.link:
            # "An operator chooses with `REPLICAOF`". No Sentinel can promote the old data any more.
            for reports in (*self._asked.values(), *(each.reports for each in self._selections)):
                reports[:] = [copy.report() if each.copy is copy else each for each in reports]
            return
        if source.has_been_replica or self._find_selection(source):
            return  # A Sentinel has chosen it.
        for history in self._histories_at_psync[copy.node.address.host]:
            if not copy.may_include(required := _share(before, history)):
                text = f"{copy} has replaced {required} with {copy.lowest} of {source}, which nobody has chosen"
                self._world.timeline.fail("lost-write", f'{text}\nThe documentation says: "{KEEPS}"')


def choose_rules(world: World, copies: dict[Node, Copy]) -> Rules:
    """Return the rules of a world's topology. `copies` must always have each node's latest one."""
    if world.sentinels:
        return SentinelRules(world, copies)
    return ClusterRules(world) if world.settings.is_cluster else Rules(world)
