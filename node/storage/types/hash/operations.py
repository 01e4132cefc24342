"""Operations on hashes.

A command that takes several steps calls `lookup_read` or `lookup_write` once, and passes the result to each step. That
result is valid until the hash is changed. A missing key is an empty hash.

Fields expire as keys do. A primary deletes an expired field when a command reads it, and propagates HDEL. A replica
hides it until that HDEL arrives. Replicated commands and loading ignore TTLs. As in Redis, an expired field counts for
HLEN, HSET and HDEL until it is deleted. A key is in `Database.subexpires` while its hash has field TTLs.
"""

# Most commands name one or two fields, for which a loop is faster than a comprehension.
# ruff: noqa: PERF401

from collections.abc import Collection, Iterable

from pyredis_cluster.node.protocol.errors import WrongTypeError

from ...keyspace.database import Database, Value
from ...keyspace.expiry_rule import ExpiryPolicy
from ...keyspace.observer import SubkeyEvent
from ...table import SAMPLE_ALL_FACTOR, Mapping, Table, flatten, random_keys, random_positions, scan_entries
from ..packed import (
    EMPTY_HASH,
    HASH_FORMATS,
    Packed,
    entries_at,
    expiry_in,
    find_in,
    has_field_ttls,
    is_readable,
    kind_of,
    length_of,
    strings_of,
    unpacked,
    with_entries,
    without_entries,
)
from ..rewrite import REPEATED_NAME_MAX_BYTES, is_long_name
from .value import LISTPACK, NO_FIELD, NO_TTL, Hash

Found = Hash | Packed
"""The result of a lookup. If it is packed, none of its fields has expired."""

DELETED_MAX_FIELDS = 1024
"""The most expired fields that are deleted before random fields are chosen."""

DRAWS_MAX = 64
"""The limit on retries after drawing expired fields. If most fields just expired, a sample may be too small."""


# Lookups


def lookup_read(db: Database, key: bytes) -> Found:
    """Look up a hash for a read command."""
    value = db.lookup_read(key)
    if type(value) is Hash or is_readable(value, HASH_FORMATS, db.keyspace.clock.unix_ms):
        return value
    return EMPTY_HASH if value is None else db.unpack_for_write(key, value, Hash)


def lookup_write(db: Database, key: bytes) -> Found:
    """Look up a hash for a write command."""
    value = db.lookup_write(key)
    if type(value) is Hash or is_readable(value, HASH_FORMATS, db.keyspace.clock.unix_ms):
        return value
    return EMPTY_HASH if value is None else db.unpack_for_write(key, value, Hash)


# Reading


def length(value: Found) -> int:
    """Return the number of fields."""
    return length_of(value) if type(value) is not Hash else len(value.fields)


def get(db: Database, key: bytes, field: bytes, found: Found | None = None) -> bytes | None:
    """Return a field's value, or None."""
    value = db.lookup_read(key) if found is None else found
    if type(value) is not Hash:
        if value is None:
            return None
        if found is not None or is_readable(value, HASH_FORMATS, db.keyspace.clock.unix_ms):
            string: bytes | None = find_in(value, field)
            return string
        value = db.unpack_for_write(key, value, Hash)
    if value.expiries is not None and _expire_lazily(db, key, value, [field]):
        return None
    return value.fields.get(field)


def get_if_hash(db: Database, key: bytes, field: bytes) -> bytes | None:
    """Like `get`, but return None for a key of another type."""
    try:
        return get(db, key, field)
    except WrongTypeError:
        return None


def get_many(db: Database, key: bytes, fields: list[bytes], value: Found) -> list[bytes | None]:
    """Return each field's value, or None."""
    strings: list[bytes | None] = []
    if type(value) is Hash:
        expired = () if value.expiries is None else _expire_lazily(db, key, value, fields)
        for field in fields:
            strings.append(None if expired and field in expired else value.fields.get(field))
    else:
        for field in fields:
            strings.append(find_in(value, field))
    return strings


