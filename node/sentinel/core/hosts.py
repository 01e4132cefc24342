"""Host names. Addresses are compared by IP, so that a server known under two names counts once."""

from collections.abc import Callable
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from .effects import Effect, Resolve
from .messages import Address
from .settings import Settings

HOSTS_MAX: Final = 16_384


@lru_cache(HOSTS_MAX)
def parse_ip(host: str) -> str | None:
    """Return the canonical form of an IP address, or None for anything else."""
    try:
        return str(ip_address(host))
    except ValueError:
        return None


class Hosts:
    """The last known IP address of each name. Lookups run in the background."""

    def __init__(self, settings: Settings, emit: Callable[[Effect], None]) -> None:
        self._settings = settings
        self._emit = emit
        self._ips: dict[str, str] = {}

    def look_up(self, host: str) -> None:
        """Start a lookup if `host` is a name and `resolve-hostnames` allows it."""
        if self._settings.resolves_hostnames and parse_ip(host) is None:
            self._emit(Resolve(host))

    def learn(self, host: str, ip: str) -> bool:
        """Record the result of a lookup, and return whether it is new."""
        previous = self._ips.pop(host, None)
        self._ips[host] = ip
        if len(self._ips) > HOSTS_MAX:
            del self._ips[next(iter(self._ips))]
        return ip != previous

    def resolve(self, address: Address) -> Address | None:
        """Return the address with an IP. If that is not known, start a lookup and return None."""
        if ip := parse_ip(address.host) or self._ips.get(address.host):
            return Address(ip, address.port)
        self.look_up(address.host)
        return None

    def numeric(self, address: Address) -> Address:
        """Return the address with an IP if that is known, or else unchanged."""
        return Address(parse_ip(address.host) or self._ips.get(address.host, address.host), address.port)

    def announced(self, address: Address) -> Address:
        """Return the address as clients, servers and peers are given it."""
        return address if self._settings.announces_hostnames else self.numeric(address)

    def is_same(self, one: Address, other: Address) -> bool:
        return one == other or (one.port == other.port and self.numeric(one) == self.numeric(other))
