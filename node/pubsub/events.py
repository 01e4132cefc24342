"""Keyspace events: what happens to the keys, as messages to whoever subscribed on this node (Redis: notify.c).

Law: nothing here knows commands. What a change is called stands in the definition of the command that makes it
(`@command(event=...)`), or beside the change, where one command has several events (`Database.modified` and its kin).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..config.special import NOTIFY_ALL
from ..keyspace.database import Database
from ..keyspace.observer import Event
from ..native.binding import overridden_in_c

if TYPE_CHECKING:
    from ..server import Server

CLASS_OF_GROUP = {
    "string": "$",
    "bitmap": "$",
    "hyperloglog": "$",
    "list": "l",
    "set": "s",
    "hash": "h",
    "sorted-set": "z",
    "geo": "z",
    "stream": "t",
}
"""A command's group -> the class of its events, in notify-keyspace-events; of all other groups it is GENERIC."""

GENERIC = "g"
CLASS_OF_EVENT = {
    **dict.fromkeys((b"del", b"expire", b"rename_from", b"rename_to", b"move_from", b"move_to"), GENERIC),
    b"sortstore": "l",
    b"hexpired": "h",
    b"expired": "x",
    b"evicted": "e",
    b"new": "n",
    b"keymiss": "m",
}
"""Events that aren't a command's, or are of another class than its others. Only what is known here or there is told."""


class KeyspaceEvents:
    """KeyspaceEvents(server) observes the keyspace while notify-keyspace-events wants it."""

    __slots__ = ("_by_event", "_by_key", "_dispatcher", "_pubsub", "_server", "_wanted")

    def __init__(self, server: Server) -> None:
        self._server = server
        self._dispatcher = server.dispatcher
        self._pubsub = server.pubsub
        self._wanted: frozenset[bytes] = frozenset()
        """The events of the classes that are wanted."""
        self._by_key = self._by_event = False
        """Whether there are messages in the channels __keyspace@0__:key, and in __keyevent@0__:event."""
        server.config.on_change("notify-keyspace-events", self._configure)
        self._configure()

    def _configure(self) -> None:
        """notify-keyspace-events has changed."""
        letters = self._server.config.notify_keyspace_events
        letters += NOTIFY_ALL if "A" in letters else ""
        commands = self._dispatcher.table.each() if letters else ()
        classes = {command.event: CLASS_OF_GROUP.get(command.group, GENERIC) for command in commands} | CLASS_OF_EVENT
        self._wanted = frozenset(event for event, letter in classes.items() if letter in letters and event)
        self._by_key, self._by_event = "K" in letters, "E" in letters
        is_heard = self._by_key or self._by_event
        keyspace = self._server.keyspace
        keyspace.observe(self, wanted=is_heard and not self._wanted <= {b"keymiss"})
        keyspace.on_miss = self._missed if is_heard and b"keymiss" in self._wanted else None

    @overridden_in_c("keyspace_events_changed")
    def changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        """changed(database, key, created, event): a key that is new has the event `new` before its own."""
        caller = self._dispatcher.caller
        command = None if caller is None else caller.command
        if command is not None and command.is_write:
            if created:
                self.tell(database, key, b"new")
            if event is None:
                event = command.event
        if event:
            self.tell(database, key, event)

    def emptied(self, database: Database) -> None:
        """emptied(database): FLUSHDB and its like have no events."""

    def _missed(self, database: Database, key: bytes) -> None:
        self.tell(database, key, b"keymiss")

    def tell(self, database: Database, key: bytes, event: bytes) -> None:
        """tell(database, key, b"lpush") publishes the event if its class is wanted."""
        if event not in self._wanted:
            return
        if self._by_key:
            self._pubsub.publish(b"__keyspace@%d__:%b" % (database.index, key), event)
        if self._by_event:
            self._pubsub.publish(b"__keyevent@%d__:%b" % (database.index, event), key)