def get_all(db: Database, key: bytes) -> list[bytes]:
    """Return alternating fields and values."""
    value = lookup_read(db, key)
    if type(value) is not Hash:
        return strings_of(value, 0, 2 * length_of(value))
    return flatten(value.fields if value.expiries is None else _unexpired(db, value))


def get_column(db: Database, key: bytes, *, values: bool) -> list[bytes]:
    """Return only the values, or only the fields."""
    value = lookup_read(db, key)
    if type(value) is not Hash:
        return strings_of(value, 0, 2 * length_of(value))[values::2]
    fields = _unexpired(db, value)
    return [*(fields.values() if values else fields)]


def copy_fields(value: Value, now_ms: int) -> dict[bytes, bytes]:
    """Return the unexpired fields of a stored value, without side effects. Other types have none."""
    if is_readable(value, HASH_FORMATS, now_ms):
        strings = iter(strings_of(value, 0, 2 * length_of(value)))
        return dict(zip(strings, strings, strict=True))
    if kind_of(value) is not Hash:
        return {}
    found: Hash = unpacked(value)
    if found.expiries is None:
        return dict(found.fields.items())
    return {field: string for field, string in found.fields.items() if not 0 <= found.expiry_ms(field) <= now_ms}


def next_expiry_ms(value: Value, now_ms: int) -> int | None:
    """Return the first time after `now_ms` at which a field of a stored value expires, or None. O(n)."""
    if not has_field_ttls(value):
        return None
    found: Hash = unpacked(value)
    return min((when_ms for when_ms in map(found.expiry_ms, found.expiries or ()) if when_ms > now_ms), default=None)


def _unexpired(db: Database, value: Hash) -> Mapping[bytes]:
    if value.expiries is None or value.expiries.first_ms() > db.keyspace.clock.unix_ms:
        return value.fields
    expired = _expired(db, value, value.expiries)
    return {field: string for field, string in value.fields.items() if field not in expired}


def scan(db: Database, value: Found, cursor: int, count: int) -> tuple[int, list[bytes]]:
    """Return the next cursor (0 at the end) and some alternating fields and values. See `table.scan_entries`."""
    if type(value) is not Hash:
        return 0, strings_of(value, 0, 2 * length_of(value))
    if value.encoding is LISTPACK:
        cursor, pairs = 0, flatten(value.fields)
    else:
        cursor, pairs = scan_entries(value.fields, cursor, count, 2)
    if value.expiries is not None and (expired := _expired(db, value, pairs[::2])):
        pairs = [string for at, string in enumerate(pairs) if pairs[at & ~1] not in expired]
    return cursor, pairs


def sample(db: Database, key: bytes, count: int, value: Found) -> list[bytes]:
    """Return random fields, each followed by its value. See `table.random_positions` for `count`."""
    rng = db.keyspace.rng
    if type(value) is not Hash:
        positions = random_positions(length_of(value), count, rng)
        return entries_at(value, positions, 2)
    fields = (
        random_keys(value.fields, count, rng) if value.expiries is None else _sample_unexpired(db, key, count, value)
    )
    return [string for field in fields for string in (field, value.fields[field])]


def _sample_unexpired(db: Database, key: bytes, count: int, value: Hash) -> list[bytes]:
    keyspace, fields = db.keyspace, value.fields
    assert value.expiries is not None
    due = value.expiries.due(keyspace.clock.unix_ms, DELETED_MAX_FIELDS)
    if due and keyspace.expiry_policy is ExpiryPolicy.DELETE:
        _expire(db, key, value, due, due)
    if type(fields) is not Table or abs(count) * SAMPLE_ALL_FACTOR > len(fields):
        return random_keys(_unexpired(db, value), count, keyspace.rng)
    chosen: list[bytes] = []
    for _ in range(DRAWS_MAX):
        chosen += [field for field in random_keys(fields, count, keyspace.rng) if not _expired(db, value, [field])]
        chosen = [*dict.fromkeys(chosen)] if count > 0 else chosen
        if len(chosen) >= abs(count):
            break
    return chosen[: abs(count)]


# Writing


