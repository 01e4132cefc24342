"""Drive a `ClusterCore` with real sockets, a clock and nodes.conf, and apply its effects to the server.

The core makes all decisions, and its effects are applied in order. It gets its inputs in the Trio thread, and never
during a script or a write, so that no role change or slot handoff can interrupt one.
"""

from __future__ import annotations

import ipaddress
import logging
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Protocol

import trio
from pyredis_cluster.gossip.core import BATCH_MAX, LATE_MS, ClusterCore
from pyredis_cluster.gossip.model import effects, slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.errors import ClusterError, Dropped, StaleEpoch
from pyredis_cluster.gossip.model.interfaces import LocalReplication, OpenSlot
from pyredis_cluster.gossip.model.member import NOFAILOVER, WITNESS, Address, CatalogStamp, NodeRecord
from pyredis_cluster.gossip.model.messages import Keyring, decode, encode
from pyredis_cluster.gossip.model.nodes_conf import BUS_PORT_OFFSET
from pyredis_cluster.gossip.model.protocol import explain_incompatibility
from pyredis_cluster.gossip.model.stats import Failover
from pyredis_cluster.gossip.state.rate_limit import RateLimit

from ..config.kinds import ConfigError
from ..execution.blocking import Blocking
from ..execution.client import Client
from ..execution.context import NodeContext
from ..execution.dispatch.dispatcher import Dispatcher
from ..execution.pausing import FOREVER_MS, PausePurpose
from ..execution.pubsub.channels import PubSub
from ..execution.pubsub.tracking import Tracking
from ..host.logging import VERBOSE
from ..host.system import HOST
from ..modules.listeners import KeyspaceListeners
from ..networking.listeners import ListenError
from ..networking.outgoing import Connector
from ..networking.reactor import Reactor
from ..networking.tls import Tls
from ..protocol.arguments.numbers import INT_MAX
from ..protocol.errors import CommandError
from ..replication.replication import Replication
from ..scripting.scripting import Scripting
from .bus_report import FirstWrite, failover_text
from .critical import CORE_INPUT, CORE_SECTION
from .datagrams import BusSockets
from .duplicates import describe_duplicate, is_running_elsewhere
from .durability import Durability
from .event_log import EventLog
from .fence import Fence
from .heartbeat import BusyHeartbeat, Schedule
from .loaded_slots import claim_unassigned, list_unowned_slots
from .nodes_file import NodesFile, NodesFileError
from .routing import ClusterRouter
from .secret import ONLY_LOOPBACK, REMEDY, check_tls, is_loopback, read_secrets
from .shard_links import ShardLinks
from .streams import BusStreams

log = logging.getLogger("pyredis")

STALE_EPOCH = "STALEEPOCH"
"""The error code for a claim under an epoch that is no longer the highest. The source can retry with a later one."""
NODE_TIMEOUT_MIN_MS = 20
ID_BYTES = 20
PORT_MAX = 65535
_DURABILITY_CHANGED = effects.DurabilityChanged()
FLOOD_PAUSE_SECONDS = 0.002
"""How long the socket is left unread after a dropped datagram, so that a flood causes few wakeups."""
HEARTBEAT_UPDATE_MS = 1000
"""How often a member of a large cluster checks the heartbeat's recipients, which takes O(members) time."""
WARNING_INTERVAL_MS = 300_000
_LEVELS = {"verbose": VERBOSE, "notice": logging.INFO, "warning": logging.WARNING}
_WATCHED_DIRECTIVES = (
    "cluster-node-timeout",
    "cluster-busy-timeout",
    "cluster-allow-data-loss",
    "cluster-allow-insecure-bus",
    "min-sync-replicas",
    "cluster-require-full-coverage",
    "cluster-allow-replica-migration",
    "cluster-migration-barrier",
    "cluster-replica-no-failover",
    "cluster-replica-validity-factor",
    "replica-priority",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-announce-tls-port",
    "cluster-announce-bus-port",
    "cluster-announce-hostname",
    "cluster-announce-human-nodename",
    "availability-zone",
    "repl-ping-replica-period",
    "port",
    "tls-port",
    "tls-replication",
)


