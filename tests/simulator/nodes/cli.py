"""Run whole nodes under random faults in virtual time. Exits with 1 if a seed fails, except by a known fault."""

import argparse
import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from ..shrinking import shrink
from .bugs import BUGS
from .faults import FAULTS
from .isolation import prepare, run_all, run_one
from .known_faults import KNOWN_FAULTS, recognize
from .plan import Plan
from .reach import list_unreached
from .run import Result

PROGRAM = "python -m tests.simulator.nodes"
REDUCTION_RUNS_MAX = 40
TIMELINE_LINES_MAX = 400
UNDECIDED_SHARE_MAX = 0.001
"""The share of the keys' histories on which the linearizability checker may give up."""


def parse_numbers(text: str) -> list[int]:
    bounds = [[*map(int, part.split("-"))] for part in text.split(",") if part]
    return [number for each in bounds for number in range(each[0], each[-1] + 1)]


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(PROGRAM, description=__doc__)
    parser.add_argument("seeds", type=parse_numbers, help="for example 7, 0-99 or 3,8")
    parser.add_argument("--jobs", type=int, default=1, help="how many seeds run at a time")
    parser.add_argument("--fault", action="append", default=[], choices=FAULTS, help="make it frequent; repeatable")
    parser.add_argument("--bug", choices=BUGS, metavar="NAME", help="insert this deliberate bug from bugs.py")
    parser.add_argument(
        "--find",
        choices=[*BUGS, *KNOWN_FAULTS],
        metavar="NAME",
        help="succeed once a seed fails only with this deliberate bug, or shows this fault from known_faults.py",
    )
    parser.add_argument("--strict", action="store_true", help="also fail for a fault from known_faults.py")
    parser.add_argument("--only", type=parse_numbers, help="inject only the faults with these numbers")
    parser.add_argument("--timeline", action="store_true", help="print each whole timeline, and reduce nothing")
    parser.add_argument("--keep-going", action="store_true", help="run all seeds, and reduce no failure")
    return parser.parse_args()


def _reduce(plan: Plan, result: Result) -> tuple[Plan, Result]:
    """Return a plan with fewer faults that has the same kind of violation."""
    failures, known = [(plan, result)], recognize(plan.settings, result)

    def fails(numbers: Sequence[int]) -> bool:
        found = run_one(plan.keep(numbers))
        if is_same := found.kind == result.kind and recognize(plan.settings, found) == known:
            failures.append((plan.keep(numbers), found))
        return is_same

    shrink([step.number for step in plan.steps], fails, REDUCTION_RUNS_MAX)
    return failures[-1]


def _report_failure(plan: Plan, result: Result, options: argparse.Namespace) -> None:
    command = " ".join([PROGRAM, str(plan.seed), "--timeline", *(f"--fault {name}" for name in options.fault)])
    command += f" --bug {plan.bug}" if plan.bug else ""
    command += " --strict" * options.strict
    print(f"Replay: {command}\nReducing {len(plan.steps)} faults...", flush=True)
    plan, result = _reduce(plan, result)
    print(*result.timeline[-TIMELINE_LINES_MAX:], result.violation, sep="\n")
    print(f"Reduced to: {', '.join(map(str, plan.steps)) or 'no faults'}")
    print(f"Replay: {command} --only={','.join(str(step.number) for step in plan.steps)}")


def _find_bug(name: str, seeds: Sequence[int]) -> bool:
    bug = BUGS[name]
    bug.edit.compile()
    plans = (Plan.choose(seed, bug.faults.split()) for seed in seeds)
    for runs, plan in enumerate((plan for plan in plans if bug.applies(plan.settings)), start=1):
        if (result := run_one(replace(plan, bug=name))).violation and not run_one(plan).violation:
            print(f"{name}: found in run {runs}, by seed {plan.seed}: {result.violation.splitlines()[0]}")
            return True
    print(f"{name}: not found")
    return False


def _find_known_fault(name: str, options: argparse.Namespace) -> bool:
    plans = (Plan.choose(seed, options.fault) for seed in options.seeds)
    results = run_all((plan for plan in plans if KNOWN_FAULTS[name].applies(plan.settings)), options.jobs)
    for runs, (plan, result) in enumerate(results, start=1):
        if recognize(plan.settings, result) == name:
            print(f"{name}: found in run {runs}, by seed {plan.seed}: {result.violation.splitlines()[0]}")
            return True
    print(f"{name}: not found")
    return False


def main() -> int:
    options = _parse_arguments()
    prepare()
    if options.find in KNOWN_FAULTS:
        return int(not _find_known_fault(options.find, options))
    if options.find:
        return int(not _find_bug(options.find, options.seeds))
    plans = (replace(Plan.choose(seed, options.fault), bug=options.bug) for seed in options.seeds)
    plans = (plan if options.only is None else plan.keep(options.only) for plan in plans)
    totals, reached = Counter[str](), Counter[str]()
    for plan, result in run_all(plans, options.jobs):
        if options.timeline:
            print(plan.settings.directives, plan.settings.limits, *result.timeline, result.violation, sep="\n")
        known = recognize(plan.settings, result)
        has_failed = bool(result.violation) and (options.strict or not known)
        verdict = result.violation.partition("\n")[0] or "ok"
        verdict = f"known: {known} ({verdict})" if known else verdict
        print(f"seed {plan.seed} ({plan.settings}), trace {result.trace}: {verdict}", flush=True)
        planned = sum(count for name, count in result.faults.items() if FAULTS[name].is_planned)
        totals.update(
            {"seeds": 1, "failed": int(has_failed), "known": int(bool(known)), "faults": result.faults.total()}
        )
        totals.update({"of them planned": planned, **result.counts})
        reached.update(result.reached)
        totals.update({name: result.faults[name] for name in options.fault})
        if has_failed and not (options.keep_going or options.timeline):
            _report_failure(plan, result, options)
            return 1
    if len(options.seeds) > 1:
        print(f"Never reached: {', '.join(list_unreached(reached)) or 'nothing'}")
    cpu_s = sum(os.times()[:4])
    counts = ", ".join(f"{count:,} {name}" for name, count in totals.items())
    print(f"{counts}; {cpu_s:.0f} s of CPU, {totals['faults'] * 60 / cpu_s:.0f} faults per CPU minute")
    return int(totals["failed"] > 0 or totals["undecided"] > UNDECIDED_SHARE_MAX * totals["histories"])
