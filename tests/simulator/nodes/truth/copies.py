"""What one node has in memory, what its disk must have, and what it knows about the others."""

import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import reduce
from math import inf
from typing import NamedTuple

from pyredis_cluster.gossip.model.sync_set import SyncSet
from pyredis_cluster.node.execution.client import CLIENT_TRUSTED, Client
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.replication.primary_link import PrimaryLink

from ..machine.disk import File
from ..world import Node
from .contents import Content, Reader
from .history import ROOT, Candidates, History, Version
from .lookups import LastChanges, Lookups

Term = tuple[int, ...]
"""Orders the leaders of a shard."""

_DATA_ERRORS = re.compile(rb"WRONGTYPE|BUSYGROUP|NOGROUP|no such key|key does not exist|equal or smaller")
"""These errors describe a key, as a read does. They include all that the workloads take for results."""


@dataclass
class Promise:
    """The versions that a node must at least load."""

    after_crash: Version = ROOT
    after_power_cut: Version = ROOT

    def raise_to(self, version: Version, *, is_synced: bool) -> None:
        if not self.after_crash.includes(version):
            self.after_crash = version
        if is_synced and not self.after_power_cut.includes(version):
            self.after_power_cut = version

    def lower_to(self, version: Version) -> None:
        """Allow that the files have been, or will be, replaced with this version."""
        self.after_crash, self.after_power_cut = self.after_crash.meet(version), self.after_power_cut.meet(version)


class AofMark(NamedTuple):
    """The first `size` bytes of an incremental file complete a version.

    Attributes:
        offset: The journal's offset at that point.
        is_loadable: False during the first rewrite, when the file has no base yet.
    """

    file: File
    size: int
    version: Version
    offset: int
    is_loadable: bool


class Call(NamedTuple):
    """A command that has run."""

    client: Client
    command: Command
    args: list[bytes]
    reply: bytes

    @property
    def keys(self) -> list[bytes]:
        return [self.args[position] for position in self.command.key_positions(self.args)]

    @property
    def uses_data(self) -> bool:
        return (self.command.is_write or self.command.reads_keys) and self.has_answer

    @property
    def has_failed_watch(self) -> bool:
        return self.command.name == "exec" and self.reply in (b"*-1\r\n", b"_\r\n")

    @property
    def has_answer(self) -> bool:
        """Whether it has neither blocked, nor failed for a reason other than the content of its keys."""
        return self.reply[:1] not in (b"", b"-") or _DATA_ERRORS.search(self.reply) is not None

    @property
    def is_direct(self) -> bool:
        """Whether its reply goes to a client's own connection."""
        return self.client.connection is not None and self.client.frontend is None and not self.is_replayed

    @property
    def is_replayed(self) -> bool:
        return bool(self.client.flags & CLIENT_TRUSTED)


class Reply(NamedTuple):
    """A reply that a primary has computed from `version`. It follows `position` bytes of the client's output.

    Attributes:
        revealed: The latest version that it depends on, which is `version` or an ancestor. Sending acknowledges it.
        was_overtaken: Whether its shard had already acknowledged a version that `version` lacks.
        is_routed: Whether its command writes or has keys. A node that is cut off still answers the others.
        staleness: How its slot differed from what another node had already acknowledged, or an empty string.
    """

    position: int
    command: str
    version: Version
    revealed: Version
    was_overtaken: bool
    time_s: float
    is_synchronous: bool
    term: Term | None
    is_routed: bool
    staleness: str


class Report(NamedTuple):
    """What a copy really held when it described itself to another process."""

    copy: Copy
    candidates: Candidates
    can_lead: bool
    has_followed: bool
    is_stopping: bool


@dataclass(eq=False)
class Shard:
    """A history, and the copy that extends it.

    Attributes:
        term: The highest one so far.
        members: The latest process of each node that was last seen in this shard.
        imports: The version with which it has last taken each slot from another shard.
        sync_set: The last one that a leader has known to be chosen.
        proposals: The sets that have been sent to the voters, each with its proposer.
        elected: The versions with which replicas have taken over, without being forced to.
    """

    history: History = field(default_factory=History)
    leader: Copy | None = None
    term: Term = ()
    members: dict[Node, Copy] = field(default_factory=dict)
    imports: dict[int, Version] = field(default_factory=dict)
    sync_set: SyncSet | None = None
    proposals: dict[tuple[Copy, SyncSet], None] = field(default_factory=dict)
    elected: list[Version] = field(default_factory=list)

    @property
    def has_leader(self) -> bool:
        leader = self.leader
        return leader is not None and leader.process.is_alive and leader.term is not None and leader.shard is self


