"""Choose each version of the catalog with two ballots: Paxos, as for an in-sync set.

Two nodes may change the catalog at once, but a version must have only one content. So a change takes three steps:

1. The proposer collects promises for an epoch. A member that has promised supports no earlier epoch.
2. The proposer's driver saves a *proposal* under that epoch, and the other members fetch the proposal.
3. The proposer counts the members that have saved the proposal. Once they are a majority, the version is chosen.

After a join or a removal, a majority of the new members may lack a version that the earlier members have chosen. So a
node *catches up* before it proposes again. That also shows that the earlier members can no longer form a majority.
docs/internals/catalog.md has the argument.
"""

from enum import Enum, auto
from hashlib import blake2b
from math import inf
from typing import Final

from ..membership.removals import Removals
from ..model.deltas import record_rumor
from ..model.effects import CatalogsChanged
from ..model.errors import Dropped
from ..model.interfaces import Rng
from ..model.member import COUNTER_STEP_MAX, CatalogStamp, ClusterNode, pack
from ..model.messages import Kind, Message
from ..model.nodes_conf import CatalogVote
from ..model.transitions import Transitions
from ..model.view import ClusterView
from ..ownership.ballot import Ballot
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records

FIRST_EPOCH: Final = 1 << 56
"""Above those of version 0.3.0. The catalog counts its own epochs, so that its changes cannot disturb an election."""
EPOCH_STEP_MAX: Final = 256
"""The step is random, because two proposers that ask for the same epoch both lose."""
RETRY_MS: Final = 10.0
RETRY_MAX_MS: Final = 2000.0
BACKOFF_FACTOR: Final = 4
"""A whole change takes about this many times as long as the round in which a proposer loses."""
SETTLE_PER_MEMBER_MS: Final = 10.0
ABANDONED_MS: Final = 3000.0
"""How long a proposer may be silent before the members that hold its proposal finish the change."""


class State(Enum):
    IDLE = auto()
    CATCHING_UP = auto()
    PREPARING = auto()
    PREPARED = auto()  # The driver has to save a proposal under the ballot's epoch.
    PROPOSING = auto()
    CHOSEN = auto()  # The driver has to apply the proposal, and save the new version.


TRANSITIONS: Final = Transitions(
    {
        State.IDLE: {State.IDLE, State.CATCHING_UP, State.PREPARING},
        State.CATCHING_UP: {State.IDLE},
        State.PREPARING: {State.IDLE, State.PREPARED},
        State.PREPARED: {State.IDLE, State.PROPOSING},
        State.PROPOSING: {State.IDLE, State.CHOSEN},
        State.CHOSEN: {State.IDLE},
    }
)
_ASKING: Final = (State.CATCHING_UP, State.PREPARING, State.PROPOSING)


