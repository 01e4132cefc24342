"""The conditions that sync mode adds to the commit barrier: the replicas' acknowledgements, and their leases."""

from contextlib import ExitStack
from math import inf

from ..execution.commit.barrier import CommitBarrier, RoleCondition
from ..execution.context import NodeContext
from ..networking.reactor import Reactor
from ..replication.primary import PrimarySide
from .driver import CoreDriver


class InSyncReplicas(RoleCondition):
    """Tells the barrier what a leader's followers have confirmed, while it is enabled.

    Attributes:
        replicated_offset: All followers have had the journal up to here.
        replicated_changes: The keyspace's count of changes when all of them were last replicated, or -1.
    """

    def __init__(
        self, context: NodeContext, reactor: Reactor, barrier: CommitBarrier, driver: CoreDriver, primary: PrimarySide
    ) -> None:
        self._journal = context.journal
        self._keyspace = context.keyspace
        self._reactor = reactor
        self._barrier = barrier
        self._driver = driver
        self._primary = primary
        self._leadership = driver.core.leadership
        self._followers = driver.core.leadership.followers
        self._awaiting_datagram: ExitStack | None = None
        self._can_commit = False
        self._needed_ms = -inf
        """The latest time for which output has needed a lease."""
        self.replicated_offset = self.replicated_changes = 0
        driver.after_effects.append(self._schedule_release)

    @property
    def is_enabled(self) -> bool:
        return self._barrier.role is self

    def enable(self) -> None:
        if not self.is_enabled:
            self._barrier.role, self._barrier.replicated = self, self.find_replicated_offset
            self._barrier.on_conditions_changed()

    def disable(self) -> None:
        if self.is_enabled:
            self.replicated_offset = 0
            self._set_awaiting_datagram(is_awaiting=False)
            self._barrier.role = self._barrier.replicated = None
            self._barrier.on_conditions_changed()

    def find_replicated_offset(self) -> int:
        """Advance `replicated_offset` as far as the followers allow. Return it, or -1 while this node cannot commit."""
        self._can_commit = self._leadership.can_commit()
        if not self._can_commit:
            return -1
        offset = self._journal.offset
        acknowledged = self._followers.acknowledged_offset(offset)
        self.replicated_offset = max(self.replicated_offset, acknowledged)
        if acknowledged == offset:
            self.replicated_changes = self._keyspace.dirty
        return self.replicated_offset

    def on_ack(self) -> None:
        self._reactor.schedule(self._barrier)

    def _schedule_release(self) -> None:
        """Have held output checked again, because a lease may have arrived."""
        if self._barrier.is_holding:
            self._reactor.schedule(self._barrier)

    # RoleCondition

    def confirmed_until_ms(self) -> float:
        return self._followers.lease_until_ms()

    def is_confirmed_by(self, offset: int) -> bool:
        # A follower that acknowledges what has not been sent yet is still following now, so a write needs no lease.
        return offset > self._primary.sendable_offset

    def on_pass(self, now_ms: float, *, has_used_role: bool) -> None:
        followers, is_holding = self._followers, self._barrier.is_holding
        if has_used_role:
            self._needed_ms = now_ms
        if is_awaiting := is_holding and self._needed_ms > followers.lease_until_ms():
            followers.need_lease(self._needed_ms)
        self._set_awaiting_datagram(is_awaiting=is_awaiting or (is_holding and not self._can_commit))
        if (has_used_role or is_awaiting) and followers.is_renewal_due(now_ms) and self._driver.can_take_input:
            with self._driver.changing() as core:
                core.advance(self._driver.now_ms())
                followers.renew_lease()

    def _set_awaiting_datagram(self, *, is_awaiting: bool) -> None:
        """Keep the reactor from lingering while output waits for a datagram, because it does not watch the bus."""
        if is_awaiting and self._awaiting_datagram is None:
            self._awaiting_datagram = ExitStack()
            self._awaiting_datagram.enter_context(self._reactor.without_lingering())
        elif not is_awaiting and self._awaiting_datagram is not None:
            self._awaiting_datagram.close()
            self._awaiting_datagram = None
