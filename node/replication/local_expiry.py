"""Expire keys whose TTL was set on a writable replica (Redis: expireSlaveKeys).

The primary sends no DEL for them. All other keys wait for the primary's DEL.
"""

from ..storage.keyspace.expiry_rule import ExpiryPolicy
from ..storage.keyspace.keyspace import Keyspace

CHECKED_MAX_KEYS = 1000
"""The most keys checked per call."""


def expire_local_keys(keyspace: Keyspace) -> None:
    """Check the next batch of keys with a local TTL, and delete those that have expired."""
    remembered = keyspace.locally_expiring
    if not remembered:
        return
    if keyspace.expiry_policy is not ExpiryPolicy.LOCAL:
        remembered.clear()
        return
    for _ in range(min(CHECKED_MAX_KEYS, len(remembered))):
        index, key = next(iter(remembered))
        del remembered[index, key]
        database = keyspace.databases[index]
        when_ms = database.expiry_ms(key)
        if when_ms is None:
            continue
        if when_ms <= keyspace.clock.unix_ms:
            database.expire(key)
        else:
            remembered[index, key] = None
