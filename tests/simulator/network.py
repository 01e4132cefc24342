"""The simulated network, which loses, duplicates, delays and refuses datagrams, and carries syncs.

A sync is an anti-entropy exchange of two nodes' cluster state over TCP. A refused datagram is one that the sender sees
fail, as with an ICMP port-unreachable error.

Messages are passed as objects. One in SAMPLE_EVERY, and any that might be too large, is also encoded and decoded.
"""

from collections.abc import Iterable
from heapq import heappush
from math import inf
from typing import TYPE_CHECKING, Final

from pyredis_cluster.gossip.membership.anti_entropy import SyncExchange
from pyredis_cluster.gossip.model.effects import Send, Sync
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import Address
from pyredis_cluster.gossip.model.messages import (
    RUMORS_MAX_BYTES,
    Keyring,
    Kind,
    Message,
    Rumor,
    decode,
    encode,
    rumor_size,
)

from .cpu import RECEIVE_MS, RUMOR_MS, SEND_MS
from .faults import DATAGRAM_FAULTS, Faults
from .prng import WORD_BITS, Prng

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode

DELAYS_MS = (0.1, 1.0)
"""The range of the network delay without faults."""
REORDERED_MS = (1.0, 20.0)
TAIL_MIN_MS = 5.0
DELAY_FAULT_MAX_MS = 10_000.0
TAIL_EXPONENT = -1 / 1.1
"""The "delay" fault has a Pareto distribution with alpha 1.1, so a few datagrams take seconds."""
SOCKET_BUFFER_MAX = 256
"""How many datagrams are queued for a paused process."""
SAMPLE_EVERY: Final = 256
RUMORS_UNMEASURED_MAX: Final = 4
"""This many rumors always fit into a datagram, unless one is a full member record."""
_AUTH_ACK: Final = int(Kind.AUTH_ACK)
_AUTH_REQUEST: Final = int(Kind.AUTH_REQUEST)
_EPOCH_REQUEST: Final = int(Kind.EPOCH_REQUEST)
_REPORT: Final = int(Kind.REPORT)


