"""The composition root of a node: its components, and the order in which they start, run and stop.

Commands run in the reactor's task. Components do not register lifecycle hooks themselves: `_connect_hooks` and
`_enable_cluster` list them all.
"""

from __future__ import annotations

import logging
import os
import secrets
import socket
from collections.abc import Awaitable, Callable
from itertools import count
from random import Random
from time import perf_counter_ns

import trio
from pyredis_cluster.client.transport.tls_socket import TlsSocket

from .clock import Clock
from .cluster.cluster import Cluster
from .config.config import Config, ConfigFileError
from .dispatch.blocking import Blocking
from .dispatch.client import (
    CLIENT_BLOCKED,
    CLIENT_CLOSING,
    CLIENT_FORWARDING,
    CLIENT_MONITOR,
    CLIENT_PRIMARY,
    CLIENT_PUBSUB,
    CLIENT_REPLICA,
    Client,
)
from .dispatch.command import CommandTable, discover, discover_for_sentinel
from .dispatch.connection import Connection, Service, close_unanswered
from .dispatch.cross_protocol import HttpRequests
from .dispatch.dispatcher import Dispatcher
from .dispatch.faults import Faults
from .dispatch.output_limits import OutputLimits
from .encodings.errors import LoadError
from .errors import CommandError
from .gateway.gateway import Gateway
from .gateway.relay import Relay
from .journal.journal import Journal
from .keyspace.database import Database
from .keyspace.expiry_rule import ExpiryRule
from .keyspace.keyspace import Keyspace
from .lifecycle.shutdown import Shutdown, ShutdownOptions
from .memory.client_eviction import ClientEviction
from .memory.eviction import Eviction
from .memory.heap import Heap
from .memory.reclaiming import Reclaimer, seconds_to_tick
from .migration.migrations import Migrations
from .modules.listeners import KeyspaceListeners
from .modules.loader import Modules
from .native.binding import bind, describe_extension
from .networking.handshakes import Handshakes, TlsConnection
from .networking.listeners import Listeners
from .networking.migrate_links import MigrateLinks
from .networking.outgoing import Connector
from .networking.reactor import Reactor
from .networking.traffic import Stats
from .observability.info.info import Info
from .observability.metrics.server import MetricsServer
from .observability.observation import Observation
from .persistence.aof.manager import AppendOnlyFile
from .persistence.snapshots import Persistence
from .persistence.startup import Loader
from .platform import POLLER_NAME
from .process.allocated import Allocated
from .process.garbage import GarbageCollector
from .process.internal_errors import restart_on_error, run_logging_errors
from .process.oom_score import PRIMARY, OomScore
from .process.title import ProcessTitle
from .pubsub.channels import PubSub
from .pubsub.events import KeyspaceEvents
from .pubsub.peers import Peers
from .pubsub.tracking import Tracking
from .replication.replication import Replication
from .scripting.functions import IMPORT_LIBRARY
from .scripting.running import ScriptRunner
from .scripting.scripting import Scripting
from .security.auth import reset_to_default_user
from .security.certificate_login import certificate_names, log_in_by_certificate
from .security.tls import Tls
from .security.users import Users
from .sentinel.service import SentinelService

log = logging.getLogger("pyredis")

CRON_INTERVAL_SECONDS = 0.1
CRON_LATE_MS = 500
"""A longer gap between two cron runs counts as a stall, after which idle timeouts are skipped once."""
RUN_ID_BYTES = 20
_NEVER_IDLE = CLIENT_BLOCKED | CLIENT_FORWARDING | CLIENT_REPLICA | CLIENT_PUBSUB | CLIENT_MONITOR


bind()


