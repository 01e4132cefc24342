"""Process and host memory as reported by the operating system, and related startup checks."""

import functools
import logging

import psutil

from . import platform

log = logging.getLogger("pyredis")

MAXMEMORY_SHARE = 0.6
"""The suggested share of a container's limit. The rest covers the program, fragmentation and copy-on-write."""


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


@functools.cache
def container_limit_bytes() -> int:
    """Return the cgroup's memory limit, or 0 if it is not below the host's memory."""
    return next((limit for limit in platform.read_memory_limits() if limit < system_memory_bytes()), 0)


def warn_of_container_limit() -> None:
    """Warn that the container has a memory limit. Call this only if maxmemory is not set."""
    if limit_bytes := container_limit_bytes():
        log.warning(
            "The container's memory is limited to %s, and maxmemory isn't set: the kernel will kill this process when "
            "the data no longer fits. Set maxmemory to %s or less, and choose a maxmemory-policy.",
            human_bytes(limit_bytes),
            human_bytes(int(limit_bytes * MAXMEMORY_SHARE)),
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
