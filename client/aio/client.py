"""The async client, pipeline, subscriber and lock, shared by asyncio and Trio."""

import inspect
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine
from types import TracebackType
from typing import Any, ClassVar, Literal, Self

from redis.asyncio.lock import Lock
from redis.cluster import ClusterNode
from redis.commands import AsyncRedisClusterCommands
from redis.exceptions import WatchError

from ..api.base import ClientCore
from ..api.locks import plan_pauses_s
from ..api.pipeline import CommandQueue
from ..api.pubsub import SubscriberCore
from ..api.scripts import AsyncScript
from ..core.effects import (
    Batch,
    Close,
    Confirm,
    Effect,
    Exchange,
    Lease,
    Listen,
    Open,
    Release,
    Retain,
    Send,
    Sleep,
    Wakeup,
)
from ..core.operations import Operation
from ..exceptions import to_public_error
from ..protocol.errors import ClientError
from ..protocol.resp import Argument
from .backend import Backend
from .pool import TaskPools
from .shared import SharedConnections
from .wire import listen


class AsyncClusterClient(ClientCore, AsyncRedisClusterCommands):  # type: ignore[misc]
    """The base class of `AsyncioClusterClient` and `TrioClusterClient`.

    It has the methods and exceptions of `ClusterClient`, but commands are awaited. Any number of tasks may share one
    client, in one event loop at a time. Entering an `async with` block connects it.

    Concurrent calls share one connection per node. Cancelling a call does not affect the others, and its command may or
    may not have run. The node lookup methods, such as `get_nodes`, do not connect: await `connect` or a command first.
    """

    _is_async_client: Literal[True] = True
    _backend: ClassVar[Backend]

    def _open_pools(self) -> None:
        self._pools = TaskPools(self.options, self._backend, self._clock_ms)
        self._shared = SharedConnections(self.options, self._backend)

    async def connect(self) -> Self:
        """Fetch the slot map and return the client. See `ClusterClient.connect`."""
        await self.run(self.operations.connect_unless_busy())
        return self

    async def execute_command(self, *args: Any, **options: Any) -> Any:
        """Run any command and return its result. See `ClusterClient.execute_command`."""
        command = self.commands.make(args, options)
        batch = self.operations.start_fast_path(command) if self._tracer is None else None
        if batch is None:
            return await self.run(self.trace(self.operations.execute(command), command.args[0]))
        await self._exchange(batch)
        if batch.error is not None or isinstance(batch.replies[0], ClientError):
            return await self.run(self.operations.resume(command, batch))
        return batch.replies[0] if command.convert is None else command.convert(batch.replies[0])

    def pipeline(self, transaction: bool | None = None, shard_hint: object = None) -> AsyncPipeline:
        """Create a pipeline. See `ClusterClient.pipeline`."""
        return AsyncPipeline(self, transaction=bool(transaction))

    async def transaction(
        self,
        func: Callable[[AsyncPipeline], Any],
        *watches: Argument,
        shard_hint: object = None,
        value_from_callable: bool = False,
        watch_delay: float | None = None,
    ) -> Any:
        """Run and retry a watched transaction. See `ClusterClient.transaction`. `func` may be async."""
        async with self.pipeline(transaction=True) as pipe:
            for attempt in range(1, self.options.attempts_max + 1):
                try:
                    if watches:
                        await pipe.watch(*watches)
                    value = func(pipe)
                    if inspect.isawaitable(value):
                        value = await value
                    results = await pipe.execute()
                    return value if value_from_callable else results
                except WatchError:
                    if attempt == self.options.attempts_max:
                        raise
                    await self._backend.sleep((watch_delay or 0) * 1000)
        raise AssertionError("attempts_max is at least 1")

    def lock(
        self,
        name: str,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        lock_class: type[Lock] | None = None,
        thread_local: bool = True,
        **options: Any,
    ) -> Lock:
        """Create a redis-py async lock that works under this client's async library. See `ClusterClient.lock`."""
        return (lock_class or AsyncLock)(
            self,  # type: ignore[arg-type]
            name,
            timeout=timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
            **options,
        )

    def register_script(self, script: str | bytes | memoryview) -> AsyncScript:  # type: ignore[override]
        """Return an async callable for a Lua script. Nothing is sent until it is called."""
        return AsyncScript(self, script)  # type: ignore[arg-type]

    def pubsub(self, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False) -> AsyncPubSub:
        """Create a subscriber. See `ClusterClient.pubsub`."""
        return AsyncPubSub(self, node, ignore_subscribe_messages=ignore_subscribe_messages)

    async def scan_iter(  # type: ignore[override]
        self,
        match: Argument | None = None,
        count: int | None = None,
        _type: str | None = None,
        target_nodes: Any = None,
    ) -> AsyncIterator[Any]:
        """Iterate over the keys of all primaries with SCAN. See `ClusterClient.scan_iter`."""
        state = self._start_scan(match, count, _type, target_nodes)
        while not state.done:
            for key in await self.run(self._scan_page(state)):
                yield key

    async def _close(self) -> None:
        await self.run(self.operations.close_connections())
        self._pools.close()
        self._shared.retain(())

    async def aclose(self) -> None:
        """Close all connections. The client reconnects if it is used again."""
        await self._close()
        await self._backend.checkpoint()

    async def __aenter__(self) -> Self:
        return await self.connect()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._close()

    async def run[T](self, operation: Operation[T]) -> T:
        """Run an operation of the routing core in this task and return its result. For internal use."""
        try:
            effect = operation.send(None)
            while True:
                await self._perform(effect)
                effect = operation.send(None)
        except StopIteration as stop:
            result: T = stop.value
            return result
        except ClientError as error:
            raise to_public_error(error) from error.__cause__
        finally:
            operation.close()  # if interrupted, clean up now rather than at garbage collection

    async def _perform(self, effect: Effect) -> None:
        if isinstance(effect, Exchange):
            await self._exchange_all(effect.batches)
        elif isinstance(effect, Confirm):
            await self._shared.confirm(effect)
        elif isinstance(effect, Sleep):
            await self._backend.sleep(effect.duration_ms)
        elif isinstance(effect, Lease):
            try:
                effect.connection = await self._pools.acquire(effect.address)
            except ClientError as error:
                effect.error = error
        elif isinstance(effect, Release):
            if not effect.reusable:
                effect.connection.wire.close()
            effect.connection.release()
        elif isinstance(effect, Retain):
            self._pools.retain(effect.addresses)
            self._shared.retain(effect.addresses)
        elif isinstance(effect, Listen):
            await listen(effect, self._backend)
        elif isinstance(effect, Send):
            for connection in effect.connections:
                connection.send()
        elif isinstance(effect, Open):
            try:
                effect.connection = await self._pools.open_push_connection(effect.address)
            except ClientError as error:
                effect.error = error
        elif isinstance(effect, Close):
            effect.connection.wire.close()

    def _exchange(self, batch: Batch) -> Coroutine[Any, Any, None]:
        is_shared = batch.is_shareable and self.options.auto_pipelining
        return self._shared.exchange(batch) if is_shared else self._pools.exchange(batch)

    async def _exchange_all(self, batches: list[Batch]) -> None:
        async def exchange(batch: Batch) -> None:
            await self._exchange(batch)

        try:
            await (self._exchange(batches[0]) if len(batches) == 1 else self._backend.run_for_each(exchange, batches))
        except ExceptionGroup as group:  # The caller expects a credential provider's own exception.
            raise group.exceptions[0] from None


