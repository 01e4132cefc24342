"""Read-only scanning and sampling across the 16,384 slots of a database."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, repeat
from random import Random

from pyredis_cluster.gossip.model import slots as hashing
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...native.binding import overridden_in_c
from .. import table
from ..table import Mapping, Table, sample_keys, scan_keys

Keys = Collection[bytes]

key_slot = overridden_in_c("key_slot")(hashing.key_slot)

_SLOT_BITS = 14

LARGE_SLOTS_MAX = 64
"""With more large slots than this, they are typical and need no special weight."""

SMALL_DATABASE_FACTOR = 4
"""A database with at most this many times the requested keys is sampled from a list of all its keys."""

DRAWS_MAX = 4096
"""The number of random slots to try before listing all keys. Trying this many empty ones takes under 0.5 ms."""


class AllKeys(Keys):
    """A live view of the keys in all slots, whose `len` is O(1)."""

    __slots__ = ("_size", "_slots")

    def __init__[Value](self, slots: Sequence[Mapping[Value]], size: int) -> None:
        self._slots = slots
        self._size = size

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(filter(None, self._slots))

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and key in self._slots[key_slot(key)]


def slot_flags(slots: Iterable[int]) -> bytes:
    """Return a byte for each slot, which is 1 for these. Unlike a large set, it stays in the CPU's cache."""
    flags = bytearray(SLOT_COUNT)
    for slot in slots:
        flags[slot] = 1
    return bytes(flags)


@overridden_in_c("collect_keys")
def _collect_keys[Value](
    slots: list[Mapping[Value]], slot: int, stop: int, count: int, prefix: bytes, found: list[bytes]
) -> tuple[int, int]:
    """Visit whole slots up to `stop`, a `Table` or `count` keys, and append the keys that start with `prefix`.

    Returns:
        The next slot, and what remains of `count`.
    """
    while slot < stop and count > 0 and type(keys := slots[slot]) is not Table:
        if keys:
            found += [key for key in keys if key.startswith(prefix)]
            count -= len(keys)
        slot += 1
    return slot, count


def scan_slots[Value](
    slots: list[Mapping[Value]], cursor: int, count: int, stop: int = SLOT_COUNT, prefix: bytes = b""
) -> tuple[int, list[bytes]]:
    """Return the next cursor and some keys, like `Database.scan`.

    The step ends before slot `stop`. Keys that do not start with `prefix` count towards `count`, but may be left out.
    """
    slot = cursor & (SLOT_COUNT - 1)
    inner = cursor >> _SLOT_BITS
    found: list[bytes] = []
    while slot < stop and count > 0:
        if type(slots[slot]) is Table:
            inner, keys = scan_keys(slots[slot], inner, count) if slots[slot] else (0, [])
            found += keys
            if inner:
                return inner << _SLOT_BITS | slot, found
            slot, count = slot + 1, count - len(keys)
        else:
            inner = 0
            slot, count = _collect_keys(slots, slot, stop, count, prefix, found)
    return (slot if slot < SLOT_COUNT else 0), found


def random_key[Value](slots: Sequence[Mapping[Value]], size: int, rng: Random) -> bytes | None:
    """Return one of the `size` keys, chosen uniformly, or None if there are none. O(slots)."""
    if not size:
        return None
    position = rng.randrange(size)
    for keys in slots:
        position -= len(keys)
        if position < 0:
            return table.random_key(keys, rng)
    raise AssertionError("the database's size exceeds the number of keys in its slots")


def sample_slots[Value](
    slots: Sequence[Mapping[Value]], large: Collection[int], size: int, count: int, rng: Random
) -> list[Keys]:
    """Return about `count` of the `size` keys, nearly uniformly. O(count), unless very few slots are in use.

    The keys come in groups. A group may be a slot itself, so it is valid only until the database changes.

    A key's slot is unrelated to its other properties, so all keys of a random slot make a fair sample. The `large`
    slots would be underrepresented that way, and are chosen in proportion to their size.
    """
    if size <= SMALL_DATABASE_FACTOR * count:
        return [sample_keys(_all_keys(slots), count, rng)]
    weights = [len(slots[slot]) for slot in large] if len(large) <= LARGE_SLOTS_MAX else []
    if rng.random() * size < sum(weights):
        return [sample_keys(slots[rng.choices([*large], weights)[0]], count, rng)]
    groups: list[Keys] = []
    missing = count
    for keys in filter(None, map(slots.__getitem__, map(rng.getrandbits, repeat(_SLOT_BITS, DRAWS_MAX)))):
        length = len(keys)
        groups.append(keys if length <= count else sample_keys(keys, count, rng))
        if (missing := missing - length) <= 0:
            break
    return groups or [sample_keys(_all_keys(slots), count, rng)]


def _all_keys[Value](slots: Sequence[Mapping[Value]]) -> dict[bytes, None]:
    return dict.fromkeys(chain.from_iterable(filter(None, slots)))
