"""Connections to the other primaries, for the cluster-wide commands and the metadata of modules, and for import tasks.

All clients share them. Each is opened on first use.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import hiredis
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.member import ClusterNode

from ..modules.replies import parse_error
from ..modules.services import OnReply
from ..modules.shard_functions import RETRIED_CODES
from ..networking.outgoing import Connector, DisconnectReason
from ..protocol.errors import CommandError
from ..protocol.reply import bulk_array

UNSENT_MAX_BYTES: Final = 64 << 20


class _Link:
    """A connection on which requests are pipelined. Once lost, it is replaced."""

    def __init__(self, connector: Connector, node: ClusterNode) -> None:
        tls = connector.config.tls_cluster
        address = node.known_ip, node.record.client_port(tls)
        self.connection = connector.create(self, address, tls=tls, output_max_bytes=UNSENT_MAX_BYTES)
        self.is_lost = False
        self.pending: deque[OnReply] = deque()
        self._name = "{}:{}".format(*address)
        self._clock = connector.clock
        self._reader = hiredis.Reader(replyError=parse_error)
        self._unsent: list[bytes] | None = []
        """The requests that wait for the connection, or None once it has been established."""

    def send(self, args: list[bytes], on_reply: OnReply) -> None:
        if not self.pending:
            self.connection.last_received_ms = self._clock.monotonic_ms
        self.pending.append(on_reply)
        if self._unsent is None:
            self.connection.send(bulk_array(args))
            return
        self._unsent.append(bulk_array(args))
        if len(self._unsent) == 1:
            self.connection.connect()

    def on_connected(self) -> None:
        unsent, self._unsent = self._unsent, None
        self.connection.send(b"".join(unsent or ()))

    def on_data(self, data: bytes) -> None:
        self._reader.feed(data)
        while self.pending and (reply := self._reader.gets()) is not False:
            if isinstance(reply, CommandError) and reply.code not in RETRIED_CODES:
                reply = self._explain(str(reply))
            self.pending.popleft()(reply)

    def _explain(self, error: str) -> CommandError:
        hint = " (check masteruser and masterauth)" if error.startswith(("NOAUTH", "NOPERM", "WRONGPASS")) else ""
        return CommandError(f"The node {self._name} rejected a request of this node{hint}: {error}")

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        if self.is_lost:
            return
        self.is_lost, reply = True, None
        del self.connection  # Break the reference cycle.
        if why is DisconnectReason.AUTH_FAILED:
            reply = self._explain(detail.removeprefix("-"))
        elif self._unsent is not None:
            reply = CommandError(f"The node {self._name} cannot be reached", "TRYAGAIN")
        while self.pending:
            self.pending.popleft()(reply)

    def on_fault(self) -> None:
        self.on_lost(DisconnectReason.CLOSED, "")


class ShardLinks:
    """The `Shards` of a cluster node."""

    def __init__(self, core: ClusterCore, connector: Connector) -> None:
        self._core = core
        self._connector = connector
        self._links: dict[str, _Link] = {}

    def split(self, slots: int) -> dict[str, int]:
        return {node.id: node.owned & slots for node in self.other_primaries() if node.owned & slots}

    def other_primaries(self) -> list[ClusterNode]:
        nodes, myself = self._core.nodes.values(), self._core.myself
        return [each for each in nodes if each.is_primary and not (each is myself or each.failed or each.is_witness)]

    def send(self, node_id: str, args: list[bytes], on_reply: OnReply) -> None:
        if node_id not in self._links or self._links[node_id].is_lost:
            self._links[node_id] = _Link(self._connector, self._core.nodes[node_id])
        self._links[node_id].send(args, on_reply)

    def cron(self) -> None:
        for node_id in [*self._links]:
            link, node = self._links[node_id], self._core.nodes.get(node_id)
            if link.is_lost:
                del self._links[node_id]
            elif node is None or node.failed or not (node.is_primary or link.pending):
                link.connection.disconnect()
            elif link.pending:
                link.connection.expire(self._connector.config.fan_out_timeout_ms)

    def close(self) -> None:
        for link in self._links.values():
            if not link.is_lost:
                link.connection.close()
