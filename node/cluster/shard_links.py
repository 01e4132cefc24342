"""Connections to the other primaries, for the cluster-wide commands of modules and for import tasks.

All clients share them. Each is opened on first use.
"""

import math
from functools import partial
from typing import Final

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.core import ClusterCore

from ..modules.replies import parse_error
from ..modules.services import PendingReply, Shards
from ..modules.shard_functions import RETRIED_CODES
from ..networking.link import Link, LinkError, Request
from ..networking.outgoing import Connector, DisconnectReason
from ..protocol.errors import CommandError

UNSENT_MAX_BYTES: Final = 64 << 20


class ShardLinks(Shards):
    """The `Shards` of a cluster node."""

    def __init__(self, core: ClusterCore, connector: Connector) -> None:
        self._core = core
        self._connector = connector
        self._links: dict[str, Link] = {}

    def split(self, slots: int) -> dict[str, int]:
        others = (node for node in self._core.nodes.values() if node is not self._core.myself and not node.failed)
        return {node.id: node.owned & slots for node in others if node.is_primary and node.owned & slots}

    def send(self, node_id: str, args: list[bytes]) -> PendingReply:
        link = self._links.get(node_id)
        if link is None or link.loss is not None:
            node, tls = self._core.nodes[node_id], self._connector.config.tls_cluster
            address = node.known_ip, node.record.client_port(tls)
            link = Link(self._connector, address, tls=tls, output_max_bytes=UNSENT_MAX_BYTES, reply_max_bytes=math.inf)
            self._links[node_id] = link
        return partial(_receive, link, link.send(args))

    def cron(self) -> None:
        for node_id, link in [*self._links.items()]:
            node = self._core.nodes.get(node_id)
            link.expire(self._connector.config.fan_out_timeout_ms)
            if link.loss or node is None or node.failed or not (node.is_primary or link.unanswered_bytes):
                self._links.pop(node_id).close()

    def close(self) -> None:
        for link in self._links.values():
            link.close()


async def _receive(link: Link, request: Request) -> object:
    name = "{}:{}".format(*link.connection.address)
    try:
        [reply] = await link.receive(request)
    except LinkError as error:
        if error.why is DisconnectReason.AUTH_FAILED:
            return _explain_rejection(name, error.detail.removeprefix("-"))
        return None if link.has_connected else CommandError(f"The node {name} cannot be reached", "TRYAGAIN")
    if isinstance(reply, ResponseError):
        return parse_error(reply.message) if reply.code in RETRIED_CODES else _explain_rejection(name, reply.message)
    return reply


def _explain_rejection(name: str, error: str) -> CommandError:
    hint = " (check masteruser and masterauth)" if error.startswith(("NOAUTH", "NOPERM", "WRONGPASS")) else ""
    return CommandError(f"The node {name} rejected a request of this node{hint}: {error}")