class Network:
    """Carries the hosts' datagrams and syncs, subject to faults and partitions."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._rng = Prng(simulation.rng.draw())
        self._keyring = Keyring([b"simulation"])
        self._cut_until_ms = 0.0
        """When the last partition ends."""
        self._by_ip: dict[str, SimNode] = {}
        """All hosts use the same port."""
        self._rejects_until_ms = 0.0
        self._thresholds = (0, 0, 0, 0)
        """The cumulative random thresholds for loss, duplication, reordering and delay."""
        self.in_flight: list[tuple[float, int, SimNode, SimNode, Message]] = []
        """A heap of (arrival time, sequence number, source, target, message)."""
        self.delays_ms = DELAYS_MS
        self.messages = 0
        self._last_fitting_rumors: tuple[Rumor, ...] = ()
        """The last rumors that were found to fit into a datagram."""
        self.fault_counts: dict[str, int] = {}
        """The number of datagrams hit by each fault."""

    def connect(self, host: SimNode) -> None:
        self._by_ip[host.ip] = host

    def set_faults(self, faults: Faults) -> None:
        share = 0.0
        thresholds = []
        for name in DATAGRAM_FAULTS:
            share += getattr(faults, name)
            thresholds.append(int(share * (1 << WORD_BITS)))
        lost, repeated, reordered, delayed = thresholds
        self._thresholds = (lost, repeated, reordered, delayed)

    # Partitions

    def reachable(self, source: SimNode, target: SimNode) -> bool:
        """Return whether traffic from `source` reaches `target`."""
        now_ms = self._simulation.now_ms
        return now_ms >= self._cut_until_ms or source.cut_off_from.get(target, 0.0) <= now_ms

    def cut(self, sources: Iterable[SimNode], targets: Iterable[SimNode], until_ms: float) -> None:
        targets = list(targets)
        self._cut_until_ms = max(self._cut_until_ms, until_ms)
        for source in sources:
            for target in targets:
                source.cut_off_from[target] = until_ms

    def reject(self, observers: Iterable[SimNode], node: SimNode, until_ms: float) -> None:
        """Make a firewall refuse the datagrams from `observers` to `node`."""
        self._rejects_until_ms = max(self._rejects_until_ms, until_ms)
        for observer in observers:
            observer.refused_by[node] = until_ms

    def refused(self, source: SimNode, target: SimNode) -> bool:
        """Return whether a firewall refuses the datagrams from `source` to `target`."""
        now_ms = self._simulation.now_ms
        return now_ms < self._rejects_until_ms and source.refused_by.get(target, 0.0) > now_ms

    def heal(self) -> None:
        for host in self._by_ip.values():
            for ends_ms in (host.cut_off_from, host.refused_by):
                for other, end_ms in ends_ms.items():
                    ends_ms[other] = min(end_ms, self._simulation.now_ms)
        self._cut_until_ms = self._rejects_until_ms = 0.0

    # Datagrams

    def transmit(self, source: SimNode, send: Send) -> None:
        """Check a datagram and send it."""
        self.messages = count = self.messages + 1
        source.process.spend(SEND_MS)
        message = send.message
        kind = message.kind
        if message.rumors or not count % SAMPLE_EVERY:
            self._check_encoding(message, count)
        if kind == _AUTH_ACK:
            source.check_vote(send.address, message.body[0])
        elif kind in (_AUTH_REQUEST, _EPOCH_REQUEST):
            source.check_candidacy(message.body[0])
        elif kind == _REPORT:
            self._simulation.audits.on_report(source, message.body)
        target = self._by_ip.get(send.address[0])
        if target is not None and self.reachable(source, target):
            self._carry(source, target, message)

    def _carry(self, source: SimNode, target: SimNode, message: Message, *, copy: bool = False) -> None:
        """Apply the faults to a datagram and schedule its arrival. A `copy` is not duplicated again."""
        simulation = self._simulation
        rng = self._rng
        low, high = self.delays_ms
        arrival_ms = simulation.now_ms + source.process.spent_ms + low + (high - low) * rng.random()
        roll = rng.draw()
        if roll < self._thresholds[3] and not (copy and roll < self._thresholds[1]):
            arrival_ms = self._apply_fault(source, target, message, roll, arrival_ms)
            if arrival_ms == inf:
                return
        if simulation.now_ms < self._rejects_until_ms and self.refused(source, target):
            self._count("false refusal", source, target)
            simulation.at(arrival_ms, self._refuse, source, target.address, message.probe)
            return
        simulation.sequence += 1
        heappush(self.in_flight, (arrival_ms, simulation.sequence, source, target, message))

    def _apply_fault(self, source: SimNode, target: SimNode, message: Message, roll: int, arrival_ms: float) -> float:
        """Apply one fault, and return the new arrival time, or infinity if the datagram is lost."""
        lost, repeated, reordered, _ = self._thresholds
        if roll < lost:
            self._count("loss", source, target)
            return inf
        if roll < repeated:
            self._count("duplication", source, target)
            self._carry(source, target, message, copy=True)
            return arrival_ms
        if roll < reordered:
            self._count("reordering", source, target)
            return arrival_ms + self._rng.uniform(*REORDERED_MS)
        self._count("delay", source, target)
        tail_ms: float = TAIL_MIN_MS * (self._rng.uniform(0.0, 1.0) + 1e-9) ** TAIL_EXPONENT
        return self._simulation.now_ms + min(tail_ms, DELAY_FAULT_MAX_MS)

    def _delay_ms(self) -> float:
        return self._rng.uniform(*self.delays_ms)

    def _count(self, fault: str, source: SimNode, target: SimNode) -> None:
        self.fault_counts[fault] = self.fault_counts.get(fault, 0) + 1
        self._simulation.trace_fault(source, fault, target)

    def _check_encoding(self, message: Message, count: int) -> None:
        if not count % SAMPLE_EVERY or not self._can_fit_datagram(message.rumors):
            decoded = decode(encode(message, self._keyring), self._keyring)
            assert decoded == message, f"{message} became {decoded}"

    def _can_fit_datagram(self, rumors: tuple[Rumor, ...]) -> bool:
        if rumors is self._last_fitting_rumors:
            return True  # The same rumors are sent to several members in a row.
        may_be_too_large = len(rumors) > RUMORS_UNMEASURED_MAX or any(len(rumor) == 2 for rumor in rumors)
        if may_be_too_large and sum(rumor_size(rumor) for rumor in rumors) > RUMORS_MAX_BYTES:
            return False
        self._last_fitting_rumors = rumors
        return True

    def arrive(self, source: SimNode, target: SimNode, message: Message) -> None:
        if target.core is None:
            if source.running and not target.gone and self.reachable(target, source):
                arrival_ms = self._simulation.now_ms + self._delay_ms()
                self._simulation.at(arrival_ms, self._refuse, source, target.address, message.probe)
        elif target.stopped:
            if len(target.backlog) < SOCKET_BUFFER_MAX:
                target.backlog.append((source.address, message))
        else:
            self.deliver(target, source.address, message)

    def deliver(self, target: SimNode, source: Address, message: Message) -> None:
        """Pass a datagram to the target's core."""
        core = target.core
        assert core is not None
        target.process.spend(RECEIVE_MS + RUMOR_MS * len(message.rumors))
        self._simulation.trace_message(target, message)
        if message.kind == _AUTH_ACK:
            self._simulation.audits.on_vote(target, message.sender, message.body[0])
        try:
            core.receive(message, source, target.clock())
        except Dropped as dropped:
            assert dropped.reason in ("unknown_sender", "replayed", "unproved", "own"), dropped.reason
            core.stats.dropped[dropped.reason] += 1
        target.apply_unless_batching()

    def _refuse(self, source: SimNode, address: Address, probe: int) -> None:
        self._simulation.cpu.submit_datagram(source, self._read_refusal, source, address, probe)

    def _read_refusal(self, source: SimNode, address: Address, probe: int) -> None:
        if source.running and source.core is not None:
            source.process.spend(RECEIVE_MS)
            source.core.on_refused(address, probe, source.clock())
            source.apply_unless_batching()

    # Syncs

    def synchronise(self, source: SimNode, sync: Sync) -> None:
        target = self._by_ip.get(sync.address[0])
        if target is None or source.core is None:
            return
        initiator_side = source.core.start_exchange(self._keyring, initiator=True)
        data = initiator_side.start()
        source.process.spend_on_full_state(len(source.core.nodes))
        self._simulation.at(
            self._simulation.now_ms + self._delay_ms(), self._accept, source, target, initiator_side, data
        )

    def _accept(self, source: SimNode, target: SimNode, initiator_side: SyncExchange, data: bytes) -> None:
        if target.running and target.core is not None and self.reachable(source, target):
            responder_side = target.core.start_exchange(self._keyring, initiator=False)
            self._simulation.cpu.submit_task(
                target, self._deliver_frame, source, target, initiator_side, responder_side, data
            )

    def _deliver_frame(
        self, source: SimNode, target: SimNode, mine: SyncExchange, theirs: SyncExchange, data: bytes
    ) -> None:
        """Deliver a sync frame to `target`, and schedule the delivery of its reply."""
        is_same_process = target.core is not None and theirs.view is target.core.view
        alive = target.running and is_same_process and self.reachable(source, target)
        if not alive or not data:
            return
        target.process.spend_on_full_state(len(theirs.view.nodes))
        try:
            answer = theirs.feed(data, target.clock())
        except Dropped:
            return
        self._simulation.trace_event(target, "syncs", str(source.index))
        target.apply()
        due_ms = self._simulation.now_ms + self._delay_ms()
        self._simulation.at(
            due_ms, self._simulation.cpu.submit_task, source, self._deliver_frame, target, source, theirs, mine, answer
        )
