"""Agreement among the Sentinels of a group: that the primary is down, and on who leads its failover.

Both use SENTINEL IS-MASTER-DOWN-BY-ADDR. An epoch has at most one elected leader, because a leader needs a majority, a
Sentinel votes once per epoch, and a vote counts only once it is saved.
"""

from collections import Counter
from functools import partial
from typing import Final

from .context import NEVER, Context
from .group import Group
from .instances import DataServer, Peer, Vote

ANSWER_LIFETIME_PERIODS: Final = 5
JITTER_MS: Final = 1000
"""The longest random delay that keeps Sentinels from standing for election together."""


class Election:
    """One Sentinel's vote, and its count of the others'.

    Attributes:
        odown_since_ms: Since when a quorum has seen the primary down (ODOWN), if it does.
    """

    def __init__(self, context: Context, group: Group) -> None:
        # The group may have been removed and added again, after a vote in any epoch so far.
        self.vote = Vote(epoch=context.current_epoch)
        self.odown_since_ms: int | None = None
        self._attempt_ms = NEVER
        """Roughly when the failover began that this Sentinel has voted for, unless that is known to be over."""
        self._context = context
        self._group = group

    @property
    def is_odown(self) -> bool:
        return self.odown_since_ms is not None

    @property
    def majority(self) -> int:
        return (len(self._group.peers) + 1) // 2 + 1

    @property
    def votes_needed(self) -> int:
        return max(self.majority, self._group.settings.quorum)

    @property
    def usable_voters(self) -> int:
        return 1 + sum(not peer.is_down for peer in self._group.peers.values())

    @property
    def timeout_ms(self) -> int:
        return min(
            self._group.stretch(self._context.timing.election_timeout_ms), self._group.settings.failover_timeout_ms
        )

    @property
    def can_stand(self) -> bool:
        """Whether the last attempt at a failover has had its time."""
        return self._context.age_ms(self._attempt_ms) > 2 * self._group.settings.failover_timeout_ms

    @property
    def has_rival(self) -> bool:
        """Whether this Sentinel has just voted for another, which may be at work."""
        return self.vote.leader != self._context.my_id and self._context.age_ms(self._attempt_ms) < self.timeout_ms

    @property
    def saved_vote(self) -> Vote:
        """The vote that may be counted and shown to others."""
        return self.vote if self._context.is_saved else Vote()

    def reset(self) -> None:
        """Forget what was said about the previous primary."""
        self.odown_since_ms, self._attempt_ms = None, NEVER
        for peer in self._group.peers.values():
            peer.sees_primary_down, peer.asked_ms = False, NEVER

    def withdraw(self) -> None:
        """End this Sentinel's own attempt, so that it may stand again at once."""
        if self.vote.leader == self._context.my_id:
            self._attempt_ms = NEVER

    # Failure detection

    def update_odown(self) -> None:
        """Ask the peers about a primary that seems down, and enter or leave ODOWN."""
        context, group = self._context, self._group
        period_ms, is_down = context.timing.ask_period_ms, group.primary.is_down
        for peer in group.peers.values():
            if not is_down or context.age_ms(peer.answered_ms) > group.stretch(ANSWER_LIFETIME_PERIODS * period_ms):
                peer.sees_primary_down = False
            if is_down and context.age_ms(peer.asked_ms) >= period_ms:
                self._ask(peer, Vote("*", context.current_epoch))
        agreeing = 1 + sum(peer.sees_primary_down for peer in group.peers.values()) if is_down else 0
        if agreeing >= group.settings.quorum and not self.is_odown:
            self.odown_since_ms = context.now_ms
            group.notify("+odown", group.primary, f"#quorum {agreeing}/{group.settings.quorum}")
        elif agreeing < group.settings.quorum and self.is_odown:
            self.odown_since_ms = None
            group.notify("-odown", group.primary)
        has_returned = not is_down or group.is_primary_behind
        if has_returned and group.primary.replied_ms > self._attempt_ms + group.stretch(
            context.timing.election_timeout_ms
        ):
            self._attempt_ms = NEVER  # An abandoned attempt must not delay the response to a later failure.

    def _ask(self, peer: Peer, request: Vote) -> None:
        if peer.can_send:
            primary, peer.asked_ms = self._group.primary, self._context.now_ms
            args = (*self._context.hosts.announced(primary.address), request.epoch, request.leader)
            on_reply = partial(self._on_answer, peer, primary, request)
            peer.send("SENTINEL", "is-master-down-by-addr", *args, on_reply=on_reply)

    def _on_answer(self, peer: Peer, primary: DataServer, request: Vote, reply: object) -> None:
        match reply:
            case [int(is_down), str(leader), int(epoch)] if primary is self._group.primary:
                peer.sees_primary_down, peer.answered_ms = is_down == 1, self._context.now_ms
                if request.leader != "*":
                    peer.vote, peer.answered_epoch = Vote(leader, epoch), request.epoch

    # Voting

    def observe_epoch(self, epoch: int) -> None:
        if epoch > self._context.current_epoch:
            self._context.current_epoch, self._context.is_saved = epoch, False
            self._group.publish("+new-epoch", str(epoch))

    def consider(self, request: Vote) -> None:
        """Vote for the first candidate that asks in an epoch."""
        context = self._context
        self.observe_epoch(request.epoch)
        if request.epoch > max(self.vote.epoch, self._group.config_epoch):
            self.vote, context.is_saved = request, False
            self._attempt_ms = context.now_ms + context.rng.randrange(JITTER_MS)
            self._group.publish("+vote-for-leader", f"{request.leader} {request.epoch}")

    def stand(self) -> Vote:
        """Start a new epoch, and vote for this Sentinel."""
        request = Vote(self._context.my_id, self._context.current_epoch + 1)
        self.observe_epoch(request.epoch)
        self._group.notify("+try-failover", self._group.primary)
        self.consider(request)
        return request

    def request_votes(self, request: Vote) -> None:
        for peer in self._group.peers.values():
            self._ask(peer, request)

    def winner(self, epoch: int) -> str | None:
        """Return the ID of the Sentinel that is known to have won an epoch."""
        votes = [self.saved_vote, *(peer.vote for peer in self._group.peers.values())]
        counts = Counter(vote.leader for vote in votes if vote.epoch == epoch and vote.leader != "*")
        return next((leader for leader, count in counts.items() if count >= self.votes_needed), None)

    def is_over(self, epoch: int) -> bool:
        """Return whether an epoch has a winner, or no more votes can be expected."""
        is_complete = all(peer.answered_epoch >= epoch for peer in self._reachable_peers())
        return self._context.is_saved and (is_complete or self.winner(epoch) is not None)

    def is_unopposed(self, request: Vote) -> bool:
        """Return whether every Sentinel that can be reached has granted a request."""
        return self.saved_vote == request and all(peer.vote == request for peer in self._reachable_peers())

    def _reachable_peers(self) -> list[Peer]:
        return [peer for peer in self._group.peers.values() if peer.is_connected and not peer.is_down]
