"""The cluster fields of CLUSTER INFO and INFO.

They are a superset of Redis's. No value contains a colon, because clients split the lines there.
"""

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.member import NEVER
from pyredis_cluster.gossip.model.messages import KIND_NAMES
from pyredis_cluster.gossip.model.stats import BusStats, ElectionRecord, FailoverRecord

from ..storage.journal.journal import Journal
from .driver import CoreDriver

Fields = dict[str, object]
PEERS_SHOWN_MAX = 100
"""INFO lists at most this many peers, slowest first."""
_CONTROL_COMMANDS = frozenset((b"PING", b"REPLCONF", b"SELECT", b"MULTI", b"EXEC"))


class FailoverTimeline:
    """Adds the stages `promoted` and `first_write` to this node's last failover, and reports each in CLUSTER EVENTS."""

    def __init__(self, driver: CoreDriver, journal: Journal) -> None:
        self._driver = driver
        self._journal = journal
        self._failover: FailoverRecord | None = None

    def on_promotion(self) -> None:
        """Record the promotion, and watch the journal for the first write."""
        failover = self._driver.core.stats.last_failover
        if failover is not None and "promoted" not in failover.stages:
            self._record(failover, "promoted")
            self.cancel()
            self._failover = failover
            self._journal.subscribe(self)

    def _record(self, failover: FailoverRecord, stage: str) -> None:
        failover.stages[stage] = self._driver.now_ms()
        self._driver.events.add("failover", _failover_text(failover))

    def cancel(self) -> None:
        if self._failover is not None:
            self._failover = None
            self._journal.unsubscribe(self)

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        if self._failover is not None and args and args[0] not in _CONTROL_COMMANDS:
            self._record(self._failover, "first_write")
            self.cancel()


def message_fields(stats: BusStats) -> Fields:
    """Return the message and byte counters by kind, and the drop counters by reason."""
    fields: Fields = {}
    for name, counts in (("sent", stats.sent), ("received", stats.received)):
        for kind, kind_name in KIND_NAMES.items():
            if counts[kind]:
                fields[f"cluster_stats_messages_{kind_name}_{name}"] = counts[kind]
        fields[f"cluster_stats_messages_{name}"] = sum(counts)
    for reason in sorted(stats.dropped):
        fields[f"cluster_stats_messages_dropped_{reason}"] = stats.dropped[reason]
    for name, sizes, sync_bytes in (
        ("sent", stats.sent_bytes, stats.sync_sent_bytes),
        ("received", stats.received_bytes, stats.sync_received_bytes),
    ):
        for kind, kind_name in KIND_NAMES.items():
            if sizes[kind]:
                fields[f"cluster_stats_bytes_{kind_name}_{name}"] = sizes[kind]
        fields[f"cluster_stats_bytes_sync_{name}"] = sync_bytes
        fields[f"cluster_stats_bytes_{name}"] = sum(sizes) + sync_bytes
    return fields


def health_fields(core: ClusterCore, *, is_listening: bool) -> Fields:
    """Return the statistics of probes, failures and elections."""
    stats = core.stats
    trips = stats.round_trips
    fields: Fields = {
        "cluster_bus_tcp_port": "listening" if is_listening else "retrying",
        "cluster_fsync_ms": stats.fsync_ms,
        "cluster_stats_dropped": stats.dropped.total(),
        "cluster_stats_probes_answered": trips.count,
        "cluster_stats_probes_unanswered": stats.probes_unanswered,
    }
    if trips.count:
        for name, value_ms in (
            ("min", trips.min_ms),
            ("avg", trips.mean_ms),
            ("p50", trips.quantile_ms(0.5)),
            ("p99", trips.quantile_ms(0.99)),
            ("max", trips.max_ms),
        ):
            fields[f"cluster_stats_probe_rtt_{name}_ms"] = f"{value_ms:.3f}"
    fields |= {
        "cluster_stats_suspicions": stats.suspicions,
        "cluster_stats_suspicions_refuted": stats.suspicions_refuted,
        "cluster_stats_failures": stats.failures,
        "cluster_stats_elections": stats.elections,
    }
    fields |= {
        f"cluster_stats_elections_{outcome}": stats.election_outcomes[outcome]
        for outcome in sorted(stats.election_outcomes)
    }
    fields |= {"cluster_stats_promotions": stats.promotions, "cluster_stats_syncs": stats.syncs}
    if stats.last_election is not None:
        fields["cluster_last_election"] = _election_text(stats.last_election, CoreDriver.now_ms())
    if stats.last_failover is not None:
        fields["cluster_last_failover"] = _failover_text(stats.last_failover)
    return fields


