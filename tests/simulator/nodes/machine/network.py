"""TCP and UDP sockets as Linux has them, on a network that delays, drops and partitions."""

import enum
import errno
import socket
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from random import Random
from select import POLLERR, POLLHUP, POLLIN, POLLOUT
from typing import TYPE_CHECKING, Self

from pyredis_cluster.node.host.platform import PEER_CLOSED, TCP_KEEPALIVE_IDLE

from .descriptors import Description, os_error
from .scheduler import Scheduler

if TYPE_CHECKING:
    from .process import Machine, Process

Address = tuple[str, int]
DatagramFilter = Callable[["DatagramSocket", Address, bytes], bytes | None]
"""Gets a datagram's sender, recipient and content. Returns the content to deliver, or None to drop it."""

RETRANSMIT_S = 0.2
DATAGRAMS_QUEUED_MAX = 256


class Network:
    """The machines and the paths between them.

    Attributes:
        buffer_bytes: How much of a stream or a pipe may be unread.
        short_io_rate: The probability that a call moves only a part of the bytes that it could.
        reports_refusals: Whether a datagram to a closed port causes an ICMP error.
        cuts: The number of partitions that block each direction between two machines.
        blocked_ports: Likewise, for the streams between a machine and a listening address.
    """

    def __init__(self, scheduler: Scheduler, rng: Random) -> None:
        self.scheduler = scheduler
        self.rng = rng
        self.on_datagram: list[Callable[[Address, Address, bytes], None]] = []
        self.on_send: list[Callable[[Machine, bytes], None]] = []
        self.latency_s = rng.choice([0.00005, 0.0003, 0.002])
        self.buffer_bytes = rng.choice([512, 4096, 1 << 16, 1 << 20])
        self.short_io_rate = rng.choice([0, 0.02, 0.2])
        self.reports_refusals = rng.random() < 0.75
        self.machines: dict[str, Machine] = {}
        """By IP address and by name."""
        self.cuts = Counter[tuple["Machine", "Machine"]]()
        self.blocked_ports = Counter[tuple["Machine", Address]]()
        self.datagram_filters: list[DatagramFilter] = []
        self.listeners: dict[Address, StreamSocket] = {}
        self.datagram_sockets: dict[Address, DatagramSocket] = {}
        self.ephemeral_ports = count(32768)

    @contextmanager
    def cut(self, paths: list[tuple[Machine, Machine]]) -> Iterator[None]:
        """Block these directions during the block."""
        self.cuts.update(paths)
        try:
            yield
        finally:
            self.cuts.subtract(paths)

    @contextmanager
    def block_ports(self, paths: list[tuple[Machine, Address]]) -> Iterator[None]:
        """Hold up the connections from these machines to these addresses during the block."""
        self.blocked_ports.update(paths)
        try:
            yield
        finally:
            self.blocked_ports -= Counter(paths)

    @contextmanager
    def filter_datagrams(self, apply: DatagramFilter) -> Iterator[None]:
        self.datagram_filters.append(apply)
        try:
            yield
        finally:
            self.datagram_filters.remove(apply)

    def is_open(self, source: Machine, target: Machine) -> bool:
        return target.is_on and not self.cuts.get((source, target))

    def draw_delay_s(self, source: Machine, target: Machine) -> float:
        spread_s = self.latency_s + (0 if source is target else source.delay_s + target.delay_s)
        return self.latency_s / 2 + spread_s * self.rng.random()

    def draw_size(self, size: int) -> int:
        return self.rng.randint(1, size) if size and self.rng.random() < self.short_io_rate else size


