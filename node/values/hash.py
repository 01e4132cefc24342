"""The hash type.

The encoding is only the name that Redis would report. It changes from `listpack` to `hashtable` when an entry exceeds
hash-max-listpack-entries or hash-max-listpack-value, and never changes back. Callers pass in those limits.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from ..native.binding import overridden_in_c
from .table import DICT_MAX_ENTRIES, Mapping, Table, table_if_large

LISTPACK = b"listpack"
HASHTABLE = b"hashtable"


class Hash:
    """A hash. Callers may read `fields` directly, but insert through `set`."""

    __slots__ = ("encoding", "fields")

    def __init__(self) -> None:
        self.fields: Mapping[bytes] = {}
        self.encoding = LISTPACK

    @classmethod
    def of(cls, items: Iterable[tuple[bytes, bytes]], entries_max: int, value_max_bytes: int) -> Hash:
        """Build a hash in the encoding that loading it would give. O(n)."""
        result = cls()
        fields = dict(items)
        result.fields = table_if_large(fields)
        longest = max(chain(map(len, fields), map(len, fields.values())), default=0)
        if len(fields) > entries_max or longest > value_max_bytes:
            result.encoding = HASHTABLE
        return result

    def __len__(self) -> int:
        return len(self.fields)

    @overridden_in_c("hash_set")
    def set(self, name: bytes, value: bytes, entries_max: int, value_max_bytes: int) -> bool:
        """Set a field and return whether it is new. O(1)."""
        fields = self.fields
        before = len(fields)
        fields[name] = value
        size = len(fields)
        if self.encoding is LISTPACK and (
            size > entries_max or len(value) > value_max_bytes or len(name) > value_max_bytes
        ):
            self.encoding = HASHTABLE
        if size > DICT_MAX_ENTRIES and type(fields) is dict:
            self.fields = Table(fields)
        return size != before

    def convert(self) -> None:
        """Switch to the hashtable encoding, before a command adds many fields."""
        self.encoding = HASHTABLE

    def copy(self) -> Hash:
        result = Hash()
        result.encoding = self.encoding
        fields = self.fields
        result.fields = dict(fields) if type(fields) is dict else Table(dict(fields.items()))
        return result

    def _check(self) -> None:
        assert self.encoding in (LISTPACK, HASHTABLE)
        if isinstance(self.fields, Table):
            self.fields._check()
        else:
            assert len(self.fields) <= DICT_MAX_ENTRIES
        assert all(type(k) is bytes and type(v) is bytes for k, v in self.fields.items())
