"""The safety rules of elections, checked on every datagram, because a second leader need not cause a wrong reply."""

from __future__ import annotations

from pyredis_cluster.gossip.model.messages import TAG_BYTES, Kind, decode
from pyredis_cluster.gossip.model.nodes_conf import load

from .machine.disk import Directory, File
from .machine.network import Address
from .world import DATA_DIRECTORY, Node, World

_KIND_OFFSET = 1 + TAG_BYTES + 1


class ElectionAudit:
    """A voter votes once per epoch and has synced its vote before. A shard's epoch has one writer."""

    def __init__(self, world: World) -> None:
        self._fail = world.timeline.fail
        self._nodes = {node.machine.ip: node for node in world.data_nodes}
        self._votes: dict[tuple[str, int], Address] = {}
        self._writers: dict[tuple[str, tuple[int, int]], Node] = {}

    def on_datagram(self, source: Address, target: Address, data: bytes) -> None:
        node = self._nodes[source[0]]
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
        if self._votes.setdefault((node.core.myself.id, epoch), candidate) != candidate:
            self._fail("second-vote", f"{node} votes again in epoch {epoch}")
        directory = node.machine.disk.find(DATA_DIRECTORY)
        assert isinstance(directory, Directory)
        file = directory.synced_entries.get("nodes.conf")
        if not isinstance(file, File) or not file.synced or load(file.synced.decode()).last_vote_epoch < epoch:
            self._fail("unsaved-vote", f"{node} votes in epoch {epoch} before that is on disk")
