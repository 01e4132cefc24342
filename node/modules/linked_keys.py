"""Links between the values of a module. Two values of one type are linked while each names the other's key."""

from typing import Any

from ..execution.client import CLIENT_TRUSTED, Client
from ..protocol.errors import CommandError


def find_linked(client: Client, key: bytes, name: bytes, box: type[Any]) -> Any:
    """Return the module's object at `name` if it links back to `key`, even if it has expired. Otherwise return None.

    Raises:
        CommandError: If `name` may be on another node. The router rejects most such commands with TRYAGAIN, but cannot
            foresee a MIGRATE or RESTORE earlier in the same transaction.
    """
    database = client.db
    stored: Any = database.get_raw(name)
    if database.served is not None:
        if (slot := database.slot_of(key)) != database.slot_of(name):
            return None
        is_open = slot in client.context.journal.open_slots.by_slot
        if stored is None and is_open and not client.flags & CLIENT_TRUSTED:
            raise CommandError(f"A linked key is missing while slot {slot} is being migrated. Retry when it has moved.")
    return stored.value if type(stored) is box and key in stored.value.linked_keys() else None


def rename_in_linked_keys(client: Client, old: bytes, new: bytes) -> None:
    """Update the values that are linked to a key that the client is about to rename.

    Raises:
        CommandError: Before any change, if one of them may be on another node, or the client may not write to it.
    """
    database, linked = client.db, {}
    for name in database.list_linked_keys(old):
        box = type(database.get_raw(old))
        if name not in (old, new) and (value := find_linked(client, old, name, box)) is not None:
            assert client.command is not None
            if denial := client.dispatcher.check_permissions(client, client.command, [b"RENAME", name, name]):
                raise denial
            linked[name] = value
    for name, value in linked.items():
        value.rename_link(old, new)
        database.mark_modified(name, b"")
