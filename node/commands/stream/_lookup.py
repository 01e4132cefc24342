"""Lookup, notification and reply helpers shared by the stream commands."""

from __future__ import annotations

from collections.abc import Callable

from ...dispatch.client import Client
from ...errors import WrongTypeError
from ...keyspace.database import Database
from ...keyspace.observer import Event
from ...values.stream.block import Entries
from ...values.stream.ids import format_entries
from ...values.stream.stream import Stream

StreamLookup = Callable[[Client, bytes], Stream | None]
"""`find_stream` or `read_stream`."""


def find_stream(client: Client, name: bytes) -> Stream | None:
    """Look up a stream for writing. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_write(name)
    if value is None or type(value) is Stream:
        return value
    raise WrongTypeError


def read_stream(client: Client, name: bytes) -> Stream | None:
    """Look up a stream for reading. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is Stream:
        return value
    raise WrongTypeError


def mark_metadata_modified(client: Client, name: bytes, event: Event) -> None:
    """Count a change and publish its event, without failing WATCH or invalidating client-side caches.

    For changes to consumer groups, Redis calls notifyKeyspaceEvent but not signalModifiedKey.
    """
    database: Database = client.db
    database.keyspace.dirty += 1
    if database.listener is not None and event:
        client.db.keyspace.publish_event(database, name, event)


def entries_array(entries: Entries) -> bytes:
    """Encode entries as an array of [ID, [field, value, ...]]. O(n)."""
    return b"*%d\r\n%b" % (len(entries[0]), format_entries(*entries))
