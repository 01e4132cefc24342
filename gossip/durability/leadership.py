"""How a primary becomes its shard's *leader*, which writes under an epoch that it has won.

In async mode an election is enough. A restarted primary, and every primary in sync mode, asks the voters to promise it
a new epoch, and then lets `recovery.rule` choose among the shard's copies. If a replica's copy wins, the primary asks
it to take over and keeps its replicas from syncing. In sync mode the promises also bring the latest in-sync set, and
the primary leads once a set of its own has been chosen.
"""

from dataclasses import dataclass, replace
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
from ..model.transitions import Transitions
from ..model.view import ClusterView
from ..ownership.ballot import Ballot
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

RETRY_MS: Final = 20.0
NOMINATION_REPEAT_MS: Final = 100.0


@dataclass(slots=True)
class _Idle:
    """Asks nothing of the voters: a replica, a leader in async mode, or a primary between two attempts."""

    not_before_ms: float = -inf


@dataclass(slots=True)
class _Preparing:
    """Collects promises for a new epoch, and then compares the copies."""

    ballot: Ballot


@dataclass(slots=True)
class _Proposing:
    """Collects acceptances of `proposal`. If an earlier set has been `chosen`, it keeps leading under that."""

    ballot: Ballot
    proposal: SyncSet
    chosen: SyncSet | None


@dataclass(slots=True)
class _Leading:
    """Leads in sync mode."""

    chosen: SyncSet


_State = _Idle | _Preparing | _Proposing | _Leading
_TRANSITIONS: Final = Transitions[type](
    {
        # Any state becomes idle when the primary tries a later epoch, or its role, its shard or the mode changes.
        _Idle: {_Idle, _Preparing},  # The primary needs an epoch.
        _Preparing: {_Idle, _Proposing},  # Its copy has won. In async mode it starts the epoch, and is idle again.
        _Proposing: {_Idle, _Leading},  # A majority has accepted the set. The first set starts the epoch.
        _Leading: {_Idle, _Proposing},  # A replica joins or leaves the set.
    }
)


