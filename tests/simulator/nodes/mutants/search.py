"""Run each mutant on the passing seeds that reach its statement, until one of them fails."""

import argparse
import multiprocessing
import resource
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from ..cli import parse_numbers
from ..edits import Patch
from ..isolation import prepare, run_one
from ..known_faults import recognize
from ..plan import Plan
from ..run import Result
from .baseline import Baseline, load_baselines, run_patched
from .generator import AREAS, Mutant, choose_mutant, find_mutant, list_files

PROGRAM = "python -m tests.simulator.nodes.mutants"
VERDICTS = FOUND, SURVIVED, NOT_REACHED = "found", "survived", "not reached"

SLOWDOWN_MAX = 4
CPU_MARGIN_S = 10
"""A run is in a loop if it takes this much more CPU time than `SLOWDOWN_MAX` times that of its baseline."""


def _parse_mutants(text: str) -> dict[str, Mutant]:
    """Return the mutants by their labels in the output."""
    if ":" in text:
        try:
            return {text: find_mutant(text)}
        except (LookupError, ImportError) as error:
            raise argparse.ArgumentTypeError(str(error)) from None
    mutants = {number: choose_mutant(number) for number in parse_numbers(text)}
    return {f"#{number} {mutant.name}": mutant for number, mutant in mutants.items()}


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(PROGRAM, description=__doc__)
    parser.add_argument("mutants", nargs="+", type=_parse_mutants, help="7, 0-99, or a name from the output")
    parser.add_argument("--seeds", type=int, default=60, help="the most seeds for one mutant")
    parser.add_argument("--pool", type=parse_numbers, default="0-59", help="the seeds to choose them from")
    parser.add_argument("--jobs", type=int, default=1, help="how many runs at a time")
    parser.add_argument("--list", action="store_true", help="print the mutants, and run nothing")
    parser.add_argument("--timeline", type=int, metavar="SEED", help="print the timeline of this seed with each mutant")
    return parser.parse_args()


def _run_limited(patch: Patch, baseline: Baseline, plan: Plan) -> Result:
    limit_s = round(SLOWDOWN_MAX * baseline.cpu_s + CPU_MARGIN_S)  # Real time would depend on the machine's load.
    resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s))
    return run_patched(patch, plan)


def _search(mutant: Mutant, baselines: list[Baseline]) -> tuple[str, str]:
    """Return a verdict and its details."""
    if not baselines:
        return NOT_REACHED, ""
    patch, changed_traces = mutant.compile(), 0
    for runs, baseline in enumerate(baselines, start=1):
        result = run_one(plan := Plan.choose(baseline.seed), partial(_run_limited, patch, baseline))
        if result.violation and not recognize(plan.settings, result):  # Any edit can steer a run into a known fault.
            return FOUND, f" in run {runs}, by seed {baseline.seed} ({result.violation.splitlines()[0]:.100})"
        changed_traces += result.trace != baseline.trace
    return SURVIVED, f" {len(baselines)} seeds, and changed the trace of {changed_traces}"


def _select_seeds(mutant: Mutant, baselines: list[Baseline], count: int) -> list[Baseline]:
    """Return seeds that reach the mutant. Those that reach most of its file have the settings that it needs."""
    reaching = [each for each in baselines if mutant.statement_line in each.reached.get(mutant.path, ())]
    reaching.sort(key=lambda each: -len(each.reached[mutant.path]))
    return [each._replace(reached={}) for each in reaching[:count]]


def _measure(mutants: dict[str, Mutant], options: argparse.Namespace) -> None:
    baselines = load_baselines(options.pool, options.jobs)
    if failed := [str(each.seed) for each in baselines if each.violation]:
        print(f"These seeds fail without a mutant, and are not used: {', '.join(failed)}", flush=True)
    seeds = [_select_seeds(mutant, baselines, options.seeds) for mutant in mutants.values()]
    areas = {path: area for area in AREAS for path in list_files(area)}
    totals = {area: Counter[str]() for area in [*AREAS, "all"]}
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        outcomes = pool.map(_search, mutants.values(), seeds)
        for (label, mutant), (verdict, details) in zip(mutants.items(), outcomes, strict=True):
            print(f"{label}: {verdict}{details} | {mutant}", flush=True)
            for area in (areas[mutant.path], "all"):
                totals[area][verdict] += 1
    for area, counts in totals.items():
        print(f"{area}: {', '.join(f'{counts[verdict]} {verdict}' for verdict in VERDICTS)}")


def main() -> None:
    options = _parse_arguments()
    mutants = {label: mutant for each in options.mutants for label, mutant in each.items()}
    prepare()
    if options.list:
        print(*(f"{label} | {mutant}" for label, mutant in mutants.items()), sep="\n")
    elif options.timeline is not None:
        for mutant in mutants.values():
            result = run_one(Plan.choose(options.timeline), partial(run_patched, mutant.compile()))
            print(mutant, *result.timeline, result.violation or "ok", sep="\n")
    else:
        _measure(mutants, options)
