"""Minimize a failing fault schedule by delta debugging (Zeller's ddmin)."""

from collections.abc import Callable, Sequence

ATTEMPTS_MAX = 200
"""The default limit on replays."""


def shrink[T](items: Sequence[T], fails: Callable[[Sequence[T]], bool], attempts_max: int = ATTEMPTS_MAX) -> list[T]:
    """Return a subset of the failing `items` that still fails, and from which no single item can be removed.

    After `attempts_max` calls of `fails`, return the smallest subset found so far.
    """
    left = list(items)
    chunk = max(1, len(left) // 2)
    attempts = 0
    while left:
        start, shrunk = 0, False
        while start < len(left):
            if attempts >= attempts_max:
                return left
            attempts += 1
            fewer = left[:start] + left[start + chunk :]
            if fails(fewer):
                left, shrunk = fewer, True
            else:
                start += chunk
        if chunk == 1 and not shrunk:
            break
        chunk = max(1, min(chunk // 2, len(left)))
    return left
