"""A simulated operator who adds, removes, replaces and fails over nodes.

Like a person with redis-cli, it talks only to nodes that respond, and retries until each task is complete.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import AnswerPending, ClusterError
from pyredis_cluster.gossip.model.position import UNHEALTHY
from pyredis_cluster.gossip.recovery.rule import Copy, choose

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore

    from .cluster import Simulation
    from .hosts import SimNode

POLL_MS = 250.0
TAKEOVER_AFTER_MS = 8000.0
"""How long after the permanent loss of a primary the operator resorts to TAKEOVER."""
LOSSES_MAX = 1
"""How many nodes may be replaced at a time."""


class Operator:
    """Works on its pending tasks every POLL_MS."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self.added = 0
        self._gone: dict[str, float] = {}
        """The IDs to be forgotten, and since when."""
        self._resets: list[SimNode] = []
        self._joining: list[SimNode] = []
        self._async_until_ms: float | None = None
        """When to restore sync mode, or None if that has been done."""

    def begin(self) -> None:
        self._simulation.at(self._simulation.now_ms + POLL_MS, self._work_on_tasks)

    def done(self) -> bool:
        """Return whether no task is pending."""
        return self._async_until_ms is None and not (self._resets or self._joining or self._is_removal_pending())

    # The decisions of the tools

    def choose_successor(self, primary_id: str) -> SimNode | None:
        """Return the replica that `pyredis-cluster failover` would promote."""
        replicas = [node for node, core in self._responsive() if core.myself.primary_id == primary_id]
        if not replicas or any(node.loading() for node in replicas):
            return None
        return _best_copy(replicas)

    def _is_dispensable(self, replica: SimNode) -> bool:
        """Return whether `pyredis-cluster del-node` would remove a replica. In sync mode, the nodes decide."""
        others = [node for node, _ in self._responsive() if node is not replica and node.shard() == replica.shard()]
        if self._simulation.config.sync_durability or any(node.accepts_writes() for node in others):
            return True
        if not replica.running or not others or any(node.loading() for node in (replica, *others)):
            return False
        return not _read_copy(replica).is_better_than(_read_copy(_best_copy(others)))

    # Tasks

    def may_lose(self, node: SimNode) -> bool:
        """Return whether no other replacement is pending and the node's shard has another member."""
        nodes = self._simulation.nodes
        pending = len(self._resets) + len(self._joining) + bool(self._is_removal_pending())
        if pending >= LOSSES_MAX or node in self._joining or len(nodes) < 2:
            return False
        shard = node.shard()
        return any(other is not node and other.shard() == shard and other.nodes_file.text for other in nodes)

    def replace(self, node: SimNode, *, machine: bool) -> None:
        """Replace a node that is gone for good, possibly with its `machine`."""
        self._gone[node.id] = self._simulation.now_ms
        self._simulation.retire(node, machine=machine)
        self._join(self._simulation.add_node())

    def rejoin_empty(self, node: SimNode, down_ms: float) -> None:
        """Erase a node's disk, and add it as a new member after `down_ms`."""
        self._gone[node.id] = self._simulation.now_ms
        node.reinstall()
        self._simulation.at(self._simulation.now_ms + down_ms, self._join, node)

    def add(self) -> SimNode:
        self.added += 1
        node = self._simulation.add_node()
        self._join(node)
        return node

    def remove_and_reset(self, node: SimNode) -> bool:
        """Forget a replica everywhere, reset it and add it again. Return False if its shard needs it."""
        if not self._is_dispensable(node):
            return False
        self._gone[node.id] = self._simulation.now_ms
        self._resets.append(node)
        return True

    def fail_over(self, node: SimNode, mode: str) -> bool:
        """Run CLUSTER FAILOVER, and return whether the node accepted it."""
        if not node.running or node.core is None or node.loading() or node.has_disk_error():
            return False
        if mode == "takeover":
            self._simulation.takeovers.add(node.id)
        try:
            admin.failover(node.core, mode, node.clock())
        except ClusterError:
            self._simulation.takeovers.discard(node.id)
            return False
        node.apply()
        return True

    def switch_mode(self, node: SimNode, duration_ms: float) -> bool:
        """Switch to async mode for `duration_ms`, and return whether that was possible."""
        core = node.core
        if core is None or not node.running or not core.durability.is_sync or self._async_until_ms is not None:
            return False
        admin.set_durability(core, is_sync=False, now_ms=node.clock())
        node.apply()
        self._async_until_ms = self._simulation.now_ms + duration_ms
        return True

    def _join(self, node: SimNode) -> None:
        if node not in self._simulation.nodes:
            return  # It has been replaced meanwhile.
        self._joining.append(node)
        self._simulation.restart(node)

    # Periodic work

    def _work_on_tasks(self) -> None:
        self._forget_gone()
        if self._async_until_ms is not None and self._simulation.now_ms >= self._async_until_ms:
            self._restore_sync_mode()
        for node in list(self._resets):
            self._reset(node)
        self._joining = [node for node in self._joining if node in self._simulation.nodes]
        for node in list(self._joining):
            self._advance_join(node)
        self._simulation.at(self._simulation.now_ms + POLL_MS, self._work_on_tasks)

    def _restore_sync_mode(self) -> None:
        """Switch back to sync mode, until all nodes report it."""
        responsive = self._responsive()
        modes = {(core.durability.mode_epoch, core.durability.is_sync) for _, core in responsive}
        if len(responsive) == len(self._simulation.nodes) and len(modes) == 1 and min(modes)[1]:
            self._async_until_ms = None
        for node, core in responsive:
            if core.durability.mode_epoch and not core.durability.is_sync:
                with suppress(ClusterError):
                    admin.set_durability(core, is_sync=True, now_ms=node.clock())
                node.apply()
                return

    def _responsive(self) -> list[tuple[SimNode, ClusterCore]]:
        return [(node, node.core) for node in self._simulation.nodes if node.running and node.core is not None]

    def _is_removal_pending(self) -> bool:
        if not self._gone:
            return False
        return any(node_id in core.nodes for _, core in self._cores() for node_id in self._gone)

    def _cores(self) -> list[tuple[SimNode, ClusterCore]]:
        return [
            (node, node.core) for node in self._simulation.nodes if node.core is not None and node.id not in self._gone
        ]

    def _forget_gone(self) -> None:
        now_ms, config = self._simulation.now_ms, self._simulation.config
        complete = self._introduce_all()
        responsive = self._responsive()
        for node_id, since_ms in self._gone.items():
            still_listing = [(node, core) for node, core in responsive if node_id in core.nodes]
            is_removed = any(core.removals.is_removed(node_id) for _, core in responsive)
            is_overdue = now_ms - since_ms >= TAKEOVER_AFTER_MS and not is_removed  # Others may have an old nodes.conf.
            may_lose_data = bool(still_listing) and is_overdue and complete and self._may_allow_data_loss(node_id)
            for _, core in still_listing:
                core.config.allow_data_loss = may_lose_data
            if any(core.nodes[node_id].owned or core.myself.primary_id == node_id for _, core in still_listing):
                if is_overdue and (may_lose_data or not config.sync_durability):
                    self._take_over(node_id, still_listing)
            elif complete:  # A node that forgets members before it knows the others could become a majority alone.
                for node, core in still_listing:
                    if node.id != node_id:
                        self._forget(node, core, node_id)
            for _, core in still_listing:
                core.config.allow_data_loss = False

    def _forget(self, node: SimNode, core: ClusterCore, node_id: str) -> None:
        try:
            admin.forget(core, node_id, node.clock())
        except ClusterError:
            if not core.durability.is_sync:
                return  # A replica cannot forget its primary until it follows the successor.
        node.apply()

    def _may_allow_data_loss(self, node_id: str) -> bool:
        """Return whether to set `cluster-allow-data-loss`: the node's data is gone, and all others are connected."""
        simulation = self._simulation
        if not simulation.config.sync_durability or simulation.find_node(node_id) is not None:
            return False
        digests = {core.view.digest for _, core in self._responsive() if node_id in core.nodes}
        nodes = simulation.nodes
        return len(digests) == 1 and all(simulation.reachable(near, far) for near in nodes for far in nodes)

    def _introduce_all(self) -> bool:
        """Return whether all members run and know each other. Run MEET on those that miss a member."""
        members = [node for node in self._simulation.nodes if node.id not in self._gone and node not in self._joining]
        ids = {node.id for node in members}
        complete_digests = set()
        """The digests of nodes that know all members."""
        complete = True
        for node in members:
            core = node.core
            if core is None or not node.running:
                complete = False
                continue
            if core.view.digest in complete_digests or core.nodes.keys() >= ids:
                complete_digests.add(core.view.digest)
                continue
            for other in members:
                if other.core is not None and other.id not in core.nodes:
                    complete = False
                    admin.meet(core, other.ip, 7000, None, node.clock())
                    node.apply()
        return complete

    def _take_over(self, node_id: str, still_listing: list[tuple[SimNode, ClusterCore]]) -> None:
        """Promote a replica with TAKEOVER, because no election has succeeded.

        If the successor had missed some of the old primary's slots, assign those too, as `--cluster fix` does.
        """
        if (best := self.choose_successor(node_id)) is not None:
            self.fail_over(best, "takeover")
            self._gone[node_id] = self._simulation.now_ms
            return
        if len({core.nodes[node_id].owned for _, core in still_listing}) > 1:
            return  # Some nodes have yet to hear of a later claim, which SETSLOT would override.
        for node, core in still_listing:
            gone = core.nodes[node_id]
            if core.myself.serves_slots and core.myself.record.shard_id == gone.record.shard_id:
                with suppress(AnswerPending):
                    for slot in slot_set.slots_of(gone.owned):
                        admin.set_slot_node(core, slot, node.id, keys=0, now_ms=node.clock())
                node.apply()
                return

    def _reset(self, node: SimNode) -> None:
        core = node.core
        if not node.running or core is None or node.loading():
            return
        if core.myself.serves_slots:
            # It has been promoted meanwhile, so it stays.
            self._gone.pop(node.id, None)
            self._resets.remove(node)
            return
        admin.reset(core, hard=True, has_keys=False, now_ms=node.clock())
        node.on_hard_reset()
        node.apply()
        self._resets.remove(node)
        self._joining.append(node)

    def _advance_join(self, node: SimNode) -> None:
        """Take the next step in adding a node: start it, MEET or REPLICATE."""
        core = node.core
        if core is None:
            self._simulation.restart(node)
            return
        if not node.running:
            return
        members = [(other, theirs) for other, theirs in self._responsive() if other not in self._joining]
        if not members:
            return
        if not any(node.id in theirs.nodes for _, theirs in members):
            admin.meet(core, members[0][0].ip, 7000, None, node.clock())
            node.apply()
        elif core.my_primary() is not None or core.myself.owned:
            self._joining.remove(node)
        elif core.myself.is_primary:
            self._assign_primary(node, core)

    def _assign_primary(self, node: SimNode, core: ClusterCore) -> None:
        """Make a new node a replica of the primary with the fewest replicas."""
        primaries = [other for other in core.nodes.values() if other.serves_slots and not other.failed]
        if not primaries:
            return
        least = min(primaries, key=lambda other: (len(core.member_index.replicas_of(other.id)), other.id))
        try:
            admin.replicate(core, least.id, has_keys=False, now_ms=node.clock())
        except ClusterError:
            return
        node.apply()


def _best_copy(nodes: list[SimNode]) -> SimNode:
    """Choose among running nodes by what their INFO shows."""
    winner = choose([_read_copy(node) for node in nodes]).winner
    return next(node for node in nodes if winner is not None and node.id == winner.node_id)


def _read_copy(node: SimNode) -> Copy:
    core = node.live_core()
    is_healthy = not core.copies.status().flags & UNHEALTHY
    return Copy(node.id, core.copies.position(), is_healthy=is_healthy, is_primary=core.myself.is_primary)
