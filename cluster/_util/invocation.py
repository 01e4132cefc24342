"""How this program is called from where the user stands, for hints that can be typed as they are printed."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

PROGRAM = "pyredis-cluster"


def _typed(program: Path) -> str:
    """The shortest text that starts the program in this folder: its name, a relative path or the whole one."""
    found = shutil.which(program.name)
    if found is not None and Path(found).absolute() == program.absolute():
        return program.name
    below = os.path.relpath(program)
    return str(program.absolute()) if below.startswith("..") else str(Path(below)) if "/" in below else f"./{below}"


def own_command(*words: object) -> str:
    """own_command("status", "--dir", path) -> ".venv/bin/pyredis-cluster status --dir ...", quoted for a shell."""
    started_as = Path(sys.argv[0])
    if started_as.name == PROGRAM:
        program = shlex.quote(_typed(started_as))
    elif started_as == Path(__file__).parents[1] / "__main__.py":
        program = f"{shlex.quote(_typed(Path(sys.executable)))} -m pyredis_cluster"
    else:
        program = PROGRAM
    return " ".join([program, *(shlex.quote(str(word)) for word in words)])
