"""A thread that tells the cluster that this node is alive while a slow command blocks the event loop.

A single call, such as the sort of a large set, can hold the GIL for longer than the node timeout. The datagrams are
therefore signed in advance, and the C extension sends them without the GIL.
"""

import contextlib
import select
import socket
from array import array
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from pyredis_cluster.gossip.model.member import Address

from ..host.system import HOST, Thread
from ..native.binding import native

BEATS_MAX: Final = 4096
"""The most datagrams that are signed in advance. At the default period they last for 13 minutes."""
SPARE_BEATS: Final = 16
"""How many may be sent before more are signed. That restarts the thread, which itself stalls an overloaded node."""
_DUE_MS: Final = 0
_SENT: Final = 1
"""Indexes into the array shared with the thread: the event loop's deadline, and the number of heartbeats sent."""

Targets = tuple[tuple[socket.socket, Address], ...]


class Schedule(NamedTuple):
    """Where to send heartbeats, how often, and for how long after the event loop has become overdue."""

    targets: Targets
    period_ms: int
    limit_ms: int


class BusyHeartbeat:
    """Postpones a busy node's failover from `cluster-node-timeout` to `cluster-busy-timeout`.

    A frozen process sends no heartbeat.

    Args:
        sign: Returns a new BUSY datagram.
    """

    def __init__(self, sign: Callable[[], bytes]) -> None:
        self._sign = sign
        self._beats: tuple[bytes, ...] = ()
        self._shared = array("d", (0, 0))
        self._schedule = Schedule((), 1, 0)
        self._thread: Thread | None = None
        self._stop_reader, self._stop_writer = HOST.pipe()

    def set_deadline(self, due_ms: float) -> None:
        """Set the monotonic time by which the event loop will call this again, unless it is blocked."""
        self._shared[_DUE_MS] = due_ms
        if self._shared[_SENT] > SPARE_BEATS or (self._thread is None and self._schedule.targets):
            self._restart()

    def set_schedule(self, schedule: Schedule, *, sign_again: bool = False) -> None:
        """Start sending on this schedule. Pass `sign_again` if the secret or this node's ID has changed."""
        if sign_again:
            self._beats = ()
        if sign_again or schedule != self._schedule:
            self._schedule = schedule
            self._restart()

    def _restart(self) -> None:
        self._stop()
        targets, period_ms, limit_ms = self._schedule
        unused = self._beats[int(self._shared[_SENT]) :]
        self._shared[_SENT] = 0
        missing = min(BEATS_MAX, limit_ms // period_ms) + SPARE_BEATS - len(unused)
        self._beats = (*unused, *(self._sign() for _ in range(missing)))
        if targets:
            send = _send_while_overdue if native is None else native.send_while_overdue
            args = self._shared, self._stop_reader, self._beats, targets, period_ms, limit_ms
            with contextlib.suppress(RuntimeError):  # No thread is available. `set_deadline` tries again.
                self._thread = HOST.start_thread("heartbeat", partial(send, *args))

    def _stop(self) -> None:
        if self._thread is not None:
            HOST.write(self._stop_writer, b"\0")
            self._thread.join()
            HOST.read(self._stop_reader, 1)
            self._thread = None

    def close(self) -> None:
        """Stop the thread for good."""
        self._schedule = Schedule((), 1, 0)
        self._stop()
        HOST.close(self._stop_reader)
        HOST.close(self._stop_writer)


def _send_while_overdue(
    shared: array[float], stop_fd: int, beats: tuple[bytes, ...], targets: Targets, period_ms: int, limit_ms: int
) -> None:
    stop = HOST.create_poll()
    stop.register(stop_fd, select.POLLIN)
    while shared[_SENT] < len(beats) and not stop.poll(period_ms):
        if period_ms <= HOST.monotonic_ns() / 1e6 - shared[_DUE_MS] < limit_ms:
            for sock, address in targets:
                for _ in range(2):  # The first error may belong to an earlier datagram.
                    with contextlib.suppress(OSError):
                        sock.sendto(beats[int(shared[_SENT])], address)
                        break
            shared[_SENT] += 1
