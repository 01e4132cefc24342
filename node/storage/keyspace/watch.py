"""The state of a client's WATCH.

As in Redis, deleting a key that had already expired when it was watched does not count as a change.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .database import Database


class Watch:
    """One client's optimistic lock. `failed` is set once a watched key has changed."""

    __slots__ = ("_expired_before", "failed", "keys")

    def __init__(self) -> None:
        self.failed = False
        self.keys: list[tuple[Database, bytes]] = []
        self._expired_before: set[tuple[Database, bytes]] = set()

    def add(self, database: Database, key: bytes) -> None:
        self.keys.append((database, key))
        if database.is_expired(key):
            self._expired_before.add((database, key))

    def on_key_changed(self, database: Database, key: bytes) -> None:
        """Handle a change to a watched key."""
        if (database, key) in self._expired_before:
            self._expired_before.discard((database, key))
            if database.get_raw(key) is None:
                return
        self.failed = True

    def on_db_replaced(self, database: Database, key: bytes, replacement: Database | None) -> None:
        """Handle FLUSHDB, or SWAPDB with `replacement` (Redis: touchAllWatchedKeysInDb)."""
        existed, will_exist = (
            database.get_raw(key) is not None,
            replacement is not None and replacement.get_raw(key) is not None,
        )
        if not existed and not will_exist:
            return
        will_be_expired = will_exist and replacement is not None and replacement.is_expired(key)
        if existed and (database, key) in self._expired_before:
            if not will_exist:
                self._expired_before.discard((database, key))
                return
            if will_be_expired:
                return
        elif not existed and will_be_expired:
            self._expired_before.add((database, key))
            return
        self.failed = True

    def failed_or_expired(self) -> bool:
        """Return whether a watched key has changed or expired since it was watched."""
        for database, key in self.keys:
            if database.is_expired(key) and (database, key) not in self._expired_before:
                return True
        return self.failed
