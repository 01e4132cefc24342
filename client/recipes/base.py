"""What all recipes share: a client, an outage policy, and methods that are either blocking or async."""

import functools
import hashlib
import logging
import math
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any, Concatenate, Literal, Protocol, cast, overload

from ..transport import clock
from .arguments import to_ms
from .drivers import AsyncDriver, BlockingDriver
from .effects import Command, Operation, Request
from .errors import OverloadedError, UnavailableError
from .probe import has_timeout
from .sender import Sender

OutagePolicy = Literal["open", "closed"]

logger = logging.getLogger("pyredis_cluster.recipes")
_WARNING_INTERVAL_S = 10


class AsyncClient(Protocol):
    """Matches the async clients, and none of the blocking ones."""

    def __aenter__(self) -> Any: ...


class Script:
    """A Lua script and its SHA-1 digest."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.digest = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()


@functools.cache
def _warn_of_missing_timeout() -> None:
    logger.warning("A blocking redis-py client would wait forever for a frozen server: give it a socket_timeout")


class Recipe[ClientT]:
    """The base class of caches and rate limiters."""

    def __init__(self, client: ClientT, on_outage: OutagePolicy, timeout: float) -> None:
        if not hasattr(client, "execute_command"):
            raise TypeError(f"Invalid client type {type(client).__name__!r}: expected a bundled or redis-py client")
        if on_outage not in ("open", "closed"):
            raise ValueError(f"Invalid on_outage {on_outage!r}: expected 'open' or 'closed'")
        self._is_async = hasattr(client, "__aenter__")
        if not (self._is_async or has_timeout(client)):
            _warn_of_missing_timeout()
        self._on_outage = on_outage
        self._timeout_s = to_ms("timeout", timeout) / 1000
        self._driver = (AsyncDriver if self._is_async else BlockingDriver)(Sender(client, self._timeout_s))
        self._warned_at_s = -math.inf

    def _request(self, request: Request) -> Operation[Any]:
        # The caller wants no error for a lost connection, but may not fail open if the node is healthy.
        return (yield replace(request, can_resend=self._on_outage == "open", created_s=clock.monotonic()))

    def _send(self, name: str, key: bytes, *args: str | bytes | int, undo: Command | None = None) -> Operation[Any]:
        """Run a command on a key."""
        return self._request(Request((name, key, *args), key, undo=undo))

    def _eval(
        self,
        script: Script,
        keys: Sequence[bytes],
        *args: str | bytes | int,
        undo: Command | None = None,
        can_skip: bool = False,
    ) -> Operation[Any]:
        """Run a script. Unlike `register_script` in redis-py, this needs only the node that has the keys."""
        rest = len(keys), *keys, *args
        command, fallback = ("EVALSHA", script.digest, *rest), ("EVAL", script.source, *rest)
        return self._request(Request(command, keys[0], fallback, undo, can_skip))

    def _can_fail_open(self, error: UnavailableError) -> bool:
        return self._on_outage == "open" and not isinstance(error, OverloadedError)

    def _warn(self, error: UnavailableError) -> None:
        """Log an outage that the caller does not get an exception for."""
        if (now_s := clock.monotonic()) - self._warned_at_s >= _WARNING_INTERVAL_S:
            self._warned_at_s = now_s
            logger.warning("%s: %s", type(self).__name__, error)


class Method[**P, T](Protocol):
    """The type of a method that returns a coroutine if the recipe's client is async, and otherwise its result."""

    @overload
    def __get__(self, recipe: Recipe[AsyncClient], owner: Any, /) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, recipe: Recipe[Any], owner: Any, /) -> Callable[P, T]: ...


def driven[**P, T](operation: Callable[Concatenate[Any, P], Operation[T]]) -> Method[P, T]:
    """Turn a generator method into a method that the recipe's driver runs."""

    @functools.wraps(operation)
    def method(recipe: Recipe[Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        return recipe._driver.run(operation(recipe, *args, **kwargs))

    return cast("Method[P, T]", method)
