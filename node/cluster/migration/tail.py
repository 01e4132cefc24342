"""The writes to migrating slots that follow their snapshot."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from pyredis_cluster.client.protocol.resp import encode_command

from ...execution.command import CommandTable
from ...storage.journal.optional import unwrap_optional
from ...storage.keyspace.database import Database
from ...storage.keyspace.slots import key_slot, slot_flags
from .snapshot import PIPELINE_BYTES, Pipeline

_FLUSHES = frozenset({b"FLUSHALL", b"FLUSHDB"})


class JournalTail:
    """A journal subscriber that queues the entries that concern some slots.

    A command reads and writes keys of one slot only, so it has the same effect on the target as it had here.
    MULTI and EXEC are dropped: no client sees the slots on the target before the last entry has been applied.

    Args:
        on_data: Called when the queue is no longer empty, and then after each PIPELINE_BYTES.
        on_flush: Called for FLUSHDB and FLUSHALL, which cannot be forwarded.
    """

    def __init__(
        self,
        databases: Sequence[Database],
        slots: Iterable[int],
        table: CommandTable,
        on_data: Callable[[], None],
        on_flush: Callable[[], None],
    ) -> None:
        self.written_bytes = self._popped_bytes = 0
        self._databases = databases
        self._is_moving = slot_flags(slots)
        self._table = table
        self._single_key_writes = table.single_key_writes()
        self._on_data = on_data
        self._on_flush = on_flush
        self._pipelines: deque[Pipeline] = deque()
        self._newest: list[bytes] = []
        """The commands that follow `_pipelines`."""
        self._full_at_bytes = PIPELINE_BYTES
        self._selected = -1

    @property
    def size_bytes(self) -> int:
        return self.written_bytes - self._popped_bytes

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        """Queue an entry if it concerns one of the slots. This runs for every write."""
        if args and args[0] in self._single_key_writes:
            key = args[1]
        else:
            unwrapped = unwrap_optional(args)
            if not (positions := self._find_keys(unwrapped)):
                if args and args[0].upper() in _FLUSHES:
                    self._on_flush()
                return
            key, data = unwrapped[positions[0]], data if unwrapped is args else encode_command(unwrapped)
        pinned_slot = self._databases[database].pinned_slot
        if not self._is_moving[key_slot(key) if pinned_slot is None else pinned_slot]:
            return
        was_empty = self.written_bytes == self._popped_bytes
        if database != self._selected:
            self._selected = database
            self._newest.append(encode_command([b"SELECT", b"%d" % database]))
            self.written_bytes += len(self._newest[-1])
        self._newest.append(data)
        self.written_bytes += len(data)
        if self.written_bytes >= self._full_at_bytes:
            self._end_pipeline()
            self._on_data()
        elif was_empty:
            self._on_data()

    def _find_keys(self, args: list[bytes]) -> list[int]:
        command = self._table.find_for_replay(args) if args else None
        return [] if command is None or "pubsub" in command.flags else command.key_positions(args)

    def _end_pipeline(self) -> None:
        self._pipelines.append(Pipeline(bytearray().join(self._newest), len(self._newest)))
        self._newest.clear()
        self._full_at_bytes = self.written_bytes + PIPELINE_BYTES

    def pop(self) -> Pipeline | None:
        """Return the oldest entries, or None if the queue is empty."""
        if not self.size_bytes:
            return None
        if not self._pipelines:
            self._end_pipeline()
        pipeline = self._pipelines.popleft()
        self._popped_bytes += len(pipeline.data)
        return pipeline

    def close(self) -> None:
        self._on_data = self._on_flush = lambda: None  # Break the reference cycle.
        self._pipelines.clear()
        self._newest.clear()
        self._popped_bytes = self.written_bytes
