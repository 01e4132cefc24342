"""The gateway: a port on which the cluster acts as one Redis server. See docs/guides/gateway.md for its contract."""

from dataclasses import dataclass
from functools import cached_property
from typing import Final

import trio
from pyredis_cluster.gossip.core import ClusterCore

from ...config.config import Config
from ...execution.acl.users import Users
from ...execution.blocking import Blocking
from ...execution.client import Client
from ...execution.connection import Connection
from ...execution.context import NodeContext
from ...execution.dispatch.dispatcher import Dispatcher
from ...execution.memory.eviction import Eviction
from ...execution.pubsub.tracking import Tracking
from ...modules.loader import Modules
from ...networking.outgoing import Address, Connector
from ...networking.reactor import Reactor
from ..catalog.service import CatalogService
from ..cluster import Cluster
from .frontend import Frontend
from .routes import Routes

RETRY_INTERVAL_SECONDS: Final = 0.005

_LOOPBACK_OF: Final = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::*": "::1", "::": "::1"}


class ClusterTopology:
    """The `Topology` of a cluster member, read from its gossip state."""

    def __init__(self, core: ClusterCore, config: Config) -> None:
        self._core = core
        self._config = config

    @property
    def own_id(self) -> str:
        return self._core.myself.id

    def owner(self, slot: int) -> str:
        owner = self._core.slot_map.owners[slot]
        return "" if owner is None else owner.record.id

    def slots(self, node: str) -> int:
        member = self._core.nodes.get(node)
        return 0 if member is None else member.owned

    def nodes(self) -> list[str]:
        return [*self._core.nodes]

    def is_primary(self, node: str) -> bool:
        member = self._core.nodes.get(node)
        return member is not None and member.is_primary and not member.is_witness

    def has_failed(self, node: str) -> bool:
        member = self._core.nodes.get(node)
        return member is None or (member.failed and member is not self._core.myself)

    def is_reachable(self, node: str) -> bool:
        """Return whether a node is worth connecting to, or waiting for."""
        # Not `suspected`: one late probe sets that, long before `cluster-node-timeout`.
        return not self.has_failed(node) and not self._core.detector.evidence(self._core.nodes[node])

    def address(self, node: str) -> Address:
        """Return the address of a known node's data port."""
        member, config = self._core.nodes[node], self._config
        if member is not self._core.myself:
            return member.known_ip, member.record.client_port(config.tls_cluster)
        host = config.bind[0].removeprefix("-") if config.bind else "*"
        return _LOOPBACK_OF.get(host, host), config.tls_port if config.tls_cluster else config.port

    def describe(self, node: str) -> str:
        return "{}:{}".format(*self.address(node)) if node in self._core.nodes else node


@dataclass(eq=False)
class Gateway:
    """A node's gateway sessions, and the timers and topology events that they share.

    Sessions are only ever advanced from the reactor, never from inside the command or bus message that woke them.
    """

    context: NodeContext
    blocking: Blocking
    dispatcher: Dispatcher
    cluster: Cluster
    connector: Connector
    reactor: Reactor
    clients: dict[int, Client]
    users: Users
    tracking: Tracking
    eviction: Eviction
    modules: Modules
    catalog: CatalogService

    def __post_init__(self) -> None:
        self.topology = ClusterTopology(self.cluster.core, self.context.config)
        self._frontends: dict[Client, Frontend] = {}
        self._closed: list[Frontend] = []
        self._retrying: list[Frontend] = []
        self._has_retries = trio.Event()
        self.cluster.router.on_refresh.append(self._schedule_check)
        self.cluster.router.on_slots_lost.append(self._on_slots_lost)

    def cron(self) -> None:
        self._schedule_check()
        self._reroute_blocked()

    @cached_property
    def routes(self) -> Routes:
        """The routing tables, built for the first client."""
        table = self.context.table
        routes = Routes(table)
        self.modules.on_change.append(lambda: routes.update(table))
        return routes

    def attach(self, connection: Connection) -> None:
        """Start a session for a connection."""
        client = connection.client
        connection.dispatcher = client.frontend = self._frontends[client] = Frontend(self, connection)

    def forget(self, client: Client) -> None:
        """Clean up after a closed connection of any kind."""
        frontend = self._frontends.pop(client, None)
        if frontend is not None:
            frontend.close()
            self._closed.append(frontend)  # Its session may be on the call stack.
        elif client.backend is not None and client.connection is not None:
            client.backend, client.connection.dispatcher = None, self.dispatcher

    def retry_soon(self, frontend: Frontend) -> None:
        """Continue a session after a short delay."""
        self._retrying.append(frontend)
        self._has_retries.set()

    async def run(self) -> None:
        while True:
            await self._has_retries.wait()
            await trio.sleep(RETRY_INTERVAL_SECONDS)
            due, self._retrying, self._has_retries = self._retrying, [], trio.Event()
            for frontend in due:
                self.reactor.continue_later(frontend)

    def _on_slots_lost(self, slots: int) -> None:
        for client in self.clients.values():
            if client.backend is not None:
                client.backend.on_slots_lost(slots)

    def _reroute_blocked(self) -> None:
        """Follow keys that have left a migrating slot while a command was blocked on them."""
        if self.cluster.core.slot_map.migrating:
            for client in self.blocking:
                if client.backend is not None and client.blocked is not None:
                    client.backend.reroute_blocked(client.blocked)

    def _schedule_check(self) -> None:
        if self._frontends or self._closed:
            self.reactor.continue_later(self)

    def on_time_slice(self) -> None:
        for frontend in [*self._frontends.values()]:
            try:
                frontend.check_upstreams()
            except Exception as error:
                self.reactor.fault(frontend, error)
        while self._closed:
            self._closed.pop().release()
