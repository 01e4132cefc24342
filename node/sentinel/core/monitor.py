"""The supervision of one group: probe its members, decide which are down, and repair its replication."""

from typing import Final

from ...protocol.errors import CommandError
from .context import Context
from .election import Election
from .failover import FENCE_MAX_MS, Failover, is_fenced
from .group import Group
from .instances import DataServer, Instance
from .messages import Hello
from .selection import can_fail_over

FAILOVER_INFO_PERIOD_MS: Final = 50
ALERT_INFO_PERIOD_MS: Final = 1000
STRAY_HELLO_PERIODS: Final = 4
"""An unexpected primary is left alone for this long, in case a hello explains it."""


class Monitor:
    """`probe` only gathers information. `decide` acts on it, and is not called in TILT mode."""

    def __init__(self, context: Context, group: Group) -> None:
        self.group = group
        self.election = Election(context, group)
        self.failover: Failover | None = None
        self._context = context

    @property
    def is_urgent(self) -> bool:
        """Whether a decision may depend on the next reply."""
        return self.failover is not None or self.group.primary.is_down

    def probe(self) -> None:
        """Send the PINGs, hellos and INFOs that are due."""
        context, group = self._context, self.group
        paused = self.failover.paused if self.failover else None
        for instance in group.instances:
            instance.probe()
            if context.is_due(instance.greeted_ms, context.timing.publish_period_ms) and instance is not paused:
                group.greet(instance)
        period_ms = self._info_period_ms()
        for node in group.nodes:
            node.poll(period_ms)

    def _info_period_ms(self) -> int:
        if self.failover is not None:
            return FAILOVER_INFO_PERIOD_MS
        primary, period_ms = self.group.primary, self._context.timing.info_period_ms
        is_in_sync = all(
            node.report.is_link_up and node.follows(primary) for node in self.group.replicas if not node.is_down
        )
        is_serving = not (primary.is_down or primary.report.is_loading)
        return period_ms if is_in_sync and is_serving else min(period_ms, ALERT_INFO_PERIOD_MS)

    def decide(self) -> None:
        """Update SDOWN and ODOWN, and start or continue a failover."""
        if self.failover is None:
            self.group.remove_aliases()
        for instance in self.group.instances:
            if (is_down := self._seems_down(instance)) != instance.is_down:
                instance.down_since_ms = self._context.now_ms if is_down else None
                self.group.notify("+sdown" if is_down else "-sdown", instance)
        self.election.update_odown()
        if self.failover is None and self.election.is_odown and self.election.can_stand:
            self.failover = Failover(self._context, self.group, self.election, is_manual=False)
        if self.failover is None:
            self._correct_strays()
        elif not self.failover.step():
            self.failover = None

    def _seems_down(self, instance: Instance) -> bool:
        context, settings, primary = self._context, self.group.settings, self.group.primary
        if instance.silence_ms > settings.down_after_ms:
            return True
        if instance is not primary:
            return False
        if primary.report.upstream is not None:
            has_synced = primary.report.link_down_ms >= 0  # Otherwise it has probably restarted in an old role.
            grace_ms = settings.down_after_ms + (2 * context.timing.info_period_ms if has_synced else 0)
            return context.age_ms(primary.role_since_ms) > (
                self.group.stretch(FENCE_MAX_MS) if is_fenced(primary) else grace_ms
            )
        loading_ms = 0 if primary.rebooted_ms is None else context.age_ms(primary.rebooted_ms)
        return self.group.is_primary_behind or 0 < settings.reboot_down_after_ms < loading_ms

    def _correct_strays(self) -> None:
        """Reconfigure the servers that have not followed a working primary for a while."""
        primary = self.group.primary
        if primary.is_down or not primary.is_fresh or not primary.report.is_primary:
            return
        for node in self.group.replicas:
            if node.follows(primary) or not node.is_fresh or not node.can_send:
                continue
            if min(node.reported_ms, primary.reported_ms) - node.role_since_ms > self._grace_ms(node):
                self.group.notify("+convert-to-slave" if node.report.is_primary else "+fix-slave-config", node)
                node.reconfigure(primary)

    def _grace_ms(self, stray: DataServer) -> int:
        if stray.report.upstream is None or is_fenced(stray) or stray.report.conflict:
            return self.group.stretch(STRAY_HELLO_PERIODS * self._context.timing.publish_period_ms)
        return self.group.settings.failover_timeout_ms  # A leader may be holding it back for `parallel-syncs`.

    def on_hello(self, hello: Hello) -> None:
        """Learn of a peer, and adopt its configuration if that is newer."""
        group = self.group
        if (peer := group.discover_peer(hello.sender, hello.sender_id)) is None:
            return
        peer.hello_ms = self._context.now_ms
        self.election.observe_epoch(max(hello.current_epoch, hello.config_epoch))
        if not self._is_newer(hello):
            return
        new = group.find_node(hello.primary) or group.add_replica(hello.primary)
        group.notify("+config-update-from", peer)
        group.switch_primary(new, hello.config_epoch, "observer")
        self._abandon_failover()

    def _is_newer(self, hello: Hello) -> bool:
        group, hosts = self.group, self._context.hosts
        if not hello.config_epoch or (theirs := hosts.resolve(hello.primary)) is None:
            return False
        # Failovers that were forced on both sides of a partition can have the same epoch.
        return (hello.config_epoch, theirs) > (group.config_epoch, hosts.resolve(group.primary.address) or theirs)

    def start_manual_failover(self) -> None:
        """Start a failover whether or not the primary is down, or raise CommandError."""
        if self.failover is not None and self.failover.selected is None and self.group.is_primary_behind:
            self.failover.is_forced = True  # It may be waiting for a server that is gone for good.
            return
        if self.failover is not None:
            raise CommandError("Failover already in progress", "INPROG")
        if not can_fail_over(self.group, self._context.now_ms):
            raise CommandError("No suitable replica to promote", "NOGOODSLAVE")
        self.failover = Failover(self._context, self.group, self.election, is_manual=True)

    def reset(self) -> None:
        """End any failover, close all links, and forget the replicas and the peers."""
        self._abandon_failover()
        self.group.reset()

    def _abandon_failover(self) -> None:
        if self.failover is not None:
            self.failover.roll_back()
        self.failover = None
        self.election.reset()
