"""The candidate's side of automatic and manual failovers. `voting` has the voter's side.

This is Redis's epoch scheme with three changes. A replica that knows it has the most data starts at once. Voters
send explicit rejections, so an election needs no timeout, and a lost one is retried after a short delay. When many
primaries fail together, each shard uses its own epochs, so their elections do not compete.
"""

from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from ..detection.cluster_state import Health
from ..detection.detector import Detector
from ..durability.leadership import Leadership
from ..model.config import ClusterConfig
from ..model.interfaces import LocalReplication, Rng
from ..model.member import NEVER, ClusterNode
from ..model.messages import Kind, Message, Rumor, RumorKind
from ..model.position import Position
from ..model.stats import FailoverRecord
from ..model.transitions import Transitions
from ..model.view import ClusterView
from ..ownership.ballot import Ballot
from ..ownership.slot_handoff import SlotHandoff
from ..ownership.voting import EPOCH_STEP, Voter, slot_rumors, slots_digest
from ..recovery.copies import Copies
from ..recovery.rule import Choice, Copy, choose
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry
from .manual import MANUAL_TIMEOUT_MS, FailoverPause
from .roles import Roles

MANUAL_POLL_MS = 2
MANUAL_REPEAT_MS = 10
RANK_WAIT_MS = 60
"""How long a replica waits for its siblings' current positions before it uses the last known ones."""
RANK_DELAY_MS = 100
"""The delay of an election for each sibling that ranks higher."""
YIELD_MS = 10_000
"""How long a replica lets a sibling with a better copy try first. The sibling may be unable to reach the voters."""
NOMINATION_MS = 1000
"""How long a restarted primary's request to take over stays valid. The primary repeats it."""
JITTER_MS = 30
RETRY_BASE_MS = 40
RETRY_MAX_MS = 2000


@dataclass(slots=True)
class _Idle:
    """Does not stand for election, or is between two attempts."""

    not_before_ms: float = NEVER


@dataclass(slots=True)
class _Waiting:
    """Waits for its siblings' positions until `until_ms`, and then for the `rank` siblings that go first."""

    until_ms: float
    rank: int = 0


@dataclass(slots=True)
class _Asking:
    """Collects votes.

    Attributes:
        ballot: Its digest is that of the claimed slots.
        updated: The voters that have been sent this node's slot records and asked again in this round.
    """

    ballot: Ballot
    updated: set[str] = field(default_factory=set)


_TRANSITIONS: Final = Transitions[type](
    {
        _Idle: {_Idle, _Waiting},
        _Waiting: {_Idle, _Waiting, _Asking},  # It waits again while a sibling has a better copy.
        _Asking: {_Idle},  # It has won, has lost, or is no longer needed.
    }
)


@dataclass(slots=True)
class _Manual:
    """The replica's state during a manual failover."""

    nonce: int
    started_at_ms: float
    ready: bool
    repeat_at_ms: float
    target_offset: int | None = None
    boot: int = 0
    """The boot ID of the primary process that paused writes."""
    config_epoch: int = 0
    """The primary's epoch when it paused writes. A higher one means that it may have resumed them."""
    stages: dict[str, float] = field(default_factory=dict)

    @property
    def is_forced(self) -> bool:
        return self.ready and self.target_offset is None


