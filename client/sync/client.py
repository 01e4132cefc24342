"""The blocking driver: `ClusterClient` and its pipelines, for threads."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any, Literal, Self, TypeVar

from redis.cluster import ClusterNode
from redis.commands import RedisClusterCommands
from redis.exceptions import WatchError
from redis.lock import Lock

from ..api.base import ClientCore
from ..api.commands import nodes_of
from ..api.pipeline import CommandQueue
from ..api.scripts import BlockingScript
from ..core.effects import Batch, Close, Effect, Exchange, Lease, Listen, Open, Release, Retain, Send, Sleep
from ..core.operations import Operation
from ..core.routing import Router
from ..core.scan import ScanState, scan_options
from ..exceptions import visible
from ..protocol.errors import ClientError
from ..protocol.resp import Argument
from .pool import BlockingPools, exchange_together, listen
from .pubsub import PubSub

T = TypeVar("T")


class ClusterClient(ClientCore, RedisClusterCommands):
    """ClusterClient(host="127.0.0.1", port=7000, *, startup_nodes=(), **options): a client with redis-py's methods.

    Any node of the cluster will do to start with; the slots are asked for with the first command, or by `connect`.
    `startup_nodes` ("host:port", pairs, or redis-py's ClusterNode) takes the place of host and port; the options are
    those of `ClientOptions`. Thread-safe; a context manager, which connects.

    MGET, MSET, DEL, UNLINK, EXISTS and TOUCH take keys of any slots; they are applied slot by slot.
    All methods raise redis-py's exceptions: ResponseError for an error reply, and for a request that no node answered
    in time an UnansweredError, which is also a ConnectionError or TimeoutError, and says if it is `maybe_applied`.
    """

    _is_async_client: Literal[False] = False

    def _open_pools(self) -> None:
        self._pools = BlockingPools(self.options)

    @staticmethod
    def _clock_ms() -> float:
        return time.monotonic() * 1000

    def _router(self) -> Router:
        """The router, which knows the nodes."""
        if not self.operations.router.known:
            self.connect()
        return self.operations.router

    def connect(self) -> Self:
        """connect() -> self: learn the slots."""
        self.run(self.operations.connect())
        return self

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """execute_command("SET", "key", "value") -> the result; see `ClientCore.execute_command`."""
        command = self.commands.make(args, options)
        begun = self.operations.direct(command)
        if begun is None:
            return self.run(self.operations.execute(command))
        request, batch = begun
        self._exchange_one(batch)
        if batch.error is not None or isinstance(batch.replies[0], ClientError):
            return self.run(self.operations.go_on(command, request, batch))
        return batch.replies[0] if command.shape is None else command.shape(batch.replies[0])

    def pipeline(self, transaction: bool | None = None, shard_hint: object = None) -> Pipeline:
        """pipeline(transaction=False) -> a queue of commands, sent together by its `execute`."""
        return Pipeline(self, transaction=bool(transaction))

    def transaction(
        self,
        func: Callable[[Pipeline], Any],
        *watches: Argument,
        shard_hint: object = None,
        value_from_callable: bool = False,
        watch_delay: float | None = None,
    ) -> Any:
        """transaction(function, "key", ...) -> the results of what function(pipeline) queues; the keys are watched.

        Once more, after `watch_delay` seconds, when one of them has changed; WatchError after `attempts_max` times.
        """
        with self.pipeline(transaction=True) as pipe:
            for attempt in range(1, self.options.attempts_max + 1):
                try:
                    if watches:
                        pipe.watch(*watches)
                    value = func(pipe)
                    results = pipe.execute()
                    return value if value_from_callable else results
                except WatchError:
                    if attempt == self.options.attempts_max:
                        raise
                    time.sleep(watch_delay or 0)
        raise AssertionError("attempts_max is at least 1")

    def lock(
        self,
        name: str,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        lock_class: type[Lock] = Lock,
        thread_local: bool = True,
        **options: Any,
    ) -> Lock:
        """lock("name", timeout=10) -> redis-py's Lock on the node that owns the key; times are in seconds."""
        return lock_class(
            self,
            name,
            timeout=timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
            **options,
        )

    def register_script(self, script: str | bytes | memoryview) -> BlockingScript:
        """register_script(text) -> a callable: script(keys=["k"], args=[1]) -> its result. Sends nothing yet."""
        return BlockingScript(self, script)  # type: ignore[arg-type]

    def pubsub(self, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False) -> PubSub:
        """pubsub() -> a PubSub: it subscribes to channels, patterns and shard channels.

        What is published is heard on any node. Events of keys (`__keyspace@0__:...`) are told by the key's node only:
        pubsub(client.get_node_from_key("key")).
        """
        return PubSub(self, node, ignore_subscribe_messages=ignore_subscribe_messages)

    def scan_iter(  # type: ignore[override]
        self,
        match: Argument | None = None,
        count: int | None = None,
        _type: str | None = None,
        target_nodes: Any = None,
    ) -> Iterator[Any]:
        """scan_iter(match, count, _type) -> the keys of all primaries, as SCAN guarantees them."""
        nodes = None if target_nodes is None else nodes_of(target_nodes)
        state = ScanState(self.operations, scan_options(match, count, _type), nodes)
        while not state.done:
            yield from self.run(state.next_page())

    def close(self) -> None:
        """close(): close the connections. The client opens new ones if it is used again."""
        self.run(self.operations.close_links())
        self._pools.close()

    def __enter__(self) -> Self:
        return self.connect()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def run(self, operation: Operation[T]) -> T:
        """run(operation) -> its result: perform its effects on this thread. Raises redis-py's exceptions."""
        try:
            effect = operation.send(None)
            while True:
                self._perform(effect)
                effect = operation.send(None)
        except StopIteration as stop:
            result: T = stop.value
            return result
        except ClientError as error:
            raise visible(error) from error.__cause__
        finally:
            operation.close()  # if interrupted, clean up now rather than at garbage collection

    def _perform(self, effect: Effect) -> None:
        if isinstance(effect, Exchange):
            if len(effect.batches) == 1:
                self._exchange_one(effect.batches[0])
            else:
                self._exchange_many(effect.batches)
        elif isinstance(effect, Sleep):
            time.sleep(effect.duration_ms / 1000)
        elif isinstance(effect, Lease):
            try:
                effect.connection = self._pools.acquire(effect.address)
            except ClientError as error:
                effect.error = error
        elif isinstance(effect, Release):
            if not effect.reusable:
                effect.connection.close()
            self._pools.release(effect.connection)
        elif isinstance(effect, Retain):
            self._pools.retain(effect.addresses)
        elif isinstance(effect, Listen):
            listen(effect.links, effect.timeout_ms)
        elif isinstance(effect, Send):
            for link in effect.links:
                link.send()
        elif isinstance(effect, Open):
            try:
                effect.link = self._pools.open_link(effect.address)
            except ClientError as error:
                effect.error = error
        elif isinstance(effect, Close):
            effect.link.wire.close()

    def _exchange_one(self, batch: Batch) -> None:
        connection = batch.lease
        if connection is None:
            try:
                connection = self._pools.acquire(batch.address)
            except ClientError as error:
                batch.error = error
                return
        batch.wire = connection.wire
        try:
            batch.replies = connection.exchange(batch.payload, batch.count, batch.timeout_ms)
        except ClientError as error:
            batch.error = error
            batch.replies = connection.wire.replies
        except BaseException:
            connection.close()
            raise
        finally:
            if batch.lease is None or connection.wire.closed:
                self._pools.release(connection)

    def _exchange_many(self, batches: list[Batch]) -> None:
        connections = []
        try:
            # In the order of addresses: two threads that take them crosswise would wait for each other.
            for batch in sorted(batches, key=lambda batch: batch.address):
                try:
                    connections.append((self._pools.acquire(batch.address), batch))
                except ClientError as error:
                    batch.error = error
            exchange_together([(connection.wire, batch) for connection, batch in connections])
        except BaseException:
            for connection, _ in connections:
                connection.close()
            raise
        finally:
            for connection, _ in connections:
                self._pools.release(connection)


class Pipeline(CommandQueue, RedisClusterCommands):
    """What `ClusterClient.pipeline` returns. Its methods queue; leaving its context drops what is queued."""

    _is_async_client: Literal[False] = False

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        """execute() -> the results in the order of the commands; see `CommandQueue.execute`."""
        results: list[Any] = super().execute(raise_on_error)
        return results

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.reset()
