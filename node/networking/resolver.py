"""Resolve the hostnames of other nodes without blocking the event loop."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable

import trio

log = logging.getLogger("pyredis")

LOOKUPS_MAX = 8
"""Concurrent lookups. Each one occupies a thread for as long as the DNS server takes."""


def look_up(hostname: str) -> list[str]:
    """Return the IP addresses of a hostname. Blocks.

    Raises:
        OSError: If the name does not resolve.
        ValueError: If it is not a valid hostname.
    """
    return [str(entry[4][0]) for entry in socket.getaddrinfo(hostname, None, type=socket.SOCK_DGRAM)]


class Resolver:
    """Runs a blocking `lookup` function in threads, at most once at a time for each hostname."""

    def __init__(self, lookup: Callable[[str], list[str]] = look_up) -> None:
        self._lookup = lookup
        self._pending: set[str] = set()

    async def resolve(self, hostname: str) -> list[str]:
        """Return the hostname's addresses, or an empty list if the lookup fails or cannot be started now."""
        if hostname in self._pending or len(self._pending) >= LOOKUPS_MAX:
            return []
        self._pending.add(hostname)
        try:
            return await trio.to_thread.run_sync(self._lookup, hostname, abandon_on_cancel=True)
        except (OSError, ValueError, RuntimeError) as error:  # RuntimeError: no thread could be started
            log.debug("Cannot resolve hostname %s: %s", hostname, error)
            return []
        finally:
            self._pending.remove(hostname)
