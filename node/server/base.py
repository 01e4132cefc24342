"""What a data node, a Sentinel and a relay have in common: clients, commands and the event loop."""

import logging
import socket
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from itertools import count

import trio
from pyredis_cluster.client.transport.tls_socket import TlsSocket

from ..cluster.gateway.gateway import Gateway
from ..cluster.gateway.relay import Relay
from ..config.config import Config, ConfigFileError
from ..execution.acl.auth import start_session
from ..execution.acl.certificate_login import certificate_names, log_in_by_certificate
from ..execution.acl.users import Users
from ..execution.admission import AdmissionChecks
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
from ..execution.command import Command, CommandTable
from ..execution.connection import Connection, ConnectionHooks, TlsConnection
from ..execution.context import NodeContext
from ..execution.dispatch.dispatcher import Dispatcher
from ..execution.memory.client_eviction import ClientEviction
from ..execution.memory.reclaiming import seconds_to_tick
from ..execution.observability.latency import LatencyMonitor
from ..execution.observability.observation import Observation
from ..execution.observability.sampler import Sampler
from ..execution.output_limits import OutputLimits
from ..execution.pubsub.channels import PubSub
from ..execution.pubsub.tracking import Tracking
from ..host import internal_errors, log_texts
from ..host.allocated import Allocated
from ..host.clock import Clock
from ..host.controlled_clock import ClockFile, ControlledClock
from ..host.internal_errors import restart_on_error, run_logging_errors
from ..host.platform import POLLER_NAME
from ..host.system import HOST, create_random
from ..native.binding import bind, describe_extension
from ..networking.handshakes import Handshakes
from ..networking.listeners import Listeners
from ..networking.low_priority import LowPriorityQueue
from ..networking.outgoing import Connector
from ..networking.reactor import Reactor
from ..networking.tls import Tls
from ..networking.traffic import Stats
from ..state import NodeState
from ..storage.codecs.errors import LoadError
from ..storage.journal.journal import Journal
from ..storage.keyspace.expiry_rule import ExpiryRule
from ..storage.keyspace.keyspace import Keyspace, KeyspaceHooks
from ..storage.lazy_free import LazyFree
from .interception import Interceptor
from .process.garbage import GarbageCollector
from .process.oom_score import PRIMARY, OomScore
from .process.title import ProcessTitle
from .shutdown import ShutdownOptions

log = logging.getLogger("pyredis")

CRON_INTERVAL_SECONDS = 0.1
CRON_LATE_MS = 750
"""A longer gap between two cron runs counts as a stall, after which idle timeouts are skipped once."""
LOGIN_GRACE_MS = 2_000
"""At `maxclients`, a connection that has not logged in for this long loses its place to a new one."""
RUN_ID_BYTES = 20
_NEVER_IDLE = CLIENT_BLOCKED | CLIENT_FORWARDING | CLIENT_REPLICA | CLIENT_PUBSUB | CLIENT_MONITOR


bind()


