"""Ports of this machine for local nodes: which can be listened on, and which are spoken for while nodes start.

A port that is free when it is looked at may be taken before the node listens there. So whoever starts nodes claims
their ports first: two `create` at once then never share one.
"""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

from ..errors import LaunchError

# The cluster bus listens this far above the client port, as in Redis.
BUS_PORT_OFFSET = 10_000
GATEWAY_PORT_OFFSET = 500
"""And the gateway of a local node this far."""
PORT_MAX = 65_535 - BUS_PORT_OFFSET
# Where `--port 0` looks for free ports, and how often.
_CHOSEN_PORT_MIN = 10_000
_CHOICES_MAX = 200
_OUTGOING_PORTS = Path("/proc/sys/net/ipv4/ip_local_port_range")
_WILDCARD_HOSTS = {"0.0.0.0": "127.0.0.1", "*": "127.0.0.1", "::": "::1"}


class PortTaken(LaunchError):
    """Somebody else listens on a port, or is about to. `port` is the node's port, whose bus port it may be."""

    def __init__(self, message: str, port: int) -> None:
        super().__init__(message)
        self.port = port


def reachable_host(bind: str) -> str:
    """reachable_host("0.0.0.0 -::") -> the address under which this machine reaches a node that binds so."""
    first = bind.split()[0].lstrip("-")
    return _WILDCARD_HOSTS.get(first, first)


def require_free_ports(bind: str, port: int) -> None:
    """require_free_ports(bind, port): LaunchError where a node's two ports can't be listened on."""
    if not 0 < port <= PORT_MAX:
        raise LaunchError(
            f"port {port} can't be used: a node needs a port between 1 and {PORT_MAX}, "
            f"its cluster bus listens {BUS_PORT_OFFSET} above it"
        )
    for host in bind.split():
        optional, host = host.startswith("-"), {"*": "0.0.0.0"}.get(host, host).lstrip("-")
        for number, kind, use in (
            (port, socket.SOCK_STREAM, "port"),
            (port + GATEWAY_PORT_OFFSET, socket.SOCK_STREAM, "gateway port"),
            (port + BUS_PORT_OFFSET, socket.SOCK_STREAM, "cluster bus port"),
            (port + BUS_PORT_OFFSET, socket.SOCK_DGRAM, "cluster bus port"),
        ):
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            with socket.socket(family, kind) as probe:
                if kind is socket.SOCK_STREAM:
                    # As a listener does it: an old connection in TIME_WAIT is no obstacle.
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind((host, number))
                except OSError as error:
                    if optional and error.errno == errno.EADDRNOTAVAIL:
                        continue
                    text = f"{use} {number} on {host} can't be used: {error.strerror}"
                    raise (PortTaken(text, port) if error.errno == errno.EADDRINUSE else LaunchError(text)) from error


class PortClaims:
    """PortClaims(bind): ports that are ours until this is closed; a context manager.

    A claim is an abstract Unix socket: it holds in the network namespace, as ports do, and ends with the process.
    """

    def __init__(self, bind: str) -> None:
        self._bind = bind
        self._held = ExitStack()

    def claim(self, ports: Sequence[int]) -> None:
        """claim(ports): LaunchError where one of them is taken or claimed; then none of them is."""
        with ExitStack() as claimed:
            for port in ports:
                # One node's bus port may be another one's port.
                for number in (port, port + GATEWAY_PORT_OFFSET, port + BUS_PORT_OFFSET):
                    mark = claimed.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
                    try:
                        mark.bind(f"\0pyredis-cluster/port/{number}")
                    except OSError as error:
                        text = f"another `pyredis-cluster` is starting a node on port {number}"
                        raise PortTaken(text, port) from error
                require_free_ports(self._bind, port)
            self._held.push(claimed.pop_all())

    def choose(self, count: int) -> range:
        """choose(count) -> so many free ports in a row, claimed. LaunchError where none are found.

        They lie below those that the system gives to outgoing connections: a node that was stopped must find
        its port free when it is started again.
        """
        first_outgoing = int(_OUTGOING_PORTS.read_text().split()[0])
        last = first_outgoing - BUS_PORT_OFFSET - count
        if last < _CHOSEN_PORT_MIN:
            last = PORT_MAX - count
        for _ in range(_CHOICES_MAX):
            first = random.randint(_CHOSEN_PORT_MIN, last)
            ports = range(first, first + count)
            try:
                self.claim(ports)
            except PortTaken:
                continue
            return ports
        raise LaunchError(f"no {count} ports in a row are free; give --port")

    def close(self) -> None:
        """close(): give the claims up. May be called again."""
        self._held.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()
