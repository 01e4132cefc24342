"""Check that async mode loses acknowledged writes only where docs/guides/consistency.md allows it.

A *permitted loss* is a damaged disk or an unplanned failover, for which `choices` checks that the best copy won. Each
has a number, and data carries the set of those that it has been through. Every write must find the last acknowledged
value of its key, unless the two have been through different losses since they diverged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from .journal import EMPTY, KEY_SLOTS, KEYS, Truth

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode


class Ledger:
    """Tracks the last acknowledged write of each key, and raises AssertionError on a violation."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self.loss_count = 0
        self._latest = EMPTY.copy()
        self._writers = [0] * KEYS
        self._losses = [0] * KEYS

    def permit_loss(self, node: SimNode) -> None:
        node.losses |= 1 << self.loss_count
        self.loss_count += 1

    def describe(self, node: SimNode, *, is_write: bool) -> Truth:
        """Return the truth about the entry that `node` is appending."""
        before, myself = node.head.truth, node.live_core().myself
        if node.is_halted():
            return before
        shard_id, now = myself.record.shard_id, (myself.config_epoch, self._simulation.now_ms)
        return Truth(shard_id, now, now if is_write else before.written, before.losses | node.losses)

    def on_write(self, node: SimNode, keys: list[int]) -> None:
        """Check the write that `node` has just acknowledged."""
        if self._simulation.config.sync_durability:
            return
        losses = node.head.truth.losses
        for key in keys:
            value, latest = node.head.values[key], self._latest[key]
            is_lost = value.parent is not latest
            if is_lost and not (losses ^ self._losses[key]) >> value.common_ancestor(latest).losses_before:
                problem = f"serves slot {KEY_SLOTS[key]} without what {self._writers[key]} acknowledged"
                self._simulation.fail(f"{node.index} {problem}")
            self._latest[key], self._writers[key], self._losses[key] = value, node.index, losses

    def on_import(self, source: SimNode, target: SimNode) -> None:
        """Record that `target` has taken over keys in the state that `source` had."""
        target.losses |= source.head.truth.losses | source.losses

    def on_served(self, node: SimNode, gained: int) -> None:
        """Check that no other node serves the `gained` slots under the same config epoch."""
        epoch = node.live_core().myself.config_epoch
        for other in self._simulation.nodes:
            if other is not node and other.served & gained and other.core is not None:
                self._simulation.report.overlaps += 1
                is_exempt = epoch in (node.took_over_epoch, other.took_over_epoch)
                if other.core.myself.config_epoch == epoch and not is_exempt:
                    self._simulation.fail(f"{node.index} and {other.index} serve the same slots under epoch {epoch}")
