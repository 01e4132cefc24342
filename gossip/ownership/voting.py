"""The voter's side of elections and epoch reservations.

An epoch must have at most one winner. So a node votes once per epoch, and saves the vote before sending it. A winner
with an outdated slot map would take slots that have moved. So a node votes only for a requester whose slots match the
node's own slot map.

Votes for different shards may be out of epoch order, so that hundreds of elections can run at once.

A node saves only the highest epoch in which it has voted, and its disk may be stale after a restart. So a restarted
node does not vote until the other nodes have confirmed it. The node then votes only above every epoch in which it may
have voted before.
"""

from collections import deque
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from ..detection.detector import Detector
from ..model.deltas import record_rumor
from ..model.member import ClusterNode
from ..model.messages import Kind, Message, Rumor
from ..model.nodes_conf import SavedState
from ..model.position import CANDIDATE, LEADING, NO_DATA
from ..model.slots import SLOT_COUNT
from ..model.view import ClusterView
from ..state.broadcast import fit_in_datagram
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry
from .slot_handoff import SlotHandoff
from .successor_votes import SuccessorVotes

EPOCH_STEP = 2
"""Elections skip one epoch, which an unreachable node may have taken without a vote (TAKEOVER, BUMPEPOCH)."""
VOTE_HOLD_MS = 400
"""How long after voting for a replica a node rejects that replica's siblings, unless the replica gives up."""
VOTES_MAX = 4096
"""How many votes are remembered. All epochs up to the last forgotten one are closed."""
GRANTS_MAX: Final = 1024
"""How many granted epochs are remembered with their slots. Earlier ones count as covering all slots."""


