"""Memory estimates of keys and slots, for MEMORY USAGE, slot statistics and eviction.

Large collections are sampled. Over a million keys, the estimate is within a fifth of the real use.
"""

from itertools import islice

from ...native.binding import native, overridden_in_c
from ..table import Mapping
from ..types.base import type_of
from ..types.packed import Packed
from ..types.sizes import entry_bytes, ttl_bytes
from .database import Database, Value
from .slots import sample_slots

INLINE_TTL_BYTES = 8
"""The size of an expiry time that the C extension stores with its key."""

FLAT_KEYS_PER_SAMPLE = 256
"""How many strings or packed values can be measured in the time of one sampled key."""

ELEMENT_SAMPLES = 5


def key_bytes(database: Database, key: bytes, samples: int) -> int:
    """Estimate the size of an existing key with its value and TTL, from `samples` elements (all if 0)."""
    size = value_bytes(key, database.get_raw(key), samples)
    if key in database.expires:
        size += ttl_bytes(key) if native is None else INLINE_TTL_BYTES
    return size


def value_bytes(key: bytes, value: Value, samples: int) -> int:
    """Like `key_bytes`, for a value that need not be stored and has no TTL."""
    return entry_bytes(key, value) + (0 if type(value) is Packed else type_of(value).content_bytes(value, samples))


@overridden_in_c("measure_flat_entries")
def _measure_flat_entries(keys: Mapping[Value], count: int) -> tuple[int, list[bytes]]:
    """Visit `count` keys. Return the total size of those that are cheap to measure, and the other keys.

    The C version measures all strings and packed values, so that they cannot hide a large collection from sampling.
    """
    return 0, [*islice(keys, count)]


def slot_bytes(database: Database, slot: int, samples: int) -> int:
    """Estimate the size of all keys in a slot, in a time proportional to `samples`."""
    count = len(database.keys_in_slot(slot))
    if not count:
        return 0
    if database.pinned_slot is None:
        visited = min(count, samples * FLAT_KEYS_PER_SAMPLE)
        size, others = _measure_flat_entries(database.slots[slot], visited)
    else:
        groups = sample_slots(database.slots, database.large_slots, count, samples, database.keyspace.rng)
        size, others = 0, [key for keys in groups for key in keys]
        visited = len(others)
    if others:
        chosen = others[:: -(-len(others) // samples)]
        size += sum(key_bytes(database, key, ELEMENT_SAMPLES) for key in chosen) * len(others) // len(chosen)
    return size * count // visited
