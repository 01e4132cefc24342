"""What the operating system knows about this process and its host: memory, as INFO and MEMORY show it.

Law: measured when asked; nothing is estimated. The memory used is the private resident memory: what the process
holds itself, without the pages that it shares (program text, libraries, pages shared with a saving child).
"""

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
"""Of cgroups in their second and first version, as a container sees its own."""

MAXMEMORY_SHARE = 0.6
"""The rest is for the program, fragmentation, and what a saving child copies."""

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
    """warn_of_overcommit(): a saving child may need as much memory as the node has, though it uses little of it."""
    if OVERCOMMIT.exists() and int(OVERCOMMIT.read_text()) != 1:
        log.warning(
            "Memory overcommit isn't enabled: a background save or a replica's sync may fail when memory is low. "
            "`sysctl vm.overcommit_memory=1` enables it, until the next boot."
        )


@functools.cache
def container_limit_bytes() -> int:
    """container_limit_bytes() -> what this process's cgroup may use, 0 if that is no less than the host has."""
    for path in CGROUP_LIMITS:
        if path.exists():
            text = path.read_text().strip()
            if text.isdigit() and int(text) < system_memory_bytes():
                return int(text)
    return 0


def warn_of_container_limit() -> None:
    """warn_of_container_limit(): without maxmemory the kernel ends a node that reaches it."""
    if limit_bytes := container_limit_bytes():
        log.warning(
            "The container's memory is limited to %s, and maxmemory isn't set: the kernel will end this process when "
            "the data no longer fits. Set maxmemory to %s or less, and a policy.",
            human_bytes(limit_bytes),
            human_bytes(int(limit_bytes * MAXMEMORY_SHARE)),
        )


def disable_huge_pages() -> None:
    """disable_huge_pages(), for this process, where the system gives them to all.

    While a forked child saves, a write copies its page: 2 MB in place of 4 KB.
    """
    if not HUGE_PAGES.exists() or "[always]" not in HUGE_PAGES.read_text():
        return
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0):
        log.warning(
            "Transparent huge pages stay enabled (%s): expect latency and memory use while saving.",
            os.strerror(ctypes.get_errno()),
        )


def human_bytes(count: int) -> str:
    """human_bytes(1536) -> "1.50K" (Redis: bytesToHuman)."""
    if count < 1024:
        return f"{count}B"
    size = float(count)
    for unit in "KMGTP":
        size /= 1024
        if size < 1024 or unit == "P":
            break
    return f"{size:.2f}{unit}"
