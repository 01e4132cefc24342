"""The constructor that turns a cluster client into a client of independent servers."""

import math
from collections.abc import Iterable
from typing import Any, Final, Self, Unpack
from urllib.parse import parse_qsl, urlencode, urlsplit

from ..core.ring import RingServer, assign_slots
from ..core.routing import Deployment
from ..transport.options import ClientSettings, ReadFrom, parse_url
from .base import ClientCore

STANDALONE_PORT: Final = 6379


class RingCore(ClientCore):
    """Computes the slot map from a list of servers. See `RingClient`."""

    def __init__(self, urls: Iterable[str], **options: Unpack[ClientSettings]) -> None:
        if isinstance(urls, str):
            raise TypeError("urls must be a list of URLs, not one string")
        parsed = [_parse_server(url) for url in urls]
        if not parsed:
            raise ValueError("a ring needs at least one server")
        servers, shared = [server for server, _ in parsed], parsed[0][1]
        if any(found != shared for _, found in parsed):
            raise ValueError("the URLs of a ring may differ only in their host, port, name and weight")
        for attribute in ("address", "name"):
            if len({getattr(server, attribute) for server in servers}) < len(servers):
                raise ValueError(f"two servers of the ring have the same {attribute}")
        settings: Any = options | shared
        super().__init__(startup_nodes=[server.address for server in servers], **settings)
        if self.options.read_from is not ReadFrom.PRIMARY or self.options.address_remap is not None:
            raise ValueError("a ring has no replicas to read from, and no announced addresses to remap")
        self.operations.router.adopt(assign_slots(servers), self._clock_ms(), Deployment.RING)
        if unused := [server.name for server in servers if not self.operations.router.slots.is_primary(server.address)]:
            raise ValueError(f"the weight of {unused[0]} is too low for it to get a slot")

    @classmethod
    def from_url(cls, url: str, **options: Unpack[ClientSettings]) -> Self:
        """Create a ring of one server."""
        return cls([url], **options)


def _parse_server(url: str) -> tuple[RingServer, dict[str, Any]]:
    """Return the server and the client options in a URL, or raise ValueError."""
    parts = urlsplit(url)
    query = dict(parse_qsl(parts.query))
    name, weight = query.pop("name", None), float(query.pop("weight", 1))
    if not 0 < weight < math.inf:
        raise ValueError(f"weight must be a positive number, not {weight}")
    (host, _), options = parse_url(parts._replace(query=urlencode(query)).geturl())
    port = parts.port or STANDALONE_PORT
    return RingServer((host, port), name or f"{host}:{port}", weight), options
