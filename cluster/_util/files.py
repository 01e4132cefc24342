"""Files that a crash may not tear."""

from __future__ import annotations

import os
from pathlib import Path

from . import interrupts


def write_atomically(path: Path, text: str, mode: int) -> None:
    """write_atomically(path, text, mode): after a crash the file is the old or the new one, whole."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    with interrupts.deferred():  # Ctrl-C would leave the temporary file behind
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
        with open(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
