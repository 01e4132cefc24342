"""Decide which requests of a pipeline can be resent without reordering the commands on a key.

A node admits each command separately, so it can reject one and run the next. Resending the first would swap them.
These checks run only when something has to be resent.
"""

from collections.abc import Sequence

from ..protocol.errors import TryAgainError
from .routing import Request


def select_retries(requests: Sequence[Request], candidates: set[Request]) -> list[Request]:
    """Return the candidates that are safe to resend, in pipeline order. The others keep their error.

    Args:
        requests: All requests that were sent together, in order.
        candidates: Those that the router would resend if each had been sent alone.
    """
    slots = {request.slot for request in candidates}
    overtaken = _find_overtaken(requests, candidates, slots)
    retries = []
    in_doubt: set[bytes] = set()  # keys with an unanswered write, which may yet run
    for request in requests:
        if request in candidates and request not in overtaken and in_doubt.isdisjoint(request.keys):
            retries.append(request)
        elif request.is_lost_write and request.slot in slots:
            in_doubt |= request.keys
    return retries


def _find_overtaken(requests: Sequence[Request], candidates: set[Request], slots: set[int | None]) -> set[Request]:
    """Return the candidates that conflict with a later request that has, or may have, already run."""
    overtaken = set()
    accessed: set[bytes] = set()
    written: set[bytes] = set()
    has_later_write = False
    for request in reversed(requests):
        if request in candidates:
            conflicts = written if request.repeatable else accessed
            is_stale_read = request.repeatable and request.losses and has_later_write
            if not is_stale_read and conflicts.isdisjoint(request.keys):
                continue
            overtaken.add(request)
        if request.executed or request.is_lost_write:
            keys = request.keys if request.slot in slots else frozenset()
            accessed |= keys
            if not request.repeatable:
                written |= keys
                has_later_write = True
    return overtaken


def select_ready(pending: Sequence[Request]) -> list[Request]:
    """Return the requests to send now: those whose predecessors on each written key take the same route."""
    written = {key for request in pending if not request.repeatable for key in request.keys}
    routes: dict[bytes, object] = {}
    ready = []
    for request in pending:
        # In a migrating slot, admission also depends on which keys a command names.
        is_migrating = request.asking or isinstance(request.reply, TryAgainError)
        route = (request.target, request.asking, request.keys if is_migrating else None)
        keys = request.keys & written
        is_ready = all(routes.get(key, route) == route for key in keys)
        if is_ready:
            ready.append(request)
        routes.update(dict.fromkeys(keys, route if is_ready else None))
    return ready
