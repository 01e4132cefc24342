"""What the clients raise: redis-py's exceptions, and of a request without a reply whether it may have been applied.

The routing core has errors of its own (`errors`), since nodes use it, which do without redis-py. `visible` translates.
"""

from __future__ import annotations

from redis import exceptions as redis_exceptions
from redis.connection import DefaultParser

from .protocol.errors import (
    ClientError,
    ClusterUnreachableError,
    NotRoutableError,
    PoolExhaustedError,
    RequestTimeoutError,
    ResponseError,
    TransportError,
    WatchError,
)


class UnansweredError(redis_exceptions.RedisError):
    """No node has answered a request in time. Also a ConnectionError or a TimeoutError of redis-py.

    `maybe_applied` is True where the request had been sent, so that a node may have carried it out.
    """

    maybe_applied: bool = False


class UnansweredConnectionError(UnansweredError, redis_exceptions.ConnectionError):
    """The connection could not be opened, or was lost."""


class UnansweredTimeoutError(UnansweredError, redis_exceptions.TimeoutError):
    """No whole reply came within `socket_timeout`."""


def visible(error: ClientError) -> Exception:
    """visible(error) -> the exception that the caller of a client sees."""
    if isinstance(error, ResponseError):
        reply: Exception = DefaultParser.parse_error(error.message)  # type: ignore[no-untyped-call]
        return reply
    if isinstance(error, TransportError | ClusterUnreachableError):
        late = isinstance(error, RequestTimeoutError)
        unanswered = (UnansweredTimeoutError if late else UnansweredConnectionError)(str(error))
        unanswered.maybe_applied = isinstance(error, TransportError) and error.maybe_applied
        return unanswered
    shown = next((shown for kind, shown in _SHOWN.items() if isinstance(error, kind)), redis_exceptions.RedisError)
    return shown(str(error))


_SHOWN: dict[type[ClientError], type[Exception]] = {
    PoolExhaustedError: redis_exceptions.MaxConnectionsError,
    NotRoutableError: redis_exceptions.RedisClusterException,
    WatchError: redis_exceptions.WatchError,
}
