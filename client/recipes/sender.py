"""Send requests, and tell an outage from a client that is overloaded.

A late reply says nothing about the server: the request may have waited for the event loop, for a connection or for
another login attempt. It is an outage only if the key's node then fails a probe, and answers no other request.
"""

import random
import sys
from collections import defaultdict, deque
from contextlib import suppress
from functools import partial
from typing import Any

from ..transport import clock
from ..transport.process_local import ProcessLocal
from .breaker import Breaker
from .effects import Call, Command, Operation, Request, Sleep
from .errors import OUTAGES, Failure, OverloadedError, UnavailableError, classify
from .probe import Address, find_primary, has_fixed_address, probe, report_unreachable, take_inherited

# These durations are multiples of the recipe's timeout.
_TICK = 0.1
_PROBE_INTERVAL = 0.5
_WAIT_MAX = 10
"""How long a request for a healthy node waits while others are being answered."""
_STALLED_MAX = 2
"""How long it waits while none is."""

_POOL_POLL_MIN_S = 0.005
_POOL_POLL_MAX_S = 0.1
_UNDOS_MAX = 256
_NO_CONNECTION = "no free connection within the timeout: check max_connections and the application's load"


class Sender:
    """Performs a recipe's `Request` effects.

    A driver calls `admit` and then `send`. Every `tick_s` until that ends, it calls `check_late`, and `probe_node` if
    that is due. A blocking redis-py client gives it no chance to.
    """

    def __init__(self, client: Any, timeout_s: float) -> None:
        self._client = client
        self.timeout_s = timeout_s
        self.tick_s = _TICK * timeout_s
        self._breakers = ProcessLocal[dict[Address | None, Breaker]](lambda: defaultdict(lambda: Breaker(timeout_s)))
        self._undos: dict[Breaker, deque[Command]] = defaultdict(lambda: deque(maxlen=_UNDOS_MAX))
        """For the requests that got no reply, what to send once their node answers again."""

    def find_breaker(self, key: bytes) -> Breaker:
        """Return the breaker of the key's primary, which changes with the client's slot map."""
        return self._breakers.get()[find_primary(self._client, key)]

    def admit(self, request: Request) -> Breaker:
        """Return the breaker that lets a request pass, or raise NodeDownError."""
        breaker = self.find_breaker(request.key)
        if request.can_skip:
            breaker.admit()
        if breaker.is_open:
            report_unreachable(self._client, find_primary(self._client, request.key))
        return breaker

    def check_late(self, request: Request, admitted_by: Breaker) -> None:
        """Raise as `send` does if the caller should stop waiting for a reply."""
        if not self._is_overdue(request):
            return
        breaker = self.find_breaker(request.key)
        for each in breaker, admitted_by:  # The request may be stuck on a primary that has been replaced.
            each.check(since_s=request.created_s)
        if breaker.failure is None and not self._can_wait(request, max(breaker.probed_s, breaker.replied_s)):
            raise OverloadedError(f"Redis is healthy, but the client got no reply, or had {_NO_CONNECTION}")

    def is_probe_due(self, request: Request) -> bool:
        breaker, now_s = self.find_breaker(request.key), clock.monotonic()
        is_known = breaker.probed_s > max(request.created_s, now_s - _PROBE_INTERVAL * self.timeout_s)
        return not (is_known or breaker.is_probing or breaker.replied_s > now_s - self.tick_s)

    def is_rerouting(self, request: Request, awaited: Address | None) -> bool:
        """Return whether a client that is waiting for this node, or to retry, may yet find a new primary in time."""
        return find_primary(self._client, request.key) not in (awaited, None) and not self._is_overdue(request)

    def probe_node(self, key: bytes) -> Operation[None]:
        """Update the breaker of the key's primary."""
        primary, breaker = find_primary(self._client, key), self.find_breaker(key)
        yield from breaker.update(partial(probe, self._client, key, self.timeout_s))
        if breaker.is_open:
            report_unreachable(self._client, primary)

    def send(self, request: Request) -> Operation[Any]:
        """Return a request's reply.

        Raises:
            OverloadedError: If it got none although its node is healthy.
            UnavailableError: In an outage.
        """
        if request.is_abandoned or clock.monotonic() - request.created_s > _WAIT_MAX * self.timeout_s:
            self.find_breaker(request.key).check(since_s=request.created_s)  # It has waited behind other tasks.
            raise OverloadedError(f"Redis is healthy, but the client had {_NO_CONNECTION}")
        if take_inherited(self._client, request.key):  # A short-lived child would never learn of a failover.
            yield from self.probe_node(request.key)
            request.created_s = clock.monotonic()
        elif request.can_skip and has_fixed_address(self._client) and self.find_breaker(request.key).is_open:
            yield from self._check_node(request.key, since_s=request.created_s)  # The client may wait much longer.
        try:
            reply = yield from self._fetch_reply(request, sys.exception())
        except BaseException:
            if request.undo:
                self._undos[self.find_breaker(request.key)].append(request.undo)
            raise
        breaker = self.find_breaker(request.key)
        breaker.record_reply()
        if undos := self._undos.get(breaker):
            yield from self._send_undos(undos)
        return reply

    def _fetch_reply(self, request: Request, handled: BaseException | None) -> Operation[Any]:
        for _ in range(2 if request.can_resend else 1):
            started_s = clock.monotonic()
            try:
                return (yield from self._execute(request, handled))
            except Exception as error:
                kind = classify(error, handled)
                if kind is Failure.REJECTED:
                    raise UnavailableError(f"Redis is unavailable: {error}") from error
                if kind not in OUTAGES or request.is_abandoned:
                    raise
                cause = error
            yield from self._check_node(request.key, since_s=started_s)
            if not self._can_wait(request, clock.monotonic()):
                break
        raise OverloadedError(f"Redis is healthy, but the client got no reply: {cause}") from cause

    def _check_node(self, key: bytes, *, since_s: float) -> Operation[None]:
        breaker = self.find_breaker(key)
        breaker.check(since_s=since_s)
        yield from self.probe_node(key)
        breaker.check(since_s=since_s)

    def _execute(self, request: Request, handled: BaseException | None) -> Operation[Any]:
        command, fallback, delay_s = request.command, request.fallback, _POOL_POLL_MIN_S
        while not request.is_abandoned:
            try:
                return (yield self._call(command))
            except Exception as error:
                kind = classify(error, handled)
                if fallback and kind is Failure.NO_SCRIPT:
                    command, fallback = fallback, None
                    continue
                if kind is not Failure.NO_CONNECTION:
                    raise
            if not self._can_wait(request, clock.monotonic()):
                break
            yield Sleep(random.uniform(delay_s / 2, delay_s))
            delay_s = min(2 * delay_s, _POOL_POLL_MAX_S)
        raise TimeoutError(_NO_CONNECTION)

    def _can_wait(self, request: Request, until_s: float) -> bool:
        stalled_s = until_s - max(request.created_s, self.find_breaker(request.key).replied_s)
        return stalled_s < _STALLED_MAX * self.timeout_s and until_s - request.created_s < _WAIT_MAX * self.timeout_s

    def _is_overdue(self, request: Request) -> bool:
        return clock.monotonic() - request.created_s >= self.timeout_s

    def _send_undos(self, undos: deque[Command]) -> Operation[None]:
        from redis.exceptions import RedisClusterException, RedisError

        # Another thread may take the last one.
        with suppress(IndexError, OSError, RedisError, RedisClusterException, UnavailableError):
            while undos:
                yield self._call(undos.popleft())

    def _call(self, command: Command) -> Call:
        return Call(partial(self._client.execute_command, *command, NEVER_DECODE=True))