class Copy:
    """The data of one process, from the end of its load.

    Attributes:
        depth: The number of commands in progress. Only the content between two commands is a version.
        lookups: Those of the command in progress, or of the last one.
        aof_marks: The versions that it has written to its AOF, and that were not on the disk at the last look.
        term: Under which it takes itself for the leader, or None.
        is_chosen: Whether an operator has sent it REPLICAOF NO ONE, and it has been a primary since.
        has_followed: Whether it has been in sync with a primary of its shard.
        reports: The latest one that it has received from each node, by node ID.
        failed_ids: The nodes that it had marked as failed when it was last a replica, until it leads.
        last_writes: The version that each client's last write has made.
        deposed_s: When another copy took over while this one was still serving.
        has_handed_over: Whether it has agreed to that, and so must not acknowledge any more writes.
        ceded_slots: Those that the target of a handoff has taken from it.
        proposal: The last in-sync set that it has sent to the voters.
        link: Its link to a primary when its role was last observed.
        sync_hosts: The IP addresses from which it has received a PSYNC.
        upstream: The process that its link last got in sync with. Another one may have that address by now.
        chosen_link: The link that an operator has asked for with REPLICAOF, until that link is in sync.
    """

    def __init__(self, node: Node, promise: Promise, shard: Shard, now_s: float) -> None:
        self.node = node
        self.process = node.process
        self.data = node.data
        self.promise = promise
        self.shard = shard
        self.started_s = now_s
        self.reader = Reader(self.data.keyspace.databases)
        self.content: Content = self.reader.read()
        self.candidates: Candidates = [ROOT]
        self.has_loaded_nothing = not self.content and not self.data.journal.offset
        self.depth = 0
        self.lookups = Lookups()
        self.aof_marks = deque[AofMark]()
        self.is_primary = not self.data.state.is_replica
        self.has_been_replica = self.is_chosen = self.has_followed = self.has_handed_over = False
        self.has_lacked_memory = node.machine.lacks_memory
        self.term: Term | None = None
        self.deposed_s = inf
        self.ceded_slots: set[int] = set()
        self.proposal: SyncSet | None = None
        self.link: PrimaryLink | None = None
        self.is_link_up = False
        self.sync_hosts: set[str] = set()
        self.upstream: Copy | None = None
        self.chosen_link: PrimaryLink | None = None
        self.reports: dict[str, Report | None] = {}
        self.failed_ids: set[str] = set()
        self.last_writes: dict[Client, Version] = {}
        self._last_changes = LastChanges()
        self._replies: dict[Client, deque[Reply]] = {}

    def __repr__(self) -> str:
        return self.node.name

    def find_primary(self, copies: dict[Node, Copy]) -> Copy | None:
        """Return the copy at the address that this replica follows."""
        link = self.data.replication.link
        return next((each for node, each in copies.items() if link and node.address.port == link.port), None)

    @property
    def is_loaded(self) -> bool:
        return self.process.is_alive and not self.data.state.is_loading

    @property
    def is_resetting(self) -> bool:
        """Whether it is in the middle of CLUSTER RESET, which deletes the data of a replica."""
        caller = self.data.dispatcher.caller
        return caller is not None and caller.command is not None and caller.command.name == "cluster|reset"

    @property
    def is_persistent(self) -> bool:
        return bool(self.data.config.appendonly or self.data.config.save)

    @property
    def lowest(self) -> Version:
        """The latest version that it certainly includes."""
        return reduce(Version.meet, self.candidates)

    def may_include(self, version: Version) -> bool:
        return any(each.includes(version) for each in reversed(self.candidates))

    def list_known(self) -> Candidates:
        """Return the versions that it has, or else what the node will at least load."""
        if self.process.is_alive:
            return self.candidates
        has_lost_power = self.node.machine.power_cut_s >= self.started_s
        return [self.promise.after_power_cut if has_lost_power else self.promise.after_crash]

    def settle(self) -> Version:
        """Return the version of a primary, after choosing one if it has inherited an ambiguous content."""
        self.candidates = [self.shard.history.choose_best(self.candidates)]
        return self.candidates[0]

    def answers_for(self, slot: int) -> bool:
        """Return whether a primary's keys in a slot are more than leftovers or an unfinished import."""
        if not self.data.config.cluster_enabled:
            return True
        core = self.data.cluster.core
        return bool(core.myself.owned >> slot & 1) or slot in core.slot_map.importing

    def is_in_sync_by(self, sync_set: SyncSet) -> bool:
        """Return whether the set lists this very process."""
        core = self.data.cluster.core
        return (core.myself.id, core.durability.incarnation) in sync_set.members

    def report(self) -> Report:
        data, state = self.data, self.data.state
        is_sound = self.has_followed or not (data.append_only.error or data.persistence.rejects_writes)
        is_learner = data.config.cluster_enabled and data.cluster.core.myself.is_learner
        # "A replica with `replica-priority 0` is never promoted."
        has_declined = state.is_replica and (
            data.config.cluster_replica_no_failover or not data.config.replica_priority
        )
        is_unfit = state.is_shutting_down or state.is_stopping or state.is_damaged or is_learner
        can_lead = is_sound and not (is_unfit or has_declined)
        return Report(self, self.candidates if self.is_loaded else (), can_lead, self.has_followed, state.is_stopping)

    def add_reply(self, client: Client, command: str, *, now_s: float, is_routed: bool, staleness: str) -> None:
        """Record the reply to the last command, which is about to be added to a client's output."""
        assert client.connection is not None
        version = self.settle()
        reply = Reply(
            position=client.net_output_bytes + client.connection.unsent_bytes,
            command=command,
            version=version,
            revealed=version if self.lookups.reveals_all else self._last_changes.find(version, self.lookups.keys),
            was_overtaken=self.shard.leader is not self and not version.includes(self.shard.history.acknowledged),
            time_s=now_s,
            is_synchronous=self.data.state.is_synchronous,
            term=self.term,
            is_routed=is_routed,
            staleness=staleness,
        )
        self._replies.setdefault(client, deque()).append(reply)

    def take_sent_replies(self) -> Iterator[Reply]:
        """Yield each reply that has begun to leave this process since the last call."""
        for client, replies in [*self._replies.items()]:
            while replies and replies[0].position < client.net_output_bytes:
                yield replies.popleft()
            if not replies or client.connection is None:
                self._replies.pop(client, None)  # Checking a reply may lead to a nested call.
