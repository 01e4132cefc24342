"""The choice of keys to evict under each maxmemory-policy.

Victims are chosen in batches: the lowest-ranked of a random sample that is maxmemory-samples times as large. That is
as selective as the pool of Redis (evict.c), and the cost per key is constant.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import repeat
from random import Random
from types import MethodType
from typing import Any, NamedTuple

from ...storage.keyspace.accesses import Accesses, AccessMetric
from ...storage.keyspace.database import Database
from ...storage.keyspace.keyspace import Keyspace
from ...storage.keyspace.slots import key_slot, sample_slots

BATCH_KEYS = 48

SAMPLES_MAX = 64
"""The highest effective maxmemory-samples, as in Redis 8."""

DRAWS_MAX = 16
"""After this many samples that contain only keys of importing slots, the search for a key to evict gives up."""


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
    return MethodType(accesses.rank, database) if accesses is not None and policy.metric is not None else None


def rank_policy(name: str) -> int:
    """Order the policies by the keys that they may evict: none, those with a TTL, or all."""
    return (name != "noeviction") + name.startswith("allkeys")


class Candidates:
    """The keys to evict next."""

    def __init__(self, keyspace: Keyspace, policy: Policy, accesses: Accesses | None, samples: int) -> None:
        self._keyspace = keyspace
        self._rng: Random = keyspace.rng
        self._policy = policy
        self._samples = min(samples, SAMPLES_MAX) if policy.by_ttl or policy.metric else 1
        self._ranks = [_ranking(policy, accesses, database) for database in keyspace.databases]
        self._batch: list[tuple[int, Database, bytes]] = []
        """The chosen keys with their ranks and databases. The best candidate is last."""

    def has_any(self) -> bool:
        """Return whether any key may be evicted."""
        return any(self._sizes())

    def _sizes(self) -> list[int]:
        """Return the number of evictable keys in each database."""
        is_volatile = self._policy.is_volatile
        return [each.expires.count if is_volatile else each.size for each in self._keyspace.databases]

    def __iter__(self) -> Iterator[tuple[Database, bytes]]:
        """Yield existing keys for the caller to delete, until no key may be evicted."""
        is_volatile, importing_slots = self._policy.is_volatile, self._keyspace.importing_slots
        while self._batch or any(self._choose() for _ in range(DRAWS_MAX if importing_slots else 1)):
            rank, database, key = self._batch.pop()
            rank_of = self._ranks[database.index]
            # The key may have changed since it was chosen.
            if (
                (database.expires.get(key) is not None if is_volatile else key in database.slots[key_slot(key)])
                and (rank_of is None or rank_of(key) == rank)
                and not (importing_slots and database.is_importing(key))
            ):
                yield database, key

    def _choose(self) -> bool:
        """Choose a batch from samples of the databases, in proportion to their sizes. Return whether it has keys."""
        sizes = self._sizes()
        if not any(sizes):
            return False
        ranks: list[int] = []
        owners: list[Database] = []
        keys: list[bytes] = []
        for database, draws in Counter(self._rng.choices(self._keyspace.databases, sizes, k=self._samples)).items():
            sample, rank_of = self._sample(database, draws * BATCH_KEYS), self._ranks[database.index]
            ranks += repeat(0, len(sample)) if rank_of is None else map(rank_of, sample)
            owners += repeat(database, len(sample))
            keys += sample
        best = sorted(range(len(keys)), key=ranks.__getitem__)[: max(1, len(keys) // self._samples)]
        self._batch = [(ranks[at], owners[at], keys[at]) for at in reversed(best)]
        return bool(best)

    def _sample(self, database: Database, count: int) -> list[bytes]:
        """Sample about `count` keys that are not being imported, rotated at random because ranks often tie."""
        if self._policy.is_volatile:
            sample = database.expires.sample(count, self._rng)
        else:
            sample = sample_slots(database.slots, database.large_slots, len(database), count, self._rng)
        first = self._rng.randrange(len(sample))
        sample = sample[first:] + sample[:first]
        return [key for key in sample if not database.is_importing(key)] if self._keyspace.importing_slots else sample
