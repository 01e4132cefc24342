"""How a primary becomes its shard's *leader*, which may commit writes, and changes the in-sync set.

Being elected is not enough, because the voters may not all know the latest set. A primary takes a new term, learns the
latest set from a majority's promises, checks that it has every committed write, and has a set of its own chosen. If it
fails that check, it asks a replica to take over and keeps its replicas from copying it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Final

from ..failover.manual import MANUAL_TIMEOUT_MS
from ..model.deltas import record_rumor
from ..model.effects import DiscardUncommitted, DurabilityChanged, TermStarted
from ..model.member import BEHIND, COUNTER_MAX, Node
from ..model.messages import Kind, Message
from ..model.sync_set import FORMER, MEMBERS_MAX, TERM_BITS, Position, SyncSet
from .claims import ClaimConfirmation
from .followers import LEASE_MS, Followers
from .quorum import Quorum

if TYPE_CHECKING:
    from ..core import ClusterCore

RETRY_MS: Final = 20.0
NOMINATION_MS: Final = 1000.0
"""How long a request to take over stays valid. The primary repeats it."""
NOMINATION_REPEAT_MS: Final = 100.0


@dataclass(frozen=True, slots=True)
class _Report:
    """What a node has said about its copy of the shard's data in a promise."""

    position: Position
    incarnation: int
    is_leading: bool