class Server:
    """A node. Build it from a `Config`, then await `run`."""

    cron_paused = False
    """Set by DEBUG PAUSE-CRON."""
    stopping = False
    """Whether `stop` has been called."""
    exit_status = 0
    _cluster: Cluster | None = None
    gateway: Gateway | Relay | None = None
    sentinel: SentinelService | None = None

    def __init__(self, config: Config) -> None:
        """Create the components in dependency order. One that takes `self` may at first use only those above it."""
        self.config = config
        self.clock = Clock()
        self.started = self.clock.instant()
        self._clients_checked_ms = self.clock.monotonic_ms
        self.run_id = secrets.token_hex(RUN_ID_BYTES)
        self.rng = Random(secrets.randbits(128))
        self.stats = Stats()
        self._serving, self._timer_moved = trio.CancelScope(), trio.Event()
        self._load_failure: LoadError | None = None

        # Data
        databases = config.cluster_databases if config.cluster_enabled else config.databases
        unsharded = config.cluster_unsharded_databases if config.cluster_enabled else ()
        self.keyspace = Keyspace(config, databases, self.clock, self.rng, unsharded)
        self.keyspace.on_expired = self._propagate_expiry
        self.expiry_rule = ExpiryRule(config, self.keyspace, lambda: self.is_replica)
        self.journal = Journal()
        self.allocated = Allocated()

        # Connections
        self.reactor = Reactor(self.clock)
        self.clients: dict[int, Client] = {}
        """The connected clients by ID, oldest first."""
        self.client_ids = count(1)
        self.tls = Tls(config, self.clock)
        self.handshakes = Handshakes(self.reactor, self.tls, self.stats, self.create_client)
        self.listeners = Listeners(self)
        self.output_limits = OutputLimits(config, self.reactor, self.clients, self.allocated, self.stats)
        self.http_requests = HttpRequests(self.clock)
        self.connector = Connector(config, self.reactor, lambda: self.tls.connecting)
        self.migrate_links = MigrateLinks(self.connector)
        config.on_change("proto-max-bulk-len", self._limit_requests)

        # Command execution
        has_debug = config.enable_debug_command != "no"
        table = discover_for_sentinel(with_debug=has_debug) if config.is_sentinel else discover()
        self.modules = Modules(config, table)
        if not config.is_sentinel:
            self.modules.load_configured()
        _rename_commands(config, table)
        self.dispatcher = Dispatcher(self, table)
        self.blocking = Blocking(self.dispatcher, self.reactor, self.expiry_rule)
        self.blocking.on_deadline = self._move_timer
        self.faults = Faults(self.dispatcher, self.blocking, self.connector)

        # Services
        self.info = Info(self)
        self.observation = Observation(config, self.clock, self.dispatcher)
        self.metrics_server = MetricsServer(self)
        self.users = Users(config, self.clock, self.dispatcher.table, self.clients)
        self.oom_score = OomScore(config)
        self.oom_score.set_role(PRIMARY)
        self.title = ProcessTitle(config)
        self.heap = Heap(config, self.clock, self.keyspace, self.dispatcher)
        self.scripting = Scripting(ScriptRunner(self, "SCRIPT KILL"), ScriptRunner(self, "FUNCTION KILL"))
        self.scripting.functions.on_change = self._update_import
        self.pubsub = PubSub()
        self.tracking = Tracking(config, self.dispatcher, self.reactor, self.clients, lambda: self.is_replica)
        self.dispatcher.tracking = self.tracking
        self.keyspace_events = KeyspaceEvents(config, self.keyspace, self.dispatcher, self.pubsub)
        self.keyspace_listeners = KeyspaceListeners(self)

        # Replication, persistence and memory
        self.replication = Replication(self)
        self.output_limits.replica_unsent_bytes = self.replication.primary.unsent_bytes
        if config.replicaof is not None:
            self.replication.follow(*config.replicaof, connect=False)
        self.append_only = AppendOnlyFile(self)
        self.persistence = Persistence(self)
        self.loader = Loader(self)
        self.shutdown = Shutdown(self)
        self.migrations = Migrations(self)
        self.reclaimer = Reclaimer(self)
        self.eviction = Eviction(self)
        self.client_eviction = ClientEviction(config, self.reactor, self.clients, self.allocated, self.output_limits)
        self.garbage_collector = GarbageCollector()

        self._connect_info()
        self._connect_hooks()
        self._connect_modules()
        if config.cluster_enabled:
            self._enable_cluster()
        elif config.is_sentinel:
            self._enable_sentinel()
        elif config.gateway_nodes:
            self.gateway = Relay(self.connector)
            self.tasks.append(self.gateway.run)

    def _connect_info(self) -> None:
        contribute, defragmenter = self.info.contribute, self.reclaimer.defragmenter
        contribute("clients", self.tracking.clients_fields)
        contribute("memory", lambda: {"active_defrag_running": defragmenter.cpu_percent})
        contribute("stats", self.observation.stats_fields)
        contribute("stats", lambda: {**self.users.log.counts})
        contribute("stats", self.pubsub.info_fields)
        contribute("stats", self.tracking.stats_fields)
        contribute("stats", defragmenter.stats_fields)
        contribute("stats", self.eviction.stats_fields)
        contribute("stats", lambda: {"evicted_clients": self.client_eviction.evicted})
        contribute("modules", self.modules.info_fields)
        contribute("hotkeys", self.observation.hot_keys_fields)
        contribute("cluster", self.observation.cluster_fields)

    def _connect_hooks(self) -> None:
        self.reactor.on_barrier_fault = lambda: close_unanswered(self.clients, "internal error")
        self.before_serving: list[Callable[[], None]] = [
            self.loader.prepare,
            self.reclaimer.defragmenter.warn_if_unsupported,
            self.metrics_server.listen,
        ]
        """Called in order before the ports are opened."""
        self.after_loading: list[Callable[[], None]] = [self.replication.on_data_loaded, self.eviction.check_limit]
        """Called in order once the dataset is loaded."""
        self.tasks: list[Callable[[], Awaitable[None]]] = [
            self.migrations.purge.run,
            self.reclaimer.run,
            self.reclaimer.run_defragmenter,
            self.metrics_server.run,
        ]
        """Trio tasks that run beside the reactor until the server stops."""
        self.cron: list[Callable[[], None]] = [
            self._check_clients,
            self.tls.cron,
            self.handshakes.cron,
            self.listeners.cron,
            self.info.cron,
            self.observation.cron,
            self.tracking.cron,
            self.replication.cron,
            self.append_only.cron,
            self.persistence.cron,
            self.shutdown.cron,
            self.migrations.cron,
            self.eviction.cron,
            self.client_eviction.measure,
            self.migrate_links.drop_idle,
        ]
        """Called in order every `CRON_INTERVAL_SECONDS`. Each does bounded work."""
        self.at_exit: list[Callable[[], None]] = [
            self.handshakes.close,
            self.append_only.close,
            self.persistence.close,
            self.migrate_links.close,
        ]
        """Called in order after the last command."""

    def _connect_modules(self) -> None:
        self.keyspace_listeners.reload()
        self.modules.on_change += [
            self.users.reapply_rules,
            self.keyspace_events.configure,
            self.observation.reset_latencies,
            self.keyspace_listeners.reload,
        ]

    def _enable_cluster(self) -> None:
        self._cluster = Cluster(self)
        self.gateway = Gateway(self)
        self.pubsub.peers = peers = Peers(self.pubsub, self._cluster, self.connector, self.blocking, self.run_id)
        self.info.contribute("stats", lambda: {"pubsub_messages_lost": peers.lost_messages})
        self.info.contribute("cluster", lambda: {"cluster_import_in_progress": int(self.expiry_rule.is_importing)})
        bus = self._cluster.bus
        self.faults.cut_off_bus = bus.cut_off
        self.after_loading.append(bus.on_data_loaded)
        self.tasks += [bus.run, self.gateway.run]
        # Clients that wait for other nodes repeat their requests when their conditions are checked.
        self.cron += [bus.unsharded_databases.expire_write_block, self.blocking.check_conditions]
        self.cron += [self.gateway.cron, peers.cron]
        self.at_exit.append(bus.close)

    def _enable_sentinel(self) -> None:
        """Replace the hooks of a data node, so that nothing is loaded, saved or expired."""
        self.sentinel = SentinelService(self.config, self.connector, self.pubsub, self.rng, self.users.lines)
        self.info.contribute("sentinel", self.sentinel.info_fields)
        self.before_serving = [self.sentinel.load, self.metrics_server.listen]
        self.after_loading = []
        self.tasks = [self.sentinel.run, self.metrics_server.run]
        self.cron = [self._check_clients, self.tls.cron, self.handshakes.cron, self.listeners.cron, self.info.cron]
        self.cron.append(self.client_eviction.measure)

    # Clients

    def accept(self, connection: Connection, peer: bytes) -> None:
        """Register a new connection as a client and start reading from it."""
        client = connection.client
        client.peer = peer
        client.created_ns = perf_counter_ns()
        reset_to_default_user(client)
        self.clients[client.id] = client
        self.reactor.add(connection.fd, connection)

    def create_client(self, sock: socket.socket | TlsSocket, peer: bytes, service: Service | None) -> None:
        """Start serving a socket that has been accepted and, with TLS, has completed its handshake."""
        connection = (TlsConnection if isinstance(sock, TlsSocket) else Connection)(self, sock, next(self.client_ids))
        try:
            self.accept(connection, peer)
        except OSError as error:  # the poller is full
            connection.close(f"cannot register with {POLLER_NAME}: {error.strerror}")
            return
        if isinstance(sock, TlsSocket):
            log_in_by_certificate(connection.client, certificate_names(self.config.tls_auth_clients_user, sock.session))
        if service is not None:
            service.attach(connection)
        if isinstance(sock, TlsSocket) and sock.has_unread:
            connection.on_readable()

    def forget(self, client: Client) -> None:
        """Release all state of a client whose connection has closed."""
        self.clients.pop(client.id, None)
        self.blocking.release(client)
        client.drop_watches()
        self.pubsub.forget(client)
        self.tracking.disable(client)
        self.replication.forget(client)
        self.migrations.forget(client)
        self.observation.remove_client(client)
        if self.gateway is not None:
            self.gateway.forget(client)

    def _check_clients(self) -> None:
        for client in [*self.clients.values()]:
            connection = client.connection
            if connection is not None and (connection.unsent_bytes or client.flags & CLIENT_REPLICA):
                self.output_limits.check(connection)
        timeout_ms = self.config.timeout * 1000
        checked_ms, self._clients_checked_ms = self._clients_checked_ms, self.clock.monotonic_ms
        # After a stall, read the clients' pending input before deciding that they are idle.
        if not timeout_ms or self.clock.monotonic_ms - checked_ms > CRON_LATE_MS:
            return
        oldest_ms = self.clock.monotonic_ms - timeout_ms
        for client in [*self.clients.values()]:
            idle = client.last_interaction_ms < oldest_ms and client.backend is None and not client.flags & _NEVER_IDLE
            # A rate-limited migration can be silent for long.
            if idle and client.connection is not None and not self.migrations.slots_imported_by(client):
                client.connection.close("idle timeout")

    @property
    def loading(self) -> bool:
        """Whether a dataset is being loaded."""
        return self.loader.loading is not None

    def reset_stats(self) -> None:
        """Reset the components' counters (CONFIG RESETSTAT)."""
        self.stats.reset()
        self.observation.reset_latencies()
        self.observation.slot_stats.reset()
        self.reclaimer.defragmenter.reset_stats()
        self.eviction.reset_stats()
        self.reclaimer.lazy_free.freed = self.scripting.scripts.evicted = self.client_eviction.evicted = 0

    def _limit_requests(self) -> None:
        for client in self.clients.values():
            if client.connection is not None:
                client.connection.parser.bulk_max_bytes = self.config.proto_max_bulk_len

    # Journal

    def _update_import(self) -> None:
        """Suspend expiry and eviction while the marker library of `pyredis-cluster import` is loaded."""
        is_marked = IMPORT_LIBRARY in self.scripting.functions.libraries
        self.expiry_rule.is_importing = is_marked and self.config.cluster_enabled
        self.expiry_rule.update()

    def _propagate_expiry(self, database: Database, key: bytes, fields: list[bytes]) -> None:
        self.journal.append(database.index, [b"HDEL", key, *fields] if fields else [b"DEL", key])

    # Running

    def stop(self, status: int = 0) -> None:
        """Make `run` send the pending replies and return `status`. Clients' remaining commands do not run."""
        self.stopping, self.exit_status = True, status
        for client in self.clients.values():
            if not client.flags & (CLIENT_PRIMARY | CLIENT_REPLICA):  # Their offsets must match what was applied.
                client.flags |= CLIENT_CLOSING
        self.reactor.ignore_events()
        self._serving.cancel()

    def shutdown_on_signal(self, actions: tuple[str, ...] = ()) -> bool:
        """Start a shutdown with the options of shutdown-on-sigterm. Return False if it has already failed."""
        return self.shutdown.request(ShutdownOptions.parse([action.encode() for action in actions], 0))

    def _move_timer(self) -> None:
        self._timer_moved.set()

    async def _run_cron(self) -> None:
        while True:
            await trio.sleep(seconds_to_tick(CRON_INTERVAL_SECONDS))
            self.clock.update()
            if self.cron_paused or self.loading:
                continue
            started_ns = perf_counter_ns()
            for hook in self.cron:
                if self.stopping:
                    return
                self.clock.update_if_stale()
                run_logging_errors("cron hook", hook)
            self.reactor.cycles += 1
            self.reactor.busy_ns += perf_counter_ns() - started_ns

    async def _run_timer(self) -> None:
        while True:
            self._timer_moved = trio.Event()
            deadline_ms = self.blocking.next_deadline_ms()
            wait_seconds = max(0.0, (deadline_ms - self.clock.update()) / 1000) if deadline_ms else float("inf")
            with trio.move_on_after(wait_seconds):
                await self._timer_moved.wait()
            if not run_logging_errors("timer", lambda: self.blocking.expire(self.clock.update())):
                await trio.sleep(CRON_INTERVAL_SECONDS)

    async def _load(self, on_ready: Callable[[], None]) -> None:
        try:
            await self.loader.load()
            self.append_only.open()
            for hook in self.after_loading:
                hook()
        except LoadError as error:
            self._load_failure = error
            self.stop(1)
            return
        on_ready()

    async def run(self, on_ready: Callable[[], None] = lambda: None) -> int:
        """Serve until `stop` is called, and return the exit status.

        `on_ready` is called once the dataset is loaded. Until then, clients get LOADING errors.

        Raises:
            ListenError: If a port cannot be opened.
            LoadError: If the dataset cannot be loaded.
        """
        for prepare in self.before_serving:
            prepare()
        self.listeners.open()
        port = self.config.port or self.config.tls_port
        log.info("Running in %s mode on port %d, PID: %d", self.config.mode, port, os.getpid())
        log.info(describe_extension())
        log.info("Server initialized")
        try:
            with self._serving:
                async with trio.open_nursery() as nursery:
                    for loop in (self.reactor.run, self._run_cron, self._run_timer):
                        nursery.start_soon(loop)
                    for task in self.tasks:
                        nursery.start_soon(restart_on_error, task)
                    nursery.start_soon(self._load, on_ready)
        finally:
            self.listeners.close()
            for client in [*self.clients.values()]:
                if (connection := client.connection) is not None:
                    self.reactor.schedule(connection)
                    connection.close("shutdown")
            for hook in self.at_exit:
                run_logging_errors("exit hook", hook)
        if self._load_failure is not None:
            raise self._load_failure
        log.warning("pyredis-node is now ready to exit, bye bye...")
        return self.exit_status

    @property
    def cluster(self) -> Cluster:
        """This node's view of the cluster. Raises `CommandError` unless cluster-enabled is set."""
        if self._cluster is None:
            raise CommandError("This instance has cluster support disabled")
        return self._cluster

    @property
    def is_replica(self) -> bool:
        """Whether this node follows a primary."""
        return self.replication.is_replica


def _rename_commands(config: Config, table: CommandTable) -> None:
    """Apply rename-command. Raise `ConfigFileError` if a rename is invalid."""
    for name, new_name in config.renames:
        try:
            table.rename(name.encode("utf-8", "surrogateescape"), new_name.encode("utf-8", "surrogateescape"))
        except KeyError:
            raise ConfigFileError("No such command in rename-command") from None
        except ValueError:
            raise ConfigFileError("Target command name already exists") from None
