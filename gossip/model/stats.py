"""Bus statistics for CLUSTER INFO and INFO. Recording is cheap and memory use is bounded."""

from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from .messages import Kind

if TYPE_CHECKING:
    from .member import ClusterNode

_SUB_BITS: Final = 3
"""Each power of two has eight buckets, so quantiles are accurate to 12.5%."""


class RoundTrips:
    """A logarithmic histogram of probe round-trip times."""

    __slots__ = ("buckets", "count", "max_ms", "min_ms", "sum_ms")

    def __init__(self) -> None:
        self.buckets: dict[int, int] = {}
        self.count = 0
        self.sum_ms = self.max_ms = self.min_ms = 0.0

    def add(self, trip_ms: float) -> None:
        self.sum_ms += trip_ms
        if trip_ms > self.max_ms:
            self.max_ms = trip_ms
        if trip_ms < self.min_ms or not self.count:
            self.min_ms = trip_ms
        self.count += 1
        microseconds = int(trip_ms * 1000)
        shift = max(0, microseconds.bit_length() - 1 - _SUB_BITS)
        bucket = (shift << _SUB_BITS) + (microseconds >> shift)
        self.buckets[bucket] = self.buckets.get(bucket, 0) + 1

    @property
    def mean_ms(self) -> float:
        return self.sum_ms / self.count if self.count else 0.0

    def quantile_ms(self, share: float) -> float:
        """Return the given quantile, such as 0.99, or 0 if there are no samples."""
        wanted = self.count * share
        seen = 0
        for bucket in sorted(self.buckets):
            seen += self.buckets[bucket]
            if seen >= wanted:
                shift = max(0, (bucket >> _SUB_BITS) - 1)
                upper = ((bucket - (shift << _SUB_BITS)) + 1 << shift) / 1000
                return min(upper, self.max_ms)
        return 0.0


@dataclass(slots=True)
class ElectionRecord:
    """An election in which this node was a candidate. `outcome` is running, won, refused or abandoned."""

    epoch: int
    started_ms: float
    outcome: str = "running"
    votes: int = 0
    ended_ms: float | None = None


@dataclass(slots=True)
class FailoverRecord:
    """The timeline of this node's promotion. `kind` is automatic, manual, forced or takeover.

    `stages` holds timestamps. A manual failover starts with requested, paused and caught_up, and an automatic one with
    suspected and failed. Both continue with election, elected, promoted and first_write.
    """

    kind: str
    primary_id: str
    epoch: int
    votes: int
    stages: dict[str, float] = field(default_factory=dict)


def _by_kind() -> list[int]:
    return [0] * (max(Kind) + 1)


@dataclass(slots=True)
class BusStats:
    """Counters since the start of the process. The lists are indexed by message kind. The driver counts the bytes."""

    sent: list[int] = field(default_factory=_by_kind)
    received: list[int] = field(default_factory=_by_kind)
    sent_bytes: list[int] = field(default_factory=_by_kind)
    received_bytes: list[int] = field(default_factory=_by_kind)
    dropped: Counter[str] = field(default_factory=Counter)
    round_trips: RoundTrips = field(default_factory=RoundTrips)
    probes_unanswered: int = 0
    suspicions: int = 0
    suspicions_refuted: int = 0
    failures: int = 0
    elections: int = 0
    election_outcomes: Counter[str] = field(default_factory=Counter)
    last_election: ElectionRecord | None = None
    promotions: int = 0
    last_failover: FailoverRecord | None = None
    syncs: int = 0
    sync_sent_bytes: int = 0
    sync_received_bytes: int = 0
    fsyncs_ms: list[int] = field(default_factory=lambda: [0, 0, 0])

    @property
    def fsync_ms(self) -> int:
        """How long an fsync takes: the median of the last three saves of nodes.conf, which the driver times."""
        return sorted(self.fsyncs_ms)[1]

    def reset_round_trips(self) -> None:
        self.round_trips = RoundTrips()
        self.probes_unanswered = 0

    def record_round_trip(self, node: ClusterNode, trip_ms: float) -> None:
        """Record a reply to a direct probe."""
        self.round_trips.add(trip_ms)
        node.rtt_ms = node.rtt_ms * 0.875 + trip_ms * 0.125 if node.rtt_ms else trip_ms
        if trip_ms > node.rtt_max_ms:
            node.rtt_max_ms = trip_ms
        if trip_ms < node.rtt_min_ms or not node.rtt_min_ms:
            node.rtt_min_ms = trip_ms

    def record_election_start(self, epoch: int, now_ms: float) -> None:
        self.elections += 1
        self.last_election = ElectionRecord(epoch, now_ms)

    def record_election_end(self, outcome: str, votes: int, now_ms: float) -> None:
        """Record the outcome of the running election, if any."""
        election = self.last_election
        if election is not None and election.ended_ms is None:
            election.outcome, election.votes, election.ended_ms = outcome, votes, now_ms
            self.election_outcomes[outcome] += 1
