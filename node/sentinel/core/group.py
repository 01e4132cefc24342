"""The members of a group: a named primary, its replicas, and the other Sentinels that monitor it."""

from collections.abc import Callable
from typing import Final

from ...replication.lineage import BRANCHES_MAX, Conflict, Lineage
from ...replication.restart_guard import HELLO_CHANNEL
from .context import Context
from .effects import Event, RunScript
from .instances import MISSED_HELLOS_MAX, DataServer, Instance, Peer
from .messages import Address, Hello, Report, parse_hello
from .settings import GroupSettings
from .signatures import sign, verify

STRETCH_ROUND_TRIPS: Final = 6
MEMBERS_MAX: Final = 1024
"""How many replicas, and how many peers, are discovered for one primary."""
_NOTICES: Final = (
    *("+slave", "-slave", "+sentinel", "+reboot", "+role-change", "-role-change", "+convert-to-slave"),
    *("+fix-slave-config", "+failover-state-send", "+failover-state-wait", "-command-error"),
)
"""The prefixes of the events that are not warnings, and so do not run the notification script."""


class Group:
    """Discovers the members, and reports events about them.

    Attributes:
        config_epoch: The epoch of the failover that chose `primary`. The highest one wins among Sentinels.
        served: The history that `primary` had when this Sentinel last saw it serve. The branches that it has
            lost in restarts come first, because they tell its own writes from a stray's.
    """

    def __init__(
        self, context: Context, name: str, address: Address, settings: GroupSettings, on_hello: Callable[[str], None]
    ) -> None:
        self.name = name
        self.settings = settings
        self.config_epoch = 0
        self.served = Lineage()
        self.primary = DataServer(context, self, address)
        self.replicas: list[DataServer] = []
        self.peers: dict[str, Peer] = {}
        self._context = context
        self._hosts = context.hosts
        self._on_hello = on_hello

    @property
    def nodes(self) -> list[DataServer]:
        return [self.primary, *self.replicas]

    @property
    def instances(self) -> list[Instance]:
        return [self.primary, *self.replicas, *self.peers.values()]

    @property
    def ahead(self) -> list[DataServer]:
        """The replicas that should replace the primary, because it has restarted with less data."""
        primary = self.primary
        if primary.report.has_guard or not primary.report.is_primary:
            return [*filter(None, map(self.find_node, primary.report.ahead))]
        followers = (node for node in self.replicas if node.is_fresh and not node.is_down and node.follows(primary))
        return [node for node in followers if node.report.conflict == Conflict.BEHIND]

    @property
    def is_primary_behind(self) -> bool:
        return bool(self.primary.report.ahead or self.ahead)

    def stretch(self, timeout_ms: int) -> int:
        """Return a timeout that also allows for a few round trips, at the recent pace of the slowest member."""
        slowest_ms = max((max(each.round_trips_ms) for each in self.instances if not each.is_down), default=0)
        return timeout_ms + min(STRETCH_ROUND_TRIPS * slowest_ms, 2 * self.settings.down_after_ms)

    # Membership

    def find_node(self, address: Address) -> DataServer | None:
        return next((node for node in self.nodes if self._hosts.is_same(node.address, address)), None)

    def add_replica(self, address: Address) -> DataServer:
        self.replicas.append(DataServer(self._context, self, address))
        self._context.is_saved = False
        return self.replicas[-1]

    def add_peer(self, address: Address, peer_id: str) -> Peer:
        self.peers[peer_id] = Peer(self._context, self, address, peer_id)
        self._context.is_saved = False
        return self.peers[peer_id]

    def reset(self) -> None:
        """Close all links, and forget everything but the primary's address."""
        for instance in self.instances:
            instance.disconnect()
        self.primary, self.replicas, self.peers = DataServer(self._context, self, self.primary.address), [], {}
        self._context.is_saved = False

    def switch_primary(self, new: DataServer, config_epoch: int, my_role: str) -> None:
        """Record the result of a failover, of which this Sentinel was the "leader" or an "observer"."""
        old = self.primary
        self.replicas = [node for node in (*self.replicas, old) if node is not new]
        self.primary, self.config_epoch, self.served = new, config_epoch, Lineage()
        self._context.is_saved = False
        for node in self.nodes:
            node.role_since_ms = self._context.now_ms
            node.refresh()
        if new is old:
            return
        move = [str(word) for node in (old, new) for word in self._hosts.announced(node.address)]
        self.publish("+switch-master", " ".join([self.name, *move]))
        for replica in self.replicas:
            self.notify("+slave", replica)
        if self.settings.reconfig_script:
            self._context.emit(RunScript((self.settings.reconfig_script, self.name, my_role, "start", *move)))

    # Discovery

    def on_report(self, node: DataServer, previous: Report) -> None:
        report, expected_role = node.report, self.role_of(node)
        if report.role != (previous.role or expected_role):
            event = "+role-change" if report.role == expected_role else "-role-change"
            self.notify(event, node, f"new reported role is {report.role}")
        if report.upstream is not None:
            self._hosts.resolve(report.upstream)  # `DataServer.follows` needs its IP.
        if node is self.primary:
            if report.is_primary and not (report.is_loading or self.is_primary_behind):
                branches, offset = report.lineage
                lost = [each for each in self.served.branches if each not in branches]
                self.served = Lineage((*lost[-BRANCHES_MAX:], *branches), offset)
            self.discover_replicas()
            for replica in self.replicas if previous.run_id not in ("", report.run_id) else ():
                replica.refresh()

    def discover_replicas(self) -> None:
        """Add the replicas in the primary's last report."""
        for address in self.primary.report.replicas:
            is_new = address.has_valid_port and self._hosts.resolve(address) and not self.find_node(address)
            if is_new and len(self.replicas) < MEMBERS_MAX:
                self.notify("+slave", self.add_replica(address))

    def remove_aliases(self) -> None:
        """Keep one address for each server: that of the primary, or else one that the primary lists."""
        reporting = [node for node in self.nodes if node.is_fresh and node.report.run_id]
        if len({node.report.run_id for node in reporting}) == len(reporting):
            return
        listed = {*map(self.find_node, self.primary.report.replicas)}
        by_run_id: dict[str, DataServer] = {}
        for node in sorted(reporting, key=lambda node: (node is not self.primary, node not in listed)):
            if (kept := by_run_id.setdefault(node.report.run_id, node)) is not node:
                self.notify("-slave-alias", node, f"#same server as {kept.address}")
                self.replicas.remove(node)
                node.disconnect()
                self._context.is_saved = False

    @property
    def _passwords(self) -> tuple[str, str]:
        return self.settings.password, self._context.peer_credentials[1]

    def on_message(self, node: DataServer, text: str) -> None:
        """Pass on a hello from a server's channel, if only a Sentinel can have published it.

        The addresses in a hello are sent passwords. Redis's Sentinels do not sign, but they also greet this one
        directly, after logging in.
        """
        is_protected = node.is_fresh and node.report.protects_hellos
        verified = text if is_protected else verify(text, node.report.run_id, self._passwords)
        hello = parse_hello(verified or text)
        if hello is None or hello.name != self.name:  # A server's administrator has no say in other groups.
            return
        if verified:
            self._on_hello(verified)
        else:
            self._postpone_corrections(hello)

    def _postpone_corrections(self, unverified: Hello) -> None:
        # 1. Redis's Sentinels are cut off from the primary and from this one. 2. They promote a replica, which takes
        # writes. If this Sentinel ignored their hellos altogether, it would demote that replica again.
        context, peer = self._context, self.peers.get(unverified.sender_id)
        is_cut_off = peer and context.age_ms(peer.hello_ms) > MISSED_HELLOS_MAX * context.timing.publish_period_ms
        if is_cut_off and unverified.config_epoch > self.config_epoch:
            for node in self.replicas:
                node.role_since_ms = context.now_ms

    def discover_peer(self, address: Address, peer_id: str) -> Peer | None:
        """Return the sender of a hello, or None if it cannot be added. No ID or address may have two votes."""
        peer = self.peers.get(peer_id)
        if peer is not None and self._hosts.is_same(peer.address, address):
            return peer
        if not self._hosts.resolve(address) or len(self.peers) >= MEMBERS_MAX:
            return None
        for replaced in [each for each in self.peers.values() if self._hosts.is_same(each.address, address)]:
            self.notify("+sentinel-invalid-addr", replaced)
            self.peers.pop(replaced.id).disconnect()
        added = self.add_peer(address, peer_id)
        if peer is None:
            self.notify("+sentinel", added)
        else:
            peer.disconnect()
            self.notify(
                "+sentinel-address-switch", self.primary, f"ip {address.host} port {address.port} for {peer_id}"
            )
        return added

    def greet(self, instance: Instance) -> None:
        """Send a hello to a peer, or through a server to all of them."""
        if not instance.can_send:
            return
        context, settings = self._context, self._context.settings
        sender = Address(settings.announce_ip or instance.link.local_ip, settings.announce_port or context.port)
        primary = self._hosts.announced(self.primary.address)
        hello = Hello(sender, context.my_id, context.current_epoch, self.name, primary, self.config_epoch)
        instance.send("PUBLISH", HELLO_CHANNEL, hello)
        if isinstance(instance, DataServer) and instance.report.run_id and not instance.report.protects_hellos:
            instance.send("PUBLISH", HELLO_CHANNEL, sign(str(hello), instance.report.run_id, self._passwords))
        instance.greeted_ms = context.now_ms

    # Events

    def role_of(self, instance: Instance) -> str:
        return "master" if instance is self.primary else "sentinel" if isinstance(instance, Peer) else "slave"

    def name_of(self, instance: Instance) -> str:
        if isinstance(instance, Peer):
            return instance.id
        return self.name if instance is self.primary else str(self._hosts.announced(instance.address))

    def notify(self, event: str, instance: Instance, detail: str = "") -> None:
        """Report an event about an instance."""
        words = [self.role_of(instance), self.name_of(instance), *self._hosts.announced(instance.address)]
        if instance is not self.primary:
            words += ["@", self.name, *self._hosts.announced(self.primary.address)]
        self.publish(event, " ".join(map(str, [*words, detail] if detail else words)))

    def publish(self, event: str, text: str) -> None:
        """Report an event with any text."""
        is_warning = not event.startswith(_NOTICES)
        self._context.emit(Event(event, text, is_warning))
        if is_warning and self.settings.notification_script:
            self._context.emit(RunScript((self.settings.notification_script, event, text)))
