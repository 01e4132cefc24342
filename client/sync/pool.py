"""The blocking client's I/O: acquire pooled connections, and wait for several nodes at once."""

import socket
import weakref
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue

from ..core.effects import Batch, Listen, Wakeup
from ..protocol.errors import ClientError, TransportError
from ..transport import clock
from ..transport.connection import Connection
from ..transport.options import ClientOptions
from ..transport.polling import READABLE, WRITABLE, Poller, create_poller, poll_timeout
from ..transport.pool import HEALTH_CHECK, PooledConnection, Pools
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import RECEIVE_BYTES, Address, Wire


class _Permit:
    """The right to use one of a pool's connections. One that is dropped instead of returned is replaced.

    A signal handler can raise an exception between any two statements, so no `finally` clause could ensure its return.
    """

    __slots__ = ("_queue",)

    def __init__(self, queue: SimpleQueue[_Permit]) -> None:
        self._queue = weakref.ref(queue)

    def __del__(self) -> None:
        if (queue := self._queue()) is not None:
            queue.put(_Permit(queue))


def _create_permits(count: int) -> SimpleQueue[_Permit]:
    # Used as a semaphore, because it is ten times faster than threading.Semaphore.
    permits: SimpleQueue[_Permit] = SimpleQueue()
    for _ in range(count):
        permits.put(_Permit(permits))
    return permits


class BlockingPools(Pools[SimpleQueue[_Permit]]):
    """Pools whose connections are acquired by threads."""

    def __init__(self, options: ClientOptions, clock_ms: Callable[[], float]) -> None:
        super().__init__(options, _create_permits, clock_ms)

    def acquire(self, address: Address, *, is_urgent: bool = False) -> PooledConnection:
        """Return a connection for the caller's exclusive use. See `Batch.is_urgent`.

        Raises:
            PoolExhaustedError: If none becomes free within `pool_wait_ms`.
            TransportError: If connecting fails.
            ResponseError: If the node rejects the handshake.
        """
        pool = self._create_single_use_pool() if is_urgent else self._pool(address)
        try:
            permit = pool.permits.get(timeout=self._options.pool_wait_ms / 1000)
        except Empty:
            raise self._exhausted_error(address) from None
        try:
            connection = pool.take()
            if connection is None or (pool.is_check_due(connection) and not self._check_health(connection)):
                connection = PooledConnection(self._open(address, is_urgent=is_urgent), pool)
        except BaseException:
            pool.permits.put(permit)
            raise
        connection.permit = permit
        return connection

    def _check_health(self, connection: PooledConnection) -> bool:
        """Return whether an idle connection answers. If it does not, discard it."""
        try:
            connection.wire.begin(HEALTH_CHECK, 1)
            connection.wire.finish(self._options.request_timeout_ms)
        except TransportError:
            connection.pool.put(connection)
            return False
        except BaseException:
            connection.wire.close()
            raise
        return True

    def open_push_connection(self, address: Address) -> PushConnection:
        """Open a push connection outside the pools."""
        return PushConnection(address, self._open(address))

    def _open(self, address: Address, *, is_urgent: bool = False) -> Wire:
        host, port = address
        options = self._options
        provider = options.credential_provider
        handshake = options.handshake(address, None if provider is None else provider.get_credentials())
        try:
            return Connection(
                host,
                port,
                options.connect_timeout_ms,
                decode_responses=options.decodes_on_connection,
                handshake=handshake._replace(is_urgent=is_urgent),
                tls=options.tls,
                keepalive=options.keepalive,
            ).wire
        except TransportError as error:
            error.maybe_applied = False  # only the handshake was sent
            raise


class SocketWakeup(Wakeup):
    """A `Wakeup` that another thread can set."""

    def __init__(self) -> None:
        super().__init__()
        self.reader, self._writer = socket.socketpair()
        self._finalizers = [weakref.finalize(self, sock.close) for sock in (self.reader, self._writer)]
        self.reader.setblocking(False)
        self._writer.setblocking(False)

    def set(self) -> None:
        with suppress(OSError):  # It is full, or closed.
            self._writer.send(b"\0")

    def drain(self) -> None:
        with suppress(BlockingIOError):
            self.reader.recv(RECEIVE_BYTES)

    def close(self) -> None:
        for finalize in self._finalizers:
            finalize()


def listen(effect: Listen) -> None:
    """Perform the `Listen` effect on this thread."""
    poll, connections, timeout_ms = create_poller(), effect.connections, effect.timeout_ms
    if wakeup := effect.wakeup if isinstance(effect.wakeup, SocketWakeup) else None:
        poll.register(wakeup.reader.fileno(), READABLE)
    for connection in connections:
        connection.send()
        if connection.error is None:
            poll.register(connection.wire.sock.fileno(), READABLE | (WRITABLE if connection.wire.wants_write else 0))
        else:
            timeout_ms = 0.0
    ready = dict(poll.poll(poll_timeout(timeout_ms)))
    if wakeup and wakeup.reader.fileno() in ready:
        wakeup.drain()
    for connection in connections:
        if connection.error is None:
            connection.receive()


def exchange_together(pairs: list[tuple[Wire, Batch]]) -> None:
    """Exchange all batches concurrently. A failure is stored in the batch's `error` and closes its wire."""
    poll = create_poller()
    active: dict[int, tuple[Wire, Batch, float]] = {}
    start = clock.monotonic()
    for wire, batch in pairs:
        descriptor = wire.sock.fileno()
        try:
            wire.begin(batch.payload, batch.count)
        except ClientError as error:
            batch.error = error
            continue
        poll.register(descriptor, READABLE | (WRITABLE if wire.wants_write else 0))
        active[descriptor] = wire, batch, start + batch.timeout_ms / 1000
    while active:
        now = clock.monotonic()
        soonest = min(deadline for _, _, deadline in active.values())
        ready = dict(poll.poll(poll_timeout((soonest - now) * 1000)))
        now = clock.monotonic()
        for descriptor, (wire, batch, deadline) in [*active.items()]:
            if descriptor in ready:
                is_finished = _advance(wire, batch, poll, descriptor)
                active[descriptor] = wire, batch, clock.monotonic() + batch.timeout_ms / 1000
            elif is_finished := deadline <= now:
                batch.replies, batch.error = wire.replies, wire.close_as_timed_out(batch.timeout_ms)
            if is_finished:
                poll.unregister(descriptor)
                del active[descriptor]


def _advance(wire: Wire, batch: Batch, poll: Poller, descriptor: int) -> bool:
    """Send and receive without blocking. Return whether the batch has finished or failed."""
    try:
        if wire.wants_write:
            wire.on_writable()
            if not wire.wants_write:
                poll.register(descriptor, READABLE)
        done = wire.on_readable()
    except ClientError as error:
        batch.error = error
        done = True
    if done:
        batch.replies = wire.replies
    return done
