"""What the commands of streams share: the stream under a key, and what is told of its changes."""

from __future__ import annotations

from collections.abc import Callable

from ...errors import WrongTypeError
from ...keyspace.database import Database
from ...keyspace.observer import Event
from ...networking.client import Client
from ...values.stream.block import Entries
from ...values.stream.ids import format_entries
from ...values.stream.stream import Stream

StreamOfKey = Callable[[Client, bytes], Stream | None]
"""`find_stream` or `read_stream`."""


def find_stream(client: Client, name: bytes) -> Stream | None:
    """find_stream(client, key) -> the stream for a writing command, or None; WrongTypeError for another type."""
    value = client.db.lookup_write(name)
    if value is None or type(value) is Stream:
        return value
    raise WrongTypeError


def read_stream(client: Client, name: bytes) -> Stream | None:
    """read_stream(client, key) -> the stream for a reading command, or None; WrongTypeError for another type."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is Stream:
        return value
    raise WrongTypeError


def tell(client: Client, name: bytes, event: Event) -> None:
    """tell(client, key, b"xsetid") for what counts as a change, but not for who watches the key or caches it.

    Redis calls notifyKeyspaceEvent, but not signalModifiedKey, for what concerns groups only.
    """
    database: Database = client.db
    database.keyspace.dirty += 1
    if database.listener is not None and event:
        client.server.keyspace_events.publish(database, name, event)


def entries_array(entries: Entries) -> bytes:
    """entries_array((ids, entries)) -> the array of them, each as [ID, [field, value, ...]]. O(n)."""
    return b"*%d\r\n%b" % (len(entries[0]), format_entries(*entries))
