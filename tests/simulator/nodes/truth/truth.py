"""Follow every copy through a run, and fail as soon as one holds, loads or serves what it must not."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import inf

from pyredis_cluster.chaos.history import LossWindow
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.execution.client import CLIENT_TRUSTED, Client
from pyredis_cluster.node.execution.command import Command

from ..machine.process import MEMORY_BYTES
from ..settings import TIMEOUT_MS
from ..timeline import Timeline, Violation
from ..world import Node, World
from .contents import Content, Entry, Key, compare, describe_changes, may_expire_to
from .copies import Copy, Promise, Reply, Shard
from .history import ROOT, Version, Versions
from .keys import Keys
from .probes import Probes
from .rules import PLANNED, ClusterRules, Rules, SentinelRules


class Truth:
    """The ground truth of a run.

    Attributes:
        losses: When acknowledged operations were undone, as the rules allow.
        has_rewound: Whether any shard has lost a write.
    """

    def __init__(self, world: World) -> None:
        self.losses: list[LossWindow] = []
        self.has_rewound = False
        self._world = world
        self._scheduler = world.scheduler
        self._versions = Versions()
        self._keys = Keys()
        self._shards = defaultdict[str, Shard](Shard)
        self._owners: dict[int, tuple[Shard, int]] = {}
        """For each slot with keys, the shard with the highest claim and its config epoch."""
        self._claims: dict[Copy, tuple[int, int]] = {}
        self._copies: dict[Node, Copy] = {}
        self._running: dict[object, Copy] = {}
        self._promises = defaultdict[Node, Promise](Promise)
        self._latest_ms = 0
        """The latest time that any node's clock has shown."""
        is_cluster = world.settings.is_cluster
        self.rules = (
            SentinelRules(world, self._copies)
            if world.sentinels
            else ClusterRules(world)
            if is_cluster
            else Rules(world)
        )
        world.on_exit.append(self._on_exit)
        world.timeline.watchers[self] = None
        Probes(self)

    def _fail(self, kind: str, detail: str) -> None:
        self._world.timeline.fail(kind, detail)

    def find_running_copy(self) -> Copy | None:
        """Return the copy of the process that is running now, if that is a data node."""
        process = self._scheduler.current.owner
        if (copy := self._running.get(process)) is None:
            for node in self._world.data_nodes:
                if node.is_ready and node.process is process:
                    copy = Copy(node, self._promises[node], self._scheduler.now_s)
                    self._load(copy)
        return copy

    # Memory

    def observe(self, copy: Copy) -> None:
        """Take in what has happened on a node since the last look, unless it is in the middle of a command."""
        self.observe_data(copy)
        if not copy.depth and copy.is_loaded:
            self._observe_role(copy)
            self._observe_replies(copy)

    def observe_data(self, copy: Copy, command: Command | None = None) -> None:
        """Take in a change of the content, which a client's `command` may have made."""
        if copy.depth or not copy.is_loaded:
            return
        was_primary, copy.is_primary = copy.is_primary, not copy.data.state.is_replica
        self._latest_ms = max(self._latest_ms, copy.data.clock.unix_ms)
        if (content := copy.reader.read()) is not copy.content:
            before, copy.content = copy.content, content
            if content == before:
                return
            if was_primary and copy.is_primary:
                self._extend(copy, content, command)
            else:
                self._identify(copy, content)

    def on_command(self, copy: Copy, client: Client, command: Command, reply: bytes) -> None:
        is_own = not client.flags & CLIENT_TRUSTED
        self.observe_data(copy, command if is_own and (command.may_write or command.name == "exec") else None)
        self.observe(copy)
        is_answer = reply[:1] not in (b"", b"-") and client.connection is not None and client.frontend is None
        uses_data = command.is_write or command.reads_keys or command.name == "exec"
        if is_own and is_answer and uses_data and copy.is_primary and copy.is_loaded:
            copy.add_reply(client, self._settle_version(copy), self._scheduler.now_s)

    def _identify(self, copy: Copy, content: Content) -> None:
        """Find the version of a replica, or of a node that has just started."""
        if not (found := self._versions.find(content, self._latest_ms)):
            self._fail("diverged", f"no primary ever had the data of {copy}: {self._versions.explain(content)}")
            found = [ROOT]
        was_loaded, copy.candidates = bool(copy.candidates), found
        if was_loaded and not copy.may_include(copy.promise.after_crash):
            copy.promise.lower_to(copy.lowest)

    def _settle_version(self, copy: Copy) -> Version:
        """Return the version of a primary, after choosing one if it has inherited an ambiguous content."""
        copy.candidates = [self._find_shard(copy).history.choose_best(copy.candidates)]
        return copy.candidates[0]

    def _extend(self, copy: Copy, content: Content, command: Command | None) -> None:
        """Record a primary's change. It joins the shard's history only if that primary is the leader."""
        shard, parent = self._find_shard(copy), self._settle_version(copy)
        version = self._versions.add(parent, content, time_s=self._scheduler.now_s, writer=copy.node.name)
        copy.candidates = [version]
        is_leader = shard.leader is copy and shard.history.head is parent
        if is_leader:
            shard.history.move_to(version)
        for key, (old, new) in version.changes.items():
            if not self._is_responsible(copy, key.slot):
                version.is_move = True
            elif command is None:
                self._check_background_change(copy, key, old, new)
                self._keys.write(key, new, shard, None)
            elif command.name == "migrate":
                version.is_move = True
                self._check_moved(copy, key, old)
            else:
                version.is_move |= command.name == "restore-asking"
                self._keys.write(key, new, shard, version if is_leader else None)

    def _is_responsible(self, copy: Copy, slot: int) -> bool:
        """Return whether a primary answers for its keys in a slot, which may also be leftovers or a partial import."""
        if not self._world.settings.is_cluster:
            return True
        core = copy.data.cluster.core
        return bool(core.myself.owned >> slot & 1) or slot in core.slot_map.importing

    def _check_background_change(self, copy: Copy, key: Key, old: Entry | None, new: Entry | None) -> None:
        is_evictable = new is None and old is not None and old.expiry_ms is not None
        if not (is_evictable and copy.has_lacked_memory) and not may_expire_to(old, new, self._latest_ms):
            self._fail("unexplained-change", f"without any client's write on {copy}, {key} is {new}, not {old}")

    def _check_moved(self, copy: Copy, key: Key, entry: Entry | None) -> None:
        """Check a key that MIGRATE has deleted. Its TTL travels as a duration, so the time may differ."""
        assert entry is not None
        arrived = [(each.value, each.expiry_ms is None) for each in self._keys.list_allowed(key) if each]
        if entry.due_ms > self._latest_ms and (entry.value, entry.expiry_ms is None) not in arrived:
            self._fail("wrong-data", f"{copy} has moved {key}, which was {entry}, and has arrived as {arrived}")

    # Leaders

    def _find_shard(self, copy: Copy) -> Shard:
        shard = self._shards[self.rules.find_shard_id(copy)]
        if shard is not copy.shard:
            for other in self._shards.values():
                other.members.pop(copy.node, None)
            shard.members[copy.node], copy.shard, copy.has_followed = copy, shard, False
        return shard

    def _observe_role(self, copy: Copy) -> None:
        shard, data = self._find_shard(copy), copy.data
        copy.has_lacked_memory |= copy.node.machine.used_memory_bytes > MEMORY_BYTES
        if not copy.is_primary:
            copy.has_been_replica, copy.has_handed_over = True, False
            copy.has_followed |= data.replication.link_up
        term = self.rules.find_term(copy) if copy.is_primary else None
        if term != copy.term:
            copy.term, copy.deposed_s = term, inf
            if term is not None and (term >= shard.term or not self._has_leader(shard)):
                self._take_over(shard, copy)
            elif term is not None:
                copy.deposed_s = self._scheduler.now_s
        if shard.leader is copy and term is not None and data.config.cluster_enabled:
            shard.sync_set = data.cluster.core.leadership.chosen or shard.sync_set
            self._observe_slots(shard, copy)

    @staticmethod
    def _has_leader(shard: Shard) -> bool:
        leader = shard.leader
        return leader is not None and leader.process.is_alive and leader.term is not None and leader.shard is shard

    def _take_over(self, shard: Shard, copy: Copy) -> None:
        """Check that a new leader is as good as any copy that could have been chosen, and drop what it lacks."""
        history, old, version = shard.history, shard.leader, self._settle_version(copy)
        assert copy.term is not None
        shard.term = max(shard.term, copy.term)
        if old is copy and version is history.head:
            return
        for each in shard.members.values():
            self._observe_replies(each)
        kept, acknowledged = history.share_of(version), history.acknowledged
        claims = [*self.rules.list_claims(shard, copy, version)]
        for claim in claims:
            required = min(history.at_least(claim.candidates), acknowledged, key=lambda each: each.depth)
            if kept.depth < required.depth:
                lost = describe_changes(compare(required.content, version.content))
                text = f"{copy} takes over with {version}, although {claim.copy} had {required}"
                self._fail("lost-write", f'{text}\n{lost}\nThe documentation says: "{claim.reason}"')
        if old is not None and old is not copy:
            old.deposed_s = self._scheduler.now_s
            old.has_handed_over = any(claim.copy is old and claim.is_handover for claim in claims)
        if version is not history.head:
            self._rewind(shard, copy, version)
        shard.leader, copy.deposed_s, copy.has_handed_over = copy, inf, False
        if copy.content is not None and copy.content != version.content:
            self._extend(copy, copy.content, None)

    def _rewind(self, shard: Shard, copy: Copy, version: Version) -> None:
        history = shard.history
        kept, head = history.share_of(version), history.head
        self._world.timeline.note("", f"[{copy} leads with {version}; the head was {head}]")
        if kept.depth < history.acknowledged.depth or (version is not kept and not self._world.settings.is_sync):
            self._allow_loss([*head.since(kept), *version.since(kept)])
        for key, (_, new) in compare(head.content, version.content).items():
            owner, _ = self._owners.get(key.slot, (shard, 0))
            if owner is shard or self._keys.was_last_written_in(key, shard):
                self._keys.write(key, new, shard, None)
        history.move_to(version)
        self.has_rewound = True

    def _allow_loss(self, versions: Iterable[Version]) -> None:
        """Tell the checker of the clients' histories that the operations on these versions may have had no effect."""
        starts_s: dict[int, float] = {}
        for version in versions:
            for key in version.changes:
                starts_s[key.slot] = min(starts_s.get(key.slot, inf), 0 if version.is_move else version.time_s)
        for slot, start_s in starts_s.items():
            self._add_window((slot, slot), start_s, self._world.data_nodes)

    def _add_window(self, slots: tuple[int, int], start_s: float, nodes: Iterable[Node]) -> None:
        now_s = self._scheduler.now_s
        self.losses += (LossWindow("takeover", node.address.port, (slots,), start_s, now_s) for node in nodes)

    # Replies

    def _observe_replies(self, copy: Copy) -> None:
        for reply in copy.take_sent_replies():
            reply.version.acknowledge()
            self._promise_acknowledged(copy, reply.version)
            shard = self._find_shard(copy) if copy.shard is None else copy.shard
            if shard.leader is not copy or reply.version not in shard.history:
                self._check_stale_reply(shard, copy, reply)
            elif reply.is_synchronous and self._world.settings.is_sync:
                self._check_replicated(shard, copy, reply.version)

    def _check_stale_reply(self, shard: Shard, copy: Copy, reply: Reply) -> None:
        """Check a reply of a primary that is not the leader."""
        settings, is_lost = self._world.settings, reply.version not in shard.history
        is_overdue = settings.is_cluster and reply.time_s > copy.deposed_s + TIMEOUT_MS / 1000
        has_no_epoch = settings.is_cluster and copy.term is None and copy.is_primary
        text = f"{copy} has acknowledged {reply.version} at {reply.time_s:.4f}, but {shard.leader} leads"
        if is_overdue and copy.term is not None and not self._has_leader(shard) and not settings.is_sync:
            self._take_over(shard, copy)  # Its successor has died before it was announced.
        elif is_lost and (settings.is_sync or is_overdue or copy.has_handed_over or has_no_epoch):
            self._fail("lost-write", f'{text}\nThe documentation says: "{PLANNED}"')
        elif not settings.is_sync:
            kept = shard.history.share_of(reply.version)
            start_s = reply.version.since(kept)[0].time_s if is_lost else reply.time_s
            self._add_window((0, SLOT_COUNT - 1), start_s, [copy.node])

    def _check_replicated(self, shard: Shard, leader: Copy, version: Version) -> None:
        """Check that the in-sync replicas have had a version before its reply."""
        if (chosen := leader.data.cluster.core.leadership.chosen) is None:
            return
        for copy in shard.members.values():
            if copy.is_in_set(chosen) and not copy.may_include(version):
                self._fail(
                    "unreplicated-reply", f"{leader} has acknowledged {version}, but {copy} has {copy.candidates}"
                )

    # Slots

    def _observe_slots(self, shard: Shard, leader: Copy) -> None:
        myself = leader.data.cluster.core.myself
        claim = myself.config_epoch, myself.owned
        if self._claims.get(leader) == claim and len(self._owners) == self._keys.slot_count:
            return
        self._claims[leader] = claim
        for slot in self._keys.slots:
            owner, epoch = self._owners.get(slot, (shard, -1))
            if myself.owned >> slot & 1 and myself.config_epoch > epoch:
                self._owners[slot] = shard, myself.config_epoch
                if owner is not shard:
                    self._hand_off(slot, owner, shard)

    def _hand_off(self, slot: int, source: Shard, target: Shard) -> None:
        assert source.leader is not None
        assert target.leader is not None
        self._observe_replies(source.leader)
        if problem := self._keys.check(slot, target, self._latest_ms):
            self._fail("wrong-data", f"after the move of slot {slot}, {problem}")
        # "Moving a key never makes it less durable."
        saved, head = source.leader.promise, target.history.head
        for version, is_synced in (saved.after_crash, False), (saved.after_power_cut, True):
            if entries := {entry for entry in version.content & head.content if entry.key.slot == slot}:
                first = next(each for each in head.ancestors() if not each.parent or not entries <= each.parent.content)
                target.leader.promise.raise_to(first, is_synced=is_synced)

    # Disks

    def _load(self, copy: Copy) -> None:
        """Check what a node has loaded at its start."""
        node, promise, previous = copy.node, copy.promise, self._copies.get(copy.node)
        self._copies[node] = self._running[copy.process] = copy
        if previous is not None and node.machine.power_cut_s >= previous.started_s:
            promise.after_crash = promise.after_power_cut
        required = promise.after_crash
        self.observe_data(copy)
        copy.has_loaded_nothing = not copy.content and node.data.journal.offset == 0
        if not copy.may_include(required) and not copy.data.state.is_damaged:
            lost = describe_changes(compare(required.content, copy.content or ROOT.content))
            self._fail("lost-from-disk", f"{copy} has loaded {copy.candidates[-1]}, not {required}\n{lost}")
        self._find_shard(copy)

    def _promise_acknowledged(self, copy: Copy, version: Version) -> None:
        config = copy.data.config
        if config.appendonly and config.appendfsync == "always":
            copy.promise.raise_to(version, is_synced=True)
        elif config.appendonly and config.appendfsync == "no" and copy.data.append_only.is_on:
            copy.promise.raise_to(version, is_synced=False)

    def on_change(self, timeline: Timeline) -> None:
        """Follow the snapshots in the log."""
        if (copy := self._running.get(self._scheduler.current.owner)) is None or not copy.candidates:
            return
        line = timeline.lines[-1]
        if "Background saving started" in line:
            copy.saving = copy.lowest
        elif "Background saving terminated with success" in line and copy.may_include(copy.saving):
            copy.promise.raise_to(copy.saving, is_synced=True)
        elif "DB saved on disk" in line and copy.content is not None:
            copy.promise.raise_to(copy.lowest, is_synced=True)

    def _on_exit(self, node: Node, status: int) -> None:
        if (copy := self._running.pop(node.process, None)) is not None:
            self._observe_replies(copy)
            if status == 0 and copy.is_persistent and copy.candidates and not copy.data.state.is_damaged:
                copy.promise.raise_to(copy.lowest, is_synced=True)

    def on_saved(self, node: Node) -> None:
        """Record that an idle node has all its data on disk."""
        copy = self._copies[node]
        copy.promise.raise_to(copy.lowest, is_synced=True)

    def on_files_changed(self, node: Node) -> None:
        """Record that a fault has deleted, damaged or replaced data files, so that the node may load any version."""
        self._promises[node].lower_to(ROOT)

    # The end of an episode

    def check(self) -> None:
        """Read all keys of all nodes again, and compare them with the truth. The nodes must have settled."""
        for node in self._world.data_nodes:
            copy = self._copies[node]
            copy.reader.touch_all(node.data.keyspace.databases)
            self.observe(copy)
        for primary, *replicas in self._world.list_shards():
            copy = self._copies[primary]
            shard = self._find_shard(copy)
            if shard.leader is not copy or copy.candidates != [shard.history.head]:
                copy.term = copy.term or ()
                self._take_over(shard, copy)
            for replica in replicas:
                if changes := compare(shard.history.head.content, self._copies[replica].content or ROOT.content):
                    raise Violation("diverged", f"on {replica}, unlike on {primary}, {describe_changes(changes)}")
            for slot in self._keys.slots:
                if self._is_responsible(copy, slot) and (problem := self._keys.check(slot, shard, self._latest_ms)):
                    raise Violation("wrong-data", problem)
        self._scheduler.sleep(0)  # Raise a violation that has just been found.
