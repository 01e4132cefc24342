"""The choice of keys to evict under each maxmemory-policy.

As in Redis (evict.c), a pool keeps the best candidates from random samples, so the cost per key is constant.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import repeat
from operator import itemgetter
from random import Random
from typing import Any, NamedTuple

from ..keyspace.accesses import Accesses, AccessMetric
from ..keyspace.database import Database
from ..keyspace.keyspace import Keyspace
from ..keyspace.slots import sample_slots

POOL_KEYS = 64
"""The size of the pool, which is refilled when it is half empty."""

SAMPLES_MAX = 64
"""The highest effective maxmemory-samples, as in Redis 8."""

DRAWS_MAX = 16
"""After this many samples that contain only keys of importing slots, the search for a key to evict gives up."""

_RANK = itemgetter(0)


class Policy(NamedTuple):
    """One value of maxmemory-policy."""

    metric: AccessMetric | None = None
    """The access metadata that the policy needs."""
    is_volatile: bool = False
    """Whether only keys with a TTL may be evicted."""
    by_ttl: bool = False
    """Whether the keys that expire soonest are evicted first."""
    evicts: bool = True


POLICIES = {
    "noeviction": Policy(evicts=False),
    "allkeys-lru": Policy(AccessMetric.USED),
    "allkeys-lrm": Policy(AccessMetric.MODIFIED),
    "allkeys-lfu": Policy(AccessMetric.FREQUENCY),
    "allkeys-random": Policy(),
    "volatile-lru": Policy(AccessMetric.USED, is_volatile=True),
    "volatile-lrm": Policy(AccessMetric.MODIFIED, is_volatile=True),
    "volatile-lfu": Policy(AccessMetric.FREQUENCY, is_volatile=True),
    "volatile-random": Policy(is_volatile=True),
    "volatile-ttl": Policy(is_volatile=True, by_ttl=True),
}


def _ranking(policy: Policy, accesses: Accesses | None, database: Database) -> Callable[[bytes], Any] | None:
    """Return the function that ranks keys, lowest first, or None if eviction is random."""
    if policy.by_ttl:
        return database.expiry_ms
    return partial(accesses.rank, database) if accesses is not None and policy.metric is not None else None


class Candidates:
    """The eviction pool."""

    def __init__(self, keyspace: Keyspace, policy: Policy, accesses: Accesses | None, samples: int) -> None:
        self._keyspace = keyspace
        self._rng: Random = keyspace.rng
        self._policy = policy
        self._samples = min(samples, SAMPLES_MAX)
        self._ranks = [_ranking(policy, accesses, database) for database in keyspace.databases]
        self._pool: list[tuple[int, int, bytes]] = []
        """Entries of (rank, database index, key), with the best candidate last."""

    def has_any(self) -> bool:
        """Return whether any key may be evicted."""
        return any(self._sizes())

    def _sizes(self) -> list[int]:
        """Return the number of evictable keys in each database."""
        is_volatile = self._policy.is_volatile
        return [each.expires.count if is_volatile else each.size for each in self._keyspace.databases]

    def next(self) -> tuple[Database, bytes] | None:
        """Return an existing key for the caller to delete, or None if no key may be evicted."""
        databases = self._keyspace.databases
        draws = DRAWS_MAX if self._keyspace.importing_slots else 1
        while len(self._pool) > POOL_KEYS // 2 or any(self._refill() for _ in range(draws)):
            rank, index, key = self._pool.pop()
            database, rank_of = databases[index], self._ranks[index]
            if (
                database.get_raw(key) is not None
                and not database.is_importing(key)
                and (not self._policy.is_volatile or database.expires.get(key) is not None)
                and (rank_of is None or rank_of(key) == rank)
            ):
                return database, key
        return None

    def _refill(self) -> bool:
        """Add a sample from one database, chosen in proportion to its size. Return whether the pool has any keys."""
        sizes = self._sizes()
        if not any(sizes):
            return False
        (database,) = self._rng.choices(self._keyspace.databases, sizes)
        rank_of = self._ranks[database.index]
        if rank_of is None:
            self._pool += zip(repeat(0), repeat(database.index), self._sample(database, POOL_KEYS // 2))
        else:
            sample = self._sample(database, self._samples * POOL_KEYS // 2)
            seen = sorted([*self._pool[::-1], *zip(map(rank_of, sample), repeat(database.index), sample)], key=_RANK)
            self._pool = [*dict.fromkeys(seen[:POOL_KEYS])][::-1]
        return bool(self._pool)

    def _sample(self, database: Database, count: int) -> list[bytes]:
        """Sample about `count` keys that are not being imported, rotated at random because ranks often tie."""
        if self._policy.is_volatile:
            sample = database.expires.sample(count, self._rng)
        else:
            sample = sample_slots(database.slots, database.large_slots, len(database), count, self._rng)
        first = self._rng.randrange(len(sample))
        sample = sample[first:] + sample[:first]
        return [key for key in sample if not database.is_importing(key)] if self._keyspace.importing_slots else sample
