"""The last hour of the cluster's figures, computed from successive INFO replies."""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from statistics import median

from ..admin.topology import Member

SAMPLE_PERIOD_S = 2
KEPT_S = 3600
_COUNTERS = (
    "total_commands_processed",
    "eventloop_duration_cmd_sum",
    "keyspace_hits",
    "keyspace_misses",
    "evicted_keys",
    "expired_keys",
)

Sample = dict[str, float | None]


class MetricSamples:
    """Totals over the reachable primaries. A figure that could not be measured is None, not zero."""

    def __init__(self) -> None:
        self.samples: deque[Sample] = deque(maxlen=KEPT_S // SAMPLE_PERIOD_S)
        self._previous: dict[str, Mapping[str, str]] = {}

    def add(self, unix_s: float, primaries: Sequence[Member], pings_ms: Sequence[float]) -> None:
        current = {primary.info["run_id"]: primary.info for primary in primaries}
        rates = _sum_rates((self._previous[run], info) for run, info in current.items() if run in self._previous)
        self._previous = current
        lookups = rates.get("keyspace_hits", 0) + rates.get("keyspace_misses", 0)
        ops_per_s = rates.get("total_commands_processed")
        self.samples.append(
            {
                "at_s": unix_s,
                "ops_per_s": ops_per_s,
                "command_us": rates["eventloop_duration_cmd_sum"] / ops_per_s if ops_per_s else None,
                "ping_median_ms": median(pings_ms) if pings_ms else None,
                "ping_max_ms": max(pings_ms, default=None),
                "memory_bytes": sum(int(info["used_memory"]) for info in current.values()) or None,
                "rss_bytes": sum(int(info["used_memory_rss"]) for info in current.values()) or None,
                "hit_percent": 100 * rates["keyspace_hits"] / lookups if lookups else None,
                "evicted_per_s": rates.get("evicted_keys"),
                "expired_per_s": rates.get("expired_keys"),
                "clients": sum(int(info["connected_clients"]) for info in current.values()) or None,
            }
        )


def _sum_rates(pairs: Iterable[tuple[Mapping[str, str], Mapping[str, str]]]) -> dict[str, float]:
    rates: dict[str, float] = {}
    for before, after in pairs:
        growth = {name: int(after.get(name, 0)) - int(before.get(name, 0)) for name in _COUNTERS}
        elapsed_s = (int(after["server_time_usec"]) - int(before["server_time_usec"])) / 1e6
        if elapsed_s > 0 and min(growth.values()) >= 0:  # CONFIG RESETSTAT makes the counters shrink.
            rates = {name: rates.get(name, 0) + growth[name] / elapsed_s for name in _COUNTERS}
    return rates
