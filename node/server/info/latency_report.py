"""The human-readable output of LATENCY DOCTOR and LATENCY GRAPH."""

from collections.abc import Callable
from itertools import zip_longest

from ...config.config import Config
from ...execution.observability.latency import Event

GRAPH_COLUMNS = 80
GRAPH_ROWS = 4
_MARKS = "_o#"
"""The three heights that one row can show."""

_UNITS = ((86400, "d"), (3600, "h"), (60, "m"), (1, "s"))

_OFF = (
    "Latency monitoring is off, and no events have been recorded. Enable it with "
    "CONFIG SET latency-monitor-threshold <milliseconds>.\n"
)
_QUIET = "No latency spike was observed: no event reached latency-monitor-threshold.\n"


def _slow_log_advice(config: Config) -> str:
    limit_us, threshold_us = config.slowlog_log_slower_than, config.latency_monitor_threshold * 1000
    if limit_us < 0:
        return f"The slow log is off. Use CONFIG SET slowlog-log-slower-than {threshold_us} to log these commands."
    if limit_us > threshold_us > 0:
        return (
            f"The slow log misses some of these commands. Use CONFIG SET slowlog-log-slower-than {threshold_us} to "
            "log them all."
        )
    return "Use SLOWLOG GET to see which commands are slow."


Advice = str | Callable[["Config"], str]
_CPU_STARVATION = (
    "These operations are normally fast, so the process was probably waiting for a CPU. Check for other busy "
    "processes or virtual machines, and run `redis-cli --intrinsic-latency 100` on this host."
)
_ADVICE: dict[str, tuple[Advice, ...]] = {
    "command": (
        _slow_log_advice,
        "Commands on entire large collections are slow. Split the collections, or read them with SCAN.",
    ),
    "fast-command": (_CPU_STARVATION,),
    "fork": ("Fork time grows with memory use. Spread the data over more nodes, or save less often.",),
    "expire-cycle": (_CPU_STARVATION,),
}


def _format_event(number: int, name: str, event: Event, now_s: int) -> str:
    samples = len(event.samples)
    return (
        f"{number}. {name}: {samples} latency spikes (average {event.mean_ms()}ms, mean deviation "
        f"{event.deviation_ms()}ms, period {event.period_s(now_s) / samples:.2f} sec). Worst all time event "
        f"{event.worst_ms}ms.\n"
    )


def doctor_report(events: dict[str, Event], config: Config, now_s: int) -> str:
    """Return a summary of each event, followed by advice."""
    if not events:
        return _QUIET if config.latency_monitor_threshold else _OFF
    lines = [_format_event(number, name, event, now_s) for number, (name, event) in enumerate(events.items(), 1)]
    advices = [advice for name in events for advice in _ADVICE.get(name, ())]
    texts = dict.fromkeys(advice if isinstance(advice, str) else advice(config) for advice in advices)
    return "".join([*lines, "\n", *(f"- {text}\n" for text in texts)])


def _format_age(seconds: int) -> str:
    size, unit = next((size, unit) for size, unit in _UNITS if seconds >= size or size == 1)
    return f"{seconds // size}{unit}"


def _column(height: int) -> str:
    """Return the graph column of one sample, from bottom to top."""
    full, rest = divmod(height, len(_MARKS))
    return ("|" * full + _MARKS[rest]).ljust(GRAPH_ROWS)


def graph(name: str, event: Event, now_s: int) -> str:
    """Draw an event's samples as columns, labeled with their age."""
    latencies_ms = [took_ms for _, took_ms in event.samples]
    low, high = min(latencies_ms), max(latencies_ms)
    title = f"{name} - high {high} ms, low {low} ms (all time high {event.worst_ms} ms)\n"
    steps = GRAPH_ROWS * len(_MARKS) - 1
    columns = [_column((took_ms - low) * steps // max(1, high - low))[::-1] for took_ms in latencies_ms]
    labels = [_format_age(max(0, now_s - when_s)) for when_s, _ in event.samples]
    parts = [title + "-" * GRAPH_COLUMNS]
    for first in range(0, len(latencies_ms), GRAPH_COLUMNS):
        chosen = slice(first, first + GRAPH_COLUMNS)
        parts += map("".join, zip(*columns[chosen], strict=True))
        parts += ["", *map("".join, zip_longest(*labels[chosen], fillvalue=" ")), ""]
    return "\n".join(line.rstrip() for line in parts)
