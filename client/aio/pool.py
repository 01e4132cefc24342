"""Open connections in an asyncio or Trio task, and pool those that a task needs for itself."""

from collections.abc import Callable, Sequence

from ..core.effects import Batch
from ..protocol.errors import ClientError, TransportError
from ..transport.connection import convert_connect_errors
from ..transport.options import ClientOptions
from ..transport.pool import HEALTH_CHECK, PooledConnection, Pools
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address
from .backend import Backend, Semaphore
from .wire import AsyncWire


class TaskPools(Pools[Semaphore]):
    """Pools whose connections are acquired by tasks."""

    def __init__(self, options: ClientOptions, backend: Backend, clock_ms: Callable[[], float]) -> None:
        super().__init__(options, backend.create_semaphore, clock_ms)
        self._backend = backend

    async def acquire(self, address: Address, *, is_urgent: bool = False) -> PooledConnection:
        """Return a connection for the caller's exclusive use. Raises the same errors as `BlockingPools.acquire`."""
        pool = self._create_single_use_pool() if is_urgent else self._pool(address)
        permit = await pool.permits.take(self._options.pool_wait_ms)
        if not permit:
            raise self._exhausted_error(address)
        try:
            connection = pool.take()
            if connection is None or (pool.is_check_due(connection) and not await self._check_health(connection)):
                wire = await open_wire(address, self._options, self._backend, is_urgent=is_urgent)
                connection = PooledConnection(wire, pool)
        except BaseException:
            pool.permits.put(permit)
            raise
        connection.permit = permit
        return connection

    async def _check_health(self, connection: PooledConnection) -> bool:
        """Return whether an idle connection answers. If it does not, discard it."""
        assert isinstance(connection.wire, AsyncWire)
        if not (is_healthy := await check_health(connection.wire, self._options, self._backend)):
            connection.pool.put(connection)
        return is_healthy

    async def exchange(self, batch: Batch) -> None:
        """Send a batch on its lease or on a connection of its own, and store its replies or its error in it."""
        try:
            connection = batch.lease or await self.acquire(batch.address, is_urgent=batch.is_urgent)
        except ClientError as error:
            batch.error = error
            return
        assert isinstance(connection.wire, AsyncWire)
        try:
            await _exchange_or_close(connection.wire, batch, self._backend)
        finally:
            if batch.lease is None or connection.wire.closed:
                connection.release()

    async def open_push_connection(self, address: Address) -> PushConnection:
        """Open a push connection outside the pools."""
        wire = await open_wire(address, self._options, self._backend)
        wire.detach()
        return PushConnection(address, wire)


async def open_wire(
    address: Address, options: ClientOptions, backend: Backend, *, is_urgent: bool = False
) -> AsyncWire:
    """Connect to a node and log in, or raise TransportError or ResponseError."""
    handshake = options.handshake(address, await _fetch_credentials(options))._replace(is_urgent=is_urgent)
    with convert_connect_errors(*address, options.connect_timeout_ms):
        wire = AsyncWire(await backend.connect(*address, options), address, options)
    batch = Batch(address, handshake.payload, handshake.replies, options.connect_timeout_ms)
    try:
        await wire.exchange(batch, backend.get_loop())
        if isinstance(batch.error, TransportError):
            batch.error.maybe_applied = False  # only the handshake was sent
            raise batch.error
        handshake.check(batch.replies)
    except BaseException:
        wire.close()
        raise
    return wire


async def check_health(wire: AsyncWire, options: ClientOptions, backend: Backend) -> bool:
    """Return whether an idle wire answers. If it does not, it is closed."""
    await _exchange_or_close(wire, Batch(wire.address, HEALTH_CHECK, 1, options.request_timeout_ms), backend)
    return not wire.closed


async def _exchange_or_close(wire: AsyncWire, batch: Batch, backend: Backend) -> None:
    try:
        await wire.exchange(batch, backend.get_loop())
    except BaseException:
        wire.close()  # That ends a blocking command or a watch.
        raise


async def _fetch_credentials(options: ClientOptions) -> Sequence[str] | None:
    provider = options.credential_provider
    return None if provider is None else await provider.get_credentials_async()
