"""Prometheus metrics: INFO fields, command statistics and cluster state.

Each step takes well under a millisecond, so rendering can yield often. Imported only if metrics-port is set.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from prometheus_client.metrics_core import Metric
from prometheus_client.openmetrics.exposition import CONTENT_TYPE_LATEST, generate_latest

from ...cluster.bus_report import info_fields
from ...execution.command import Command
from ...execution.histogram import cumulative_us, percentiles_us
from ...findings.kinds import Kind
from ...findings.members import count_survivable_failures
from ...host.logging import escape
from ..base import Server
from ..data_node import DataNode
from ..info.info import Fields, section_fields
from .findings import describe_members, examine_server
from .names import COUNTERS, GAUGES, SYNC_GAUGES, SYNC_STATES, WORDS

CONTENT_TYPE: str = CONTENT_TYPE_LATEST
END = b"# EOF\n"
_generate: Callable[..., bytes] = generate_latest
COMMANDS_AT_ONCE = 8
"""The number of commands covered by one part of a metric family."""

_HEADER_LINES = 2
Samples = Iterable[tuple[Mapping[str, str], float]]

_SECTIONS = ("server", "clients", "memory", "persistence", "stats", "replication", "cpu", "tls", "cluster")
_INSTANCE = (
    *("role", "redis_version", "redis_build_id", "redis_mode", "os", "maxmemory_policy", "tcp_port", "run_id"),
    *("process_id", "master_replid"),
)
"""The INFO fields that become the labels of `redis_instance_info`."""


class _SingleFamilyRegistry:
    """A registry of one metric family, as `generate_latest` expects."""

    def __init__(self, family: Metric) -> None:
        self._family = family

    def collect(self) -> list[Metric]:
        return [self._family]


def encode_family(family: Metric, *, is_continuation: bool = False) -> bytes:
    """Encode a family without the END marker, and without its header if it continues the previous part."""
    text = _generate(_SingleFamilyRegistry(family)).removesuffix(END)
    return text.split(b"\n", _HEADER_LINES)[_HEADER_LINES] if is_continuation else text


def _family(name: str, description: str, samples: Samples) -> Metric:
    """Build a counter if the name ends in `_total`, and a gauge otherwise."""
    full_name = f"redis_{name}"
    is_counter = name.endswith("_total")
    family = Metric(full_name.removesuffix("_total"), description, "counter" if is_counter else "gauge")
    for labels, value in samples:
        family.add_sample(full_name, {label: escape(text) for label, text in labels.items()}, value)
    return family


def _number(value: object) -> float | None:
    """Convert an INFO value to a number, or return None if it has no numeric meaning."""
    if isinstance(value, int | float):
        return value
    try:
        return WORDS[str(value)] if str(value) in WORDS else float(str(value))
    except ValueError:
        return None


def _pairs(value: object) -> dict[str, str]:
    """Parse a value such as `keys=1,expires=0`."""
    return dict(part.split("=", 1) for part in str(value).split(",") if "=" in part)


def _info(server: Server, fields: Fields) -> Iterator[Metric]:
    """Yield the INFO fields that have a metric name, and add all of them to `fields`."""
    for section in _SECTIONS:
        found = section_fields(server, section)
        fields |= found
        for field, value in found.items():
            name = GAUGES.get(field) or COUNTERS.get(field)
            number = _number(value)
            if name is not None and number is not None:
                yield _family(name, f"INFO field {field}", [({}, number)])
    labels = {name: str(fields.get(name, "")) for name in _INSTANCE}
    yield _family("instance_info", "Server identity and version", [(labels, 1)])
    yield _family("start_time_seconds", "Server start time as a Unix timestamp", [({}, server.started.unix_ms // 1000)])
    yield _family("time_seconds", "The clock as a Unix timestamp", [({}, server.clock.uncached_unix_us() / 1e6)])
    fork_seconds = (_number(fields.get("latest_fork_usec", 0)) or 0) / 1e6
    yield _family("latest_fork_seconds", "Duration of the last fork", [({}, fork_seconds)])
    yield from _replication(fields)


def _replication(fields: Mapping[str, object]) -> Iterator[Metric]:
    replicas = [_pairs(value) for name, value in fields.items() if name.startswith("slave") and name[5:].isdigit()]
    for name, key in (("connected_slave_offset_bytes", "offset"), ("connected_slave_lag_seconds", "lag")):
        where = [{f"slave_{word}": found[word] for word in ("ip", "port", "state")} for found in replicas]
        values = [float(found[key]) for found in replicas]
        yield _family(name, f"{key} of each replica", zip(where, values, strict=True))
    if "master_host" in fields:
        primary = {name: str(fields[name]) for name in ("master_host", "master_port")}
        is_up = fields.get("master_link_status") == "up"
        yield _family("master_link_up", "Whether the link to the primary is up", [(primary, is_up)])
        for name in ("master_last_io_seconds_ago", "master_sync_in_progress", "slave_repl_offset"):
            yield _family(name, f"INFO field {name}", [(primary, _number(fields.get(name, 0)) or 0)])
        labels = primary | {"read_only": str(fields.get("slave_read_only", ""))}
        yield _family("slave_info", "The primary of this replica", [(labels, 1)])


def _databases(server: Server) -> Iterator[Metric]:
    databases = {name: _pairs(value) for name, value in section_fields(server, "keyspace").items()}
    for name, key, unit in (
        ("db_keys", "keys", 1),
        ("db_keys_expiring", "expires", 1),
        ("db_avg_ttl_seconds", "avg_ttl", 1000),
    ):
        samples = [({"db": database}, float(found[key]) / unit) for database, found in databases.items()]
        yield _family(name, f"{key} of each database", samples)


def _commands(server: Server) -> Iterator[Metric]:
    """Yield the data of INFO commandstats, INFO latencystats and LATENCY HISTOGRAM."""
    used = [each for each in server.table.each() if each.calls or each.rejected or each.failed]
    measures: dict[str, Callable[[Command], float]] = {
        "commands_total": lambda each: each.calls,
        "commands_duration_seconds_total": lambda each: each.nanoseconds / 1e9,
        "commands_rejected_calls_total": lambda each: each.rejected,
        "commands_failed_calls_total": lambda each: each.failed,
    }
    parts = [used[first : first + COMMANDS_AT_ONCE] for first in range(0, len(used), COMMANDS_AT_ONCE)]
    for name, measure in measures.items():
        for part in parts:
            yield _family(name, f"{name} of each command", [({"cmd": each.name}, measure(each)) for each in part])
    yield from map(_histograms, parts)
    for part in parts:
        yield _percentiles(part, server.config.latency_tracking_info_percentiles)


def _with_histograms(commands: Iterable[Command]) -> Iterator[tuple[Command, memoryview]]:
    for each in commands:
        if each.latency_histogram is not None:
            yield each, each.latency_histogram


def _histograms(commands: Iterable[Command]) -> Metric:
    family = Metric("redis_commands_latencies_usec", "Command latency histogram in microseconds", "histogram")
    for each, latencies in _with_histograms(commands):
        labels, calls = {"cmd": each.name}, 0
        for limit_us, calls in cumulative_us(latencies):
            family.add_sample(f"{family.name}_bucket", labels | {"le": f"{limit_us}.0"}, calls)
        family.add_sample(f"{family.name}_bucket", labels | {"le": "+Inf"}, calls)
        family.add_sample(f"{family.name}_count", labels, calls)
        family.add_sample(f"{family.name}_sum", labels, each.nanoseconds / 1000)
    return family


def _percentiles(commands: Iterable[Command], percentiles: Sequence[float]) -> Metric:
    samples = [
        ({"cmd": each.name, "quantile": f"{percentile:g}"}, time_us)
        for each, latencies in _with_histograms(commands)
        for percentile, time_us in zip(percentiles, percentiles_us(latencies, percentiles), strict=False)
    ]
    return _family("latency_percentiles_usec", "Command latency percentiles in microseconds", samples)


def _events(server: Server) -> Iterator[Metric]:
    """Yield the metrics for errors, the command logs and the latency monitor."""
    errors = [({"err": code}, count) for code, count in server.dispatcher.errors.items()]
    yield _family("errors_total", "Error replies by code", errors)
    observation = server.observation
    newest = observation.slow.newest(1)
    yield _family("slowlog_length", "Number of slow log entries", [({}, len(observation.slow))])
    yield _family("slowlog_last_id", "ID of the newest slow log entry", [({}, newest[0].id if newest else 0)])
    last_seconds = newest[0].value / 1e6 if newest else 0
    yield _family("last_slow_execution_duration_seconds", "Duration of the newest slow command", [({}, last_seconds)])
    for kind, log in (
        ("slow", observation.slow),
        ("large_request", observation.large_requests),
        ("large_reply", observation.large_replies),
    ):
        yield _family(f"commandlog_{kind}_length", f"Number of entries in the {kind} command log", [({}, len(log))])
    samples = {name: event.samples[-1] for name, event in observation.latency.events.items()}
    last = [({"event_name": name}, when_s) for name, (when_s, _) in samples.items()]
    yield _family("latency_spike_last", "Unix timestamp of the event's last latency spike", last)
    took = [({"event_name": name}, took_ms / 1000) for name, (_, took_ms) in samples.items()]
    yield _family("latency_spike_duration_seconds", "Duration of the event's last latency spike", took)


def _cluster(server: DataNode, cluster_info: Fields) -> Iterator[Metric]:
    """Yield CLUSTER INFO, this node's elections and failovers, and its slot migrations by state."""
    for field, value in cluster_info.items():
        number = _number(value)
        if number is not None:
            yield _family(COUNTERS.get(field, field), f"CLUSTER INFO field {field}", [({}, number)])
    states: dict[str, int] = {}
    for job in server.migrations.jobs():
        states[job.state.value] = states.get(job.state.value, 0) + 1
    samples = [({"state": state}, count) for state, count in states.items()]
    yield _family("cluster_slot_migrations", "Number of slot migrations by state", samples)


