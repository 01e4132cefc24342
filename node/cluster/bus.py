"""Connect the cluster core to the other members, and tick it when its deadlines are due."""

import logging
import socket

import trio
from pyredis_cluster.gossip.core import BATCH_MAX, LATE_MS
from pyredis_cluster.gossip.model import effects
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import Address
from pyredis_cluster.gossip.model.messages import decode, encode
from pyredis_cluster.gossip.model.protocol import explain_incompatibility
from pyredis_cluster.gossip.state.rate_limit import RateLimit

from ..config.config import Config
from ..host.system import HOST
from ..networking.resolver import Resolver
from ..protocol.arguments.numbers import INT_MAX
from .core_setup import CORE_DIRECTIVES
from .critical import CORE_SECTION
from .datagrams import BusSockets
from .driver import CoreDriver
from .duplicates import describe_duplicate, is_running_elsewhere
from .heartbeat import BusyHeartbeat, Schedule
from .secret import REMEDY, WARNING_INTERVAL_MS, BusSecret
from .streams import BusStreams

log = logging.getLogger("pyredis")

FLOOD_PAUSE_SECONDS = 0.002
"""How long the socket is left unread after a dropped datagram, so that a flood causes few wakeups."""
HEARTBEAT_UPDATE_MS = 1000
"""How often a member of a large cluster checks the heartbeat's recipients, which takes O(members) time."""