class Leadership:
    """The proposer for this node's shard.

    Attributes:
        is_recovering: Whether this is a primary whose copy has not been chosen yet, so that it serves no data.
        is_forced: Whether the operator has allowed this node to take over and lead without all committed writes.
        awaited: The copies that it is waiting for: to report, to become electable or to take over.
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
        self.followers = followers
        self.claims = claims
        self._state: _State = _Idle()
        self._started: EpochStarted | None = None
        """The epoch that this primary writes under."""

        # Why this primary needs a new epoch, and on what terms. These outlast failed attempts.
        self.is_recovering = has_restarted and self._myself.is_primary and not self._myself.is_witness
        self.awaited: list[Copy] = []
        self._is_outranked = False
        """Whether a replica has seen a later epoch than the started one."""
        self.is_forced = False
        self._may_drop_tail = False
        self._asked_at_ms = inf
        self._nominate_at_ms = self._commit_from_ms = -inf

        # What `tick` reports to the data plane.
        self.halt_reason = ""
        self._waiting_since_ms = inf
        self._status = (False, "", 0, view.boot)

    @property
    def chosen(self) -> SyncSet | None:
        """The set that a majority has accepted from this process, or None if it is not the leader."""
        return self._state.chosen if isinstance(self._state, (_Leading, _Proposing)) else None

    @property
    def may_be_leading(self) -> bool:
        """Whether this node is the leader, or could learn at any moment that it is."""
        if not self._registry.is_sync:
            return not self.is_recovering
        return isinstance(self._state, (_Leading, _Proposing))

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
        self._become_idle()
        self._started, self._is_outranked, self.awaited = None, False, []
        self.followers.reset()
        self.claims.reset()
        self._waiting_since_ms = self._asked_at_ms = inf
        self.is_forced &= self._myself.is_primary
        self._set_behind(is_behind=False)

    def require_new_epoch(self) -> None:
        """In sync mode, commit nothing more until this leader has a later epoch."""
        if self.chosen is not None:
            self._step_down()

    def may_fail_over(self) -> bool:
        """Return whether this replica could lead after a failover without comparing copies."""
        registry = self._registry
        return registry.set_of(self._myself) is None or registry.is_intact() or self.is_forced

    def on_slots_lost(self, slots: int) -> None:
        """Withdraw the pending replies if some were computed under a claim that has now lost."""
        if self._registry.is_sync and not self.claims.is_confirmed(slots):
            self._outbox.emit(DiscardUncommitted("this node has lost slots before its claim was confirmed"))

    def deadline_ms(self) -> float:
        if not self._is_active():
            return inf
        due_ms = min(self.followers.deadline_ms(), self.claims.deadline_ms()) if self._registry.is_sync else inf
        state, now_ms = self._state, self._clock.now_ms
        if isinstance(state, (_Preparing, _Proposing)):
            due_ms = min(due_ms, state.ballot.repeat_at_ms)
        elif isinstance(state, _Idle) and state.not_before_ms > now_ms:
            due_ms = min(due_ms, state.not_before_ms)
        return min(due_ms, self._commit_from_ms) if self._commit_from_ms > now_ms else due_ms

    def _is_active(self) -> bool:
        myself = self._myself
        return myself.is_primary and not myself.is_witness

    def tick(self) -> None:
        """Advance the protocol, and emit `DurabilityChanged` if the data plane is affected."""
        self.halt_reason = ""
        if self._is_active():
            if self._registry.is_sync:
                self.followers.tick()  # First, so that a stall of this node does not count against the followers.
            self._advance()
            if self._registry.is_sync:
                if self.is_recovering:
                    self.claims.reset()
                else:
                    self.claims.tick()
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
        self.is_recovering = self._may_drop_tail = self._is_outranked = self.is_forced = False
        self._asked_at_ms = inf
        self._outbox.emit(self._started)

    def _find_halt_reason(self) -> str:
        proposal = self._state.proposal if isinstance(self._state, _Proposing) else None
        is_shrinking = proposal is not None and any(each not in proposal.in_sync_ids() for each in self.followers.ids())
        is_waiting = is_shrinking or not self.can_commit()
        self._waiting_since_ms = min(self._waiting_since_ms, self._clock.now_ms) if is_waiting else inf
        if self._health.is_isolated:
            return "no quorum"
        if self.is_recovering:
            return self.recovery_reason()
        if self._clock.has_waited(self._waiting_since_ms, self._config.node_timeout_ms):
            return "no majority has agreed on the in-sync set"
        return ""

    # Transitions

    def _advance(self) -> None:
        """Run the current state and those that follow from it. A sole voter passes through all of them at once."""
        if not isinstance(self._state, _Idle):
            self._drop_outdated_votes(self._state)
        if isinstance(self._state, _Idle) and self._may_prepare(self._state):
            self._become_preparing()
        if isinstance(self._state, _Preparing):
            self._collect_promises(self._state.ballot)
        if isinstance(self._state, _Leading) and not self._health.is_isolated:
            chosen = self._state.chosen
            members = self.followers.wanted_members(chosen, can_commit=self.can_commit())
            if members != chosen.members:
                self._become_proposing(replace(chosen, version=chosen.version + 1, members=members))
        if isinstance(self._state, _Proposing):
            self._collect_acceptances(self._state.ballot, self._state.proposal)

    def _drop_outdated_votes(self, state: _Preparing | _Proposing | _Leading) -> None:
        epoch = state.chosen.epoch if isinstance(state, _Leading) else state.ballot.epoch
        known = self._registry.set_of(self._myself)
        if known is not None and known.epoch > epoch:
            self._step_down()
        elif not isinstance(state, _Leading) and state.ballot.digest != self._registry.membership_digest():
            if self.chosen is None:
                self._step_down()  # The promises may not cover the new majorities.
            else:
                state.ballot = self._open_ballot(epoch)

    def _enter(self, state: _State) -> None:
        _TRANSITIONS.move(type(self._state), type(state))
        self._state = state

    def _become_idle(self, not_before_ms: float = -inf) -> None:
        self._enter(_Idle(not_before_ms))

    def _become_preparing(self) -> None:
        taken = self._registry.promised_epoch(self._myself.record.shard_id)
        self._view.current_epoch = max(self._view.current_epoch, self._view.last_vote_epoch, taken) + 1
        self._asked_at_ms = min(self._asked_at_ms, self._clock.now_ms)
        self._enter(_Preparing(self._open_ballot(self._view.current_epoch)))

    def _become_proposing(self, sync_set: SyncSet) -> None:
        known = self._registry.set_of(self._myself)
        if known is not None and not all(sync_set.lists(node_id) for node_id, _ in known.members):
            # The dropped node is no longer required, so the voters must be able to tell if this node loses its writes.
            position = self._copies.position()
            synced = position._replace(offset=min(position.offset, self._replication.durable_offset()))
            self._records.change_self(shrink_position=synced)
        self._enter(_Proposing(self._open_ballot(sync_set.epoch), sync_set, self.chosen))
        self.followers.on_proposed(sync_set)

    def _become_leading(self, sync_set: SyncSet) -> None:
        if self.chosen is None:
            self.followers.epoch_offset = COUNTER_MAX
            self._start_epoch(sync_set.epoch)
        self._enter(_Leading(sync_set))
        self.followers.on_chosen(sync_set)
        self._outbox.log("notice", f"In-sync replicas: {', '.join(sync_set.in_sync_ids()[1:]) or 'none'}")

    def _step_down(self, taken_epoch: int = 0) -> None:
        """Try again after a random delay, with an epoch above `taken_epoch`."""
        self._view.current_epoch = max(self._view.current_epoch, taken_epoch)
        self.followers.on_stepped_down()
        wait_ms = self._clock.retry_delay_ms(RETRY_MS, len(self._view.nodes) - 1)
        self._become_idle(self._clock.now_ms + wait_ms * (0.5 + self._rng.random()))

    def _open_ballot(self, epoch: int) -> Ballot:
        return Ballot(self._clock, self._view, epoch, self._registry.quorum, self._registry.membership_digest())

    # Preparing

    def _may_prepare(self, state: _Idle) -> bool:
        if self._clock.now_ms < state.not_before_ms or self._replication.loading() or not self._health.confirmed:
            return False
        return not self._myself.is_learner and (self._registry.is_sync or self.is_recovering or self._is_outranked)

    def on_promise(self, sender: ClusterNode, message: Message) -> None:
        """Count a promise. The set and the report that came with it have already been merged."""
        epoch, is_promised, taken = message.body
        if not isinstance(self._state, _Preparing) or epoch != self._state.ballot.epoch:
            return
        if is_promised:
            self._state.ballot.granted.add(sender.id)
        elif taken >= epoch:
            self._step_down(taken)

    def _collect_promises(self, ballot: Ballot) -> None:
        registry, myself = self._registry, self._myself
        shard_id, known = myself.record.shard_id, registry.set_of(myself)
        if myself.id not in ballot.granted:
            if self._acceptor.promise(myself, shard_id, ballot.epoch, ballot.digest):
                ballot.granted.add(myself.id)
            elif self._view.last_vote_epoch >= ballot.epoch:
                self._step_down()
                return
        if ballot.is_won() and self._health.confirmed:
            if self.is_forced or (not self.is_recovering if known is None else registry.is_intact()):
                self._take_over(ballot.epoch, known)
            else:
                self._recover(ballot, known)
        if isinstance(self._state, _Preparing) and ballot.is_due():
            body = (bytes.fromhex(shard_id), ballot.epoch, ballot.digest)
            rumors = (registry.mode_rumor(), record_rumor(myself))
            for node in ballot.start_quorum_round(always_ask=self._copies.holders(myself)):
                self._outbox.send_to(node, Kind.PREPARE, body, rumors)

    def _recover(self, ballot: Ballot, known: SyncSet | None) -> None:
        """Lead, ask a replica to take over, or keep waiting."""
        choice = choose(self._copies.before_leading(self._asked_at_ms, ballot.granted))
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
            self._take_over(ballot.epoch, known)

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
        has_other_slots = leader.serves_slots and not leader.record.slots & self._myself.record.slots
        if is_rival and has_other_slots and self._myself.owned:
            self._outbox.log("warning", f"{leader.label} has the same shard ID but other slots. Taking a new shard ID.")
            self._records.change_self(shard_id=random_id(self._rng))  # The replicas adopt it.
            self.reset()

    def _take_over(self, epoch: int, known: SyncSet | None) -> None:
        """Start the new epoch or, in sync mode, propose its first set, with the members that can still follow."""
        self.awaited = []
        if not self._registry.is_sync:
            self._start_epoch(max(epoch, self._myself.config_epoch))
            self._become_idle()
            return
        kept = () if known is None or self.is_forced else known.members
        members = [(self._myself.id, self._registry.incarnation)]
        for node_id, incarnation in kept:
            node = self._view.nodes.get(node_id)
            if node is not None and node is not self._myself:
                members.append((node_id, FORMER if node.failed else incarnation))
        self._set_behind(is_behind=False)
        self._commit_from_ms = max(self._commit_from_ms, self.followers.granted_until_ms)
        members = self.followers.prune_former_members(members)[:MEMBERS_MAX]
        first = SyncSet(self._myself.record.shard_id, self._registry.mode_epoch, epoch, 1, tuple(members))
        self._become_proposing(first)

    # Proposing

    def _collect_acceptances(self, ballot: Ballot, proposal: SyncSet) -> None:
        if self._myself.id not in ballot.granted:
            # Saving the set first is what stops this node from following an earlier leader again.
            if not self._acceptor.accept(self._myself, proposal, ballot.digest):
                self._step_down(self._registry.promised_epoch(proposal.shard_id))
                return
            ballot.granted.add(self._myself.id)
        if ballot.is_won():
            self._become_leading(proposal)
        elif ballot.is_due():
            for node in ballot.start_quorum_round():
                body = proposal.pack(), ballot.digest
                self._outbox.send_to(node, Kind.SYNC_PROPOSE, body, (record_rumor(self._myself),))

    def on_accepted(self, sender: ClusterNode, message: Message) -> None:
        epoch, version, is_accepted, promised_epoch = message.body
        state = self._state
        if not isinstance(state, _Proposing) or (epoch, version) != (state.proposal.epoch, state.proposal.version):
            return
        if is_accepted:
            state.ballot.granted.add(sender.id)
        elif promised_epoch > epoch:
            self._step_down(promised_epoch)
