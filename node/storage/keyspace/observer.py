"""The interface through which keyspace events and client tracking observe all keys."""

from typing import TYPE_CHECKING, Protocol, Self

if TYPE_CHECKING:
    from .database import Database

Event = bytes | None
"""The name of a keyspace event. None means the running command's default event, and b"" means no event."""


class SubkeyEvent(bytes):
    """The name of an event, with the hash fields that it concerns."""

    subkeys: list[bytes]

    def __new__(cls, name: bytes, subkeys: list[bytes]) -> Self:
        event = super().__new__(cls, name)
        event.subkeys = subkeys
        return event


class Observer(Protocol):
    """An object registered with `Keyspace.observe`."""

    def on_key_changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        """Handle the creation, modification or deletion of a key. This is called immediately, once per event."""

    def on_db_emptied(self, database: Database) -> None:
        """Handle the removal or replacement of all keys in a database."""
