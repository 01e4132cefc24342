"""Find and reserve ports for local nodes.

A free port can be taken before the node binds it. Launchers therefore claim their ports first, so that concurrent
`create` commands never choose the same one.
"""

import errno
import os
import random
import re
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack

from pyredis_cluster.node.host import platform

from .._util.closeable import Closeable
from ..errors import LaunchError

# The cluster bus port is the client port plus this offset, as in Redis.
BUS_PORT_OFFSET = 10_000
GATEWAY_PORT_OFFSET = 500
"""The gateway port of a local node is the client port plus this offset."""
PORT_MAX = 65_535 - BUS_PORT_OFFSET
PORT_RANGE_VARIABLE = "PYREDIS_CLUSTER_PORT_RANGE"
"""The environment variable that limits the choice of client ports, as in `20000-20400`."""
# The lowest port and the number of attempts for `--port 0`.
_CHOSEN_PORT_MIN = 10_000
_CHOICES_MAX = 200
_WILDCARD_HOSTS = {"0.0.0.0": "127.0.0.1", "*": "127.0.0.1", "::": "::1", "::*": "::1"}


class PortTaken(LaunchError):
    """A node's client, gateway or bus port is in use or claimed. `number` is that port."""

    def __init__(self, message: str, number: int) -> None:
        super().__init__(message)
        self.number = number


def reachable_host(bind: str) -> str:
    """Return the host at which this machine reaches a node with the given `bind` directive."""
    first = bind.split()[0].lstrip("-")
    return _WILDCARD_HOSTS.get(first, first)


def used_ports(ports: Iterable[int]) -> set[int]:
    """Return the client, default gateway and bus ports of the nodes on `ports`."""
    return {port + offset for port in ports for offset in (0, GATEWAY_PORT_OFFSET, BUS_PORT_OFFSET)}


def require_free_ports(bind: str, port: int, gateway_port: int | None = None, *, standalone: bool = False) -> None:
    """Raise LaunchError unless a node's port can be bound, and in cluster mode its gateway and bus ports."""
    if standalone and not 0 < port <= 65_535:
        raise LaunchError(f"cannot use port {port}: it must be between 1 and 65535")
    if not standalone and not 0 < port <= PORT_MAX:
        raise LaunchError(
            f"cannot use port {port}: it must be between 1 and {PORT_MAX}, "
            f"because the cluster bus uses port + {BUS_PORT_OFFSET}"
        )
    needed = [(port, socket.SOCK_STREAM, "port")]
    if not standalone:
        needed.append((gateway_port or port + GATEWAY_PORT_OFFSET, socket.SOCK_STREAM, "gateway port"))
        needed += [
            (port + BUS_PORT_OFFSET, kind, "cluster bus port") for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
        ]
    for host in bind.split():
        optional, host = host.startswith("-"), {"*": "0.0.0.0"}.get(host, host).lstrip("-")
        for number, kind, use in needed:
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            with socket.socket(family, kind) as probe:
                if kind is socket.SOCK_STREAM:
                    # Like a real listener, ignore old connections in TIME_WAIT.
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind((host, number))
                except OSError as error:
                    if optional and error.errno == errno.EADDRNOTAVAIL:
                        continue
                    text = f"cannot use {use} {number} on {host}: {error.strerror}"
                    raise (PortTaken(text, number) if error.errno == errno.EADDRINUSE else LaunchError(text)) from error


def _list_candidates(count: int) -> range:
    """Return the possible first ports of `count` nodes.

    They are in the range that `PORT_RANGE_VARIABLE` gives. Without it, they are below the ephemeral range if possible,
    so that no outgoing connection takes the port of a stopped node.
    """
    if text := os.environ.get(PORT_RANGE_VARIABLE):
        match = re.fullmatch(r"([0-9]{1,5})-([0-9]{1,5})", text)
        if match and (candidates := range(int(match[1]), int(match[2]) - count + 2)):
            return candidates
        raise LaunchError(
            f"{PORT_RANGE_VARIABLE} is '{text}': expected FIRST-LAST, with room for {count} or more ports"
        )
    last = platform.read_first_ephemeral_port() - BUS_PORT_OFFSET - count
    return range(_CHOSEN_PORT_MIN, (last if last >= _CHOSEN_PORT_MIN else PORT_MAX - count) + 1)


class PortClaims(Closeable):
    """Ports that are reserved until `close` or the end of a `with` block, or until this process ends."""

    def __init__(self, bind: str, *, standalone: bool = False) -> None:
        self._bind = bind
        self._standalone = standalone
        self._held = ExitStack()

    def claim(self, ports: Sequence[int], first_gateway_port: int | None = None) -> None:
        """Claim all of the ports, or none of them and raise LaunchError."""
        with ExitStack() as claimed:
            for port in ports:
                gateway_port = (port == ports[0] and first_gateway_port) or port + GATEWAY_PORT_OFFSET
                # One node's bus port could be another node's client port.
                for number in (port, gateway_port, port + BUS_PORT_OFFSET):
                    try:
                        claimed.enter_context(platform.claim_port(number))
                    except OSError as error:
                        if error.errno != errno.EADDRINUSE:
                            raise LaunchError(f"cannot reserve port {number}: {error}") from error
                        text = f"another `pyredis-cluster` is starting a node on port {number}"
                        raise PortTaken(text, number) from error
                require_free_ports(self._bind, port, gateway_port, standalone=self._standalone)
            self._held.push(claimed.pop_all())

    def choose(self, count: int, first_gateway_port: int | None = None) -> range:
        """Claim and return `count` consecutive free ports, or raise LaunchError."""
        candidates = _list_candidates(count)
        for _ in range(_CHOICES_MAX):
            first = random.choice(candidates)
            ports = range(first, first + count)
            if first_gateway_port in used_ports(ports):
                continue
            try:
                self.claim(ports, first_gateway_port)
            except PortTaken as error:
                if error.number == first_gateway_port:
                    raise
                continue
            return ports
        raise LaunchError(f"could not find {count} consecutive free ports. Choose them with --port.")

    def close(self) -> None:
        """Release the claims. Idempotent."""
        self._held.close()
