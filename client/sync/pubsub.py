"""The blocking subscriber."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from types import TracebackType
from typing import Any, NoReturn, Self

from redis.client import PubSubWorkerThread

from ..api.pubsub import SubscriberCore
from ..core.locking import call_locked
from ..core.operations import Operation
from ..exceptions import to_public_error
from ..protocol.errors import ClientError


def _reject_concurrent_use() -> NoReturn:
    raise to_public_error(ClientError("another thread is using this subscription"))


class PubSub(SubscriberCore):
    """A subscriber, created by `ClusterClient.pubsub`. Leaving a `with` block closes it.

    Only one thread may use it at a time, but any thread may call `close`.
    """

    def _run(self, operation: Operation[Any]) -> Any:
        def run() -> Any:
            with closing(operation):
                return self._client.run(operation)

        try:
            return call_locked(self._listener.in_use, run, if_busy=_reject_concurrent_use)
        finally:
            if self._listener.closed:
                self._close_connections_if_idle()

    def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> dict[str, Any] | None:
        """Wait for the next message.

        Args:
            ignore_subscribe_messages: Whether to skip subscription confirmations.
            timeout: Seconds to wait, or None for no limit. Reconnecting to another node can take longer.

        Returns:
            A dict with the keys "type", "pattern", "channel" and "data". None on timeout, if the message went to a
                handler, or if the subscriber is closed or has no subscriptions.
        """
        message = self._run(self._next(timeout, ignore_subscribe_messages))
        handler = None if message is None else self._handler_of(message)
        if handler is None:
            return None if message is None else self._as_dict(message)
        handler(self._as_dict(message))
        return None

    get_sharded_message = get_message

    def listen(self) -> Iterator[dict[str, Any]]:
        """Yield messages until the subscriber is closed or has no subscriptions."""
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
        """Start a thread that passes messages to their handlers.

        Args:
            sleep_time: Seconds that each `get_message` call waits.
            daemon: Whether it is a daemon thread.
            exception_handler: Called with the exception, the subscriber and the thread. By default an exception ends
                the thread.

        Returns:
            The thread. Its `stop` method ends it and closes the subscriber.
        """
        thread = PubSubWorkerThread(self, sleep_time, daemon=daemon, exception_handler=exception_handler)
        thread.start()
        return thread

    def close(self) -> None:
        """Close the subscriber. In another thread, `listen` ends and `get_message` returns None."""
        self._listener.closed = True
        for connection in self._listener.connections():
            connection.wire.hang_up()
        self._close_connections_if_idle()

    def _close_connections_if_idle(self) -> None:
        # A call in progress may be polling the sockets, so it closes them itself when it returns.
        call_locked(self._listener.in_use, self._close_connections, if_busy=lambda: None)

    def _close_connections(self) -> None:
        for connection in self._listener.connections():
            connection.wire.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()
