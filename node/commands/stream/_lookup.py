"""The notification of changes to a stream's groups and metadata."""

from ...execution.client import Client
from ...storage.keyspace.database import Database
from ...storage.keyspace.observer import Event


def mark_metadata_modified(client: Client, name: bytes, event: Event) -> None:
    """Count a change and publish its event, without failing WATCH or invalidating client-side caches.

    For changes to consumer groups, Redis calls notifyKeyspaceEvent but not signalModifiedKey.
    """
    database: Database = client.db
    database.keyspace.dirty += 1
    if database.listener is not None and event:
        database.keyspace.hooks.publish_event(database, name, event)
