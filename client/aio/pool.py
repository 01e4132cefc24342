"""Bounded per-node connection pools for the async clients."""

from __future__ import annotations

from collections.abc import Iterable

from ..protocol.errors import PoolExhaustedError, TransportError
from ..transport.connection import check_handshake
from ..transport.options import ClientOptions
from ..transport.pool import IdleConnections
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire
from .backend import Backend


class TaskConnection:
    """A connection with a reference to its pool."""

    __slots__ = ("pool", "wire")

    def __init__(self, wire: Wire, pool: TaskPool) -> None:
        self.wire = wire
        self.pool = pool


class TaskPool(IdleConnections[TaskConnection]):
    """The connections to one node. `permits` limits how many are in use."""

    def __init__(self, address: Address, options: ClientOptions, backend: Backend) -> None:
        super().__init__(address)
        self.permits = backend.create_semaphore(options.max_connections)


class TaskPools:
    """One client's pools, by node address."""

    def __init__(self, options: ClientOptions, backend: Backend) -> None:
        self._options = options
        self._backend = backend
        self._handshake = options.handshake()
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
            return pool.take() or TaskConnection(await self._open(address), pool)
        except BaseException:
            pool.permits.release()
            raise

    async def open_link(self, address: Address) -> Link:
        """Open a push connection outside the pools."""
        return Link(address, await self._open(address))

    def _pool(self, address: Address) -> TaskPool:
        pool = self._pools.get(address)
        if pool is None:
            pool = self._pools[address] = TaskPool(address, self._options, self._backend)
        return pool

    async def _open(self, address: Address) -> Wire:
        wire = await self._backend.open_wire(address, self._options)
        try:
            wire.begin(self._handshake.payload, self._handshake.replies)
            replies = await self._backend.finish(wire, self._options.connect_timeout_ms)
            check_handshake(replies[: self._handshake.required])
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
