"""Work for peers that have not logged in, which must not delay the clients that have."""

from collections import deque
from collections.abc import Callable

from ..host.system import HOST
from .reactor import Reactor
from .traffic import Stats

TIME_SLICE_NS = 1_000_000
"""The time for a queue in one event-loop iteration."""

CLIENT_TIME_FACTOR = 3
"""While clients are waiting, they get this many times as long before the queue continues."""

PAUSE_MAX_NS = 100_000_000
"""The limit on that time. A step can take seconds if a slow command follows a login in the same packet."""


class LowPriorityQueue:
    """Runs short steps in order, in a bounded share of the time however many there are."""

    def __init__(self, reactor: Reactor, stats: Stats) -> None:
        self._reactor = reactor
        self._stats = stats
        self._steps: deque[tuple[object, Callable[[], None]]] = deque()
        self._resume_ns = 0
        self._reads = 0

    def __len__(self) -> int:
        return len(self._steps)

    def add(self, owner: object, step: Callable[[], None], *, is_first: bool = False) -> None:
        """Queue a step, at the front if `is_first`. An exception in the step is a `Reactor.fault` of its owner."""
        (self._steps.appendleft if is_first else self._steps.append)((owner, step))
        self._reactor.continue_later(self)

    def on_time_slice(self) -> None:
        """Run steps for one time slice, unless the clients come first."""
        if len(self._steps) > 1:  # A step may start a busy script, during which the others must go on.
            self._reactor.continue_later(self)
        began_ns = now_ns = HOST.monotonic_ns()
        if now_ns >= self._resume_ns or not self._reactor.is_behind(self._stats.reads_processed - self._reads):
            while self._steps and now_ns - began_ns < TIME_SLICE_NS:
                owner, step = self._steps.popleft()
                try:
                    step()
                except Exception as error:
                    self._reactor.fault(owner, error)
                now_ns = HOST.monotonic_ns()
            self._resume_ns = now_ns + min(CLIENT_TIME_FACTOR * (now_ns - began_ns), PAUSE_MAX_NS)
        self._reads = self._stats.reads_processed
        if self._steps:
            self._reactor.continue_later(self)