class Socket(Description):
    """The part of `socket.socket` that both kinds share. Sockets never block."""

    family = socket.AF_INET

    def __init__(self, process: Process) -> None:
        super().__init__()
        self.process = process
        self.machine = process.machine
        self.network = process.machine.network
        self.address = self.machine.ip, 0
        self.options: dict[tuple[int, int], int] = {}
        self.fd = -1

    def install(self) -> Self:
        self.fd = self.process.install(self)
        return self

    def fileno(self) -> int:
        return self.fd

    def setblocking(self, is_blocking: bool) -> None:
        assert not is_blocking

    def setsockopt(self, level: int, name: int, value: int) -> None:
        self.options[level, name] = value

    def getsockname(self) -> Address:
        return self.address

    def bind(self, address: Address) -> None:
        self.address = self.machine.ip, address[1]

    def close(self) -> None:
        fd, self.fd = self.fd, -1
        if fd >= 0:
            self.process.close(fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class DatagramSocket(Socket):
    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.refusals: list[tuple[bytes, Address]] = []
        self._inbox: deque[tuple[bytes, Address]] = deque()

    def bind(self, address: Address) -> None:
        super().bind(address)
        assert self.network.datagram_sockets.setdefault(self.address, self) is self

    def release(self) -> None:
        self.network.datagram_sockets.pop(self.address, None)

    def events(self) -> int:
        return (POLLIN if self._inbox else 0) | (POLLERR if self.refusals else 0)

    def recvfrom(self, size: int) -> tuple[bytes, Address]:
        if not self._inbox:
            raise BlockingIOError
        return self._inbox.popleft()

    def sendto(self, data: bytes, address: Address) -> None:
        self.process.begin_output()
        network, source, target = self.network, self.machine, self.network.machines[address[0]]
        for observe in network.on_datagram:
            observe(self.address, address, data)
        for apply in network.datagram_filters:
            if (filtered := apply(self, address, data)) is None:
                return
            data = filtered
        is_mangled = network.rng.random() < source.loss_rate + target.loss_rate
        for _ in range(network.rng.choice([0, 0, 0, 2]) if is_mangled else 1):
            network.scheduler.call_later(network.draw_delay_s(source, target), partial(self.deliver, data, address))

    def deliver(self, data: bytes, address: Address) -> None:
        """Let a datagram of this socket arrive now. No filter or observer sees it."""
        network, target = self.network, self.network.machines[address[0]]
        if not network.is_open(self.machine, target):
            return
        if receiver := network.datagram_sockets.get(address):
            if len(receiver._inbox) < DATAGRAMS_QUEUED_MAX:
                receiver._inbox.append((data, self.address))
                receiver.notify()
        elif network.reports_refusals and network.is_open(target, self.machine):
            self.refuse(data, address)

    def refuse(self, quote: bytes, address: Address) -> None:
        """Receive an ICMP error which says that `address` has refused a datagram."""
        self.refusals.append((quote, address))
        self.notify()


class _Control(enum.Enum):
    FIN = enum.auto()
    RST = enum.auto()


class StreamSocket(Socket):
    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.peer: StreamSocket | None = None
        self._backlog: deque[StreamSocket] = deque()
        self._inbox = bytearray()
        self._in_flight: deque[tuple[float, bytes | _Control]] = deque()
        self._unread_bytes = 0
        self._error = 0
        self._has_sent_fin = self._has_received_fin = self._is_released = False

    def events(self) -> int:
        if self._error:
            return POLLIN | POLLOUT | POLLERR | POLLHUP | PEER_CLOSED
        readable = POLLIN | PEER_CLOSED if self._has_received_fin else POLLIN if self._inbox or self._backlog else 0
        return readable | POLLOUT if self.peer and self._unread_bytes < self.network.buffer_bytes else readable

    @property
    def is_dead(self) -> bool:
        """Whether nothing can ever arrive any more."""
        return bool(self._error) or (self.peer is not None and self.peer._is_released)

    def getsockopt(self, level: int, name: int) -> int:
        assert name == socket.SO_ERROR
        return self._error

    # Connecting

    def listen(self, backlog: int) -> None:
        assert self.network.listeners.setdefault(self.address, self) is self

    def accept(self) -> tuple[StreamSocket, Address]:
        if not self._backlog:
            raise BlockingIOError
        sock = self._backlog[0].install()
        assert sock.peer is not None
        return self._backlog.popleft(), sock.peer.address

    def connect_ex(self, address: Address) -> int:
        self.address, target = (self.machine.ip, next(self.network.ephemeral_ports)), self.network.machines[address[0]]
        round_trip_s = 2 * self.network.draw_delay_s(self.machine, target)
        self.network.scheduler.call_later(round_trip_s, partial(self._shake_hands, target, address[1]))
        return errno.EINPROGRESS

    def _shake_hands(self, target: Machine, port: int) -> None:
        network = self.network
        if self._is_released:
            return
        is_open = network.is_open(self.machine, target) and network.is_open(target, self.machine)
        if not is_open or (self.machine, (target.ip, port)) in network.blocked_ports:
            network.scheduler.call_later(RETRANSMIT_S, partial(self._shake_hands, target, port))
        elif listener := network.listeners.get((target.ip, port)):
            self.peer = StreamSocket(listener.process)
            self.peer.peer, self.peer.address = self, listener.address
            listener._backlog.append(self.peer)
            listener.notify()
        else:
            self._error = errno.ECONNREFUSED
        self.notify()

    # Data

    def recv(self, size: int) -> bytes:
        if self._is_released:
            raise os_error(errno.EBADF)
        if not self._inbox:
            if self._has_received_fin:
                return b""
            raise os_error(self._error or errno.EAGAIN)
        data = bytes(self._inbox[: self.network.draw_size(min(size, len(self._inbox)))])
        del self._inbox[: len(data)]
        assert self.peer is not None
        self.peer._unread_bytes -= len(data)
        self.peer.notify()
        return data

    def send(self, data: bytes) -> int:
        self.process.begin_output()
        if self._error or self._has_sent_fin:
            raise os_error(errno.EPIPE)
        if not data:
            return 0
        if not self.events() & POLLOUT:
            raise BlockingIOError
        size = self.network.draw_size(min(len(data), self.network.buffer_bytes - self._unread_bytes))
        for observe in self.network.on_send:
            observe(self.machine, data)
        self._unread_bytes += size
        self._transmit(bytes(data[:size]))
        return size

    def _transmit(self, segment: bytes | _Control) -> None:
        if self.peer is not None:
            scheduler, delay_s = self.network.scheduler, self.network.draw_delay_s(self.machine, self.peer.machine)
            if not self._in_flight:
                scheduler.call_later(delay_s, self._deliver)
            self._in_flight.append((scheduler.now_s + delay_s, segment))

    def _deliver(self) -> None:
        scheduler, segments, peer = self.network.scheduler, self._in_flight, self.peer
        assert peer is not None
        if segments and not self._can_reach(peer):
            scheduler.call_later(RETRANSMIT_S, self._deliver)
            return
        while segments and segments[0][0] <= scheduler.now_s + 1e-9:
            peer._receive(segments.popleft()[1])
        if segments:
            scheduler.call_later(segments[0][0] - scheduler.now_s, self._deliver)

    def _can_reach(self, peer: StreamSocket) -> bool:
        blocked = self.network.blocked_ports
        is_blocked = blocked and ((self.machine, peer.address) in blocked or (peer.machine, self.address) in blocked)
        return not is_blocked and self.network.is_open(self.machine, peer.machine)

    def _receive(self, segment: bytes | _Control) -> None:
        if segment is _Control.RST:
            self._error = errno.ECONNRESET
            self._in_flight.clear()
        elif self._is_released or self._error:
            self._transmit(_Control.RST)
        elif segment is _Control.FIN:
            self._has_received_fin = True
        else:
            self._inbox += segment
        self.notify()

    # Closing

    def shutdown(self, how: int) -> None:
        if not self._has_sent_fin:
            self._has_sent_fin = True
            self._transmit(_Control.FIN)

    def reset(self) -> None:
        """Break the connection, as a firewall might. What this side has sent but not delivered is lost."""
        self._receive(_Control.RST)
        self._transmit(_Control.RST)

    def release(self) -> None:
        self._is_released = True
        if self.network.listeners.get(self.address) is self:
            del self.network.listeners[self.address]
            for waiting in self._backlog:
                waiting.release()
        elif not self.machine.is_on:
            self._in_flight.clear()
            if self.peer is not None:
                self.network.scheduler.call_later(RETRANSMIT_S, self.peer._keep_alive)
        elif self._inbox:
            self._transmit(_Control.RST)
        else:
            self.shutdown(socket.SHUT_WR)

    def _keep_alive(self) -> None:
        """Probe a peer that has vanished, if keepalive is or becomes enabled."""
        if idle_s := self.options.get((socket.IPPROTO_TCP, TCP_KEEPALIVE_IDLE)):
            self.network.scheduler.call_later(idle_s, partial(self._transmit, b""))
        elif not self._is_released:
            self.network.scheduler.call_later(RETRANSMIT_S, self._keep_alive)
