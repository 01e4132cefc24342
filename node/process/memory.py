"""Process and host memory as reported by the operating system, and related startup checks."""

from __future__ import annotations

import ctypes
import functools
import logging
import os
from pathlib import Path

import psutil

log = logging.getLogger("pyredis")

OVERCOMMIT = Path("/proc/sys/vm/overcommit_memory")
HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
CGROUP_LIMITS = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))
"""A container's own memory limit, under cgroup v2 and v1."""

MAXMEMORY_SHARE = 0.6
"""The suggested share of a container's limit. The rest covers the program, fragmentation and copy-on-write."""

PR_SET_THP_DISABLE = 41


@functools.cache
def _process(pid: int) -> psutil.Process:
    return psutil.Process(pid)


def resident_bytes() -> int:
    """Return the physical memory that this process occupies, including shared pages."""
    return int(_process(os.getpid()).memory_info().rss)


def used_bytes() -> int:
    """Return the resident memory without file-backed and shared pages."""
    info = _process(os.getpid()).memory_info()
    return int(info.rss - info.shared)


@functools.cache
def system_memory_bytes() -> int:
    return int(psutil.virtual_memory().total)


def warn_of_overcommit() -> None:
    """Warn if overcommit is off: a fork then reserves as much memory as the parent has, and may fail."""
    if OVERCOMMIT.exists() and int(OVERCOMMIT.read_text()) != 1:
        log.warning(
            "Memory overcommit isn't enabled: a background save or a replica's sync may fail when memory is low. "
            "`sysctl vm.overcommit_memory=1` enables it, until the next boot."
        )


@functools.cache
def container_limit_bytes() -> int:
    """Return the cgroup's memory limit, or 0 if it is not below the host's memory."""
    for path in CGROUP_LIMITS:
        if path.exists():
            text = path.read_text().strip()
            if text.isdigit() and int(text) < system_memory_bytes():
                return int(text)
    return 0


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
    if not HUGE_PAGES.exists() or "[always]" not in HUGE_PAGES.read_text():
        return
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0):
        log.warning(
            "Failed to disable transparent huge pages (%s). Expect higher latency and memory use while saving.",
            os.strerror(ctypes.get_errno()),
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