class SlotMigrations(Protocol):
    """What the core's decisions mean for atomic slot migrations. See `migration.migrations`."""

    @property
    def is_handing_off(self) -> bool: ...
    def advance_outgoing(self) -> None: ...
    def on_slot_map_changed(self) -> None: ...
    def on_slots_lost(self, slots: Iterable[int]) -> None: ...
    def on_promotion(self) -> None: ...
    def abort_for_role_change(self, reason: str) -> None: ...


@dataclass(eq=False)
class Bus(LocalReplication):
    """The cluster bus of a node. It binds the bus port and loads nodes.conf. Call `start`, then await `run`.

    Raises:
        ListenError: If the port or nodes.conf is in use or invalid, or the secret is unusable.
    """

    context: NodeContext
    blocking: Blocking
    dispatcher: Dispatcher
    reactor: Reactor
    connector: Connector
    clients: dict[int, Client]
    tls: Tls
    scripting: Scripting
    pubsub: PubSub
    tracking: Tracking
    keyspace_listeners: KeyspaceListeners
    replication: Replication
    catalog_stamp: CatalogStamp
    on_demotion: Callable[[], None]

    def __post_init__(self) -> None:
        self._config = config = self.context.config
        self._journal = self.context.journal
        self._keyspace = self.context.keyspace
        port = config.cluster_port or (config.tls_port if config.tls_cluster else config.port) + BUS_PORT_OFFSET
        if not 0 < port <= PORT_MAX:
            raise ListenError("Redis port number too high for cluster mode. Use a port lower than 55536.")
        try:
            check_tls(config)
            self.keyring = Keyring(read_secrets(config.cluster_secret, config.cluster_secret_file))
            self._file = NodesFile(config.cluster_config_file)
            saved = self._file.load()
            hosts = list(config.bind) or ["*", "-::*"]
            self._sockets = BusSockets(hosts, port, self.allows_peer)
            self.streams = BusStreams(self, hosts, port)
        except (ConfigError, NodesFileError) as error:
            raise ListenError(str(error)) from None
        except OSError as error:
            raise ListenError(f"Failed listening on port {port} (cluster bus): {error.strerror}") from None
        self._port = port
        self._has_loaded = False
        self._slots_to_claim: list[int] = []
        self._version_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        self._secret_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        self._peer_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        if not self.keyring.has_secret:
            who = "any host that reaches the bus port" if config.cluster_allow_insecure_bus else "any user of this host"
            log.warning("No cluster secret is set, so %s can join the cluster and obtain masterauth. %s.", who, REMEDY)
        self.filtered: frozenset[int] = frozenset()  # The message kinds to drop, set by DEBUG.
        self._is_applying = self._has_more_effects = False
        self._late_at_ms = float("inf")
        """After this time, the core's tick is so overdue that the process must have stalled."""
        self._timer = trio.CancelScope()
        self._pending_syncs: list[effects.Sync] = []
        self._nursery: trio.Nursery | None = None
        self._handlers = self._effect_handlers()
        self._cluster_config = ClusterConfig(
            sync_durability=config.cluster_durability == "sync",
            unsharded_databases=sum(1 << number for number in config.cluster_unsharded_databases),
        )
        self._read_config()
        if saved is None:
            record = NodeRecord(HOST.random_hex(ID_BYTES), shard_id=HOST.random_hex(ID_BYTES))
            log.info("No cluster configuration found, I'm %s", record.id)
        else:
            record = saved.records[saved.my_id]
            log.info("Node configuration loaded, I'm %s", record.id)
            if len(saved.records) > 1 and is_running_elsewhere(record, self._sockets, self.keyring):
                raise ListenError(describe_duplicate(record))
        if config.cluster_witness and (record.slots or record.primary_id):
            raise ListenError("cluster-witness yes: this node owns slots or is a replica; run CLUSTER RESET first")
        self.events = EventLog()
        self.events.add("notice", "Node started.")
        self._first_write = FirstWrite(self._journal, self.now_ms, self._log_failover)
        record = replace(record, catalog=self.catalog_stamp)
        self.core = ClusterCore(self._cluster_config, record, self._keyspace.rng, self.now_ms(), self, saved)
        self.router = ClusterRouter(
            self.context, self.blocking, self.dispatcher, self.core, self.pubsub, self.tracking, self.keyspace_listeners
        )
        self.dispatcher.route(self.router)
        self.connector.find_hostname = self._find_hostname
        self.shard_links = ShardLinks(self.core, self.connector)
        self._adopt_unsharded_databases()
        self.durability = Durability(self)
        self._fence = Fence(self.reactor, self.context, self.clients, self.core, self._serve_once)
        self.after_effects: list[Callable[[], None]] = [self._fence.update]
        self._heartbeat = BusyHeartbeat(lambda: encode(self.core.outbox.busy_notice(), self.keyring))
        self._heartbeat_digest = 0
        self._heartbeat_update_ms = 0.0
        self._heartbeat_signer = (record.id, self.keyring)
        self.reactor.update_clock = self._update_clock
        self.reactor.urgent = self._poll_urgent
        self._announce()
        for name in _WATCHED_DIRECTIVES:
            config.on_change(name, self._config_changed)
        config.on_change("cluster-secret-file", self._secrets_changed)
        config.on_change("tls-cluster", lambda: check_tls(config))
        self.replication.on_link_change.append(self._link_changed)
        self.replication.on_replica_lost.append(self._replica_lost)

    def start(self, migrations: SlotMigrations) -> None:
        """Take up the role and the slots that nodes.conf records."""
        self._migrations = migrations
        self.apply_effects()
        self.durability.apply()

    def allows_peer(self, host: str) -> bool:
        """Return whether the bus may send to a host and receive from it, over UDP and TCP."""
        if self.keyring.has_secret or self._config.cluster_allow_insecure_bus or is_loopback(host):
            return True
        if self._peer_warnings.acquire(self.now_ms()):
            log.warning("Ignoring %s. %s.", host, ONLY_LOOPBACK)
        return False

    def _find_hostname(self, address: Address) -> str:
        found = [node for node in self.core.nodes.values() if (node.known_ip, node.record.tls_port) == address]
        return min(found, key=lambda node: node.failed).record.hostname if found else ""  # An IP can be reused.

    # LocalReplication

    def offset(self) -> int:
        return self.replication.offset

    def position(self) -> tuple[str, int, int, int]:
        return self._journal.epoch.position(self.offset())

    def loading(self) -> bool:
        # The first datagrams are sent before loading starts.
        return not self._has_loaded or self.context.state.is_loading

    def in_sync(self) -> bool:
        return self.replication.link_up

    def is_handing_off(self) -> bool:
        return self._has_loaded and self._migrations.is_handing_off  # The core may ask before `start`.

    def open_slots(self) -> dict[int, OpenSlot]:
        return self._journal.open_slots.by_slot

    def is_damaged(self) -> bool:
        return self.context.state.is_damaged

    def is_persistent(self) -> bool:
        return bool(self._config.appendonly or self._config.save)

    def has_disk_error(self) -> bool:
        return self.replication.append_only.error is not None or self.replication.persistence.rejects_writes

    def has_partial_transaction(self) -> bool:
        return self._journal.has_partial_transaction

    def age_ms(self) -> float:
        link = self.replication.link
        if link is None:
            return 0.0
        since_ms = link.last_io_ms if self.replication.link_up else link.down_since_ms
        return max(0.0, self.now_ms() - since_ms)

    def count_keys(self, slot: int | None) -> int:
        keyspace = self._keyspace
        return sum(map(len, keyspace.databases)) if slot is None else keyspace.count_in_slot(slot)

    # Time

    @staticmethod
    def now_ms() -> float:
        """Return the core's clock, in monotonic milliseconds."""
        return HOST.monotonic_ns() / 1e6

    @staticmethod
    def wall_ms(core_ms: float) -> int:
        """Convert a timestamp of the core to Unix milliseconds."""
        return int(core_ms + (HOST.unix_ns() - HOST.monotonic_ns()) / 1e6)

    def _update_clock(self) -> None:
        """Update the reactor's clock. After a stall, let the core notice it before anything is run or answered."""
        now_ms = self.context.clock.update()
        if (now_ms > self._late_at_ms or self._fence.is_raised) and self.scripting.running is None:
            self._advance()
            if self._fence.is_raised:
                self._fence.await_confirmation()
            self.context.clock.update()

    def _advance(self) -> None:
        with self.changing() as core:
            core.advance(self.now_ms())

    # Running

    async def run(self) -> None:
        """Serve the bus until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._move_timer()
            nursery.start_soon(self.streams.serve, nursery)
            for sock in self._sockets.sockets:
                nursery.start_soon(self._receive, sock)
            self._start_syncs()
            try:
                await self._run_timer()
            finally:
                self._nursery = None  # The last replies still pass the fence, which runs the core.

    async def _run_timer(self) -> None:
        while True:
            wait_seconds = max(0.0, (self.core.next_deadline_ms() - self.now_ms()) / 1000)
            with trio.CancelScope(deadline=trio.current_time() + wait_seconds) as self._timer:
                await trio.sleep_forever()
            self._poll_urgent()

    async def _receive(self, sock: socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(sock)
            dropped = self.core.stats.dropped.total()
            self._read_batch(sock)
            if self.core.stats.dropped.total() != dropped and not self._sockets.has_arrivals:
                await trio.sleep(FLOOD_PAUSE_SECONDS)

    def _read_batch(self, sock: socket.socket) -> None:
        """Handle the waiting datagrams and refusals. They share one update of the core and one save of nodes.conf."""
        core, handled = self.core, 0
        with CORE_SECTION:
            for data, source in self._sockets.receive(sock):
                handled += self._on_datagram(data, source)
                if core.outbox.affects_data_plane:
                    self.apply_effects()
                if handled == BATCH_MAX:
                    break
            for address, probe in self._sockets.read_refusals(sock):
                core.on_refused(address, probe, self.now_ms())
        self.apply_effects()

    def _poll_urgent(self) -> None:
        """Handle waiting datagrams and then a due tick, so that an unread reply does not count as silence."""
        if self._sockets.has_arrivals:
            for sock in self._sockets.sockets:
                self._read_batch(sock)
        if self.now_ms() >= self.core.next_deadline_ms():
            with CORE_SECTION:
                self.core.tick(self.now_ms())
            self.apply_effects()

    def _serve_once(self) -> bool:
        """Block until a datagram arrives or a tick is due, and handle it. Return False if the bus is already busy."""
        if self._is_applying:
            return False
        self._sockets.wait(max(0.0, self.core.next_deadline_ms() - self.now_ms()))
        self._poll_urgent()
        return True

    def _on_datagram(self, data: bytes, source: Address) -> bool:
        """Pass a datagram to the core, and return whether it was valid."""
        try:
            if not self.allows_peer(source[0]):
                raise Dropped("no_secret")
            message = decode(data, self.keyring)
            if message.kind in self.filtered:
                raise Dropped("filtered")
            self.core.receive(message, source, self.now_ms())
        except Dropped as dropped:
            self.core.stats.dropped[dropped.reason] += 1
            if dropped.reason == "version" and self._version_warnings.acquire(self.now_ms()):
                log.warning("%s:%d %s.", *source, explain_incompatibility(data[0]))
            elif dropped.reason == "tag" and self._secret_warnings.acquire(self.now_ms()):
                log.warning("Ignoring %s:%d, which has another cluster secret or is not a node. %s.", *source, REMEDY)
            return False
        self.core.stats.received_bytes[message.kind] += len(data)
        return True

    def apply_effects(self) -> None:
        """Apply the core's pending effects. Call this after each input to the core."""
        if self._is_applying:
            self._has_more_effects = True
            return
        self._is_applying = True
        with CORE_SECTION:
            while True:
                self._has_more_effects = False
                if self._slots_to_claim and self.core.health.confirmed:
                    claim_unassigned(self.core, filter(self._keyspace.count_in_slot, self._slots_to_claim))
                    self._slots_to_claim = []
                pending = self.core.take_effects()
                self._update_halt()
                if _DURABILITY_CHANGED in pending:
                    self.durability.apply()  # Likewise, and before an effect can let a command run.
                for effect in pending:
                    self._handlers[type(effect)](effect)
                if not self._has_more_effects:
                    break
            self._is_applying = False
            self._move_timer()
            for callback in self.after_effects:
                callback()
            self.durability.output.schedule_release()

    @contextmanager
    def changing(self) -> Iterator[ClusterCore]:
        """Yield the core for an input, and then apply its effects. ClusterError is converted to CommandError."""
        try:
            with CORE_INPUT:
                yield self.core
        except ClusterError as error:
            raise CommandError(str(error), STALE_EPOCH if isinstance(error, StaleEpoch) else None) from None
        finally:
            self.apply_effects()

    def _update_halt(self) -> None:
        """Freeze the data and the journal while this primary cannot commit writes, or may lack some."""
        rule = self.context.expiry_rule
        is_halted = bool(self.core.leadership.halt_reason) or self.core.leadership.is_recovering
        if is_halted != rule.is_halted:
            rule.is_halted = is_halted
            rule.update()
            self._replicate_open_slots()

    def apply_effects_soon(self) -> None:
        """Have the core updated after the current command or script."""
        self.reactor.continue_later(self)

    def on_time_slice(self) -> None:
        if self.scripting.running is None:
            self._advance()

    def _move_timer(self) -> None:
        if self._nursery is not None:
            due_ms = self.core.next_deadline_ms()
            late_at_ms = due_ms + LATE_MS - 1  # The cached clock rounds down.
            if late_at_ms != self._late_at_ms:
                self._late_at_ms = late_at_ms
                self._timer.deadline = trio.current_time() + max(0.0, (due_ms - self.now_ms()) / 1000)
            self._heartbeat.set_deadline(due_ms)
            if self.core.view.digest != self._heartbeat_digest and self.core.now_ms >= self._heartbeat_update_ms:
                self._schedule_heartbeat()

    def _schedule_heartbeat(self) -> None:
        core = self.core
        if self._nursery is None:
            return
        self._heartbeat_digest = core.view.digest
        period_ms = core.config.probe_period_ms
        if core.view.is_large():
            period_ms = core.config.node_timeout_ms / 3  # A heartbeat wakes all members, which may be just as busy.
            self._heartbeat_update_ms = core.now_ms + HEARTBEAT_UPDATE_MS
        peers = [] if core.myself.is_stopped else [node for node in core.nodes.values() if node is not core.myself]
        addresses = [node.address for node in peers if node.address is not None]
        targets = tuple((sock, address) for address in addresses if (sock := self._sockets.socket_for(address)))
        # The other nodes allow one more node timeout after the last heartbeat.
        limit_ms = self._config.cluster_busy_timeout - core.config.node_timeout_ms
        signer, self._heartbeat_signer = self._heartbeat_signer, (core.myself.id, self.keyring)
        schedule = Schedule(targets, min(int(period_ms), INT_MAX), min(max(0, limit_ms), INT_MAX))
        self._heartbeat.set_schedule(schedule, sign_again=signer != self._heartbeat_signer)

    # Effects

    def _effect_handlers(self) -> dict[type, Callable[[Any], None]]:
        return {
            effects.Persist: self._persist,
            effects.Send: self._send,
            effects.Sync: self._sync,
            effects.Resolve: self._start_lookup,
            effects.RivalSeen: self._yield_to_rival,
            effects.BecomePrimary: lambda effect: self._become_primary(),
            effects.BecomeReplica: self._become_replica,
            effects.PauseWrites: self._pause_writes,
            effects.ResumeWrites: lambda effect: self._resume_writes(),
            effects.SlotsLost: self._delete_slots,
            effects.SlotMapChanged: lambda effect: self._slot_map_changed(),
            effects.EpochReserved: lambda effect: self._migrations.advance_outgoing(),
            effects.KeysCounted: lambda effect: self.blocking.check_conditions(),
            effects.StateChanged: lambda effect: self.router.refresh(),
            effects.DurabilityChanged: lambda effect: self._migrations.advance_outgoing(),
            effects.EpochStarted: lambda effect: self.durability.start_epoch(effect),
            effects.DiscardUncommitted: lambda effect: self.durability.discard(effect.reason),
            effects.DropData: self._drop_data,
            effects.UnshardedDatabasesChanged: lambda effect: self._adopt_unsharded_databases(),
            effects.Log: lambda effect: self.report(effect.level, effect.text),
        }

    def handle(self, kind: type[effects.Effect], handler: Callable[[Any], None]) -> None:
        """Let a component that is built on the bus carry out a kind of effect. Call this before `start`."""
        self._handlers[kind] = handler

    def report(self, level: str, text: str) -> None:
        """Write to the log and to CLUSTER EVENTS."""
        log.log(_LEVELS[level], "%s", text)
        if level != "verbose":
            self.events.add(level, text)

    def _log_failover(self, failover: Failover) -> None:
        self.events.add("failover", failover_text(failover, self.wall_ms))

    def save(self) -> None:
        """Write nodes.conf (CLUSTER SAVECONFIG), or raise OSError."""
        self._file.save(self.core.dump())

    def _persist(self, effect: effects.Persist) -> None:
        try:
            self._file.save(effect.render(), durable=effect.durable)
        except OSError as error:
            log.critical("Fatal: can't update cluster config file: %s", error)
            # As in Redis, exit at once rather than act on a vote or an epoch that is not on disk.
            HOST.exit(1)

    def _send(self, effect: effects.Send) -> None:
        data = encode(effect.message, self.keyring)
        self.core.stats.sent_bytes[effect.message.kind] += len(data)
        self._sockets.send(effect.address, data, effect.message.probe)

    def cut_off(self, ports: frozenset[int], *, inbound: bool, outbound: bool) -> None:
        """Drop the datagrams from or to the nodes with these client ports (DEBUG CUT-OFF)."""
        nodes = self.core.nodes.values()
        bus_ports = frozenset(node.record.bus_port for node in nodes if node.record.port in ports)
        self._sockets.drop_from = bus_ports if inbound else frozenset()
        self._sockets.drop_to = bus_ports if outbound else frozenset()
        self._schedule_heartbeat()

    def is_cut_off(self, address: Address) -> bool:
        return address[1] in self._sockets.drop_to | self._sockets.drop_from

    def _sync(self, effect: effects.Sync) -> None:
        self._pending_syncs.append(effect)
        self._start_syncs()

    def _start_syncs(self) -> None:
        if self._nursery is None:
            return
        syncs, self._pending_syncs = self._pending_syncs, []
        for sync in syncs:
            self._nursery.start_soon(self.streams.initiate, sync)

    def _start_lookup(self, effect: effects.Resolve) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(self._look_up, effect)

    async def _look_up(self, effect: effects.Resolve) -> None:
        if ips := await self.connector.resolver.resolve(effect.hostname):
            with self.changing() as core:
                core.on_resolved(effect.node_id, ips, self.now_ms())

    def _yield_to_rival(self, effect: effects.RivalSeen) -> None:
        """Exit if this is the old directory of a node that has moved."""
        if not self.core.health.confirmed and is_running_elsewhere(effect.record, self._sockets, self.keyring):
            log.critical("%s", describe_duplicate(effect.record))
            HOST.exit(1)

    def _become_primary(self) -> None:
        if not self._has_loaded:
            return  # The load replaces the journal's state, so `on_data_loaded` does this afterwards.
        self.replication.promote()
        self.durability.end_epoch()
        self._replicate_open_slots()
        self._migrations.on_promotion()
        self.router.refresh()
        self._record_promotion()

    def _record_promotion(self) -> None:
        failover = self.core.stats.last_failover
        if failover is not None and "promoted" not in failover.stages:
            failover.stages["promoted"] = self.now_ms()
            self._log_failover(failover)
            self._first_write.start(failover)

    def _become_replica(self, effect: effects.BecomeReplica) -> None:
        self.replication.follow(effect.host, effect.port, effect.node_id)
        self._migrations.abort_for_role_change("this node is a replica now")
        self.router.refresh()
        self._first_write.cancel()
        self._resume_writes()
        self.on_demotion()

    def _pause_writes(self, effect: effects.PauseWrites) -> None:
        self._migrations.abort_for_role_change("a manual failover has started")
        until_ms = FOREVER_MS if effect.is_final else int(effect.until_ms)
        self.blocking.pause(PausePurpose.FAILOVER, until_ms, writes_only=True)

    def _resume_writes(self) -> None:
        self.blocking.unpause(PausePurpose.FAILOVER)

    def _slot_map_changed(self) -> None:
        self.router.refresh()
        self._replicate_open_slots()
        self._migrations.on_slot_map_changed()

    def _replicate_open_slots(self) -> None:
        is_primary = self.core.myself.is_primary and not self.context.state.is_replica
        if self._has_loaded and is_primary and not self.core.leadership.is_recovering:
            for entry in self._journal.open_slots.update(self.core.slot_map.open_slots()):
                self._journal.append_control(entry)

    def _delete_slots(self, effect: effects.SlotsLost) -> None:
        """Delete the keys of lost slots here and on the replicas (Redis: delKeysInSlot)."""
        self.durability.announce_new_owners(effect.slots)
        self._migrations.on_slots_lost([*slot_set.slots_of(effect.slots)])

    def _adopt_unsharded_databases(self) -> None:
        """Replace the configured `cluster-unsharded-databases` with the cluster's."""
        unsharded = tuple(slot_set.slots_of(self.core.unsharded_databases.databases))
        self._config.cluster_unsharded_databases = unsharded
        changed = self._keyspace.set_unsharded(frozenset(unsharded))
        for database in changed:
            database.served = self.router.served_in(database)
        if any(database.size for database in changed):
            log.warning("The cluster has another cluster-unsharded-databases, so some keys are now in the wrong slots.")
            self.durability.set_data_aside()
        if changed:
            self.router.refresh()

    def _drop_data(self, effect: effects.DropData) -> None:
        self._keyspace.flush()
        self._journal.epoch.clear()
        self._journal.append(0, [b"FLUSHALL"])  # Otherwise a restart would bring the keys back.
        self.replication.persistence.on_flushall()
        self.replication.persistence.finish_flush()

    # Server callbacks

    def _link_changed(self) -> None:
        with self.changing() as core:
            if self.replication.link_up:
                core.copies.on_synced()
            elif core.myself.primary_id:
                core.on_link_lost(core.myself.primary_id, self.now_ms())

    def _replica_lost(self) -> None:
        if self.core.is_serving() and self.scripting.running is None:
            with self.changing() as core:
                core.on_replica_lost(self.now_ms())

    def _config_changed(self) -> None:
        self._read_config()
        with self.changing() as core:
            core.roles.follow_primary()  # A change of tls-replication changes the primary's port.
            core.advance(self.now_ms())
            self._announce()
        self.durability.apply()
        self._schedule_heartbeat()

    def _secrets_changed(self) -> None:
        """Reload `cluster-secret-file`, which is how a running cluster rotates its secret."""
        config = self._config
        if config.cluster_secret:
            raise ConfigError("cluster-secret is set, which takes precedence")
        if not config.cluster_secret_file:
            raise ConfigError("the secret of a running cluster cannot be removed")
        found = read_secrets("", config.cluster_secret_file)
        self.keyring = Keyring(found)
        self._read_config()
        self._schedule_heartbeat()
        log.info("Reloaded %d cluster secrets. The first one signs.", len(found))

    def _read_config(self) -> None:
        config, ours = self._config, self._cluster_config
        ours.node_timeout_ms = max(NODE_TIMEOUT_MIN_MS, config.cluster_node_timeout)
        ours.tags_prove_membership = self.keyring.has_secret
        ours.require_full_coverage = config.cluster_require_full_coverage
        ours.allow_replica_migration = config.cluster_allow_replica_migration
        ours.migration_barrier = config.cluster_migration_barrier
        ours.replica_no_failover = config.cluster_replica_no_failover
        ours.replica_validity_factor = config.cluster_replica_validity_factor
        ours.repl_ping_replica_period_ms = config.repl_ping_replica_period * 1000
        ours.announce_ip = config.cluster_announce_ip or _only_address(config.bind)
        ours.min_sync_replicas = config.min_sync_replicas
        ours.allow_data_loss = config.cluster_allow_data_loss
        ours.tls_replication = config.tls_replication

    def _announce(self) -> None:
        """Update this node's record from the configuration."""
        config = self._config
        record = self.core.myself.record
        ip = self._cluster_config.announce_ip or record.ip
        flags = NOFAILOVER * config.cluster_replica_no_failover | WITNESS * config.cluster_witness
        wanted = {
            "ip": ip,
            "port": config.cluster_announce_port or config.port,
            "tls_port": config.cluster_announce_tls_port or config.tls_port,
            "bus_port": config.cluster_announce_bus_port or self._port,
            "hostname": config.cluster_announce_hostname,
            "human_nodename": config.cluster_announce_human_nodename,
            "zone": config.availability_zone,
            "priority": config.replica_priority,
            "flags": flags | record.flags & ~(NOFAILOVER | WITNESS),
        }
        if any(getattr(record, name) != value for name, value in wanted.items()):
            self.core.change_self(**wanted)

    def on_data_loaded(self) -> None:
        self._has_loaded = True
        core = self.core
        core.on_data_loaded(self.now_ms(), is_from_journal=self._config.appendonly and not self.is_damaged())
        self.durability.set_aside_if_misplaced()
        if core.myself.is_primary:
            if self.context.state.is_replica:
                self._become_primary()
            else:
                self.durability.end_epoch()
            unowned = list_unowned_slots(core, self._keyspace)
            self._migrations.on_slots_lost(unowned)
            self._slots_to_claim = [slot for slot in unowned if core.slot_map.owners[slot] is None]
        self.apply_effects()

    @property
    def listening(self) -> bool:
        """Whether the bus's TCP port is bound, so that peers can start a sync."""
        return self.streams.listening

    def close(self) -> None:
        """Save pending changes, and release the UDP port and nodes.conf."""
        self._heartbeat.close()
        try:
            self.save()
        except OSError as error:
            log.warning("Can't update cluster config file: %s", error)
        self._sockets.close()
        self._file.close()


def _only_address(bind: list[str]) -> str:
    """Return the address in `bind` if it names exactly one. Otherwise return "", and MEET will supply it."""
    if len(bind) != 1:
        return ""
    try:
        address = ipaddress.ip_address(bind[0].removeprefix("-"))
    except ValueError:
        return ""
    return "" if address.is_unspecified else str(address)
