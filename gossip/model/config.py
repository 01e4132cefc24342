"""The configuration of the cluster core, and the timeouts derived from it.

The derived periods scale with the node timeout, so that several probes always fit into it.
"""

from dataclasses import dataclass
from typing import Final

PROBE_PERIOD_MAX_MS: Final = 200.0
PROBE_PERIOD_MIN_MS: Final = 10.0
REJOIN_DELAY_MIN_MS = 500
REJOIN_DELAY_MAX_MS = 5000
MEET_TIMEOUT_MIN_MS = 15_000


@dataclass(slots=True)
class ClusterConfig:
    """The directives that the core reads. The driver updates them on CONFIG SET."""

    node_timeout_ms: int = 2000
    tags_prove_membership: bool = True
    """Whether the cluster has a secret, so that a valid tag is enough for a new node to introduce itself."""
    require_full_coverage: bool = True
    allow_replica_migration: bool = True
    migration_barrier: int = 1
    replica_no_failover: bool = False
    replica_validity_factor: int = 10
    repl_ping_replica_period_ms: int = 10_000
    announce_ip: str = ""
    """The address that the configuration fixes, or "" if the node learns it from its peers."""
    unsharded_databases: int = 0
    """The bitmap of unsharded databases that applies until the cluster has agreed on one."""
    sync_durability: bool = False
    """Whether a cluster that this node founds replicates synchronously."""
    min_sync_replicas: int = 0
    allow_data_loss: bool = False
    """Whether admin commands may break the guarantee of synchronous replication."""
    tls_replication: bool = False
    """Whether replicas connect to their primary's TLS port."""

    @property
    def probe_period_ms(self) -> float:
        """The interval between regular probes."""
        return _probe_period_ms(self.node_timeout_ms)

    @property
    def probe_timeout_ms(self) -> float:
        """The time after which a probe is repeated, directly and through other members."""
        return _probe_period_ms(self.node_timeout_ms) / 2

    @property
    def report_window_ms(self) -> float:
        """How long a failure report stays valid. As in Redis, twice the node timeout."""
        return self.node_timeout_ms * 2

    @property
    def quorum_timeout_ms(self) -> float:
        """The silence after which a voter no longer counts towards a primary's quorum.

        It is shorter than the node timeout by more than a probe period and a retry, so an isolated primary stops
        before the majority can elect its successor.
        """
        return self.node_timeout_ms * 0.6

    @property
    def absence_max_ms(self) -> float:
        """The stall after which this node may have been marked FAIL and replaced."""
        return self.node_timeout_ms - self.probe_period_ms

    @property
    def meet_timeout_ms(self) -> float:
        """How long an invitation lasts."""
        return max(MEET_TIMEOUT_MIN_MS, self.node_timeout_ms)

    @property
    def rejoin_delay_ms(self) -> float:
        """How long a node waits for gossip to converge after a start, a stall or an isolation."""
        return max(REJOIN_DELAY_MIN_MS, min(REJOIN_DELAY_MAX_MS, self.node_timeout_ms))


def _probe_period_ms(node_timeout_ms: float) -> float:
    """Clamp with comparisons, which are faster than `min` and `max`. This runs several times per datagram."""
    period_ms = node_timeout_ms / 10
    if period_ms > PROBE_PERIOD_MAX_MS:
        return PROBE_PERIOD_MAX_MS
    return period_ms if period_ms > PROBE_PERIOD_MIN_MS else PROBE_PERIOD_MIN_MS