class Server(KeyspaceHooks, ABC):
    """Serves clients with the commands of a table. Build one with `main.create_server`, then await `run`.

    A subclass adds its components, and lists their start-up, cron and exit hooks. The server passes itself to each
    component that calls upwards, as the protocol that this component defines.
    """

    exit_status = 0
    supervisor = "no"
    gateway: Gateway | Relay | None = None
    _interceptor: Interceptor | None = None

    def __init__(self, config: Config, table: CommandTable) -> None:
        self.config = config
        self.table = table
        _rename_commands(config, table)
        self.clock = clock = _create_clock(config)
        self.started = clock.instant()
        self.run_id = HOST.random_hex(RUN_ID_BYTES)
        self.rng = create_random()
        self.state = NodeState()
        self.journal = Journal()
        self.lazy_free = LazyFree()
        self.keyspace = Keyspace(config, clock, self.rng, self.journal, self.lazy_free, self)
        expiry_rule = ExpiryRule(config, self.keyspace, self.state)
        self.context = context = NodeContext(
            config, clock, self.state, self.keyspace, expiry_rule, self.journal, table, AdmissionChecks()
        )
        self._clients_checked_ms = clock.monotonic_ms
        self._serving = trio.CancelScope()
        self._load_failure: LoadError | None = None

        # The process
        self.allocated = Allocated()
        self.garbage_collector = GarbageCollector()
        self.oom_score = OomScore(config)
        self.oom_score.set_role(PRIMARY)
        self.title = ProcessTitle(config)

        # Connections
        self.reactor = reactor = Reactor(clock)
        self.stats = stats = Stats()
        self.clients = clients = dict[int, Client]()
        """The connected clients by ID, oldest first."""
        self.client_ids = count(1)
        self.users = users = Users(config, clock, table, clients)
        self.tls = Tls(config, clock)
        self.handshakes = Handshakes(reactor, self.tls, stats)
        self.connector = Connector(config, reactor, lambda: self.tls.connecting)
        self.output_limits = OutputLimits(config, reactor, clients, self.allocated, stats)
        self.client_eviction = ClientEviction(config, reactor, clients, self.allocated, self.output_limits)
        serve_gateway = self._serve_gateway if config.cluster_enabled or config.gateway_nodes else None
        self.listeners = Listeners(
            config, reactor, stats, self.handshakes, self._make_capacity, users.allows_host, self._serve, serve_gateway
        )
        self._connection_hooks = ConnectionHooks(
            self._on_large_request,
            self._check_output,
            self.handshakes.log_failure,
            self.forget,
            LowPriorityQueue(reactor, stats),
        )
        config.on_change("proto-max-bulk-len", self._limit_requests)

        # Command execution
        self.dispatcher = dispatcher = Dispatcher(context, reactor, users, self.output_limits, self)
        self.blocking = dispatcher.blocking
        self.latency = LatencyMonitor(config, clock)
        self.sampler = Sampler(context, dispatcher, reactor, stats, self.allocated)
        self.observation = Observation(context, dispatcher, self.latency, self.calls_secret_script)
        self.pubsub = PubSub()
        self.tracking = Tracking(context, dispatcher, reactor, clients)

        self.before_serving: list[Callable[[], None]] = []
        """Called in order before the ports are opened."""
        self.tasks: list[Callable[[], Awaitable[None]]] = [self.blocking.run_timer]
        """Trio tasks that run beside the reactor until the server stops."""
        self.cron: list[Callable[[], None]] = [
            self._check_clients,
            self.tls.cron,
            self.handshakes.cron,
            self.listeners.cron,
            self.sampler.cron,
            self.observation.cron,
            self.tracking.cron,
            self.client_eviction.measure,
            self.client_eviction.limit_strangers,
        ]
        """Called in order every `CRON_INTERVAL_SECONDS`. Each does bounded work."""
        self.at_exit: list[Callable[[], None]] = [self.handshakes.close]
        """Called in order after the last command."""

    # DispatchHooks

    @abstractmethod
    def admit_growth(self, client: Client, size_bytes: int, more_bytes: int) -> None: ...

    def track_read(self, client: Client, command: Command, args: list[bytes]) -> None:
        self.tracking.remember(client, command, args)

    def on_exec_rejected(self, client: Client, command: Command) -> None:
        self.observation.monitors.show(client, command, [b"EXEC"])

    def on_slow_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, size: int) -> None:
        self.observation.log_slow_command(client, command, args, took_ns, size)

    def calls_secret_script(self, command: Command, args: list[bytes]) -> bool:
        """Return whether a request calls a stored script that may pass a password to a command."""
        return False

    # Clients

    def create_client(self) -> Client:
        return Client(self.context, self.dispatcher, self.users.default, next(self.client_ids))

    def build_connection(self, sock: socket.socket | TlsSocket) -> Connection:
        kind = TlsConnection if isinstance(sock, TlsSocket) else Connection
        return kind(self.create_client(), sock, self.reactor, self.stats, self._connection_hooks)

    def accept(self, connection: Connection, peer: bytes) -> None:
        """Register a new connection as a client and start reading from it."""
        client = connection.client
        client.peer = connection.peer = peer
        client.created_ns = HOST.monotonic_ns()
        start_session(self.users, client)
        self.clients[client.id] = client
        self.reactor.add(connection.fd, connection)

    def _make_capacity(self) -> bool:
        """Return whether `maxclients` allows another connection, after closing one that is slow to log in if needed."""

        def has_capacity() -> bool:
            return bool(len(self.clients) + len(self.handshakes) < self.config.maxclients)

        if not has_capacity():
            self.handshakes.abort_older_than(LOGIN_GRACE_MS)
        if not has_capacity():
            oldest = next((client for client in self.clients.values() if client.is_stranger), None)
            if oldest and oldest.connection and HOST.monotonic_ns() - oldest.created_ns > LOGIN_GRACE_MS * 1_000_000:
                oldest.connection.close("not logged in at maxclients")
        return has_capacity()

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
        if self._interceptor is not None:
            self._interceptor.attach(connection)
        if isinstance(sock, TlsSocket) and sock.has_unread:
            connection.on_readable()

    def _serve_gateway(self, sock: socket.socket | TlsSocket, peer: bytes) -> None:
        self._serve(sock, peer, self.gateway)

    def on_sentinel_hello(self) -> bool:
        """Note that a Sentinel monitors this server or its primary, and return whether to forward the hello."""
        return True

    def forget(self, client: Client) -> None:
        """Release all state of a client whose connection has closed."""
        self.clients.pop(client.id, None)
        self.blocking.release(client)
        client.drop_watches()
        self.pubsub.forget(client)
        self.tracking.disable(client)
        self.observation.remove_client(client)
        if self._interceptor is not None:
            self._interceptor.forget(client)
        if self.gateway is not None:
            self.gateway.forget(client)

    def _on_large_request(self, client: Client, commands: list[list[bytes]]) -> None:
        if commands:
            self.observation.on_large_request(client, commands[0])
        self.client_eviction.on_large_request(client, commands)

    def _check_output(self, connection: Connection) -> None:
        self.output_limits.check(connection)
        self.client_eviction.check_limit()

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
            if client.connection and (client.connection.held_bytes or client.connection.is_throttled):
                client.last_interaction_ms = self.clock.monotonic_ms  # It is waiting for a commit.
            elif client.last_interaction_ms < oldest_ms and client.connection and not self._may_be_silent(client):
                client.connection.close("idle timeout")

    def _may_be_silent(self, client: Client) -> bool:
        is_unread = client.connection is not None and bool(client.connection.queued)  # Its earlier commands come first.
        return is_unread or client.backend is not None or bool(client.flags & _NEVER_IDLE)

    def _limit_requests(self) -> None:
        for client in self.clients.values():
            if client.connection is not None:
                client.connection.parser.bulk_max_bytes = self.config.proto_max_bulk_len

    def cut_off(self, ports: frozenset[int], *, inbound: bool, outbound: bool) -> None:
        """Silently drop all traffic to and from the nodes on `ports`, and restore it for all others.

        Connections stay open. The other side must be cut off as well. If `inbound` or `outbound` is false, bus
        datagrams still pass in that direction, but TCP does not.
        """
        self.connector.cut_off(ports)

    def intercept(self, port: int, controller: Client) -> None:
        """Let the controller on a local port decide on the requests of all other clients, until it disconnects."""
        if self._interceptor is not None:
            self._interceptor.close()
        self._interceptor = Interceptor(self.connector, self.observation, port)
        for client in self.clients.values():
            if client.connection is not None and client is not controller:
                self._interceptor.attach(client.connection)

    def reset_stats(self) -> None:
        """Reset the components' counters (CONFIG RESETSTAT)."""
        self.stats.reset()
        internal_errors.reset()
        self.observation.reset_latencies()
        self.observation.slot_stats.reset()
        self.observation.slow_totals.clear()
        self.dispatcher.errors.clear()
        for command in self.table.original.values():
            command.calls = command.nanoseconds = command.rejected = command.failed = 0
        self.reactor.cycles = self.reactor.busy_ns = self.client_eviction.evicted = 0

    # Running

    @abstractmethod
    async def load(self) -> None:
        """Load the dataset, or raise LoadError."""

    @abstractmethod
    def request_shutdown(self, options: ShutdownOptions) -> bool:
        """Begin to shut down. Return False if that has already failed."""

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
            started_ns = HOST.monotonic_ns()
            for hook in self.cron:
                if self.state.is_stopping:
                    return
                self.clock.update_if_stale()
                run_logging_errors("cron hook", hook)
            self.reactor.cycles += 1
            self.reactor.busy_ns += HOST.monotonic_ns() - started_ns

    async def _load(self, on_ready: Callable[[], None]) -> None:
        try:
            await self.load()
            on_ready()
        except LoadError as error:
            self._load_failure = error
            self.stop(1)

    async def run(self, on_ready: Callable[[], None] = lambda: None) -> int:
        """Serve until `stop` is called, and return the exit status.

        `on_ready` is called once the dataset is loaded. Until then, clients get LOADING errors.

        Raises:
            ListenError: If a port cannot be opened.
            LoadError: If the dataset cannot be loaded.
        """
        try:
            for prepare in self.before_serving:
                prepare()
            self.listeners.open()
            port = self.config.port or self.config.tls_port
            log.info("Running in %s mode on port %d, PID: %d", self.config.mode, port, HOST.getpid())
            log.info(describe_extension())
            log.info("Server initialized")
            with self._serving:
                async with trio.open_nursery() as nursery:
                    for loop in (self.reactor.run, self._run_cron):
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
        log.warning("pyredis-node %s, bye bye...", log_texts.SHUTDOWN_COMPLETE)
        return self.exit_status


def _create_clock(config: Config) -> Clock:
    """Return the real clock, or the one that a test controls. Raise `ConfigFileError` if that cannot be used."""
    if not config.debug_clock_file:
        return Clock()
    if config.enable_debug_command == "no":
        raise ConfigFileError("debug-clock-file is only for tests, and requires enable-debug-command")
    try:
        return ControlledClock(ClockFile(config.debug_clock_file))
    except (OSError, ValueError) as error:
        raise ConfigFileError(f"Can't use debug-clock-file {config.debug_clock_file}: {error}") from None


def _rename_commands(config: Config, table: CommandTable) -> None:
    """Apply rename-command. Raise `ConfigFileError` if a rename is invalid."""
    for name, new_name in config.renames:
        try:
            table.rename(name.encode("utf-8", "surrogateescape"), new_name.encode("utf-8", "surrogateescape"))
        except KeyError:
            raise ConfigFileError("No such command in rename-command") from None
        except ValueError:
            raise ConfigFileError("Target command name already exists") from None
