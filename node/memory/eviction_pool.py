"""Which keys go next when memory is short: the policies of maxmemory-policy.

Law: a candidate is the best of a few that have gathered from random samples (Redis: evict.c, the eviction pool), so
each costs the same however many keys there are.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import repeat
from operator import itemgetter
from random import Random
from typing import Any, NamedTuple

from ..keyspace.accesses import Accesses, Noted
from ..keyspace.database import Database
from ..keyspace.keyspace import Keyspace
from ..keyspace.slots import some_keys

POOL_KEYS = 64
"""So many of the best that were seen are kept; when half of them have gone, others are looked at."""

SAMPLES_MAX = 64
"""A higher maxmemory-samples counts as this, the most that Redis 8 takes."""

DRAWS_MAX = 16
"""After this many samples that contain only keys of importing slots, there is taken to be nothing to evict."""

_RANK = itemgetter(0)


class Policy(NamedTuple):
    """What maxmemory-policy says."""

    noted: Noted | None = None
    """What is to be known of the keys' uses."""
    is_volatile: bool = False
    """Only keys with a time to live may go."""
    by_time: bool = False
    """Those that die soonest go first."""
    evicts: bool = True


POLICIES = {
    "noeviction": Policy(evicts=False),
    "allkeys-lru": Policy(Noted.USED),
    "allkeys-lrm": Policy(Noted.MODIFIED),
    "allkeys-lfu": Policy(Noted.FREQUENCY),
    "allkeys-random": Policy(),
    "volatile-lru": Policy(Noted.USED, is_volatile=True),
    "volatile-lrm": Policy(Noted.MODIFIED, is_volatile=True),
    "volatile-lfu": Policy(Noted.FREQUENCY, is_volatile=True),
    "volatile-random": Policy(is_volatile=True),
    "volatile-ttl": Policy(is_volatile=True, by_time=True),
}


def _ranking(policy: Policy, accesses: Accesses | None, database: Database) -> Callable[[bytes], Any] | None:
    """What gives a key's rank: the lower, the sooner it goes. None where all are alike."""
    if policy.by_time:
        return database.expiry_ms
    return partial(accesses.rank, database) if accesses is not None and policy.noted is not None else None


class Candidates:
    """`next()` -> (database, key), time after time; None if no key may go."""

    def __init__(self, keyspace: Keyspace, policy: Policy, accesses: Accesses | None, samples: int) -> None:
        self._keyspace = keyspace
        self._rng: Random = keyspace.rng
        self._policy = policy
        self._samples = min(samples, SAMPLES_MAX)
        self._ranks = [_ranking(policy, accesses, database) for database in keyspace.databases]
        self._pool: list[tuple[int, int, bytes]] = []
        """(rank, database's index, key); the next one is the last."""

    def has_any(self) -> bool:
        """has_any() -> whether any key may go."""
        return any(self._sizes())

    def _sizes(self) -> list[int]:
        """How many keys may go, of each database."""
        is_volatile = self._policy.is_volatile
        return [each.expires.count if is_volatile else each.size for each in self._keyspace.databases]

    def next(self) -> tuple[Database, bytes] | None:
        """next() -> a key that is there; the caller deletes it."""
        databases = self._keyspace.databases
        draws = DRAWS_MAX if self._keyspace.importing_slots else 1
        while len(self._pool) > POOL_KEYS // 2 or any(self._gather() for _ in range(draws)):
            rank, index, key = self._pool.pop()
            database, rank_of = databases[index], self._ranks[index]
            if (
                database.peek(key) is not None
                and not database.is_importing(key)
                and (not self._policy.is_volatile or database.expires.get(key) is not None)
                and (rank_of is None or rank_of(key) == rank)
            ):
                return database, key
        return None

    def _gather(self) -> bool:
        """Look at more keys of one database, each as likely as it has keys -> whether there is any in the pool."""
        sizes = self._sizes()
        if not any(sizes):
            return False
        (database,) = self._rng.choices(self._keyspace.databases, sizes)
        rank_of = self._ranks[database.index]
        if rank_of is None:
            self._pool += zip(repeat(0), repeat(database.index), self._drawn(database, POOL_KEYS // 2))
        else:
            drawn = self._drawn(database, self._samples * POOL_KEYS // 2)
            seen = sorted([*self._pool[::-1], *zip(map(rank_of, drawn), repeat(database.index), drawn)], key=_RANK)
            self._pool = [*dict.fromkeys(seen[:POOL_KEYS])][::-1]
        return bool(self._pool)

    def _drawn(self, database: Database, count: int) -> list[bytes]:
        """Sample about `count` keys that are not being imported, rotated at random because ranks often tie."""
        if self._policy.is_volatile:
            drawn = database.expires.some(count, self._rng)
        else:
            drawn = some_keys(database.slots, database.large_slots, len(database), count, self._rng)
        first = self._rng.randrange(len(drawn))
        drawn = drawn[first:] + drawn[:first]
        return [key for key in drawn if not database.is_importing(key)] if self._keyspace.importing_slots else drawn
