"""A self-contained HTML report of a `verify` run: verdict, timeline and the smallest violating histories."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from html import escape

from .checks import Findings, Violation, describe
from .history import FaultEvent, History, Incident, LossWindow, Operation, Outcome
from .linearizability import KeyHistory

VIOLATIONS_SHOWN_MAX = 10
_LEFT, _WIDTH, _ROW = 150, 950, 15
_PLOT_HEIGHT = 200
_LATENCY_DECADES = range(-1, 5)
_BUCKETS = 300
_STYLE = """
body { font: 14px/1.45 system-ui, sans-serif; color: #1f2328; max-width: 1120px; margin: 2em auto; padding: 0 1em }
table { border-collapse: collapse; margin: 1em 0 }
th, td { text-align: left; padding: 2px 14px 2px 0; border-bottom: 1px solid #e4e7ea; vertical-align: top }
code, pre { font: 12px ui-monospace, monospace; white-space: pre-wrap; overflow-wrap: anywhere }
svg text { font: 11px system-ui, sans-serif; fill: #57606a }
svg line { stroke: #e4e7ea }
svg line.violation { stroke: #cf222e }
.ok { color: #1a7f37; fill: #1a7f37 } .failed { color: #8250df; fill: #8250df }
.unknown, .lossy { color: #bc4c00; fill: #bc4c00 } .lossless { color: #0969da; fill: #0969da }
.violation { color: #cf222e } .window { fill: #bc4c00; opacity: .1 }
"""


def summarize(history: History, findings: Findings) -> str:
    """Describe in one sentence how much was run and checked."""
    outcomes = Counter(operation.outcome for operation in history.select(Operation))
    return (
        f"{outcomes.total():,} operations ({', '.join(f'{outcomes[each]:,} {each.value}' for each in Outcome)}), "
        f"{sum(1 for _ in history.select(FaultEvent))} faults, {findings.keys_checked:,} keys checked, "
        f"{len(findings.keys_with_permitted_loss)} with a permitted loss"
    )


def list_warnings(history: History, findings: Findings) -> list[str]:
    """Return what weakened the run without being a violation."""
    return [
        *(f"{each.kind}: {each.detail}" for each in history.select(Incident) if not each.is_violation),
        *(f"{each.name} was not completed: {each.error}" for each in history.select(FaultEvent) if each.error),
        *(f"{key} is undecided: the search reached its limit" for key in findings.undecided_keys),
    ]


def render_report(title: str, history: History, findings: Findings) -> str:
    """Return the report as one HTML document without scripts or external resources."""
    count = len(findings.violations)
    verdict = f'<h2 class="violation">Violations: {count}</h2>' if count else '<h2 class="ok">No violations</h2>'
    faults = sorted(history.select(FaultEvent), key=lambda fault: fault.start_s)
    return "\n".join(
        [
            f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{escape(title)}</title>',
            f"<style>{_STYLE}</style><h1>{escape(title)}</h1>{verdict}<p>{summarize(history, findings)}.</p>",
            *(f'<p class="unknown">{escape(warning)}</p>' for warning in list_warnings(history, findings)),
            "<h2>Timeline</h2>",
            '<p>Faults that <span class="lossless">must lose nothing</span> or <span class="lossy">may lose the '
            'unreplicated tail</span>, and the median and highest latency of <span class="ok">ok</span>, '
            '<span class="failed">failed</span> and <span class="unknown">unknown</span> operations. '
            "Loss windows are shaded, and red lines mark violations.</p>",
            _timeline(history, faults, findings.violations),
            *map(_violation, findings.violations[:VIOLATIONS_SHOWN_MAX]),
            "<h2>Faults</h2>",
            _table(
                ["start (s)", "end (s)", "fault", "target"],
                ([f"{each.start_s:.2f}", f"{each.end_s:.2f}", each.name, escape(each.detail)] for each in faults),
            ),
            "</html>",
        ]
    )


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head = "".join(f"<th>{heading}</th>" for heading in headings)
    body = "".join("<tr>" + "".join(f"<td>{cell}</td>" for cell in row) + "</tr>" for row in rows)
    return f"<table><tr>{head}</tr>{body}</table>"


def _timeline(history: History, faults: Sequence[FaultEvent], violations: Sequence[Violation]) -> str:
    operations = list(history.select(Operation))
    end_s = max([1.0, *(each.end_s for each in operations), *(each.at_s for each in violations)])
    rows = {name: index for index, name in enumerate(sorted({fault.name for fault in faults}))}
    bottom = _ROW * (len(rows) + 1) + _PLOT_HEIGHT

    def x(time_s: float) -> float:
        return round(_LEFT + _WIDTH * time_s / end_s, 1)

    def y(latency_ms: float) -> float:
        low, high = _LATENCY_DECADES[0], _LATENCY_DECADES[-1]
        decade = min(high, math.log10(max(latency_ms, 10.0**low)))
        return round(bottom - _PLOT_HEIGHT * (decade - low) / (high - low), 1)

    def bar(style: str, start_s: float, stop_s: float, top: float, height: float, tooltip: str) -> str:
        size = f'width="{max(1.5, x(stop_s) - x(start_s)):.1f}" height="{height}"'
        return f'<rect class="{style}" x="{x(start_s)}" y="{top}" {size}><title>{escape(tooltip)}</title></rect>'

    parts = [bar("window", each.start_s, each.end_s, 0, bottom, each.cause) for each in history.select(LossWindow)]
    for decade in _LATENCY_DECADES:
        level = y(10.0**decade)
        parts.append(f'<line x1="{_LEFT}" x2="{_LEFT + _WIDTH}" y1="{level}" y2="{level}"/>')
        parts.append(f'<text x="{_LEFT - 6}" y="{level + 4}" text-anchor="end">{10.0**decade:g} ms</text>')
    parts += (
        f'<text x="{x(time_s)}" y="{bottom + 16}" text-anchor="middle">{time_s} s</text>'
        for time_s in range(0, math.ceil(end_s), math.ceil(end_s / 12))
    )
    for name, row in rows.items():
        parts.append(f'<text x="{_LEFT - 6}" y="{_ROW * row + 10}" text-anchor="end">{escape(name)}</text>')
    for fault in faults:
        style = "lossless" if fault.lossless else "lossy"
        parts.append(bar(style, fault.start_s, fault.end_s, _ROW * rows[fault.name], _ROW - 3, fault.detail))
    latencies_ms: dict[tuple[int, Outcome], list[float]] = defaultdict(list)
    for each in operations:
        latencies_ms[int(_BUCKETS * each.start_s / end_s), each.outcome].append(1000 * (each.end_s - each.start_s))
    for (bucket, outcome), values in latencies_ms.items():
        values.sort()
        parts += (
            f'<circle class="{outcome.value}" cx="{x(end_s * bucket / _BUCKETS)}" cy="{y(value)}" r="1.6"/>'
            for value in {values[len(values) // 2], values[-1]}
        )
    for violation in violations[:VIOLATIONS_SHOWN_MAX]:
        parts.append(f'<line class="violation" x1="{x(violation.at_s)}" x2="{x(violation.at_s)}" y2="{bottom}"/>')
    return f'<svg viewBox="0 0 {_LEFT + _WIDTH + 20} {bottom + 22}">{"".join(parts)}</svg>'


def _violation(violation: Violation) -> str:
    heading = f'<h3 class="violation">{escape(violation.kind)} at {violation.at_s:.3f} s</h3>'
    evidence = _evidence(violation.evidence) if violation.evidence else ""
    return f"{heading}<pre>{escape(violation.summary)}</pre>{evidence}"


def _evidence(history: KeyHistory) -> str:
    def row(operation: Operation) -> list[str]:
        note = "in a loss window" if operation.id in history.optional else operation.error
        call = f'<code class="{operation.outcome.value}">{escape(describe(operation))}</code>'
        times = [f"{operation.start_s:.4f}", f"{operation.end_s:.4f}"]
        return [*times, escape(operation.client), str(operation.node or ""), call, escape(note)]

    initial = ""
    if history.initial != history.model.initial:
        initial = f"<p>A read had established the state <code>{escape(repr(history.initial))}</code>.</p>"
    return initial + _table(["start (s)", "end (s)", "client", "node", "operation", ""], map(row, history.operations))
