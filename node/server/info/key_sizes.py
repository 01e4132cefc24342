"""INFO keysizes: for each database and type, how many values have a length between each two powers of two.

Redis updates these histograms on every write. Here they are computed when asked for, so that commands pay nothing.
"""

from collections import Counter
from collections.abc import Iterator

from ...storage.keyspace.database import Database, Value
from ...storage.keyspace.keyspace import Keyspace
from ...storage.table import random_key
from ...storage.types.base import type_of
from ...storage.types.packed import Packed, length_of

EXACT_MAX_KEYS = 2000
SAMPLES = 500
"""An estimate for a database with more than `EXACT_MAX_KEYS` is extrapolated from this many random keys."""

_HISTOGRAM_OF_TYPE = {
    b"string": "strings_sizes",
    b"list": "lists_items",
    b"set": "sets_items",
    b"zset": "zsets_items",
    b"hash": "hashes_items",
}
_UNITS = ("", "K", "M", "G", "T")


def key_sizes_fields(keyspace: Keyspace, *, is_exact: bool = False) -> dict[str, object]:
    """Return INFO keysizes. O(keys) if exact, otherwise O(slots + EXACT_MAX_KEYS) for each database that has keys."""
    return {
        f"db{database.index}_distrib_{name}": text
        for database in keyspace.databases
        if len(database)
        for name, text in _histograms(database, is_exact or len(database) <= EXACT_MAX_KEYS)
    }


def _histograms(database: Database, is_exact: bool) -> Iterator[tuple[str, str]]:
    counts: dict[bytes, Counter[int]] = {name: Counter() for name in _HISTOGRAM_OF_TYPE}
    for value in _iterate_values(database, is_exact):
        if (histogram := counts.get(type_of(value).name)) is not None:
            histogram[_length(value).bit_length()] += 1
    scale = 1 if is_exact else len(database) / SAMPLES
    for name, histogram in counts.items():
        if histogram:
            bins = (f"{_label(bits)}={round(count * scale)}" for bits, count in sorted(histogram.items()))
            yield _HISTOGRAM_OF_TYPE[name], ",".join(bins)
    if not is_exact:
        yield "sampled_keys", str(SAMPLES)


def _iterate_values(database: Database, is_exact: bool) -> Iterator[Value]:
    """Return all values, or those of `SAMPLES` uniformly random keys."""
    slots, rng = [*filter(None, database.slots)], database.keyspace.rng
    if is_exact:
        return (value for keys in slots for _, value in keys.items())
    return (keys.get(random_key(keys, rng)) for keys in rng.choices(slots, [*map(len, slots)], k=SAMPLES))


def _length(value: Value) -> int:
    return length_of(value) if type(value) is Packed else len(value)


def _label(bits: int) -> str:
    """Return the lowest length that has `bits` bits, as in `0`, `512` or `2K`."""
    unit, exponent = divmod(bits - 1, 10)
    return f"{1 << exponent}{_UNITS[unit]}" if bits else "0"
