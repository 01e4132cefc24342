"""Check that acknowledged writes are lost only where the consistency guarantees allow it.

Manual failovers and slot migrations lose nothing, and no two nodes serve a slot under the same config epoch. A crash, a
lost disk or the replacement of a live primary may lose the unreplicated tail.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from .dataset import Branch

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode


_FORCED_KINDS = ("forced", "takeover")


class Ledger:
    """Tracks which replication history (`Branch`) has served each slot, and raises AssertionError on a violation."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._last_served: dict[tuple[SimNode, Branch], int] = {}
        """The slots that each host and history served last."""
        self._destroyed: set[Branch] = set()

    def _require(self, condition: bool, text: str) -> None:
        assert condition, f"seed {self._simulation.seed} at {self._simulation.now_ms:.3f} ms: {text}"

    def on_promotion(self, node: SimNode, replaces: str) -> None:
        """Check the promotion of a replica, whose new history has just begun."""
        core = node.core
        assert core is not None
        failover = core.stats.last_failover
        node.data.branch.kind = failover.kind if failover is not None else ""
        if node.id in self._simulation.takeovers:
            node.took_over_epoch = core.myself.config_epoch
        elif node.data.branch.kind == "automatic":
            self._check_history(node, replaces)
        elif node.data.branch.kind == "manual":
            self._check_manual_failover(node, replaces)

    def _check_history(self, node: SimNode, replaces: str) -> None:
        """Check that the successor's data came from the primary that it replaces."""
        for old in self._simulation.nodes:
            came_back_empty = old.core is not None and old.core.myself.is_behind
            if old.id == replaces and old.data.branch.owner == old.index and not came_back_empty:
                is_parent = old.data.branch is node.data.branch.parent
                self._require(is_parent, f"{node.index} succeeds {old.index}, whose data it never had")

    def _check_manual_failover(self, node: SimNode, replaces: str) -> None:
        """Check that a manual failover kept every acknowledged write."""
        now_ms = self._simulation.now_ms
        for old in self._simulation.nodes:
            if old.id == replaces and old.data.branch is node.data.branch.parent:
                lost = old.data.offset_at(now_ms) - node.data.branch.fork
                direction = f"from {old.index} to {node.index}"
                self._require(lost <= 0, f"a manual failover lost writes: {lost} bytes, {direction}")

    def on_destroyed(self, node: SimNode) -> None:
        """Record that the data of `node` has been erased."""
        self._destroyed.add(node.data.branch)

    def on_claim(self, source: SimNode, target: SimNode, slots: int) -> None:
        """Record that `target` has imported `slots` with all writes that `source` acknowledged."""
        target.data.branch.imports.append((source.data.branch, slots))

    def on_follow(self, node: SimNode, source: SimNode) -> None:
        """Count and check the writes that `node` discards to replicate `source`."""
        shared = node.data.branch.divergence_offset(source.data.branch)
        if shared is None or node.data.branch.owner != node.index:
            return
        lost = node.data.offset_at(self._simulation.now_ms) - shared
        if lost <= 0:
            return
        self._simulation.report.lost_bytes += lost
        fork: Branch | None = source.data.branch
        while fork is not None and fork.parent is not node.data.branch:
            fork = fork.parent
        if fork is not None and fork.kind == "manual":
            late = node.data.offset_at(self._simulation.now_ms) - fork.fork
            self._require(late <= 0, f"{node.index} acknowledged {late} bytes after its manual failover")

    def on_served(self, node: SimNode, before: int, served: int) -> None:
        """Check the slots for which `node` starts to accept writes."""
        gained = served & ~before
        if not gained:
            return
        gained &= ~self._check_overlaps(node, gained)
        for key, slots in list(self._last_served.items()):
            taken = slots & gained
            if not taken or key == (node, node.data.branch):
                continue
            if key[0] is not node:
                self._check_succession(node, *key, taken)
            if slots == taken:
                del self._last_served[key]
            else:
                self._last_served[key] = slots & ~taken
        key = (node, node.data.branch)
        self._last_served[key] = self._last_served.get(key, 0) | gained

    def _check_overlaps(self, node: SimNode, gained: int) -> int:
        """Check for other nodes that serve `gained`, and return the slots that they hold under a higher epoch."""
        core = node.core
        assert core is not None
        outranked = 0
        for other in self._simulation.nodes:
            if other is node or not other.served & gained or other.core is None:
                continue
            self._simulation.report.overlaps += 1
            epoch = core.myself.config_epoch
            exempt = epoch in (node.took_over_epoch, other.took_over_epoch)
            self._require(
                exempt or other.core.myself.config_epoch != epoch,
                f"{node.index} and {other.index} serve the same slots under epoch {epoch}",
            )
            if other.core.myself.config_epoch > epoch:
                outranked |= other.served
        return outranked

    def _check_succession(self, node: SimNode, last: SimNode, branch: Branch, slots: int) -> None:
        """Check that `node` has the writes to `slots` that `last` acknowledged, except for a permitted tail."""
        if branch.descends_from(node.data.branch):
            return  # `node` has been replaced, and its new writes are the lost tail.
        if any(own.kind in _FORCED_KINDS for own in node.data.branch.lineage_not_in(branch)):
            return  # A forced failover may lose data.
        epoch = node.core.myself.config_epoch if node.core is not None else 0
        if branch.kind in _FORCED_KINDS and last.core is not None and last.core.myself.config_epoch > epoch:
            return  # Likewise, and `node` does not know yet that it was replaced.
        if _diverged_by_lossy_failover(node.data.branch, branch):
            return  # An automatic failover loses the unreplicated tail.
        if _diverged_by_lossy_failover(branch, node.data.branch):
            return  # `last` was elected while `node` was alive, and lost to it.
        for source_branch, imported in branch.imports:
            if _diverged_by_lossy_failover(node.data.branch, source_branch):
                slots &= ~imported  # The electing majority had not heard of the migration.
        left = slots
        for own in node.data.branch.lineage():
            if own is branch:
                return
            for source_branch, imported in own.imports:
                if source_branch.descends_from(branch):
                    left &= ~imported
        if left and branch not in self._destroyed:
            count = left.bit_count()
            self._require(False, f"{node.index} serves {count} slots without what {last.index} acknowledged")


def _diverged_by_lossy_failover(successor: Branch, other: Branch) -> bool:
    """Return whether `successor` diverged from `other` through a failover that may lose data."""
    unshared = successor.lineage_not_in(other) if successor.divergence_offset(other) else []
    return bool(unshared) and unshared[-1].kind != "manual"
