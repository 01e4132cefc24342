"""The blocking subscriber."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from threading import Lock, local
from types import TracebackType
from typing import Any, NoReturn, Self, TypeVar

from redis.client import PubSubWorkerThread
from redis.cluster import ClusterNode

from ..api.base import ClientCore
from ..api.pubsub import SubscriberCore
from ..core.locking import call_locked
from ..core.operations import Operation
from ..core.pubsub_state import Message
from ..exceptions import to_public_error
from ..protocol.errors import ClientError
from ..transport.process_local import ProcessLocal
from .pool import SocketWakeup

T = TypeVar("T")


def _reject_second_reader() -> NoReturn:
    raise to_public_error(ClientError("another thread is waiting for a message of this subscription"))


def _reject_reentry() -> NoReturn:
    raise to_public_error(ClientError("a signal handler cannot use the subscription that it interrupts"))


class _ThreadLock(local):
    def __init__(self) -> None:
        self.lock = Lock()


class _Turns:
    """Lets one thread wait for messages while others change the subscriptions.

    Attributes:
        entered: Held by each thread during its calls, so that its signal handler does not wait for it.
        reading: Held during `get_message`.
        in_use: Held while an operation runs.
        turnstile: Held by a thread that has set `wakeup`. Locks are not fair, so the reader has to pass this one.
    """

    def __init__(self) -> None:
        self.reading, self.in_use, self.turnstile = Lock(), Lock(), Lock()
        self.entered = _ThreadLock()
        self.wakeup = SocketWakeup()

    def clear_wakeup(self) -> None:
        self.wakeup.is_set = False


class PubSub(SubscriberCore):
    """A subscriber, created by `ClusterClient.pubsub`. Leaving a `with` block closes it.

    One thread at a time may wait for messages. Any thread may subscribe, unsubscribe or call `close` meanwhile.
    """

    def __init__(
        self, client: ClientCore, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False
    ) -> None:
        super().__init__(client, node, ignore_subscribe_messages=ignore_subscribe_messages)
        self._turns = ProcessLocal(_Turns)

    def _run(self, operation: Operation[Any]) -> Any:
        turns = self._turns.get()

        def interrupt_reader() -> Any:
            turns.wakeup.set()
            return self._run_alone(operation)

        return self._enter(lambda: call_locked(turns.turnstile, interrupt_reader))

    def _enter(self, call: Callable[[], T]) -> T:
        try:
            return call_locked(self._turns.get().entered.lock, call, if_busy=_reject_reentry)
        finally:
            if self._listener.closed:
                self._close_connections_if_idle()

    def _run_alone(self, operation: Operation[T]) -> T:
        def run() -> Any:
            with closing(operation):
                return self._client.run(operation)

        result: T = call_locked(self._turns.get().in_use, run)
        return result

    def _read(self, until_ms: float, skip_confirmations: bool) -> Message | None:
        turns = self._turns.get()
        while True:
            call_locked(turns.turnstile, turns.clear_wakeup)
            message = self._run_alone(self._next(until_ms, turns.wakeup, skip_confirmations=skip_confirmations))
            if message is not None or not turns.wakeup.is_set or self._deadline_ms(0) >= until_ms:
                return message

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
        read = partial(self._read, self._deadline_ms(timeout), ignore_subscribe_messages)
        message = self._enter(lambda: call_locked(self._turns.get().reading, read, if_busy=_reject_second_reader))
        if message is None:
            return None
        if (handler := self._handler_of(message)) is None:
            return self._as_dict(message)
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
        call_locked(self._turns.get().in_use, self._close_connections, if_busy=lambda: None)

    def _close_connections(self) -> None:
        for connection in self._listener.connections():
            connection.wire.close()
        turns = self._turns.get()
        call_locked(turns.turnstile, turns.wakeup.close, if_busy=lambda: None)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()
