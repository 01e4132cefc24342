"""Send requests within the client's own timeouts, and tell an outage from a client that is overloaded.

A timeout says nothing about the server: the request may have waited for the event loop, for a connection or for
another login attempt. It is an outage only if the key's node then fails a probe, and answers no other request.
"""

from __future__ import annotations

import random
import sys
import time
from collections import defaultdict, deque
from contextlib import suppress
from functools import partial
from typing import Any

from ..transport.process_local import ProcessLocal
from .breaker import Breaker
from .effects import Call, Command, Operation, Request, Sleep
from .errors import OUTAGES, Failure, OverloadedError, UnavailableError, classify
from .probe import Address, find_primary, probe

# These durations are multiples of the recipe's timeout.
_WAIT_MAX = 10
"""How long a request waits for a connection while others are being answered."""
_STALLED_MAX = 2
"""How long it waits while none is."""

_POOL_POLL_MIN_S = 0.005
_POOL_POLL_MAX_S = 0.1
_UNDOS_MAX = 256
_NO_CONNECTION = "no free connection within the timeout: check max_connections and the application's load"


class Sender:
    """Performs a recipe's `Request` effects."""

    def __init__(self, client: Any, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._breakers = ProcessLocal[dict[Address | None, Breaker]](lambda: defaultdict(lambda: Breaker(timeout_s)))
        self._undos: dict[Breaker, deque[Command]] = defaultdict(lambda: deque(maxlen=_UNDOS_MAX))
        """For the requests that got no reply, what to send once their node answers again."""

    def find_breaker(self, key: bytes) -> Breaker:
        """Return the breaker of the key's primary, which changes with the client's slot map."""
        return self._breakers.get()[find_primary(self._client, key)]

    def send(self, request: Request) -> Operation[Any]:
        """Return a request's reply.

        Raises:
            OverloadedError: If it got none although its node is healthy.
            UnavailableError: In an outage.
        """
        self.find_breaker(request.key).admit()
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
        if self._is_expired(request):  # It has waited behind other tasks.
            yield from self._check_node(request.key, since_s=request.created_s)
            raise OverloadedError(f"Redis is healthy, but the client had {_NO_CONNECTION}")
        for _ in range(2 if request.can_resend else 1):
            started_s = time.monotonic()
            try:
                return (yield from self._execute(request, handled))
            except Exception as error:
                kind = classify(error, handled)
                if kind is Failure.REJECTED:
                    raise UnavailableError(f"Redis is unavailable: {error}") from error
                if kind not in OUTAGES:
                    raise
                cause = error
            yield from self._check_node(request.key, since_s=started_s)
        raise OverloadedError(f"Redis is healthy, but the client got no reply: {cause}") from cause

    def _check_node(self, key: bytes, *, since_s: float) -> Operation[None]:
        return self.find_breaker(key).check(partial(probe, self._client, key, self._timeout_s), since_s=since_s)

    def _execute(self, request: Request, handled: BaseException | None) -> Operation[Any]:
        command, fallback, delay_s = request.command, request.fallback, _POOL_POLL_MIN_S
        while True:
            try:
                return (yield self._call(command))
            except Exception as error:
                kind = classify(error, handled)
                if fallback and kind is Failure.NO_SCRIPT:
                    command, fallback = fallback, None
                    continue
                if kind is not Failure.NO_CONNECTION:
                    raise
            if not self._can_wait(request):
                raise TimeoutError(_NO_CONNECTION)
            yield Sleep(random.uniform(delay_s / 2, delay_s))
            delay_s = min(2 * delay_s, _POOL_POLL_MAX_S)

    def _can_wait(self, request: Request) -> bool:
        stalled_s = time.monotonic() - max(request.created_s, self.find_breaker(request.key).replied_s)
        return stalled_s < _STALLED_MAX * self._timeout_s and not self._is_expired(request)

    def _is_expired(self, request: Request) -> bool:
        return time.monotonic() - request.created_s > _WAIT_MAX * self._timeout_s

    def _send_undos(self, undos: deque[Command]) -> Operation[None]:
        from redis.exceptions import RedisClusterException, RedisError

        with suppress(IndexError, OSError, RedisError, RedisClusterException):  # Another thread may take the last one.
            while undos:
                yield self._call(undos.popleft())

    def _call(self, command: Command) -> Call:
        return Call(partial(self._client.execute_command, *command, NEVER_DECODE=True))
