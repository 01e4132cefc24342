"""Work out which acknowledged writes an episode may lose, by the rules of docs/guides/consistency.md.

An episode starts with all copies equal. Afterwards a shard may have gone back:

- nowhere, if its primary has served throughout;
- to the start of the episode, if an unplanned fault has hit it in async mode;
- to what a restarted member had on disk, unless that was the shard's only fault and another copy could take over,
  or `min-sync-replicas` had put each write on a member that kept it.

So nothing may ever be lost in sync mode with `appendfsync always`, short of a replaced disk and a second fault.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from math import inf

from pyredis_cluster.chaos.history import LossWindow

from .timeline import Timeline
from .world import Node, World

NOTHING_LOST = inf


@dataclass
class _Shard:
    members: list[Node]
    replid: str
    slots: set[int]
    faults: int = 0
    has_unplanned_fault: bool = False
    restarted: dict[Node, float] = field(default_factory=dict)
    """The members that may have lost writes, but none that was acknowledged before this time."""


class Losses:
    """Follows the faults of each episode.

    Attributes:
        saved_s: For each node, the time before which all of its shard's writes are known to be on its disk.
    """

    def __init__(self, world: World, slots: Iterable[int]) -> None:
        self.saved_s = dict.fromkeys(world.data_nodes, 0.0)
        self._world = world
        self._slots = {*slots}
        world.on_exit.append(self._on_exit)
        world.timeline.watchers[self] = None
        self.begin_episode()

    def begin_episode(self) -> None:
        self._start_s = self._world.scheduler.now_s
        self._is_regrouped = False
        self._forced: set[Node] = set()
        self._erased: list[Node] = []
        self._replaced: list[Node] = []
        self._killed: list[Node] = []
        self._absent: set[Node] = set()
        """The nodes that were down when a migration began. Its handoff does not wait for them."""
        self._moved: set[int] = set()
        self._moved_by_key: set[int] = set()
        self._shards = [
            _Shard(members, members[0].data.replication.identity.replid, self._find_slots(members[0]))
            for members in self._world.list_shards()
        ]

    def _find_slots(self, primary: Node) -> set[int]:
        is_cluster = self._world.settings.is_cluster
        return {slot for slot in self._slots if not is_cluster or primary.data.cluster.owns_all([slot])}

    def on_fault(self, nodes: Iterable[Node], *, is_planned: bool) -> None:
        affected = {*nodes} if not is_planned else set()  # A planned one counts only if a node exits.
        for shard in self._shards:
            shard.faults += len(affected.intersection([*shard.members, *self._world.sentinels]))
            shard.has_unplanned_fault |= bool(shard.faults) and not is_planned

    def on_change(self, timeline: Timeline) -> None:
        if "+selected-slave" in timeline.lines[-1]:
            [sentinel] = (each for each in self._world.sentinels if each.machine is timeline.last_writer)
            if sentinel.monitor.failover and sentinel.monitor.failover.is_forced:
                self.on_fault([sentinel], is_planned=False)

    def on_migration(self, slots: Iterable[int], *, is_atomic: bool) -> None:
        (self._moved if is_atomic else self._moved_by_key).update(slots)
        self._absent.update(node for node in self._world.data_nodes if not node.is_running)

    def on_regrouping(self) -> None:
        """Record that nodes may change shards."""
        self._is_regrouped = True

    def on_disk_replaced(self, node: Node, saved_s: float) -> None:
        self._replaced.append(node)
        self.saved_s[node] = min(saved_s, self.saved_s[node])
        self._fall_back_to_disk(node)

    def on_disk_erased(self, node: Node) -> None:
        """Record a loss of all data that the node can notice."""
        self._fall_back_to_disk(node)
        self._erased.append(node)

    def on_forced_failover(self, replica: Node) -> None:
        self._forced.add(replica)

    def _on_exit(self, node: Node, status: int) -> None:
        for shard in self._shards:
            shard.faults += status == 0 and node in shard.members
        if node in self.saved_s and node.is_ready and not self._has_everything_on_disk(node, status):
            aof = node.data.append_only
            if self._world.settings.persistence == "no" and aof.is_on and not node.may_exit:
                self._killed.append(node)  # The kernel still has its writes.
            else:
                self._fall_back_to_disk(node)

    def _has_everything_on_disk(self, node: Node, status: int) -> bool:
        settings, aof = self._world.settings, node.data.append_only
        if status == 0 and settings.persistence != "none" and not node.may_exit:
            # With the AOF turned off and no save points, only SHUTDOWN SAVE writes a file.
            config = node.data.config
            return bool(config.appendonly or config.save) or node.data.persistence.has_saved_everything()
        if settings.persistence == "always" and node.data.config.appendonly:
            return settings.is_sync or (aof.is_on and not (aof.error and node.data.state.is_replica))
        return False

    def _fall_back_to_disk(self, node: Node) -> None:
        for shard in self._shards:
            if node in (shard.members[:1] if self._world.settings.topology == "standalone" else shard.members):
                shard.restarted[node] = self.saved_s[node]

    def end_episode(self) -> Iterator[LossWindow]:
        """Yield what may have been lost. The nodes must have recovered."""
        world = self._world
        for node in self._killed:
            if node.machine.power_cut_s >= self._start_s:
                self._fall_back_to_disk(node)
        for shard in self._shards:
            # In a cluster, a node that has lost its files waits for the other copies, unless an operator interferes.
            others_s = [self.saved_s[node] for node in shard.members if node not in self._erased]
            kept_s = min(others_s, default=0.0) if world.settings.is_cluster and not self._is_forced(shard) else 0.0
            shard.restarted |= {
                node: min(kept_s, self.saved_s[node]) for node in self._erased if node in shard.restarted
            }
        self.saved_s |= dict.fromkeys(self._erased, 0.0)
        if self._is_regrouped or any({*each.members} not in map(set, world.list_shards()) for each in self._shards):
            self._share_faults()
        for shard in self._shards:
            if (since_s := self._find_loss(shard)) != NOTHING_LOST:
                world.timeline.note("", f"[{shard.members} may have lost their writes since {since_s:.4f}]")
                # The keys that MIGRATE moves are part of the tail, however old they are. So are those of any
                # migration, if no member still has the disk that they arrived on, or FORCE has passed it over.
                wiped = {*self._replaced, *self._erased}.intersection(shard.members)
                has_disk = not (self._is_forced(shard) or (wiped and {*shard.members} <= wiped | self._absent))
                arrived = self._moved_by_key if has_disk else self._moved_by_key | self._moved
                for slots, start_s in ((shard.slots | self._moved, since_s), (arrived, 0.0)):
                    ranges = tuple((slot, slot) for slot in slots)
                    for node in world.data_nodes if slots else ():
                        yield LossWindow("faults", node.address.port, ranges, start_s, world.scheduler.now_s)

    def _is_forced(self, shard: _Shard) -> bool:
        return not self._forced.isdisjoint(shard.members)

    def _share_faults(self) -> None:
        """Allow that any node may have been in any shard, with the files of another."""
        self.saved_s = dict.fromkeys(self.saved_s, 0.0)
        restarted = {node: 0.0 for shard in self._shards for node in shard.restarted}
        has_unplanned_fault = any(shard.has_unplanned_fault for shard in self._shards)
        # FORCE also promotes a new member that has not synced yet.
        joined = [members for members in self._world.list_shards() if not self._forced.isdisjoint(members)]
        forced_slots = {slot for members in joined for slot in self._find_slots(members[0])}
        for shard in self._shards:
            is_forced = self._is_forced(shard) or not forced_slots.isdisjoint(shard.slots | self._moved)
            shard.restarted = self.saved_s.copy() if is_forced else restarted
            shard.members += self._world.data_nodes
            shard.faults += 2
            shard.has_unplanned_fault = has_unplanned_fault

    def _find_loss(self, shard: _Shard) -> float:
        settings, primary = self._world.settings, shard.members[0].data
        if not primary.state.is_replica and primary.replication.identity.replid == shard.replid:
            # Sentinel may still have promoted another node for a while.
            return self._start_s if self._world.sentinels and shard.has_unplanned_fault else NOTHING_LOST
        on_disk_s = min(shard.restarted.values(), default=NOTHING_LOST)
        if settings.topology == "standalone" or len(shard.members) == 1:
            return on_disk_s
        if settings.directives.get("min-sync-replicas") and len(shard.restarted) < 2:
            return NOTHING_LOST
        tail_s = self._start_s if shard.has_unplanned_fault and not settings.is_sync else NOTHING_LOST
        return min(tail_s, on_disk_s) if shard.faults > 1 else tail_s
