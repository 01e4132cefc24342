"""Reject replayed datagrams without clocks or persistent counters.

Each process numbers its datagrams under a random boot ID, which is part of its record. A datagram with any other boot
ID only triggers a challenge, which replayed datagrams cannot answer. A reply to an unverified address is never larger
than the request.
"""

from dataclasses import dataclass
from typing import Final

from ..detection.detector import Detector
from ..model.config import ClusterConfig
from ..model.errors import Dropped
from ..model.interfaces import Rng
from ..model.member import Address, ClusterNode
from ..model.messages import Kind, Message, RumorKind
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records
from .removals import Removals

WINDOW: Final = 62
"""How far datagrams may be reordered before they are dropped. The window's bitmap fits into a machine word."""
WINDOW_MASK: Final = (1 << WINDOW) - 1
BOOT_BIT = 1 << 60
"""Gives all boot IDs the same encoded size, as FIRST_SEQUENCE does for sequence numbers, so replies are no larger."""
CHALLENGE_TTL_MS = 2000
CHALLENGE_REPEAT_MS = 20
CHALLENGES_MAX = 4096
INTRODUCTION_MS = 60_000
"""How long a new node introduces itself to members that do not know it."""


@dataclass(slots=True)
class Challenge:
    nonce: int
    asked_at_ms: float
    expires_at_ms: float
    met_at: str = ""
    """The address that the MEET was sent to, if this challenge answers one."""
    peer_nonce: int = 0
    """The nonce of the peer's own challenge, which is answered once the peer is verified."""


def new_boot(rng: Rng) -> int:
    """Return a random boot ID."""
    return rng.getrandbits(60) | BOOT_BIT


