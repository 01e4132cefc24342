"""Everything that leaves the core: effects, datagrams, rumors and requests to save nodes.conf."""

from collections.abc import Callable
from itertools import count
from math import inf
from typing import Any, Final

from ..model.deltas import record_rumor
from ..model.effects import Effect, Log, Persist, Send, SlotMapChanged, Sync
from ..model.interfaces import Rng
from ..model.member import Address, ClusterNode
from ..model.messages import Kind, Message, Rumor
from ..model.position import CopyStatus
from ..model.stats import BusStats
from ..model.view import ClusterView
from .broadcast import EAGER_ALL_MAX, BroadcastQueue
from .clock import Clock

PERSIST_LAZY_MS: Final = 500
PERSIST_LAZY_LARGE_MS: Final = 2000
"""The longest delay before peers' records are saved. Votes, epochs and local changes are saved at once."""
FIRST_SEQUENCE = 1 << 32
_PONG: Final = int(Kind.PONG)
_GOSSIP: Final = int(Kind.GOSSIP)
_BUSY: Final = int(Kind.BUSY)
_MEET: Final = int(Kind.MEET)
_MEET_PONG: Final = int(Kind.MEET_PONG)


class Outbox:
    """Orders the effects, so that state is saved before it is sent. `copy_status` is called for each header."""

    def __init__(self, rng: Rng, clock: Clock, view: ClusterView, copy_status: Callable[[], CopyStatus]) -> None:
        self._rng = rng
        self._clock = clock
        self._view = view
        self._myself = view.myself
        self._copy_status = copy_status
        self.rumors = BroadcastQueue()
        self.stats = BusStats()
        self._persist_now = self._persist_durably = False
        self._persist_by_ms = inf
        self._saved_digest = -1
        self.affects_data_plane = False
        """Whether the effects must be applied before the next input. Until then, a driver may batch inputs."""
        self._effects: list[Effect] = []
        self._sends: list[Effect] = []
        self._syncs: list[Sync] = []
        self._sequences = count(FIRST_SEQUENCE + 1)
        self._busy_sequences = count(1)

    def emit(self, effect: Effect) -> None:
        self._clock.mark_dirty()
        self.affects_data_plane |= not isinstance(effect, SlotMapChanged)  # No command runs during a batch.
        self._effects.append(effect)

    def log(self, level: str, text: str) -> None:
        self._effects.append(Log(level, text))

    def persist(self, *, durable: bool = True) -> None:
        """Save nodes.conf before any other pending effect."""
        self._clock.mark_dirty()
        self._persist_now = True
        self._persist_durably |= durable

    def persist_records(self) -> None:
        """Like `persist`, unless the last save was durable and had the current records."""
        if self._saved_digest != self._view.digest:
            self.persist()

    def persist_lazily(self) -> None:
        self._clock.mark_dirty()
        delay_ms = PERSIST_LAZY_LARGE_MS if self._view.is_large() else PERSIST_LAZY_MS
        self._persist_by_ms = min(self._persist_by_ms, self._clock.now_ms + delay_ms)

    def send(self, address: Address, kind: int, body: tuple[Any, ...], rumors: tuple[Rumor, ...] | None = None) -> None:
        """Queue a datagram. Without explicit `rumors`, queued ones are piggybacked on it."""
        is_handshake = kind in (_MEET, _MEET_PONG)
        if rumors is None:
            rumors = () if is_handshake else self.rumors.piggyback()
        copy = None if is_handshake else self._copy_status()
        self._send(address, kind, self._view.current_epoch, self._view.digest, copy, body, rumors)

    def send_bare(self, address: Address, kind: int, body: tuple[Any, ...]) -> None:
        """Queue a minimal reply to an unverified address, so that the bus cannot amplify traffic."""
        epoch, digest = (self._view.current_epoch, self._view.digest) if kind == _PONG else (0, 0)
        self._send(address, kind, epoch, digest, None, body, ())

    def _send(
        self, address: Address, kind: int, epoch: int, digest: int, copy: CopyStatus | None, body: tuple[Any, ...],
        rumors: tuple[Rumor, ...],
    ) -> None:  # fmt: skip
        sender = self._myself.record.id
        message = Message(kind, sender, self._view.boot, next(self._sequences), epoch, digest, copy, body, rumors)
        self.stats.sent[kind] += 1
        self._sends.append(Send(address, message))

    def busy_notice(self) -> Message:
        """Return a datagram that says that this node is alive, although it does not answer.

        It may be sent at any later time, but not after one that was created later.
        """
        return Message(_BUSY, self._myself.id, self._view.boot, next(self._busy_sequences), 0, 0, None, ())

    def send_to(
        self, node: ClusterNode, kind: int, body: tuple[Any, ...], rumors: tuple[Rumor, ...] | None = None
    ) -> None:
        if node.address is not None:
            self.send(node.address, kind, body, rumors)

    def request_sync(self, node: ClusterNode, address: Address | None = None) -> None:
        """Exchange states with a member, by default at its known address."""
        address = address or node.address
        if address is not None:
            self._clock.mark_dirty()
            self._syncs.append(Sync(address, node.id))

    def announce(self, node: ClusterNode, *, origin: bool) -> None:
        self.broadcast(record_rumor(node), bytes.fromhex(node.id), origin=origin)

    def broadcast(self, rumor: Rumor, subject: bytes, *, origin: bool) -> None:
        """Spread a rumor about the member with the raw ID `subject`. `origin` means that it starts at this node."""
        self._clock.mark_dirty()
        self.rumors.enqueue(rumor, subject, len(self._view.nodes), origin=origin)

    def _send_eagerly(self) -> None:
        for fanout, rumors in self.rumors.take_eager(self._clock.now_ms, self._clock.round_trip_ms):
            peers = len(self._view.nodes) if len(self._view.nodes) <= EAGER_ALL_MAX else fanout
            for node in self._view.member_index.pick(
                self._rng, peers, lambda node: node is not self._myself and not node.failed
            ):
                self.send_to(node, _GOSSIP, (), rumors)

    def deadline_ms(self) -> float:
        return min(self._persist_by_ms, self.rumors.deadline_ms())

    def take_routine(self) -> list[Effect]:
        """Return the effects of inputs that have changed nothing."""
        sends, self._sends = self._sends, []
        if self._effects:  # Only log lines.
            sends, self._effects = self._effects + sends, []
        return sends

    def take_all(self, snapshot: Callable[[], Callable[[], str]]) -> list[Effect]:
        """Return all effects in execution order. `snapshot` is called if nodes.conf has to be saved."""
        self._send_eagerly()
        effects = self._effects
        if self._persist_now or self._clock.now_ms >= self._persist_by_ms:
            effects.insert(0, Persist(snapshot(), durable=self._persist_durably, is_required=self._persist_now))
            self._saved_digest = self._view.digest if self._persist_durably else -1
            self._persist_now = self._persist_durably = False
            self._persist_by_ms = inf
        effects += self._sends
        effects += self._syncs
        self._effects, self._sends, self._syncs = [], [], []
        self.affects_data_plane = False
        return effects