class Bus:
    """Sends and receives the core's datagrams, and starts its exchanges and lookups. Await `run`."""

    def __init__(
        self,
        driver: CoreDriver,
        config: Config,
        *,
        secret: BusSecret,
        sockets: BusSockets,
        streams: BusStreams,
        resolver: Resolver,
    ) -> None:
        self._driver = driver
        self._core = driver.core
        self._config = config
        self._secret = secret
        self._sockets = sockets
        self._streams = streams
        self._resolver = resolver
        self._version_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        self._secret_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        self.filtered: frozenset[int] = frozenset()  # The message kinds to drop, set by DEBUG.
        self.late_at_ms = float("inf")
        """After this time, the core's tick is so overdue that the process must have stalled."""
        self._timer = trio.CancelScope()
        self._pending_syncs: list[effects.Sync] = []
        self._nursery: trio.Nursery | None = None
        self._heartbeat = BusyHeartbeat(lambda: encode(self._core.outbox.busy_notice(), self._secret.keyring))
        self._heartbeat_digest = 0
        self._heartbeat_update_ms = 0.0
        self._heartbeat_signer = (self._core.myself.id, self._secret.keyring)
        driver.handle(effects.Send, self._send)
        driver.handle(effects.Sync, self._sync)
        driver.handle(effects.Resolve, self._start_lookup)
        driver.handle(effects.RivalSeen, self._yield_to_rival)
        driver.after_effects.append(self._move_timer)
        secret.on_reload.append(self._on_secret_reloaded)
        for name in CORE_DIRECTIVES:
            config.on_change(name, self._schedule_heartbeat)

    @property
    def listening(self) -> bool:
        """Whether the bus's TCP port is bound, so that peers can start a sync."""
        return self._streams.listening

    def _on_secret_reloaded(self) -> None:
        self._core.config.tags_prove_membership = True
        self._schedule_heartbeat()

    def find_hostname(self, address: Address) -> str:
        """Return the name that the member with this TLS address announces, or ""."""
        found = [node for node in self._core.nodes.values() if (node.known_ip, node.record.tls_port) == address]
        return min(found, key=lambda node: node.failed).record.hostname if found else ""  # An IP can be reused.

    # Running

    async def run(self) -> None:
        """Serve the bus until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._move_timer()
            nursery.start_soon(self._streams.serve, nursery)
            for sock in self._sockets.sockets:
                nursery.start_soon(self._receive, sock)
            while self._pending_syncs:
                self._sync(self._pending_syncs.pop(0))
            try:
                await self._run_timer()
            finally:
                self._nursery = None  # The last replies still pass the fence, which runs the core.

    async def _run_timer(self) -> None:
        while True:
            wait_seconds = max(0.0, (self._core.next_deadline_ms() - self._driver.now_ms()) / 1000)
            with trio.CancelScope(deadline=trio.current_time() + wait_seconds) as self._timer:
                await trio.sleep_forever()
            self.poll()

    async def _receive(self, sock: socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(sock)
            dropped = self._core.stats.dropped.total()
            self._read_batch(sock)
            if self._core.stats.dropped.total() != dropped and not self._sockets.has_arrivals:
                await trio.sleep(FLOOD_PAUSE_SECONDS)

    def _read_batch(self, sock: socket.socket) -> None:
        """Handle the waiting datagrams and refusals. They share one update of the core and one save of nodes.conf."""
        core, handled = self._core, 0
        with CORE_SECTION:
            for data, source in self._sockets.receive(sock):
                handled += self._on_datagram(data, source)
                if core.outbox.affects_data_plane:
                    self._driver.apply_effects()
                if handled == BATCH_MAX:
                    break
            for address, probe in self._sockets.read_refusals(sock):
                core.on_refused(address, probe, self._driver.now_ms())
        self._driver.apply_effects()

    def poll(self) -> None:
        """Handle waiting datagrams and then a due tick, so that an unread reply does not count as silence."""
        if self._sockets.has_arrivals:
            for sock in self._sockets.sockets:
                self._read_batch(sock)
        if self._driver.now_ms() >= self._core.next_deadline_ms():
            with CORE_SECTION:
                self._core.tick(self._driver.now_ms())
            self._driver.apply_effects()

    def serve_once(self) -> None:
        """Block until a datagram arrives or a tick is due, and handle it."""
        self._sockets.wait(max(0.0, self._core.next_deadline_ms() - self._driver.now_ms()))
        self.poll()

    def _on_datagram(self, data: bytes, source: Address) -> bool:
        """Pass a datagram to the core, and return whether it was valid."""
        try:
            if not self._secret.allows_peer(source[0]):
                raise Dropped("no_secret")
            message = decode(data, self._secret.keyring)
            if message.kind in self.filtered:
                raise Dropped("filtered")
            self._core.receive(message, source, self._driver.now_ms())
        except Dropped as dropped:
            self._core.stats.dropped[dropped.reason] += 1
            if dropped.reason == "version" and self._version_warnings.acquire(self._driver.now_ms()):
                log.warning("%s:%d %s.", *source, explain_incompatibility(data[0]))
            elif dropped.reason == "tag" and self._secret_warnings.acquire(self._driver.now_ms()):
                log.warning("Ignoring %s:%d, which has another cluster secret or is not a node. %s.", *source, REMEDY)
            return False
        self._core.stats.received_bytes[message.kind] += len(data)
        return True

    def _move_timer(self) -> None:
        if self._nursery is not None:
            due_ms = self._core.next_deadline_ms()
            late_at_ms = due_ms + LATE_MS - 1  # The cached clock rounds down.
            if late_at_ms != self.late_at_ms:
                self.late_at_ms = late_at_ms
                self._timer.deadline = trio.current_time() + max(0.0, (due_ms - self._driver.now_ms()) / 1000)
            self._heartbeat.set_deadline(due_ms)
            if self._core.view.digest != self._heartbeat_digest and self._core.now_ms >= self._heartbeat_update_ms:
                self._schedule_heartbeat()

    def _schedule_heartbeat(self) -> None:
        core = self._core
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
        signer, self._heartbeat_signer = self._heartbeat_signer, (core.myself.id, self._secret.keyring)
        schedule = Schedule(targets, min(int(period_ms), INT_MAX), min(max(0, limit_ms), INT_MAX))
        self._heartbeat.set_schedule(schedule, sign_again=signer != self._heartbeat_signer)

    # Effects

    def _send(self, effect: effects.Send) -> None:
        data = encode(effect.message, self._secret.keyring)
        self._core.stats.sent_bytes[effect.message.kind] += len(data)
        self._sockets.send(effect.address, data, effect.message.probe)

    def cut_off(self, ports: frozenset[int], *, inbound: bool, outbound: bool) -> None:
        """Drop the datagrams from or to the nodes with these client ports (DEBUG CUT-OFF)."""
        nodes = self._core.nodes.values()
        bus_ports = frozenset(node.record.bus_port for node in nodes if node.record.port in ports)
        self._sockets.drop_from = bus_ports if inbound else frozenset()
        self._sockets.drop_to = bus_ports if outbound else frozenset()
        self._schedule_heartbeat()

    def _sync(self, effect: effects.Sync) -> None:
        if self._nursery is None:
            self._pending_syncs.append(effect)
        else:
            self._nursery.start_soon(self._streams.initiate, effect)

    def _start_lookup(self, effect: effects.Resolve) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(self._look_up, effect)

    async def _look_up(self, effect: effects.Resolve) -> None:
        if ips := await self._resolver.resolve(effect.hostname):
            with self._driver.changing() as core:
                core.on_resolved(effect.node_id, ips, self._driver.now_ms())

    def _yield_to_rival(self, effect: effects.RivalSeen) -> None:
        """Exit if this is the old directory of a node that has moved."""
        if not self._core.health.confirmed and is_running_elsewhere(effect.record, self._sockets, self._secret.keyring):
            log.critical("%s", describe_duplicate(effect.record))
            HOST.exit(1)

    def close(self) -> None:
        """Stop the heartbeat, and release the UDP port."""
        self._heartbeat.close()
        self._sockets.close()
