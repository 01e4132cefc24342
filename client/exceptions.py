"""The exceptions that the clients raise, which are redis-py's or subclasses of them.

The routing core uses its own hierarchy (`protocol.errors`) so that nodes can use it without importing redis-py.
"""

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
    """A request got no reply.

    Every instance is also a `redis.ConnectionError` or a `redis.TimeoutError`.

    Attributes:
        maybe_applied: Whether the request was sent and may have run. If false, it is safe to send it again.
    """

    maybe_applied: bool = False


class UnansweredConnectionError(UnansweredError, redis_exceptions.ConnectionError):
    """The connection could not be opened or was lost, or no node could be reached."""


class UnansweredTimeoutError(UnansweredError, redis_exceptions.TimeoutError):
    """A node was silent for `socket_timeout`, or accepted no connection within `socket_connect_timeout`."""


def to_public_error(error: ClientError) -> Exception:
    """Convert an error of the routing core to the redis-py exception that callers see."""
    if isinstance(error, ResponseError):
        reply: Exception = DefaultParser.parse_error(error.message)  # type: ignore[no-untyped-call]
        return reply
    if isinstance(error, TransportError | ClusterUnreachableError):
        is_timeout = isinstance(error, RequestTimeoutError)
        unanswered = (UnansweredTimeoutError if is_timeout else UnansweredConnectionError)(str(error))
        unanswered.maybe_applied = isinstance(error, TransportError) and error.maybe_applied
        return unanswered
    public_type = next(
        (public_type for kind, public_type in _PUBLIC_TYPES.items() if isinstance(error, kind)),
        redis_exceptions.RedisError,
    )
    return public_type(str(error))


_PUBLIC_TYPES: dict[type[ClientError], type[Exception]] = {
    PoolExhaustedError: redis_exceptions.MaxConnectionsError,
    NotRoutableError: redis_exceptions.RedisClusterException,
    WatchError: redis_exceptions.WatchError,
}
