"""Write one source shard's data to the target, atomically with the position in its replication stream.

The shard's slots are divided into lanes, one for each target primary. A lane's checkpoint is a key in one of its slots,
so it is persisted and replicated with the lane's data. CLUSTER IMPORTBATCH changes both in one transaction, and only if
the checkpoint is the one that we last saw. A batch therefore cannot be applied twice, or after one that was lost.
"""

import hashlib
import secrets
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import groupby
from typing import NamedTuple

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, SlotTags, pinned_slot_of, slot_ranges
from pyredis_cluster.node.scripting.functions import CHECKPOINT_PREFIX
from pyredis_cluster.node.storage.journal.optional import unwrap_optional
from pyredis_cluster.node.storage.keyspace.slots import key_slot
from pyredis_cluster.node.storage.types.base import Commands
from pyredis_cluster.node.storage.types.rewrite import rewrite_elements

from ..admin.connections import AdminConnection
from ..backup.layout import Layout
from ..backup.records import KeyGroup
from ..errors import NodeRefused, OperatorError
from ..resharding.slot_keys import each_database, slot_in
from .scan import scan_keys

BATCH_TIMEOUT_MS = 20_000.0
BATCH_MAX_BYTES = 4 << 20
"""A larger value or transaction is applied in several batches."""

_SLOT_TAGS = SlotTags()


class Position(NamedTuple):
    """A point in a replication stream, with the source database that is selected there."""

    replid: str
    offset: int
    database: int


def _checkpoint_key(slot: int) -> bytes:
    return b"%b{%b}" % (CHECKPOINT_PREFIX, _SLOT_TAGS[slot])


def _list_commands(group: KeyGroup) -> Commands:
    """Yield the commands that copy keys. A large value has a reserved name until it is complete."""
    # Under its own name, `abandon` would keep a part of the value. It deletes this name with the checkpoints.
    for is_split, entries in groupby(group.entries, group.is_split):
        if not is_split:
            yield from group._replace(entries=[*entries]).to_commands()
            continue
        for _, key, value, expiry_ms in entries:
            staging_key = _checkpoint_key(key_slot(key)) + b"{part}"
            yield from map(unwrap_optional, rewrite_elements(staging_key, value, expiry_ms if group.is_last else None))
            if group.is_last:
                yield [b"RENAME", staging_key, key]


def reject_reserved_keys(keys: Iterable[bytes]) -> None:
    """Raise OperatorError if a source's key could be mistaken for a checkpoint."""
    for key in keys:
        if key.startswith(CHECKPOINT_PREFIX):
            raise OperatorError(
                f"the source has the key {key.decode(errors='replace')!r}, but the importer reserves that prefix. "
                "Rename or delete the key."
            )


def _select(database: int) -> bytes:
    return encode_command([b"SELECT", b"%d" % database])


@dataclass(slots=True, eq=False)
class Lane:
    """The slots that one source shard and one target primary have in common.

    Attributes:
        database: The database of the checkpoint `key`.
        fingerprint: Identifies the slots of the lane and of its shard. Resharding either side changes it.
        checkpoint: The key's value: a nonce, the fingerprint and, if the lane is a complete copy, its position.
    """

    connection: AdminConnection
    database: int
    key: bytes
    fingerprint: str
    checkpoint: bytes = b""
    position: Position | None = None
    batch: list[bytes] = field(default_factory=list)
    selected: int | None = None
    """The database that `batch` has selected."""
    is_committing: bool = False

    def read_checkpoint(self) -> None:
        self.connection.call("SELECT", self.database)
        self.checkpoint = self.connection.call("GET", self.key) or b""
        match self.checkpoint.decode(errors="replace").split():
            case [_, self.fingerprint, replid, offset, database]:
                self.position = Position(replid, int(offset), int(database))

    def has_applied(self, offset: int) -> bool:
        return self.position is not None and self.position.offset >= offset

    def add(self, database: int, encoded: bytes) -> None:
        if database != self.selected:
            self.selected = database
            self.batch.append(_select(database))
        self.batch.append(encoded)

    def begin_commit(self, position: Position | None, *, is_resumable: bool = True) -> None:
        self.finish_commit()
        saved = position if position is not None and is_resumable else ()
        new = " ".join(map(str, (secrets.token_hex(8), self.fingerprint, *saved))).encode()
        self.connection.begin([("CLUSTER", "IMPORTBATCH", self.key, self.checkpoint, new, b"".join(self.batch))])
        self.checkpoint, self.position, self.batch, self.selected = new, position, [], None
        self.is_committing = True

    def finish_commit(self) -> None:
        if not self.is_committing:
            return
        self.is_committing = False
        (reply,) = self.connection.finish(BATCH_TIMEOUT_MS)
        if isinstance(reply, ResponseError):
            raise NodeRefused(self.connection.address, "a batch", reply.message)


