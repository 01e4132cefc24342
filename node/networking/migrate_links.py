"""The connection cache of MIGRATE.

A link carries one exchange at a time, and is closed after any failure or after `LINK_IDLE_MAX_MS` without use.
"""

from typing import Final

from .link import Link
from .outgoing import Address, Connector

LINKS_MAX: Final = 64
LINK_IDLE_MAX_MS: Final = 10_000


class MigrateLink(Link):
    """A link to one node, and the database selected on it (-1 if unknown)."""

    database = -1
    last_used_ms = 0

    def is_usable(self) -> bool:
        """Return whether the connection is still open and has received no unexpected reply."""
        return not self.connection.wait_for(lambda: self.loss is not None, 0)


class MigrateLinks:
    """The cached links, by address."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._links: dict[Address, MigrateLink] = {}

    def __len__(self) -> int:
        return len(self._links)

    def get(self, target: Address) -> MigrateLink:
        """Return a cached link or a new one."""
        link = self._links.get(target)
        if link is not None and not link.is_usable():
            self.drop(target)
            link = None
        if link is None:
            if len(self._links) >= LINKS_MAX:
                self.drop(min(self._links, key=lambda name: self._links[name].last_used_ms))
            tls = self._connector.config.tls_cluster
            link = self._links[target] = MigrateLink(self._connector, target, tls=tls, authenticate=False)
        link.last_used_ms = self._connector.clock.monotonic_ms
        return link

    def drop(self, target: Address) -> None:
        """Close and forget a link."""
        link = self._links.pop(target, None)
        if link is not None:
            link.close()

    def drop_idle(self) -> None:
        """Close the links that are idle or were closed by the peer."""
        oldest_ms = self._connector.clock.monotonic_ms - LINK_IDLE_MAX_MS
        for target, link in [*self._links.items()]:
            if link.last_used_ms < oldest_ms or link.loss is not None:
                self.drop(target)

    def close(self) -> None:
        for target in [*self._links]:
            self.drop(target)
