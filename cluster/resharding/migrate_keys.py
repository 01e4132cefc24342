"""Migrate one slot with CLUSTER SETSLOT and MIGRATE, as redis-cli does. Used for open slots and for Redis nodes.

Every step can be repeated after an interruption. A key is deleted only after its copy is acknowledged.
"""

from collections.abc import Callable, Iterable, Sequence

from pyredis_cluster.client.protocol.errors import AskError, ResponseError
from pyredis_cluster.gossip.admin import SETSLOT_ON_REPLICA

from ..admin.connections import Access, AdminConnection
from ..admin.topology import Member
from ..errors import MigrationFailed, NodeRefused
from .slot_keys import each_database

# Redis blocks while it serializes all the keys of one MIGRATE.
KEYS_PER_MIGRATE = 100
MIGRATE_TIMEOUT_MS = 10_000
CALL_TIMEOUT_MS = 3.0 * MIGRATE_TIMEOUT_MS
"""MIGRATE's timeout applies to each wait for the target, and the source then has to sync its own AOF."""
JOB_TIMEOUT_MS = 600_000.0
"""How long one of our nodes may take to move a whole slot, or to save before it takes one."""

KeysMovedCallback = Callable[[int], None]


def move_slot(
    slot: int,
    source: Member,
    target: Member,
    others: Iterable[Member],
    on_keys_moved: KeysMovedCallback,
    *,
    discard_hidden: bool = False,
) -> None:
    """Migrate a slot while it serves clients.

    `others` are the primaries to notify directly instead of by gossip. `on_keys_moved` is called with the number of
    keys in each batch. See `migrate` for `discard_hidden`.
    """
    open_slot(slot, source, target)
    finish_slot(slot, source, target, others, on_keys_moved, discard_hidden=discard_hidden)


def open_slot(slot: int, source: Member, target: Member) -> None:
    """Mark a slot as IMPORTING and MIGRATING. The source then answers ASK for keys that it does not have.

    Without `cluster-migrate-key-by-key`, one of our nodes has then moved all keys, unless the slot was open already.
    """
    target.connection.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.node_id)
    source.connection.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.node_id, timeout_ms=_find_timeout_ms(source))


def finish_slot(
    slot: int,
    source: Member,
    target: Member,
    others: Iterable[Member],
    on_keys_moved: KeysMovedCallback,
    *,
    discard_hidden: bool = False,
) -> None:
    """Migrate the remaining keys of an open slot and transfer its ownership."""
    move_keys(slot, source, target, on_keys_moved, discard_hidden=discard_hidden)
    # The target goes first. If it died after the others had been updated, the slot would have no owner.
    target.connection.call("CLUSTER", "SETSLOT", slot, "NODE", target.node_id, timeout_ms=_find_timeout_ms(target))
    announce_owner([slot], target.node_id, [source, *others])


def _find_timeout_ms(member: Member) -> float | None:
    return JOB_TIMEOUT_MS if member.is_pyredis else None


def announce_owner(slots: Sequence[int], owner_id: str, primaries: Iterable[Member]) -> None:
    """Send CLUSTER SETSLOT NODE to every primary except the owner.

    A primary that loses its last slot becomes a replica and rejects the rest. It learns them by gossip.
    """
    for primary in primaries:
        if primary.node_id == owner_id:
            continue
        replies = primary.connection.pipeline(
            [("CLUSTER", "SETSLOT", slot, "NODE", owner_id) for slot in slots], CALL_TIMEOUT_MS
        )
        for slot, reply in zip(slots, replies, strict=True):
            if isinstance(reply, ResponseError) and SETSLOT_ON_REPLICA not in reply.message:
                raise NodeRefused(primary.address, f"CLUSTER SETSLOT {slot} NODE", reply.message)


def collect_keys(
    slot: int, source: Member, owner: Member, on_keys_moved: KeysMovedCallback, *, discard_hidden: bool
) -> None:
    """Move a slot's stray keys to its owner. `source` must be importing the slot, or it would redirect MIGRATE."""
    announce_owner([slot], owner.node_id, [source])
    move_keys(slot, source, owner, on_keys_moved, is_stray=True, discard_hidden=discard_hidden)
    source.connection.call("CLUSTER", "SETSLOT", slot, "STABLE")


