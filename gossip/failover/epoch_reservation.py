"""Obtain new epochs for primaries by majority vote.

An elected replica acknowledges writes before others have heard of its promotion. A later epoch of the old primary,
or of a node that imports its slots, would undo those writes. A primary therefore asks the voters for each new epoch,
and those that agree no longer elect a successor in an earlier one. Half of the voters would not be enough: if one of
them died and was forgotten, the other half would be a majority.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..model.effects import EpochReserved
from ..model.member import Node
from ..model.messages import Kind, Message
from .voting import request_timeout_ms, slot_rumors, slots_digest, valid_votes, votes_left

if TYPE_CHECKING:
    from ..core import ClusterCore

REPEAT_MS = 100
RETRY_BASE_MS = 50
RETRY_MAX_MS = 1000


@dataclass(slots=True)
class _Ballot:
    """The votes for one epoch."""

    epoch: int
    expires_at_ms: float
    repeat_at_ms: float
    granted: dict[str, None] = field(default_factory=dict)
    refused: dict[str, None] = field(default_factory=dict)


class EpochReservation:
    """Requests epochs from the voters. It has no timer and makes progress only when it is polled."""

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._ballots: dict[str, _Ballot] = {}
        """The open ballots, by the ID of the primary that will use the epoch."""
        self._floor = 0
        self._attempts = 0
        self._not_before_ms = 0.0

    def request_epoch(self, node: Node) -> int:
        """Return a reserved epoch for `node`, which is this primary or a migration target, or 0 if none is ready.

        Poll at least every 200 ms and after `EpochReserved`. Each epoch is returned once. Its voters knew of no
        competing claim on this node's slots.
        """
        core = self._core
        ballot = self._ballots.get(node.id)
        if ballot is None or core.now_ms >= ballot.expires_at_ms:
            if core.now_ms < self._not_before_ms:
                return 0
            ballot = self._begin(node)
        elif core.now_ms >= ballot.repeat_at_ms:
            self._ask(node, ballot)
        if not self._is_won(ballot):
            return 0
        del self._ballots[node.id]
        self._attempts = 0
        return ballot.epoch

    def _is_won(self, ballot: _Ballot) -> bool:
        return valid_votes(self._core, ballot.granted) >= self._core.majority()

    def _begin(self, node: Node) -> _Ballot:
        core, now_ms = self._core, self._core.now_ms
        self._ballots = {key: ballot for key, ballot in self._ballots.items() if now_ms < ballot.expires_at_ms}
        # Primaries whose epochs collide ask for different ones, by the order of their IDs.
        rivals = sum(
            other.is_primary and other.config_epoch == core.myself.config_epoch and other.id > core.myself.id
            for other in core.nodes.values()
        )
        core.current_epoch = max(core.roles.max_epoch(), core.voter.floor, self._floor) + max(1, rivals)
        ballot = _Ballot(core.current_epoch, now_ms + request_timeout_ms(core), now_ms)
        if core.voter.can_vote() and core.voter.reserve(ballot.epoch, core.myself, node):
            ballot.granted[core.myself.id] = None
        core.handoff.record_offer(core.myself, node, ballot.epoch)
        core.persist()
        self._ballots[node.id] = ballot
        self._ask(node, ballot)
        return ballot

    def _ask(self, node: Node, ballot: _Ballot) -> None:
        core = self._core
        ballot.repeat_at_ms = core.now_ms + REPEAT_MS
        body = (ballot.epoch, bytes.fromhex(node.id), slots_digest(core.myself.owned))
        rumors = slot_rumors(core, core.myself)
        for voter in core.voters():
            if voter is not core.myself and voter.id not in ballot.granted and voter.id not in ballot.refused:
                core.send_to(voter, Kind.EPOCH_REQUEST, body, rumors)

    def _ballot(self, epoch: int) -> _Ballot | None:
        return next((ballot for ballot in self._ballots.values() if ballot.epoch == epoch), None)

    def on_ack(self, sender: Node, message: Message) -> None:
        """Count a vote, or pass it on to the election if it matches no ballot."""
        ballot = self._ballot(message.body[0])
        if ballot is not None:
            ballot.granted[sender.id] = None
            if self._is_won(ballot):
                self._core.emit(EpochReserved())
        else:
            self._core.election.on_ack(sender, message)

    def on_nack(self, sender: Node, message: Message) -> None:
        """Count a rejection. If no majority is possible any more, back off and then try a later epoch."""
        core = self._core
        epoch, floor, _ = message.body
        ballot = self._ballot(epoch)
        if ballot is None:
            core.election.on_nack(sender, message)
            return
        self._floor = max(self._floor, floor)
        ballot.refused[sender.id] = None
        if votes_left(core, ballot.refused) < core.majority() and core.now_ms < ballot.expires_at_ms:
            ballot.expires_at_ms = core.now_ms
            wait_ms = min(RETRY_BASE_MS * 2**self._attempts, RETRY_MAX_MS)
            self._attempts = min(self._attempts + 1, 16)
            self._not_before_ms = core.now_ms + wait_ms * (0.5 + core.rng.random())
