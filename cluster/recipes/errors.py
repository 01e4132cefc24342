"""The recipes' exceptions, and which of a client's exceptions count as an outage."""

from __future__ import annotations

_REJECTION_CODES = ("BUSY ", "CLUSTERDOWN ", "MASTERDOWN ", "MISCONF ", "NOREPLICAS ", "TRYAGAIN ")
"""Temporary errors for which some of redis-py's clients have no exception class."""


class UnavailableError(Exception):
    """The server did not answer in time, or cannot serve the request at present. The request may still take effect."""


class BacklogFullError(Exception):
    """A `WriteBehindCache` has too many unwritten keys to accept another. Nothing was changed."""


def is_login_error(error: BaseException) -> bool:
    """Return whether the server has rejected the client's password, or needs one."""
    from redis import exceptions  # slow to import, and already loaded by the client

    return any(isinstance(each, exceptions.AuthenticationError) for each in (error, error.__cause__))


def is_outage(error: Exception) -> bool:
    """Return whether an error may pass by itself, unlike a wrong password or a key of the wrong type."""
    from redis import exceptions

    if is_login_error(error):
        return False
    if isinstance(error, exceptions.ResponseError):
        rejections = (
            exceptions.AskError,  # includes MOVED
            exceptions.ClusterDownError,  # includes MASTERDOWN
            exceptions.OutOfMemoryError,
            exceptions.ReadOnlyError,
            exceptions.TryAgainError,
        )
        return isinstance(error, rejections) or str(error).startswith(_REJECTION_CODES)
    return isinstance(error, OSError | exceptions.RedisError | exceptions.RedisClusterException)


def is_missing_script(error: Exception) -> bool:
    """Return whether an error is the NOSCRIPT reply."""
    from redis import exceptions

    return isinstance(error, exceptions.NoScriptError)


def is_pool_full(error: Exception) -> bool:
    """Return whether a request was not sent because all of the client's connections are in use."""
    from redis import exceptions

    return isinstance(error, exceptions.MaxConnectionsError)
