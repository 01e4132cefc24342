"""The blocking subscriber."""

from collections.abc import Callable, Iterator
from contextlib import closing
from threading import Lock, local
from types import TracebackType
from typing import Any, NoReturn, Self

from redis.client import PubSubWorkerThread
from redis.cluster import ClusterNode

from ..api.base import ClientCore
from ..api.pubsub import SubscriberCore
from ..core.locking import call_locked
from ..core.operations import Operation
from ..exceptions import to_public_error
from ..protocol.errors import ClientError
from ..transport.process_local import ProcessLocal
from .pool import SocketWakeup


def _reject_reentry() -> NoReturn:
    raise to_public_error(ClientError("a signal handler cannot use the subscription that it interrupts"))


class _ThreadLock(local):
    def __init__(self) -> None:
        self.lock = Lock()


class _Threads:
    """What the threads that use one subscriber share.

    Attributes:
        entered: Held by each thread during its calls, so that its signal handler does not wait for it.
        state: Held while an operation runs, but not during its effects.
        reader_wakeup: Interrupts the thread that waits for messages.
    """

    def __init__(self) -> None:
        self.entered = _ThreadLock()
        self.state = Lock()
        self.reader_wakeup = SocketWakeup()


def _advance_locked[T](lock: Lock, operation: Operation[T]) -> Operation[T]:
    """Yield the effects of an operation, and hold a lock from each effect to the next."""
    try:
        while True:
            yield call_locked(lock, operation.send, None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    finally:
        call_locked(lock, operation.close)


class PubSub(SubscriberCore):
    """A subscriber, created by `ClusterClient.pubsub`. Leaving a `with` block closes it.

    One thread at a time may wait for messages. Any thread may subscribe, unsubscribe or call `close` meanwhile.
    """

    def __init__(
        self, client: ClientCore, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False
    ) -> None:
        super().__init__(client, node, ignore_subscribe_messages=ignore_subscribe_messages)
        self._threads = ProcessLocal(_Threads)

    def _run(self, operation: Operation[Any]) -> Any:
        threads = self._threads.get()
        try:
            locked = _advance_locked(threads.state, operation)
            return call_locked(threads.entered.lock, self._client.run, locked, if_busy=_reject_reentry)
        finally:
            if self._listener.closed:
                self.close()

    def _open_wakeup(self) -> closing[SocketWakeup]:
        return closing(SocketWakeup())

    def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> dict[str, Any] | None:
        """Wait for the next message.

        Args:
            ignore_subscribe_messages: Whether to skip subscription confirmations.
            timeout: Seconds to wait, or None for no limit. Reconnecting to another node can take longer.

        Returns:
            A dict with the keys "type", "pattern", "channel" and "data". None on timeout, if the message went to a
                handler, or if the subscriber is closed or no more messages can arrive.
        """
        wakeup = self._threads.get().reader_wakeup
        message = self._run(self._read(timeout, wakeup, skip_confirmations=ignore_subscribe_messages))
        if message is None:
            return None
        if (handler := self._handler_of(message)) is None:
            return self._as_dict(message)
        handler(self._as_dict(message))
        return None

    get_sharded_message = get_message

    def listen(self) -> Iterator[dict[str, Any]]:
        """Yield messages until the subscriber is closed, or has neither subscriptions nor unread messages."""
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
        self._listener.close()
        threads = self._threads.get()
        call_locked(threads.entered.lock, lambda: call_locked(threads.state, self._close_sockets), if_busy=lambda: None)

    def _close_sockets(self) -> None:
        # A call in progress may be polling the sockets, so it closes them itself when it returns.
        if not self._listener.has_callers:
            for connection in self._listener.connections():
                connection.wire.close()
            self._threads.get().reader_wakeup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()
