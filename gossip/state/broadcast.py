"""The queue of rumors that this node spreads.

A rumor is first sent eagerly: to all members of a small cluster, or to a few that relay it in a large one. It is then
piggybacked on O(log n) later datagrams. Anti-entropy repairs whatever is still lost.

Eager sends are rate-limited, so that the rumors of a mass failure are batched into fewer datagrams.
"""

from collections.abc import Iterable
from itertools import islice
from math import ceil, inf, log10
from typing import Final

from ..model.messages import RUMORS_MAX_BYTES, Rumor, RumorKind, rumor_size
from .rate_limit import RateLimit

EAGER_ALL_MAX: Final = 24
"""Up to this cluster size, the origin of a rumor sends it to every member."""
ORIGIN_FANOUT: Final = 8
ORIGIN_BURST: Final = 32
ORIGIN_ROUND_MS: Final = 5.0
"""The interval between eager rounds after a burst. A round is one datagram to several members."""
RELAY_FANOUT: Final = 4
RELAY_BURST: Final = 4
RELAY_ROUND_MS: Final = 200.0
"""Far longer than ORIGIN_ROUND_MS, because every member relays every rumor."""
RELAY_BACKLOG: Final = 40
"""This many rumors fill a datagram, so that waiting for more would save nothing."""
RELAY_ROUND_TRIPS: Final = 8
"""The least interval between relayed rounds, in round trips, so that they slow down under load."""
RETRANSMIT_FACTOR = 4
QUEUE_MAX = 4096
"""The oldest rumors beyond this number are dropped and left to anti-entropy."""


class _QueuedRumor:
    __slots__ = ("key", "left", "rumor", "size")

    def __init__(self, key: tuple[int, bytes], rumor: Rumor, left: int) -> None:
        self.key = key
        self.rumor = rumor
        self.size = rumor_size(rumor)
        self.left = left


class _EagerQueue:
    def __init__(self, fanout: int, limit: RateLimit) -> None:
        self.fanout = fanout
        self.limit = limit
        self.waiting: dict[tuple[int, bytes], Rumor] = {}


class BroadcastQueue:
    """The pending rumors. A new one replaces an older one of the same kind and subject."""

    def __init__(self) -> None:
        self._queue: dict[tuple[int, bytes], _QueuedRumor] = {}
        self._originated = _EagerQueue(ORIGIN_FANOUT, RateLimit(ORIGIN_BURST, ORIGIN_ROUND_MS))
        self._relayed = _EagerQueue(RELAY_FANOUT, RateLimit(RELAY_BURST, RELAY_ROUND_MS))

    def enqueue(self, rumor: Rumor, subject: bytes, members: int, *, origin: bool) -> None:
        """Queue a rumor about `subject` for piggybacking and, if appropriate, for the next eager round."""
        key = (rumor[0], subject)
        self._queue.pop(key, None)
        if rumor[0] == RumorKind.FAIL:
            self._drop((int(RumorKind.SUSPECT), subject))
        transmissions = RETRANSMIT_FACTOR * ceil(log10(members + 1))
        self._queue[key] = _QueuedRumor(key, rumor, transmissions)
        while len(self._queue) > QUEUE_MAX:
            self._drop(next(iter(self._queue)))
        if origin:
            self._originated.waiting[key] = rumor
        elif members > EAGER_ALL_MAX:
            self._relayed.waiting[key] = rumor

    def clear(self) -> None:
        """Drop all rumors, so that they cannot reach another cluster after CLUSTER RESET."""
        for waiting in (self._queue, self._originated.waiting, self._relayed.waiting):
            waiting.clear()

    def _drop(self, key: tuple[int, bytes]) -> None:
        self._queue.pop(key, None)
        self._originated.waiting.pop(key, None)
        self._relayed.waiting.pop(key, None)

    def piggyback(self) -> tuple[Rumor, ...]:
        """Return the rumors for one datagram, least recently sent first."""
        if not self._queue:
            return ()
        picked: list[_QueuedRumor] = []
        free_bytes = RUMORS_MAX_BYTES
        for entry in self._queue.values():
            free_bytes -= entry.size
            if free_bytes < 0:
                break
            picked.append(entry)
        for entry in picked:
            del self._queue[entry.key]
            entry.left -= 1
            if entry.left > 0:
                self._queue[entry.key] = entry
            else:
                self._relayed.waiting.pop(entry.key, None)
        return tuple([entry.rumor for entry in picked])

    def take_eager(self, now_ms: float, round_trip_ms: float = 0.0) -> list[tuple[int, tuple[Rumor, ...]]]:
        """Return the eager rounds that may be sent now, each as its fan-out and the rumors of one datagram."""
        rounds: list[tuple[int, tuple[Rumor, ...]]] = []
        relay_ms = RELAY_ROUND_MS if len(self._relayed.waiting) < RELAY_BACKLOG else ORIGIN_ROUND_MS
        relay_ms = max(relay_ms, RELAY_ROUND_TRIPS * round_trip_ms)
        for queue, cost_ms in ((self._originated, ORIGIN_ROUND_MS), (self._relayed, relay_ms)):
            while queue.waiting and queue.limit.acquire(now_ms, cost_ms):
                rumors = fit_in_datagram(queue.waiting.values())
                for key in list(islice(queue.waiting, len(rumors))):
                    del queue.waiting[key]
                rounds.append((queue.fanout, rumors))
        return rounds

    def deadline_ms(self) -> float:
        """Return when the next delayed eager round is due."""
        originated, relayed = self._originated, self._relayed
        return min(
            originated.limit.due_ms if originated.waiting else inf, relayed.limit.due_ms if relayed.waiting else inf
        )


def fit_in_datagram(rumors: Iterable[Rumor]) -> tuple[Rumor, ...]:
    """Return the leading rumors that fit into one datagram, and at least one."""
    picked: list[Rumor] = []
    free_bytes = RUMORS_MAX_BYTES
    for rumor in rumors:
        free_bytes -= rumor_size(rumor)
        if free_bytes < 0 and picked:
            break
        picked.append(rumor)
    return tuple(picked)
