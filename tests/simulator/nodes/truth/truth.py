"""Follow every copy through a run, and fail as soon as one holds, loads or serves what it must not."""

import re
from collections import defaultdict
from math import inf
from typing import NamedTuple

from pyredis_cluster.gossip.model.sync_set import SyncSet
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.persistence.aof.writer import AofWriter
from pyredis_cluster.node.storage.keyspace.database import Database

from ..world import Node, World
from .contents import compare, describe_changes, may_expire_to
from .copies import Call, Copy, Promise, Shard
from .disks import Disks
from .history import ROOT, Candidates, Version, Versions
from .keys import Keys
from .probes import Probes
from .replies import Replies
from .rules import SYNCHRONOUS, Claim, choose_rules


class _Takeover(NamedTuple):
    """A change of leader. Of a history that had been `acknowledged`, the winner has `kept` a part."""

    winner: Copy
    version: Version
    kept: Version
    acknowledged: Version


def _has_saved_claims(ended: Copy, restarted: Copy) -> bool:
    if not ended.data.config.cluster_enabled:
        return False
    return ended.data.cluster.core.myself.config_epoch == restarted.data.cluster.core.myself.config_epoch


class Truth:
    """The ground truth of a run. Create it before the nodes start.

    Attributes:
        has_rewound: Whether any shard has lost a write.
    """

    def __init__(self, world: World) -> None:
        self.has_rewound = False
        self._world = world
        self._scheduler = world.scheduler
        self._fail = world.timeline.fail
        self._shards = defaultdict[str, Shard](Shard)
        self._latest: dict[Node, Copy] = {}
        self._by_process: dict[object, Copy] = {}
        self._unread_disks = defaultdict[Node, list[tuple[_Takeover, Claim]]](list)
        """The claims of nodes that were down. Only their next start shows how much they had."""
        self._versions = Versions()
        self._keys = Keys(world.timeline, self._versions)
        self._disks = Disks(world, self._by_process)
        self.replies = Replies(world, self._by_process)
        self.rules = choose_rules(world, self._latest)
        world.on_exit.append(self._on_exit)
        Probes(self)

    # Processes

    def find_running_copy(self) -> Copy | None:
        """Return the copy of the process that is running now, if that is a data node which has loaded its files."""
        process = self._scheduler.current.owner
        if process not in self._by_process:
            for node in self._world.data_nodes:
                if node.is_ready and node.process is process:
                    self._add_copy(node)
        return self._by_process.get(process)

    def _add_copy(self, node: Node) -> None:
        previous, shard = self._latest.get(node), self._shards[self.rules.find_shard_id(node.data)]
        copy = Copy(node, previous.promise if previous else Promise(), shard, self._scheduler.now_s)
        self._latest[node] = self._by_process[node.process] = copy
        self._versions.on_clock(node.data.clock.unix_ms)
        self._join(copy, shard)
        self._identify(copy)
        if previous is not None:
            if shard.leader is previous and previous.term and _has_saved_claims(previous, copy):
                self._observe_claims(previous)  # It may have ended while it was saving a new claim.
            self._disks.check_loaded(copy, previous)
        self._disks.observe_aof(copy, has_just_loaded=True)
        for takeover, claim in self._unread_disks.pop(node, ()):
            self._check_claim(takeover, claim._replace(candidates=copy.candidates))

    def _join(self, copy: Copy, shard: Shard) -> None:
        for each in self._shards.values():
            each.members.pop(copy.node, None)
        shard.members[copy.node], copy.shard, copy.has_followed = copy, shard, False

    def _on_exit(self, node: Node, status: int) -> None:
        if (copy := self._by_process.get(node.process)) is not None:
            self._observe_replies(copy)
            if copy.is_resetting and not copy.is_primary:  # It may already have saved its empty keyspace.
                copy.promise.lower_to(ROOT)
            if status == 0:
                self._disks.on_shutdown(copy)

    def on_saved(self, node: Node) -> None:
        """Record that an idle node has all its data on disk."""
        self._disks.on_saved(self._latest[node])

    def on_aof_written(self, copy: Copy) -> None:
        if copy.is_loaded:
            self.observe_data(copy)
            self._disks.observe_aof(copy)

    def on_ack(self, copy: Copy, offset: int) -> None:
        if copy.is_loaded:
            self._disks.check_ack(copy, offset)

    def on_fsync_finished(self, copy: Copy, writer: AofWriter) -> None:
        self._disks.check_fsync(copy, writer)

    def on_files_changed(self, node: Node) -> None:
        """Record that a fault has deleted, damaged or replaced data files, so that the node may load any version."""
        self._unread_disks.pop(node, None)
        if copy := self._latest.get(node):
            copy.promise.lower_to(ROOT)
            copy.aof_marks.clear()

    # Memory

    def observe(self, copy: Copy, command: Command | None = None) -> None:
        """Take in what has happened on a node since the last look, unless it is in the middle of a command."""
        if not copy.depth and copy.is_loaded:
            self.observe_data(copy, command)
            self._observe_role(copy)
            self._observe_replies(copy)

    def observe_data(self, copy: Copy, command: Command | None = None) -> None:
        """Take in a change of the content, which a client's `command` may have made."""
        if copy.depth or not copy.is_loaded:
            return
        was_primary, copy.is_primary = copy.is_primary, not copy.data.state.is_replica
        copy.has_lacked_memory |= copy.node.machine.lacks_memory
        self._versions.on_clock(copy.data.clock.unix_ms)
        before, copy.content = copy.content, copy.reader.read()
        if copy.content is before or copy.content == before:
            return
        if was_primary and copy.is_primary:
            self._extend(copy, command)
            return
        self._identify(copy, copy.candidates)
        if not copy.may_include(copy.promise.after_crash):
            copy.promise.lower_to(copy.lowest)

    def _identify(self, copy: Copy, previous: Candidates = ()) -> None:
        """Find the version of a replica, or of a node that has just started."""
        if copy.is_primary and self._world.sentinels and not (copy.content or copy.data.journal.offset):
            found: Candidates = [ROOT]  # It has loaded nothing, although a later version may have no keys either.
        elif copy.is_primary and not copy.data.config.cluster_enabled:  # It can expire and evict keys as it starts.
            found = self._versions.find_before_expiry(copy.content, or_eviction=copy.has_lacked_memory)
            loaded = None if copy.has_been_replica else copy.data.replication._origin
            offset = (loaded or copy.data.journal).offset  # The journal goes on to delete the keys that have expired.
            if self._world.sentinels and offset:  # A content can recur after the file.
                # But a promoted replica counts as having the last version of its content, and may have saved that.
                saved = copy.promise.after_crash
                found = [it for it in found if it.offset <= offset or it is saved] or found
        else:
            found = self._versions.find(copy.content, previous)
        if found:
            copy.candidates = found
        else:
            self._fail("diverged", f"no primary ever had the data of {copy}: {self._versions.explain(copy.content)}")

    def on_writes_replayed(self, copy: Copy) -> None:
        """Move a former primary on from its own last version, even if the writes have left its content the same."""
        if copy.is_loaded and not copy.is_primary and not copy.depth:
            self._identify(copy, copy.candidates)

    def on_full_sync(self, copy: Copy, before: Candidates) -> None:
        """Check the snapshot that a replica has just loaded. `before` is empty if the replica had no keys."""
        self.observe_data(copy)
        self._identify(copy)  # Another history can have the same content.
        if not before:
            return
        self.rules.check_full_sync(copy, before, self._find_sync_source(copy))
        self._disks.check_set_aside(copy, before, [*self._shards.values()])
        required = min(map(copy.shard.history.acknowledged.meet, before), key=lambda version: version.depth)
        if self._world.settings.is_sync and not copy.may_include(required):
            self._fail("lost-write", f'{copy} has replaced {required} with {copy.lowest}\n"{SYNCHRONOUS}"')

    def _find_sync_source(self, replica: Copy) -> Copy:
        """Return the process that has sent a replica's snapshot. Its node may have restarted since."""
        latest = replica.find_primary(self._latest) or replica
        processes = [each for each in self._by_process.values() if each.node is latest.node]
        return next((each for each in reversed(processes) if replica.node.address.host in each.sync_hosts), latest)

    def _extend(self, copy: Copy, command: Command | None) -> None:
        """Record a primary's change. It joins the shard's history only if that primary is the leader."""
        shard, parent = copy.shard, copy.settle()
        version = self._versions.add(parent, copy.content, time_s=self._scheduler.now_s, writer=copy.node.name)
        copy.candidates, version.is_write = [version], command is not None and command.is_write
        version.offset = copy.data.journal.offset
        if shard.leader is copy and shard.history.head is parent:
            shard.history.move_to(version)
        self._keys.on_version(copy, version, command)

    # Replies

    def on_command(self, copy: Copy, call: Call, nested: list[Call]) -> None:
        """Take in the effect of a command, whose reply has not been added to the client's output yet.

        Args:
            nested: The commands that it has called, as a transaction or a script.
        """
        calls, before = [each for each in (call, *nested) if not each.is_replayed], copy.content
        writers = [each.command for each in calls if each.command.may_write]
        write = max(writers, key=lambda command: command.is_write, default=None)
        if call.command.name == "replicaof" and call.has_answer and not call.client.name.startswith(b"sentinel-"):
            self._on_operators_replicaof(copy)
        if call.command.name == "psync":
            copy.sync_hosts.add(host := call.client.peer.decode().rpartition(":")[0])
            self.rules.on_psync(copy, host)
        self.observe(copy, write)
        if not (copy.is_primary and copy.is_loaded):
            return
        if call.command.name == "restore-asking" and call.reply == b"+OK\r\n":
            self._keys.on_restored(copy, call.client.db.index, call.args[1])
        if write is not None and copy.content is not before:
            changes = compare(before, copy.content).values()
            if not all(may_expire_to(old, new, self._versions.now_ms) for old, new in changes):
                copy.last_writes[call.client] = copy.settle()
        self.check_wait(copy, call)
        if call.is_direct and call.has_answer:
            copy.lookups.reveals_all |= copy.content is not before
            self._add_reply(copy, call, [each for each in calls if each.uses_data])
        elif call.is_direct and not call.reply:
            self.replies.on_blocked(copy)

    def _on_operators_replicaof(self, copy: Copy) -> None:
        """Record the choice of data that the command implies, whether or not the operator has meant it."""
        link = copy.data.replication.link
        copy.is_chosen = link is None
        if link is not copy.link or (link and link.conflict):
            copy.chosen_link = link
        elif link is None and copy.shard.leader is copy:  # "`REPLICAOF NO ONE` on the primary" chooses its data.
            self.rules.on_forced(copy.node)

    def _add_reply(self, copy: Copy, call: Call, uses: list[Call]) -> None:
        """Record a reply, unless all its uses of the data have been rejected."""
        if uses or call.has_failed_watch:
            key = next((key for each in uses for key in each.keys), None)
            is_routed = key is not None or any(each.command.is_write for each in uses)
            staleness = "" if key is None else self._find_staleness(copy, call.client.db, key)
            now_s = self._scheduler.now_s
            copy.add_reply(call.client, call.command.name, now_s=now_s, is_routed=is_routed, staleness=staleness)

    def check_wait(self, copy: Copy, call: Call) -> None:
        """Check a reply if it is one to WAIT or WAITAOF."""
        is_wait = call.command.name in ("wait", "waitaof")
        if is_wait and call.is_direct and call.has_answer and copy.is_primary and copy.is_loaded:
            counts = [*map(int, re.findall(rb":(\d+)", call.reply))]
            self.replies.check_wait(copy, call.client, call.command.name, counts)
            if call.command.name == "waitaof" and counts[0]:
                self._disks.check_waitaof(copy, copy.last_writes.get(call.client, ROOT))

    def _find_staleness(self, copy: Copy, database: Database, key: bytes) -> str:
        is_leader = copy.shard.leader is copy
        if not self._world.settings.is_sync or (is_leader and not copy.ceded_slots):
            return ""
        slot = database.slot_of(key)
        return "" if is_leader and slot not in copy.ceded_slots else self._keys.find_difference(slot, copy)

    def _observe_replies(self, copy: Copy) -> None:
        for reply in copy.take_sent_replies():
            if self.replies.is_overdue(copy, reply) and copy.term and not copy.shard.has_leader:
                self._take_over(copy)  # Its successor has died before any other node heard of it.
            self._disks.on_acknowledged(copy, reply)
            self.replies.check(copy, reply)
            reply.revealed.acknowledge()

    # Leaders

    def is_leader(self, node: Node) -> bool:
        return any(shard.leader and shard.leader.node is node for shard in self._shards.values())

    def _observe_role(self, copy: Copy) -> None:
        data, copy.link = copy.data, copy.data.replication.link
        if (shard := self._shards[self.rules.find_shard_id(data)]) is not copy.shard:
            self._join(copy, shard)
        if data.replication.link_up and not copy.is_link_up:
            copy.upstream = copy.find_primary(self._latest)
        copy.is_link_up = data.replication.link_up
        if not copy.is_primary:
            copy.has_been_replica, copy.has_handed_over, copy.is_chosen = True, False, False
            if data.replication.link_up:
                copy.has_followed, copy.chosen_link = True, None
            if data.config.cluster_enabled:
                copy.failed_ids = {*data.cluster.core.failed}
        if (term := self.rules.find_term(copy) if copy.is_primary else None) != copy.term:
            copy.term = term
            if term is not None and (term >= shard.term or not shard.has_leader):
                # A process that has ended between its promotion and the announcement has led, and then restarted.
                if (promoted := self.rules.find_promoted(copy.node)) and promoted is not copy:
                    self._take_over(promoted)
                self._take_over(copy)
            elif term is not None:
                copy.deposed_s = min(copy.deposed_s, self._scheduler.now_s)
        if shard.leader is copy and term is not None and data.config.cluster_enabled:
            shard.sync_set = data.cluster.core.leadership.chosen or shard.sync_set
            self._observe_claims(copy)

    def _observe_claims(self, leader: Copy) -> None:
        """Check the slots that a leader has taken from other shards."""
        head = leader.shard.history.head
        for slot, source in self._keys.take_slots(leader):
            assert source.leader is not None
            self._observe_replies(source.leader)
            has_moved = not self._disks.is_override(slot, source.leader, leader)
            self._keys.on_new_owner(slot, leader.shard, has_moved=has_moved)
            self._keys.check(slot, leader)
            if is_atomic := source.leader.data.migrations.is_handing_off:
                source.leader.ceded_slots.add(slot)
                # The source has acknowledged the writes that these moves have brought, or still will.
                moves = (each for each in head.ancestors() if any(key.slot == slot for key in each.changes))
                next(moves, ROOT).acknowledge()
            leader.shard.imports[slot] = head
            self._disks.on_handoff(slot, source.leader, leader, is_atomic=is_atomic)
        self._disks.observe_releases(leader)

    def on_proposed(self, copy: Copy, sync_set: SyncSet) -> None:
        copy.proposal, copy.shard.proposals[copy, sync_set] = sync_set, None
        if copy.shard.leader is copy and self._world.settings.is_sync:
            self.replies.check_members(copy, sync_set, copy.shard.history.acknowledged)

    def _take_over(self, copy: Copy) -> None:
        """Check that a new leader is as good as any copy that could have been chosen, and drop what it lacks."""
        shard, old, version = copy.shard, copy.shard.leader, copy.settle()
        history, shard.term, copy.deposed_s = shard.history, max(shard.term, copy.term or ()), inf
        if old is copy and version is history.head:
            return
        if old is not None and old is not copy:
            self._observe_replies(old)
        claims = [*self.rules.list_claims(shard, copy, version)]
        takeover = _Takeover(copy, version, history.share_of(version), history.acknowledged)
        for claim in claims:
            self._check_claim(takeover, claim)
            if claim.is_on_disk:
                self._unread_disks[claim.copy.node].append((takeover, claim))
        if old is not None:
            old.deposed_s = self._scheduler.now_s
            old.has_handed_over = any(claim.is_handover for claim in claims)
        shard.leader, copy.deposed_s, copy.has_handed_over = copy, inf, False
        copy.failed_ids = set()
        if self.rules.may_drop_tail(copy):
            shard.elected.append(version)
        if version is not history.head:
            self._rewind(copy, version)
        if copy.content != version.content:
            self._extend(copy, None)

    def _check_claim(self, takeover: _Takeover, claim: Claim) -> None:
        if claim.history is not None:
            takeover = takeover._replace(acknowledged=claim.history, kept=claim.history.meet(takeover.version))
        shares = [takeover.acknowledged.meet(each) for each in claim.candidates]
        required = min(shares, key=lambda each: each.depth, default=ROOT)
        if takeover.kept.depth < required.depth:
            text = f"{takeover.winner} has taken over with {takeover.version}, although {claim.copy} had {required}"
            lost = describe_changes(compare(required.content, takeover.version.content))
            self._fail("lost-write", f'{text}\n{lost}\nThe documentation says: "{claim.reason}"')

    def _rewind(self, leader: Copy, version: Version) -> None:
        """Replace the end of a history, perhaps with writes that an earlier leader had dropped."""
        shard, history = leader.shard, leader.shard.history
        kept, head = history.share_of(version), history.head
        self._world.timeline.note("", f"[{leader} leads with {version}, in place of {head}]")
        if kept.depth < history.acknowledged.depth or (version is not kept and not self._world.settings.is_sync):
            self.replies.on_lost([*head.since(kept), *version.since(kept)])
        is_own_work = all(
            each.writer == leader.node.name and each.time_s > head.time_s and not each.was_dropped
            for each in version.since(kept)
        )
        if kept is not head or not is_own_work:
            self._keys.on_rewind(shard, compare(head.content, version.content))
        else:
            self._keys.check_purges(leader, version.since(kept))
        history.move_to(version)
        self.has_rewound = True

    # The end of an episode

    def check(self) -> None:
        """Read all keys of all nodes again, and compare them with the truth. The nodes must have settled."""
        for node in self._world.data_nodes:
            copy = self._latest[node]
            copy.reader.touch_all(node.data.keyspace.databases)
            self.observe(copy)
        for nodes in self._world.list_shards():
            primary, *replicas = (self._latest[node] for node in nodes)
            self._take_over(primary)
            self._keys.check_all(primary)
            for replica in replicas:
                if changes := compare(primary.content, replica.content):
                    self._fail("diverged", f"on {replica}, unlike on {primary}, {describe_changes(changes)}")
        self._scheduler.sleep(0)  # Raise a violation that has just been found.
