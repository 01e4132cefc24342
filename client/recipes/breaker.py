"""The circuit breaker, which keeps callers from waiting for a node that is down."""

import math
from collections.abc import Callable
from copy import copy

from ..transport import clock
from .effects import CallBlocking, Operation, Sleep
from .probe import NodeDownError

_OPEN_MAX_S = 1
_POLL_S = 0.01


class Breaker:
    """What a recipe knows about one node. It opens when a probe finds the node down, and any reply closes it.

    There is no lock, which an exception from a signal handler could leave held. Threads that race may therefore send a
    probe too many.

    Attributes:
        replied_s: When the node last answered a request.
        probed_s: When the last probe ended.
        failure: That probe's error, unless a request has been answered since it began.
    """

    def __init__(self, timeout_s: float) -> None:
        self.replied_s = -math.inf
        self._open_s = min(timeout_s, _OPEN_MAX_S)
        self.is_probing = False
        self.probed_s = -math.inf
        self.failure: Exception | None = None

    @property
    def is_open(self) -> bool:
        return isinstance(self.failure, NodeDownError)

    def admit(self) -> None:
        """Raise NodeDownError if the last probe has only just found the node down."""
        if self.is_open:
            self.check(since_s=clock.monotonic() - self._open_s)

    def record_reply(self) -> None:
        self.replied_s, self.failure = clock.monotonic(), None

    def check(self, *, since_s: float) -> None:
        """Raise `failure` if it was found after `since_s`."""
        if (failure := self.failure) is not None and self.probed_s > since_s:
            raise copy(failure)

    def update(self, probe: Callable[[], Exception | None]) -> Operation[None]:
        """Run a probe, or wait for the one that is running."""
        started_s = clock.monotonic()
        while self.is_probing and self.probed_s < started_s:
            yield Sleep(_POLL_S)
        if self.probed_s < started_s:
            try:
                self.is_probing = True
                failure = yield CallBlocking(probe)
                self.failure = failure if self.replied_s < started_s else None
                self.probed_s = clock.monotonic()
            finally:
                self.is_probing = False
