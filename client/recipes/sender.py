"""Send requests in the background, and tell an outage from a client that is overloaded.

A request runs in a thread or task of its own, and is abandoned rather than interrupted when the caller stops waiting.
A blocking client cannot be interrupted, and an async cluster client must reach its own timeout to find out that a
frozen primary has been replaced.

A late reply says nothing about the server: the request may be waiting for the event loop, for a connection or for
another login attempt. It is an outage only if the key's node fails a probe, and answers no other request in time.
"""

from __future__ import annotations

import math
import random
import time
import weakref
from collections import OrderedDict
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Protocol

from ..transport.process_local import ProcessLocal
from .effects import Call, Operation, Request, Sleep
from .errors import OUTAGES, Failure, OverloadedError, UnavailableError, classify
from .health import Address, NodeHealth, find_primary
from .threads import Future

RUNNING_MAX = 64
"""The most requests for one node that are in the client at a time, including abandoned ones."""

# These durations are multiples of the recipe's timeout.
_TICK = 0.1
_PROBE_INTERVAL = 0.5
_WAIT_MAX = 10
"""How long a request for a healthy node waits while others are being answered."""

_STALLED_TICKS_MAX = 20
"""How long it waits while none is. Ticks, unlike seconds, do not pass while the event loop is blocked."""

_POOL_POLL_MIN_S = 0.005
_POOL_POLL_MAX_S = 0.1
_UNDO_TIMEOUT_S = 1

_OVERLOADED = (
    "Redis is healthy, but the client had no free connection within the timeout, or no reply on it: "
    "check the client's max_connections and the application's load"
)


class Scheduler(Protocol):
    """Runs operations in the background."""

    def spawn(self, operation: Operation[None]) -> None:
        """Start a thread or task, with a copy of the current context."""

    def current_loop(self) -> Hashable:
        """Return what identifies the running event loop, or None for threads."""


class _Job:
    """A request and its future outcome, which is a reply or an exception."""

    def __init__(self, request: Request, timeout_s: float) -> None:
        self.request = request
        self.context = copy_context()
        self.outcome = Future()
        self.due_s = time.monotonic() + timeout_s
        self._expires_s = time.monotonic() + _WAIT_MAX * timeout_s

    @property
    def is_expired(self) -> bool:
        """Whether it must no longer be sent."""
        return time.monotonic() >= self._expires_s

    def fail(self, error: Exception) -> None:
        """Raise an error in the caller, if it is still waiting."""
        self._expires_s = -math.inf
        self.outcome.set(error)


