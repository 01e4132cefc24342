"""Models of Redis Cluster's bus and of memberlist's SWIM, based on their documented rules.

They ignore packet loss and scheduling delays, so a comparison with them favors those systems.
"""

from math import ceil, log, log10

from ..prng import Prng

REDIS_NODE_TIMEOUT_S = 15.0
REDIS_HEADER_BYTES = 2256
"""CLUSTERMSG_MIN_LEN in cluster.h."""
REDIS_GOSSIP_ENTRY_BYTES = 104
"""sizeof(clusterMsgDataGossip)."""
REDIS_GOSSIP_MIN = 3
REDIS_ELECTION_DELAY_S = (0.5, 1.0)
"""clusterHandleSlaveFailover delays the best replica by 500 ms plus up to 500 ms at random."""

MEMBERLIST_PROBE_INTERVAL_S = 1.0
MEMBERLIST_SUSPICION_MULT = 4
MEMBERLIST_SUSPICION_MAX_MULT = 6
MEMBERLIST_GOSSIP_INTERVAL_S = 0.2
MEMBERLIST_GOSSIP_NODES = 3
MEMBERLIST_RUNS = 2000
LIFEGUARD_RUNS = 10_000
LIFEGUARD_NODES = 128
LIFEGUARD_ALPHA = 5
"""The cluster size and the suspicion multiplier in the Lifeguard paper."""


def redis_bytes_per_s(nodes: int) -> float:
    """Return the bytes per second that each node of an idle Redis Cluster sends with default settings.

    clusterCron pings one node per second, and every node that has been silent for half the node timeout. Each PING and
    PONG carries gossip about a tenth of the members, and at least three (clusterSendPing).
    """
    pings = max(1.0, (nodes - 1) / (REDIS_NODE_TIMEOUT_S / 2))
    entries = min(max(REDIS_GOSSIP_MIN, nodes // 10), max(0, nodes - 2))
    return 2 * pings * (REDIS_HEADER_BYTES + entries * REDIS_GOSSIP_ENTRY_BYTES)


def redis_outage_s() -> tuple[float, float]:
    """Return the shortest and the longest time from a failure to the promotion.

    A PING is sent up to half a node timeout after the failure, and must go unanswered for a whole one. The election
    delay follows.
    """
    least, most = REDIS_ELECTION_DELAY_S
    return REDIS_NODE_TIMEOUT_S + least, REDIS_NODE_TIMEOUT_S * 1.5 + most


def memberlist_detection_s(nodes: int) -> tuple[float, float]:
    """Return the p50 and p99 time until the first member declares a silent one dead."""
    runs = MEMBERLIST_RUNS if nodes <= LIFEGUARD_NODES else MEMBERLIST_RUNS // 10
    found = _detections_s(nodes, MEMBERLIST_SUSPICION_MULT, runs)
    return found[len(found) // 2], found[ceil(len(found) * 0.99) - 1]


def lifeguard_detection_s() -> tuple[float, float, float]:
    """Return the p50, p99 and p99.9 of memberlist's detection time with the Lifeguard paper's parameters."""
    found = _detections_s(LIFEGUARD_NODES, LIFEGUARD_ALPHA, LIFEGUARD_RUNS)
    return found[len(found) // 2], found[ceil(len(found) * 0.99) - 1], found[ceil(len(found) * 0.999) - 1]


def _detections_s(nodes: int, alpha: int, runs: int) -> list[float]:
    """Return sorted samples of the time until the first member declares a silent one dead.

    Each member probes one other per interval. A suspicion lasts 6 * alpha * log10(n) intervals, and confirmations
    shrink that to alpha * log10(n) (suspicion.go).
    """
    rng = Prng(nodes)
    least = alpha * max(1.0, log10(nodes)) * MEMBERLIST_PROBE_INTERVAL_S
    wanted = alpha - 2 if nodes - 2 >= alpha - 2 else 0
    found = []
    for _ in range(runs):
        probes = sorted(rng.random() * (nodes - 1) * MEMBERLIST_PROBE_INTERVAL_S for _ in range(nodes - 1))
        suspicions = [at + MEMBERLIST_PROBE_INTERVAL_S for at in probes[: wanted + 1]]
        found.append(suspicions[0] + _suspicion_s(suspicions, wanted, least))
    found.sort()
    return found


def _suspicion_s(suspicions: list[float], wanted: int, least: float) -> float:
    """Return the duration of the first suspicion, given the time at which each member's began."""
    most = least * MEMBERLIST_SUSPICION_MAX_MULT
    timeout = most if wanted else least
    for count, at in enumerate(suspicions[1:], 1):
        elapsed = at - suspicions[0]
        if elapsed >= timeout:
            break
        timeout = max(least, most - log(count + 1) / log(wanted + 1) * (most - least), elapsed)
    return timeout


def memberlist_spread_s(nodes: int) -> float:
    """Estimate how long an update takes to reach all members."""
    return MEMBERLIST_GOSSIP_INTERVAL_S * ceil(log(nodes) / log(1 + MEMBERLIST_GOSSIP_NODES))