class ReplayProtection:
    """Verifies that datagrams come from a live process and have not been seen before."""

    def __init__(
        self, config: ClusterConfig, rng: Rng, clock: Clock, view: ClusterView, outbox: Outbox, records: Records,
        detector: Detector, removals: Removals,
    ) -> None:  # fmt: skip
        self._config = config
        self._rng = rng
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._records = records
        self._detector = detector
        self._removals = removals
        self._challenges: dict[str, Challenge] = {}
        self._joined_at_ms: float | None = None

    @staticmethod
    def check_fresh(sender: ClusterNode, sequence: int) -> None:
        """Record a sequence number, or raise Dropped if it is a duplicate or too old."""
        ahead = sequence - sender.sequence
        if ahead > 0:
            sender.window = (sender.window & WINDOW_MASK >> ahead) << ahead | 1 if ahead < WINDOW else 1
            sender.sequence = sequence
        elif ahead <= -WINDOW or sender.window >> -ahead & 1:
            raise Dropped("replayed")
        else:
            sender.window |= 1 << -ahead

    @staticmethod
    def check_fresh_busy(sender: ClusterNode, sequence: int) -> None:
        """Like `check_fresh` for BUSY datagrams, which are signed in advance and so have their own numbers."""
        if sequence <= sender.busy_sequence:
            raise Dropped("replayed")
        sender.busy_sequence = sequence

    def mark_verified(self, node: ClusterNode, message: Message, source: Address) -> None:
        """Accept the sender of `message`, which answers a probe or a challenge, as the current process of `node`."""
        node.switch_boot(message.boot)
        node.sequence = max(node.sequence, message.sequence)  # A late answer must not reopen the numbers after it.
        node.window = WINDOW_MASK
        node.source = source
        node.heard_at_ms = self._clock.now_ms

    def reset(self) -> None:
        """Drop all open challenges, which belong to the cluster that this node is leaving."""
        self._challenges.clear()
        self._joined_at_ms = None

    def forget(self, node_id: str) -> None:
        """Drop the open challenge of a removed node, whose answer could complete an earlier MEET."""
        self._challenges.pop(node_id, None)

    def on_join(self) -> None:
        """Start the period in which this node introduces itself to other members."""
        self._joined_at_ms = self._clock.now_ms

    def admit(self, sender: ClusterNode | None, message: Message, source: Address) -> bool:
        """Challenge an unverified process, and return whether to handle its message (true only for a probe's reply).

        Raises:
            Dropped: If the sender is not a member and may not introduce itself.
        """
        self._clock.mark_dirty()
        if message.kind == Kind.CHALLENGE:
            self._on_unverified_challenge(sender, message, source)
            return False
        pending = self._challenges.get(message.sender)
        if sender is None:
            has_open_challenge = pending is not None and self._clock.now_ms < pending.expires_at_ms
            # A node without peers accepts new members only through MEET.
            only_by_meet = len(self._view.nodes) == 1 or not self._config.tags_prove_membership
            is_removed = self._removals.is_removed(message.sender)
            if is_removed and message.kind == Kind.PING and not self._view.slot_map.unassigned:
                # Its slots have other owners. Silence would let it take this member for dead, and go on serving.
                self._outbox.send_bare(source, Kind.CHALLENGE, (message.probe, True))
            if is_removed or (only_by_meet and not has_open_challenge):
                raise Dropped("unknown_sender")
            if only_by_meet:
                return False
            if pending is not None and not has_open_challenge:
                self._outbox.stats.dropped["unknown_sender"] += 1
        elif message.kind == Kind.PONG and self._detector.is_awaiting(sender, message.body[0]):
            self.mark_verified(sender, message, source)
            return True
        else:
            self._outbox.stats.dropped["unproved"] += 1
            if message.kind == Kind.PING:
                body = message.body[0], self.challenge(message.sender).nonce, sender.successor_epoch
                self._outbox.send_bare(source, Kind.PONG, body)
                return False
        if pending is None or self._clock.now_ms - pending.asked_at_ms >= CHALLENGE_REPEAT_MS:
            challenge = self.challenge(message.sender)
            challenge.asked_at_ms = self._clock.now_ms
            self._outbox.send_bare(source, Kind.CHALLENGE, (challenge.nonce, sender is None))
        return False

    def challenge(self, node_id: str, met_at: str = "") -> Challenge:
        """Return the open challenge for a node, creating it if necessary."""
        now_ms = self._clock.now_ms
        found = self._challenges.get(node_id)
        if found is None or now_ms >= found.expires_at_ms:
            ttl_ms = self._clock.stretch_fully_ms(CHALLENGE_TTL_MS)  # No delay of a new process has been measured.
            found = Challenge(self._rng.getrandbits(32) | 1, now_ms, now_ms + ttl_ms)
            self._challenges.pop(node_id, None)
            self._challenges[node_id] = found
            while len(self._challenges) > CHALLENGES_MAX:
                del self._challenges[next(iter(self._challenges))]
        found.met_at = met_at or found.met_at
        return found

    def _on_unverified_challenge(self, sender: ClusterNode | None, message: Message, source: Address) -> None:
        nonce, is_unknown_to_sender = message.body
        if not is_unknown_to_sender:
            self._outbox.send_bare(source, Kind.PROOF, (nonce,))
        elif sender is not None and sender.address is not None and self._is_newcomer():
            challenge = self.challenge(sender.id)
            challenge.peer_nonce = nonce
            self._outbox.send_bare(sender.address, Kind.CHALLENGE, (challenge.nonce, False))

    def _is_newcomer(self) -> bool:
        joined_at_ms = self._joined_at_ms
        return joined_at_ms is not None and self._clock.now_ms - joined_at_ms < INTRODUCTION_MS

    def on_challenge(self, sender: ClusterNode, message: Message) -> None:
        """Answer a verified member that does not know this process or this node yet."""
        nonce, is_unknown_to_sender = message.body
        if not is_unknown_to_sender or self._is_newcomer():
            self.answer(nonce, sender.source)

    def answer(self, nonce: int, address: Address) -> None:
        """Answer a challenge with a PROOF that carries this node's record."""
        introduction = (int(RumorKind.RECORD), self._records.introduction())
        self._outbox.send(address, Kind.PROOF, (nonce,), (introduction,))

    def take_challenge(self, message: Message) -> Challenge:
        """Close and return the challenge that a PROOF answers, or raise Dropped."""
        challenge = self._challenges.get(message.sender)
        if challenge is None or challenge.nonce != message.body[0] or self._clock.now_ms >= challenge.expires_at_ms:
            raise Dropped("unproved")
        del self._challenges[message.sender]
        return challenge
