"""Drive a connection from the callbacks of an event loop, so that no caller's cancellation can interrupt its I/O."""

import socket
from contextlib import ExitStack
from functools import partial
from math import inf
from typing import Final

from ..core.effects import Batch, Listen
from ..core.multiplexer import Multiplexer
from ..protocol.errors import ClientError, ConnectionLostError, ProtocolViolationError, TransportError
from ..transport import clock
from ..transport.options import ClientOptions
from ..transport.socket_stream import Address, Wire, describe_loss
from ..transport.tls_socket import TlsSocket
from .backend import Backend, Callback, Loop, Timer, call_later, wake

IDLE_CHECK_MS: Final = 1000.0
"""An idle wire leaves its event loop within this time, so that the loop does not keep an unused client alive."""


class AsyncWire(Wire):
    """A wire on which any number of tasks exchange batches.

    It stays registered with the event loop between calls, and has one timer for all of them. A call therefore costs
    only a future.

    Attributes:
        is_retired: Whether the wire closes as soon as it has no callers.
    """

    def __init__(self, sock: socket.socket | TlsSocket, address: Address, options: ClientOptions) -> None:
        super().__init__(sock, address, decode_responses=options.decodes_on_connection, keepalive=options.keepalive)
        self.is_retired = False
        self.multiplexer = Multiplexer()
        self._descriptor = sock.fileno()
        self._loop: Loop | None = None
        self._timer: Timer | None = None
        self._timer_due_ms = inf
        self._is_flush_pending = False
        self._expects_neighbors = False
        """Whether the last read woke several callers, who are likely to call again in one iteration of the loop."""
        self._on_close: Callback | None = None

    async def exchange(self, batch: Batch, loop: Loop) -> None:
        """Send a batch, and store its replies or its error in it. `loop` is the running event loop."""
        if loop is not self._loop:
            if self.closed or self.is_inherited:
                batch.error = self._reject()
                return
            self._attach(loop, self._on_readable)
        multiplexer, waiter, now_ms = self.multiplexer, loop.create_future(), clock.monotonic() * 1000
        batch.wire = self
        try:
            if now_ms + batch.timeout_ms < self._timer_due_ms:
                self._set_timer(batch.timeout_ms, now_ms)
            if self._is_flush_pending:
                multiplexer.submit(batch, waiter, now_ms)
            else:
                if self._timer is None or clock.is_mocked():  # A timer from before the freeze would never fire.
                    self._set_timer(self._timer_due_ms - now_ms, now_ms)
                is_alone = multiplexer.is_idle and not self._expects_neighbors
                multiplexer.submit(batch, waiter, now_ms)
                if is_alone:
                    self._flush()
                else:
                    loop.call_soon(self._flush)
                    self._is_flush_pending = True
            await waiter
        except BaseException:
            multiplexer.abandon(batch)
            self._close_if_unused()
            raise

    def _reject(self) -> ClientError:
        host, port = self.address
        reason = "was opened before this process was forked" if self.is_inherited else "is closed"
        self.close()
        return ConnectionLostError(f"the connection to {host}:{port} {reason}")

    def retire(self) -> None:
        """Close the wire once its present callers have finished."""
        self.is_retired = True
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if self.is_retired and not self.multiplexer.has_callers:
            self.close()

    # Callbacks

    def _flush(self) -> None:
        """Write once, and wait for the socket if there is more."""
        self._is_flush_pending = False
        if (loop := self._loop) is None:
            return
        multiplexer, sent, failure = self.multiplexer, 0, None
        try:
            data = multiplexer.take_write(clock.monotonic() * 1000)
            try:
                sent = self._own_socket().send(data)
            except BlockingIOError:
                pass
            except OSError as error:
                failure = error
            if sent < len(data):  # A TLS socket encrypts ahead, and may deliver commands before it reports them.
                multiplexer.put_back(memoryview(data)[sent:], is_committed=isinstance(self.sock, TlsSocket))
        except BaseException:  # A signal handler has raised it, and bytes may have been skipped.
            self.close()
            raise
        if failure is not None:
            self._on_readable()  # The node may have answered some batches first.
            self.close_as_lost(failure)
        elif multiplexer.wants_write:
            loop.add_writer(self._descriptor, self._on_writable)
            self._is_flush_pending = True

    def _on_writable(self) -> None:
        assert self._loop is not None
        self._loop.remove_writer(self._descriptor)
        self.multiplexer.on_progress(clock.monotonic() * 1000)
        self._flush()

    def _on_readable(self) -> None:
        multiplexer = self.multiplexer
        try:
            size = self.receive()
            multiplexer.on_progress(clock.monotonic() * 1000)
            self._expects_neighbors = multiplexer.deliver(self._decoder.next_reply, size) > 1
        except ConnectionLostError:
            return
        except ProtocolViolationError as error:
            multiplexer.fail(str(error), is_invalid_reply=True)
            self.close()
        except BaseException:  # A signal handler has raised it, and a reply may have been skipped.
            self.close()
            raise
        self._close_if_unused()
        if multiplexer.wants_write and not self._is_flush_pending:
            self._flush()

    def _on_timer(self) -> None:
        if self.wait_readable(0):  # The application may have blocked the loop while the replies arrived.
            self._on_readable()
        now_ms = clock.monotonic() * 1000
        deadline_ms = self.multiplexer.expire(now_ms)
        if self.multiplexer.is_overdue:
            self.retire()
        if self.closed or self.multiplexer.is_idle:
            self.detach()
        else:
            self._set_timer(deadline_ms - now_ms, now_ms)

    def _set_timer(self, delay_ms: float, now_ms: float) -> None:
        assert self._loop is not None
        if self._timer is not None:
            self._timer.cancel()
        delay_ms = max(0.0, min(delay_ms, IDLE_CHECK_MS))
        self._timer, self._timer_due_ms = call_later(self._loop, delay_ms, self._on_timer), now_ms + delay_ms

    # Registration

    def _attach(self, loop: Loop, on_readable: Callback) -> None:
        self.detach()
        loop.add_reader(self._descriptor, on_readable)
        self._loop = loop

    def watch(self, loop: Loop, callback: Callback) -> None:
        """Until `detach`, call a function when a push connection is ready for I/O or is closed."""
        self._attach(loop, callback)
        self._on_close = callback
        if self.wants_write:
            loop.add_writer(self._descriptor, callback)

    def detach(self) -> None:
        """Leave the event loop."""
        loop, timer = self._loop, self._timer
        self._loop = self._timer = self._on_close = None
        self._timer_due_ms, self._is_flush_pending = inf, False
        # A forked child shares the loop's epoll instance with its parent.
        if loop is not None and not loop.is_closed() and not self.is_inherited:
            loop.remove_reader(self._descriptor)
            loop.remove_writer(self._descriptor)
            if timer is not None:
                timer.cancel()

    def close_as_lost(self, cause: OSError | None) -> TransportError:
        self.multiplexer.fail(describe_loss(cause))
        return super().close_as_lost(cause)

    def _before_close(self) -> None:
        if self._loop is not None and not self._loop.is_closed():
            self.multiplexer.fail("closed by the client")
            if self._on_close is not None:
                self._on_close()
        self.detach()


async def listen(effect: Listen, backend: Backend) -> None:
    """Perform the `Listen` effect. Cancellation loses no data."""
    connections = effect.connections
    for connection in connections:
        connection.send()
    if not any(connection.wire.closed for connection in connections):
        loop = backend.get_loop()
        ready = loop.create_future()
        with ExitStack() as watches, effect.wakeup.calling(on_ready := partial(wake, ready)):
            for connection in connections:
                assert isinstance(connection.wire, AsyncWire)
                watches.callback(connection.wire.detach)
                connection.wire.watch(loop, on_ready)
            await backend.wait(ready, effect.timeout_ms)
    for connection in connections:
        if connection.error is None:
            connection.receive()
