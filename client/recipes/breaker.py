"""The circuit breaker, which keeps callers from waiting for a node that is down."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from copy import copy

from .effects import CallBlocking, Operation, Sleep
from .probe import NodeDownError

_OPEN_MAX_S = 1
_POLL_S = 0.01


class Breaker:
    """What a recipe knows about one node. It opens when a probe finds the node down, and any reply closes it.

    There is no lock, which an exception from a signal handler could leave held. Threads that race may therefore send a
    probe or a trial request too many.

    Attributes:
        replied_s: When the node last answered a request.
    """

    def __init__(self, timeout_s: float) -> None:
        self.replied_s = -math.inf
        self._open_s = min(timeout_s, _OPEN_MAX_S)
        self._next_trial_s = -math.inf
        self._is_probing = False
        self._probed_s = -math.inf
        self._failure: Exception | None = None

    def admit(self) -> None:
        """Raise NodeDownError while open, except for the trial requests by which a client finds a new primary."""
        if isinstance(failure := self._failure, NodeDownError):
            if time.monotonic() < self._next_trial_s:
                raise copy(failure)
            self._next_trial_s = time.monotonic() + self._open_s

    def record_reply(self) -> None:
        self.replied_s, self._failure = time.monotonic(), None

    def check(self, probe: Callable[[], Exception | None], *, since_s: float) -> Operation[None]:
        """Raise the error of a probe that began after `since_s`, unless a request was answered. Callers share one."""
        while self._is_probing and self._probed_s < since_s:
            yield Sleep(_POLL_S)
        if self._probed_s < since_s:
            started_s = time.monotonic()
            try:
                self._is_probing = True
                failure = yield CallBlocking(probe)
                self._failure = failure if self.replied_s < started_s else None
                self._probed_s, self._next_trial_s = started_s, time.monotonic() + self._open_s
            finally:
                self._is_probing = False
        if (failure := self._failure) is not None:
            raise copy(failure)
