"""Adapt redis-py's `Retry` to the routing core."""

from typing import Any, Final

from redis import exceptions

from ..exceptions import to_public_error
from ..protocol.errors import ClientError, TransportError

_RETRYABLE: Final = (
    OSError,
    exceptions.ConnectionError,
    exceptions.TimeoutError,
    exceptions.ClusterDownError,
    exceptions.ReadOnlyError,
    exceptions.TryAgainError,
)


class RedisPyRetry:
    """The `RetryPolicy` of a blocking or async `Retry` object, whose settings have no public accessors.

    Raises:
        ValueError: If `retry` is not a `Retry`, or asks to retry an error after which the command may have run.
    """

    def __init__(self, retry: Any) -> None:
        if not hasattr(retry, "call_with_retry"):
            raise ValueError(f"retry must be a redis.retry.Retry, not {retry!r}")
        for kind in retry._supported_errors:
            if not issubclass(kind, _RETRYABLE):
                raise ValueError(
                    f"retry cannot include {kind.__name__}, because the command may have run: "
                    "remove it from supported_errors"
                )
        self._retry = retry

    def can_retry(self, error: ClientError, failures: int) -> bool:
        retry = self._retry
        if 0 <= retry._retries < failures:
            return False
        public = to_public_error(error)
        # As in RedisCluster, rejections such as CLUSTERDOWN need not be among the supported errors.
        if isinstance(error, TransportError) and not isinstance(public, retry._supported_errors):
            return False
        return retry.is_retryable is None or bool(retry.is_retryable(public))

    def backoff_ms(self, failures: int) -> float:
        backoff = self._retry._backoff
        if failures == 1:
            backoff.reset()
        return max(float(backoff.compute(failures)), 0.0) * 1000
