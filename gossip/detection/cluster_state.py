"""Compute `cluster_state`, which decides whether this node serves clients.

The state is `fail` if a slot has no live owner (`cluster-require-full-coverage`), or if so many voters are unreachable
that they could form a majority and elect a successor. After a start, a stall or an isolation, a primary must first be
confirmed by a majority. A restarted primary also checks that no replica has more data than it has loaded.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..membership.convergence import ConvergenceCheck
from ..model.effects import GenerationStarted, StateChanged
from ..model.member import BEHIND, LEARNER, NEVER

if TYPE_CHECKING:
    from ..core import ClusterCore
    from ..model.member import Node


class Health:
    """The cluster state as this node sees it. If `ok` is False, `reason` says why."""

    def __init__(self, core: ClusterCore, *, confirmed: bool) -> None:
        self._core = core
        self.ok = False
        self.reason = "starting"
        self.is_isolated = False
        """Whether the unreachable voters could form a majority."""
        self.may_be_replaced = False
        """Whether this is a primary that one of its replicas may have replaced, or may have to replace."""
        self._convergence = None if confirmed else ConvergenceCheck(core)
        """The pending confirmation, if any."""
        self.has_served = confirmed
        """Whether this process has served as a primary, in which case no replica has more data."""
        self._compare_until_ms = core.now_ms + core.config.rejoin_delay_ms
        """Until when a restarted primary waits for its replicas to report their offsets or take over."""

    @property
    def confirmed(self) -> bool:
        return self._convergence is None

    @property
    def may_lack_writes(self) -> bool:
        """Whether this is a restarted primary that has yet to compare its data with its replicas'."""
        core = self._core
        if self.has_served or not core.myself.is_primary:
            return False
        # Until this node is confirmed, it may have a replica that its nodes.conf does not list.
        return not self.confirmed or bool(core.member_index.replicas_of(core.myself.id)) or self._awaits_stragglers()

    @property
    def can_serve_partial_sync(self) -> bool:
        """Whether this primary may accept a replica, whose data would then count as fresh in an election."""
        return self.has_served or (not self.may_be_replaced and self._core.roles.has_current_data())

    def require_confirmation(self) -> None:
        """Stop trusting the local view until a majority confirms it, because updates may have been missed."""
        self._convergence = ConvergenceCheck(self._core)

    def require_comparison(self) -> None:
        """Serve as a primary only after checking again that no replica has more data."""
        self.has_served = False
        self._compare_until_ms = self._core.now_ms + self._core.config.rejoin_delay_ms

    def confirm(self) -> None:
        """Mark this node as confirmed. A learner becomes a voter."""
        core = self._core
        core.mark_dirty()
        self._convergence = None
        core.voter.on_confirmed()
        if core.myself.is_learner:
            core.change_self(flags=core.myself.record.flags & ~LEARNER)

    def deadline_ms(self) -> float:
        core = self._core
        due_ms = core.detector.first_deadline_ms(core.config.quorum_timeout_ms)
        if not self.has_served and core.now_ms < self._compare_until_ms:
            due_ms = min(due_ms, self._compare_until_ms)
        return due_ms if self._convergence is None else min(due_ms, self._convergence.deadline_ms())

    def update(self) -> None:
        """Recompute the state. This runs after most inputs, so it is O(suspects)."""
        core = self._core
        reason = self._role_failure()
        self.may_be_replaced = bool(reason and core.myself.is_primary and core.member_index.replicas_of(core.myself.id))
        self.reason = reason = reason or self._coverage_failure()
        ok = not reason
        if ok and core.myself.is_primary and not self.has_served:
            self.has_served = True
            self._start_generation()
        if ok != self.ok:
            self.ok = ok
            core.log("notice" if ok else "warning", f"Cluster state changed: {'ok' if ok else 'fail'}")
            core.emit(StateChanged(ok))

    def _role_failure(self) -> str:
        core = self._core
        voters, learners = self._unreachable()
        self.is_isolated = voters > 0 and len(core.voter_ids()) - voters < core.blocking_quorum(learners)
        if self.is_isolated:
            self.require_confirmation()
            return "no quorum"
        if self._convergence is not None and self._convergence.is_reached() and core.voter.override_granted_epoch():
            self.confirm()
        if core.myself.is_primary and not self.confirmed:
            return "not confirmed by a majority yet"
        if not self.has_served and core.myself.is_primary:
            if core.durability.set_of(core.myself) is not None:
                return "it is not known yet whether this node has all committed writes"
            if reason := self._missing_data_reason():
                return reason
            self.has_served = core.durability.is_sync
        return core.leadership.halt_reason

    def _coverage_failure(self) -> str:
        core = self._core
        if core.config.require_full_coverage:
            if core.slot_map.unassigned:
                return "slots not covered"
            if any(node.owned for node in core.failed.values()):
                return "slots of failed nodes"
        return ""

    def _missing_data_reason(self) -> str:
        """Return why a restarted primary may not serve its data yet, or "" if it may."""
        core = self._core
        if core.replication.loading():
            self._compare_until_ms = core.now_ms + core.config.rejoin_delay_ms
            return "loading"
        if self._awaits_stragglers():
            return "waiting for the nodes that missed the last failover"
        replicas = core.member_index.replicas_of(core.myself.id)
        flags, mine = core.myself.record.flags, core.roles.data_rank(core.myself)
        ahead = [node for node in replicas if core.roles.data_rank(node) > mine]
        if any(not node.failed for node in ahead):
            # A replica's election can still succeed for a while after this.
            self._compare_until_ms = core.now_ms + core.config.rejoin_delay_ms
            if not flags & BEHIND:
                core.log("warning", "A replica has more data than this node. Waiting for it to take over.")
                core.change_self(flags=flags | BEHIND)
            return "a replica has more data"
        # A replica that has just restarted reports its offset before it refutes its FAIL mark.
        if self._wait_for([node for node in replicas if node.offset_at_ms == NEVER or node in ahead]):
            return "waiting for the offsets of the replicas"
        if flags & BEHIND:
            if core.now_ms < self._compare_until_ms:
                return "waiting for a replica that had more data"
            core.change_self(flags=flags & ~BEHIND)
        return ""

    def _awaits_stragglers(self) -> bool:
        """Return whether the best copy may be on a member of the shard that does not replicate this node yet."""
        core, myself = self._core, self._core.myself
        if core.now_ms >= self._compare_until_ms or myself.is_behind or core.roles.offset():
            return False
        others = [node for node in core.member_index.shard(myself.record.shard_id) if node is not myself]
        replicas = [node for node in others if node.primary_id == myself.id]
        return len(replicas) < len(others) and not any(node.offset for node in replicas)

    def _start_generation(self) -> None:
        """Make the writes from now on outrank any that a replica has kept from before the restart."""
        core, myself = self._core, self._core.myself
        if replicas := core.member_index.replicas_of(myself.id):
            lead = max(0, *[node.generations_ahead_of(myself) for node in replicas])
            core.roles.set_generation(myself.generation + lead + 1)
            core.emit(GenerationStarted(myself.generation))

    def _wait_for(self, pending: list[Node]) -> bool:
        """Return whether to keep waiting for replicas that may have more data. Each datagram extends the deadline."""
        core = self._core
        for node in pending:
            if node.heard_at_ms != NEVER:
                self._compare_until_ms = max(self._compare_until_ms, node.heard_at_ms + core.config.rejoin_delay_ms)
        in_time = core.now_ms < self._compare_until_ms
        # FAIL is not enough, because the replica may be starting too. Nor is a timeout, if it may have the only copy.
        return any(in_time or not (node.failed or core.roles.offset()) for node in pending)

    def _unreachable(self) -> tuple[int, int]:
        """Return the numbers of unreachable voters and learners."""
        core = self._core
        detector = core.detector
        if not core.failed and not detector.unanswered:
            return 0, 0
        silent = [node for node in detector.silent_for(core.config.quorum_timeout_ms) if node.refused_at_ms == NEVER]
        voters = core.voter_ids()
        if len(voters) == len(core.nodes):
            return len(core.failed) + len(detector.refused) + len(silent), 0
        found = (*core.failed.values(), *detector.refused.values(), *silent)
        return (
            sum(node.id in voters for node in found),
            sum(node.is_learner and node.id not in voters for node in found),
        )
