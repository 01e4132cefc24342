"""Keyspace notifications (Redis: notify.c).

An event's name comes from the command's definition (`@command(event=...)`), or from the call to
`Database.mark_modified` if the command has several events.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..config.config import Config
from ..config.special import NOTIFY_ALL
from ..datatypes.base import VALUE_TYPES
from ..dispatch.dispatcher import Dispatcher
from ..keyspace.database import Database
from ..keyspace.keyspace import Keyspace
from ..keyspace.observer import Event

if TYPE_CHECKING:
    from .channels import PubSub

CLASS_OF_GROUP = {"bitmap": "$", "hyperloglog": "$", "geo": "z", "module": "d"}
"""The event classes of command groups without a value type of their own. All other such groups are GENERIC."""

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
"""The classes of events that do not follow from a command's definition. Unknown events are never published."""


class KeyspaceEvents:
    """Observes the keyspace while notify-keyspace-events is set, and publishes the events on this node."""

    def __init__(self, config: Config, keyspace: Keyspace, dispatcher: Dispatcher, pubsub: PubSub) -> None:
        self._config = config
        self._keyspace = keyspace
        self._dispatcher = dispatcher
        self._pubsub = pubsub
        self._wanted: frozenset[bytes] = frozenset()
        """The events in the enabled classes."""
        self._by_key = self._by_event = False
        """Whether to publish on `__keyspace@0__:key` and on `__keyevent@0__:event`."""
        self._config.on_change("notify-keyspace-events", self.configure)
        self.configure()

    def configure(self) -> None:
        """Apply notify-keyspace-events to the current commands."""
        letters = self._config.notify_keyspace_events
        letters += NOTIFY_ALL if "A" in letters else ""
        commands = self._dispatcher.table.each() if letters else ()
        by_group = CLASS_OF_GROUP | {each.group: each.event_class for each in VALUE_TYPES}
        classes = {command.event: by_group.get(command.group, GENERIC) for command in commands} | CLASS_OF_EVENT
        self._wanted = frozenset(event for event, letter in classes.items() if letter in letters and event)
        self._by_key, self._by_event = "K" in letters, "E" in letters
        is_enabled = self._by_key or self._by_event
        keyspace = self._keyspace
        keyspace.observe(self, wanted=is_enabled and not self._wanted <= {b"keymiss"})
        keyspace.on_miss = self._on_miss if is_enabled and b"keymiss" in self._wanted else None

    def on_key_changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        """Publish the event of a change, preceded by `new` if the key was created."""
        caller = self._dispatcher.caller
        command = None if caller is None else caller.command
        if command is not None and command.is_write:
            if created:
                self.publish(database, key, b"new")
            if event is None:
                event = command.event
        if event in self._wanted:
            self.publish(database, key, event)

    def on_db_emptied(self, database: Database) -> None:
        """Do nothing, because FLUSHDB and related commands have no events."""

    def _on_miss(self, database: Database, key: bytes) -> None:
        self.publish(database, key, b"keymiss")

    def publish(self, database: Database, key: bytes, event: bytes) -> None:
        """Publish an event if its class is enabled."""
        if event not in self._wanted:
            return
        if self._by_key:
            self._pubsub.publish(b"__keyspace@%d__:%b" % (database.index, key), event)
        if self._by_event:
            self._pubsub.publish(b"__keyevent@%d__:%b" % (database.index, event), key)