class Voter:
    """Casts and remembers this node's votes."""

    def __init__(
        self, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry, detector: Detector,
        handoff: SlotHandoff, saved: SavedState | None, is_standing: Callable[[], bool], *, restarted: bool,
    ) -> None:  # fmt: skip
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._detector = detector
        self._handoff = handoff
        self._is_standing = is_standing
        self._myself = view.myself
        self.saved_offer_epoch = saved.offered_epoch if saved is not None else 0
        """The epoch of a slot handoff that was unfinished when this node last stopped."""
        self.successors = SuccessorVotes(clock, view, outbox, detector, saved.successor_votes if saved else [])
        self._restarted = restarted
        self._votes: dict[int, str] = {}
        self._floor = self._view.last_vote_epoch
        self._grants: deque[tuple[int, int]] = deque()
        self._forgotten_epoch = self._view.last_vote_epoch
        self._is_voter = True

    def forget(self) -> None:
        """Forget all votes (CLUSTER RESET HARD)."""
        self._votes.clear()
        self._floor = self._view.last_vote_epoch = 0
        self._restarted = False
        self.saved_offer_epoch = 0
        self.successors.forget()

    @property
    def granted_epoch(self) -> int:
        """An epoch under which another node may have taken this primary's slots without announcing it."""
        return max(self.saved_offer_epoch, self.successors.open_epoch)

    def has_offer(self, primary: ClusterNode) -> bool:
        """Return whether the target of a handoff may have claimed slots of `primary` without announcing it."""
        saved_epoch = self.saved_offer_epoch if primary is self._myself else 0
        return max(saved_epoch, self._handoff.offered_epoch(primary)) > primary.config_epoch

    def can_vote(self) -> bool:
        """Return whether this node is a voter and knows in which epochs it may have voted."""
        self.update()
        return self._is_voter and not self._restarted

    def update(self) -> None:
        """Check whether this node has become a voter, and if so close all epochs that it knows of.

        The earlier voters may have decided those epochs. A new voter could otherwise help a second candidate to win.
        """
        was_voter = self._is_voter
        self._is_voter = not self._myself.is_learner
        if self._is_voter and not was_voter and len(self._view.nodes) > 1:
            self._floor = max(self._floor, self._view.current_epoch)  # A majority has reported all used epochs.

    def on_confirmed(self) -> None:
        """Allow a restarted node to vote again, now that it knows the current epoch. Its disk may have been stale."""
        if self._restarted:
            self._restarted = False
            # Close all known epochs, and a margin for elections that this node may have missed.
            known = max(self._view.current_epoch, self._view.last_vote_epoch)
            self._floor = max(self._floor, known + 2 * EPOCH_STEP * len(self._view.nodes))

    def is_epoch_open(self, epoch: int) -> bool:
        """Return whether this node has certainly not voted in `epoch`."""
        return epoch > self._floor and epoch not in self._votes

    def voted_for(self, epoch: int) -> str:
        """Return the ID of the node that got this node's vote in `epoch`, or ""."""
        return self._votes.get(epoch, "")

    @property
    def floor(self) -> int:
        """The epoch up to which this node no longer votes."""
        self.update()
        return self._floor

    def vote_for_replica(self, epoch: int, candidate: ClusterNode, primary: ClusterNode) -> None:
        """Vote for a replica to replace `primary`."""
        candidate.voted_at_ms = self._clock.now_ms
        # 1. This node votes for B, whose other votes are delayed. 2. It helps to elect C in an earlier epoch.
        # 3. C acknowledges writes. 4. B wins, and its epoch undoes them.
        primary.reserved_epoch = max(primary.reserved_epoch, epoch)
        self._vote(epoch, candidate.id, primary.owned)

    def _vote(self, epoch: int, candidate_id: str, slots: int) -> None:
        """Cast a vote for an epoch under which `slots` may be claimed."""
        assert self.is_epoch_open(epoch), "a second vote in one epoch"
        self._votes[epoch] = candidate_id
        self._grants.append((epoch, slots))
        if len(self._grants) > GRANTS_MAX:
            self._forgotten_epoch = max(self._forgotten_epoch, self._grants.popleft()[0])
        if epoch > self._view.last_vote_epoch:
            self._view.last_vote_epoch = epoch
            self._outbox.persist()
        while len(self._votes) > VOTES_MAX:
            self._floor = min(self._votes)
            del self._votes[self._floor]

    def has_granted_later(self, primary: ClusterNode) -> bool:
        """Return whether this node may have voted for a later epoch for any slot of `primary`."""
        epoch = primary.config_epoch
        return epoch < self._forgotten_epoch or any(at > epoch and slots & primary.owned for at, slots in self._grants)

    def on_request(self, sender: ClusterNode, message: Message, *, active_pause: int) -> None:
        """Answer a candidate. `active_pause` is the nonce of the manual failover that pauses this node, or 0."""
        epoch, raw, slots_epoch, claim, manual, needed_pause = message.body
        primary = self._view.nodes.get(raw.hex())
        if primary is not None:
            primary.contested_at_ms, primary.contested_epoch = self._clock.now_ms, max(primary.contested_epoch, epoch)
        if not self.can_vote():
            return
        # A winner that has not heard of sync mode would start its epoch without checking the in-sync set.
        mode = (self._registry.mode_rumor(),) if self._registry.is_sync else None
        vote = epoch, primary is not None and self.has_offer(primary)
        if self.voted_for(epoch) == sender.id:
            self._outbox.send_to(sender, Kind.AUTH_ACK, vote, mode)
            return
        if not self._agrees(sender, primary, slots_epoch, claim):
            rumors = slot_rumors(self._view, primary) if primary is not None else ()
            self._outbox.send_to(sender, Kind.AUTH_NACK, (epoch, self._floor, True), rumors)
            return
        assert primary is not None
        has_resumed = primary is self._myself and needed_pause not in (0, active_pause)
        if has_resumed or not self._may_vote(sender, epoch, primary, manual=manual):
            self._outbox.send_to(sender, Kind.AUTH_NACK, (epoch, max(self._floor, primary.reserved_epoch), False))
            return
        self.successors.record(sender.id, primary, epoch)
        self.vote_for_replica(epoch, sender, primary)
        self._outbox.send_to(sender, Kind.AUTH_ACK, vote, mode)
        self._outbox.log("notice", f"Failover auth granted to {sender.label} for epoch {epoch}")

    def _agrees(self, sender: ClusterNode, primary: ClusterNode | None, slots_epoch: int, claim: int) -> bool:
        """Return whether the candidate replicates `primary` and claims exactly its slots, by the local slot map."""
        return (
            primary is not None
            and sender.primary_id == primary.id
            and self._view.leads_shard(primary)
            and primary.config_epoch <= slots_epoch
            # After CLUSTER SETSLOT NODE, a primary redirects a slot that all other nodes still take for its own.
            and slots_digest(primary.record.slots if primary is self._myself else primary.owned) == claim
        )

    def _may_vote(self, sender: ClusterNode, epoch: int, primary: ClusterNode, *, manual: bool) -> bool:
        """Return whether this node may help `sender` to replace `primary` under `epoch`.

        The winner's copy overwrites the other copies. So in an automatic election, a candidate that is known to lack
        data gets no vote. Two winners in quick succession would undo each other's writes. So after a vote for one
        replica, this node rejects that replica's siblings for VOTE_HOLD_MS, unless the replica gives up.
        """
        if not self.is_epoch_open(epoch) or epoch <= primary.reserved_epoch:
            return False
        if (sync_set := self._registry.set_of(primary)) is not None:
            lacks_data = not sync_set.lists(sender.id) and not primary.is_behind
        else:
            lacks_data = sender.position < primary.record.final_position or self._is_empty_candidate(sender, primary)
        if not manual and (not primary.replaceable or lacks_data or self._handoff.may_have_unseen_claim(primary)):
            return False
        if manual and self._handoff.blocks_manual_failover(primary):
            return False
        siblings = [node for node in self._view.member_index.replicas_of(primary.id) if node is not sender]
        chosen = [node for node in siblings if not self._clock.has_waited(node.voted_at_ms, VOTE_HOLD_MS)]
        return not self._poll_candidates(chosen)

    def _is_empty_candidate(self, candidate: ClusterNode, primary: ClusterNode) -> bool:
        """Return whether the candidate has no data while an electable sibling has some."""
        siblings = self._view.member_index.replicas_of(primary.id)
        has_data = any(node.position > NO_DATA and not node.failed and node.electable for node in siblings)
        return has_data and candidate.position == NO_DATA

    def on_epoch_request(self, sender: ClusterNode, message: Message) -> None:
        """Handle a primary's request for an epoch, for itself or for the target of a slot migration."""
        epoch, raw, claim = message.body
        target = self._view.nodes.get(raw.hex())
        if target is None or not self.can_vote():
            return
        # CLUSTER SETSLOT NODE may have reached this node before the sender, which needs the epoch for that slot.
        recorded = self._view.slot_map.owned_without_hints(self._view.nodes.values())[sender]
        agreed = claim in map(slots_digest, (sender.owned, recorded))
        if self.voted_for(epoch) == sender.id or (agreed and self.reserve(epoch, sender, target)):
            self._outbox.send_to(sender, Kind.AUTH_ACK, (epoch, self.has_offer(sender)))
        else:
            rumors = None if agreed else slot_rumors(self._view, sender)
            self._outbox.send_to(sender, Kind.AUTH_NACK, (epoch, self._floor, not agreed), rumors)

    def may_elect_successor(self, primary: ClusterNode) -> bool:
        """Return whether a replica of `primary` may yet win an election, or has won without announcing it."""
        # 1. B collects votes to replace A. 2. A returns, and gets a later epoch. 3. The votes reach B, however late.
        # 4. Both acknowledge writes. So A has to wait until B has given up, or a majority has marked B as FAIL.
        return self._poll_candidates(self._view.member_index.replicas_of(primary.id))

    def is_contested(self, primary: ClusterNode, reserved_epoch: int) -> bool:
        """Return whether a replica has just asked to replace `primary`. This ends even if no majority is left.

        An election is over once `primary` has a later epoch, or a majority has reserved one for a move of slots.
        """
        is_over = primary.contested_epoch < max(primary.config_epoch, reserved_epoch)
        if is_over or self._clock.has_waited(primary.contested_at_ms, VOTE_HOLD_MS):
            return False
        return self._clock.now_ms - primary.contested_at_ms < VOTE_HOLD_MS or self.may_elect_successor(primary)

    def _poll_candidates(self, replicas: list[ClusterNode]) -> bool:
        """Return whether any of these replicas may be standing or leading. If so, ask it again."""
        standing = [node for node in replicas if self._may_be_standing(node)]
        self._detector.probe_some(standing)
        return bool(standing) or (self._myself in replicas and self._is_standing())

    def _may_be_standing(self, replica: ClusterNode) -> bool:
        if replica.copy is None:  # This node has restarted. Only its saved vote is left of the replica's last report.
            return not replica.failed and self.successors.has_open_vote(replica.id)
        return replica.has_reported(CANDIDATE) or replica.has_reported(LEADING)

    def reserve(self, epoch: int, primary: ClusterNode, target: ClusterNode) -> bool:
        """Vote to reserve `epoch` for `target`, which is `primary` itself or will claim slots from it.

        Returns False if either has failed, or may be getting a successor.
        """
        if any(not node.is_primary or node.failed or self.may_elect_successor(node) for node in (primary, target)):
            return False
        if not self.is_epoch_open(epoch):
            return False
        self._vote(epoch, primary.id, primary.owned | target.owned)
        self._handoff.record_offer(primary, target, epoch)
        for node in (primary, target):
            node.reserved_epoch = max(node.reserved_epoch, epoch)
        return True


def slots_digest(slots: int) -> int:
    """Return a 64-bit hash of a set of slots."""
    return int.from_bytes(blake2b(slots.to_bytes(SLOT_COUNT // 8, "little"), digest_size=8).digest(), "big")


def slot_rumors(view: ClusterView, primary: ClusterNode) -> tuple[Rumor, ...]:
    """Return the records that determine which slots `primary` owns, including those of its rivals."""
    contested = primary.record.slots & ~primary.owned
    rivals = [node for node in view.nodes.values() if node.owned & contested] if contested else []
    if not primary.owned and (successor := view.successor(primary)) is not None:
        rivals.append(successor)
    return fit_in_datagram(record_rumor(node) for node in (view.myself, primary, *rivals))
