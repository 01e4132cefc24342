"""Derive the defaults of the memory limits from the memory limit of the node's cgroup."""

import logging
from contextlib import suppress
from typing import Final

from ...config.config import Config
from ...config.kinds import Automatic
from ...host import platform
from ...host.memory import PROGRAM_BYTES, human_bytes, system_memory_bytes
from ...host.system import monotonic

log = logging.getLogger("pyredis")

RESERVED_BYTES: Final = PROGRAM_BYTES + (32 << 20)
"""Also covers the buffers of the AOF and of replication."""
DIVISORS: Final = {"maxmemory": 2, "maxmemory-clients": 8, "lua-memory-max": 8}
"""The shares of the rest. A snapshot or a full sync may hold a second copy of the data, and a request or a reply
briefly takes twice its size."""
LIMIT_MIN_BYTES: Final = 4 << 20
READ_INTERVAL_S: Final = 1.0


class ContainerLimits:
    """Keeps the directives that are `auto` in step with the cgroup, which can be resized while the node runs."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._next_read_s = 0.0
        self.cron()

    def cron(self) -> None:
        config = self._config
        if (now_s := monotonic()) >= self._next_read_s:
            self._next_read_s = now_s + READ_INTERVAL_S
            with suppress(OSError):  # No descriptor is free.
                limits = [each for each in platform.read_memory_limits() if each < system_memory_bytes()]
                config.container_limit_bytes = min(limits, default=0)
        limit_bytes = config.container_limit_bytes
        for name, divisor in DIVISORS.items():
            directive = config.table[name]
            share_bytes = limit_bytes and max(LIMIT_MIN_BYTES, (limit_bytes - RESERVED_BYTES) // divisor)
            share_bytes = min(filter(None, (share_bytes, directive.default)), default=0)  # 0 means no limit.
            current = getattr(config, directive.attribute)
            if isinstance(current, Automatic) and current != share_bytes:
                log.info("Setting %s to %s, because of the cgroup's memory limit.", name, human_bytes(share_bytes))
                config.assign(name, Automatic(share_bytes))