def put(
    db: Database,
    key: bytes,
    pairs: list[bytes],
    when_ms: int = NO_TTL,
    found: Found | None = None,
    event: bytes = b"hset",
) -> int:
    """Set alternating fields and values, and return the number of new fields.

    Args:
        when_ms: Their expiry time, `NO_TTL` or `KEEP_TTL`.
    """
    value: Value = db.lookup_write(key) if found is None else found
    if db.keyspace.reports_subkeys:
        event = SubkeyEvent(event, pairs[::2])
    edit = None
    if type(value) is not Hash:
        if value is None:
            value = EMPTY_HASH
        if type(value) is Packed and value[0] in HASH_FORMATS:
            config = db.config
            edit = with_entries(value, pairs, config.hash_max_listpack_entries, config.hash_max_listpack_value, when_ms)
        if edit is None:
            value = Hash() if value is EMPTY_HASH else db.unpack_for_write(key, value, Hash)
    if edit is not None:
        value, added = edit
        db.put(key, value, event)
    else:
        added = value.update(pairs, db.config)
        if when_ms >= 0 or (value.expiries is not None and when_ms == NO_TTL):
            _set_expiries(db, key, value, pairs[::2], when_ms)
        if added > 0 and added == len(value.fields):
            db.put(key, value, event)
        else:
            db.mark_modified(key, event)
    if when_ms >= 0:
        db.schedule_field_expiry(key, when_ms)
    if len(pairs) > 2:
        db.keyspace.dirty += len(pairs) // 2 - 1
    return added


def delete(db: Database, key: bytes, fields: list[bytes], found: Found | None = None) -> int:
    """Delete fields, and the key if none remain. Return how many existed."""
    value = db.lookup_write(key) if found is None else found
    if value is None or value is EMPTY_HASH:
        return 0
    event = SubkeyEvent(b"hdel", _stored_fields(value, fields)) if db.keyspace.reports_subkeys else b"hdel"
    if type(value) is Packed and value[0] in HASH_FORMATS and (edit := without_entries(value, fields)):
        value, deleted = edit
    else:
        value = value if type(value) is Hash else db.unpack_for_write(key, value, Hash)
        deleted = _remove(db, key, value, fields)
    if deleted:
        db.mark_shrunk(key, value, event)
    if deleted > 1:
        db.keyspace.dirty += deleted - 1
    return deleted


def _stored_fields(value: Value, fields: list[bytes]) -> list[bytes]:
    """Return those of the fields that a value has, even if they have expired, each once and in order."""
    stored = unpacked(value).fields if kind_of(value) is Hash else ()
    return [field for field in dict.fromkeys(fields) if field in stored]


def _remove(db: Database, key: bytes, value: Hash, fields: list[bytes]) -> int:
    if value.expiries is not None:
        _set_expiries(db, key, value, fields, NO_TTL)
    removed = 0
    for field in fields:
        if value.fields.pop(field, None) is not None:
            removed += 1
    return removed


# Field TTLs


def has_ttls(value: Found) -> bool:
    """Return whether any field has a TTL."""
    return has_field_ttls(value)


def has_ttl(value: Found, field: bytes) -> bool:
    """Return whether a field has a TTL, even one that has passed."""
    return (expiry_in(value, field) if type(value) is not Hash else value.expiry_ms(field)) >= 0


def expiry_times(db: Database, key: bytes, fields: list[bytes], value: Found) -> list[int]:
    """Return each field's expiry time in Unix milliseconds, `NO_TTL` or `NO_FIELD`."""
    times: list[int] = []
    if type(value) is Hash:
        expired = _expire_lazily(db, key, value, fields)
        for field in fields:
            times.append(NO_FIELD if field in expired else value.expiry_ms(field))
    else:
        for field in fields:
            times.append(expiry_in(value, field))
    return times


