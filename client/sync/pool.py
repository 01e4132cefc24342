"""Bounded per-node connection pools and multi-node I/O for the blocking client."""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Callable, Iterable
from queue import Empty, SimpleQueue

from ..core.effects import Batch
from ..core.locking import call_locked
from ..protocol.errors import ClientError, PoolExhaustedError, TransportError
from ..transport.connection import Connection
from ..transport.options import ClientOptions
from ..transport.polling import READABLE, WRITABLE, Poller, create_poller, poll_timeout
from ..transport.pool import HEALTH_CHECK, IdleConnections
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire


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


class PooledConnection(Connection):
    """A connection with a reference to its pool, and a permit while it is in use."""

    __slots__ = ("idle_since_ms", "permit", "pool")
    idle_since_ms: float
    permit: _Permit | None
    pool: NodePool


class NodePool(IdleConnections[PooledConnection]):
    """The connections to one node. `permits` limits how many are in use."""

    def __init__(self, address: Address, options: ClientOptions, clock_ms: Callable[[], float]) -> None:
        super().__init__(address, options.health_check_interval * 1000, clock_ms)
        # Used as a semaphore, because it is ten times faster than threading.Semaphore.
        self.permits: SimpleQueue[_Permit] = SimpleQueue()
        for _ in range(options.max_connections):
            self.permits.put(_Permit(self.permits))


class BlockingPools:
    """One client's pools, by node address. Thread-safe and fork-safe."""

    def __init__(self, options: ClientOptions, clock_ms: Callable[[], float]) -> None:
        self._options = options
        self._clock_ms = clock_ms
        self._lock = threading.Lock()
        self._pools: dict[Address, NodePool] = {}
        self._pid = os.getpid()

    def acquire(self, address: Address) -> PooledConnection:
        """Return a connection for the caller's exclusive use.

        Raises:
            PoolExhaustedError: If none becomes free within `pool_wait_ms`.
            TransportError: If connecting fails.
            ResponseError: If the node rejects the handshake.
        """
        if self._pid != os.getpid():
            self._reset_after_fork()
        pool = self._pools.get(address)
        if pool is None:
            pool = self._add_pool(address)
        options = self._options
        try:
            permit = pool.permits.get(timeout=options.pool_wait_ms / 1000)
        except Empty:
            raise PoolExhaustedError(
                f"all {options.max_connections} connections to {address[0]}:{address[1]} are in use"
            ) from None
        try:
            connection = pool.take()
            if connection is None or (pool.is_check_due(connection) and not self._check_health(connection)):
                connection = self._open(address)
                connection.pool = pool
        except BaseException:
            pool.permits.put(permit)
            raise
        connection.permit = permit
        return connection

    def _check_health(self, connection: PooledConnection) -> bool:
        """Return whether an idle connection answers. If it does not, discard it."""
        try:
            connection.exchange(HEALTH_CHECK, 1, self._options.request_timeout_ms)
        except TransportError:
            connection.pool.put(connection)
            return False
        except BaseException:
            connection.close()
            raise
        return True

    def open_link(self, address: Address) -> Link:
        """Open a push connection outside the pools."""
        return Link(address, self._open(address).wire)

    def _open(self, address: Address) -> PooledConnection:
        host, port = address
        options = self._options
        provider = options.credential_provider
        handshake = options.handshake(None if provider is None else provider.get_credentials())
        try:
            return PooledConnection(
                host,
                port,
                options.connect_timeout_ms,
                decode_responses=options.decodes_on_connection,
                handshake=handshake,
                tls=options.tls,
                keepalive=options.keepalive,
            )
        except TransportError as error:
            error.maybe_applied = False  # only the handshake was sent
            raise

    def _add_pool(self, address: Address) -> NodePool:
        pool = NodePool(address, self._options, self._clock_ms)
        return call_locked(self._lock, lambda: self._pools.setdefault(address, pool))

    def release(self, connection: PooledConnection) -> None:
        """Return a connection to its pool. A closed connection only frees its permit."""
        permit, connection.permit = connection.permit, None
        if permit is not None:
            connection.pool.put(connection)
            connection.pool.permits.put(permit)

    def retain(self, addresses: Iterable[Address]) -> None:
        """Close the pools of all nodes except `addresses`."""
        kept = set(addresses)

        def take_others() -> list[NodePool]:
            gone = [pool for address, pool in self._pools.items() if address not in kept]
            self._pools = {address: pool for address, pool in self._pools.items() if address in kept}
            return gone

        for pool in call_locked(self._lock, take_others):
            pool.close()

    def close(self) -> None:
        """Close idle connections now, and the others when they are released."""
        self.retain(())

    def _reset_after_fork(self) -> None:
        # The sockets belong to the parent process; closing the child's copies leaves them open there.
        self._pid = os.getpid()
        self._lock = threading.Lock()
        pools, self._pools = self._pools, {}
        for pool in pools.values():
            pool.close()


def listen(links: list[Link], timeout_ms: float) -> None:
    """Perform the `Listen` effect on this thread."""
    poll = create_poller()
    for link in links:
        link.send()
        if link.error is None:
            poll.register(link.wire.sock.fileno(), READABLE | (WRITABLE if link.wire.wants_write else 0))
        else:
            timeout_ms = 0.0
    poll.poll(poll_timeout(timeout_ms))
    for link in links:
        if link.error is None:
            link.receive()


def exchange_together(pairs: list[tuple[Wire, Batch]]) -> None:
    """Exchange all batches concurrently. A failure is stored in the batch's `error` and closes its wire."""
    poll = create_poller()
    active: dict[int, tuple[Wire, Batch, float]] = {}
    start = time.monotonic()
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
        now = time.monotonic()
        soonest = min(deadline for _, _, deadline in active.values())
        ready = poll.poll(poll_timeout((soonest - now) * 1000))
        for descriptor, _ in ready:
            wire, batch, _ = active[descriptor]
            if _advance(wire, batch, poll, descriptor):
                poll.unregister(descriptor)
                del active[descriptor]
        if not ready:
            now = time.monotonic()
            for descriptor, (wire, batch, deadline) in list(active.items()):
                if deadline <= now:
                    poll.unregister(descriptor)
                    del active[descriptor]
                    batch.replies = wire.replies
                    batch.error = wire.close_as_timed_out(batch.timeout_ms)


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
