"""Run seeds without a mutant, to learn which of them pass and which statements they reach."""

import ast
import hashlib
import json
import os
import resource
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ..edits import Patch, apply_patch
from ..isolation import run_all
from ..plan import Plan
from ..run import Result, Run
from .generator import AREAS, ROOT, list_files, load_file

MEMORY_MAX_BYTES = 3 << 30
SOURCES = ("client", "cluster", "gossip", "node", "tests/simulator")


class Baseline(NamedTuple):
    """The outcome of one seed.

    Attributes:
        reached: The first lines of the statements that ran, by file.
    """

    seed: int
    violation: str
    trace: str = ""
    cpu_s: float = 0
    reached: dict[str, list[int]] = {}


def run_patched(patch: Patch, plan: Plan) -> Result:
    """Carry out a plan in this process, which must have been forked for it."""
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_MAX_BYTES, MEMORY_MAX_BYTES))
    apply_patch(patch)
    return Run(plan).execute()


def load_baselines(seeds: Sequence[int], jobs: int) -> list[Baseline]:
    """Return the baselines, and run only the seeds that have none for these sources under build/."""
    directory = ROOT / "build" / "mutants" / _hash_sources()
    directory.mkdir(parents=True, exist_ok=True)
    if missing := [seed for seed in seeds if not (directory / f"{seed}.json").exists()]:
        print(f"Running {len(missing)} seeds without a mutant...", flush=True)
        record = partial(_record, directory, *_compile_probes())
        for plan, result in run_all(map(Plan.choose, missing), jobs, record):
            if result.violation:
                _save(directory, Baseline(plan.seed, result.violation))
    return [Baseline(*json.loads((directory / f"{seed}.json").read_text())) for seed in seeds]


def _hash_sources() -> str:
    paths = sorted(path for folder in SOURCES for path in (ROOT / folder).rglob("*.py"))
    return hashlib.sha1(b"".join(path.read_bytes() for path in paths)).hexdigest()[:16]


def _record(directory: Path, probes: Patch, reached: dict[str, set[int]], plan: Plan) -> Result:
    result = run_patched(probes, plan)
    if not result.violation:
        lines = {path: sorted(each) for path, each in reached.items()}
        _save(directory, Baseline(plan.seed, "", result.trace, sum(os.times()[:2]), lines))
    return result


def _save(directory: Path, baseline: Baseline) -> None:
    temporary = directory / f"{baseline.seed}.tmp"
    temporary.write_text(json.dumps(baseline))
    temporary.replace(temporary.with_suffix(".json"))


def _compile_probes() -> tuple[Patch, dict[str, set[int]]]:
    """Return code that adds the line of each statement to its file's set. A trace function would slow all code down."""
    probes: Patch = {}
    reached = {path: set[int]() for area in AREAS for path in list_files(area)}
    for path, lines in reached.items():
        source = load_file(path)
        vars(source.module)["_on_reached"] = lines.add
        if source.functions:
            _ProbeInserter().visit(tree := ast.parse(source.text))
            probes |= source.compile(ast.fix_missing_locations(tree))
    return probes, reached


class _ProbeInserter(ast.NodeTransformer):
    def visit(self, node: ast.AST) -> ast.AST | list[ast.stmt]:
        self.generic_visit(node)
        if not isinstance(node, ast.stmt) or not node.col_offset:  # Nothing may precede `from __future__`.
            return node
        probe = ast.Expr(ast.Call(ast.Name("_on_reached", ast.Load()), [ast.Constant(node.lineno)], []))
        return [ast.copy_location(probe, node), node]
