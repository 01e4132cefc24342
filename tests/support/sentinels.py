"""Sentinels for process tests, which do not act on a slow machine's delays until a test asks them to."""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any

import redis
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.testing import LocalSentinel

from .processes import wait_until

NAME = LocalSentinel.service_name
TIMEOUT_S = 90.0
PATIENT_MS = 600_000


@contextmanager
def patient_group(**options: Any) -> Iterator[LocalSentinel]:
    with LocalSentinel(settings={"down-after-milliseconds": PATIENT_MS}, **options) as group:
        for sentinel in group.sentinels:
            sentinel.call("SENTINEL", "DEBUG", "tilt-trigger", PATIENT_MS, "publish-period", 250, "info-period", 250)
        yield group


@contextmanager
def impatient(sentinels: Iterable[Any]) -> Iterator[None]:
    """Detect failures during a block."""
    for sentinel in sentinels:
        sentinel.call("SENTINEL", "SET", NAME, "down-after-milliseconds", 1000)
    yield
    for sentinel in sentinels:
        sentinel.call("SENTINEL", "SET", NAME, "down-after-milliseconds", PATIENT_MS)


def fail_over(group: LocalSentinel) -> None:
    """Repeat a planned failover until it succeeds. It gives up if a process is slow."""

    def attempt() -> object:
        with suppress(OperatorError):
            return group.failover()

    wait_until(attempt, "a planned failover", TIMEOUT_S)
    group.wait_until_ok()


def crash_primary(group: LocalSentinel) -> None:
    old = group.primary
    old.kill()
    with impatient(group.sentinels):
        wait_until(lambda: group.primary is not old, "a new primary", TIMEOUT_S)
    group.wait_until_ok()


@contextmanager
def writing(write: Callable[[int], object]) -> Iterator[set[int]]:
    """Write numbers from before a block until after it, and collect those that were acknowledged."""
    acknowledged: set[int] = set()
    stopping = threading.Event()

    def run() -> None:
        for number in count():
            if stopping.wait(0.001):
                return
            with suppress(redis.RedisError):
                write(number)
                acknowledged.add(number)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        wait_until(lambda: acknowledged, "the first write", TIMEOUT_S)
        yield acknowledged
        before = len(acknowledged)
        wait_until(lambda: len(acknowledged) > before + 1, "writes resume", TIMEOUT_S)
    finally:
        stopping.set()
        thread.join()
