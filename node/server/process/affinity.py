"""CPU affinity for server_cpulist and bgsave_cpulist (Redis: setcpuaffinity.c)."""

import logging

from ...config.kinds import parse_cpu_list
from ...host import platform

log = logging.getLogger("pyredis")


def set_cpu_affinity(processors: str) -> None:
    """Pin this process to a CPU list such as "0,2-3". An empty list does nothing, and failures are logged."""
    if processors:
        try:
            platform.set_cpu_affinity(parse_cpu_list(processors))
        except OSError as error:
            log.warning("Failed to set the CPU affinity to %s: %s", processors, error.strerror)
