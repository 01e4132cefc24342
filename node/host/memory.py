"""Process and host memory as reported by the operating system, and related startup checks."""

import functools
import logging

import psutil

from . import platform

log = logging.getLogger("pyredis")

PROGRAM_BYTES = 64 << 20
"""The allowance for the interpreter and the program itself."""


@functools.cache
def system_memory_bytes() -> int:
    return int(psutil.virtual_memory().total)


def warn_of_overcommit() -> None:
    """Warn if overcommit is off: a fork then reserves as much memory as the parent has, and may fail."""
    if platform.is_overcommit_limited():
        log.warning(
            "Memory overcommit isn't enabled: a background save or a replica's sync may fail when memory is low. "
            "`sysctl vm.overcommit_memory=1` enables it, until the next boot."
        )


def disable_huge_pages() -> None:
    """Disable transparent huge pages for this process if the system enables them for all.

    With huge pages, each copy-on-write during a save copies 2 MB instead of 4 KB.
    """
    try:
        platform.disable_huge_pages()
    except OSError as error:
        log.warning(
            "Failed to disable transparent huge pages (%s). Expect higher latency and memory use while saving.",
            error.strerror,
        )


def human_bytes(count: int) -> str:
    """Format a size, for example 1536 as "1.50K" (Redis: bytesToHuman)."""
    if count < 1024:
        return f"{count}B"
    size = float(count)
    for unit in "KMGTP":
        size /= 1024
        if size < 1024 or unit == "P":
            break
    return f"{size:.2f}{unit}"
