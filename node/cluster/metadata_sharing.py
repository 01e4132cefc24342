"""Keep every primary's copy of a database's metadata equal to that of the database's home: the owner of its home slot.

Copies are never ranked, because a node may bring one from another cluster or an old file. Only a home that has no
metadata at all, as after a restart without persistence, takes another primary's copy.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.member import ClusterNode

from ..execution.context import NodeContext
from ..modules.shard_functions import RETRIED_CODES
from ..networking.reactor import Reactor
from ..protocol.errors import CommandError
from ..storage.keyspace.database import Database
from ..storage.keyspace.metadata import offer_command
from .shard_links import ShardLinks

log = logging.getLogger("pyredis")

INTERVAL_MS: Final = 1000
CONFIRMATION_MAX_AGE_MS: Final = 500


@dataclass
class _Peer:
    due_ms: int = 0
    is_comparing: bool = False
    versions: list[int] = field(default_factory=list)
    answered_ms: int = 0
    failure: str = ""


class MetadataSharing:
    """Compares versions with other primaries after each change and once a second, and offers what they lack."""

    def __init__(self, context: NodeContext, reactor: Reactor, core: ClusterCore, links: ShardLinks) -> None:
        self._context = context
        self._reactor = reactor
        self._core = core
        self._links = links
        self._databases: list[Database] = []
        """Those that have ever had metadata."""
        self._peers: dict[str, _Peer] = {}

    def on_change(self) -> None:
        """Compare after the running command, because metadata or a slot's owner has changed."""
        self._databases = [each for each in self._context.keyspace.databases if each.metadata.version]
        for peer in self._peers.values():
            peer.due_ms = 0
        if self._databases:
            self._reactor.continue_later(self)

    def can_take(self, node_id: str, slot: int) -> bool:
        """Return whether a node has the metadata whose home it would become with this node's `slot`. Poll this."""
        moving = [
            each for each in self._databases if each.home_slot == slot and self._home_of(each) is self._core.myself
        ]
        if not moving or node_id not in self._core.nodes:
            return True
        peer = self._peers.setdefault(node_id, _Peer())
        is_recent = self._context.clock.monotonic_ms - peer.answered_ms <= CONFIRMATION_MAX_AGE_MS
        if not is_recent or any(each.metadata.version not in peer.versions for each in moving):
            peer.due_ms = 0
            return False
        return True

    def _home_of(self, database: Database) -> ClusterNode | None:
        return self._core.slot_map.owners[database.home_slot]

    def on_time_slice(self) -> None:
        core, state, now_ms = self._core, self._context.state, self._context.clock.monotonic_ms
        if not self._databases or state.is_replica or state.is_loading:
            return
        if core.health.may_be_replaced or self._context.expiry_rule.is_halted:  # A replica may have a later copy.
            return
        homes = {home.id for home in map(self._home_of, self._databases) if home is not None}
        wanted = [each.id for each in self._links.other_primaries() if core.myself.id in homes or each.id in homes]
        self._peers = {node_id: self._peers.get(node_id) or _Peer() for node_id in wanted}
        for node_id, peer in self._peers.items():
            if now_ms >= peer.due_ms and not peer.is_comparing:
                peer.due_ms, peer.is_comparing = now_ms + INTERVAL_MS, True
                self._reactor.start_task(self, partial(self._compare, node_id, peer))

    async def _compare(self, node_id: str, peer: _Peer) -> None:
        """Offer the databases that the other node needs."""
        try:
            if not await self._ask(node_id, peer, [b"METADATA", b"VERSIONS"]):
                return
            for database in self._context.keyspace.databases[: len(peer.versions)]:
                version, is_home = peer.versions[database.index], self._home_of(database) is self._core.myself
                is_needed = database.metadata.version not in (0, version) and (is_home or not version)
                if is_needed and not await self._ask(node_id, peer, offer_command(database, is_home=is_home)):
                    return
            peer.failure = ""
            if not peer.due_ms:  # Something has changed meanwhile.
                self._reactor.continue_later(self)
        finally:
            peer.is_comparing = False

    async def _ask(self, node_id: str, peer: _Peer, command: list[bytes]) -> bool:
        """Send a command whose reply lists the other node's versions, and return whether it succeeded."""
        reply = await self._links.call(node_id, command) if node_id in self._core.nodes else None
        if isinstance(reply, list):
            peer.versions, peer.answered_ms = reply, self._context.clock.monotonic_ms
        elif not isinstance(reply, CommandError) or reply.code in RETRIED_CODES:
            peer.due_ms, peer.versions = 0, []
        elif peer.failure != reply.message:
            peer.failure = reply.message
            log.warning("Cannot share the metadata of modules. %s", reply.message)
        return isinstance(reply, list)