class Election:
    """Runs this replica's elections and manual failovers."""

    def __init__(
        self, config: ClusterConfig, rng: Rng, replication: LocalReplication, clock: Clock, view: ClusterView,
        outbox: Outbox, registry: Registry, detector: Detector, health: Health, copies: Copies, handoff: SlotHandoff,
        voter: Voter, leadership: Leadership, roles: Roles, pause: FailoverPause,
    ) -> None:  # fmt: skip
        self._config = config
        self._rng = rng
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._detector = detector
        self._health = health
        self._copies = copies
        self._handoff = handoff
        self._voter = voter
        self._leadership = leadership
        self._roles = roles
        self._myself = view.myself
        self.pause = pause
        self._state: _Idle | _Waiting | _Asking = _Idle()
        self._attempts = 0
        self._yielding_since_ms = NEVER
        self._nominated_at_ms = NEVER
        self._manual: _Manual | None = None
        self._epoch_floor = 0
        """The highest epoch that this node has tried, or that a rejecting voter has closed."""

    @property
    def is_busy(self) -> bool:
        """Whether this node has an election or a manual failover in progress."""
        return not isinstance(self._state, _Idle) or self._manual is not None

    @property
    def is_standing(self) -> bool:
        """Whether votes that have been cast could still promote this node."""
        return isinstance(self._state, _Asking)

    def is_idle(self) -> bool:
        """Return whether there is nothing for `tick` to do."""
        return not (self.pause.is_active or self.is_busy or self._attempts or self._wants_election())

    def deadline_ms(self) -> float:
        due = [self.pause.deadline_ms()]
        if self._manual:
            wait_ms = MANUAL_POLL_MS if self._manual.target_offset is not None else MANUAL_REPEAT_MS
            due.append(self._clock.now_ms + wait_ms)
        if not isinstance(self._state, _Idle) or self._wants_election():
            due.append(self._next_step_ms())
        return min(due)

    def _next_step_ms(self) -> float:
        state = self._state
        if isinstance(state, _Idle):
            return max(state.not_before_ms, self._fenced_at_ms())
        if isinstance(state, _Waiting):
            return state.until_ms + state.rank * self._clock.stretch_ms(RANK_DELAY_MS)
        return state.ballot.repeat_at_ms

    def tick(self) -> None:
        self.pause.tick()
        if self._manual is not None:
            self._tick_manual(self._manual)
        if not self._wants_election():
            self._become_idle()
            self._attempts, self._yielding_since_ms = 0, NEVER
            return
        primary, now_ms = self._view.my_primary(), self._clock.now_ms
        assert primary is not None
        if isinstance(self._state, _Idle) and now_ms >= self._next_step_ms():
            self._become_waiting(primary)
        if isinstance(self._state, _Waiting):
            self._state.rank = len(self._rivals())
            if self._manual is not None or now_ms >= self._next_step_ms() or self._is_known_best(primary):
                self._become_asking(primary)
        if isinstance(self._state, _Asking):
            self._count(self._state.ballot, primary)
        if isinstance(self._state, _Asking) and self._state.ballot.is_due():
            self._ask_voters(self._state, primary)

    def _enter(self, state: _Idle | _Waiting | _Asking) -> None:
        _TRANSITIONS.move(type(self._state), type(state))
        self._state = state

    # Candidacy

    def _wants_election(self) -> bool:
        primary = self._view.my_primary()
        if (
            primary is None
            or not self._view.leads_shard(primary)
            or self._myself.is_learner
            or self._copies.is_shutting_down
        ):
            return False
        manual = self._manual if self._leadership.may_fail_over() else None
        if manual is not None and (manual.ready or (manual.target_offset is not None and self._replication.in_sync())):
            return True  # Collect votes while the last writes arrive, because clients are waiting.
        return self._can_replace(primary)

    def _can_replace(self, primary: ClusterNode) -> bool:
        """Return whether `primary` needs replacing and this replica is eligible."""
        if not primary.replaceable or self._handoff.may_have_unseen_claim(primary):
            return False
        if not primary.failed:
            return not self._clock.has_waited(self._nominated_at_ms, NOMINATION_MS)
        return any(copy.node_id == self._myself.id for copy in self.choice().candidates)

    def choice(self) -> Choice:
        """Return the choice among the shard's copies if this replica's primary has failed, or else an empty one."""
        primary = self._view.my_primary()
        return choose(self._copies.after_failure(primary) if primary is not None and primary.failed else [])

    def on_nomination(self, sender: ClusterNode, message: Message) -> None:
        """Stand for election at the primary's request, if this node still has the copy that was chosen."""
        copy = self._copies.describe(self._myself, sender)
        if sender is self._view.my_primary() and copy.can_lead and copy.position == Position(*message.body):
            self._nominated_at_ms = self._clock.now_ms

    def _fenced_at_ms(self) -> float:
        """Return when the failed primary is sure to have stopped acknowledging writes.

        A primary that is marked FAIL may still be running, and an election would lose the writes that it goes on
        acknowledging. The replication link shows whether this replica has to wait:

        - The link is closed, as after a crash. The replica does not wait.
        - The link is still open, so a firewall may hide the primary. The primary needs a node timeout to notice that.
        - The link has come up since the failure. The primary is back, and gets a node timeout to refute its FAIL mark.
        """
        primary = self._view.my_primary()
        if primary is None or not primary.failed or self._manual is not None or not self._replication.in_sync():
            return NEVER
        if self._registry.is_intact():
            return NEVER  # The primary cannot acknowledge anything without this replica.
        if self._copies.synced_at_ms > primary.failed_at_ms:
            return self._copies.synced_at_ms + self._config.node_timeout_ms
        return min(primary.contact_at_ms, primary.failed_at_ms) + self._config.node_timeout_ms

    def _siblings(self, primary: ClusterNode) -> list[ClusterNode]:
        """Return the other electable replicas that are alive."""
        replicas = self._view.member_index.replicas_of(primary.id)
        return [node for node in replicas if node is not self._myself and node.electable and not node.failed]

    def _rivals(self) -> list[Copy]:
        """Return the candidates that rank higher than this replica in an automatic election."""
        candidates = self.choice().candidates if self._manual is None else []
        return [*takewhile(lambda copy: copy.node_id != self._myself.id, candidates)]

    def _is_known_best(self, primary: ClusterNode) -> bool:
        """Return whether this replica was nominated, or ranks first after all siblings have reported the failure."""
        return all(node.copy_at_ms >= primary.failed_at_ms for node in self._siblings(primary)) and not self._rivals()

    def _yield_to_siblings(self, primary: ClusterNode) -> bool:
        """Return whether to wait for a sibling with a better copy. If so, ask for its current position.

        If this replica won, the sibling's later writes would be overwritten. The delay by rank is not enough to prevent
        that, because the sibling's first attempts can fail. The wait ends after YIELD_MS, because the sibling may be
        unable to reach the voters. That time starts again while this replica reaches no majority either.
        """
        if not (better := self._list_better_copies(primary)):
            self._yielding_since_ms = NEVER
            return False
        reachable = sum(not voter.failed and not self._detector.evidence(voter) for voter in self._view.voters())
        if self._yielding_since_ms == NEVER or reachable < self._view.majority():
            self._yielding_since_ms = self._clock.now_ms
        if self._clock.has_waited(self._yielding_since_ms, YIELD_MS):
            return False
        for node in better:
            self._detector.probe(node)
        return True

    def _list_better_copies(self, primary: ClusterNode) -> list[ClusterNode]:
        if primary.failed or self._manual is not None:
            mine = self._copies.describe(self._myself, primary)
            return [self._view.nodes[copy.node_id] for copy in self._rivals() if copy.is_better_than(mine)]
        # 1. The restarted primary nominates this replica while C is marked FAIL. 2. C returns with later data.
        others = (node for node in self._copies.holders(primary) if node not in (primary, self._myself))
        return [node for node in others if not node.failed and node.position > self._copies.position()]

    def _become_waiting(self, primary: ClusterNode) -> None:
        wait_ms = 0.0
        if self._manual is None:
            for sibling in self._siblings(primary) if primary.failed else ():
                self._outbox.send_to(sibling, Kind.GOSSIP, (), _fail_rumors(primary))
            if not self._is_known_best(primary):
                wait_ms = self._clock.retry_delay_ms(RANK_WAIT_MS) + self._rng.random() * JITTER_MS
        self._enter(_Waiting(self._clock.now_ms + wait_ms))

    def _next_epoch(self, primary: ClusterNode) -> int:
        """Choose the epoch for an election.

        Normally it is above all known epochs, with a gap for one that an unreachable node may have taken. If several
        primaries have failed, all their candidates would choose the same one. Each then uses only epochs that are
        congruent to its shard's position in the slot map.
        """
        floor = max(self._epoch_floor, primary.config_epoch, primary.reserved_epoch, self._voter.floor)
        floor = max(floor, self._copies.position().epoch)
        if self._manual is not None or sum(bool(node.owned) for node in self._view.failed.values()) < 2:
            return max(self._view.current_epoch, floor) + EPOCH_STEP
        owners = [node for node in self._view.nodes.values() if node.owned]
        first = primary.owned & -primary.owned
        place = sum(node.owned & -node.owned < first for node in owners)
        used = {node.config_epoch for node in owners}
        floor = max(floor, self._detector.pre_failure_epoch) + EPOCH_STEP - 1
        epoch = floor + 1 + (place - floor - 1) % len(owners)
        while epoch in used or not self._voter.is_epoch_open(epoch):
            epoch += len(owners)
        return epoch

    def _become_asking(self, primary: ClusterNode) -> None:
        if self._yield_to_siblings(primary):
            self._enter(_Waiting(self._clock.now_ms))
            return
        epoch = self._next_epoch(primary)
        ballot = Ballot(self._clock, self._view, epoch, self._view.majority, slots_digest(primary.owned))
        self._enter(_Asking(ballot))
        self._view.current_epoch = max(self._view.current_epoch, epoch)
        self._outbox.stats.record_election_start(epoch, self._clock.now_ms)
        self._outbox.log("notice", f"Starting a failover election for epoch {epoch}.")
        # A blocked replica still asks the others, because its request makes the source override its offer.
        is_blocked = self._manual is not None and self._handoff.blocks_manual_failover(primary)
        if self._voter.can_vote() and not is_blocked:
            self._voter.vote_for_replica(epoch, self._myself, primary)
            ballot.granted.add(self._myself.id)
        else:
            ballot.refused.add(self._myself.id)
        self._outbox.persist()

    def _ask_voters(self, state: _Asking, primary: ClusterNode) -> None:
        state.updated.clear()
        for voter in state.ballot.start_full_round():
            if not voter.failed:
                self._ask(voter, state.ballot, primary)

    def _ask(self, voter: ClusterNode, ballot: Ballot, primary: ClusterNode, rumors: tuple[Rumor, ...] = ()) -> None:
        raw, is_manual = bytes.fromhex(primary.id), self._manual is not None
        body = (ballot.epoch, raw, primary.config_epoch, ballot.digest, is_manual, self._needed_pause())
        self._outbox.send_to(voter, Kind.AUTH_REQUEST, body, rumors + _fail_rumors(primary))

    def _needed_pause(self) -> int:
        """Return the nonce of the primary's pause, if this replica's manual failover relies on one, or else 0."""
        return self._manual.nonce if self._manual is not None and self._manual.target_offset is not None else 0

    def on_ack(self, sender: ClusterNode, message: Message) -> None:
        state = self._state
        if isinstance(state, _Asking) and message.body[0] == state.ballot.epoch and sender.id in self._view.voter_ids():
            state.ballot.add_vote(sender, has_offer=message.body[1])
            if state.ballot.is_won():
                self.tick()

    def on_nack(self, sender: ClusterNode, message: Message) -> None:
        """Handle a rejected vote request. If the slot maps differed, one of the two nodes has just been updated."""
        epoch, floor, slots_differ = message.body
        state, primary = self._state, self._view.my_primary()
        if not isinstance(state, _Asking) or epoch != state.ballot.epoch or primary is None:
            return
        self._epoch_floor = max(self._epoch_floor, floor)
        if not slots_differ:
            state.ballot.refused.add(sender.id)
        elif sender.id not in state.updated and slots_digest(primary.owned) == state.ballot.digest:
            state.updated.add(sender.id)
            self._ask(sender, state.ballot, primary, slot_rumors(self._view, primary))
        self.tick()

    def _retry_later(self, ballot: Ballot, outcome: str) -> None:
        self._epoch_floor = max(self._epoch_floor, ballot.epoch)
        wait_ms = self._clock.retry_delay_ms(min(RETRY_BASE_MS * 2**self._attempts, RETRY_MAX_MS))
        self._attempts = min(self._attempts + 1, 16)
        self._become_idle(outcome, self._clock.now_ms + wait_ms * (0.25 + self._rng.random()))

    def _count(self, ballot: Ballot, primary: ClusterNode) -> None:
        """Promote this replica if the ballot is won and its votes are still valid.

        Votes can arrive arbitrarily late. They are void if the primary has meanwhile reached the ballot's epoch or
        changed its slots. A manual failover that relies on paused writes also needs the primary's own vote, which shows
        that the pause has not ended.
        """
        epoch, manual = ballot.epoch, self._manual
        needs_primary = self._needed_pause() != 0 and not self._can_replace(primary)
        if ballot.is_lost() or (needs_primary and primary.id in ballot.refused):
            self._retry_later(ballot, "refused")
            return
        is_outdated = max(primary.config_epoch, self._copies.position().epoch) >= epoch
        has_failed_again = manual is None and primary.failed_at_ms > ballot.started_at_ms
        if is_outdated or has_failed_again or slots_digest(primary.owned) != ballot.digest:
            self._retry_later(ballot, "abandoned")  # The votes were for an earlier state of the primary.
            return
        # 1. This node freezes with the votes in its socket, and is marked FAIL. 2. The primary returns, and leads.
        # 3. This node resumes. It has to hear of the primary before it counts the votes.
        if not ballot.is_won() or not self._health.confirmed:
            return
        if needs_primary and not (manual is not None and manual.ready and primary.id in ballot.granted):
            return
        if self._yield_to_siblings(primary):
            self._retry_later(ballot, "abandoned")
            return
        votes = ballot.count_votes()
        self._outbox.log("notice", "Failover election won: I'm the new master.")
        self._outbox.stats.record_election_end("won", votes, self._clock.now_ms)
        is_forced = manual is not None and manual.target_offset is None
        may_drop_tail = not is_forced and not primary.is_behind and self._yielding_since_ms == NEVER
        self._promote(primary, epoch, votes, has_offer=ballot.overrides_offer, may_drop_tail=may_drop_tail)

    def _promote(
        self, primary: ClusterNode, epoch: int, votes: int | None, *, has_offer: bool, may_drop_tail: bool
    ) -> None:
        self._outbox.stats.last_failover = self._build_timeline(primary, epoch, votes)
        claim_epoch = epoch if has_offer or self._voter.has_offer(primary) else primary.record.claim_epoch
        self._roles.promote(epoch, votes, claim_epoch=claim_epoch, may_drop_tail=may_drop_tail)

    # Manual failover

    def take_over(self, primary: ClusterNode) -> None:
        """Replace this replica's primary without a vote (CLUSTER FAILOVER TAKEOVER)."""
        self._promote(primary, self._view.max_epoch() + 1, None, has_offer=False, may_drop_tail=False)

    def start_manual(self, *, force: bool) -> None:
        """Start CLUSTER FAILOVER on this replica. With `force`, the primary is not asked to pause writes."""
        if self._manual is not None and self.is_standing and force == self._manual.is_forced:
            return  # On slow machines, a caller that repeats the command would otherwise never let it finish.
        self.reset()
        now_ms = self._clock.now_ms
        self._manual = _Manual(self._rng.getrandbits(32) | 1, now_ms, force, now_ms, stages={"requested": now_ms})
        self.tick()

    def request_manual(self, replica: ClusterNode, primary_id: str, config_epoch: int) -> None:
        """Ask `replica`, which may be this node, to replace its primary in a manual failover.

        The request may be lost and is safe to repeat: it is void once the primary or its epoch has changed.
        """
        if replica is self._myself:
            self._start_requested(primary_id, config_epoch)
        else:
            self._outbox.send_to(replica, Kind.MF_REQUEST, (bytes.fromhex(primary_id), config_epoch))

    def on_manual_request(self, sender: ClusterNode, message: Message) -> None:
        self._start_requested(message.body[0].hex(), message.body[1])

    def _start_requested(self, primary_id: str, config_epoch: int) -> None:
        primary = self._view.my_primary()
        if primary is None or primary.id != primary_id or primary.config_epoch != config_epoch:
            return
        if (
            self._myself.electable
            and not self.is_busy
            and not self._copies.is_shutting_down
            and self._replication.in_sync()
        ):
            self._outbox.log("notice", "Manual failover requested over the cluster bus.")
            self.start_manual(force=False)

    def _tick_manual(self, manual: _Manual) -> None:
        primary = self._view.my_primary()
        if self._clock.has_waited(manual.started_at_ms, MANUAL_TIMEOUT_MS) or primary is None:
            self._outbox.log("warning", "Manual failover timed out.")
            self.cancel_manual()
        elif manual.target_offset is not None and (
            primary.boot != manual.boot or primary.config_epoch > manual.config_epoch
        ):
            self._outbox.log("notice", "The master may have resumed writes. Restarting the manual failover.")
            self._restart_manual(manual)
        elif manual.ready:
            return
        elif primary.failed:
            # This replica has not caught up, so a sibling may have more. An automatic election compares the copies.
            self._outbox.log("warning", "Manual failover aborted, because the master has failed.")
            self.cancel_manual()
        elif manual.target_offset is not None:
            if self._replication.in_sync() and self._replication.offset() >= manual.target_offset:
                self._outbox.log("notice", "All master replication stream processed, manual failover can start.")
                manual.ready = True
                manual.stages["caught_up"] = self._clock.now_ms
        elif self._clock.now_ms >= manual.repeat_at_ms and self._leadership.may_fail_over():
            manual.repeat_at_ms = self._clock.now_ms + MANUAL_REPEAT_MS
            self._outbox.send_to(primary, Kind.MF_START, (manual.nonce,))

    def cancel_manual(self) -> None:
        """Give up this replica's manual failover, if any, and let the primary resume writes."""
        if self._manual is None:
            return
        if (primary := self._view.my_primary()) is not None:
            self._outbox.send_to(primary, Kind.MF_CANCEL, (self._manual.nonce,))
        self._manual, self._leadership.is_forced = None, False
        self._become_idle()

    def _restart_manual(self, manual: _Manual) -> None:
        manual.ready, manual.target_offset = False, None
        manual.repeat_at_ms = self._clock.now_ms
        self._become_idle()

    def on_link_lost(self) -> None:
        """Restart a manual failover, because the primary may have restarted and resumed writes."""
        if self._manual is not None and self._manual.target_offset is not None:
            self._restart_manual(self._manual)

    def on_manual_offset(self, sender: ClusterNode, message: Message) -> None:
        nonce, offset, config_epoch = message.body
        manual = self._manual
        if manual is None or manual.nonce != nonce or sender is not self._view.my_primary():
            return
        if manual.target_offset is None:
            manual.target_offset, manual.boot, manual.config_epoch = offset, sender.boot, config_epoch
            manual.stages["paused"] = self._clock.now_ms
            self.tick()

    def _become_idle(self, outcome: str = "abandoned", not_before_ms: float = NEVER) -> None:
        if isinstance(self._state, _Asking):
            self._outbox.stats.record_election_end(outcome, len(self._state.ballot.granted), self._clock.now_ms)
        self._enter(_Idle(not_before_ms))

    def _build_timeline(self, primary: ClusterNode, epoch: int, votes: int | None) -> FailoverRecord:
        """Return the record of the promotion that is happening now."""
        manual = self._manual
        stages: dict[str, float] = {}
        if votes is None:
            kind = "takeover"
        elif manual is not None and manual.ready:
            kind = "manual" if "paused" in manual.stages else "forced"
            stages.update(manual.stages)
        else:
            kind = "automatic"
            seen = {"suspected": primary.suspected_at_ms, "failed": primary.failed_at_ms}
            stages.update((stage, at_ms) for stage, at_ms in seen.items() if at_ms != NEVER)
        if self.is_standing and self._outbox.stats.last_election is not None:
            stages["election"] = self._outbox.stats.last_election.started_ms
        stages["elected"] = self._clock.now_ms
        stages = dict(sorted(stages.items(), key=lambda stage: stage[1]))
        return FailoverRecord(kind, primary.id, epoch, votes or 0, stages)

    def reset(self) -> None:
        """Abandon any election or manual failover, because this node's role is changing."""
        self.pause.end()
        self._become_idle()
        self._manual, self._nominated_at_ms = None, NEVER
        self._attempts, self._yielding_since_ms = 0, NEVER


def _fail_rumors(primary: ClusterNode) -> tuple[Rumor, ...]:
    return ((int(RumorKind.FAIL), bytes.fromhex(primary.id), primary.record.version),) if primary.failed else ()
