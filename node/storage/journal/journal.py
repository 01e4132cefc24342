"""The journal: the ordered stream of write commands that replicas, the AOF and slot migrations consume.

An entry is appended once, after its command has run and before the reply is sent. The entries of a transaction are held
back until it ends. Without subscribers nothing is encoded and the offset does not advance, as in Redis without a
backlog.

If an entry cannot be appended, the process exits. Otherwise it would hold a write that no copy has.
"""

from collections.abc import Mapping
from typing import Protocol

from ...host.internal_errors import panic
from ...native.binding import overridden_in_c
from ...protocol.reply import encode_message
from .epoch import DataEpoch
from .open_slots import OpenSlots

RECORD = b"RECORD"
"""`REPLCONF GETACK * RECORD value` carries a cluster member's record (address, role, slots), encoded as on the bus."""
RECORD_AUX = b"cluster-record"
_FAILURE = "a write cannot be journaled"
_PARTIAL_AUX = b"pyredis-partial-transaction"
_LOCAL_WRITES_AUX = b"pyredis-local-writes"


def record_entry(record: bytes) -> list[bytes]:
    return [b"REPLCONF", b"GETACK", b"*", RECORD, record]


class Subscriber(Protocol):
    """A consumer of the journal."""

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        """Receive the next entry, encoded as `data`. `offset` is the offset after it. Must not block."""


class Journal:
    """Encodes writes and passes them to the subscribers. `offset` counts the encoded bytes."""

    __slots__ = (
        "_depth",
        "active",
        "database",
        "epoch",
        "frozen",
        "has_local_writes",
        "has_partial_transaction",
        "held",
        "offset",
        "open_slots",
        "record",
        "subscribers",
    )

    def __init__(self) -> None:
        self.offset = 0
        self.database = -1
        """The database that the stream has selected. -1 forces a SELECT before the next entry."""
        self.subscribers: list[Subscriber] = []
        self.active = False
        self.frozen = False
        """Whether local writes are ignored. A replica's stream comes only from its primary, by `append_raw`."""
        self.held: list[tuple[int, list[bytes]]] | None = None
        """The entries of the open transaction, or None outside of one."""
        self._depth = 0
        self.open_slots = OpenSlots()
        self.epoch = DataEpoch()
        self.record = b""
        """The last RECORD. It shows which slots the shard had after its last move of slots."""
        self.has_partial_transaction = False
        """Whether this replica failed within a transaction. Until a full sync, it serves no data and is not intact."""
        self.has_local_writes = False
        """Whether this copy may have writes that the stream lacks: from clients of a replica, or an unchecked AOF."""

    def state_entries(self) -> list[list[bytes]]:
        """Return the entries that recreate the replicated state outside the keyspace."""
        records = [record_entry(self.record)] if self.record else []
        return self.open_slots.entries() + self.epoch.entries() + records

    def to_aux(self) -> dict[bytes, bytes]:
        """Return that state as AUX fields for a snapshot."""
        marks = {_PARTIAL_AUX: self.has_partial_transaction, _LOCAL_WRITES_AUX: self.has_local_writes}
        aux = self.open_slots.to_aux() | self.epoch.to_aux() | {name: b"1" for name in marks if marks[name]}
        return aux | {RECORD_AUX: self.record} if self.record else aux

    def load_aux(self, aux: Mapping[bytes, bytes]) -> None:
        """Replace that state with a snapshot's."""
        self.open_slots.load_aux(aux)
        self.epoch.load_aux(aux)
        self.record = aux.get(RECORD_AUX, b"")
        self.has_partial_transaction = _PARTIAL_AUX in aux
        self.has_local_writes = _LOCAL_WRITES_AUX in aux

    def set_frozen(self, frozen: bool) -> None:
        if frozen and self.held:
            # REPLICAOF inside a transaction: the earlier writes still belong to this node's history.
            entries, self.held = self.held, None
            self._emit_all(entries)
            self.held = []
        self.frozen = frozen
        self.active = bool(self.subscribers) and not frozen

    def subscribe(self, subscriber: Subscriber) -> None:
        """Send all future entries to `subscriber`, starting with a SELECT."""
        self.subscribers.append(subscriber)
        self.active = not self.frozen
        self.database = -1

    def unsubscribe(self, subscriber: Subscriber) -> None:
        """Remove `subscriber` if it is subscribed."""
        # Build a new list, because this can be called while the old one is being iterated.
        self.subscribers = [other for other in self.subscribers if other is not subscriber]
        self.active = bool(self.subscribers) and not self.frozen

    @overridden_in_c("journal_append")
    def append(self, database: int, args: list[bytes]) -> None:
        """Append a command that has run in `database`."""
        if not self.active:
            return
        try:
            if self.held is not None:
                self.held.append((database, args))
                return
            if database != self.database:
                self.database = database
                self._emit(database, [b"SELECT", b"%d" % database])
            self._emit(database, args)
        except Exception:
            panic(_FAILURE)

    def append_all(self, database: int, commands: list[list[bytes]]) -> None:
        """Append commands as one transaction."""
        if len(commands) == 1:
            self.append(database, commands[0])
            return
        self.begin()
        for args in commands:
            self.append(database, args)
        self.commit()

    def _panic(self, error: BaseException) -> None:
        """Exit because the C version of `append` has failed."""
        try:
            raise error
        except Exception:
            panic(_FAILURE)

    def begin(self) -> None:
        """Start a transaction, which may be nested."""
        if self._depth == 0:
            self.held = []
        self._depth += 1

    def commit(self) -> None:
        """End a transaction. The outermost one emits its entries, in MULTI/EXEC if there are several."""
        assert self._depth, "commit without begin"
        self._depth -= 1
        if self._depth == 0:
            entries, self.held = self.held, None
            if entries and self.active:
                self._emit_all(entries)

    def discard(self) -> None:
        """Drop the entries of the open transaction, because the server is shutting down in the middle of it."""
        if self.held is not None:
            self.held = []

    def _emit_all(self, entries: list[tuple[int, list[bytes]]]) -> None:
        try:
            if len(entries) > 1:
                self.append(self.database, [b"MULTI"])
            for database, args in entries:
                self.append(database, args)
            if len(entries) > 1:
                self.append(self.database, [b"EXEC"])
        except Exception:  # An allocation can also fail between two entries.
            panic(_FAILURE)

    def append_control(self, args: list[bytes]) -> None:
        """Append PING or REPLCONF GETACK, which need no SELECT."""
        if self.active:
            self._emit(self.database, args)

    def append_raw(self, data: bytes) -> None:
        """Pass on a part of the primary's stream unchanged."""
        self.database = -1
        self._emit(-1, [], data)

    def _emit(self, database: int, args: list[bytes], data: bytes | None = None) -> None:
        try:
            if data is None:
                data = encode_message(args)
            self.offset += len(data)
            for subscriber in self.subscribers:
                subscriber.journal_entry(data, self.offset, database, args)
        except Exception:
            panic(_FAILURE)
