"""The hash type. Expiry times of fields are Unix milliseconds.

The encoding is only the name that Redis would report. It changes from `listpack` to `hashtable` when an entry exceeds
hash-max-listpack-entries or hash-max-listpack-value, and never changes back.
"""

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Protocol, final

from pyredis_cluster.node.native.binding import overridden_in_c

from ...expiry_index import AnyExpiryIndex, SmallExpiryIndex, build_expiry_index, set_expiry_time
from ...table import DICT_MAX_ENTRIES, Mapping, Table, copy_mapping, fit_mapping

LISTPACK = b"listpack"
LISTPACK_EX = b"listpackex"
"""What OBJECT ENCODING calls a listpack with field TTLs."""
HASHTABLE = b"hashtable"

NO_TTL = -1
NO_FIELD = -2
"""These take the place of an expiry time, as in the reply to HPEXPIRETIME."""
KEEP_TTL = -3
"""As the expiry time of a write, this leaves any TTL unchanged."""

TIME_MAX_MS = (1 << 46) - 1
"""The latest expiry time of a field, in the year 4199 (Redis: HFE_MAX_ABS_TIME_MSEC)."""


class HashLimits(Protocol):
    """The directives that determine a hash's encoding. `Config` provides them."""

    hash_max_listpack_entries: int
    hash_max_listpack_value: int


@final
class Hash:
    """A hash. Callers insert through `update`, and remove a field's TTL before they remove the field.

    Attributes:
        fields: All fields, including expired ones that have not been deleted yet.
        expiries: The expiry times, or None while no field has a TTL.
    """

    __slots__ = ("encoding", "expiries", "fields")

    def __init__(self) -> None:
        self.fields: Mapping[bytes] = {}
        self.expiries: AnyExpiryIndex | None = None
        self.encoding = LISTPACK

    @classmethod
    def of(
        cls,
        items: Iterable[tuple[bytes, bytes]],
        entries_max: int,
        value_max_bytes: int,
        expiries: Collection[tuple[bytes, int]] = (),
    ) -> Hash:
        """Build a hash in the encoding that loading it would give. O(n)."""
        result = cls()
        fields = dict(items)
        longest = max(chain(map(len, fields), map(len, fields.values())), default=0)
        if len(fields) > entries_max or longest > value_max_bytes:
            result.encoding = HASHTABLE
        result.fields = fit_mapping(fields, result.encoding is LISTPACK)
        result.expiries = build_expiry_index(dict(expiries)) if expiries else None
        return result

    def __len__(self) -> int:
        return len(self.fields)

    @overridden_in_c("hash_update")
    def update(self, pairs: list[bytes], limits: HashLimits) -> int:
        """Set alternating fields and values, keeping any TTLs. Return the number of new fields."""
        if self.encoding is LISTPACK and (
            len(pairs) // 2 > limits.hash_max_listpack_entries or max(map(len, pairs)) > limits.hash_max_listpack_value
        ):
            self.encoding = HASHTABLE
            self.fields = fit_mapping(self.fields, False)
            return self.update(pairs, limits)  # the C version now applies
        fields = self.fields
        if len(pairs) // 2 > DICT_MAX_ENTRIES and self.encoding is HASHTABLE and not isinstance(fields, Table):
            self.fields = Table(fields)  # inserting into a `CompactDict` is O(n)
            return self.update(pairs, limits)
        before = len(fields)
        strings = iter(pairs)
        for field in strings:
            fields[field] = next(strings)
        size = len(fields)
        if size > limits.hash_max_listpack_entries:
            self.encoding = HASHTABLE
        self.fields = fit_mapping(fields, self.encoding is LISTPACK)
        return size - before

    def expiry_ms(self, field: bytes) -> int:
        """Return a field's expiry time, `NO_TTL` or `NO_FIELD`."""
        if self.expiries is not None and (when_ms := self.expiries.get(field)) is not None:
            return when_ms
        return NO_TTL if field in self.fields else NO_FIELD

    def set_expiry(self, field: bytes, when_ms: int) -> None:
        """Set the expiry time of an existing field, or remove it with `NO_TTL`."""
        if when_ms != NO_TTL:
            self.expiries = set_expiry_time(self.expiries or SmallExpiryIndex(), field, when_ms)
        elif self.expiries is not None and self.expiries.discard(field) and not self.expiries:
            self.expiries = None

    def copy(self) -> Hash:
        result = Hash()
        result.encoding = self.encoding
        result.fields = copy_mapping(self.fields, self.encoding is LISTPACK)
        result.expiries = None if self.expiries is None else build_expiry_index(dict(self.expiries.items()))
        return result

    def _check(self) -> None:
        assert self.encoding in (LISTPACK, HASHTABLE)
        if isinstance(self.fields, Table):
            self.fields._check()
        else:
            assert len(self.fields) <= DICT_MAX_ENTRIES
        assert all(type(k) is bytes and type(v) is bytes for k, v in self.fields.items())
        assert self.expiries is None or (self.expiries and all(field in self.fields for field in self.expiries))