def _durability(fields: Fields) -> Iterator[Metric]:
    """Yield the durability mode and, in sync mode, this node's state, the in-sync set and the commit lag."""
    is_sync = fields["cluster_durability"] == "sync"
    yield _family("cluster_durability_sync", "Whether replication is synchronous", [({}, is_sync)])
    if not is_sync:
        return
    states = [({"state": state}, state == fields["cluster_sync_state"]) for state in SYNC_STATES]
    yield _family("cluster_sync_state", "This node's state in synchronous replication", states)
    members = [({"node_id": each}, 1) for each in str(fields["cluster_sync_members"]).split(",") if each]
    yield _family("cluster_sync_member", "The members of the in-sync set of this node's shard", members)
    for field in SYNC_GAUGES:
        yield _family(field, f"INFO field {field}", [({}, _number(fields[field]) or 0)])
    lag_s = (_number(fields["cluster_commit_lag_ms"]) or 0) / 1000
    yield _family("cluster_commit_lag_seconds", "How long the oldest held reply has been waiting", [({}, lag_s)])


def _findings(server: Server, fields: Fields) -> Iterator[Metric]:
    """Yield the number of findings of each kind that a node can make, and the margin of the majority."""
    members = describe_members(server)
    info = {name: str(value) for name, value in fields.items()}
    counts = Counter(finding.kind for finding in examine_server(server, info, members))
    samples = [({"kind": str(kind), "severity": kind.severity}, counts[kind]) for kind in Kind if kind.scope != "tools"]
    yield _family("findings", "Number of findings by kind", samples)
    if members:
        margin = count_survivable_failures(members.values())
        yield _family("cluster_survivable_failures", "How many more failures the majority survives", [({}, margin)])


def families(server: Server) -> Iterator[Metric]:
    """Yield all metric families. A large family comes in several consecutive parts."""
    yield _family("up", "Whether the server is up", [({}, 1)])
    fields: Fields = {}
    yield from _info(server, fields)
    for name in ("maxmemory", "maxclients"):
        yield _family(f"config_{name}", f"Configured {name}", [({}, getattr(server.config, name))])
    yield from _databases(server)
    yield from _commands(server)
    yield from _events(server)
    if isinstance(server, DataNode) and server.config.cluster_enabled:
        cluster_info = info_fields(server.cluster.core, is_listening=server.bus.listening)
        fields |= cluster_info
        yield from _cluster(server, cluster_info)
        yield from _durability(fields)
    yield from _findings(server, fields)


def text(server: Server) -> Iterator[bytes]:
    """Yield all metrics in the OpenMetrics format, in small chunks."""
    previous_name = ""
    for family in families(server):
        yield encode_family(family, is_continuation=family.name == previous_name)
        previous_name = family.name
    yield END
