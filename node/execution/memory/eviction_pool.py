"""The choice of keys to evict under each maxmemory-policy.

Victims are chosen in batches: the lowest-ranked of a random sample that is maxmemory-samples times as large. That is
as selective as the pool of Redis (evict.c), and the cost per key is constant.
"""

from collections.abc import Iterator
from itertools import chain
from operator import itemgetter
from random import Random
from typing import NamedTuple

from ...storage.keyspace.accesses import Accesses, AccessMetric, RankedKey
from ...storage.keyspace.database import Database
from ...storage.keyspace.keyspace import Keyspace
from ...storage.keyspace.slots import Keys, key_slot, sample_slots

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


class _StaticRanking(NamedTuple):
    """Takes the place of `Accesses` under the policies that ignore accesses. Keys rank by expiry time, or all tie."""

    by_ttl: bool

    def get(self, database: Database, key: bytes) -> int:
        """Return the key's expiry time as its metadata, or -1 if eviction is random."""
        return (database.expires.get(key) or 0) if self.by_ttl else -1

    def find_lowest(self, database: Database, groups: list[Keys], count: int) -> list[RankedKey]:
        keys = [*chain.from_iterable(groups)]
        if self.by_ttl:
            keys.sort(key=lambda key: database.expires.get(key) or 0)
        return [(rank := self.get(database, key), database, key, rank) for key in keys[:count]]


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
        self._ranking = accesses if accesses and policy.metric else _StaticRanking(policy.by_ttl)
        self._batch: list[RankedKey] = []
        """The chosen keys. The best candidate is last."""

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
            _, database, key, metadata = self._batch.pop()
            # The key may have changed since it was chosen. A key that has metadata exists.
            if (
                self._ranking.get(database, key) == metadata
                and (metadata >= 0 or key in database.slots[key_slot(key)])
                and (not is_volatile or database.expires.get(key) is not None)
                and not (importing_slots and database.is_importing(key))
            ):
                yield database, key

    def _choose(self) -> bool:
        """Choose a batch from samples of the databases, in proportion to their sizes. Return whether it has keys."""
        sizes = self._sizes()
        if not any(sizes):
            return False
        draws = self._rng.choices(self._keyspace.databases, sizes, k=self._samples)
        samples = {each: self._sample(each, draws.count(each) * BATCH_KEYS) for each in dict.fromkeys(draws)}
        wanted = max(1, sum(map(len, chain(*samples.values()))) // self._samples)
        lowest: list[RankedKey] = []
        for database, groups in samples.items():
            lowest += self._ranking.find_lowest(database, groups, wanted)
        self._batch = sorted(lowest, key=itemgetter(0))[:wanted][::-1]
        return bool(lowest)

    def _sample(self, database: Database, count: int) -> list[Keys]:
        """Sample about `count` keys that are not being imported. They start at random, because ranks often tie."""
        if self._policy.is_volatile:
            groups: list[Keys] = [database.expires.sample(count, self._rng)]
        else:
            groups = sample_slots(database.slots, database.large_slots, len(database), count, self._rng)
        keys = [*groups[0]]
        first = self._rng.randrange(len(keys))
        groups[0] = keys[first:] + keys[:first]
        if self._keyspace.importing_slots:
            return [[key for key in chain(*groups) if not database.is_importing(key)]]
        return groups
