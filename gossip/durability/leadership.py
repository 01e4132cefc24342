"""How a primary becomes its shard's *leader*, which writes under an epoch that it has won.

In async mode an election is enough. A restarted primary, and every primary in sync mode, asks the voters to promise it
a new epoch, and then lets `recovery.rule` choose among the shard's copies. If a replica's copy wins, the primary asks
it to take over and keeps its replicas from syncing. In sync mode the promises also bring the latest in-sync set, and
the primary leads once a set of its own has been chosen.
"""

from __future__ import annotations

from dataclasses import replace
from math import inf
from typing import Final

from ..detection.cluster_state import Health
from ..model.config import ClusterConfig
from ..model.deltas import record_rumor
from ..model.effects import DiscardUncommitted, DurabilityChanged, EpochStarted
from ..model.interfaces import LocalReplication, Rng
from ..model.member import BEHIND, COUNTER_MAX, ClusterNode, random_id
from ..model.messages import Kind, Message
from ..model.position import LEADING, NO_DATA
from ..model.sync_set import FORMER, MEMBERS_MAX, SyncSet
from ..model.view import ClusterView
from ..ownership.key_migration import KeyMigration
from ..recovery.copies import Copies
from ..recovery.rule import Copy, choose
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records
from ..state.registry import Registry
from .acceptor import Acceptor
from .claims import ClaimConfirmation
from .followers import LEASE_MS, Followers
from .quorum import Quorum

RETRY_MS: Final = 20.0
NOMINATION_REPEAT_MS: Final = 100.0


