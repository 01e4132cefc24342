"""Collect a majority's answers to a request."""

from __future__ import annotations

from typing import Any, Final

from ..model.member import ClusterNode
from ..model.messages import Rumor
from ..model.view import ClusterView
from ..ownership.voting import valid_votes
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry

REPEAT_MS: Final = 20.0
REPEAT_MAX_MS: Final = 400.0
SPARE_ONE_IN: Final = 8
"""In a large cluster, the first request goes to a quorum and to this share of the members in addition."""


class Quorum:
    """The voters that have agreed to one request.

    In sync mode that takes a majority of all members, because learners may already have become voters. In async mode
    half of the voters is enough, because the other half cannot elect a successor.
    """

    def __init__(self, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry) -> None:
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._myself = view.myself
        self.started_at_ms = self.repeat_at_ms = clock.now_ms
        self.membership = registry.membership_digest()
        self._repeat_ms = REPEAT_MS
        self.agreed: dict[str, None] = {}

    def size(self) -> int:
        return len(self._view.nodes) // 2 + 1 if self._registry.is_sync else self._view.blocking_quorum(0)

    def is_reached(self) -> bool:
        size = self.size()
        return len(self.agreed) >= size and valid_votes(self._view, self.agreed) >= size

    def is_outdated(self) -> bool:
        """Return whether a node has joined or left, so that the answers may not form a majority any more."""
        return self.membership != self._registry.membership_digest()

    def is_due(self) -> bool:
        return self._clock.now_ms >= self.repeat_at_ms

    def ask(self, kind: int, body: tuple[Any, ...], rumors: tuple[Rumor, ...], always_ask: list[ClusterNode]) -> None:
        """Send the request to the members whose answer is needed and to `always_ask`, and schedule its repetition."""
        needed = self.size() - valid_votes(self._view, self.agreed)
        others = [node for node in self._view.nodes.values() if node is not self._myself]
        missing = [node for node in others if node.id not in self.agreed] if needed > 0 else []
        if self._view.is_large() and self._repeat_ms == REPEAT_MS:
            # Each answer costs a save of nodes.conf, so try the members that have been heard from last.
            missing = sorted(missing, key=lambda node: -node.contact_at_ms)[: needed + len(others) // SPARE_ONE_IN]
        wanted = {*missing, *always_ask}
        asked = [node for node in others if node in wanted]
        for node in asked:
            self._outbox.send_to(node, kind, body, rumors)
        self.repeat_at_ms = self._clock.now_ms + self._clock.retry_delay_ms(self._repeat_ms, len(asked))
        self._repeat_ms = min(2 * self._repeat_ms, REPEAT_MAX_MS)
