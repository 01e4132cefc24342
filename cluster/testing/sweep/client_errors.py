"""Recognize the exceptions with which a Redis client reports a fault, without importing any client."""

from __future__ import annotations

import re

_CLIENT_PACKAGES = ("aioredis", "coredis", "glide", "glide_shared", "pyredis_cluster.client", "redis", "valkey")
_TRIO_ERRORS = frozenset({"trio.BrokenResourceError", "trio.TooSlowError"})
_MISTAKES = frozenset({"ClusterCrossSlotError", "DataError", "NoPermissionError", "WrongTypeError"})
"""The classes for commands that could not have worked without the fault either."""
_ERROR_REPLIES = frozenset({"ReplyError", "RequestError", "ResponseError"})
"""The classes for any error reply that has no class of its own."""
_FAULT_CODES = re.compile(
    r"\b(ASK|CLUSTERDOWN|EXECABORT|LOADING|MASTERDOWN|MOVED|NOREPLICAS|NOSCRIPT|OOM|READONLY|TRYAGAIN|UNBLOCKED)"
    r"(Error)?\b|replica instances|non local key|cluster is down|slot migration",
    re.IGNORECASE,
)


def is_fault_error(error: BaseException, extra: tuple[type[BaseException], ...]) -> bool:
    """Return whether an exception, or each one of a group, can be a client's report of a fault, or is an `extra`."""
    if isinstance(error, (ConnectionError, TimeoutError, *extra)):
        return True
    if isinstance(error, BaseExceptionGroup):
        return all(is_fault_error(each, extra) for each in error.exceptions)
    for cls in type(error).__mro__:
        if any(f"{cls.__module__}.".startswith(f"{package}.") for package in _CLIENT_PACKAGES):
            if cls.__name__ in _ERROR_REPLIES:
                return _FAULT_CODES.search(str(error)) is not None
            return cls.__name__ not in _MISTAKES
    return f"{type(error).__module__}.{type(error).__name__}" in _TRIO_ERRORS