def move_keys(
    slot: int,
    source: Member,
    target: Member,
    on_keys_moved: KeysMovedCallback,
    *,
    is_stray: bool = False,
    discard_hidden: bool = False,
) -> None:
    """Call `migrate` until the source has no keys left in the slot."""
    for database in each_database(source.connection, target.connection):
        while keys := source.connection.call("CLUSTER", "GETKEYSINSLOT", slot, KEYS_PER_MIGRATE):
            migrate(slot, keys, database, source, target, is_stray=is_stray, discard_hidden=discard_hidden)
            on_keys_moved(len(keys))


def migrate(
    slot: int,
    keys: Sequence[bytes],
    database: int,
    source: Member,
    target: Member,
    *,
    is_stray: bool = False,
    discard_hidden: bool = False,
) -> None:
    """MIGRATE the given keys. Keys that no longer exist are skipped.

    An interrupted migration can leave a key on both nodes. The copy that clients use is always kept, with its TTL.
    That is the target's if `is_stray`, and otherwise the source's. The other copy is *hidden*.

    Raises:
        MigrationFailed: If a hidden copy has another value, unless `discard_hidden` is set.
    """
    # 1. A moves a key to B, and is replaced by a replica that still has the key. 2. Clients write to the key there.
    # If B's copy won, it would undo those writes.
    reply = _migrate_once(keys, database, source, target, replace=False)
    if isinstance(reply, ResponseError) and "BUSYKEY" in reply.message:
        duplicates = _compare_duplicates(keys, source.connection, target.connection)
        different = [key for key, is_equal in duplicates.items() if not is_equal]
        if different and not discard_hidden:
            used, hidden = (target, source) if is_stray else (source, target)
            raise MigrationFailed(
                f"{len(different)} keys of slot {slot} have different values on {source.address} and "
                f"{target.address}: {', '.join(map(repr, different[:5]))}. Clients get the values from {used.address}. "
                f"To keep those, run `fix --discard-hidden-copies`. To keep the value from {hidden.address} instead, "
                "delete the key through any client first"
            )
        for key in duplicates if is_stray else ():
            if isinstance(deleted := source.connection.pipeline([("ASKING",), ("DEL", key)])[1], ResponseError):
                raise NodeRefused(source.address, f"DEL of its stray copy of {key!r}", deleted.message)
        reply = _migrate_once(keys, database, source, target, replace=not is_stray)
    if isinstance(reply, ResponseError):
        raise NodeRefused(source.address, f"MIGRATE of slot {slot} to {target.address}", reply.message)


def _migrate_once(keys: Sequence[bytes], database: int, source: Member, target: Member, *, replace: bool) -> object:
    command: list[bytes | str | int] = [
        "MIGRATE",
        target.address.host,
        target.address.port,
        "",
        database,
        MIGRATE_TIMEOUT_MS,
    ]
    if replace:
        command.append("REPLACE")
    command += _credentials(source.connection.access)
    return source.connection.pipeline([[*command, "KEYS", *keys]], CALL_TIMEOUT_MS)[0]


def _credentials(access: Access) -> list[str]:
    if access.password is None:
        return []
    if access.username == "default":
        return ["AUTH", access.password]
    return ["AUTH2", access.username, access.password]


def _compare_duplicates(keys: Sequence[bytes], source: AdminConnection, target: AdminConnection) -> dict[bytes, bool]:
    """Return whether the values are equal, for each key that both nodes have."""
    from ..admin.values import is_same_payload  # The value types are slow to import, and rarely needed.

    duplicates = {}
    for key in keys:
        ours = source.pipeline([("ASKING",), ("DUMP", key)])[1]
        # The failed MIGRATE still moved the keys without a conflict. A migrating source answers ASK for those.
        if ours is None or isinstance(ours, AskError):
            continue
        theirs = target.pipeline([("ASKING",), ("DUMP", key)])[1]
        if theirs is not None:
            duplicates[key] = isinstance(ours, bytes) and isinstance(theirs, bytes) and is_same_payload(ours, theirs)
    return duplicates