class Leadership:
    """The proposer for this node's shard.

    Attributes:
        chosen: The set that a majority has accepted from this process, or None if it is not the leader.
        halt_reason: Why this primary cannot commit for the time being and must reject commands, or "".
    """

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self.followers = Followers(core)
        self.claims = ClaimConfirmation(core)
        self.chosen: SyncSet | None = None
        self.halt_reason = ""
        self._may_lose_data = False
        """Whether the operator has allowed this primary to lead without all committed writes."""
        self._forced_until_ms = -inf
        self._term = 0
        self._highest_term = 0
        self._quorum: Quorum | None = None
        self._proposal: SyncSet | None = None
        """The set that `_quorum` is about, or None while it collects promises."""
        self._reports: dict[str, _Report] = {}
        self._not_before_ms = self._nominate_at_ms = self._nominated_until_ms = -inf
        self._commit_from_ms = -inf
        self._waiting_since_ms = inf
        self._status = (False, "", 0, core.boot)

    @property
    def may_be_leading(self) -> bool:
        """Whether this node is the leader, or could learn at any moment that it is."""
        return self.chosen is not None or self._proposal is not None

    def can_commit(self) -> bool:
        """Return whether writes that all followers have may be acknowledged."""
        core = self._core
        is_ready = self.chosen is not None and core.now_ms >= self._commit_from_ms
        return is_ready and self.claims.is_confirmed(core.myself.owned)

    def may_serve_replica(self, term: int) -> bool:
        """Return whether a replica that has seen `term` may copy this node without losing committed writes."""
        registry = self._core.durability
        if not registry.is_sync:
            return term >> TERM_BITS < registry.epoch or not term
        return self.chosen is not None and self.chosen.term >= term

    def may_purge_slots_of(self, owner: Node) -> bool:
        """Return whether this primary may delete its keys of the slots that `owner` has taken.

        A successor in the same shard may yet lose its data and fall back on this copy, whose position would not show
        the deletions.
        """
        core = self._core
        return not core.durability.is_sync or owner.record.shard_id != core.myself.record.shard_id

    def reset(self) -> None:
        """Start over, because this node's role, its shard or the mode has changed."""
        self.chosen = self._quorum = self._proposal = None
        self._term = 0
        self.followers.reset()
        self.claims.reset()
        self._waiting_since_ms = inf
        self._not_before_ms = self._nominated_until_ms = -inf
        self._highest_term = 0
        self._may_lose_data = self._core.now_ms < self._forced_until_ms and self._core.myself.is_primary
        self._set_behind(is_behind=False)

    def allow_data_loss(self) -> None:
        """Let this replica lead after the forced failover that is starting, whatever data it has."""
        self._forced_until_ms = self._core.now_ms + MANUAL_TIMEOUT_MS

    def may_fail_over(self) -> bool:
        """Return whether this replica can lead after a manual failover."""
        registry = self._core.durability
        is_forced = self._core.now_ms < self._forced_until_ms
        return registry.set_of(self._core.myself) is None or registry.is_intact() or is_forced

    def _step_down(self) -> None:
        self.chosen = self._quorum = self._proposal = None
        self._term = 0
        self._not_before_ms = self._core.now_ms + RETRY_MS * (0.5 + self._core.rng.random())

    def on_slots_lost(self, slots: int) -> None:
        """Withdraw the pending replies if some were computed under a claim that has now lost."""
        if self._core.durability.is_sync and not self.claims.is_confirmed(slots):
            self._core.emit(DiscardUncommitted("this node has lost slots before its claim was confirmed"))

    def deadline_ms(self) -> float:
        core = self._core
        if not self._is_active():
            return inf
        due_ms = min(self.followers.deadline_ms(), self.claims.deadline_ms())
        due_ms = min(due_ms, self._quorum.repeat_at_ms if self._quorum is not None else inf)
        for at_ms in (self._not_before_ms, self._commit_from_ms):
            if at_ms > core.now_ms:
                due_ms = min(due_ms, at_ms)
        return due_ms

    def _is_active(self) -> bool:
        myself = self._core.myself
        return self._core.durability.is_sync and myself.is_primary and not myself.is_witness

    def tick(self) -> None:
        """Advance the protocol, and emit `DurabilityChanged` if the data plane is affected."""
        core = self._core
        self.halt_reason = ""
        if self._is_active():
            self._advance()
            if core.health.has_served:
                self.claims.tick()
            self.followers.tick()
            self.halt_reason = self._find_halt_reason()
        elif core.durability.is_pending and core.myself.serves_slots:
            self.halt_reason = "not all members are known to support synchronous replication"
        status = self.can_commit(), self.halt_reason, self.followers.revision, core.durability.incarnation
        if status != self._status:
            self._status = status
            core.emit(DurabilityChanged())

    def _find_halt_reason(self) -> str:
        core = self._core
        proposal = self._proposal
        is_shrinking = proposal is not None and any(each not in proposal.in_sync_ids() for each in self.followers.ids())
        is_waiting = is_shrinking or not self.can_commit()
        self._waiting_since_ms = min(self._waiting_since_ms, core.now_ms) if is_waiting else inf
        if core.health.is_isolated:
            return "no quorum"
        if core.myself.is_behind:
            return "a replica has more data"
        if not core.health.has_served:
            return core.health.reason
        if core.now_ms - self._waiting_since_ms > core.config.node_timeout_ms:
            return "no majority has agreed on the in-sync set"
        return ""

    def _advance(self) -> None:
        core, registry = self._core, self._core.durability
        known = registry.set_of(core.myself)
        if self._term and known is not None and known.term > self._term:
            self._step_down()
        if self._quorum is not None and self._quorum.is_outdated():
            if self.chosen is None:
                self._step_down()  # The promises may not cover the new majorities.
            else:
                self._quorum = Quorum(core)
        if not self._term and self._may_prepare(known):
            self._prepare()
        if self._quorum is not None and self._proposal is None:
            self._collect_promises(self._quorum)
        if self.chosen is not None and self._quorum is None and not core.health.is_isolated:
            members = self.followers.wanted_members(self.chosen)
            if members != self.chosen.members:
                self._propose(replace(self.chosen, version=self.chosen.version + 1, members=members))
        if self._quorum is not None and self._proposal is not None:
            self._collect_acceptances(self._quorum, self._proposal)

    # Phase 1: promises

    def _may_prepare(self, known: SyncSet | None) -> bool:
        core = self._core
        if core.now_ms < self._not_before_ms or core.replication.loading() or not core.health.confirmed:
            return False
        # Without a set, the asynchronous rules decide whether a restarted primary has the best copy.
        return not core.myself.is_learner and (known is not None or core.health.has_served)

    def _prepare(self) -> None:
        core, registry = self._core, self._core.durability
        shard_id = core.myself.record.shard_id
        self._term = max(self._highest_term, registry.promised_term(shard_id), registry.epoch << TERM_BITS) + 1
        self._highest_term = self._term
        self._quorum = quorum = Quorum(core)
        self._reports = {}
        if registry.promise(core.myself, shard_id, self._term, quorum.membership):
            quorum.agreed[core.myself.id] = None

    def on_promise(self, sender: Node, message: Message) -> None:
        """Count a promise. The set that came with it has already been merged."""
        term, is_promised, promised_term, data_term, offset, incarnation, is_loading, is_leading = message.body
        if self._quorum is None or self._proposal is not None or term != self._term:
            return
        if is_promised:
            self._quorum.agreed[sender.id] = None
            if not is_loading:
                is_rival = is_leading and sender.record.shard_id == self._core.myself.record.shard_id
                self._reports[sender.id] = _Report((data_term, offset), incarnation, is_rival)
        elif promised_term >= term:
            self._on_preempted(promised_term)

    def _on_preempted(self, term: int) -> None:
        if self._core.durability.is_current(term):
            self._highest_term = max(self._highest_term, term)
        self._step_down()

    def _collect_promises(self, quorum: Quorum) -> None:
        core = self._core
        shard_id = core.myself.record.shard_id
        known = core.durability.set_of(core.myself)
        if quorum.is_reached():
            if known is None or core.durability.is_intact() or self._may_lose_data:
                self._take_over(known)
                return
            if self._has_best_copy(known, quorum):
                self._commit_from_ms = core.now_ms + LEASE_MS
                self._take_over(known)
                return
            self._nominate(known, quorum)
            self._leave_contested_shard(known)
        if self._quorum is quorum and quorum.is_due():
            body = (bytes.fromhex(shard_id), self._term, quorum.membership)
            quorum.ask(Kind.SYNC_PREPARE, body, (record_rumor(core.myself),), self._holders(known))

    def _holders(self, known: SyncSet | None) -> list[Node]:
        """Return the other nodes that may have data of this shard."""
        core = self._core
        listed = [core.nodes.get(node_id) for node_id, _ in known.members] if known is not None else []
        found = dict.fromkeys([*listed, *core.member_index.shard(core.myself.record.shard_id)])
        return [node for node in found if node is not None and node is not core.myself]

    def _has_all_reports(self, known: SyncSet, quorum: Quorum) -> bool:
        """Return whether every member has reported, and every other replica that is up, and none of them leads."""
        core, listed = self._core, dict(known.members)
        is_in_grace_period = core.now_ms - quorum.started_at_ms < core.config.rejoin_delay_ms
        for node in self._holders(known):
            report = self._reports.get(node.id)
            if report is not None and report.is_leading:
                return False
            is_up = core.now_ms - node.heard_at_ms < core.config.node_timeout_ms
            if report is None and (node.id in listed or is_up or (is_in_grace_period and not node.failed)):
                return False
        return True

    def _better_copies(self, known: SyncSet) -> list[Node]:
        """Return the nodes that have reported a higher position than this one's, the best first."""
        mine = self._core.replication.position(known.shard_id)
        reported = [node for node in self._holders(known) if node.id in self._reports]
        better = [node for node in reported if self._reports[node.id].position > mine]
        return sorted(better, key=lambda node: (self._reports[node.id].position, node.electable), reverse=True)

    def _has_best_copy(self, known: SyncSet, quorum: Quorum) -> bool:
        """Return whether this node has every committed write that any member still has."""
        return self._has_all_reports(known, quorum) and not self._better_copies(known)

    def _nominate(self, known: SyncSet, quorum: Quorum) -> None:
        """Ask a replica that has every committed write to take over. It makes the same checks after its election."""
        core = self._core
        if self._has_all_reports(known, quorum):
            candidates = self._better_copies(known)
        else:
            reported = [node for node in self._holders(known) if node.id in self._reports and not node.failed]
            intact = [node for node in reported if (node.id, self._reports[node.id].incarnation) in known.members]
            candidates = [node for node in intact if node.electable]
        nominee = next((node for node in candidates if node.primary_id == core.myself.id), None)
        self._set_behind(is_behind=nominee is not None)
        if nominee is not None and core.now_ms >= self._nominate_at_ms:
            self._nominate_at_ms = core.now_ms + NOMINATION_REPEAT_MS
            core.send_to(nominee, Kind.SYNC_NOMINATE, (), (record_rumor(core.myself),))

    def _set_behind(self, *, is_behind: bool) -> None:
        core = self._core
        if core.myself.is_behind != is_behind:
            if is_behind:
                core.log("warning", "This node may lack committed writes. Waiting for a replica to take over.")
            core.change_self(flags=core.myself.record.flags ^ BEHIND)

    def _leave_contested_shard(self, known: SyncSet) -> None:
        """Start a new shard if the leader of this one serves other slots, because they have no data in common."""
        core = self._core
        leader, report = core.nodes.get(known.leader_id), self._reports.get(known.leader_id)
        if leader is None or report is None or not (report.is_leading and leader.serves_slots):
            return
        if core.myself.owned and not leader.record.slots & core.myself.record.slots:
            core.log("warning", f"{leader.label} has the same shard ID but other slots. Taking a new shard ID.")
            core.roles.start_new_shard()

    def on_nomination(self, sender: Node, message: Message) -> None:
        if sender is self._core.my_primary():
            self._nominated_until_ms = self._core.now_ms + NOMINATION_MS

    def may_stand(self, primary: Node, known: SyncSet) -> bool:
        """Return whether this replica should stand for election in place of `primary`, which needs replacing."""
        core = self._core
        if primary.is_behind and not primary.failed:
            return core.now_ms < self._nominated_until_ms
        listed = dict(known.members)
        return core.durability.is_intact() or (core.myself.id in listed and primary.id not in listed)

    # Phase 2: acceptances

    def _take_over(self, known: SyncSet | None) -> None:
        """Propose the first set of the new term. It keeps the other members that can still follow this node."""
        core = self._core
        kept = () if known is None or self._may_lose_data else known.members
        members = [(core.myself.id, core.durability.incarnation)]
        for node_id, incarnation in kept:
            node = core.nodes.get(node_id)
            if node is not None and node is not core.myself:
                members.append((node_id, FORMER if node.failed else incarnation))
        self._set_behind(is_behind=False)
        self._commit_from_ms = max(self._commit_from_ms, self.followers.granted_until_ms)
        members = self.followers.prune_former_members(members)[:MEMBERS_MAX]
        self._propose(SyncSet(core.myself.record.shard_id, self._term, 1, tuple(members)))

    def _propose(self, sync_set: SyncSet) -> None:
        self._proposal = sync_set
        self._quorum = Quorum(self._core)
        self.followers.on_proposed(sync_set)

    def _collect_acceptances(self, quorum: Quorum, proposal: SyncSet) -> None:
        core = self._core
        if core.myself.id not in quorum.agreed:
            # Saving the set first is what stops this node from following an earlier leader again.
            if not core.durability.accept(core.myself, proposal, quorum.membership):
                self._on_preempted(core.durability.promised_term(proposal.shard_id))
                return
            quorum.agreed[core.myself.id] = None
        if quorum.is_reached():
            self._on_chosen(proposal)
        elif quorum.is_due():
            quorum.ask(Kind.SYNC_PROPOSE, (proposal.pack(), quorum.membership), (), [])

    def on_accepted(self, sender: Node, message: Message) -> None:
        term, version, is_accepted, promised_term = message.body
        proposal = self._proposal
        if self._quorum is None or proposal is None or (term, version) != (proposal.term, proposal.version):
            return
        if is_accepted:
            self._quorum.agreed[sender.id] = None
        elif promised_term > term:
            self._on_preempted(promised_term)

    def _on_chosen(self, sync_set: SyncSet) -> None:
        core = self._core
        if self.chosen is None:
            core.health.has_served = True
            self._may_lose_data, self._forced_until_ms = False, -inf
            self.followers.term_offset = COUNTER_MAX
            core.emit(TermStarted(sync_set.shard_id, sync_set.term))
        self.chosen = sync_set
        self._quorum = self._proposal = None
        self.followers.on_chosen(sync_set)
        core.log("notice", f"In-sync replicas: {', '.join(sync_set.in_sync_ids()[1:]) or 'none'}")
