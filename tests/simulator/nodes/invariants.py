"""The safety rules of elections, checked on every message, because a second leader need not cause a wrong reply."""

from __future__ import annotations

import re

from pyredis_cluster.gossip.model.messages import TAG_BYTES, Kind, decode
from pyredis_cluster.gossip.model.nodes_conf import load
from pyredis_cluster.node.replication.leadership import LeaderState

from .machine.disk import Directory, File
from .machine.network import Address
from .machine.process import Machine, Process
from .timeline import Timeline
from .world import CONFIG_FILE, DATA_DIRECTORY, Node, World

_KIND_OFFSET = 1 + TAG_BYTES + 1
_SENTINEL_VOTES = (
    re.compile(rb"is-master-down-by-addr\r\n(?:.+\n){5}(?P<epoch>\d+)\r\n\$40\r\n(?P<leader>\w{40})"),
    re.compile(rb"\*3\r\n:[01]\r\n\$40\r\n(?P<leader>\w{40})\r\n:(?P<epoch>\d+)\r"),
)
"""A candidate's request, which implies its own vote, and a voter's reply."""


class ElectionAudit:
    """A voter votes once per epoch and has synced its vote before. A shard's epoch has one writer."""

    def __init__(self, world: World) -> None:
        self._fail = world.timeline.fail
        self._nodes = world.nodes
        self._votes: dict[tuple[str, int], Address] = {}
        self._writers: dict[tuple[str, tuple[int, int]], Node] = {}

    def on_datagram(self, source: Address, target: Address, data: bytes) -> None:
        node = next(each for each in self._nodes if each.machine.ip == source[0])
        if node.is_ready:
            self._check_writer(node)
            if data[_KIND_OFFSET] == Kind.AUTH_ACK:
                self._check_vote(node, target, decode(data, node.data.cluster.bus.keyring).body[0])

    def _check_writer(self, node: Node) -> None:
        epoch = node.data.journal.epoch
        if epoch.shard_id and epoch.end_offset is None and not node.data.state.is_replica:
            writer = self._writers.setdefault((epoch.shard_id, epoch.numbers), node)
            if writer is not node:
                self._fail("two-leaders", f"{writer} and {node} write under the epoch {epoch.numbers}")

    def _check_vote(self, node: Node, candidate: Address, epoch: int) -> None:
        # The guide to the catalog: its "file holds votes, as nodes.conf does, so do not restore an old copy".
        if (
            self._votes.setdefault((node.core.myself.id, epoch), candidate) != candidate
            and epoch > node.forgotten_epoch
        ):
            self._fail("second-vote", f"{node} votes again in epoch {epoch}")
        directory = node.machine.disk.find(DATA_DIRECTORY)
        assert isinstance(directory, Directory)
        file = directory.synced_entries.get("nodes.conf")
        if not isinstance(file, File) or not file.synced or load(file.synced.decode()).last_vote_epoch < epoch:
            self._fail("unsaved-vote", f"{node} votes in epoch {epoch} before that is on disk")


class RestartAudit:
    """A primary serves no data while it waits for Sentinel. The clients with a history are not sent there meanwhile."""

    def __init__(self, world: World) -> None:
        self._fail = world.timeline.fail
        self._nodes = {node.machine: node for node in world.data_nodes}
        self._calls_before: dict[Process, int] = {}

    def on_send(self, machine: Machine, data: bytes) -> None:
        node = self._nodes.get(machine)
        if node and node.is_ready and node.data.replication.leadership.state is LeaderState.WAITING:
            calls = sum(node.data.table.original[name].calls for name in (b"get", b"set", b"incr"))
            if self._calls_before.setdefault(node.process, calls) != calls:
                self._fail("unconfirmed-leader", f"{node} serves before Sentinel has confirmed it")


class SentinelAudit:
    """A Sentinel votes once per epoch, across restarts, and has synced its vote before. An epoch has one leader."""

    def __init__(self, world: World) -> None:
        self._fail = world.timeline.fail
        self._sentinels = {node.machine: node for node in world.sentinels}
        self._votes: dict[tuple[Node, int], bytes] = {}
        self._epochs: dict[Node, int] = {}
        self._candidacies: dict[Node, int] = {}
        self._leaders: dict[int, Node] = {}

    def on_send(self, machine: Machine, data: bytes) -> None:
        if node := self._sentinels.get(machine):
            for pattern in _SENTINEL_VOTES:
                for vote in pattern.finditer(data):
                    self._check_vote(node, bytes(vote["leader"]), int(vote["epoch"]))

    def _check_vote(self, node: Node, leader: bytes, epoch: int) -> None:
        if self._votes.setdefault((node, epoch), leader) != leader:
            self._fail("second-vote", f"{node} votes again in epoch {epoch}")
        directory, name = node.machine.disk.split(CONFIG_FILE)
        file = directory.synced_entries[name]
        assert isinstance(file, File)
        saved = re.search(rb"leader-epoch \S+ (\d+)", file.synced)
        if not saved or int(saved[1]) < epoch:
            self._fail("unsaved-vote", f"{node} votes in epoch {epoch} before that is on disk")

    def on_change(self, timeline: Timeline) -> None:
        """Follow the events in the log."""
        if timeline.last_writer is None or not (node := self._sentinels.get(timeline.last_writer)):
            return
        match timeline.lines[-1].split()[2:]:
            case ["+new-epoch", number]:
                self._epochs[node] = int(number)
            case ["+try-failover", *_]:
                self._candidacies[node] = self._epochs[node]
            # An operator needs no majority.
            case ["+elected-leader", *_] if node.monitor.failover and not node.monitor.failover.is_manual:
                epoch = self._candidacies[node]
                if (leader := self._leaders.setdefault(epoch, node)) is not node:
                    self._fail("two-leaders", f"{leader} and {node} have won epoch {epoch}")