class _NodeQueue:
    """A client's requests for one node.

    One watchdog times all requests that are late. With timers of their own, the callers of a large burst would leave
    the event loop no time to serve them.

    There is no lock, which an exception from a signal handler could leave held. Threads that race may therefore start a
    request or a watchdog too many.
    """

    def __init__(
        self,
        client: Any,
        address: Address | None,
        timeout_s: float,
        scheduler: Scheduler,
        find_queue: Callable[[bytes], _NodeQueue],
    ) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._scheduler = scheduler
        self._find_queue = find_queue
        self._health = NodeHealth(client, address, timeout_s)
        self._waiting: OrderedDict[_Job, bool] = OrderedDict()
        self._running: set[_Job] = set()
        self._late: OrderedDict[_Job, int] = OrderedDict()
        """The tick at which each job became late."""
        self._tick = self._answered_tick = 0
        self._has_watchdog = False
        self._none_late = Future()

    def send(self, job: _Job) -> Operation[Any]:
        """Queue a job and return its reply."""
        try:
            self._submit(job)
            if job not in self._waiting:
                yield Sleep(_TICK * self._timeout_s, job.outcome)
            if not job.outcome.is_done:
                self._watch(job)
                yield Sleep(_WAIT_MAX * self._timeout_s + 2 * self._health.probe_max_s, job.outcome)
        except GeneratorExit:  # The task is being destroyed, and can start no other.
            raise
        except BaseException:
            if not job.outcome.set() and not isinstance(job.outcome.value, Exception):
                self._undo(job.request)
            raise
        if not job.outcome.is_done:
            job.fail(OverloadedError(_OVERLOADED))
        if isinstance(job.outcome.value, Exception):
            raise job.outcome.value
        return job.outcome.value

    # Running jobs

    def _submit(self, job: _Job) -> None:
        while (oldest := _find_oldest(self._waiting)) and oldest.is_expired:
            self._waiting.pop(oldest, None)
        self._waiting[job] = True
        self._start_waiting()

    def _start_waiting(self) -> None:
        while len(self._running) < RUNNING_MAX and (job := _find_oldest(self._waiting)):
            if self._waiting.pop(job, False) and not job.is_expired:
                try:
                    self._running.add(job)
                    job.context.run(self._scheduler.spawn, self._run(job))
                except BaseException:
                    self._running.discard(job)
                    raise

    def _run(self, job: _Job) -> Operation[None]:
        try:
            if self._health.is_inherited:
                # A short-lived child would never learn that a frozen node has been replaced. If the probe fails, the
                # client refreshes its slot map before it sends the request.
                job.due_s += self._timeout_s
                ended = self._health.start_probe(job.request.key, unless_since_s=-math.inf)
                yield Sleep(self._health.probe_max_s, ended)
            reply = yield from self._fetch_reply(job)
            if not job.outcome.set(reply):  # The caller has stopped waiting.
                self._undo(job.request)
        except Exception as error:
            job.fail(_to_public_error(error))
        finally:
            self._running.discard(job)
        self._start_waiting()

    def _fetch_reply(self, job: _Job) -> Operation[Any]:
        """Run a job. The client's timeouts and disconnects prove no more about the node than a late reply does."""
        for _ in range(2 if job.request.can_resend else 1):
            started_s = time.monotonic()
            try:
                return (yield from self._execute(job))
            except Exception as error:
                if job.outcome.is_done or classify(error) not in (Failure.TIMEOUT, Failure.DISCONNECTED):
                    raise
                cause = error
            yield from self._require_healthy(job.request.key, since_s=started_s)
        raise OverloadedError(f"Redis is healthy, but the client got no reply: {cause}") from cause

    def _execute(self, job: _Job) -> Operation[Any]:
        command, fallback, delay_s = job.request.command, job.request.fallback, _POOL_POLL_MIN_S
        while not job.is_expired:
            sent_s = time.monotonic()
            try:
                reply = yield Call(partial(self._client.execute_command, *command, NEVER_DECODE=True))
            except Exception as error:
                kind = classify(error)
                if fallback and kind is Failure.NO_SCRIPT:
                    command, fallback = fallback, None
                    continue
                if kind is not Failure.NO_CONNECTION:
                    raise
            else:
                self._answered_tick = self._tick
                self._health.record_reply(sent_s)
                return reply
            yield Sleep(random.uniform(delay_s / 2, delay_s))
            delay_s = min(2 * delay_s, _POOL_POLL_MAX_S)
        raise TimeoutError("the request was not sent in time")

    def _require_healthy(self, key: bytes, *, since_s: float) -> Operation[None]:
        for health in {self._health, self._find_queue(key)._health}:  # The request may have been redirected.
            ended = health.start_probe(key, unless_since_s=since_s)
            if health.failure is None:
                yield Sleep(2 * health.probe_max_s, ended)
            if (failure := health.failure) is not None:
                raise failure

    def _undo(self, request: Request) -> None:
        if request.undo:
            self._submit(_Job(Request(request.undo, request.key), _UNDO_TIMEOUT_S))

    # Late jobs

    def _watch(self, job: _Job) -> None:
        self._late[job] = self._tick
        job.outcome.add_done_callback(partial(self._unwatch, job))
        self._start_watchdog()

    def _unwatch(self, job: _Job) -> None:
        self._late.pop(job, None)
        if not self._late:
            self._none_late.set()

    def _start_watchdog(self) -> None:
        if self._late and not self._has_watchdog:
            try:
                self._has_watchdog = True
                self._scheduler.spawn(self._run_watchdog())
            except BaseException:
                self._has_watchdog = False
                raise

    def _run_watchdog(self) -> Operation[None]:
        tick_s = _TICK * self._timeout_s
        try:
            while job := _find_oldest(self._late):
                now_s, self._none_late = time.monotonic(), Future()
                if self._health.replied_s < now_s - tick_s:
                    self._health.start_probe(job.request.key, unless_since_s=now_s - _PROBE_INTERVAL * self._timeout_s)
                yield Sleep(tick_s, self._none_late)
                self._tick += 1
                self._health.record_wait(tick_s)
                while (job := _find_oldest(self._late)) and self._resolve(job):
                    self._unwatch(job)
        finally:
            self._has_watchdog = False
        self._start_watchdog()  # Another thread may have just added a job.

    def _resolve(self, job: _Job) -> bool:
        """Fail a late job, or hand it over if its key has another node by now. Return False if it has to wait."""
        is_probing, failure = self._health.is_probing, self._health.failure
        stalled_ticks = self._tick - max(self._late.get(job, self._tick), self._answered_tick)
        may_be_stuck_here = job in self._running and (is_probing or failure is not None)
        if not may_be_stuck_here and (queue := self._find_queue(job.request.key)) is not self:
            if self._waiting.pop(job, False):
                queue._submit(job)
            queue._watch(job)
        elif failure is not None and time.monotonic() >= job.due_s:
            job.fail(_to_public_error(failure))
        elif not is_probing and (job.is_expired or stalled_ticks >= _STALLED_TICKS_MAX):
            job.fail(OverloadedError(_OVERLOADED))
        else:
            return False
        return True


_queues: ProcessLocal[dict[Hashable, weakref.ref[_NodeQueue]]] = ProcessLocal(dict)
"""The queues that have requests. Recipes share them if they have the same client and timeout."""


class Sender:
    """Performs a recipe's `Request` effects."""

    def __init__(self, client: Any, timeout_s: float, scheduler: Scheduler) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._scheduler = scheduler

    def send(self, request: Request) -> Operation[Any]:
        """Return a request's reply. If the caller is cancelled, the request is still sent.

        Raises:
            OverloadedError: If it has timed out although its node is healthy.
            UnavailableError: In an outage.
        """
        return self._find_queue(request.key).send(_Job(request, self._timeout_s))

    def _find_queue(self, key: bytes) -> _NodeQueue:
        address, queues = find_primary(self._client, key), _queues.get()
        name = id(self._client), address, self._timeout_s, self._scheduler.current_loop()
        queue = reference() if (reference := queues.get(name)) else None
        if queue is None:
            queue = _NodeQueue(self._client, address, self._timeout_s, self._scheduler, self._find_queue)
            # A callback in Python, as in WeakValueDictionary, could swallow a signal handler's exception.
            queues[name] = weakref.ref(queue, partial(queues.pop, name))
        return queue


def _find_oldest(jobs: OrderedDict[_Job, Any]) -> _Job | None:
    while jobs:
        with suppress(RuntimeError):  # Another thread has changed the dict.
            return next(iter(jobs), None)
    return None


def _to_public_error(error: Exception) -> Exception:
    if isinstance(error, OverloadedError) or classify(error) not in OUTAGES:
        return error
    unavailable = UnavailableError(f"Redis is unavailable: {error}")
    unavailable.__cause__ = error
    return unavailable
