"""SWIM-style failure detection: probes, suspicion, failure reports, and FAIL by a majority of the voters.

A node probes one peer per period, and retries a late probe through other members. It reports a refused probe at
once, because the process is gone, and silence only after the node timeout. It reports only its own observations, so
one faulty path is worth one vote.

The extensions of Lifeguard (arXiv 1707.00788) appear as follows:

- Local health: a node whose probes fail, or that is itself suspected, waits longer for replies (`health_penalty`).
  With a high penalty it reports no silence, and without a quorum nothing. Its own stalls are subtracted exactly. The
  probe period does not grow, because an isolated primary relies on failed probes to stop.
- Suspicion: a rumor only makes others probe the suspect. FAIL needs a majority of independent reports.
- Buddy system: each probe of a suspect carries the suspicion, so that it can refute it.

The work per datagram and per period does not depend on the cluster size. A failure costs each member about two dozen
datagrams. In an overloaded cluster every member looks suspect, so the reaction to late replies must not add to the
load: timeouts follow the round-trip time, and indirect probes, urgent rumors and repeated reports are rate-limited.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import islice
from math import inf
from typing import Final

from ..model.config import ClusterConfig
from ..model.interfaces import Rng
from ..model.member import NEVER, Address, ClusterNode
from ..model.messages import PING_PADDING, Evidence, Kind, Message, Rumor, RumorKind
from ..model.view import SMALL_CLUSTER_MAX, ClusterView
from ..state.broadcast import EAGER_ALL_MAX
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.rate_limit import RateLimit
from ..state.records import Records
from .report_targets import collectors

INDIRECT_PROBES = 3
"""How many members are asked to repeat a late probe."""
ISOLATION_PROBES: Final = 4
SUSPECT_PROBES_MAX = 8
"""How many suspects are probed in each period, in addition to the regular probe."""
RUMOR_TIMEOUT_SHARE = 0.25
"""The share of the probe timeout after which a rumored suspicion is passed on. Others have already waited longer."""
HEALTH_PENALTY_MAX: Final = 4
"""Each point of penalty adds one probe timeout to the wait for a reply. Silence still counts from the first probe."""
HEALTH_PENALTY_MUTE: Final = 3
"""The penalty from which this node stops reporting silent members."""
CATCH_UP_PROBES_MAX: Final = 32
"""How many voters an unconfirmed node probes in each period."""
ALARM_BURST: Final = 3
ALARM_INTERVAL_MS: Final = 1000.0
"""Limits how often a member of a large cluster asks for indirect probes, or spreads a suspicion urgently."""
REPORT_REPEAT_MS = 250
REPORT_REPEAT_PER_SUBJECT_MS: Final = 60
FAILURE_BURST_MS = 10_000
"""Failures that follow each other within this time count as one event."""
PENDING_MAX: Final = 4096
"""The most outstanding probes. The oldest are forgotten first."""
_PING: Final = int(Kind.PING)


class _Probe:
    __slots__ = ("relay", "sent_at_ms", "subject")

    def __init__(self, subject: ClusterNode, sent_at_ms: float, relay: tuple[ClusterNode, int] | None) -> None:
        self.subject = subject
        self.sent_at_ms = sent_at_ms
        self.relay = relay


class Detector:
    """Probes the members and decides when they have failed.

    Attributes:
        unanswered: The members with an outstanding probe, longest silent first. Failed members are excluded.
        refused: Those of them whose host has refused a probe.
    """

    def __init__(
        self, config: ClusterConfig, rng: Rng, clock: Clock, view: ClusterView, outbox: Outbox, records: Records
    ) -> None:
        self._config = config
        self._rng = rng
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._records = records
        self._myself = view.myself
        self.last_probe = rng.getrandbits(31)
        """The sequence number of the last probe. It starts at a random value, so that it cannot be guessed."""
        self._pending: dict[int, _Probe] = {}
        self._escalations: list[tuple[float, int, bool]] = []
        """A heap of (due time, probe sequence number, whether indirect probes have been tried)."""
        self._round: list[str] = []
        self._is_odd_period = False
        self.heard_at_ms = clock.now_ms
        """When the last datagram of any member arrived."""
        self._next_stray_probe_ms = clock.now_ms
        """When a PING from an address other than its sender's recorded one may next trigger a probe."""
        self._relays: dict[str, list[int]] = {}
        self._rumored: set[str] = set()
        """The IDs of the members that are being probed because a peer suspects them."""
        self._alarms = RateLimit(ALARM_BURST, ALARM_INTERVAL_MS)
        self._refute_until_ms = self._isolation_checked_at_ms = self._all_probed_at_ms = NEVER
        self.health_penalty = 0
        """Lifeguard's local health multiplier: raised by a failed probe, lowered by a timely reply."""
        self.unanswered: dict[str, ClusterNode] = {}
        self.refused: dict[str, ClusterNode] = {}
        self._silence_due_ms = inf
        """The earliest time at which another member can reach the node timeout."""
        self.pre_failure_epoch = 0
        """The current epoch at the start of the latest burst of failures."""
        self._last_failure_ms = -inf
        self.next_probe_at_ms = clock.now_ms + rng.random() * config.probe_period_ms

    def deadline_ms(self) -> float:
        due = self.next_probe_at_ms
        while self._escalations and self._escalations[0][1] not in self._pending:
            heappop(self._escalations)
        if self._escalations:
            due = min(due, self._escalations[0][0])
        return min(due, self._silence_due_ms, self._quorum_check_due_ms()) if self.unanswered else due

    def first_deadline_ms(self, silence_ms: float) -> float:
        """Return when the next member will have been silent for `silence_ms`."""
        for node in self.unanswered.values():
            due_ms = node.unanswered_since_ms + silence_ms
            if due_ms > self._clock.now_ms:
                return due_ms
        return inf

    def silent_for(self, silence_ms: float) -> list[ClusterNode]:
        """Return the members that have not answered for `silence_ms`. O(result)."""
        now_ms = self._clock.now_ms
        found = []
        for node in self.unanswered.values():
            if node.unanswered_since_ms + silence_ms > now_ms:  # Must round exactly as in `first_deadline_ms`.
                break
            found.append(node)
        return found

    def tick(self, catch_up: Callable[[], None] | None, *, is_isolated: bool) -> None:
        """Run the timers. While this node is unconfirmed, `catch_up` sends the extra probes of each period."""
        now_ms = self._clock.now_ms
        while self._escalations and self._escalations[0][0] <= now_ms:
            _, sequence, again = heappop(self._escalations)
            # The late replies of a large cluster that is starting mean little. Lasting silence is still reported.
            if catch_up is None or not self._view.is_large():
                self._escalate(sequence, again=again)
        if now_ms >= self.next_probe_at_ms:
            if self._view.is_large():
                self._probe_large_cluster(catch_up)
            else:
                self._probe_small_cluster(catch_up)
        if self.unanswered:
            if now_ms >= self._quorum_check_due_ms():
                self._all_probed_at_ms = now_ms
                for node in filter(self._is_responsive, self._view.nodes.values()):
                    self.probe(node)
            silent = self.silent_for(self._config.node_timeout_ms)
            for node in [*self.refused.values(), *silent] if self.refused else silent:
                self._report_if_due(node, is_isolated=is_isolated)
            if now_ms >= self._silence_due_ms:
                self._silence_due_ms = self.first_deadline_ms(self._config.node_timeout_ms)

    def shift_clocks(self, lag_ms: float) -> None:
        """Discount a stall of this node from every member's silence."""
        if lag_ms >= self._config.node_timeout_ms / 2:
            self._refute_until_ms = self._clock.now_ms + self._config.node_timeout_ms
        for node in self.unanswered.values():
            node.unanswered_since_ms += lag_ms
        self._silence_due_ms += lag_ms
        for probe in self._pending.values():
            probe.sent_at_ms += lag_ms
        self._escalations = [(due_ms + lag_ms, sequence, again) for due_ms, sequence, again in self._escalations]

    # Probing

    def probe(self, node: ClusterNode, relay: tuple[ClusterNode, int] | None = None) -> None:
        """Send a PING to `node`. For an indirect probe, `relay` is the requester and its sequence number."""
        address = node.address
        if address is None:
            return
        now_ms = self._clock.now_ms
        self.last_probe = sequence = self.last_probe + 1
        self._pending[sequence] = _Probe(node, now_ms, relay)
        while len(self._pending) > PENDING_MAX:
            del self._pending[next(iter(self._pending))]
        if relay is not None:
            self._relays.setdefault(node.id, []).append(sequence)
        if node.unanswered_since_ms == NEVER and not node.failed:
            node.unanswered_since_ms = now_ms
            if not self.unanswered:
                self._silence_due_ms = now_ms + self._config.node_timeout_ms
            self.unanswered[node.id] = node
            self._clock.schedule_update(now_ms + self._config.quorum_timeout_ms)
            self._schedule_escalation(now_ms + self.ack_timeout_ms(), sequence, again=False)
        if node.ping_sent_ms == NEVER:
            node.ping_sent_ms = now_ms
        rumors = (self._suspect_rumor(node),) if node.suspected else None
        self._outbox.send(address, _PING, (sequence, PING_PADDING), rumors)

    def _schedule_escalation(self, due_ms: float, sequence: int, *, again: bool) -> None:
        heappush(self._escalations, (due_ms, sequence, again))
        self._clock.schedule_tick(due_ms)

    def ack_timeout_ms(self) -> float:
        """Return how long to wait for a reply to a direct or an indirect probe."""
        return self._timeout_ms(1 + self.health_penalty)

    def _timeout_ms(self, probe_timeouts: float) -> float:
        wait_ms = self._clock.retry_delay_ms(self._config.probe_timeout_ms * probe_timeouts)
        return min(wait_ms, self._config.node_timeout_ms / 3)  # A probe is forgotten after the node timeout.

    def raise_health_penalty(self) -> None:
        """Record a sign that this node itself is slow or losing datagrams."""
        self.health_penalty = min(HEALTH_PENALTY_MAX, self.health_penalty + 1)

    def forget(self, node: ClusterNode) -> None:
        """Clear all suspicion of `node`, because it has answered, failed, recovered or left."""
        self.unanswered.pop(node.id, None)
        self.refused.pop(node.id, None)
        self._rumored.discard(node.id)
        node.unanswered_since_ms = NEVER
        node.refused_at_ms = NEVER
        node.suspected = False

    def _begin_period(self, period_ms: float) -> None:
        config, now_ms = self._config, self._clock.now_ms
        self.next_probe_at_ms = max(self.next_probe_at_ms + period_ms, now_ms + period_ms / 2)
        horizon_ms = now_ms - config.node_timeout_ms
        pending = self._pending
        while pending:
            oldest = next(iter(pending))
            probe = pending[oldest]
            if probe.sent_at_ms > horizon_ms:
                break
            del pending[oldest]
            self._outbox.stats.probes_unanswered += 1
            if probe.relay is not None:
                self._relays.pop(probe.subject.id, None)

    def _probe_small_cluster(self, catch_up: Callable[[], None] | None) -> None:
        """Probe one member, or all of them at the first sign of trouble."""
        self._begin_period(self._config.probe_period_ms)
        suspects = self._overdue(2 * self._config.probe_timeout_ms)
        for node in _sample(self._rng, [*suspects, *self._view.failed.values()], SUSPECT_PROBES_MAX):
            self.probe(node)
        if suspects or catch_up is not None:
            self.probe_voters()
            return
        self._is_odd_period = not self._is_odd_period
        if not (self._is_odd_period and self._probe_primary()):
            self._probe_next_in_round()

    def _probe_large_cluster(self, catch_up: Callable[[], None] | None) -> None:
        """Probe samples, which bounds both a suspect's incoming traffic and the cost of dead members."""
        self._begin_period(self.period_ms())
        suspects, failed = self._overdue(self._timeout_ms(2)), self._view.failed
        for node in _sample(self._rng, suspects, SUSPECT_PROBES_MAX):
            self.probe(node)
        if failed and self._rng.random() < SMALL_CLUSTER_MAX * len(failed) / len(self._view.nodes):
            self.probe(_sample(self._rng, [*failed.values()], 1)[0])
        if catch_up is not None:
            catch_up()
        elif suspects and any(node.failed for node in self._view.member_index.replicas_of(self._myself.id)):
            self.probe_voters()  # That replica may return on the other side of a partition.
        else:
            heard_by_ms = self._clock.now_ms - 0.75 * self.period_ms()  # A replica sends a probe in every period.
            self.probe_some([node for node in self._successors() if node.heard_at_ms < heard_by_ms])
        self._probe_primary()
        self._is_odd_period = not self._is_odd_period
        is_quiet = self._clock.now_ms - self.heard_at_ms > self._config.probe_period_ms
        if self._is_odd_period or (is_quiet and self._view.is_serving()):
            self._probe_next_in_round()

    def align_probes(self) -> None:
        """Probe at multiples of the period, which lets the nodes of a host share their wakeups."""
        period_ms = self._config.probe_period_ms
        self.next_probe_at_ms = (self._clock.now_ms // period_ms + 1) * period_ms

    def period_ms(self) -> float:
        """Return the longest time between two ticks. Wakeups are most of what an idle node costs."""
        return self._config.probe_period_ms * (2 if self._view.is_large() else 1)

    def probe_voters(self) -> None:
        """Probe some voters. A voter also probes learners, because an unreachable one may have become a voter."""
        asked = self._view.voters() if self._myself.is_learner else self._view.member_index.members()
        self.probe_some(asked)

    def probe_some(self, asked: list[ClusterNode], count: int = CATCH_UP_PROBES_MAX) -> None:
        """Probe up to `count` of those that have no outstanding probe."""
        others = [node for node in asked if node.id not in self.unanswered and node is not self._myself]
        for node in _sample(self._rng, others, min(count, CATCH_UP_PROBES_MAX)):
            self.probe(node)

    def _overdue(self, silence_ms: float) -> list[ClusterNode]:
        """Return the members that are suspected or have not answered for `silence_ms`, longest silent first."""
        late = self.silent_for(silence_ms)
        return late + [node for node in islice(self.unanswered.values(), len(late), None) if node.suspected]

    def _probe_primary(self) -> bool:
        """Probe this replica's primary, if any, so that failover time does not grow with the cluster."""
        primary = self._view.my_primary()
        if primary is None or primary.failed:
            return False
        self.probe(primary)
        return True

    def _probe_next_in_round(self) -> None:
        for _ in range(2):
            while self._round:
                node = self._view.nodes.get(self._round.pop())
                if node is not None and node is not self._myself:
                    self.probe(node)
                    return
            self._round = sorted(self._view.nodes)
            self._rng.shuffle(self._round)

    def _escalate(self, sequence: int, *, again: bool) -> None:
        probe = self._pending.get(sequence)
        if probe is None:
            return
        subject = probe.subject
        if subject.unanswered_since_ms == NEVER or subject.suspected or subject.failed:
            return
        if probe.sent_at_ms < subject.unanswered_since_ms:
            return  # An indirect probe was answered, and the current silence began later.
        if not again and subject.id not in self._rumored:
            self._check_isolation(probe)
            self.raise_health_penalty()
            if self._acquire_alarm():
                for helper in self._view.member_index.pick(self._rng, INDIRECT_PROBES, self._is_responsive):
                    self._outbox.send_to(helper, Kind.PING_REQ, (sequence, bytes.fromhex(subject.id)))
                self.probe(subject)
            self._schedule_escalation(self._clock.now_ms + self.ack_timeout_ms(), sequence, again=True)
        else:
            self._suspect(subject, Evidence.SILENT)

    def _check_isolation(self, lost: _Probe) -> None:
        """Let a large cluster's primary that hears nothing probe a few members, and then all.

        At one probe per period, it would go on acknowledging writes long after it had been replaced.
        """
        if not self._view.is_serving() or not self._has_heard_nothing(lost.sent_at_ms):
            return
        if self._isolation_checked_at_ms <= self.heard_at_ms:
            self._isolation_checked_at_ms, count = self._clock.now_ms, ISOLATION_PROBES
        else:
            count = len(self._view.nodes) if lost.sent_at_ms >= self._isolation_checked_at_ms else 0
        for node in self._view.member_index.pick(self._rng, count, self._is_responsive):
            self.probe(node)

    def _has_heard_nothing(self, since_ms: float) -> bool:
        """Return whether a large cluster has been silent. In a small one, probes of all members show that."""
        return self._view.is_large() and self.heard_at_ms <= since_ms

    def _successors(self) -> list[ClusterNode]:
        """Return the live replicas, if this is a primary with slots in a large cluster."""
        if not self._view.is_large() or not self._view.is_serving():
            return []
        return [node for node in self._view.member_index.replicas_of(self._myself.id) if not node.failed]

    def _quorum_check_due_ms(self) -> float:
        """Return when to probe all members because a replica has fallen silent, or infinity.

        1. A partition leaves this primary in a minority, whose members it still hears. 2. The majority elects its
        replica. 3. The regular probes take seconds more to find a majority silent, and those seconds' writes are lost.
        """
        silent_since = [node.unanswered_since_ms for node in self._successors()]
        return min((ms + self._timeout_ms(1.5) for ms in silent_since if ms > self._all_probed_at_ms), default=inf)

    def _acquire_alarm(self) -> bool:
        return not self._view.is_large() or self._alarms.acquire(self._clock.now_ms)

    def _is_responsive(self, node: ClusterNode) -> bool:
        return node is not self._myself and node.id not in self.unanswered and not node.failed

    def _suspect(self, subject: ClusterNode, evidence: int) -> None:
        if subject.suspected or subject.failed:
            return
        subject.suspected = True
        subject.suspected_at_ms = self._clock.now_ms
        self._outbox.stats.suspicions += 1
        cause = "having failed" if evidence == Evidence.REFUSED else "being slow or down"
        self._outbox.log("notice", f"Suspecting node {subject.label} of {cause}.")
        origin = (subject.id not in self._rumored or len(self._view.nodes) > EAGER_ALL_MAX) and self._acquire_alarm()
        self._outbox.broadcast(self._suspect_rumor(subject, evidence), bytes.fromhex(subject.id), origin=origin)

    @staticmethod
    def _suspect_rumor(subject: ClusterNode, evidence: int = Evidence.SILENT) -> Rumor:
        return int(RumorKind.SUSPECT), bytes.fromhex(subject.id), subject.record.version, int(evidence)

    # Incoming messages

    def is_awaiting(self, node: ClusterNode, sequence: int) -> bool:
        """Return whether the given probe of `node` is still outstanding."""
        probe = self._pending.get(sequence)
        return probe is not None and probe.subject is node

    def _is_open(self, node: ClusterNode, sequence: int) -> bool:
        """Return whether `node` has answered neither the given probe nor anything else since."""
        since_ms = node.unanswered_since_ms
        return self.is_awaiting(node, sequence) and NEVER != since_ms <= self._pending[sequence].sent_at_ms

    def on_pong(self, sender: ClusterNode, message: Message) -> bool:
        """Handle a PONG, and return whether it was routine, so that no full update is needed.

        A PONG that matches no outstanding probe is ignored, because it may be a replay.
        """
        sequence = message.body[0]
        probe = self._pending.get(sequence)
        if probe is None or probe.subject is not sender:
            return False
        del self._pending[sequence]
        now_ms = self._clock.now_ms
        trip_ms = now_ms - probe.sent_at_ms
        self._outbox.stats.record_round_trip(sender, trip_ms)
        if sender.ping_sent_ms != NEVER:  # A member that resumes answers many probes, but counts only once.
            self._clock.record_round_trip(trip_ms)
            if not sender.failed and not self.evidence(sender):
                self._clock.record_delay(trip_ms)
        sender.contact_at_ms = now_ms
        sender.answered, sender.answered_digest = sequence, message.digest
        if message.digest == self._view.digest:
            sender.agreed = sequence
        else:
            sender.disagreed_at_ms = now_ms
        sender.ping_sent_ms = NEVER
        was_suspected = sender.suspected or sender.failed or sender.refused_at_ms != NEVER
        late = trip_ms >= self._config.probe_timeout_ms
        if self.health_penalty and trip_ms < self._clock.retry_delay_ms(self._config.probe_timeout_ms):
            self.health_penalty -= 1
        is_routine = not (was_suspected or late or probe.relay is not None or sender.reported_at_ms != NEVER)
        self._clear_suspicion(sender)
        if probe.relay is not None:
            requester, relayed = probe.relay
            self._relay(requester, relayed, sender, answered=True)
        if sender.failed:
            raw = bytes.fromhex(sender.id)
            fail = (int(RumorKind.FAIL), raw, sender.record.version)
            self._outbox.send_to(sender, Kind.GOSSIP, (), (fail,))
        return is_routine

    def on_ping_req(self, sender: ClusterNode, message: Message) -> None:
        sequence, raw = message.body
        subject = self._view.nodes.get(raw.hex())
        if subject is not None and subject is not self._myself:
            self.probe(subject, relay=(sender, sequence))

    def on_ping(self, sender: ClusterNode) -> None:
        """Probe a suspected or failed member that has sent a PING, which lets it refute the suspicion."""
        if not sender.suspected and not sender.failed:
            return
        if sender.source != sender.address:
            # If members have swapped addresses, the probe reaches a third one, which probes in turn, without end.
            if self._clock.now_ms < self._next_stray_probe_ms:
                return
            self._next_stray_probe_ms = self._clock.now_ms + self._config.probe_timeout_ms
        self.probe(sender)

    def on_busy(self, sender: ClusterNode, message: Message) -> None:
        """Treat a BUSY notice as a reply. The sender enforces `cluster-busy-timeout`."""
        sender.busy_at_ms = self._clock.now_ms
        if sender.ping_sent_ms != NEVER:
            self._clock.record_delay(self._clock.now_ms - sender.ping_sent_ms)
        if not sender.failed and sender.refused_at_ms == NEVER:
            self._clear_suspicion(sender)

    def on_relay(self, sender: ClusterNode, message: Message) -> None:
        sequence, raw, answered = message.body
        probe = self._pending.get(sequence)
        if answered and probe is not None and probe.subject.id == raw.hex():
            self._clear_suspicion(probe.subject)

    def on_suspicion(self, subject: ClusterNode, evidence: int) -> None:
        """Probe a member that a peer suspects, unless it has just answered.

        The rumor is passed on only if that probe fails too, so a false suspicion dies out. Reported silence is older
        than a reported refusal, so an older reply is enough to dismiss it.
        """
        if subject.failed or subject.id in self._rumored:
            return
        if subject.unanswered_since_ms == NEVER and subject.contact_at_ms != NEVER:
            config = self._config
            fresh_ms = self._timeout_ms(2) if evidence == Evidence.SILENT else config.probe_timeout_ms / 4
            if self._clock.now_ms - subject.contact_at_ms < fresh_ms:
                return
        self._rumored.add(subject.id)
        self.probe(subject)
        due_ms = self._clock.now_ms + self._timeout_ms(RUMOR_TIMEOUT_SHARE * (1 + self.health_penalty))
        self._schedule_escalation(due_ms, self.last_probe, again=False)

    def on_self_suspected(self) -> None:
        """Refute a suspicion of this node.

        Replies to the probes usually do that. But a long stall in a large cluster overflows the socket buffer, so this
        node then announces one new record version. Doing so for every suspicion would overload the cluster:
        1. A reply is late. 2. All members merge, relay and save the new record. 3. That makes more replies late.
        """
        self.probe_some(self._successors())  # They may be heard, and yet not hear this node.
        self.raise_health_penalty()
        if self._view.is_large() and self._clock.now_ms < self._refute_until_ms:
            self._refute_until_ms = NEVER
            self._records.change_self()

    def on_new_version(self, node: ClusterNode, *, has_restarted: bool) -> None:
        """In a large cluster, treat a suspect's new record version as a reply."""
        if self._view.is_large() and (has_restarted or (node.suspected and node.refused_at_ms == NEVER)):
            node.reported_at_ms = NEVER  # A report about an earlier version needs no withdrawal.
            self._clear_suspicion(node)

    def on_refused(self, address: Address, sequence: int, *, is_isolated: bool) -> None:
        """Handle an ICMP refusal of a datagram. `sequence` is that of the probe, or 0 for any other datagram.

        Only the refusal of a probe that the member has left unanswered is evidence. Any other causes a new probe.
        It counts only for members that this process has heard from. Others may not have been started yet.
        """
        subject = self._view.member_index.at(address)
        if subject is None or subject is self._myself or subject.failed or subject.heard_at_ms == NEVER:
            return
        is_first_refusal = subject.refused_at_ms == NEVER
        if not self._is_open(subject, sequence):
            if is_first_refusal:
                self.probe(subject)
            return
        if is_first_refusal and self._view.is_serving() and not self._view.is_large():
            self.probe_voters()  # If they refuse too, this primary is behind a firewall and must stop at once.
        subject.refused_at_ms = self._clock.now_ms
        self.refused[subject.id] = subject
        for relayed in self._relays.pop(subject.id, ()):
            probe = self._pending.pop(relayed, None)
            if probe is not None and probe.relay is not None:
                self._relay(probe.relay[0], probe.relay[1], subject, answered=False)
        self._suspect(subject, Evidence.REFUSED)
        self._report_if_due(subject, is_isolated=is_isolated)

    def on_report(self, sender: ClusterNode, message: Message) -> None:
        raw, version, evidence = message.body
        subject = self._view.nodes.get(raw.hex())
        if subject is None or subject is sender or subject.failed:
            return
        if evidence == Evidence.CLEAR:
            if subject.reports.pop(sender.id, None):
                self._outbox.log("verbose", f"Node {sender.label} reported node {subject.label} is back online.")
            return
        if evidence not in (Evidence.SILENT, Evidence.REFUSED) or subject is self._myself:
            return
        if sender.id not in subject.reports:
            self._outbox.log("verbose", f"Node {sender.label} reported node {subject.label} as not reachable.")
        subject.reports[sender.id] = (self._clock.now_ms, version)
        self._fail_on_majority(subject)

    # Verdicts

    def evidence(self, node: ClusterNode) -> Evidence:
        """Return this node's own evidence that `node` has failed."""
        if node.unanswered_since_ms == NEVER:
            return Evidence.CLEAR
        if node.refused_at_ms != NEVER:
            return Evidence.REFUSED
        if self._clock.now_ms - node.unanswered_since_ms >= self._config.node_timeout_ms:
            return Evidence.SILENT
        return Evidence.CLEAR

    def report_count(self, subject: ClusterNode) -> int:
        """Return the number of valid failure reports about `subject` from other voters."""
        oldest_ms = self._clock.now_ms - self._config.report_window_ms
        voters = self._view.voter_ids()
        return sum(
            reporter in voters and at_ms >= oldest_ms and version == subject.record.version
            for reporter, (at_ms, version) in subject.reports.items()
        )

    def _report_if_due(self, subject: ClusterNode, *, is_isolated: bool) -> None:
        """Report `subject` if there is evidence and no recent report, then check for a majority."""
        evidence = self.evidence(subject)
        if evidence is Evidence.CLEAR or subject.failed or is_isolated:
            return
        if self._view.is_large() and len(self._view.nodes) - len(self.refused) < self._view.majority():
            return  # Too few members are left to mark any as FAIL.
        is_deaf = self.health_penalty >= HEALTH_PENALTY_MUTE or self._has_heard_nothing(subject.unanswered_since_ms)
        if evidence is Evidence.SILENT and is_deaf:
            return
        now_ms = self._clock.now_ms
        paced_ms = self._clock.retry_delay_ms(REPORT_REPEAT_PER_SUBJECT_MS * len(self.unanswered))
        paced_ms = min(paced_ms, 0.75 * self._config.report_window_ms)  # A report is repeated before it expires.
        if now_ms - subject.reported_at_ms >= max(REPORT_REPEAT_MS, paced_ms):
            subject.reported_at_ms = now_ms
            self._report(subject, evidence)
            self._fail_on_majority(subject)

    def _fail_on_majority(self, subject: ClusterNode) -> None:
        if subject.failed:
            return
        if len(subject.reports) + 1 < self._view.majority():
            return
        count = self.report_count(subject)
        if self.evidence(subject) is not Evidence.CLEAR and self._myself.id in self._view.voter_ids():
            count += 1
        if count >= self._view.majority():
            self.mark_failed(subject, origin=True)

    def mark_failed(self, node: ClusterNode, *, origin: bool) -> None:
        """Mark the current version of another member as FAIL and spread that."""
        if node.failed:
            return
        self.set_failed(node, failed=True)
        raw = bytes.fromhex(node.id)
        self._outbox.broadcast((int(RumorKind.FAIL), raw, node.record.version), raw, origin=origin)
        self._outbox.persist_lazily()
        how = "quorum reached" if origin else "as reported by others"
        self._outbox.log("notice", f"Marking node {node.label} as failing ({how}).")

    def set_failed(self, node: ClusterNode, *, failed: bool) -> None:
        self._clock.mark_dirty()
        self._view.digest ^= node.digest
        node.failed = failed
        self._view.digest ^= node.digest
        if failed:
            if self._clock.now_ms - self._last_failure_ms > FAILURE_BURST_MS:
                self.pre_failure_epoch = self._view.current_epoch
            self._last_failure_ms = self._clock.now_ms
            node.failed_at_ms = self._clock.now_ms
            self._view.failed[node.id] = node
        else:
            node.failed_at_ms = NEVER
            self._view.failed.pop(node.id, None)
        self.forget(node)
        self._outbox.stats.failures += failed

    def _clear_suspicion(self, node: ClusterNode) -> None:
        self._outbox.stats.suspicions_refuted += node.suspected
        node.suspected_at_ms = NEVER
        self.forget(node)
        if node.reported_at_ms != NEVER:
            node.reported_at_ms = NEVER
            self._report(node, Evidence.CLEAR)

    def _report(self, subject: ClusterNode, evidence: int) -> None:
        body = (bytes.fromhex(subject.id), subject.record.version, int(evidence))
        for collector in collectors(self._view, subject):
            self._outbox.send_to(collector, Kind.REPORT, body)

    def _relay(self, requester: ClusterNode, sequence: int, subject: ClusterNode, *, answered: bool) -> None:
        self._outbox.send_to(requester, Kind.RELAY, (sequence, bytes.fromhex(subject.id), answered))


def _sample(rng: Rng, items: list[ClusterNode], count: int) -> list[ClusterNode]:
    """Return `count` random items, or the list itself if it has no more than that."""
    if len(items) <= count:
        return items
    pool = list(items)
    return [pool.pop(rng.randrange(len(pool))) for _ in range(count)]