class AsyncPipeline(CommandQueue, AsyncRedisClusterCommands):  # type: ignore[misc]
    """A pipeline or transaction, created by `AsyncClusterClient.pipeline`.

    Command methods queue their command and are not awaited. Await `execute`, `watch`, `unwatch`, `discard` and `reset`,
    and any command between `watch` and `multi`. Leaving an `async with` block resets it.
    """

    _is_async_client: Literal[True] = True

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        """Run the queued commands and return their results in order. See `Pipeline.execute`."""
        results: list[Any] = await super().execute(raise_on_error)
        return results

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.reset()


class AsyncPubSub(SubscriberCore):
    """A subscriber, created by `AsyncClusterClient.pubsub`. Leaving an `async with` block closes it.

    Await its subscribe and unsubscribe methods. One task at a time may wait for messages. Any task may subscribe,
    unsubscribe or call `aclose` meanwhile. Cancelling `get_message` loses no message.
    """

    _client: AsyncClusterClient

    async def _run(self, operation: Operation[Any]) -> Any:
        # Check for cancellation before taking a message, which would otherwise be lost.
        await self._client._backend.checkpoint()
        return await self._client.run(operation)

    async def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> dict[str, Any] | None:
        """Wait for the next message. See `PubSub.get_message`. Handlers may be async."""
        message = await self._run(self._read(timeout, Wakeup(), skip_confirmations=ignore_subscribe_messages))
        if message is None:
            return None
        if (handler := self._handler_of(message)) is None:
            return self._as_dict(message)
        outcome = handler(self._as_dict(message))
        if inspect.isawaitable(outcome):
            await outcome
        return None

    get_sharded_message = get_message

    async def listen(self) -> AsyncIterator[dict[str, Any]]:
        """Yield messages until the subscriber is closed, or has neither subscriptions nor unread messages."""
        while self.subscribed:
            message = await self.get_message(timeout=None)
            if message is not None:
                yield message

    async def aclose(self) -> None:
        """Close the subscriber. In another task, `listen` ends and `get_message` returns None."""
        self._listener.close()
        for connection in self._listener.connections():
            connection.wire.close()
        await self._client._backend.checkpoint()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.aclose()


class AsyncLock(Lock):
    """redis-py's async lock, changed to sleep through the client's backend so that it also works under Trio."""

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        *,
        sleep: float | None = None,
    ) -> bool:
        """Try to acquire the lock and return whether that succeeded. Times are in seconds."""
        client: Any = self.redis
        encoded_token = uuid.uuid1().hex.encode() if token is None else client.get_encoder().encode(token)
        pauses_s = plan_pauses_s(self, sleep=sleep, blocking=blocking, timeout=blocking_timeout)
        while not await self.do_acquire(encoded_token):
            if (pause_s := next(pauses_s, None)) is None:
                return False
            await client._backend.sleep(pause_s * 1000)
        self.local.token = encoded_token
        return True
