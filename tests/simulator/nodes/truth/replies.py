"""What a reply promises, checked when it leaves the node."""

from math import inf

from pyredis_cluster.chaos.history import LossWindow
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.gossip.model.sync_set import SyncSet
from pyredis_cluster.node.execution.client import Client

from ..world import Node, World
from .copies import Copy, Reply
from .history import ROOT, Version
from .rules import COPIES, HAS_EPOCH, LINEARIZABLE, LISTED, PLANNED, STOPS, SYNCHRONOUS, WAIT


class Replies:
    """Checks replies against the copies.

    Attributes:
        losses: Tells the checker of the clients' histories which operations may have had no effect.
    """

    def __init__(self, world: World, copies: dict[object, Copy]) -> None:
        self.losses: list[LossWindow] = []
        self._world = world
        self._copies = copies

    def _fail(self, kind: str, text: str, reason: str) -> None:
        self._world.timeline.fail(kind, f'{text}\nThe documentation says: "{reason}"')

    def is_overdue(self, copy: Copy, reply: Reply) -> bool:
        """Return whether a primary has run a command when it should long have noticed its replacement."""
        settings = self._world.settings
        return settings.is_cluster and reply.is_routed and reply.time_s > copy.deposed_s + settings.timeout_ms / 1000

    def check(self, copy: Copy, reply: Reply) -> None:
        if reply.staleness:
            self._fail("stale-read", f"{copy} has answered at {reply.time_s:.4f}, when {reply.staleness}", LINEARIZABLE)
        elif reply.was_overtaken and reply.term and reply.is_synchronous and self._world.settings.is_sync:
            # A lease covers the whole shard, so this also applies to commands without keys.
            text = f"{copy} has answered {reply.command} at {reply.time_s:.4f} from {reply.version}"
            self._fail("stale-read", f"{text}, when its successor had acknowledged a write", LINEARIZABLE)
        if copy.shard.leader is not copy or reply.version not in copy.shard.history:
            self._check_stale(copy, reply)
        elif reply.is_synchronous and self._world.settings.is_sync:
            self._check_replicated(copy, reply.revealed)
            if reply.revealed.is_write and not reply.revealed.is_acknowledged:
                self._check_copy_count(copy, reply)

    def _check_stale(self, copy: Copy, reply: Reply) -> None:
        """Check a reply of a primary that is not the leader."""
        settings, history = self._world.settings, copy.shard.history
        lost = reply.version.since(history.share_of(reply.version))
        text = f"{copy} has answered {reply.command} from {reply.version}, but {copy.shard.leader} leads"
        if lost and settings.is_sync:
            # 1. A runs a write that no replica gets. 2. A reads another key under its lease. 3. B takes over.
            # That reply may still leave, because it shows nothing that B lacks, and misses nothing that B has added.
            if reply.revealed not in history or reply.was_overtaken:
                self._fail("lost-write", text, SYNCHRONOUS)
        elif lost and copy.has_handed_over:
            self._fail("lost-write", text, PLANNED)
        elif lost and settings.is_cluster and reply.term is None:
            self._fail("lost-write", text, HAS_EPOCH)
        elif lost and self.is_overdue(copy, reply):
            self._fail("lost-write", text, STOPS)
        elif not settings.is_sync:
            # A primary that is cut off loses "writes by clients on its side".
            # Under Sentinel, it loses "all writes that it accepts until it is demoted".
            self._add_window((0, SLOT_COUNT - 1), lost[0].time_s if lost else reply.time_s, [copy.node])

    def on_blocked(self, copy: Copy) -> None:
        """Allow a replaced primary to find no element for a blocking pop, as it may for any other read."""
        if copy.shard.leader is not copy and not self._world.settings.is_sync:
            self._add_window((0, SLOT_COUNT - 1), self._world.scheduler.now_s, [copy.node])

    def _check_replicated(self, leader: Copy, version: Version) -> None:
        """Check the chosen set, and any later one that the voters may choose."""
        if (chosen := leader.data.cluster.core.leadership.chosen) is not None:
            self.check_members(leader, chosen, version)
            if leader.proposal is not None and leader.proposal.supersedes(chosen):
                self.check_members(leader, leader.proposal, version)

    def _find_holders(self, primary: Copy, version: Version) -> set[Node]:
        """Return the other nodes that have a version, or had it in an earlier process."""
        return {each.node for each in self._copies.values() if each.may_include(version)} - {primary.node}

    def _check_copy_count(self, leader: Copy, reply: Reply) -> None:
        needed = leader.data.config.min_sync_replicas
        if needed and len(holders := self._find_holders(leader, reply.revealed)) < needed:
            text = f"{leader} has answered {reply.command} from {reply.revealed}, which is on {len(holders)} replicas"
            self._fail("unreplicated-reply", text, COPIES)

    def check_members(self, leader: Copy, sync_set: SyncSet, acknowledged: Version) -> None:
        for copy in leader.shard.members.values():
            if copy is not leader and copy.is_in_sync_by(sync_set) and not copy.may_include(acknowledged):
                text = f"{leader} has acknowledged {acknowledged}, and lists {copy}, which has {copy.lowest}"
                self._fail("unreplicated-reply", text, LISTED)

    def check_wait(self, copy: Copy, client: Client, name: str, counts: list[int]) -> None:
        """Check the number of replicas in a reply to WAIT or WAITAOF."""
        version = copy.last_writes.get(client, ROOT)
        holders = self._find_holders(copy, version)
        if counts[-1] > len(holders) and version is not ROOT and version in copy.shard.history:
            self._fail("unreplicated-reply", f"{name} on {copy} returns {counts}, but {holders} have {version}", WAIT)

    def on_lost(self, versions: list[Version]) -> None:
        """Allow the loss of a tail. "The keys that it has just moved are part of the target's tail", however old."""
        starts_s: dict[int, float] = {}
        for version in versions:
            for key in version.changes:
                starts_s[key.slot] = min(starts_s.get(key.slot, inf), 0 if version.is_move else version.time_s)
        for slot, start_s in starts_s.items():
            self._add_window((slot, slot), start_s, [*self._world.nodes, *self._world.retired])

    def _add_window(self, slots: tuple[int, int], start_s: float, nodes: list[Node]) -> None:
        now_s = self._world.scheduler.now_s
        windows = [LossWindow("takeover", node.address.port, (slots,), start_s, now_s) for node in nodes]
        if windows != self.losses[-len(windows) :]:  # The replies of a pipeline repeat the same window.
            self.losses += windows
