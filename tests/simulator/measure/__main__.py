"""Run the experiments on clusters of up to 1,000 nodes: `python -m tests.simulator.measure`.

The results go into failure-detection.json, from which the tables of failure-detection.md and the plot are generated.
They are the same on every machine. In that file, "storms" are the results of `mass_failure`, "anomalies" those of
`simultaneous_pauses`, and "deaf" those of `inbound_loss`.
"""

import json
import sys
from argparse import ArgumentParser
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import reference
from .experiments import (
    FREEZE_PRIMARY,
    KILL_PRIMARY,
    KILL_REPLICA,
    Samples,
    cost,
    dissemination,
    failures,
    false_positives,
    inbound_loss,
    mass_failure,
    overload,
    simultaneous_pauses,
)
from .figures import plot, tables

NAME = "failure-detection"
BEGIN, END = "<!-- measured: begin -->\n", "<!-- measured: end -->\n"
Results = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Plan:
    """The sample counts and virtual durations for one cluster size. `killed` primaries fail at once."""

    nodes: int
    kills: int
    freezes: int
    false_positive_minutes: float
    cost_seconds: float
    changes: int
    killed: int


FULL = (
    Plan(6, 200, 200, 600.0, 30.0, 60, 0),
    Plan(10, 100, 100, 360.0, 20.0, 60, 2),
    Plan(30, 100, 60, 120.0, 10.0, 40, 7),
    Plan(100, 60, 40, 30.0, 5.0, 30, 25),
    Plan(300, 30, 24, 3.0, 3.0, 20, 75),
    Plan(1000, 10, 10, 0.25, 2.0, 10, 0),
)
SMALL = (Plan(6, 4, 3, 0.2, 2.0, 2, 0), Plan(30, 2, 1, 0.05, 1.0, 2, 7))
ANOMALIES = ((32, 8192.0), (8, 8192.0), (4, 8192.0), (4, 1536.0), (4, 16384.0))
"""The Lifeguard paper's experiments, as (n, milliseconds): one in n members is paused for that long."""
OVERLOAD_NODES, OVERLOAD_CORES = 100, 2
ANOMALY_RUN_MS = 256.0
INBOUND_LOSS_NODES = (6, 30)
INBOUND_LOSS_SHARES = (0.5, 0.7, 0.9, 1.0)


@dataclass(frozen=True, slots=True)
class LifeguardPlan:
    """The cluster size, sample count and virtual durations for the comparison with Lifeguard."""

    nodes: int
    freezes: int
    anomaly_seconds: float
    inbound_loss_minutes: float


FULL_LIFEGUARD = LifeguardPlan(reference.LIFEGUARD_NODES, 1000, 60.0, 10.0)
SMALL_LIFEGUARD = LifeguardPlan(32, 2, 0.5, 0.05)


def measure(plan: Plan) -> Results:
    """Return the results for one cluster size."""
    size = plan.nodes
    killed = failures(size, plan.kills, KILL_PRIMARY)
    replica = failures(size, plan.kills, KILL_REPLICA)
    frozen = failures(size, plan.freezes, FREEZE_PRIMARY)
    spread = Samples([late - first for late, first in zip(frozen.all.values, frozen.first.values, strict=True)])
    minutes = plan.false_positive_minutes
    false_alarms = {condition: false_positives(size, minutes, condition) for condition in ("loss", "slow") if minutes}
    least_s, most_s = reference.redis_outage_s()
    return {
        "nodes": size,
        "kill": {"first": killed.first.summary(), "all": killed.all.summary(), "outage": killed.outage.summary()},
        "kill_replica": {"first": replica.first.summary(), "all": replica.all.summary()},
        "freeze": {"first": frozen.first.summary(), "all": frozen.all.summary(), "outage": frozen.outage.summary()},
        **false_alarms,
        "idle": cost(size, plan.cost_seconds, moving=False),
        "moving": cost(size, plan.cost_seconds, moving=True),
        "join": dissemination(size, plan.changes, "join").summary(),
        "slots": dissemination(size, plan.changes, "slots").summary(),
        "failure": spread.summary(),
        "redis": {
            "bytes_per_s": round(reference.redis_bytes_per_s(size)),
            "outage_s": [round(least_s, 1), round(most_s, 1)],
        },
        "memberlist": {
            "detection_s": [round(value, 2) for value in reference.memberlist_detection_s(size)],
            "spread_s": round(reference.memberlist_spread_s(size), 1),
        },
    }


