"""The voters' half of elections: one vote an epoch, saved before it is sent, and only for who knows what is owned.

Votes need not come in the order of their epochs, so that hundreds of elections can go on at once. The disk holds
the highest epoch voted in; a restarted node votes only above all it may have forgotten, and only once it is sure
to be part of the cluster again. Where primaries alone vote, who becomes one keeps off the epochs in which its
predecessor may have voted.

A primary asks, too, when it needs a later epoch to keep its slots or to hand some over (see `reservation`).
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING

from ..membership.broadcast import fit_in_datagram
from ..model.deltas import record_rumor
from ..model.member import Node
from ..model.messages import Kind, Message, Rumor
from ..model.slots import SLOT_COUNT

if TYPE_CHECKING:
    from ..core import ClusterCore
    from ..model.nodes_conf import SavedState

EPOCH_STEP = 2
"""An election is for an epoch so far above the last one: the next may have been taken without votes (TAKEOVER, SETSLOT,
BUMPEPOCH) by who can't be heard.
"""
REQUEST_TIMEOUT_MS = 500
REQUEST_TIMEOUT_PER_VOTER_MS = 1
VOTE_HOLD_MS = 400
"""After a vote for one replica of a primary, no vote for another one of it for so long."""
VOTES_MAX = 4096
"""Votes remembered; all epochs up to the oldest forgotten one are closed."""


class Voter:
    """The voting half of a ClusterCore."""

    def __init__(self, core: ClusterCore, saved: SavedState | None, *, restarted: bool) -> None:
        self._core = core
        self.granted_epoch = saved.granted_epoch if saved is not None else 0
        """In which this node, a primary, last voted for the replica that it held writes back for: it may have won."""
        self._restarted = restarted
        self._votes: dict[int, str] = {}
        self._floor = core.last_vote_epoch
        self._last_choice: dict[str, tuple[str, float]] = {}
        """Whom it last voted for in whose place, and when."""
        self._is_voter = not core.config.voters_primaries_only

    def forget(self) -> None:
        """CLUSTER RESET HARD: be a new voter."""
        self._votes.clear()
        self._floor = self._core.last_vote_epoch = 0
        self._restarted = False
        self.granted_epoch = 0

    def can_vote(self) -> bool:
        """ready() -> whether this node may vote: it is a voter and knows which epochs it may have voted in."""
        self.update()
        return self._is_voter and not self._restarted

    def update(self) -> None:
        """update(): who is a voter may have changed. What the former voters have decided is not decided again."""
        core = self._core
        was_voter = self._is_voter
        self._is_voter = core.myself.serves_slots if core.config.voters_primaries_only else not core.myself.is_learner
        if was_voter or not self._is_voter or len(core.nodes) == 1:
            return
        if core.config.voters_primaries_only:
            self._close_known_epochs()
        else:
            self._floor = max(self._floor, core.current_epoch)  # a majority has told a learner of all that were used

    def _close_known_epochs(self) -> None:
        """Keep off the epochs known here and as many more as elections may have used without this node's hearing."""
        core = self._core
        known = max(core.current_epoch, core.last_vote_epoch)
        self._floor = max(self._floor, known + 2 * EPOCH_STEP * len(core.nodes))

    def on_confirmed(self) -> None:
        """This node is known to be part of the cluster (again).

        A disk may be older than the last vote. So a restarted node first hears the others.
        """
        if self._restarted:
            self._restarted = False
            self._close_known_epochs()

    def override_granted_epoch(self) -> bool:
        """override_granted_epoch() -> whether no replica can be the primary in this node's place by its own vote, unheard.

        Asked when a majority has this node's picture. Where there was such a vote, and the replica has not given up, it
        takes a higher epoch.
        """
        core = self._core
        if (
            self.granted_epoch <= core.myself.config_epoch
            or not core.myself.is_primary
            or core.election.pause.is_active
        ):
            return True
        self.on_confirmed()
        return not core.replication.is_handing_off() and core.roles.renew_epoch()

    def is_epoch_open(self, epoch: int) -> bool:
        """is_epoch_open(epoch) -> whether this node has not voted in it, for sure."""
        return epoch > self._floor and epoch not in self._votes

    def voted_for(self, epoch: int) -> str:
        """voted_for(epoch) -> the id of the candidate that has this node's vote in `epoch`, or ""."""
        return self._votes.get(epoch, "")

    @property
    def floor(self) -> int:
        """No vote is given in this epoch or any lower one."""
        self.update()
        return self._floor

    def vote_for_replica(self, epoch: int, candidate_id: str, primary: Node) -> None:
        """choose(epoch, id, primary): vote in `epoch` for that replica to take the place of `primary`."""
        now_ms = self._core.now_ms
        since_ms = now_ms - 2 * request_timeout_ms(self._core)
        self._last_choice = {key: choice for key, choice in self._last_choice.items() if choice[1] > since_ms}
        self._last_choice[primary.id] = (candidate_id, now_ms)
        self._vote(epoch, candidate_id)

    def _vote(self, epoch: int, candidate_id: str) -> None:
        core = self._core
        assert self.is_epoch_open(epoch), "a second vote in one epoch"
        self._votes[epoch] = candidate_id
        if epoch > core.last_vote_epoch:
            core.last_vote_epoch = epoch
            core.persist()
        while len(self._votes) > VOTES_MAX:
            self._floor = min(self._votes)
            del self._votes[self._floor]

    def on_request(self, sender: Node, message: Message) -> None:
        epoch, raw, slots_epoch, claim, manual = message.body
        core = self._core
        primary = core.nodes.get(raw.hex())
        if primary is not None:
            primary.contested_at_ms = core.now_ms
        if not self.can_vote():
            return
        if self.voted_for(epoch) == sender.id:
            core.send_to(sender, Kind.AUTH_ACK, (epoch,))
            return
        if not self._agrees(sender, primary, slots_epoch, claim):
            rumors = slot_rumors(core, primary) if primary is not None else ()
            core.send_to(sender, Kind.AUTH_NACK, (epoch, self._floor, True), rumors)
            return
        assert primary is not None
        if not self._may_vote(sender, epoch, primary, manual=manual):
            core.send_to(sender, Kind.AUTH_NACK, (epoch, max(self._floor, primary.reserved_epoch), False))
            return
        if primary is core.myself and core.election.pause.is_active:
            self.granted_epoch = epoch
        self.vote_for_replica(epoch, sender.id, primary)
        core.send_to(sender, Kind.AUTH_ACK, (epoch,))
        core.log("notice", f"Failover auth granted to {sender.label} for epoch {epoch}")

    def _agrees(self, sender: Node, primary: Node | None, slots_epoch: int, claim: int) -> bool:
        """Whether the candidate is what it says, and would claim exactly what its primary owns by our knowledge."""
        return (
            primary is not None
            and sender.primary_id == primary.id
            and primary.config_epoch <= slots_epoch
            and slots_digest(primary.owned) == claim
        )

    def _may_vote(self, sender: Node, epoch: int, primary: Node, *, manual: bool) -> bool:
        if not self.is_epoch_open(epoch) or epoch <= primary.reserved_epoch:
            return False
        lacks_data = primary.has_saved_beyond(sender.offset) or self._is_empty_candidate(sender, primary)
        if not manual and (not primary.replaceable or lacks_data or self._core.handoff.may_have_unseen_claim(primary)):
            return False
        chosen, at_ms = self._last_choice.get(primary.id, (sender.id, 0.0))
        return chosen == sender.id or self._core.now_ms - at_ms >= VOTE_HOLD_MS

    def _is_empty_candidate(self, candidate: Node, primary: Node) -> bool:
        """Whether the candidate has nothing of the primary's data, while another that may be elected has some."""
        return not candidate.offset and any(
            node.offset and node.primary_id == primary.id and not node.failed and node.electable
            for node in self._core.nodes.values()
        )

    def on_epoch_request(self, sender: Node, message: Message) -> None:
        """A primary asks for an epoch for itself, or for another one that is to claim slots of it."""
        epoch, raw, claim = message.body
        core = self._core
        target = core.nodes.get(raw.hex())
        if target is None or not self.can_vote():
            return
        agreed = slots_digest(sender.owned) == claim
        if self.voted_for(epoch) == sender.id or (agreed and self.reserve(epoch, sender, target)):
            core.send_to(sender, Kind.AUTH_ACK, (epoch,))
        else:
            rumors = None if agreed else slot_rumors(core, sender)
            core.send_to(sender, Kind.AUTH_NACK, (epoch, self._floor, not agreed), rumors)

    def reserve(self, epoch: int, primary: Node, target: Node) -> bool:
        """reserve(epoch, primary, heir) -> whether this node votes for `primary`, which keeps its place, and for
        `target`, which takes slots from it (or is the same).

        Not while somebody may win the place of either with an earlier vote, or may just have won it unheard.
        """
        since_ms = self._core.now_ms - 2 * request_timeout_ms(self._core)
        for node in (primary, target):
            if not node.is_primary or node.failed or self._last_choice.get(node.id, ("", since_ms))[1] > since_ms:
                return False
        if not self.is_epoch_open(epoch):
            return False
        self._vote(epoch, primary.id)
        self._core.handoff.record_offer(primary, target, epoch)
        for node in (primary, target):
            node.reserved_epoch = max(node.reserved_epoch, epoch)
        return True


