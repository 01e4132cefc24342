"""What all recipes share: a client, an outage policy, and methods that are either blocking or async."""

from __future__ import annotations

import functools
import hashlib
import logging
import math
import random
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Protocol, TypeVar, cast, overload

from .arguments import to_ms
from .drivers import AsyncDriver, BlockingDriver, Command, Driver, Operation, Request, Sleep
from .errors import UnavailableError, is_missing_script, is_outage, is_pool_full

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
ClientT = TypeVar("ClientT", covariant=True)
OutagePolicy = Literal["open", "closed"]

logger = logging.getLogger(__package__)
_WARNING_INTERVAL_S = 10
_POOL_POLL_MIN_S = 0.005
_POOL_POLL_MAX_S = 0.1


class AsyncClient(Protocol):
    """Matches the async clients, and none of the blocking ones."""

    def __aenter__(self) -> Any: ...


class Script:
    """A Lua script and its SHA-1 digest."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.digest = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()


class Recipe(Generic[ClientT]):
    """The base class of caches and rate limiters."""

    def __init__(self, client: ClientT, on_outage: OutagePolicy, timeout: float) -> None:
        if not hasattr(client, "execute_command"):
            raise TypeError(f"Invalid client type {type(client).__name__!r}: expected a bundled or redis-py client")
        if on_outage not in ("open", "closed"):
            raise ValueError(f"Invalid on_outage {on_outage!r}: expected 'open' or 'closed'")
        self._is_async = hasattr(client, "__aenter__")
        self._driver: Driver = AsyncDriver(client) if self._is_async else BlockingDriver(client)
        self._fails_open = on_outage == "open"
        self._timeout_s = to_ms("timeout", timeout) / 1000
        self._warned_at_s = -math.inf

    def _send(self, *command: str | bytes | int, undo: Command | None = None, spent_s: float = 0) -> Operation[Any]:
        """Run a command within what is left of the timeout, and raise `UnavailableError` in an outage."""
        deadline_s = time.monotonic() + self._timeout_s - spent_s
        delay_s = _POOL_POLL_MIN_S
        while True:
            try:
                return (yield Request(command, max(0, deadline_s - time.monotonic()), undo))
            except Exception as error:
                if not is_outage(error):
                    raise
                # The server delays repeated failed logins and redis-py retries them, so they end up as timeouts.
                if (login_error := self._driver.login_error) is not None:
                    raise login_error.with_traceback(None) from login_error.__cause__
                # redis-py does not wait for a free connection, and a burst of callers is not an outage.
                if not is_pool_full(error):
                    reason = str(error) or f"no reply within {self._timeout_s} s"
                    raise UnavailableError(f"Redis is unavailable: {reason}") from error
                if time.monotonic() + delay_s >= deadline_s:
                    reason = f"no free connection within {self._timeout_s} s: check the client's max_connections"
                    raise UnavailableError(f"Redis is unavailable: {reason}") from error
            yield Sleep(random.uniform(delay_s / 2, delay_s))
            delay_s = min(2 * delay_s, _POOL_POLL_MAX_S)

    def _eval(
        self, script: Script, keys: Sequence[bytes], *args: str | bytes | int, undo: Command | None = None
    ) -> Operation[Any]:
        """Run a script. Unlike `register_script` in redis-py, this needs only the node that has the keys."""
        started_s = time.monotonic()
        try:
            return (yield from self._send("EVALSHA", script.digest, len(keys), *keys, *args, undo=undo))
        except Exception as error:
            if not is_missing_script(error):
                raise
        spent_s = time.monotonic() - started_s
        return (yield from self._send("EVAL", script.source, len(keys), *keys, *args, undo=undo, spent_s=spent_s))

    def _warn(self, error: UnavailableError) -> None:
        """Log an outage that the caller does not get an exception for."""
        if (now_s := time.monotonic()) - self._warned_at_s >= _WARNING_INTERVAL_S:
            self._warned_at_s = now_s
            logger.warning("%s: %s", type(self).__name__, error)


class Method(Protocol[P, T_co]):
    """The type of a method that returns a coroutine if the recipe's client is async, and otherwise its result."""

    @overload
    def __get__(self, recipe: Recipe[AsyncClient], owner: Any, /) -> Callable[P, Coroutine[Any, Any, T_co]]: ...
    @overload
    def __get__(self, recipe: Recipe[Any], owner: Any, /) -> Callable[P, T_co]: ...


def driven(operation: Callable[Concatenate[Any, P], Operation[T]]) -> Method[P, T]:
    """Turn a generator method into a method that the recipe's driver runs."""

    @functools.wraps(operation)
    def method(recipe: Recipe[Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        return recipe._driver.run(operation(recipe, *args, **kwargs))

    return cast("Method[P, T]", method)