def measure_lifeguard(plan: LifeguardPlan) -> Results:
    """Return the results for the setting of the Lifeguard paper."""
    nodes = plan.nodes
    frozen = failures(nodes, plan.freezes, FREEZE_PRIMARY)
    return {
        "detection_s": [round(value, 2) for value in reference.lifeguard_detection_s()],
        "first": _quantiles(frozen.first),
        "all": _quantiles(frozen.all),
        "nodes": nodes,
        "samples": plan.freezes,
        "anomalies": [
            simultaneous_pauses(nodes, nodes // one_in, stop_ms, ANOMALY_RUN_MS, plan.anomaly_seconds)
            for one_in, stop_ms in ANOMALIES
        ],
        "deaf": [
            {"nodes": size, "share": share, **inbound_loss(size, plan.inbound_loss_minutes, share)}
            for size in INBOUND_LOSS_NODES
            for share in INBOUND_LOSS_SHARES
        ],
    }


def _quantiles(samples: Samples) -> list[float]:
    return [round(samples.quantile(share), 1) for share in (0.5, 0.99, 0.999)]


def measure_all(plans: tuple[Plan, ...], lifeguard: LifeguardPlan | None, known: Results) -> Results:
    """Return the `known` results, updated with new measurements."""
    sizes = {size["nodes"]: size for size in known.get("sizes", ())}
    storms = {storm["nodes"]: storm for storm in known.get("storms", ())}
    for plan in plans:
        print(f"{plan.nodes} nodes ...", file=sys.stderr, flush=True)
        sizes[plan.nodes] = measure(plan)
        if plan.killed:
            storms[plan.nodes] = mass_failure(plan.nodes, plan.killed)
    results = {**known, "sizes": [sizes[nodes] for nodes in sorted(sizes)]}
    if lifeguard is not None:
        print("Lifeguard's setting ...", file=sys.stderr, flush=True)
        results["lifeguard"] = measure_lifeguard(lifeguard)
        results["overload"] = overload(min(OVERLOAD_NODES, plans[-1].nodes), OVERLOAD_CORES)
    return {**results, "storms": [storms[nodes] for nodes in sorted(storms)]}


def fill_page(page: str, results: Results) -> str:
    """Return `page` with new tables between its markers."""
    head, _, rest = page.partition(BEGIN)
    _, _, tail = rest.partition(END)
    return f"{head}{BEGIN}\n{tables(results)}\n{END}{tail}"


def write(folder: Path, results: Results) -> None:
    """Write the JSON data, the plot and the page's tables."""
    (folder / f"{NAME}.json").write_text(json.dumps(results, indent=1) + "\n")
    (folder / f"{NAME}.svg").write_text(plot(results))
    page = folder / f"{NAME}.md"
    page.write_text(fill_page(page.read_text() if page.exists() else BEGIN + END, results))


def main(arguments: list[str] | None = None) -> int:
    parser = ArgumentParser(
        prog="python -m tests.simulator.measure",
        description="Measure failure detection, outage, cost and dissemination in simulation.",
    )
    parser.add_argument("folder", type=Path, help=f"where {NAME}.json, .md and .svg are written")
    parser.add_argument("--small", action="store_true", help="take only a few samples")
    parser.add_argument(
        "--sizes", type=int, nargs="+", help="measure only these cluster sizes and keep the other results"
    )
    parser.add_argument(
        "--storm",
        type=int,
        nargs=2,
        metavar=("NODES", "KILLED"),
        help="only kill KILLED primaries at once in a cluster of NODES; 2,000 nodes need 6 GB",
    )
    parser.add_argument("--render", action="store_true", help="only regenerate the page and the plot from the data")
    options = parser.parse_args(arguments)
    data = options.folder / f"{NAME}.json"
    results: Results = json.loads(data.read_text()) if data.exists() else {}
    if options.storm:
        nodes, killed = options.storm
        others = [storm for storm in results.get("storms", ()) if storm["nodes"] != nodes]
        results["storms"] = sorted([*others, mass_failure(nodes, killed)], key=lambda storm: storm["nodes"])
    elif not options.render:
        plans = SMALL if options.small else FULL
        chosen = tuple(plan for plan in plans if not options.sizes or plan.nodes in options.sizes)
        lifeguard = SMALL_LIFEGUARD if options.small else FULL_LIFEGUARD
        results = measure_all(chosen, None if options.sizes else lifeguard, results)
    write(options.folder, results)
    return 0


if __name__ == "__main__":
    sys.exit(main())
