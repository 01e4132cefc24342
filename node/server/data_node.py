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
from functools import partial
from itertools import count
from random import Random
from time import perf_counter_ns

import trio
from pyredis_cluster.client.transport.tls_socket import TlsSocket

from ..cluster.bus import Bus
from ..cluster.cluster import Cluster
from ..cluster.gateway.gateway import Gateway
from ..cluster.gateway.relay import Relay
from ..cluster.metadata_sharing import MetadataSharing
from ..cluster.migration.migrations import Migrations
from ..cluster.shard_links import ShardLinks
from ..config.config import Config, ConfigFileError
from ..execution.acl.auth import reset_to_default_user
from ..execution.acl.certificate_login import certificate_names, log_in_by_certificate
from ..execution.acl.users import Users
from ..execution.client import (
    CLIENT_BLOCKED,
    CLIENT_CLOSING,
    CLIENT_FORWARDING,
    CLIENT_MONITOR,
    CLIENT_PRIMARY,
    CLIENT_PUBSUB,
    CLIENT_REPLICA,
    Client,
)
from ..execution.command import CommandTable
from ..execution.connection import Connection, ConnectionHooks, TlsConnection
from ..execution.dispatch.dispatcher import Dispatcher
from ..execution.dispatch.faults import Faults
from ..execution.memory.client_eviction import ClientEviction
from ..execution.memory.defrag import Defragmenter
from ..execution.memory.eviction import Eviction
from ..execution.memory.heap import Heap
from ..execution.memory.reclaiming import Reclaimer, seconds_to_tick
from ..execution.observability.latency import LatencyMonitor
from ..execution.observability.observation import Observation
from ..execution.observability.sampler import Sampler
from ..execution.output_limits import OutputLimits
from ..execution.pubsub.channels import PubSub
from ..execution.pubsub.events import KeyspaceEvents
from ..execution.pubsub.peers import Peers
from ..execution.pubsub.tracking import Tracking
from ..host import internal_errors
from ..host.allocated import Allocated
from ..host.clock import Clock
from ..host.internal_errors import restart_on_error, run_logging_errors
from ..host.platform import POLLER_NAME
from ..modules.builtin import BUILT_IN_MODULES
from ..modules.listeners import KeyspaceListeners
from ..modules.loader import Modules
from ..modules.observers import Observers
from ..modules.services import Services
from ..modules.tasks import Tasks
from ..native.binding import bind, describe_extension
from ..networking.handshakes import Handshakes
from ..networking.listeners import Listeners
from ..networking.migrate_links import MigrateLinks
from ..networking.outgoing import Connector
from ..networking.reactor import Reactor
from ..networking.tls import Tls
from ..networking.traffic import Stats
from ..persistence.aof.manager import AppendOnlyFile
from ..persistence.snapshots import Persistence
from ..protocol.errors import CommandError
from ..replication.replication import Replication
from ..scripting.functions import IMPORT_LIBRARY
from ..scripting.running import ScriptRunner
from ..scripting.scripting import Scripting
from ..sentinel.service import SentinelService
from ..state import NodeState
from ..storage.codecs.errors import LoadError
from ..storage.journal.journal import Journal
from ..storage.keyspace.database import Database
from ..storage.keyspace.keyspace import Keyspace
from ..storage.lazy_free import LazyFree
from .process.garbage import GarbageCollector
from .process.oom_score import PRIMARY, OomScore
from .process.title import ProcessTitle
from .shutdown import Shutdown
from .startup import Loader

log = logging.getLogger("pyredis")

CRON_INTERVAL_SECONDS = 0.1
IDLE_CRON_SLOWDOWN = 5
IDLE_COMMANDS_PER_SECOND = 10
CRON_LATE_MS = 750
"""A longer gap between two cron runs counts as a stall, after which idle timeouts are skipped once."""
RUN_ID_BYTES = 20
_NEVER_IDLE = CLIENT_BLOCKED | CLIENT_FORWARDING | CLIENT_REPLICA | CLIENT_PUBSUB | CLIENT_MONITOR


bind()