class Destination:
    """The lanes of the source shard with `slots`. After any error, discard it and read the checkpoints again.

    Args:
        stack: Closes the connections.
    """

    def __init__(self, slots: Collection[int], target: Layout, stack: ExitStack) -> None:
        self.unsharded = target.unsharded
        self.database_count = int(target.shards[0].connection.call("CONFIG", "GET", "cluster-databases")[1])
        self.lanes: list[Lane] = []
        self.queued_bytes = 0
        self._by_slot: list[Lane | None] = [None] * SLOT_COUNT
        connections, shard_ranges = target.open_connections(stack), [*slot_ranges(slots)]
        for primary in target.shards:
            common = [slot for slot in target.slots_of(primary) if slot in slots]
            if (place := next(self._places_for_keys(common), None)) is None:
                continue
            database, slot = place
            shape = repr((shard_ranges, [*slot_ranges(common)], sorted(self.unsharded)))
            fingerprint = hashlib.sha256(shape.encode()).hexdigest()[:16]
            lane = Lane(connections[primary.node_id], database, _checkpoint_key(slot), fingerprint)
            lane.read_checkpoint()
            self.lanes.append(lane)
            for slot in common:
                self._by_slot[slot] = lane

    def _places_for_keys(self, slots: Sequence[int]) -> Iterator[tuple[int, int]]:
        """Yield the pairs of a database and one of `slots` that can hold a key."""
        for database in range(self.database_count):
            is_sharded = database not in self.unsharded
            yield from ((database, slot) for slot in slots if is_sharded or slot == pinned_slot_of(database))

    @property
    def positions(self) -> list[Position]:
        """The position of each lane, or none at all unless every lane is a complete copy."""
        found = [lane.position for lane in self.lanes if lane.position is not None]
        return found if len(found) == len(self.lanes) else []

    def add(self, database: int, slot: int, encoded: bytes, offset: int | None = None) -> None:
        """Queue a write, unless it ends at an `offset` that its lane has already passed."""
        lane = self._by_slot[slot]
        assert lane is not None
        if offset is None or not lane.has_applied(offset):
            lane.add(database, encoded)
            self.queued_bytes += len(encoded)

    def copy(self, group: KeyGroup) -> None:
        """Send keys of a snapshot, and mark the copy as incomplete. A lane's next commit waits for the reply."""
        for lane, share in group.split(self._by_slot, self.unsharded).items():
            assert lane is not None
            size_bytes = 0
            for encoded in map(encode_command, _list_commands(share)):
                if size_bytes > BATCH_MAX_BYTES:
                    lane.begin_commit(None)
                    size_bytes = 0
                lane.add(group.database, encoded)
                size_bytes += len(encoded)
            lane.begin_commit(None)

    def commit(self, position: Position | None, *, is_resumable: bool = True) -> None:
        """Apply the queued writes, which lead to `position`.

        The checkpoints mark the copy as incomplete unless there is a position and it `is_resumable`.
        """
        self.queued_bytes = 0
        lanes = [lane for lane in self.lanes if position is None or not lane.has_applied(position.offset)]
        for lane in lanes:
            lane.begin_commit(position, is_resumable=is_resumable)
        for lane in lanes:
            lane.finish_commit()

    def delete_keys(self, only_database: int | None = None, offset: int | None = None) -> None:
        """Delete the shard's keys in the lanes that have not passed `offset`. Those count as incomplete meanwhile."""
        for lane in self.lanes:
            if offset is not None and lane.has_applied(offset):
                continue
            for database, keys in self._scan(lane, only_database):
                for key in keys:
                    if (database, key) != (lane.database, lane.key):
                        lane.add(database, encode_command([b"UNLINK", key]))
                if lane.batch:
                    lane.begin_commit(None)
                    lane.finish_commit()

    def list_keys(self) -> Iterator[tuple[int, bytes]]:
        """Yield the database and name of each key of the shard that the target has, apart from checkpoints. O(n)."""
        for lane in self.lanes:
            for database, keys in self._scan(lane, None):
                yield from ((database, key) for key in keys if not key.startswith(CHECKPOINT_PREFIX))

    def _scan(self, lane: Lane, only_database: int | None) -> Iterator[tuple[int, list[bytes]]]:
        with AdminConnection(lane.connection.address, lane.connection.access) as connection:
            for database in each_database(connection):
                for keys in scan_keys(connection) if only_database in (None, database) else ():
                    yield (
                        database,
                        [key for key in keys if self._by_slot[slot_in(database, key, self.unsharded)] is lane],
                    )