def _election_text(election: ElectionRecord, now_ms: float) -> str:
    ended_ms = now_ms if election.ended_ms is None else election.ended_ms
    return (
        f"epoch={election.epoch},outcome={election.outcome},votes={election.votes},"
        f"duration_ms={ended_ms - election.started_ms:.1f}"
    )


def _failover_text(failover: FailoverRecord) -> str:
    """Render a timeline. `at` is the Unix time of the first stage, and the stages are milliseconds after it."""
    stages = sorted(failover.stages.items(), key=lambda stage: stage[1])
    first_ms = stages[0][1]
    stage_offsets = "".join(f",{name}={at_ms - first_ms:.1f}" for name, at_ms in stages)
    return (
        f"kind={failover.kind},primary={failover.primary_id},epoch={failover.epoch},votes={failover.votes},"
        f"at={CoreDriver.wall_ms(first_ms)}{stage_offsets}"
    )


def peer_fields(core: ClusterCore) -> Fields:
    """Return one field per peer, with its ID, state and round-trip times."""
    now_ms = CoreDriver.now_ms()
    peers = [node for node in core.nodes.values() if node is not core.myself]
    peers.sort(key=lambda node: (-node.rtt_ms, node.id))
    fields: Fields = {"cluster_peers": len(peers)}
    for index, node in enumerate(peers[:PEERS_SHOWN_MAX]):
        state = "fail" if node.failed else "suspected" if node.suspected else "ok"
        silent_ms = -1 if node.contact_at_ms == NEVER else int(now_ms - node.contact_at_ms)
        fields[f"cluster_peer{index}"] = (
            f"id={node.id},state={state},rtt_min_ms={node.rtt_min_ms:.3f},rtt_avg_ms={node.rtt_ms:.3f},"
            f"rtt_max_ms={node.rtt_max_ms:.3f},answered_ms_ago={silent_ms}"
        )
    return fields


def _slot_counts(core: ClusterCore) -> tuple[int, int, int]:
    """Return the numbers of slots whose owners are ok, PFAIL and FAIL."""
    ok = pfail = fail = 0
    for node in core.nodes.values():
        count = node.owned.bit_count()
        if node.failed:
            fail += count
        elif core.detector.evidence(node):
            pfail += count
        else:
            ok += count
    return ok, pfail, fail


def info_fields(core: ClusterCore, *, is_listening: bool) -> Fields:
    """Return the fields of CLUSTER INFO, Redis's first. O(nodes)."""
    ok, pfail, fail = _slot_counts(core)
    fields: Fields = {
        "cluster_state": "ok" if core.health.ok else "fail",
        "cluster_slots_assigned": ok + pfail + fail,
        "cluster_slots_ok": ok,
        "cluster_slots_pfail": pfail,
        "cluster_slots_fail": fail,
        "cluster_known_nodes": len(core.nodes),
        "cluster_size": sum(node.serves_slots for node in core.nodes.values()),
        "cluster_current_epoch": core.current_epoch,
        "cluster_my_epoch": (core.my_primary() or core.myself).config_epoch,
        **message_fields(core.stats),
        "total_cluster_links_buffer_limit_exceeded": 0,
        "cluster_protocol_version": core.health.common_protocol(),
        "cluster_my_protocol_version": core.myself.record.protocol,
        **health_fields(core, is_listening=is_listening),
    }
    if core.health.reason:
        fields["cluster_state_reason"] = core.health.reason
    return fields