class Server:
    """A node. Build it with `main.create_server`, then await `run`."""

    exit_status = 0
    supervisor = "no"
    _migrations: Migrations | None = None
    _cluster: Cluster | None = None
    gateway: Gateway | Relay | None = None
    _metadata_sharing: MetadataSharing | None = None
    sentinel: SentinelService | None = None

    def __init__(self, config: Config, table: CommandTable) -> None:
        """Create the components in dependency order."""
        self.config = config
        self.clock = Clock()
        self.started = self.clock.instant()
        self._clients_checked_ms = self.clock.monotonic_ms
        self.run_id = secrets.token_hex(RUN_ID_BYTES)
        self.rng = Random(secrets.randbits(128))
        self.state = state = NodeState()
        self.stats = stats = Stats()
        self.latency = latency = LatencyMonitor(config, self.clock)
        self._serving, self._timer_moved = trio.CancelScope(), trio.Event()
        self._load_failure: LoadError | None = None

        # Data
        databases = config.cluster_databases if config.cluster_enabled else config.databases
        unsharded = config.cluster_unsharded_databases if config.cluster_enabled else ()
        self.keyspace = Keyspace(config, databases, self.clock, self.rng, unsharded)
        self.keyspace.on_expired = self._propagate_expiry
        self.journal = Journal()
        self.allocated = Allocated()

        # Connections
        self.reactor = reactor = Reactor(self.clock)
        self.clients = clients = dict[int, Client]()
        """The connected clients by ID, oldest first."""
        self.client_ids = count(1)
        self.tls = Tls(config, self.clock)
        self.handshakes = Handshakes(self.reactor, self.tls, self.stats)
        self.output_limits = OutputLimits(config, self.reactor, self.clients, self.allocated, self.stats)
        self.connector = Connector(config, self.reactor, lambda: self.tls.connecting)
        self.migrate_links = MigrateLinks(self.connector)
        config.on_change("proto-max-bulk-len", self._limit_requests)

        # Command execution
        self.modules = Modules(config, table, () if config.is_sentinel else BUILT_IN_MODULES)
        if not config.is_sentinel:
            self.modules.load_configured()
        _rename_commands(config, table)
        self.users = users = Users(config, self.clock, table, clients)
        self.listeners = Listeners(config, reactor, stats, self.handshakes, clients, users.allows_host, self._serve)
        dispatcher = Dispatcher(config, state, self.keyspace, self.journal, reactor, table, users.check_permissions)
        self.dispatcher, self.blocking, self.expiry_rule = dispatcher, dispatcher.blocking, dispatcher.expiry_rule
        self.blocking.on_deadline = lambda: self._timer_moved.set()
        self.faults = Faults(self.dispatcher, self.blocking, self.connector)

        # Services
        self.sampler = Sampler(dispatcher, reactor, stats, self.allocated)
        self.observation = Observation(dispatcher, latency)
        self.oom_score = OomScore(config)
        self.oom_score.set_role(PRIMARY)
        self.title = ProcessTitle(config)
        self.heap = Heap(config, self.clock, self.keyspace, self.dispatcher)
        self.scripting = Scripting(self._create_runner("SCRIPT KILL"), self._create_runner("FUNCTION KILL"))
        self.scripting.functions.on_change = self._update_import
        self.pubsub = PubSub()
        self.tracking = Tracking(dispatcher, reactor, clients)
        self.keyspace_events = KeyspaceEvents(config, self.keyspace, self.dispatcher, self.pubsub)
        self.keyspace_listeners = KeyspaceListeners(dispatcher, self.modules, users.superuser)

        # Replication, persistence and memory
        functions = self.scripting.functions
        self.persistence = rdb = Persistence(dispatcher, reactor, latency, functions, self.oom_score, self.title)
        self.append_only = aof = AppendOnlyFile(dispatcher, reactor, clients, latency, rdb)
        self.loader = Loader(dispatcher, reactor, functions, rdb, aof, self.create_replay_client)
        self.replication = Replication(
            dispatcher,
            reactor,
            self.connector,
            clients,
            stats,
            self.output_limits,
            self.pubsub,
            rdb,
            aof,
            self.create_replay_client,
            self.stop,
        )
        if config.replicaof is not None:
            self.replication.follow(*config.replicaof, connect=False)
        self.shutdown = Shutdown(dispatcher, self.scripting, self.replication, rdb, aof, self.stop)
        self.lazy_free = LazyFree()
        self.defragmenter = Defragmenter(
            config, self.keyspace, self.allocated, lambda: state.shares_memory or state.is_loading
        )
        self.client_eviction = ClientEviction(config, reactor, clients, self.allocated, self.output_limits)
        self.eviction = Eviction(
            dispatcher,
            reactor,
            clients,
            self.allocated,
            stats,
            latency,
            self.lazy_free,
            self.defragmenter,
            self.client_eviction,
            self._not_counted_bytes,
            lambda: None if self._migrations is None else self._migrations.reject_incoming(),
        )
        self.reclaimer = Reclaimer(
            dispatcher, reactor, stats, latency, self.lazy_free, self.defragmenter, self.eviction, self.heap
        )
        self.garbage_collector = GarbageCollector()

        self._connect_callbacks()
        self._connect_hooks()
        self._connect_modules()
        if config.cluster_enabled:
            self._enable_cluster()
        elif config.is_sentinel:
            self._enable_sentinel()
        elif config.gateway_nodes:
            self.gateway = Relay(self.connector)
            self.tasks.append(self.gateway.run)
        if self.gateway is not None:
            self.listeners.serve_gateway = partial(self._serve, gateway=self.gateway)
        table.bind(vars(self) | {"server": self})

    def _create_runner(self, kill_command: str) -> ScriptRunner:
        return ScriptRunner(
            self.dispatcher,
            self.reactor,
            self.users.default,
            kill_command,
            on_busy=lambda: self.shutdown.poll_during_script(),
            must_replicate=lambda: self.modules.has_custom_in_place_commands,
        )

    def _connect_callbacks(self) -> None:
        """Connect the calls that go from a lower layer to a higher one."""
        self.keyspace.free_later = self.lazy_free.add
        self.keyspace.publish_event = self.keyspace_events.publish
        self.dispatcher.tracking = self.tracking
        self.dispatcher.admit_growth = self.eviction.admit
        self.dispatcher.on_slow_command = self.observation.log_slow_command
        self.dispatcher.on_exec_rejected = self.observation.monitors.show
        self.dispatcher.on_replica_reply = self.replication.primary.on_unexpected_reply
        self.output_limits.replica_unsent_bytes = self.replication.primary.unsent_bytes
        self.persistence.replication = self.replication
        self.persistence.aof_aux = self.append_only.position_aux
        self.persistence.has_leftover_aof = self.append_only.is_leftover
        self.append_only.source = self.replication.primary
        self.append_only.on_unsynced_writes = self.replication.on_unsynced_writes
        self._connection_hooks = ConnectionHooks(
            self._on_large_request,
            self._check_output,
            self.replication.primary.on_drained,
            self.handshakes.log_failure,
            self.forget,
        )

    def _connect_hooks(self) -> None:
        self.before_serving: list[Callable[[], None]] = [self.loader.prepare, self.defragmenter.warn_if_unsupported]
        """Called in order before the ports are opened."""
        self.after_loading: list[Callable[[], None]] = [self.replication.on_data_loaded, self.eviction.check_limit]
        """Called in order once the dataset is loaded."""
        self.tasks: list[Callable[[], Awaitable[None]]] = [self.reclaimer.run, self.reclaimer.run_defragmenter]
        """Trio tasks that run beside the reactor until the server stops."""
        self.cron: list[Callable[[], None]] = [
            self._check_clients,
            self.tls.cron,
            self.handshakes.cron,
            self.listeners.cron,
            self.sampler.cron,
            self.observation.cron,
            self.tracking.cron,
            self.replication.cron,
            self.append_only.cron,
            self.persistence.cron,
            self.shutdown.cron,
            self.eviction.cron,
            self.client_eviction.measure,
            self.migrate_links.drop_idle,
        ]
        """Called in order every `CRON_INTERVAL_SECONDS`. Each does bounded work."""
        self.at_exit: list[Callable[[], None]] = [
            self.handshakes.close,
            self.append_only.close,
            self.persistence.close,
            self.persistence.lock.release,
            self.migrate_links.close,
        ]
        """Called in order after the last command."""

    def _connect_modules(self) -> None:
        tasks = Tasks(self.reactor, self.journal)
        observers = Observers(self.keyspace, tasks, self.modules.observer_types)
        self.dispatcher.module_services = self.module_services = Services(tasks, observers, self.users.log)
        self.cron.append(observers.cron)
        self.replication.find_unusable_modules = self.modules.find_unusable
        self.keyspace.check_metadata = self.modules.check_metadata
        self.keyspace.on_metadata_changed = self._on_metadata_changed
        self.keyspace_listeners.reload()
        self.modules.on_change += [
            self.users.reapply_rules,
            self.keyspace_events.configure,
            self.observation.reset_latencies,
            self.keyspace_listeners.reload,
        ]

    def _on_metadata_changed(self, database: Database) -> None:
        self.module_services.observers.on_metadata_changed(database)
        if self._metadata_sharing is not None:
            self._metadata_sharing.on_change()

    def _enable_cluster(self) -> None:
        bus = Bus(
            self.dispatcher,
            self.reactor,
            self.clients,
            self.tls,
            self.scripting,
            self.pubsub,
            self.tracking,
            self.keyspace_listeners,
            self.replication,
            self.shutdown.on_demotion,
        )
        self._cluster = self.shutdown.cluster = Cluster(bus)
        self.replication.shard = bus.durability
        self.persistence.cluster_aux = bus.durability.snapshot_aux
        self.module_services.shards = links = ShardLinks(bus.core, self.connector)
        self._enable_migrations(links)
        bus.start(self.migrations)
        self.gateway = Gateway(
            self.dispatcher,
            self._cluster,
            self.connector,
            self.reactor,
            self.clients,
            self.users,
            self.tracking,
            self.eviction,
            self.modules,
        )
        self.pubsub.peers = peers = Peers(self.pubsub, bus.core, self.connector, self.blocking, self.run_id)
        self._metadata_sharing = sharing = MetadataSharing(self.dispatcher, self.reactor, bus.core, links)
        bus.core.key_migration.can_take = sharing.can_take
        bus.router.on_refresh.append(sharing.on_change)
        self.faults.cut_off_bus = bus.cut_off
        self.after_loading.append(lambda: bus.on_data_loaded(self.loader.loaded_aux))
        self.tasks += [bus.run, self.gateway.run]
        # Clients that wait for other nodes repeat their requests when their conditions are checked.
        self.cron += [bus.unsharded_databases.expire_write_block, self.blocking.check_conditions]
        self.cron += [self.gateway.cron, peers.cron, links.cron, sharing.on_time_slice, self._pace_cron]
        self.at_exit += [links.close, bus.close]

    def _enable_migrations(self, links: ShardLinks) -> None:
        self._migrations = Migrations(
            self.dispatcher,
            self.reactor,
            self.connector,
            self.stats,
            self.cluster,
            self.scripting,
            self.replication,
            self.shutdown,
            self.users.superuser,
            links,
        )
        self.tasks.append(self._migrations.purge.run)
        self.cron.append(self._migrations.cron)
        self.migrate_links.open_copies = self._migrations.moved_keys.open
        self.replication.on_ack = self._migrations.release_replies

    def _enable_sentinel(self) -> None:
        """Replace the hooks of a data node, so that nothing is loaded, saved or expired."""
        self.sentinel = SentinelService(self.config, self.connector, self.pubsub, self.rng, self.users.lines)
        self.before_serving = [self.sentinel.load]
        self.after_loading = []
        self.tasks = [self.sentinel.run]
        self.cron = [self._check_clients, self.tls.cron, self.handshakes.cron, self.listeners.cron, self.sampler.cron]
        self.cron.append(self.client_eviction.measure)

    # Clients

    def create_client(self) -> Client:
        return Client(self.dispatcher, self.users.default, next(self.client_ids))

    def create_replay_client(self) -> Client:
        """Return a client for the commands of a primary or an AOF."""
        client = self.create_client()
        client.user, client.flags = self.users.superuser, CLIENT_PRIMARY
        return client

    def build_connection(self, sock: socket.socket | TlsSocket) -> Connection:
        kind = TlsConnection if isinstance(sock, TlsSocket) else Connection
        return kind(self.create_client(), sock, self.reactor, self.stats, self._connection_hooks)

    def accept(self, connection: Connection, peer: bytes) -> None:
        """Register a new connection as a client and start reading from it."""
        client = connection.client
        client.peer = peer
        client.created_ns = perf_counter_ns()
        reset_to_default_user(self.users, client)
        self.clients[client.id] = client
        self.reactor.add(connection.fd, connection)

    def _serve(self, sock: socket.socket | TlsSocket, peer: bytes, gateway: Gateway | Relay | None = None) -> None:
        """Start serving a socket that has been accepted and, with TLS, has completed its handshake."""
        connection = self.build_connection(sock)
        try:
            self.accept(connection, peer)
        except OSError as error:  # the poller is full
            connection.close(f"cannot register with {POLLER_NAME}: {error.strerror}")
            return
        if isinstance(sock, TlsSocket):
            log_in_by_certificate(
                self.users, connection.client, certificate_names(self.config.tls_auth_clients_user, sock.session)
            )
        if gateway is not None:
            gateway.attach(connection)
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
        if self._migrations is not None:
            self._migrations.forget(client)
        self.observation.remove_client(client)
        if self.gateway is not None:
            self.gateway.forget(client)

    def _on_large_request(self, client: Client, commands: list[list[bytes]]) -> None:
        if commands:
            self.observation.on_large_request(client, commands[0])
        self.eviction.on_large_request(commands)
        self.client_eviction.on_large_request(client, commands)

    def _check_output(self, connection: Connection, coming_bytes: int) -> None:
        self.output_limits.check(connection, coming_bytes)
        self.client_eviction.check_limit()

    def _not_counted_bytes(self) -> int:
        migrations_bytes = 0 if self._migrations is None else self._migrations.buffered_bytes
        return self.replication.primary.buffered_bytes + migrations_bytes + self.observation.recorder.used_bytes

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
            if idle and client.connection and not (self._migrations and self._migrations.slots_sent_by(client)):
                client.connection.close("idle timeout")

    def reset_stats(self) -> None:
        """Reset the components' counters (CONFIG RESETSTAT)."""
        self.stats.reset()
        internal_errors.reset()
        self.observation.reset_latencies()
        self.observation.slot_stats.reset()
        self.defragmenter.reset_stats()
        self.eviction.reset_stats()
        self.lazy_free.freed = self.scripting.scripts.evicted = self.client_eviction.evicted = 0
        keyspace = self.keyspace
        keyspace.hits = keyspace.misses = keyspace.expired_keys = keyspace.expired_subkeys = 0
        dispatcher = self.dispatcher
        dispatcher.errors.clear()
        for command in dispatcher.table.original.values():
            command.calls = command.nanoseconds = command.rejected = command.failed = 0
        self.observation.slow_totals.clear()
        self.reactor.cycles = self.reactor.busy_ns = 0
        primary = self.replication.primary
        primary.full_syncs = dict.fromkeys(primary.full_syncs, 0)
        primary.partial_syncs = primary.partial_syncs_rejected = 0
        self.persistence.saves = self.persistence.forks = self.persistence.last_fork_us = 0
        if self.config.cluster_enabled:
            self.cluster.core.stats.reset_round_trips()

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
        self.state.is_stopping, self.exit_status = True, status
        for client in self.clients.values():
            if not client.flags & (CLIENT_PRIMARY | CLIENT_REPLICA):  # Their offsets must match what was applied.
                client.flags |= CLIENT_CLOSING
        self.reactor.ignore_events()
        self._serving.cancel()

    async def _run_cron(self) -> None:
        while True:
            await trio.sleep(seconds_to_tick(CRON_INTERVAL_SECONDS * self.state.cron_slowdown))
            self.clock.update()
            if self.state.is_cron_paused or self.state.is_loading:
                continue
            started_ns = perf_counter_ns()
            for hook in self.cron:
                if self.state.is_stopping:
                    return
                self.clock.update_if_stale()
                run_logging_errors("cron hook", hook)
            self.reactor.cycles += 1
            self.reactor.busy_ns += perf_counter_ns() - started_ns

    def _pace_cron(self) -> None:
        """Let an idle member of a large cluster wake up less often, because it may share its CPU with the others."""
        is_idle = (
            self.cluster.core.view.is_large()
            and self.sampler.commands_rate.per_second() < IDLE_COMMANDS_PER_SECOND
            and self.append_only.synced_offset in (-1, self.journal.offset)
            and not self.config.watchdog_period
            and not any(database.expires or database.subexpires for database in self.keyspace.databases)
        )
        self.state.cron_slowdown = IDLE_CRON_SLOWDOWN if is_idle else 1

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
    def migrations(self) -> Migrations:
        assert self._migrations is not None, "only a cluster node migrates slots"
        return self._migrations


def _rename_commands(config: Config, table: CommandTable) -> None:
    """Apply rename-command. Raise `ConfigFileError` if a rename is invalid."""
    for name, new_name in config.renames:
        try:
            table.rename(name.encode("utf-8", "surrogateescape"), new_name.encode("utf-8", "surrogateescape"))
        except KeyError:
            raise ConfigFileError("No such command in rename-command") from None
        except ValueError:
            raise ConfigFileError("Target command name already exists") from None
