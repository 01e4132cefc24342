"""Resolve hostnames without blocking the event loop."""

import errno
import logging
import socket
from contextlib import ExitStack
from functools import partial
from typing import Any

import trio

from ..host.system import HOST

log = logging.getLogger("pyredis")

LOOKUPS_MAX = 8
"""Concurrent lookups. Each one occupies a thread, for 30 seconds if the name server is unreachable."""


def look_up(hostname: str) -> list[str]:
    """Return the IP addresses of a hostname. Blocks.

    Raises:
        OSError: If the name does not resolve.
        ValueError: If it is not a valid hostname.
    """
    return [str(entry[4][0]) for entry in HOST.getaddrinfo(hostname, 0, type=socket.SOCK_STREAM)]


class Lookup:
    """A name lookup in a thread.

    Attributes:
        sock: Becomes readable once `found` or `failure` is set. The caller closes it, which it may do earlier.
        found: The results of `getaddrinfo`.
    """

    def __init__(self, hostname: str, port: int) -> None:
        self.hostname = hostname
        self.found: list[Any] = []
        self.failure = ""
        self.is_done = False
        with ExitStack() as undo:
            self.sock, theirs = (undo.enter_context(each) for each in HOST.socketpair())
            try:
                HOST.start_thread("lookup", partial(self._run, port, theirs))
            except RuntimeError as error:
                raise OSError(errno.EAGAIN, str(error)) from None
            undo.pop_all()

    def _run(self, port: int, done: socket.socket) -> None:
        # Each side closes only its own end, because an abandoned descriptor number may have been reused.
        with done:
            try:
                self.found = HOST.getaddrinfo(self.hostname, port, type=socket.SOCK_STREAM)
            except (OSError, ValueError) as error:
                self.failure = getattr(error, "strerror", None) or str(error)
            finally:
                self.is_done = True


class Resolver:
    """Runs a node's lookups, up to LOOKUPS_MAX at a time."""

    def __init__(self) -> None:
        self._lookups: list[Lookup] = []

    def start(self, hostname: str, port: int = 0) -> Lookup:
        """Start a lookup. Raise OSError if there are too many, or no descriptor or thread is free."""
        self._lookups = [each for each in self._lookups if not each.is_done]
        if len(self._lookups) >= LOOKUPS_MAX:
            raise OSError(errno.EAGAIN, "too many concurrent name lookups")
        self._lookups.append(lookup := Lookup(hostname, port))
        return lookup

    async def resolve(self, hostname: str) -> list[str]:
        """Return a hostname's IP addresses, or none if the lookup fails, cannot start, or is already running."""
        if any(each.hostname == hostname and not each.is_done for each in self._lookups):
            return []
        try:
            lookup = self.start(hostname)
        except OSError as error:
            log.debug("Cannot resolve hostname %s: %s", hostname, error)
            return []
        with lookup.sock:
            await trio.lowlevel.wait_readable(lookup.sock)
        return [str(entry[4][0]) for entry in lookup.found]
