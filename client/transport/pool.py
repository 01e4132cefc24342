"""The connection pools of all clients. The drivers add what has to wait: taking a permit, and connecting."""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

from ..protocol.errors import PoolExhaustedError
from ..protocol.resp import encode_command
from .options import ClientOptions
from .process_local import ProcessLocal
from .socket_stream import Address, Wire

HEALTH_CHECK: Final = encode_command([b"PING"])
"""Any reply passes the check. Even an error shows that the connection works."""


class Permits(Protocol):
    """A driver's semaphore, which limits the connections that are in use."""

    def put(self, permit: Any, /) -> None:
        """Return a permit."""


class PooledConnection:
    """A wire that belongs to a pool. It holds a permit while it is in use."""

    __slots__ = ("idle_since_ms", "permit", "pool", "wire")

    def __init__(self, wire: Wire, pool: NodePool[Any]) -> None:
        self.wire = wire
        self.pool = pool
        self.permit: object = None
        self.idle_since_ms = 0.0

    def release(self) -> None:
        """Return the connection to its pool. A closed connection only frees its permit. Idempotent."""
        permit, self.permit = self.permit, None
        if permit is not None and not self.wire.is_inherited:
            self.pool.put(self)
            self.pool.permits.put(permit)


class NodePool[PermitsT: Permits]:
    """The permits for one node, and a LIFO stack of its idle connections. Thread-safe."""

    def __init__(self, permits: PermitsT, check_interval_ms: float, clock_ms: Callable[[], float]) -> None:
        self.permits = permits
        self._check_interval_ms = check_interval_ms
        self._clock_ms = clock_ms
        self._closed = False
        self._idle: deque[PooledConnection] = deque()

    def take(self) -> PooledConnection | None:
        """Return a healthy idle connection, or None."""
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if not connection.wire.is_stale():
                return connection
            connection.wire.close()

    def is_check_due(self, connection: PooledConnection) -> bool:
        """Return whether a connection from `take` must pass HEALTH_CHECK before it carries a command."""
        interval_ms = self._check_interval_ms
        return interval_ms > 0 and self._clock_ms() - connection.idle_since_ms > interval_ms

    def put(self, connection: PooledConnection) -> None:
        """Store an idle connection, or close it if the pool is closed.

        A broken connection also discards the idle ones. A dying process loses its connections one by one, and each
        write sent on the next of them would have an unknown outcome.
        """
        if connection.wire.closed:
            self._drop_idle()
            return
        if self._check_interval_ms:
            connection.idle_since_ms = self._clock_ms()
        self._idle.append(connection)
        if self._closed:
            self._drop_idle()

    def close(self) -> None:
        """Close idle connections now, and the others when they are returned."""
        self._closed = True
        self._drop_idle()

    def _drop_idle(self) -> None:
        while self._idle:
            try:
                self._idle.pop().wire.close()
            except IndexError:
                return


class Pools[PermitsT: Permits]:
    """One client's pools, by node address. Thread-safe. A forked child starts with none."""

    def __init__(
        self, options: ClientOptions, create_permits: Callable[[int], PermitsT], clock_ms: Callable[[], float]
    ) -> None:
        self._options = options
        self._create_permits = create_permits
        self._clock_ms = clock_ms
        self._pools: ProcessLocal[dict[Address, NodePool[PermitsT]]] = ProcessLocal(dict)

    def _pool(self, address: Address) -> NodePool[PermitsT]:
        pools, options = self._pools.get(), self._options
        pool = pools.get(address)
        if pool is None:
            permits = self._create_permits(options.max_connections)
            pool = pools.setdefault(address, NodePool(permits, options.health_check_interval * 1000, self._clock_ms))
        return pool

    def _create_single_use_pool(self) -> NodePool[PermitsT]:
        """Return a pool for one new connection, which is closed when it is released."""
        pool = NodePool(self._create_permits(1), 0, self._clock_ms)
        pool.close()
        return pool

    def _exhausted_error(self, address: Address) -> PoolExhaustedError:
        host, port = address
        return PoolExhaustedError(f"all {self._options.max_connections} connections to {host}:{port} are in use")

    def retain(self, addresses: Iterable[Address]) -> None:
        """Close the pools of all nodes except `addresses`."""
        pools = self._pools.get()
        for address in set(pools).difference(addresses):
            if (pool := pools.pop(address, None)) is not None:
                pool.close()

    def close(self) -> None:
        """Close idle connections now, and the others when they are released."""
        self.retain(())