class CatalogAgreement:
    """The voter and the proposer of one node. The driver reads `state` after each `CatalogsChanged`."""

    def __init__(
        self, rng: Rng, clock: Clock, view: ClusterView, outbox: Outbox, records: Records, removals: Removals,
        saved: CatalogVote,
    ) -> None:  # fmt: skip
        self._rng = rng
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._records = records
        self._removals = removals
        self._myself = view.myself
        self._promised_epoch = max(FIRST_EPOCH, saved.promised_epoch, self._stamp.proposal_epoch)
        self._promised_to: int | None = -1
        """The boot ID of the proposer with the promise, or None if none has asked. After a start, it matches none."""
        self._caught_up_changes = view.member_changes - saved.member_changes
        view.pending_removals = min(saved.member_changes, removals.count_revocable())
        self._seen_changes = view.member_changes
        self._digest: int | None = self._hash_members()
        self.state = State.IDLE
        self.ballot = Ballot(clock, view, 0, self._quorum)
        self._ballot_changes = 0
        """The fewest changes of the members since any voter in the ballot has caught up."""
        if not self._stamp.includes(saved.stamp):  # The operator has allowed a start without the catalog's file.
            records.give_up_catalog_votes()
        self._wanted: CatalogStamp | None = None
        self._wanted_since_ms = clock.now_ms
        self.not_before_ms = clock.now_ms
        """The earliest time for the next ballot."""
        self._abandoned_at_ms = clock.now_ms + ABANDONED_MS

    @property
    def _stamp(self) -> CatalogStamp:
        return self._myself.record.catalog

    @property
    def vote(self) -> CatalogVote:
        return CatalogVote(self._promised_epoch, self._view.member_changes - self._caught_up_changes, self._stamp)

    @property
    def has_caught_up(self) -> bool:
        """Whether this node has every change that was chosen before the last join or removal that it knows of."""
        return self._view.member_changes == self._caught_up_changes

    @property
    def is_short_of_answers(self) -> bool:
        """Whether catching up has taken longer than it does after an ordinary join."""
        return self.state is State.CATCHING_UP and self._clock.has_waited(self.ballot.started_at_ms, ABANDONED_MS)

    # The driver's inputs

    def request(self, version: CatalogStamp | None) -> None:
        """Run ballots until this version has a successor. None ends that, but a saved proposal is still finished."""
        self._wanted, self._wanted_since_ms = version, self._clock.now_ms
        if self.state in (State.PREPARING, State.PREPARED):
            self._become(State.IDLE)  # Earlier promises do not show that this version is still the latest.

    def on_saved(self, stamp: CatalogStamp) -> None:
        """Record and announce what the catalog's file has now."""
        is_new_version = stamp.chosen != self._stamp.chosen
        self._records.change_self(catalog=stamp)
        self._outbox.persist()
        self._raise_promise(stamp.proposal_epoch)
        self._wait_for_proposer()
        if is_new_version and self.state is not State.CATCHING_UP:
            self._become_idle()
        elif self.state is State.PREPARED and stamp.proposal_epoch == self.ballot.epoch:
            self._open_ballot(State.PROPOSING, self.ballot.epoch, self.ballot.digest)
        elif self.state is State.IDLE and self.has_caught_up:
            self._back_off()  # A rival is about to finish.
        if stamp.proposal_epoch:
            for node in self._view.nodes.values():
                if node.boot == self._promised_to and node is not self._myself:
                    self._send_vote(node)

    # Voting

    def on_request(self, sender: ClusterNode, message: Message) -> None:
        """Promise the epoch if it is the highest so far, and reply in any case. A node that catches up asks for 0."""
        epoch = message.body[-1]
        self._check_epoch(epoch)
        self._raise_promise(epoch)
        if epoch == self._promised_epoch:
            self._promised_to = self._promised_to or sender.boot
            self._wait_for_proposer()
        self.on_vote(sender, message)  # After a join, all members catch up at once, and need each other's votes.
        self._send_vote(sender)

    def _check_epoch(self, epoch: int) -> None:
        """Approach a far higher epoch in steps, so that no single datagram can exhaust the epochs."""
        if epoch > self._promised_epoch + COUNTER_STEP_MAX:
            self._raise_promise(self._promised_epoch + COUNTER_STEP_MAX)
            raise Dropped("malformed")

    def _raise_promise(self, epoch: int) -> None:
        if epoch > self._promised_epoch:
            self._promised_epoch, self._promised_to = epoch, None
            self._outbox.persist()

    def _send_vote(self, node: ClusterNode, kind: Kind = Kind.CATALOG_VOTE, *request: int) -> None:
        epoch, changes, stamp = self.vote
        body = (epoch, self._promised_to == node.boot, self._members_digest(), changes, *stamp, *request)
        self._outbox.send_to(node, kind, body, (record_rumor(self._myself),))

    def _wait_for_proposer(self) -> None:
        self._abandoned_at_ms = self._clock.now_ms + self._clock.stretch_ms(ABANDONED_MS) * (1 + self._rng.random())

    # The members

    def _list_members(self) -> list[ClusterNode]:
        """Leave out a removed primary that this replica still needs."""
        nodes = self._view.nodes.values()
        return [node for node in nodes if node is self._myself or not self._removals.is_removed(node.id)]

    def _hash_members(self) -> int:
        members = sorted((node.id, node.record.generation) for node in self._list_members())
        return int.from_bytes(blake2b(pack((members, self._removals.digest)), digest_size=7).digest(), "big")

    def _follow_members(self) -> None:
        """End the ballot if the members have changed. A large cluster then waits for further changes."""
        if self._seen_changes != self._view.member_changes:
            self._seen_changes, self._digest = self._view.member_changes, None
            wait_ms = self._clock.retry_delay_ms(SETTLE_PER_MEMBER_MS * len(self._view.nodes))
            self._become_idle(wait_ms * (0.5 + self._rng.random()) if self._view.is_large() else 0.0)

    def _members_digest(self) -> int:
        """Return the digest of the members, and have the members saved if they have changed.

        A vote counts only between nodes with the same digest. Without the save, a restart could take this node back to
        the earlier members, and let it vote in two groups whose majorities do not overlap.
        """
        self._follow_members()
        if self._digest is None:
            self._digest = self._hash_members()
            self._outbox.persist()
        return self._digest

    def _quorum(self) -> int:
        """Return a majority of the members, plus half a vote for each join or removal, but at most all of them.

        A plain majority would lose a change in this history:

        1. A and B choose a change without C. 2. D and E join. 3. C, D and E are a majority, but lack the change.

        With two joins, the quorum is four of the five members, which includes A or B.
        """
        members = len(self._list_members())
        return min(members, (members + self._ballot_changes) // 2 + 1)

    # Proposing

    def on_vote(self, sender: ClusterNode, message: Message) -> None:
        epoch, is_promised, digest, changes, *fields = message.body
        self._check_epoch(epoch)
        self._raise_promise(epoch)
        stamp, ballot = CatalogStamp(*fields[: len(self._stamp)]), self.ballot
        if self.state not in _ASKING or digest != ballot.digest or not self._stamp.includes(stamp):
            return  # The request is repeated, while gossip and the driver bring what is missing.
        if self.state is State.CATCHING_UP:
            ballot.granted.add(sender.id)
            self._ballot_changes = min(self._ballot_changes, changes)
        elif epoch != ballot.epoch:
            return
        elif stamp == self._stamp if self.state is State.PROPOSING else is_promised:
            ballot.granted.add(sender.id)
        elif self.state is State.PREPARING:
            ballot.refused.add(sender.id)

    def deadline_ms(self) -> float:
        if self.state is not State.IDLE:
            return self.ballot.repeat_at_ms if self.state in _ASKING else inf
        if not self.has_caught_up or self._wanted == self._stamp.chosen:
            return self.not_before_ms
        return self._abandoned_at_ms if self._stamp.proposal_epoch else inf

    def tick(self) -> None:
        """Run the current state and those that follow from it."""
        self._follow_members()
        if self.state is not State.IDLE and (0 < self.ballot.epoch < self._promised_epoch or self.ballot.refused):
            self._back_off()
        while self.state is State.IDLE and self._clock.now_ms >= self.deadline_ms():
            if self.has_caught_up:
                self._raise_promise(self._promised_epoch + 1 + self._rng.randrange(EPOCH_STEP_MAX))
                self._promised_to = self._view.boot
                self._open_ballot(State.PREPARING, self._promised_epoch, self._members_digest())
            else:
                self._open_ballot(State.CATCHING_UP, 0, self._members_digest())
            self._count_votes()
        if self.state in _ASKING:
            self._count_votes()

    def _back_off(self) -> None:
        """Yield to a rival. The wait grows with the time spent so far, until one proposer has enough to finish."""
        spent_ms = self._clock.now_ms - self._wanted_since_ms
        wait_ms = min(RETRY_MS + BACKOFF_FACTOR * spent_ms, self._clock.stretch_ms(RETRY_MAX_MS))
        self._become_idle(wait_ms * (0.5 + self._rng.random()))
        self._wait_for_proposer()

    def _open_ballot(self, state: State, epoch: int, digest: int) -> None:
        self._become(state)
        self.ballot = Ballot(self._clock, self._view, epoch, self._quorum, digest)
        self.ballot.granted.add(self._myself.id)
        self._ballot_changes = self.vote.member_changes

    def _count_votes(self) -> None:
        ballot = self.ballot
        # To catch up, learners count too, and one member that has caught up is enough.
        if self.state is State.CATCHING_UP and (not self._ballot_changes or len(ballot.granted) >= self._quorum()):
            self._caught_up_changes, self._view.pending_removals = self._view.member_changes, 0
            self._clock.mark_dirty()
            self._outbox.persist_lazily()
            self._become_idle()
        elif ballot.is_won():
            self._become(State.PREPARED if self.state is State.PREPARING else State.CHOSEN)
            self._outbox.emit(CatalogsChanged())
        elif ballot.is_due():
            # A member that has answered may have caught up since.
            again = self._view.member_index.pick(self._rng, 1, lambda node: node.id in ballot.granted)
            for node in ballot.start_quorum_round(always_ask=again):
                self._send_vote(node, Kind.CATALOG_REQUEST, ballot.epoch)

    def _become_idle(self, wait_ms: float = 0.0) -> None:
        self.not_before_ms = self._clock.now_ms + wait_ms
        self._become(State.IDLE)

    def _become(self, state: State) -> None:
        self.state = TRANSITIONS.move(self.state, state)
