"""Bounded per-node connection pools for the async clients."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from ..protocol.errors import PoolExhaustedError, TransportError
from ..transport.connection import check_handshake
from ..transport.options import ClientOptions
from ..transport.pool import HEALTH_CHECK, IdleConnections
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire
from .backend import Backend


class TaskConnection:
    """A connection with a reference to its pool."""

    __slots__ = ("idle_since_ms", "pool", "wire")

    def __init__(self, wire: Wire, pool: TaskPool) -> None:
        self.wire = wire
        self.pool = pool
        self.idle_since_ms = 0.0


class TaskPool(IdleConnections[TaskConnection]):
    """The connections to one node. `permits` limits how many are in use."""

    def __init__(
        self, address: Address, options: ClientOptions, backend: Backend, clock_ms: Callable[[], float]
    ) -> None:
        super().__init__(address, options.health_check_interval * 1000, clock_ms)
        self.permits = backend.create_semaphore(options.max_connections)


class TaskPools:
    """One client's pools, by node address."""

    def __init__(self, options: ClientOptions, backend: Backend, clock_ms: Callable[[], float]) -> None:
        self._options = options
        self._backend = backend
        self._clock_ms = clock_ms
        self._pools: dict[Address, TaskPool] = {}

    async def acquire(self, address: Address) -> TaskConnection:
        """Return a connection for the caller's exclusive use. Raises the same errors as `BlockingPools.acquire`."""
        options = self._options
        pool = self._pool(address)
        if not await pool.permits.take(options.pool_wait_ms):
            raise PoolExhaustedError(
                f"all {options.max_connections} connections to {address[0]}:{address[1]} are in use"
            )
        try:
            connection = pool.take()
            if connection is None or (pool.is_check_due(connection) and not await self._check_health(connection)):
                connection = TaskConnection(await self._open(address), pool)
        except BaseException:
            pool.permits.release()
            raise
        return connection

    async def _check_health(self, connection: TaskConnection) -> bool:
        """Return whether an idle connection answers. If it does not, discard it."""
        try:
            connection.wire.begin(HEALTH_CHECK, 1)
            await self._backend.finish(connection.wire, self._options.request_timeout_ms)
        except TransportError:
            connection.pool.put(connection)
            return False
        except BaseException:
            connection.wire.close()
            raise
        return True

    async def open_link(self, address: Address) -> Link:
        """Open a push connection outside the pools."""
        return Link(address, await self._open(address))

    def _pool(self, address: Address) -> TaskPool:
        pool = self._pools.get(address)
        if pool is None:
            pool = self._pools[address] = TaskPool(address, self._options, self._backend, self._clock_ms)
        return pool

    async def _fetch_credentials(self) -> Sequence[str] | None:
        provider = self._options.credential_provider
        if provider is None:
            return None
        if hasattr(provider, "get_credentials_async"):  # absent in older versions of redis-py
            return await provider.get_credentials_async()
        return provider.get_credentials()

    async def _open(self, address: Address) -> Wire:
        handshake = self._options.handshake(await self._fetch_credentials())
        wire = await self._backend.open_wire(address, self._options)
        try:
            wire.begin(handshake.payload, handshake.replies)
            replies = await self._backend.finish(wire, self._options.connect_timeout_ms)
            check_handshake(replies[: handshake.required])
        except TransportError as error:
            error.maybe_applied = False  # only the handshake was sent
            raise
        except BaseException:
            wire.close()
            raise
        return wire

    def release(self, connection: TaskConnection) -> None:
        """Return a connection to its pool. A closed connection only frees its permit."""
        connection.pool.put(connection)
        connection.pool.permits.release()

    def retain(self, addresses: Iterable[Address]) -> None:
        """Close the pools of all nodes except `addresses`."""
        kept = set(addresses)
        for address in [address for address in self._pools if address not in kept]:
            self._pools.pop(address).close()

    def close(self) -> None:
        """Close idle connections now, and the others when they are released."""
        self.retain(())
