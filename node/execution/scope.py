"""The keys that a client's keyspace-wide commands cover, and its scan cursors.

During a migration a node stores keys of slots that it does not serve, and after one a scan continues in another
process. These helpers hide both from gateway clients. From direct clients they hide only the slots that an atomic
migration is still importing or purging, as Valkey does. No client sees the name of a key that it may not read.
"""

from collections.abc import Callable, Iterable
from itertools import chain

from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..protocol.errors import CommandError
from ..storage.keyspace.database import Value
from ..storage.keyspace.slots import scan_slots
from ..storage.table import CURSOR_UNIT, DEPTH_MAX, Mapping
from .client import Client

# A position in a hash table is valid only under the same hash seed. The tag is small enough to keep SCAN cursors below
# 2**53, which JavaScript and Lua clients need, and those of collections within the 14 digits that Lua prints.
_SEED_TAG = hash(b"cursor") % 23_000
_POSITIONS = CURSOR_UNIT << DEPTH_MAX

SPANS_SHARDS = CommandError("A command that needs other shards is not supported in a transaction or a script")


def database_slots(pinned_slot: int | None) -> int:
    """Return the bitmap of slots that can hold a database's keys. `pinned_slot` is None for a sharded database."""
    return slot_set.ALL_SLOTS if pinned_slot is None else 1 << pinned_slot


def served_slots(client: Client) -> int:
    """Return the bitmap of the selected database's slots whose keys are all on this node and may be used now."""
    router, slots = client.dispatcher.router, database_slots(client.db.pinned_slot)
    return slots if router is None else slots & router.served_slots


def serves_database(client: Client) -> bool:
    """Return whether a command on the whole selected database needs no other node."""
    return served_slots(client) == database_slots(client.db.pinned_slot)


def check_script_scope(client: Client, pinned_slot: int | None) -> None:
    """Stop a gateway client's script from mistaking one shard for a whole database.

    Raises:
        CommandError: If a script is calling and other nodes serve part of the database.
    """
    is_gateway_script = client.backend is None and client.origin.backend is not None
    router = client.dispatcher.router
    if is_gateway_script and router is not None and database_slots(pinned_slot) & ~router.served_slots:
        raise CommandError("A command that spans shards is not supported in a script through the gateway")


def _scope(client: Client) -> int | None:
    check_script_scope(client, client.db.pinned_slot)
    return None if client.backend is None or client.db.pinned_slot is not None else client.backend.covered_slots


def visible_slots(client: Client) -> list[Mapping[Value]] | None:
    """Return the part of the selected database that a keyspace-wide command covers, or None for all of it."""
    scope = _scope(client)
    if scope is None:
        hidden = client.db.keyspace.hooks.hidden_slots() & database_slots(client.db.pinned_slot)
        if not hidden:
            return None
        scope = database_slots(client.db.pinned_slot) & ~hidden
    return [keys for first, last in slot_set.ranges(scope) for keys in client.db.slots[first : last + 1] if keys]


def readable_keys(client: Client, names: Iterable[bytes]) -> Iterable[bytes]:
    """Lazily select the keys of the selected database that the client's user may read."""
    user, index = client.user, client.db.index
    return names if user.reads_all_data else (name for name in names if user.can_read(name, index))


def visible_keys(client: Client) -> Iterable[bytes]:
    """Iterate over the readable keys that a keyspace-wide command covers, including expired ones. O(keys)."""
    slots = visible_slots(client)
    return readable_keys(client, client.db.keys() if slots is None else chain.from_iterable(slots))


def scan_database(client: Client, cursor: int, count: int, prefix: bytes) -> tuple[int, list[bytes]]:
    """Run one step of `scan_slots`. For a gateway, stop at the first slot that another node serves."""
    position, slot = divmod(cursor, SLOT_COUNT)
    scope, stop = _scope(client), SLOT_COUNT
    if scope is not None:
        stop = next((last + 1 for first, last in slot_set.ranges(scope) if first <= slot <= last), slot)
    cursor = _untag(client, position, CURSOR_UNIT) * SLOT_COUNT + slot
    cursor, keys = scan_slots(client.db.slots, cursor, count, stop, prefix)
    if hidden := client.db.keyspace.hooks.hidden_slots():
        keys = [key for key in keys if not hidden >> client.db.slot_of(key) & 1]
    position, slot = divmod(cursor, SLOT_COUNT)
    return _tag(client, position, CURSOR_UNIT) * SLOT_COUNT + slot, keys


def scan_collection(
    client: Client, cursor: int, step: Callable[[int], tuple[int, list[bytes]]]
) -> tuple[int, list[bytes]]:
    """Run one `step` of a collection's scan, which maps a position to the next one and some elements."""
    if client.origin.backend is None:
        return step(cursor)
    position, elements = step(_untag(client, cursor, 1))
    return _tag(client, position, 1), elements


def _tag(client: Client, position: int, unit: int) -> int:
    """Tag a hash table position, which is a multiple of `unit`, with this process's hash seed."""
    if not position or client.origin.backend is None:
        return position
    return (_SEED_TAG * _POSITIONS + position) // unit


def _untag(client: Client, cursor: int, unit: int) -> int:
    """Undo `_tag`. A foreign cursor restarts the table, which repeats elements but misses none."""
    if not cursor or client.origin.backend is None:
        return cursor
    tag, position = divmod(cursor * unit, _POSITIONS)
    return position if tag == _SEED_TAG else 0
