"""The replicas that a leader waits for: their acknowledgements, their read leases, and when they join or leave.

A write is committed once every follower has acknowledged it. A replica is a follower from before it is proposed for
the in-sync set until a set without it has been chosen, so any electable node has every committed write.

A read needs a *lease* from every follower, which is its promise not to commit anything as a leader for LEASE_MS. That
assumes only that monotonic clocks run, at rates within LEASE_MARGIN of each other. A write needs no lease, because its
acknowledgement shows that the follower had not taken over.

Clients wait for the slowest follower, so the leader drops a follower that is *silent* or *late*. A silent follower has
answered nothing for SILENCE_MS, as if it were frozen. A late follower has owed an answer for a node timeout.
"""

from dataclasses import dataclass
from math import inf
from typing import Final

from ..model.config import ClusterConfig
from ..model.interfaces import LocalReplication
from ..model.member import ClusterNode
from ..model.messages import Kind, Message
from ..model.sync_set import FORMER, MEMBERS_MAX, SyncSet
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry

LEASE_MS: Final = 50.0
"""Short enough to expire while a killed primary is detected and replaced."""
LEASE_MARGIN: Final = 0.2
LEASE_RENEW_MS: Final = 20.0
"""A lease that is in use is renewed when it has less than this left."""
LEASE_REPEAT_MS: Final = 10.0
JOIN_LAG_BYTES: Final = 1 << 20
"""A replica becomes a follower once it is less than this far behind. Replies then wait for it to catch up."""
CHECK_PERIOD_MS: Final = 100.0
"""How often the leader checks that its followers keep up."""
SILENCE_MS: Final = 300.0
STALL_MIN_MS: Final = 50.0
"""A check that is overdue by this much shows that the leader has run a slow command, or has lacked the CPU."""
BYTES_PER_MS: Final = 25_000
"""How fast a follower has to receive, apply and save a large write."""
FSYNCS_PER_CHANGE: Final = 4
"""The leader saves a new in-sync set, and then the voters do. Each save takes two fsyncs."""


@dataclass(slots=True)
class _Follower:
    """A replica that the leader waits for.

    Attributes:
        join_offset: It may be proposed for the set once it has acknowledged this offset.
        owed_offset: What the leader had sent at `owed_since_ms`, which it has yet to acknowledge.
        acked_offset: How far it has come since it was added. The check at `acked_at_ms` saw that last rise.
        asked_since_ms: When the oldest unanswered request for a lease was sent.
        delay_ms: How long its link and its disk may keep it silent, by its last lease.
    """

    join_offset: int
    owed_offset: int
    owed_since_ms: float
    acked_offset: int
    lease_until_ms: float = -inf
    asked_since_ms: float = inf
    acked_at_ms: float = -inf
    delay_ms: float = inf


