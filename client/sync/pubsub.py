"""Subscriptions for threads."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from redis.client import PubSubWorkerThread
from redis.cluster import ClusterNode

from ..api.pubsub import SubscriberCore, as_dict
from ..core.operations import Operation
from ..exceptions import visible
from ..protocol.errors import ClientError

if TYPE_CHECKING:
    from .client import ClusterClient


class PubSub(SubscriberCore):
    """What `ClusterClient.pubsub` returns; a context manager that ends it.

    For one thread at a time; only `close` may be called by others.
    """

    def __init__(
        self, client: ClusterClient, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False
    ) -> None:
        super().__init__(client, node, ignore_subscribe_messages=ignore_subscribe_messages)
        self._in_use = threading.Lock()

    def _run(self, operation: Operation[Any]) -> Any:
        if not self._in_use.acquire(blocking=False):
            raise visible(ClientError("another thread uses this subscription"))
        try:
            return self._client.run(operation)
        finally:
            operation.close()
            self._in_use.release()
            if self._listener.closed:
                self._close_links()

    def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> dict[str, Any] | None:
        """get_message(timeout=0.0) -> {"type", "pattern", "channel", "data"}, or None: none in so many seconds, or it
        went to its handler. None waits for ever.

        To connect to another node may take longer. None at once if it's closed, or nothing is subscribed to.
        """
        message = self._run(self._next(timeout, ignore_subscribe_messages))
        handler = None if message is None else self._handler_of(message)
        if handler is None:
            return None if message is None else as_dict(message)
        handler(as_dict(message))
        return None

    get_sharded_message = get_message

    def listen(self) -> Iterator[dict[str, Any]]:
        """listen() -> the messages as they come, until it is closed or nothing is subscribed to."""
        while self.subscribed:
            message = self.get_message(timeout=None)
            if message is not None:
                yield message

    def run_in_thread(
        self,
        sleep_time: float = 0.0,
        daemon: bool = False,
        exception_handler: Callable[[BaseException, Any, Any], None] | None = None,
    ) -> PubSubWorkerThread:
        """run_in_thread(0.1) -> a thread that gives the messages to their handlers; its `stop` ends it, and this."""
        thread = PubSubWorkerThread(self, sleep_time, daemon=daemon, exception_handler=exception_handler)
        thread.start()
        return thread

    def close(self) -> None:
        """close(): the end. Another thread's iteration ends, too; its `get_message` returns None."""
        self._listener.closed = True
        for link in self._listener.links():
            link.wire.hang_up()
        # Who uses it closes the sockets himself: a thread may wait for them, or a signal handler have interrupted it.
        if self._in_use.acquire(blocking=False):
            self._close_links()
            self._in_use.release()

    def _close_links(self) -> None:
        for link in self._listener.links():
            link.wire.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()
