"""Slow down password guessing: an address may fail ten logins at once, and then one per second.

The rate is the same however many connections the address opens. While the address has no attempt left, a correct
password waits too, or a quick reply would reveal it. A successful login restores no attempt, or a guesser could hide
behind an application on its host.

All user names share the address's attempts, with one exception. A user that has logged in from the address before has
attempts of its own there, so that one application with an old password does not lock out the others on its host.
"""

from collections.abc import Hashable
from math import ceil

from pyredis_cluster.gossip.state.rate_limit import RateLimit

FREE_FAILURES = 10
FAILURE_INTERVAL_MS = 1_000
WARNING_INTERVAL_MS = 60_000
RECORDS_MAX = 10_000
"""The most entries in each table. Beyond that, the least recently used one is dropped."""

_Key = tuple[Hashable, bytes | None]
"""An address and a user name, which is None for the attempts that all new users share."""


class LoginThrottle:
    """A token bucket of failed logins for each address. All operations are O(1)."""

    def __init__(self) -> None:
        self._known: dict[_Key, None] = {}
        """The users that have logged in, by address."""
        self._buckets: dict[_Key, RateLimit] = {}
        self._warnings = RateLimit(1, WARNING_INTERVAL_MS)

    def _key(self, address: Hashable, name: bytes) -> _Key:
        return address, name if (address, name) in self._known else None

    def delay_ms(self, address: Hashable, name: bytes, now_ms: int) -> int:
        """Return the time until the address may try a password for this user, which is usually 0."""
        bucket = self._buckets.get(self._key(address, name))
        return 0 if bucket is None else max(0, ceil(bucket.due_ms - now_ms))

    def record_failure(self, address: Hashable, name: bytes, now_ms: int) -> bool:
        """Use up an attempt. Return whether it was the last one and a warning is due, which is once a minute."""
        key = self._key(address, name)
        bucket = self._buckets.get(key) or RateLimit(FREE_FAILURES, FAILURE_INTERVAL_MS)
        bucket.acquire(now_ms)
        _store(self._buckets, key, bucket)
        return bucket.due_ms > now_ms and self._warnings.acquire(now_ms)

    def record_success(self, address: Hashable, name: bytes) -> None:
        _store(self._known, (address, name), None)


def _store[Value](table: dict[_Key, Value], key: _Key, value: Value) -> None:
    table.pop(key, None)
    table[key] = value
    if len(table) > RECORDS_MAX:
        del table[next(iter(table))]
