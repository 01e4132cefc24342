"""How this program is started again: by a user who pastes a suggested command, or as a child process."""

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

PROGRAM = "pyredis-cluster"


def add_import_path(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which a child finds the packages that this process finds, as through `sys.path`."""
    try:
        cwd = os.getcwd()
    except FileNotFoundError:
        cwd = os.devnull
    # The application's directories come last, so that its own queue.py cannot hide a module that the child needs.
    own = (Path(cwd), Path(cwd, *sys.argv[:1]).parent)
    paths = map(str, sorted((Path(cwd, each) for each in sys.path), key=own.__contains__))
    return {**environment, "PYTHONPATH": os.pathsep.join(paths)}


def _shortest_invocation(program: Path) -> str:
    """Return the shortest way to run a program from here: its name, a relative path or an absolute path."""
    found = shutil.which(program.name)
    if found is not None and Path(found).absolute() == program.absolute():
        return program.name
    relative = os.path.relpath(program)
    return (
        str(program.absolute())
        if relative.startswith("..")
        else str(Path(relative))
        if "/" in relative
        else f"./{relative}"
    )


def format_command(*words: object) -> str:
    """Return a shell-quoted command line for this program, such as `.venv/bin/pyredis-cluster status`."""
    started_as = Path(sys.argv[0])
    if started_as.name == PROGRAM:
        program = shlex.quote(_shortest_invocation(started_as))
    elif started_as == Path(__file__).parents[1] / "__main__.py":
        program = f"{shlex.quote(_shortest_invocation(Path(sys.executable)))} -m pyredis_cluster"
    else:
        program = PROGRAM
    return " ".join([program, *(shlex.quote(str(word)) for word in words)])
