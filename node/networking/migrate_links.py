"""The connection cache of MIGRATE.

A link carries one exchange at a time, and is closed after any failure or after `LINK_IDLE_MAX_MS` without use.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import hiredis

from .outgoing import Address, Connector, DisconnectReason

LINKS_MAX: Final = 64
LINK_IDLE_MAX_MS: Final = 10_000


class LinkError(Exception):
    """An exchange failed. The link's `replies` holds those that arrived before."""

    def __init__(self, why: DisconnectReason) -> None:
        super().__init__(why.value)
        self.why = why


class MigrateLink:
    """A connection to one node, and the database selected on it (-1 if unknown)."""

    def __init__(self, connector: Connector, target: Address) -> None:
        self.connection = connector.create(self, target, tls=connector.config.tls_cluster, authenticate=False)
        self.database = -1
        self.last_used_ms = 0
        self.disconnect_reason: DisconnectReason | None = None
        self.replies: list[Any] = []
        """The replies of the last exchange. Errors are `hiredis.ReplyError` values."""
        self._reader = hiredis.Reader()

    def connect(self, timeout_ms: int) -> None:
        """Connect and wait for the result. Raise `LinkError` on failure."""
        self.connection.connect()
        self._wait(lambda: self.connection.connected, timeout_ms)

    def exchange(self, payload: bytes, count: int, timeout_ms: int) -> list[Any]:
        """Send `payload` and return `count` replies. `timeout_ms` limits each wait. Raise `LinkError` on failure."""
        self.replies = []
        self.connection.send(payload)
        self._wait(lambda: len(self.replies) >= count, timeout_ms)
        return self.replies

    def _wait(self, done: Callable[[], bool], timeout_ms: int) -> None:
        if not self.connection.wait_for(lambda: self.disconnect_reason is not None or done(), timeout_ms):
            self.disconnect_reason = DisconnectReason.TIMED_OUT
        if self.disconnect_reason is not None:
            raise LinkError(self.disconnect_reason)

    @property
    def is_usable(self) -> bool:
        """Whether the connection is still open and has received no unexpected data."""
        self.replies = []
        self.connection.wait_for(lambda: self.disconnect_reason is not None, 0)
        return self.disconnect_reason is None and not self.replies

    # The `Owner` interface

    def on_connected(self) -> None:
        return None

    def on_data(self, data: bytes) -> None:
        try:
            self._reader.feed(data)
            while (reply := self._reader.gets()) is not False:
                self.replies.append(reply)
        except hiredis.ProtocolError:
            self.disconnect_reason = DisconnectReason.CLOSED

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        self.disconnect_reason = why

    def on_fault(self) -> None:
        self.disconnect_reason = DisconnectReason.CLOSED


class MigrateLinks:
    """The cached links, by address."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._links: dict[Address, MigrateLink] = {}

    def __len__(self) -> int:
        return len(self._links)

    def get(self, target: Address, timeout_ms: int) -> MigrateLink:
        """Return a cached link or connect a new one, blocking the node meanwhile. Raise `LinkError` on failure."""
        link = self._links.get(target)
        if link is not None and not link.is_usable:
            self.drop(target)
            link = None
        if link is None:
            if len(self._links) >= LINKS_MAX:
                self.drop(min(self._links, key=lambda name: self._links[name].last_used_ms))
            link = self._links[target] = MigrateLink(self._connector, target)
            try:
                link.connect(timeout_ms)
            except LinkError:
                self.drop(target)
                raise
        link.last_used_ms = self._connector.clock.monotonic_ms
        return link

    def drop(self, target: Address) -> None:
        """Close and forget a link."""
        link = self._links.pop(target, None)
        if link is not None:
            link.connection.close()

    def drop_idle(self) -> None:
        """Close the links that are idle or were closed by the peer."""
        oldest_ms = self._connector.clock.monotonic_ms - LINK_IDLE_MAX_MS
        for target, link in [*self._links.items()]:
            if link.last_used_ms < oldest_ms or link.disconnect_reason is not None:
                self.drop(target)

    def close(self) -> None:
        for target in [*self._links]:
            self.drop(target)