class Followers:
    """Tracks acknowledgements and leases as a leader, and grants leases as a replica.

    Attributes:
        revision: Changes whenever the followers do.
        epoch_offset: The end of the entry that starts the leader's epoch, which the driver sets on `EpochStarted`.
            As in Raft, nothing counts as committed before that does.
        granted_until_ms: Until when a former leader may rely on a lease from this node.
    """

    def __init__(
        self, config: ClusterConfig, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox,
        registry: Registry,
    ) -> None:  # fmt: skip
        self._config = config
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._myself = view.myself
        self.revision = self.epoch_offset = 0
        self.granted_until_ms = clock.now_ms + LEASE_MS  # The previous process may have granted one.
        self._epoch: int | None = None
        """The epoch that leases are for, or None if this node is not the leader."""
        self._followers: dict[str, _Follower] = {}
        self._acks: dict[str, tuple[int, int]] = {}
        """The incarnation and the offset of each replica that has acknowledged something on its current link."""
        self._stalled: dict[str, None] = {}
        """The replicas that will acknowledge nothing for a while. See `on_stalled`."""
        self._banned_until_ms: dict[str, float] = {}
        self._lease_needed_ms = self._lease_asked_ms = self._excused_until_ms = -inf
        self._checked_ms = clock.now_ms

    def on_stepped_down(self) -> None:
        self._epoch = None

    def reset(self) -> None:
        self._epoch = None
        self._followers.clear()
        self._acks.clear()
        self.epoch_offset = 0
        self._banned_until_ms.clear()
        self._checked_ms = self._clock.now_ms
        self.revision += 1

    def ids(self) -> list[str]:
        return [*self._followers]

    def has(self, node_id: str) -> bool:
        return node_id in self._followers

    # Acknowledgements

    def on_ack(self, node_id: str, incarnation: int, offset: int) -> bool:
        """Record that a replica has applied the stream up to `offset`. Return whether the core needs an update."""
        before = self._acks.get(node_id)
        self._acks[node_id] = incarnation, offset
        follower = self._followers.get(node_id)
        if before is not None and before[0] == incarnation:
            return follower is not None and before[1] < follower.join_offset <= offset
        self._stalled.pop(node_id, None)
        if follower is not None:
            follower.join_offset = self._replication.offset()  # It may have lost what it had acknowledged.
        return True

    def on_link_closed(self, node_id: str) -> None:
        self._acks.pop(node_id, None)
        self._stalled.pop(node_id, None)

    def on_stalled(self, node_id: str) -> None:
        """Record that a replica has to copy the whole dataset or cannot write, which is too long to wait for."""
        self._acks.pop(node_id, None)  # Its link may still be open.
        self._stalled[node_id] = None

    def acknowledged_offset(self, offset: int) -> int:
        """Return how much of this node's stream, which ends at `offset`, all followers have, or -1."""
        for node_id in self._followers:
            ack = self._acks.get(node_id)
            if ack is None:
                return -1
            offset = min(offset, ack[1])
        return offset if offset >= self.epoch_offset else -1

    # Leases

    def lease_until_ms(self) -> float:
        """Return the time before which no other node can commit a write in this shard."""
        until_ms = inf
        for follower in self._followers.values():
            until_ms = min(until_ms, follower.lease_until_ms)
        return until_ms

    def is_renewal_due(self, now_ms: float) -> bool:
        """Return whether `renew_lease` should be called, if there are replies to send."""
        return self.lease_until_ms() - now_ms < LEASE_RENEW_MS and now_ms - self._lease_asked_ms >= LEASE_REPEAT_MS

    def need_lease(self, at_ms: float) -> None:
        """Keep asking until there is a lease that covers `at_ms`."""
        self._lease_needed_ms = at_ms

    def _is_awaiting_lease(self) -> bool:
        """Return whether a reply needs a lease, or a follower would become late unless it is asked again."""
        is_unanswered = any(follower.asked_since_ms < inf for follower in self._followers.values())
        return is_unanswered or self._lease_needed_ms >= self.lease_until_ms()

    def renew_lease(self) -> None:
        self._lease_asked_ms = self._clock.now_ms
        for node_id, follower in self._followers.items():
            if self._epoch is not None and (node := self._view.nodes.get(node_id)) is not None:
                follower.asked_since_ms = min(follower.asked_since_ms, self._clock.now_ms)
                self._outbox.send_to(node, Kind.LEASE_REQUEST, (self._epoch, int(self._clock.now_ms * 1000)), ())

    def on_lease_request(self, sender: ClusterNode, message: Message) -> None:
        if sender is self._view.my_primary() and message.body[0] >= self._registry.highest_epoch():
            self.granted_until_ms = self._clock.now_ms + LEASE_MS
            self._outbox.send_to(sender, Kind.LEASE_GRANT, (*message.body, self._outbox.stats.fsync_ms), ())

    def on_lease_grant(self, sender: ClusterNode, message: Message) -> None:
        epoch, asked_us, fsync_ms = message.body
        follower = self._followers.get(sender.id)
        if follower is not None and epoch == self._epoch:
            until_ms = asked_us / 1000 + LEASE_MS * (1 - LEASE_MARGIN)
            follower.lease_until_ms = max(follower.lease_until_ms, until_ms)
            follower.asked_since_ms = inf
            follower.delay_ms = self._clock.now_ms - asked_us / 1000 + FSYNCS_PER_CHANGE * fsync_ms

    # Joining and leaving

    def deadline_ms(self) -> float:
        due_ms = self._checked_ms + CHECK_PERIOD_MS
        if self._is_awaiting_lease():
            due_ms = min(due_ms, self._lease_asked_ms + LEASE_REPEAT_MS)
        return due_ms

    def tick(self) -> None:
        now_ms, offset = self._clock.now_ms, self._replication.sent_offset()
        stall_ms, self._checked_ms = now_ms - self._checked_ms - CHECK_PERIOD_MS, now_ms
        was_away = stall_ms > self._config.node_timeout_ms / 2
        if stall_ms > STALL_MIN_MS:  # A slow write takes the followers about as long.
            self._excused_until_ms = max(
                self._excused_until_ms, now_ms + min(2 * stall_ms, self._config.node_timeout_ms)
            )
        needs_check = False
        for node_id, follower in self._followers.items():
            _, acked_offset = self._acks.get(node_id, (0, -1))
            if acked_offset > follower.acked_offset:
                follower.acked_offset, follower.acked_at_ms = acked_offset, now_ms
            if was_away or acked_offset >= follower.owed_offset:
                follower.owed_offset, follower.owed_since_ms = offset, now_ms
            if was_away:
                follower.asked_since_ms = inf
            needs_check |= acked_offset < offset or follower.delay_ms == inf
        # A follower that only waits for its disk still grants a lease.
        period_ms = LEASE_REPEAT_MS if self._is_awaiting_lease() else CHECK_PERIOD_MS if needs_check else inf
        if now_ms - self._lease_asked_ms >= period_ms:
            self.renew_lease()

    def _add(self, node_id: str) -> None:
        sent_offset = self._replication.sent_offset()
        self._followers[node_id] = _Follower(self._replication.offset(), sent_offset, self._clock.now_ms, sent_offset)
        self.revision += 1

    def on_proposed(self, sync_set: SyncSet) -> None:
        for node_id in sync_set.in_sync_ids()[1:]:
            if node_id not in self._followers:
                self._add(node_id)

    def on_chosen(self, sync_set: SyncSet) -> None:
        """Stop waiting for the replicas that are not in the set. Those that were about to join start over."""
        self._epoch = sync_set.epoch
        members = sync_set.in_sync_ids()
        self._followers = {node_id: each for node_id, each in self._followers.items() if node_id in members}
        self.revision += 1
        self._clock.schedule_update(self._clock.now_ms)

    def _is_usable(self, node_id: str) -> bool:
        """Return whether a node is up, belongs to this shard and keeps up with the leader."""
        node = self._view.nodes.get(node_id)
        if node is None or node.failed or node.is_stopped or node_id in self._stalled:
            return False
        if node.record.shard_id != self._myself.record.shard_id:
            return False
        follower = self._followers.get(node_id)
        if follower is None or not self._is_slow(follower):
            return True
        is_busy = self._clock.now_ms - node.busy_at_ms < self._config.node_timeout_ms
        if (is_busy or not self._is_late(follower)) and self._needs_slow_followers():
            return True
        state = "does not keep up" if self._is_late(follower) else "does not answer"
        self._outbox.log("warning", f"Replica {node.label} {state}, so writes will no longer wait for it.")
        self._banned_until_ms[node_id] = self._clock.now_ms + self._config.node_timeout_ms
        self._acks.pop(node_id, None)  # It may join again only once it acknowledges again.
        return False

    def _has_waited(self, follower: _Follower, since_ms: float, timeout_ms: float) -> bool:
        # Changing the set makes the followers save, too. If that made one late, the set would change without end.
        change_ms = FSYNCS_PER_CHANGE * self._outbox.stats.fsync_ms + self._clock.round_trip_ms
        transfer_ms = (follower.owed_offset - follower.acked_offset) / BYTES_PER_MS
        return self._clock.now_ms - since_ms > timeout_ms + change_ms + transfer_ms

    def _is_late(self, follower: _Follower) -> bool:
        since_ms = min(follower.owed_since_ms, follower.asked_since_ms)
        return self._has_waited(follower, since_ms, self._config.absence_max_ms)

    def _is_slow(self, follower: _Follower) -> bool:
        """Return whether a follower is silent or late."""
        silent_since_ms = max(follower.asked_since_ms, follower.acked_at_ms, self._excused_until_ms)
        return self._has_waited(follower, silent_since_ms, SILENCE_MS + follower.delay_ms) or self._is_late(follower)

    def _needs_slow_followers(self) -> bool:
        """Return whether writes would fail without the slow followers, so that it is better to wait for them."""
        slow = sum(map(self._is_slow, self._followers.values()))
        has_majority = len(self._view.nodes) - len(self._view.failed) - slow > len(self._view.nodes) // 2
        return not has_majority or len(self._followers) - slow < self._config.min_sync_replicas

    def _may_join(self, node: ClusterNode) -> bool:
        ack = self._acks.get(node.id)
        if ack is None or self._replication.offset() - ack[1] > JOIN_LAG_BYTES or node.suspected or node.is_learner:
            return False
        is_banned = self._clock.now_ms < self._banned_until_ms.get(node.id, -inf)
        return not is_banned and len(self._followers) + 1 < MEMBERS_MAX and self._is_usable(node.id)

    def wanted_members(self, chosen: SyncSet, *, can_commit: bool) -> tuple[tuple[str, int], ...]:
        """Start waiting for the replicas that have nearly caught up, and return the members for the next set."""
        # A new follower has granted no lease to an earlier leader, so it must not take over while one may be valid.
        for node in self._view.member_index.replicas_of(self._myself.id) if can_commit else ():
            if node.id not in self._followers and self._may_join(node):
                self._add(node.id)
        members = {node_id: incarnation for node_id, incarnation in chosen.members if node_id in self._view.nodes}
        for node_id, follower in [*self._followers.items()]:
            ack, is_listed = self._acks.get(node_id), node_id in chosen.in_sync_ids()
            if not self._is_usable(node_id):
                if not is_listed:
                    del self._followers[node_id]
                    self.revision += 1
                elif node_id in members:
                    members[node_id] = FORMER
            elif ack is not None and ack[1] >= follower.join_offset:
                members[node_id] = ack[0]
        return tuple(self.prune_former_members([*members.items()])[:MEMBERS_MAX])

    def prune_former_members(self, members: list[tuple[str, int]]) -> list[tuple[str, int]]:
        """Drop the former members, unless too few are in sync to commit, so that they still miss no write."""
        in_sync = [member for member in members if member[1] != FORMER]
        if len(in_sync) - 1 >= self._config.min_sync_replicas:
            return in_sync
        return in_sync + [member for member in members if member[1] == FORMER]
