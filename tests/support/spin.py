"""Run the Spin model checker."""

import shutil
import subprocess
from pathlib import Path


def run_spin(model: Path, directory: Path, **macros: object) -> str:
    """Search all states of a model, and return Spin's report."""
    shutil.copy(model, directory)
    options = [f"-D{name}={value}" for name, value in macros.items()]
    subprocess.run(["spin", *options, "-a", model.name], cwd=directory, check=True)
    subprocess.run(["gcc", "-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-o", "pan", "pan.c"], cwd=directory, check=True)
    return subprocess.check_output(["./pan", "-n"], cwd=directory, text=True)


def is_proof(report: str) -> bool:
    """Return whether the search was complete, and has found no error."""
    return "errors: 0" in report and "not completed" not in report and "too small" not in report
