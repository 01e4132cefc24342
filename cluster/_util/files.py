"""Atomic writes of the command line's state files."""

from pathlib import Path

from pyredis_cluster.node.host import files

from . import interrupts


def write_atomically(path: Path, text: str) -> None:
    """Replace a text file atomically, and postpone Ctrl-C until that is done."""
    with interrupts.deferred():
        files.write_atomically(path, [text.encode("utf-8", "surrogateescape")])
