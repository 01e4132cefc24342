"""Hashes with field expiration (HEXPIRE). Expiry times are Unix milliseconds.

A hash changes its class in place: it is an `ExpiringHash` exactly while one of its fields has a TTL. As in Redis, an
expired field is hidden from readers, but counts in `len` until it is deleted. The `ExpiryHandler` decides when that is.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol, cast

from .expiry_index import AnyExpiryIndex, SmallExpiryIndex, set_expiry_time
from .hash import HASHTABLE, LISTPACK, Hash
from .table import DICT_MAX_ENTRIES, Mapping, Table, scan_entries, table_if_large

LISTPACK_EX = b"listpackex"

DELETED_MAX_FIELDS = 1024
"""The most expired fields that are deleted before a random field is chosen."""


class ExpiryHandler(Protocol):
    """Receives the expiration events of a hash while a command uses it."""

    def on_expired(self, fields: list[bytes]) -> None:
        """Handle expired fields that a reader has met. They may be deleted now."""

    def on_last_ttl_removed(self) -> None:
        """Handle the removal of the last TTL. The hash may now be converted with `disable_field_expiry`."""


class ExpiringFields:
    """A mapping from field to value that hides expired fields."""

    __slots__ = ("entries", "expiries", "handler", "now_ms")

    def __init__(self, entries: Mapping[bytes], expiries: AnyExpiryIndex) -> None:
        self.entries = entries
        """All fields, including expired ones."""
        self.expiries = expiries
        self.now_ms = 0
        self.handler: ExpiryHandler | None = None

    def __len__(self) -> int:
        return len(self.entries)

    def __contains__(self, field: bytes) -> bool:
        return field in self.entries and not self._expire_if_due(field)

    def __getitem__(self, field: bytes) -> bytes:
        return self.entries[field]

    def __iter__(self) -> Iterator[bytes]:
        return (field for field, _ in self.items())

    def get(self, field: bytes, default: bytes | None = None) -> bytes | None:
        return default if self._expire_if_due(field) else self.entries.get(field, default)

    def pop(self, field: bytes, default: bytes | None = None) -> bytes | None:
        """Remove a field, even an expired one, and return its value."""
        value = self.entries.pop(field, default)
        self.persist(field)
        return value

    def persist(self, field: bytes) -> bool:
        """Remove a field's TTL and return whether it had one."""
        had_ttl = self.expiries.discard(field)
        if had_ttl and not self.expiries and self.handler is not None:
            self.handler.on_last_ttl_removed()
        return had_ttl

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        if not self.may_have_expired():
            return iter(self.entries.items())
        when, now_ms = self.expiries.get, self.now_ms
        return (item for item in self.entries.items() if (when_ms := when(item[0])) is None or when_ms > now_ms)

    def values(self) -> Iterator[bytes]:
        return (value for _, value in self.items())

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes], list[bytes]]:
        """Scan like `scan_entries`. Expired fields count towards `count`, but are not returned."""
        cursor, fields, values = scan_entries(self.entries, cursor, count)
        if self.may_have_expired():
            fields = [field for field in fields if not self.is_expired(field)]
            values = [self.entries[field] for field in fields]
        return cursor, fields, values

    def delete_due(self) -> None:
        """Pass up to `DELETED_MAX_FIELDS` expired fields to the handler."""
        if self.handler is not None:
            self.handler.on_expired(self.expiries.due(self.now_ms, DELETED_MAX_FIELDS) or [])

    def is_expired(self, field: bytes) -> bool:
        """Return whether the field has expired, without notifying the handler."""
        when_ms = self.expiries.get(field)
        return when_ms is not None and when_ms <= self.now_ms

    def may_have_expired(self) -> bool:
        """Return False if it is certain that no field has expired."""
        return bool(self.expiries) and self.expiries.first_ms() <= self.now_ms

    def _expire_if_due(self, field: bytes) -> bool:
        if not self.is_expired(field):
            return False
        if self.handler is not None:
            self.handler.on_expired([field])
        return True


class ExpiringHash(Hash):
    """A `Hash` in which at least one field has a TTL."""

    __slots__ = ()

    fields: ExpiringFields  # type: ignore[assignment]

    @classmethod
    def with_ttls(
        cls, items: dict[bytes, bytes], expiries: dict[bytes, int], entries_max: int, value_max_bytes: int
    ) -> Hash:
        """Build a hash from fields and their expiry times. Without any, return an ordinary `Hash`. O(n)."""
        result = Hash.of(items.items(), entries_max, value_max_bytes)
        if expiries:
            fields = enable_field_expiry(result).fields
            for field, when_ms in expiries.items():
                fields.expiries = set_expiry_time(fields.expiries, field, when_ms)
        return result

    def set(self, name: bytes, value: bytes, entries_max: int, value_max_bytes: int) -> bool:
        """Set a field, remove its TTL and return whether it is new."""
        is_new = self.update(name, value, entries_max, value_max_bytes)
        self.fields.persist(name)
        return is_new

    def update(self, name: bytes, value: bytes, entries_max: int, value_max_bytes: int) -> bool:
        """Set a field, keep its TTL and return whether it is new."""
        fields = self.fields
        entries = fields.entries
        before = len(entries)
        entries[name] = value
        size = len(entries)
        if size > DICT_MAX_ENTRIES:
            fields.entries = table_if_large(entries)
        if size > entries_max or len(name) > value_max_bytes or len(value) > value_max_bytes:
            self.encoding = HASHTABLE
        return size != before

    def expire_at(self, name: bytes, when_ms: int) -> None:
        """Set the expiry time of an existing field."""
        self.fields.expiries = set_expiry_time(self.fields.expiries, name, when_ms)

    def copy(self) -> Hash:
        result = Hash()
        entries = self.fields.entries
        result.fields = dict(entries) if type(entries) is dict else Table(dict(entries.items()))
        copied = enable_field_expiry(result)
        copied.encoding = self.encoding
        for field in self.fields.expiries:
            copied.expire_at(field, cast(int, self.fields.expiries.get(field)))
        return copied

    def _check(self) -> None:
        assert self.encoding in (LISTPACK_EX, HASHTABLE)
        assert self.fields.expiries
        assert all(field in self.fields.entries for field in self.fields.expiries)
        assert type(self.fields.entries) is dict or isinstance(self.fields.entries, Table)


def enable_field_expiry(value: Hash) -> ExpiringHash:
    """Convert a hash to an `ExpiringHash` in place, and return it. O(1)."""
    if type(value) is not ExpiringHash:
        entries = value.fields
        value.__class__ = ExpiringHash
        value.fields = cast(Any, ExpiringFields(entries, SmallExpiryIndex()))
        if value.encoding is LISTPACK:
            value.encoding = LISTPACK_EX
    return cast(ExpiringHash, value)


def disable_field_expiry(value: ExpiringHash) -> None:
    """Convert a hash without TTLs back to an ordinary `Hash` in place. O(1)."""
    fields = value.fields
    assert not fields.expiries
    value.__class__ = Hash  # type: ignore[assignment]
    value.fields = cast(Any, fields.entries)
    if value.encoding is LISTPACK_EX:
        value.encoding = LISTPACK
