"""The UDP sockets of the cluster bus.

On Linux, a socket also reports the addresses that have refused its datagrams. That reveals a dead process within one
round trip. Anyone can forge such an ICMP error, so it must quote the tag of a recent datagram, which only the hosts on
that datagram's path have seen.
"""

import contextlib
import errno
import ipaddress
import select
import socket
from collections import OrderedDict
from collections.abc import Callable, Iterator

from pyredis_cluster.gossip.model.member import Address
from pyredis_cluster.gossip.model.messages import TAG_BYTES

from ..host import platform
from ..host.system import HOST
from .secret import is_loopback

DRAIN_MAX = 1024
"""The most datagrams read from a socket at a time: about 3 ms of work if all are forged."""
REFUSALS_MAX = 128
"""The most entries read from a socket's error queue at a time."""
QUOTE_BYTES = 1 + TAG_BYTES
"""The start of a datagram, which identifies it: the version and the tag."""
REMEMBERED_MAX = 1024
"""How many of the latest datagrams a refusal can quote."""
SEND_ATTEMPTS = 8
"""Each ICMP error, genuine or not, makes one later call on the socket fail."""
RECEIVE_MAX_BYTES = 2048
"""Larger than any valid datagram, so that an oversized one is recognized."""
SOCKET_BUFFER_BYTES = 4 << 20
"""Enough for 100 ms of a flood of 50,000 datagrams per second. The kernel may grant less."""


class BusSockets:
    """One UDP socket for each bind address. The constructor raises OSError if the port is in use.

    Args:
        allows_peer: Returns whether datagrams may be sent to a host.
    """

    def __init__(self, hosts: list[str], port: int, allows_peer: Callable[[str], bool]) -> None:
        self.hosts, self.port = hosts, port
        self._allows_peer = allows_peer
        self.sockets: list[socket.socket] = []
        self._by_family: dict[int, list[socket.socket]] = {socket.AF_INET: [], socket.AF_INET6: []}
        self._arrivals = HOST.create_poll()
        self._sent: OrderedDict[bytes, int] = OrderedDict()
        """The `probe` of each of the latest datagrams, by its start."""
        self.error_seen = False
        """Whether an ICMP error has been reported since the last call of `read_refusals`."""
        self.drop_to: frozenset[int] = frozenset()
        self.drop_from: frozenset[int] = frozenset()
        """The ports to which, and from which, datagrams are dropped (DEBUG CUT-OFF)."""
        try:
            for host in hosts:
                self._bind(host, port)
        except OSError:
            self.close()
            raise
        if not self.sockets:
            raise OSError(errno.EADDRNOTAVAIL, "no address to listen on")

    def _bind(self, host: str, port: int) -> None:
        optional = host.startswith("-")
        host = {"*": "0.0.0.0", "::*": "::"}.get(host.removeprefix("-"), host.removeprefix("-"))
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            sock = HOST.create_socket(family, socket.SOCK_DGRAM)
        except OSError:
            if optional:
                return
            raise
        try:
            sock.setblocking(False)
            with contextlib.suppress(OSError):  # Above its limit, macOS fails instead of granting less.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            platform.enable_refusals(sock)
            sock.bind((host, port))
        except OSError as error:
            sock.close()
            if not (optional and error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)):
                raise
        else:
            self.sockets.append(sock)
            self._by_family[family].append(sock)
            self._arrivals.register(sock, select.POLLIN)

    @property
    def has_arrivals(self) -> bool:
        """Whether a datagram or an ICMP error is waiting. This is ten times cheaper than an empty read."""
        return self.error_seen or bool(self._arrivals.poll(0))

    def wait(self, timeout_ms: float) -> None:
        """Block until a datagram or an ICMP error is waiting, or the timeout has passed."""
        self._arrivals.poll(timeout_ms)

    def send(self, address: Address, data: bytes, probe: int = 0) -> None:
        """Send a datagram, ignoring full buffers and unreachable hosts. `probe` is the number of a PING."""
        sock = self.socket_for(address)
        if sock is None:
            return
        self._sent[data[:QUOTE_BYTES]] = probe
        if len(self._sent) > REMEMBERED_MAX:
            self._sent.popitem(last=False)
        for _ in range(SEND_ATTEMPTS):
            try:
                sock.sendto(data, address)
            except BlockingIOError, InterruptedError, socket.gaierror:
                return
            except OSError:  # The error may belong to an earlier datagram.
                self.error_seen = True
            else:
                return

    def is_cut_off(self, address: Address) -> bool:
        return address[1] in self.drop_to | self.drop_from

    def socket_for(self, address: Address) -> socket.socket | None:
        """Return a socket of the address's family that is bound to loopback only if the address is, or None."""
        host, port = address
        if port in self.drop_to or not self._allows_peer(host):
            return None
        candidates = self._by_family[socket.AF_INET6 if ":" in host else socket.AF_INET]
        if len(candidates) < 2:
            return candidates[0] if candidates else None
        local = is_loopback(host)

        def fits(sock: socket.socket) -> bool:
            bound = ipaddress.ip_address(sock.getsockname()[0])
            return bound.is_unspecified or bound.is_loopback == local

        return next(filter(fits, candidates), candidates[0])

    def receive(self, sock: socket.socket) -> Iterator[tuple[bytes, Address]]:
        """Yield up to DRAIN_MAX waiting datagrams with their source addresses."""
        for _ in range(DRAIN_MAX):
            try:
                data, source = sock.recvfrom(RECEIVE_MAX_BYTES)
            except BlockingIOError, InterruptedError:
                return
            except OSError:
                self.error_seen = True
                continue  # An ICMP error, which `read_refusals` takes from the error queue.
            if self.drop_from and source[1] in self.drop_from:
                continue
            yield data, (source[0], source[1])

    def read_refusals(self, sock: socket.socket) -> list[tuple[Address, int]]:
        """Return the destination and the `probe` of up to REFUSALS_MAX refused datagrams. Each is reported once."""
        self.error_seen = False
        refusals = HOST.read_refusals(sock, REFUSALS_MAX, QUOTE_BYTES)
        return [(address, self._sent.pop(quote)) for quote, address in refusals if quote in self._sent]

    def close(self) -> None:
        for sock in self.sockets:
            with contextlib.suppress(OSError):
                sock.close()