class Leadership:
    """The proposer for this node's shard.

    Attributes:
        is_recovering: Whether this is a primary whose copy has not been chosen yet, so that it serves no data.
        awaited: The copies that it is waiting for: to report, to become electable or to take over.
        chosen: The set that a majority has accepted from this process, or None if it is not the leader.
        halt_reason: Why this primary cannot commit in sync mode for the time being and must reject commands, or "".
    """

    def __init__(
        self, config: ClusterConfig, rng: Rng, replication: LocalReplication, clock: Clock, view: ClusterView,
        outbox: Outbox, registry: Registry, records: Records, health: Health, copies: Copies,
        key_migration: KeyMigration, acceptor: Acceptor, followers: Followers, claims: ClaimConfirmation, *,
        has_restarted: bool,
    ) -> None:  # fmt: skip
        self._config = config
        self._rng = rng
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._records = records
        self._health = health
        self._copies = copies
        self._key_migration = key_migration
        self._acceptor = acceptor
        self._myself = view.myself
        self.is_recovering = has_restarted and self._myself.is_primary and not self._myself.is_witness
        self.awaited: list[Copy] = []
        self.followers = followers
        self.claims = claims
        self.chosen: SyncSet | None = None
        self.halt_reason = ""
        self._may_lose_data = False
        """Whether the operator has allowed this primary to lead without all committed writes."""
        self._forced_until_ms = -inf
        self._may_drop_tail = False
        self._started: EpochStarted | None = None
        """The epoch that this primary writes under."""
        self._is_outranked = False
        """Whether a replica has seen a later one."""
        self._ballot = 0
        """The epoch that the voters have been asked to promise, or 0."""
        self._asked_at_ms = inf
        self._quorum: Quorum | None = None
        self._proposal: SyncSet | None = None
        """The set that `_quorum` is about, or None while it collects promises."""
        self._not_before_ms = self._nominate_at_ms = -inf
        self._commit_from_ms = -inf
        self._waiting_since_ms = inf
        self._status = (False, "", 0, view.boot)

    @property
    def may_be_leading(self) -> bool:
        """Whether this node is the leader, or could learn at any moment that it is."""
        if not self._registry.is_sync:
            return not self.is_recovering
        return self.chosen is not None or self._proposal is not None

    def can_commit(self) -> bool:
        """Return whether writes that all followers have may be acknowledged."""
        is_ready = self.chosen is not None and self._clock.now_ms >= self._commit_from_ms
        return is_ready and self.claims.is_confirmed(self._myself.owned)

    def recovery_reason(self) -> str:
        """Return why this recovering primary does not serve yet."""
        if self._replication.loading():
            return "loading"
        if any(copy.position is None for copy in self.awaited):
            return "waiting for the other copies of the shard"
        return "a replica has more data" if self.awaited else "waiting for a new epoch"

    def admit_replica(self, node_id: str, epoch: int) -> bool:
        """Return whether a replica that has seen `epoch` may sync from this node.

        If its epoch is the later one, as after TAKEOVER in a partition, this leader asks for a new one.
        """
        if self._view.nodes.get(node_id) not in self._copies.holders(self._myself):
            return False  # One of the two may have an old nodes.conf, and their copies have not been compared.
        if self._started is None or self.is_recovering or (self._registry.is_sync and self.chosen is None):
            return False
        if self._started.epoch < epoch <= self._view.current_epoch and not self._is_outranked:
            self._is_outranked = True
            self._step_down()
            self._clock.mark_dirty()
        return self._started.epoch >= epoch

    def may_purge_slots_of(self, owner: ClusterNode) -> bool:
        """Return whether this primary may delete its keys of the slots that `owner` has taken.

        A successor in the same shard may yet lose its data and fall back on this copy, whose position would not show
        the deletions.
        """
        if not owner.agreed and owner.config_epoch <= self._copies.position().epoch:
            return False  # The claim may come from an old nodes.conf, and its owner may have released it since.
        return not self._registry.is_sync or owner.record.shard_id != self._myself.record.shard_id

    def on_role_changed(self, *, is_recovering: bool = False, may_drop_tail: bool = False) -> None:
        """Start over in a new role. See `EpochStarted` for `may_drop_tail`."""
        self.is_recovering, self._may_drop_tail = is_recovering, may_drop_tail
        self.reset()

    def reset(self) -> None:
        """Start over, because this node's role, its shard or the mode has changed."""
        self.chosen = self._quorum = self._proposal = self._started = None
        self._ballot, self._is_outranked, self.awaited = 0, False, []
        self.followers.reset()
        self.claims.reset()
        self._waiting_since_ms = self._asked_at_ms = inf
        self._not_before_ms = -inf
        self._may_lose_data = self._clock.now_ms < self._forced_until_ms and self._myself.is_primary
        self._set_behind(is_behind=False)

    def allow_data_loss(self, timeout_ms: float) -> None:
        """Let this replica lead after the forced failover that is starting, whatever data it has."""
        self._forced_until_ms = self._clock.now_ms + timeout_ms

    def may_fail_over(self) -> bool:
        """Return whether this replica could lead after a failover without comparing copies."""
        registry = self._registry
        is_forced = self._clock.now_ms < self._forced_until_ms
        return registry.set_of(self._myself) is None or registry.is_intact() or is_forced

    def _step_down(self) -> None:
        self.followers.on_stepped_down()
        self.chosen = self._quorum = self._proposal = None
        self._ballot = 0
        wait_ms = self._clock.retry_delay_ms(RETRY_MS, len(self._view.nodes) - 1)
        self._not_before_ms = self._clock.now_ms + wait_ms * (0.5 + self._rng.random())

    def on_slots_lost(self, slots: int) -> None:
        """Withdraw the pending replies if some were computed under a claim that has now lost."""
        if self._registry.is_sync and not self.claims.is_confirmed(slots):
            self._outbox.emit(DiscardUncommitted("this node has lost slots before its claim was confirmed"))

    def deadline_ms(self) -> float:
        if not self._is_active():
            return inf
        due_ms = min(self.followers.deadline_ms(), self.claims.deadline_ms()) if self._registry.is_sync else inf
        due_ms = min(due_ms, self._quorum.repeat_at_ms if self._quorum is not None else inf)
        for at_ms in (self._not_before_ms, self._commit_from_ms):
            if at_ms > self._clock.now_ms:
                due_ms = min(due_ms, at_ms)
        return due_ms

    def _is_active(self) -> bool:
        myself = self._myself
        return myself.is_primary and not myself.is_witness

    def tick(self) -> None:
        """Advance the protocol, and emit `DurabilityChanged` if the data plane is affected."""
        self.halt_reason = ""
        if self._is_active():
            self._advance()
            if self._registry.is_sync:
                if self.is_recovering:
                    self.claims.reset()
                else:
                    self.claims.tick()
                self.followers.tick()
                self.halt_reason = self._find_halt_reason()
            elif not self.is_recovering and not self._replication.loading():
                self._follow_config_epoch()
        status = self.can_commit(), self.halt_reason, self.followers.revision, self._registry.incarnation
        if status != self._status:
            self._status = status
            self._outbox.emit(DurabilityChanged())

    def _follow_config_epoch(self) -> None:
        """Write under each new config epoch, so that a replica's position shows whether it has the imported slots."""
        started, config_epoch = self._started, self._myself.config_epoch
        if started is None or started.config_epoch < config_epoch:
            self._start_epoch(max(config_epoch, self._copies.position().epoch))

    def _start_epoch(self, epoch: int) -> None:
        if self.is_recovering:
            self._key_migration.finish_inheriting()
        config_epoch = max(self._myself.config_epoch, self._copies.position().config_epoch)  # nodes.conf may be old.
        self._started = EpochStarted(self._myself.record.shard_id, config_epoch, epoch, self._may_drop_tail)
        self.is_recovering = self._may_drop_tail = self._is_outranked = self._may_lose_data = False
        self._forced_until_ms, self._asked_at_ms = -inf, inf
        self._outbox.emit(self._started)

    def _find_halt_reason(self) -> str:
        proposal = self._proposal
        is_shrinking = proposal is not None and any(each not in proposal.in_sync_ids() for each in self.followers.ids())
        is_waiting = is_shrinking or not self.can_commit()
        self._waiting_since_ms = min(self._waiting_since_ms, self._clock.now_ms) if is_waiting else inf
        if self._health.is_isolated:
            return "no quorum"
        if self.is_recovering:
            return self.recovery_reason()
        if self._clock.now_ms - self._waiting_since_ms > self._config.node_timeout_ms:
            return "no majority has agreed on the in-sync set"
        return ""

    def _advance(self) -> None:
        registry = self._registry
        known = registry.set_of(self._myself)
        if self._ballot and known is not None and known.epoch > self._ballot:
            self._step_down()
        if self._quorum is not None and self._quorum.is_outdated():
            if self.chosen is None:
                self._step_down()  # The promises may not cover the new majorities.
            else:
                self._quorum = Quorum(self._clock, self._view, self._outbox, self._registry)
        if not self._ballot and self._may_prepare():
            self._prepare()
        if self._quorum is not None and self._proposal is None:
            self._collect_promises(self._quorum)
        if self.chosen is not None and self._quorum is None and not self._health.is_isolated:
            members = self.followers.wanted_members(self.chosen, can_commit=self.can_commit())
            if members != self.chosen.members:
                self._propose(replace(self.chosen, version=self.chosen.version + 1, members=members))
        if self._quorum is not None and self._proposal is not None:
            self._collect_acceptances(self._quorum, self._proposal)

    # Phase 1: promises

    def _may_prepare(self) -> bool:
        if self._clock.now_ms < self._not_before_ms or self._replication.loading() or not self._health.confirmed:
            return False
        return not self._myself.is_learner and (self._registry.is_sync or self.is_recovering or self._is_outranked)

    def _prepare(self) -> None:
        taken = self._registry.promised_epoch(self._myself.record.shard_id)
        self._view.current_epoch = self._ballot = max(self._view.current_epoch, self._view.last_vote_epoch, taken) + 1
        self._asked_at_ms = min(self._asked_at_ms, self._clock.now_ms)
        self._quorum = Quorum(self._clock, self._view, self._outbox, self._registry)

    def on_promise(self, sender: ClusterNode, message: Message) -> None:
        """Count a promise. The set and the report that came with it have already been merged."""
        epoch, is_promised, taken = message.body
        if self._quorum is None or self._proposal is not None or epoch != self._ballot:
            return
        if is_promised:
            self._quorum.agreed[sender.id] = None
        elif taken >= epoch:
            self._on_preempted(taken)

    def _on_preempted(self, epoch: int) -> None:
        self._view.current_epoch = max(self._view.current_epoch, epoch)
        self._step_down()

    def _collect_promises(self, quorum: Quorum) -> None:
        registry, myself = self._registry, self._myself
        shard_id, known = myself.record.shard_id, registry.set_of(myself)
        if myself.id not in quorum.agreed:
            if self._acceptor.promise(myself, shard_id, self._ballot, quorum.membership):
                quorum.agreed[myself.id] = None
            elif self._view.last_vote_epoch >= self._ballot:
                self._step_down()
                return
        if quorum.is_reached() and self._health.confirmed:
            if self._may_lose_data or (not self.is_recovering if known is None else registry.is_intact()):
                self._take_over(known)
            else:
                self._recover(known, self._copies.before_leading(self._asked_at_ms, quorum.agreed))
        if self._quorum is quorum and quorum.is_due():
            body = (bytes.fromhex(shard_id), self._ballot, quorum.membership)
            quorum.ask(Kind.PREPARE, body, (registry.mode_rumor(), record_rumor(myself)), self._copies.holders(myself))

    def _recover(self, known: SyncSet | None, copies: list[Copy]) -> None:
        """Lead, ask a replica to take over, or keep waiting."""
        choice = choose(copies)
        winner, was_behind = choice.winner, self._myself.is_behind
        self.is_recovering = True
        self._wait_for(choice.awaited if winner is None or winner.is_primary else [winner])
        if winner is None:
            self._leave_contested_shard(known)
        elif not winner.is_primary:
            self._nominate(winner)
        elif was_behind:
            self._set_behind(is_behind=False)
            self._step_down()  # The nominee may have won a later epoch than the promised one.
        else:
            self._may_drop_tail = False
            self._commit_from_ms = self._clock.now_ms + LEASE_MS
            self._take_over(known)

    def _wait_for(self, copies: list[Copy]) -> None:
        was_outranked = any(copy.position is not None for copy in self.awaited)
        if not was_outranked and any(copy.position is not None for copy in copies):
            self._outbox.log("warning", "A replica has more data than this node. Waiting for it to take over.")
        self.awaited = copies

    def _nominate(self, copy: Copy) -> None:
        self._set_behind(is_behind=True)
        if self._clock.now_ms >= self._nominate_at_ms:
            self._nominate_at_ms = self._clock.now_ms + NOMINATION_REPEAT_MS
            body = tuple(copy.position or NO_DATA)
            self._outbox.send_to(self._view.nodes[copy.node_id], Kind.NOMINATE, body, (record_rumor(self._myself),))

    def _set_behind(self, *, is_behind: bool) -> None:
        if self._myself.is_behind != is_behind:
            self._records.change_self(flags=self._myself.record.flags ^ BEHIND, final_position=NO_DATA)

    def _leave_contested_shard(self, known: SyncSet | None) -> None:
        """Start a new shard if the leader of this one serves other slots, because they have no data in common."""
        leader = self._view.nodes.get(known.leader_id) if known is not None else None
        if leader is None or leader.copy is None or leader.copy_at_ms <= self._asked_at_ms:
            return
        is_rival = leader.copy.flags & LEADING and leader.record.shard_id == self._myself.record.shard_id
        if (
            is_rival
            and leader.serves_slots
            and self._myself.owned
            and not leader.record.slots & self._myself.record.slots
        ):
            self._outbox.log("warning", f"{leader.label} has the same shard ID but other slots. Taking a new shard ID.")
            self._records.change_self(shard_id=random_id(self._rng))  # The replicas adopt it.
            self.reset()

    # Phase 2: acceptances

    def _take_over(self, known: SyncSet | None) -> None:
        """Start the new epoch or, in sync mode, propose its first set, with the members that can still follow."""
        self.awaited = []
        if not self._registry.is_sync:
            self._start_epoch(max(self._ballot, self._myself.config_epoch))
            self._ballot, self._quorum = 0, None
            return
        kept = () if known is None or self._may_lose_data else known.members
        members = [(self._myself.id, self._registry.incarnation)]
        for node_id, incarnation in kept:
            node = self._view.nodes.get(node_id)
            if node is not None and node is not self._myself:
                members.append((node_id, FORMER if node.failed else incarnation))
        self._set_behind(is_behind=False)
        self._commit_from_ms = max(self._commit_from_ms, self.followers.granted_until_ms)
        members = self.followers.prune_former_members(members)[:MEMBERS_MAX]
        self._propose(SyncSet(self._myself.record.shard_id, self._registry.mode_epoch, self._ballot, 1, tuple(members)))

    def _propose(self, sync_set: SyncSet) -> None:
        self._proposal = sync_set
        self._quorum = Quorum(self._clock, self._view, self._outbox, self._registry)
        self.followers.on_proposed(sync_set)

    def _collect_acceptances(self, quorum: Quorum, proposal: SyncSet) -> None:
        if self._myself.id not in quorum.agreed:
            # Saving the set first is what stops this node from following an earlier leader again.
            if not self._acceptor.accept(self._myself, proposal, quorum.membership):
                self._on_preempted(self._registry.promised_epoch(proposal.shard_id))
                return
            quorum.agreed[self._myself.id] = None
        if quorum.is_reached():
            self._on_chosen(proposal)
        elif quorum.is_due():
            quorum.ask(Kind.SYNC_PROPOSE, (proposal.pack(), quorum.membership), (), [])

    def on_accepted(self, sender: ClusterNode, message: Message) -> None:
        epoch, version, is_accepted, promised_epoch = message.body
        proposal = self._proposal
        if self._quorum is None or proposal is None or (epoch, version) != (proposal.epoch, proposal.version):
            return
        if is_accepted:
            self._quorum.agreed[sender.id] = None
        elif promised_epoch > epoch:
            self._on_preempted(promised_epoch)

    def _on_chosen(self, sync_set: SyncSet) -> None:
        if self.chosen is None:
            self.followers.epoch_offset = COUNTER_MAX
            self._start_epoch(sync_set.epoch)
        self.chosen = sync_set
        self._quorum = self._proposal = None
        self.followers.on_chosen(sync_set)
        self._outbox.log("notice", f"In-sync replicas: {', '.join(sync_set.in_sync_ids()[1:]) or 'none'}")
