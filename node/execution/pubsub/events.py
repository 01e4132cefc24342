"""Keyspace notifications (Redis: notify.c).

An event's name comes from the command's definition (`@command(event=...)`), or from the call to
`Database.mark_modified` if the command has several events.
"""

import re
from functools import partial
from typing import TYPE_CHECKING

from ...config.special import NOTIFY_ALL
from ...storage.keyspace.database import Database
from ...storage.keyspace.observer import Event, SubkeyEvent
from ...storage.types.base import VALUE_TYPES
from ..context import NodeContext
from ..dispatch.dispatcher import Dispatcher

if TYPE_CHECKING:
    from .channels import PubSub, Subject

CLASS_OF_GROUP = {"bitmap": "$", "hyperloglog": "$", "geo": "z", "module": "d"}
"""The event classes of command groups without a value type of their own. All other such groups are GENERIC."""

SUBKEY_CHANNELS = frozenset("STIV")
CHANNELS = SUBKEY_CHANNELS | {"K", "E"}
"""The letters of notify-keyspace-events that choose channels. The others choose classes of events."""

GENERIC = "g"
CLASS_OF_EVENT = {
    **dict.fromkeys((b"del", b"expire", b"rename_from", b"rename_to", b"move_from", b"move_to"), GENERIC),
    b"sortstore": "l",
    b"hexpired": "h",
    b"expired": "x",
    b"evicted": "e",
    b"new": "n",
    b"overwritten": "o",
    b"type_changed": "c",
    b"keymiss": "m",
}
"""The classes of events that do not follow from a command's definition. Unknown events are never published."""

_CHANNEL_OF_KEY = re.compile(rb"__(?:sub)?keyspace(item|event)?@(\d{1,10})__:(.*)", re.DOTALL)


def find_subject(channel: bytes) -> Subject | None:
    """Return the key that the name of a notification channel contains, if any."""
    if (found := _CHANNEL_OF_KEY.fullmatch(channel)) is None:
        return None
    kind, index, key = found.groups()
    if kind is not None:
        key = key.partition(b"\n")[0] if kind == b"item" else key.partition(b"|")[2]
    return key, int(index)


class KeyspaceEvents:
    """Observes the keyspace while notify-keyspace-events is set, and publishes the events on this node."""

    def __init__(self, context: NodeContext, dispatcher: Dispatcher, pubsub: PubSub) -> None:
        self._config = context.config
        self._keyspace = context.keyspace
        self._context = context
        self._dispatcher = dispatcher
        self._pubsub = pubsub
        self._wanted: frozenset[bytes] = frozenset()
        """The events in the enabled classes."""
        self._channels: frozenset[str] = frozenset()
        """The enabled `CHANNELS`."""
        self._config.on_change("notify-keyspace-events", self.configure)
        self.configure()

    def configure(self) -> None:
        """Apply notify-keyspace-events to the current commands."""
        letters = self._config.notify_keyspace_events
        letters += NOTIFY_ALL if "A" in letters else ""
        commands = self._context.table.each() if letters else ()
        by_group = CLASS_OF_GROUP | {each.group: each.event_class for each in VALUE_TYPES}
        classes = {
            event: by_group.get(each.group, GENERIC) for each in commands for event in (each.event, *each.other_events)
        } | CLASS_OF_EVENT
        self._wanted = frozenset(event for event, letter in classes.items() if letter in letters and event)
        self._channels = CHANNELS.intersection(letters)
        reports_keys = "K" in letters or "E" in letters
        keyspace = self._keyspace
        keyspace.reports_overwrites = reports_keys and ("o" in letters or "c" in letters)
        keyspace.reports_subkeys = "h" in letters and not SUBKEY_CHANNELS.isdisjoint(letters)
        keyspace.observe(self, wanted=keyspace.reports_subkeys or (reports_keys and not self._wanted <= {b"keymiss"}))
        keyspace.on_miss = self._on_miss if reports_keys and b"keymiss" in self._wanted else None

    def on_key_changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        """Publish the event of a change, preceded by `new` if the key was created."""
        caller = self._dispatcher.caller
        command = None if caller is None else caller.command
        if command is not None and command.is_write:
            if created:
                self.publish(database, key, b"new")
            if event is None:
                event = command.event
        if event not in self._wanted:
            return
        if type(event) is SubkeyEvent:
            name = bytes(event)  # The reply encoders take no subclasses.
            self.publish(database, key, name)
            self._publish_subkeys(database.index, key, name, event.subkeys)
        else:
            self.publish(database, key, event)

    def on_db_emptied(self, database: Database) -> None:
        """Do nothing, because FLUSHDB and related commands have no events."""

    def _on_miss(self, database: Database, key: bytes) -> None:
        self.publish(database, key, b"keymiss")

    def publish(self, database: Database, key: bytes, event: bytes) -> None:
        """Publish an event if its class is enabled."""
        if event not in self._wanted:
            return
        if "K" in self._channels:
            self._pubsub.publish(b"__keyspace@%d__:%b" % (database.index, key), event, (key, database.index))
        if "E" in self._channels:
            self._pubsub.publish(b"__keyevent@%d__:%b" % (database.index, event), key, (key, database.index))

    def _publish_subkeys(self, index: int, key: bytes, event: bytes, subkeys: list[bytes]) -> None:
        publish, channels = partial(self._pubsub.publish, subject=(key, index)), self._channels
        listing = b",".join([b"%d:%b" % (len(subkey), subkey) for subkey in subkeys])
        if "S" in channels:
            publish(b"__subkeyspace@%d__:%b" % (index, key), b"%b|%b" % (event, listing))
        if "T" in channels:
            publish(b"__subkeyevent@%d__:%b" % (index, event), b"%d:%b|%b" % (len(key), key, listing))
        if "I" in channels and b"\n" not in key:  # The channel's name would be ambiguous.
            for subkey in subkeys:
                publish(b"__subkeyspaceitem@%d__:%b\n%b" % (index, key, subkey), event)
        if "V" in channels:
            publish(b"__subkeyspaceevent@%d__:%b|%b" % (index, event, key), listing)
