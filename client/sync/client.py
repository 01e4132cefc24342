"""The blocking client and its pipeline."""

import time
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any, Literal, Self

from redis.cluster import ClusterNode
from redis.commands import RedisClusterCommands
from redis.exceptions import WatchError
from redis.lock import Lock

from ..api.base import ClientCore
from ..api.pipeline import CommandQueue
from ..api.ring import RingCore
from ..api.scripts import Script
from ..core.effects import Batch, Close, Effect, Exchange, Lease, Listen, Open, Release, Retain, Send, Sleep
from ..core.operations import Operation
from ..core.routing import Router
from ..exceptions import to_public_error
from ..protocol.errors import ClientError
from ..protocol.resp import Argument
from ..transport.socket_stream import WATCHDOG
from .lock import BlockingLock
from .pool import BlockingPools, exchange_together, listen
from .pubsub import PubSub


class ClusterClient(ClientCore, RedisClusterCommands):
    """A thread-safe, blocking cluster client with the command methods of `redis.RedisCluster`.

    The client connects on its first command, on `connect`, or on entering a `with` block. It follows redirects and
    retries through failovers, but by default never resends a write that may have run.

    MGET, MSET, DEL, UNLINK, EXISTS and TOUCH accept keys in different slots. They run slot by slot and are not atomic.

    The client also works with a standalone server or a gateway, which it detects when it connects. It then splits no
    command, and does not restrict keys to one slot.

    Methods raise redis-py's exceptions: `redis.ResponseError` for an error reply, and `UnansweredError` if no reply
    arrived.

    Args:
        host: The host of any node of the cluster, or of a standalone server or a gateway. It can also be a URL, as
            for `from_url`.
        port: That node's port.
        startup_nodes: Several nodes to use instead of `host` and `port`, as `"host:port"` strings, `(host, port)` pairs
            or `redis.cluster.ClusterNode` objects.
        **options: Fields of `ClientOptions`.

    Raises:
        TypeError: If an option is unknown or not supported. The message says what to use instead.
        ValueError: If an option's value or an address is invalid.
    """

    _is_async_client: Literal[False] = False

    def _open_pools(self) -> None:
        self._pools = BlockingPools(self.options, self._clock_ms)

    def _router(self) -> Router:
        """Return the router, connecting first if it has no slot map."""
        if not self.operations.router.has_slot_map:
            self.run(self.operations.connect())
        return self.operations.router

    def connect(self) -> Self:
        """Fetch the slot map and return the client. If the nodes are busy with a script, a later call fetches it.

        Raises:
            UnansweredConnectionError: If no node can be reached.
            redis.ResponseError: If the nodes reject the login or CLUSTER SLOTS.
            redis.exceptions.RedisClusterException: If `db` is not 0 and the node belongs to a cluster.
        """
        self.run(self.operations.connect_unless_busy())
        return self

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """Run any command on the node or nodes that it belongs to.

        Args:
            *args: The command and its arguments, such as `"SET", "key", "value"`.
            **options: Options for redis-py's response callback, and `target_nodes`: a node, a list of nodes,
                `ALL_NODES`, `PRIMARIES` or `REPLICAS`. Explicit targets get the command once, without redirects or
                retries.

        Returns:
            The result, converted as in redis-py.

        Raises:
            redis.ResponseError: If the reply is an error.
            UnansweredError: If no reply arrived.
            redis.exceptions.RedisClusterException: If the command changes connection state, as SELECT and MULTI do.
        """
        command = self.commands.make(args, options)
        batch = self.operations.start_fast_path(command) if self._tracer is None else None
        if batch is None:
            return self.run(self.trace(self.operations.execute(command), command.args[0]))
        self._exchange_one(batch)
        if batch.error is not None or isinstance(batch.replies[0], ClientError):
            return self.run(self.operations.resume(command, batch))
        return batch.replies[0] if command.convert is None else command.convert(batch.replies[0])

    def pipeline(self, transaction: bool | None = None, shard_hint: object = None) -> Pipeline:
        """Create a pipeline.

        Args:
            transaction: Whether to wrap the commands in MULTI/EXEC. Their keys must then be in one slot.
            shard_hint: Ignored. Accepted for compatibility with redis-py.
        """
        return Pipeline(self, transaction=bool(transaction))

    def transaction(
        self,
        func: Callable[[Pipeline], Any],
        *watches: Argument,
        shard_hint: object = None,
        value_from_callable: bool = False,
        watch_delay: float | None = None,
    ) -> Any:
        """Run a WATCH/MULTI/EXEC transaction, and repeat it if a watched key changes.

        Args:
            func: Called with the pipeline on each attempt. It reads, calls `multi`, and queues the writes.
            *watches: The keys to watch, all in one slot.
            shard_hint: Ignored. Accepted for compatibility with redis-py.
            value_from_callable: Whether to return the value of `func` instead of the results.
            watch_delay: Seconds to wait between attempts.

        Returns:
            The results of the queued commands, or the value of `func`.

        Raises:
            redis.WatchError: If a watched key changed in each of `attempts_max` attempts.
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
        lock_class: type[Lock] = BlockingLock,
        thread_local: bool = True,
        **options: Any,
    ) -> Lock:
        """Create a redis-py lock.

        Args:
            name: The key that holds the lock.
            timeout: Seconds after which the lock expires, or None for never.
            sleep: Seconds between attempts to acquire it.
            blocking: Whether `acquire` waits for the lock.
            blocking_timeout: The most seconds that `acquire` waits, or None for no limit.
            lock_class: The class to instantiate.
            thread_local: Whether each thread has its own lock token.
            **options: Further arguments for `lock_class`.
        """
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

    def register_script(self, script: str | bytes | memoryview) -> Script:
        """Return a callable for a Lua script. Nothing is sent until it is called."""
        return Script(self, script)  # type: ignore[arg-type]

    def pubsub(self, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False) -> PubSub:
        """Create a subscriber for channels, patterns and shard channels.

        Args:
            node: Subscribe on this node only. Keyspace notifications need this, because only the key's own node
                publishes them: `client.pubsub(client.get_node_from_key("key"))`.
            ignore_subscribe_messages: Whether to drop subscription confirmations.
        """
        return PubSub(self, node, ignore_subscribe_messages=ignore_subscribe_messages)

    def scan_iter(  # type: ignore[override]
        self,
        match: Argument | None = None,
        count: int | None = None,
        _type: str | None = None,
        target_nodes: Any = None,
    ) -> Iterator[Any]:
        """Iterate over the keys of all primaries with SCAN.

        A key that exists throughout the scan is returned at least once, also if its slot migrates or its shard fails
        over. Keys may be returned more than once.

        Args:
            match: A glob-style pattern that keys must match.
            count: SCAN's hint for the page size, by default 1,000.
            _type: A type that keys must have, such as `"hash"`.
            target_nodes: Scan these nodes only. See `execute_command`.

        Yields:
            The keys.

        Raises:
            redis.exceptions.TryAgainError: If a slot stays half migrated or down for `retry_timeout_ms`.
        """
        state = self._start_scan(match, count, _type, target_nodes)
        while not state.done:
            yield from self.run(self._scan_page(state))

    def close(self) -> None:
        """Close all connections. The client reconnects if it is used again."""
        self.run(self.operations.close_connections())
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

    def run[T](self, operation: Operation[T]) -> T:
        """Run an operation of the routing core on this thread and return its result. For internal use."""
        try:
            effect = operation.send(None)
            while True:
                self._perform(effect)
                effect = operation.send(None)
        except StopIteration as stop:
            result: T = stop.value
            return result
        except ClientError as error:
            raise to_public_error(error) from error.__cause__
        finally:
            operation.close()  # if interrupted, clean up now rather than at garbage collection

    def _perform(self, effect: Effect) -> None:
        if isinstance(effect, Exchange):
            if len(effect.batches) == 1:
                self._exchange_one(effect.batches[0])
            else:
                self._exchange_many(effect.batches)
        elif isinstance(effect, Sleep):
            if watchdog := WATCHDOG.get():
                watchdog.check(None)
            time.sleep(effect.duration_ms / 1000)
        elif isinstance(effect, Lease):
            try:
                effect.connection = self._pools.acquire(effect.address)
            except ClientError as error:
                effect.error = error
        elif isinstance(effect, Release):
            if not effect.reusable:
                effect.connection.wire.close()
            effect.connection.release()
        elif isinstance(effect, Retain):
            self._pools.retain(effect.addresses)
        elif isinstance(effect, Listen):
            listen(effect)
        elif isinstance(effect, Send):
            for connection in effect.connections:
                connection.send()
        elif isinstance(effect, Open):
            try:
                effect.connection = self._pools.open_push_connection(effect.address)
            except ClientError as error:
                effect.error = error
        elif isinstance(effect, Close):
            effect.connection.wire.close()

    def _exchange_one(self, batch: Batch) -> None:
        connection = batch.lease
        if connection is None:
            try:
                connection = self._pools.acquire(batch.address, is_urgent=batch.is_urgent)
            except ClientError as error:
                batch.error = error
                return
        wire = batch.wire = connection.wire
        try:
            wire.begin(batch.payload, batch.count)
            batch.replies = wire.finish(batch.timeout_ms, limits_silence=True)
        except ClientError as error:
            batch.error, batch.replies = error, wire.replies
        except BaseException:
            wire.close()
            raise
        finally:
            if batch.lease is None or wire.closed:
                connection.release()

    def _exchange_many(self, batches: list[Batch]) -> None:
        connections = []
        try:
            # Acquire in address order, or two threads could deadlock on exhausted pools.
            for batch in sorted(batches, key=lambda batch: batch.address):
                try:
                    connections.append((self._pools.acquire(batch.address, is_urgent=batch.is_urgent), batch))
                except ClientError as error:
                    batch.error = error
            exchange_together([(connection.wire, batch) for connection, batch in connections])
        except BaseException:
            for connection, _ in connections:
                connection.wire.close()
            raise
        finally:
            for connection, _ in connections:
                connection.release()


class RingClient(RingCore, ClusterClient):
    """A client that spreads keys over independent servers. It has the methods of `ClusterClient`.

    Keys are hashed to slots as in a cluster, and the slots to the servers' names. The keys of a server that is down
    raise `UnansweredError`. Connections are opened on first use.

    Args:
        urls: A URL for each server, in any order, such as `"redis://10.0.0.1:6379?name=a&weight=2"`. The name defaults
            to `host:port`, and the weight to 1. Credentials and other options must be the same in all.
        **options: Fields of `ClientOptions`, except those for replicas and `address_remap`.

    Raises:
        TypeError: If an option is unknown or not supported.
        ValueError: If a URL or an option is invalid, or a name or an address is repeated.
    """


class Pipeline(CommandQueue, RedisClusterCommands):
    """A pipeline or transaction, created by `ClusterClient.pipeline`.

    It has the client's command methods, which queue their command. Leaving a `with` block resets it.
    """

    _is_async_client: Literal[False] = False

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        """Run the queued commands and reset the pipeline.

        Commands on one key never run out of order. A command that cannot be retried in order fails instead.

        Args:
            raise_on_error: Whether to raise the first error. If false, errors appear in the list as exceptions.

        Returns:
            One result per command, in order.

        Raises:
            redis.WatchError: If a watched key changed or its slot moved.
        """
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
