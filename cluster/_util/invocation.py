"""Format command suggestions that the user can paste into the current shell."""

import os
import shlex
import shutil
import sys
from pathlib import Path

PROGRAM = "pyredis-cluster"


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