def set_expiry(db: Database, key: bytes, fields: list[bytes], when_ms: int, value: Found) -> None:
    """Set the expiry time of existing fields, or remove it with `NO_TTL`. This counts as one change."""
    event = b"hpersist" if when_ms == NO_TTL else b"hexpire"
    if db.keyspace.reports_subkeys:
        event = SubkeyEvent(event, fields)
    edit = None
    if type(value) is not Hash:
        pairs: list[bytes] = []
        for field in {*fields}:
            pairs += field, find_in(value, field)
        config = db.config
        edit = with_entries(value, pairs, config.hash_max_listpack_entries, config.hash_max_listpack_value, when_ms)
    if edit is not None:
        db.put(key, edit[0], event)
    else:
        _set_expiries(db, key, value if type(value) is Hash else db.unpack_for_write(key, value, Hash), fields, when_ms)
        db.mark_modified(key, event)
    if when_ms != NO_TTL:
        db.schedule_field_expiry(key, when_ms)


def _set_expiries(db: Database, key: bytes, value: Hash, fields: list[bytes], when_ms: int) -> None:
    for field in fields:
        value.set_expiry(field, when_ms)
    if value.expiries is None:
        db.subexpires.discard(key)


def _expired(db: Database, value: Hash, fields: Iterable[bytes]) -> Collection[bytes]:
    """Return those of the fields that have expired, each once and in order."""
    if value.expiries is None:
        return ()
    expired: dict[bytes, None] = {}
    for field in fields:
        if (when_ms := value.expiries.get(field)) is not None and when_ms <= db.keyspace.clock.unix_ms:
            expired[field] = None
    return () if expired and db.keyspace.expiry_policy is ExpiryPolicy.IGNORE else expired


def _expire_lazily(db: Database, key: bytes, value: Hash, fields: list[bytes]) -> Collection[bytes]:
    """Like `_expired`, but a primary also deletes them, with one event for all."""
    expired = _expired(db, value, fields)
    if expired and db.keyspace.expiry_policy is ExpiryPolicy.DELETE:
        # As in Redis, each field gets its own HDEL, unless that would repeat a long key.
        batches = [[*expired]] if is_long_name(key) else [[field] for field in expired]
        for index, batch in enumerate(batches):
            _expire(db, key, value, batch, () if index else expired)
    return expired


def _expire(db: Database, key: bytes, value: Hash, fields: list[bytes], reported: Collection[bytes]) -> None:
    """Delete expired fields, and the key if none remain. Count and propagate the deletion.

    Args:
        reported: The fields to emit `hexpired` for, if any.
    """
    keyspace = db.keyspace
    event = b"hexpired" if reported else b""
    if keyspace.reports_subkeys:
        event = SubkeyEvent(event, [*reported])
    keyspace.expired_subkeys += _remove(db, key, value, fields)
    if not value.fields:
        value.encoding = LISTPACK  # The running command may store it again, as a new hash.
    dirty = keyspace.dirty
    db.reclaim(key, 0, event, shrunk=value)
    keyspace.dirty = dirty  # the deletion is propagated separately from the current command
    keyspace.propagate_expiry(db, key, fields)


def _unpack_stored(db: Database, key: bytes) -> Hash:
    value = db.get_raw(key)
    return value if type(value) is Hash else db.unpack_for_write(key, value, Hash)


def expire_due(db: Database, limit: int) -> bool:
    """Delete up to `limit` expired fields of one hash. Return whether there may be more.

    The limit grows with a long key, because each call journals the key.
    """
    now_ms = db.keyspace.clock.unix_ms
    keys = db.subexpires.due(now_ms, 1)
    for key in keys or ():
        value = _unpack_stored(db, key)
        assert value.expiries is not None
        fields = value.expiries.due(now_ms, limit * (1 + len(key) // REPEATED_NAME_MAX_BYTES))
        if fields:
            _expire(db, key, value, fields, fields)
        elif fields is None:
            db.subexpires.set(key, max(value.expiries.first_ms(), now_ms + 1))
    return keys is not None


def expire_all_fields(db: Database) -> None:
    """Delete all expired fields, including those that `expire_due` leaves for later. O(fields with a TTL)."""
    for key in [*db.subexpires]:
        value = _unpack_stored(db, key)
        _expire_lazily(db, key, value, [*(value.expiries or ())])
