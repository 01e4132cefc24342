"""Acquire pooled connections in an asyncio or Trio task."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ..protocol.errors import TransportError
from ..transport.options import ClientOptions
from ..transport.pool import HEALTH_CHECK, PooledConnection, Pools
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address, Wire
from .backend import Backend, Semaphore


class TaskPools(Pools[Semaphore]):
    """Pools whose connections are acquired by tasks."""

    def __init__(self, options: ClientOptions, backend: Backend, clock_ms: Callable[[], float]) -> None:
        super().__init__(options, backend.create_semaphore, clock_ms)
        self._backend = backend

    async def acquire(self, address: Address) -> PooledConnection:
        """Return a connection for the caller's exclusive use. Raises the same errors as `BlockingPools.acquire`."""
        pool = self._pool(address)
        permit = await pool.permits.take(self._options.pool_wait_ms)
        if not permit:
            raise self._exhausted_error(address)
        try:
            connection = pool.take()
            if connection is None or (pool.is_check_due(connection) and not await self._check_health(connection)):
                connection = PooledConnection(await self._open(address), pool)
        except BaseException:
            pool.permits.put(permit)
            raise
        connection.permit = permit
        return connection

    async def _check_health(self, connection: PooledConnection) -> bool:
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

    async def open_push_connection(self, address: Address) -> PushConnection:
        """Open a push connection outside the pools."""
        return PushConnection(address, await self._open(address))

    async def _fetch_credentials(self) -> Sequence[str] | None:
        provider = self._options.credential_provider
        if provider is None:
            return None
        if hasattr(provider, "get_credentials_async"):  # absent in older versions of redis-py
            return await provider.get_credentials_async()
        return provider.get_credentials()

    async def _open(self, address: Address) -> Wire:
        handshake = self._options.handshake(address, await self._fetch_credentials())
        wire = await self._backend.open_wire(address, self._options)
        try:
            wire.begin(handshake.payload, handshake.replies)
            replies = await self._backend.finish(wire, self._options.connect_timeout_ms)
            handshake.check(replies)
        except TransportError as error:
            wire.close()
            error.maybe_applied = False  # only the handshake was sent
            raise
        except BaseException:
            wire.close()
            raise
        return wire
