"""Keep a primary from serving while one of its replicas may have won an election without announcing it.

1. B wins the election to replace A, and crashes before it has announced that. 2. A returns, and a majority agrees with
its state. 3. A serves for a day. 4. B returns, and its higher epoch undoes that day.

So a voter saves the epoch of its vote for B, and sends that epoch in each PONG to A. The nodes that confirm A include
one of B's voters. A then needs a higher config epoch, unless each of its replicas answers that it has given up.
"""

from __future__ import annotations

from collections.abc import Mapping

from ..detection.detector import Detector
from ..model.member import ClusterNode
from ..model.messages import Message
from ..model.position import CANDIDATE
from ..model.view import ClusterView
from ..state.outbox import Outbox


class SuccessorVotes:
    """This node's votes to replace primaries, and the votes of all nodes to replace this node.

    Args:
        saved: The result of `list_epochs` before a restart.
    """

    def __init__(self, view: ClusterView, outbox: Outbox, detector: Detector, saved: Mapping[str, int]) -> None:
        self._view = view
        self._outbox = outbox
        self._detector = detector
        self._myself = view.myself
        for node in view.nodes.values():
            node.successor_epoch = saved.get(node.id, 0)
        self._dismissed_epoch = 0
        self._last_probe_before = detector.last_probe
        self._given_up: set[str] = set()
        """The IDs of the nodes that were no candidates when they answered a probe after `_last_probe_before`."""

    @property
    def open_epoch(self) -> int:
        """The latest epoch in which a replica may have replaced this node, or 0."""
        epoch = self._myself.successor_epoch
        return epoch if epoch > max(self._dismissed_epoch, self._myself.config_epoch) else 0

    def list_epochs(self) -> dict[str, int]:
        """Return the epochs of the votes that may still matter, by the ID of the primary."""
        return {
            node.id: node.successor_epoch
            for node in self._view.nodes.values()
            if node.successor_epoch > node.config_epoch and node.is_primary
            if node is not self._myself or self.open_epoch
        }

    def record(self, primary: ClusterNode, epoch: int) -> None:
        """Save a vote to replace `primary`."""
        primary.successor_epoch = max(primary.successor_epoch, epoch)
        self._outbox.persist()
        if primary is self._myself:
            self._last_probe_before = self._detector.last_probe
            self._given_up.clear()

    def on_pong(self, sender: ClusterNode, message: Message) -> None:
        """Take in the sender's vote to replace this node, or its answer that it has given up."""
        myself, epoch = self._myself, min(message.body[2], message.epoch)
        if epoch > myself.successor_epoch and epoch > myself.config_epoch and myself.is_primary:
            self.record(myself, epoch)
        elif self.open_epoch and message.copy is not None and not message.copy.flags & CANDIDATE:
            # A winner is no candidate either, but its new record gives it another digest.
            if sender.agreed == message.body[0] > self._last_probe_before:
                self._given_up.add(sender.id)

    def dismiss_if_all_have_given_up(self) -> None:
        """Call `dismiss` if no replica can have won. The caller must know that this node's view is current."""
        if all(node.id in self._given_up for node in self._view.member_index.replicas_of(self._myself.id)):
            self.dismiss()

    def dismiss(self) -> None:
        """Disregard the votes so far, because their candidate has given up."""
        self._dismissed_epoch = self._myself.successor_epoch

    def forget(self) -> None:
        """Forget the votes to replace this node, whose epochs start again (CLUSTER RESET HARD)."""
        self._myself.successor_epoch = self._dismissed_epoch = 0
