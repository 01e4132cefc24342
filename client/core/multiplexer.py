"""Carry the batches of concurrent callers on one connection. This is sans-IO: a driver moves the bytes.

RESP has no request IDs, so a reply belongs to the oldest unanswered command. Therefore a batch is either never sent, or
is sent whole and keeps its place until its replies have arrived, even if its caller has left.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Any, Final, Protocol

from ..protocol.errors import ConnectionLostError, ProtocolViolationError, RequestTimeoutError
from ..protocol.resp import INCOMPLETE, PushNotification
from .effects import Batch

# The window is the number of batches that may be sent and unanswered. The callers of further batches wait, in order.
# A node buffers the replies to all of them, and may evict keys to do so. So the window follows the size of the replies.
WINDOW_MIN: Final = 8
WINDOW_MAX: Final = 1024
WINDOW_AFTER_IDLE_MAX: Final = 128
WINDOW_REPLY_BYTES: Final = 4 * 1024 * 1024
WRITE_BYTES: Final = 256 * 1024
"""No further batch joins a write of this size."""
ABANDONED_TIMEOUT_MS: Final = 1000.0
"""The timeout of a batch whose caller has left. It reveals a dead connection to callers that set their own limits."""


class Waiter(Protocol):
    """The future on which a caller waits. It is done once the caller has its outcome, or has been cancelled."""

    def done(self) -> bool: ...

    def set_result(self, result: None, /) -> None: ...


class Multiplexer:
    """The batches of one connection. Each gets its `replies` or its `error`, and then its waiter is woken.

    Attributes:
        is_overdue: Whether any batch has timed out. The connection may be dead, so it should get no new batches.
        progress_ms: When the node last showed that it is working, or was given work after having none.
    """

    def __init__(self) -> None:
        self.is_overdue = False
        self.progress_ms = -inf
        self._unsent: OrderedDict[Batch, Waiter] = OrderedDict()
        self._in_flight: deque[tuple[Batch, Waiter]] = deque()
        self._window = WINDOW_AFTER_IDLE_MAX
        self._received_bytes = 0
        """What has arrived since a batch last finished."""
        self._rest: memoryview | None = None
        """What the socket did not accept of the batches in flight."""

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to send and no reply to expect."""
        return not (self._in_flight or self._unsent or self._rest)

    @property
    def has_callers(self) -> bool:
        """Whether any caller is still waiting."""
        return bool(self._unsent) or not all(waiter.done() for _, waiter in reversed(self._in_flight))

    @property
    def wants_write(self) -> bool:
        return self._rest is not None or (bool(self._unsent) and len(self._in_flight) < self._window)

    def submit(self, batch: Batch, waiter: Waiter, now_ms: float) -> None:
        """Queue a batch for the next write."""
        batch.queued_ms = now_ms
        self._unsent[batch] = waiter

    def abandon(self, batch: Batch) -> None:
        """Drop the batch of a caller that has left, unless sending it has begun."""
        self._unsent.pop(batch, None)
        batch.payload, batch.timeout_ms = b"", min(batch.timeout_ms, ABANDONED_TIMEOUT_MS)

    def take_write(self, now_ms: float) -> bytes | memoryview:
        """Return the next bytes to send. They count as sent, unless `put_back` follows immediately."""
        if (rest := self._rest) is not None:
            self._rest = None
            return rest
        unsent, in_flight = self._unsent, self._in_flight
        if not in_flight:
            self.progress_ms = now_ms
        payloads, size, taken = [], 0, 0
        for batch, waiter in islice(unsent.items(), max(0, self._window - len(in_flight))):
            taken += 1
            if not waiter.done():
                in_flight.append((batch, waiter))
                payloads.append(batch.payload)
                if (size := size + len(batch.payload)) >= WRITE_BYTES:
                    break
        for _ in range(taken):  # Last, so that `fail` still finds every waiter if a signal handler raises in between.
            unsent.popitem(last=False)
        return b"".join(payloads)

    def put_back(self, rest: memoryview, *, is_committed: bool) -> None:
        """Take back the end of a write. With `is_committed`, some of it may have left, and all of it must follow."""
        in_flight, size = self._in_flight, len(rest)
        # Batches of which no byte was sent return to the queue. One without a payload was abandoned while half sent.
        while not is_committed and in_flight and 0 < len(in_flight[-1][0].payload) <= size:
            batch, waiter = in_flight[-1]
            size -= len(batch.payload)
            self._unsent[batch] = waiter
            self._unsent.move_to_end(batch, last=False)
            in_flight.pop()
        self._rest = rest[:size] if size else None

    def on_progress(self, now_ms: float) -> None:
        """Restart the timeouts, because bytes have arrived or a full socket has drained."""
        self.progress_ms = now_ms

    def deliver(self, next_reply: Callable[[], Any], new_bytes: int) -> int:
        """Pass all complete replies to their batches, and return how many batches have finished.

        Raises:
            ProtocolViolationError: If a reply is invalid or was not asked for.
        """
        in_flight, finished = self._in_flight, 0
        while (reply := next_reply()) is not INCOMPLETE:
            if type(reply) is PushNotification:
                continue
            if not in_flight:
                raise ProtocolViolationError("a reply without a request")
            batch, waiter = in_flight[0]
            batch.replies.append(reply)
            if len(batch.replies) == batch.count:
                if not waiter.done():
                    waiter.set_result(None)
                in_flight.popleft()
                finished += 1
        self._received_bytes += new_bytes
        if finished:
            fitting, self._received_bytes = WINDOW_REPLY_BYTES * finished // self._received_bytes, 0
            limit = WINDOW_MAX if in_flight or self._unsent else WINDOW_AFTER_IDLE_MAX
            self._window = limit if fitting > limit else max(WINDOW_MIN, fitting)
        return finished

    def expire(self, now_ms: float) -> float:
        """Fail each batch that has waited in silence for its own timeout, and return the next deadline or inf."""
        next_deadline_ms = inf
        for batch, waiter, is_sent in self._list_batches():
            deadline_ms = max(batch.queued_ms, self.progress_ms) + batch.timeout_ms
            if deadline_ms > now_ms:
                next_deadline_ms = min(next_deadline_ms, deadline_ms)
                continue
            self.is_overdue = True
            if not waiter.done():
                host, port = batch.address
                message = f"no reply from {host}:{port} within {batch.timeout_ms:.0f} ms"
                batch.error = RequestTimeoutError(message, maybe_applied=is_sent)
                waiter.set_result(None)
            self.abandon(batch)
        return next_deadline_ms

    def fail(self, reason: str, *, is_invalid_reply: bool = False) -> None:
        """Fail all batches because the connection has ended. An invalid reply is blamed only on the oldest."""
        for index, (batch, waiter, is_sent) in enumerate(self._list_batches()):
            if not waiter.done():
                host, port = batch.address
                kind = ProtocolViolationError if is_invalid_reply and is_sent and not index else ConnectionLostError
                batch.error = kind(f"connection to {host}:{port} lost: {reason}", maybe_applied=is_sent)
                waiter.set_result(None)
        self._unsent.clear()
        self._in_flight.clear()
        self._rest = None

    def _list_batches(self) -> list[tuple[Batch, Waiter, bool]]:
        """Return each batch with its waiter and whether sending it has begun, oldest first."""
        return [(*entry, True) for entry in self._in_flight] + [(*entry, False) for entry in self._unsent.items()]
