"""Keep a primary from serving while one of its replicas may have won an election without announcing it.

1. B wins the election to replace A, and crashes before it has announced that. 2. A returns, and a majority agrees with
its state. 3. A serves for a day. 4. B returns, and its higher epoch undoes that day.

So a voter saves its vote for B, and sends the epoch in each PONG to A until B has answered that it has given up. The
nodes that confirm A include one of B's voters. While A knows of such a vote, it needs a higher config epoch.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ..detection.detector import Detector
from ..model.member import ClusterNode
from ..model.messages import Message
from ..model.position import CANDIDATE
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox


class _Vote(NamedTuple):
    primary: ClusterNode
    epoch: int
    last_probe_before: int


class SuccessorVotes:
    """This node's votes to replace primaries, and the votes of all nodes to replace this node.

    Args:
        saved: The result of `list_votes` before a restart.
    """

    def __init__(
        self, clock: Clock, view: ClusterView, outbox: Outbox, detector: Detector, saved: Iterable[tuple[str, str, int]]
    ) -> None:
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._detector = detector
        self._myself = view.myself
        self._votes: dict[str, _Vote] = {}
        """This node's last vote for each candidate, by the candidate's ID."""
        self._reported: dict[str, int] = {}
        """The epoch in each voter's last PONG, by the voter's ID."""
        self._dismissed_epoch = 0
        for primary_id, candidate_id, epoch in saved:
            if primary_id in view.nodes:
                self.record(candidate_id, view.nodes[primary_id], epoch)

    @property
    def open_epoch(self) -> int:
        """The latest epoch in which a replica may have replaced this node without its knowledge, or 0."""
        epoch = max([self._myself.successor_epoch, *self._reported.values()])
        if epoch <= max(self._dismissed_epoch, self._myself.config_epoch):
            return 0
        shard = self._view.member_index.shard(self._myself.record.shard_id)
        return 0 if any(node.is_primary and node.promotion_epoch >= epoch for node in shard) else epoch

    def list_votes(self) -> list[tuple[str, str, int]]:
        """Return the primary's ID, the candidate's ID and the epoch of each vote that may still matter."""
        return [
            (primary.id, candidate_id, epoch)
            for candidate_id, (primary, epoch, _) in self._votes.items()
            if primary.is_primary and primary.config_epoch < epoch and primary.id in self._view.nodes
        ]

    def has_open_vote(self, candidate_id: str) -> bool:
        return any(voted_id == candidate_id for _, voted_id, _ in self.list_votes())

    def record(self, candidate_id: str, primary: ClusterNode, epoch: int) -> None:
        """Save a vote to replace `primary`."""
        self._withdraw(candidate_id)
        self._votes[candidate_id] = _Vote(primary, epoch, self._detector.last_probe)
        primary.successor_epoch = max(primary.successor_epoch, epoch)
        self._outbox.persist()

    def _withdraw(self, candidate_id: str) -> None:
        if (vote := self._votes.pop(candidate_id, None)) is not None:
            others = [each.epoch for each in self._votes.values() if each.primary is vote.primary]
            vote.primary.successor_epoch = max(others, default=0)
            self._outbox.persist_lazily()

    def on_pong(self, sender: ClusterNode, message: Message) -> None:
        """Take in the sender's vote to replace this node, and its answer to this node's vote for it."""
        probe, epoch = message.body[0], min(message.body[2], message.epoch)
        if probe != sender.answered:
            return
        if epoch > self._myself.config_epoch and self._myself.is_primary:
            self._reported[sender.id] = epoch
            self._clock.mark_dirty()
        elif self._reported:
            self._reported.pop(sender.id, None)
        if (vote := self._votes.get(sender.id)) is not None and message.copy is not None:
            # A winner is no candidate either. But it is known as a primary, or its record gives it another digest.
            is_replica = sender.agreed == probe > vote.last_probe_before and not sender.is_primary
            if is_replica and not message.copy.flags & CANDIDATE:
                self._withdraw(sender.id)

    def dismiss(self) -> None:
        """Disregard the votes so far to replace this node, because their candidate has cancelled its failover."""
        self._dismissed_epoch = max(self._dismissed_epoch, self.open_epoch)

    def forget(self) -> None:
        """Forget all votes, because the epochs start again (CLUSTER RESET HARD)."""
        self._votes.clear()
        self._reported.clear()
        self._myself.successor_epoch = self._dismissed_epoch = 0