def request_timeout_ms(core: ClusterCore) -> int:
    """request_timeout_ms(core) -> how long votes for one epoch are asked for and count."""
    return REQUEST_TIMEOUT_MS + REQUEST_TIMEOUT_PER_VOTER_MS * len(core.nodes)


def valid_votes(core: ClusterCore, granted: dict[str, None]) -> int:
    """valid_votes(core, granted) -> how many of those ids are voters' now."""
    voters = core.voter_ids()
    return sum(voter in voters for voter in granted)


def votes_left(core: ClusterCore, refused: dict[str, None]) -> int:
    """votes_left(core, refused) -> how many votes there can be at most, where those ids have refused theirs."""
    return sum(voter.id not in refused and not voter.failed for voter in core.voters())


def slots_digest(slots: int) -> int:
    """slots_digest(slots) -> a 64-bit hash of a set of slots."""
    return int.from_bytes(blake2b(slots.to_bytes(SLOT_COUNT // 8, "little"), digest_size=8).digest(), "big")


def slot_rumors(core: ClusterCore, primary: Node) -> tuple[Rumor, ...]:
    """slot_rumors(core, primary) -> what shows which slots `primary` owns: its record, and those of who took some."""
    contested = primary.record.slots & ~primary.owned
    takers = [node for node in core.nodes.values() if node.owned & contested] if contested else []
    return fit_in_datagram(record_rumor(node) for node in (core.myself, primary, *takers))
