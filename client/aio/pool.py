"""Connections and their pools for tasks: one pool for each node, bounded."""

from __future__ import annotations

from collections.abc import Iterable

from ..protocol.errors import PoolExhaustedError, TransportError
from ..transport.connection import check_handshake
from ..transport.options import ClientOptions
from ..transport.pool import IdleConnections
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire
from .backend import Runtime


class TaskConnection:
    """A connection to one node, of one pool."""

    __slots__ = ("pool", "wire")

    def __init__(self, wire: Wire, pool: TaskPool) -> None:
        self.wire = wire
        self.pool = pool


class TaskPool(IdleConnections[TaskConnection]):
    """The connections to one node; `places` counts how many more may be in use."""

    def __init__(self, address: Address, options: ClientOptions, runtime: Runtime) -> None:
        super().__init__(address)
        self.places = runtime.places(options.max_connections)


class TaskPools:
    """The pools of one client, by address."""

    def __init__(self, options: ClientOptions, runtime: Runtime) -> None:
        self._options = options
        self._runtime = runtime
        self._handshake = options.handshake()
        self._pools: dict[Address, TaskPool] = {}

    async def acquire(self, address: Address) -> TaskConnection:
        """acquire(address) -> a connection for the caller alone.

        Raises PoolExhaustedError, TransportError, or the ResponseError with which the node refused it.
        """
        options = self._options
        pool = self._pool(address)
        if not await pool.places.take(options.pool_wait_ms):
            raise PoolExhaustedError(
                f"all {options.max_connections} connections to {address[0]}:{address[1]} are in use"
            )
        try:
            return pool.take() or TaskConnection(await self._open(address), pool)
        except BaseException:
            pool.places.release()
            raise

    async def open_link(self, address: Address) -> Link:
        """open_link(address) -> a connection outside of the pools. Raises what `acquire` raises for a new one."""
        return Link(address, await self._open(address))

    def _pool(self, address: Address) -> TaskPool:
        pool = self._pools.get(address)
        if pool is None:
            pool = self._pools[address] = TaskPool(address, self._options, self._runtime)
        return pool

    async def _open(self, address: Address) -> Wire:
        wire = await self._runtime.open_wire(address, self._options)
        try:
            wire.begin(self._handshake.payload, self._handshake.replies)
            replies = await self._runtime.finish(wire, self._options.connect_timeout_ms)
            check_handshake(replies[: self._handshake.required])
        except TransportError as error:
            error.maybe_applied = False  # it was the handshake that failed
            raise
        except BaseException:
            wire.close()
            raise
        return wire

    def release(self, connection: TaskConnection) -> None:
        """release(connection): the caller has done with it; a closed one only frees its place."""
        connection.pool.put(connection)
        connection.pool.places.release()

    def retain(self, addresses: Iterable[Address]) -> None:
        """retain(addresses): close the pools of all other nodes."""
        kept = set(addresses)
        for address in [address for address in self._pools if address not in kept]:
            self._pools.pop(address).close()

    def close(self) -> None:
        """close(): close all idle connections now, those in use when they are released."""
        self.retain(())
