"""Links between the values of a module. Two values of one type are linked while each names the other's key."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from ..datatypes.module import Box
from .database import Database


def linked_names(database: Database, key: bytes) -> Collection[bytes]:
    """Return the keys that a key's value names. They need not exist."""
    stored = database.get_raw(key)
    return stored.value.linked_keys() if isinstance(stored, Box) else ()


def find_linked(database: Database, key: bytes, name: bytes, box: type[Any]) -> Any:
    """Return the module's object at `name` if it links back to `key`, even if it has expired. Otherwise return None."""
    if database.served is not None and database.slot_of(key) != database.slot_of(name):
        return None
    stored: Any = database.get_raw(name)
    return stored.value if type(stored) is box and key in stored.value.linked_keys() else None


def rename_links(database: Database, old: bytes, new: bytes) -> None:
    """Update the values that are linked to a key that has just been renamed."""
    for name in [*linked_names(database, new)]:
        if (value := find_linked(database, old, name, type(database.get_raw(new)))) is not None:
            value.rename_link(old, new)
            database.mark_modified(name, b"")
