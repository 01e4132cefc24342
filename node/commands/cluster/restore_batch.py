"""CLUSTER RESTOREBATCH, which stores a batch of keys from a slot migration, `import` or `restore`.

The journal gets ordinary commands in its place, so Redis can still replicate this node and load its AOF.
"""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from ...execution.client import CLIENT_MIGRATION, Client
from ...execution.dispatch.partial_writes import journal_keys
from ...persistence.rdb.batch import decode_batch
from ...persistence.rdb.load import load_entries
from ...persistence.rdb.reader import Entry
from ...protocol.errors import BUSY_KEY, CommandError, SyntaxError_
from ...protocol.reply import OK
from ...server.data_node import DataNode
from ...storage.codecs.errors import RdbFormatError
from ...storage.keyspace.expiry_rule import ExpiryPolicy
from ...storage.keyspace.slots import key_slot
from ...storage.types.rewrite import rewrite_key
from ..components import node_command
from .admin import require_cluster

RESTORE_BATCH: Final = "cluster|restorebatch"
NOT_SERVED: Final = CommandError("The batch has a key in a slot that is migrating or not served here", "TRYAGAIN")


@node_command(
    RESTORE_BATCH,
    arity=-3,
    flags="write denyoom admin noscript no_multi",
    categories="dangerous",
    since="9.0.0",
    group="cluster",
    event="restore",
)
def restore_batch(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER RESTOREBATCH batch [NX] -> OK

    An internal command for moving data in bulk. It stores the keys of a short RDB file as RESTORE with REPLACE would.
    They may be in different slots. With NX, a key that exists is rejected. If the batch or one of its keys is
    rejected, nothing is stored.
    Complexity: O(N) where N is the size of the batch
    """
    require_cluster(server)
    database, options = client.db, [arg.lower() for arg in args[3:]]
    if options not in ([], [b"nx"]):
        raise SyntaxError_
    try:
        by_key = decode_batch(args[2], database.index, client.config)
    except RdbFormatError as error:
        raise CommandError(f"The batch is corrupt: {error.reason}") from None
    _require_permission(client, by_key)
    _require_slots(server, client, by_key)
    if options and any(database.lookup_write(key) is not None for key in by_key):
        raise BUSY_KEY
    entries = [*by_key.values()]
    if client.db.keyspace.expiry_policy is ExpiryPolicy.DELETE:
        now_ms = client.clock.unix_ms
        entries = [entry for entry in entries if entry[3] is None or entry[3] > now_ms]
    replaced = {key for key in by_key if key in database.slots[key_slot(key)]}
    deleted = replaced.difference(entry[1] for entry in entries) if replaced else ()
    try:
        for key in replaced:
            database.drop(key, event=b"del" if key in deleted else b"")
        load_entries(client.db.keyspace, entries)
        for key in deleted:
            client.context.journal.append(database.index, [b"UNLINK", key])
        if client.context.journal.active:
            _journal_entries(client, entries, replaced)
    except Exception:
        journal_keys(client, RESTORE_BATCH, [database], by_key)
        raise
    if entries or deleted:
        client.propagate_as()
    return OK


def _require_permission(client: Client, keys: Collection[bytes]) -> None:
    dispatcher = client.dispatcher
    if client.user.is_unrestricted:
        return
    restore = client.context.table.original[b"restore"]
    for key in keys:
        if (denial := dispatcher.check_permissions(client, restore, [b"RESTORE", key, b"0", b""])) is not None:
            raise denial


def _require_slots(server: DataNode, client: Client, keys: Collection[bytes]) -> None:
    database = client.db
    slots = map(key_slot if database.pinned_slot is None else database.slot_of, keys)
    if imported := server.migrations.slots_sent_by(client):
        if not imported.issuperset(slots):
            raise CommandError("The batch has a key outside the slots of this migration")
    elif database.served is None or not all(map(database.served.__getitem__, slots)):
        raise NOT_SERVED


def _journal_entries(client: Client, entries: list[Entry], replaced: Collection[bytes]) -> None:
    journal, index = client.context.journal, client.db.index
    # Transactions are slow to replay, and the keys of an unfinished migration or import are discarded anyway.
    needs_transactions = not client.flags & CLIENT_MIGRATION
    pairs_by_slot: defaultdict[int, list[bytes]] = defaultdict(list)
    for _, key, value, expiry_ms in entries:
        if type(value) is not bytes:
            commands = [[b"UNLINK", key]] if key in replaced else []
            commands += rewrite_key(key, value, expiry_ms)
            if needs_transactions:
                journal.begin()
            for args in commands:
                journal.append(index, args)
            if needs_transactions:
                journal.commit()
        elif expiry_ms is None:
            pairs_by_slot[key_slot(key)] += key, value
        else:
            journal.append(index, [b"SET", key, value, b"PXAT", b"%d" % expiry_ms])
    for pairs in pairs_by_slot.values():
        journal.append(index, [b"MSET", *pairs])
