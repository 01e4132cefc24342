"""Cursors, which hold the rest of a finished aggregation.

A cursor is stored on one primary. Its ID includes one of that node's slots, so that any node can find it. Its rows
no longer show which keys they came from, so it ends when its user's permissions change.
"""

from collections import deque
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgpack
from pyredis_cluster.node.modules.api import CommandError, Context, Database, Observer, create_random

from .. import catalog
from ..arguments import Arguments
from ..schema import Schema

CURSORS_MAX: Final = 128
"""For each user and index."""
CURSORS_MAX_BYTES: Final = 256 << 20
IDLE_MAX_MS: Final = 300_000

_MAXMEMORY_DIVISOR: Final = 10
"""Cursors may take a tenth of `maxmemory`, so that a reader cannot evict all keys."""
_SLOT_COUNT: Final = 1 << 14
_ID_LIMIT: Final = 10**14
"""Lua formats numbers with 14 digits."""
_ROW_OVERHEAD_BYTES: Final = 48


class CursorOptions(NamedTuple):
    page_size: int = 1000
    idle_ms: int = IDLE_MAX_MS

    @staticmethod
    def take(args: Arguments) -> CursorOptions:
        """Take `[COUNT count] [MAXIDLE milliseconds]`."""
        page_size, idle_ms = CursorOptions()
        while True:
            if args.accept("COUNT"):
                page_size = args.take_integer("COUNT", 1)
            elif args.accept("MAXIDLE"):  # redis-py multiplies seconds, so it may send a fraction.
                idle_ms = int(min(args.take_float("MAXIDLE", 1), IDLE_MAX_MS))
            else:
                return CursorOptions(page_size, idle_ms)


@dataclass
class _Cursor:
    permissions_id: object
    schema: Schema
    rows: deque[bytes]
    total: int
    options: CursorOptions
    size_bytes: int
    used_ms: int

    def belongs_to(self, context: Context, schema: Schema) -> bool:
        return self.permissions_id is context.permissions_id and self.schema.name == schema.name


def find_slot(cursor_id: int) -> int:
    return cursor_id % _SLOT_COUNT


class Cursors(Observer):
    """This node's cursors in one database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._open: dict[int, _Cursor] = {}

    def add(self, context: Context, index: bytes, slot: int, rows: list[Any], total: int, options: Any) -> int:
        """Store rows, and return the cursor's ID. Raise CommandError if that exceeds a limit."""
        schema, others = catalog.resolve(context, index), self._open.values()
        if sum(each.belongs_to(context, schema) for each in others) >= CURSORS_MAX:
            raise CommandError("Too many cursors allocated for index")
        packed = deque(map(msgpack.Packer().pack, rows))
        size_bytes = sum(map(len, packed)) + len(packed) * _ROW_OVERHEAD_BYTES
        existing_bytes = sum(each.size_bytes for each in others)
        if size_bytes + existing_bytes > CURSORS_MAX_BYTES:
            raise CommandError(f"Cursors would hold more than {CURSORS_MAX_BYTES >> 20} MB: read or delete others")
        context.check_memory(size_bytes, existing_bytes=_MAXMEMORY_DIVISOR * (existing_bytes + size_bytes) - size_bytes)
        cursor_id = 0
        while not cursor_id or cursor_id in self._open:
            cursor_id = create_random().randrange(_ID_LIMIT // _SLOT_COUNT) * _SLOT_COUNT + slot
        now_ms = self._database.monotonic_ms
        self._open[cursor_id] = _Cursor(
            context.permissions_id, schema, packed, total, CursorOptions(*options), size_bytes, now_ms
        )
        return cursor_id

    def read(self, context: Context, index: bytes, cursor_id: int, count: int) -> tuple[list[Any], int, int]:
        """Take `count` rows, or a page if that is 0. Also return the total, and the ID if the page is full."""
        if (cursor := self._find(context, index, cursor_id)) is None:
            raise CommandError(f"Cursor not found, id: {cursor_id}")
        count = count or cursor.options.page_size
        rows = [msgpack.unpackb(cursor.rows.popleft()) for _ in range(min(count, len(cursor.rows)))]
        cursor.used_ms = self._database.monotonic_ms
        if len(rows) < count:
            del self._open[cursor_id]
        return rows, cursor.total, cursor_id if len(rows) == count else 0

    def delete(self, context: Context, index: bytes, cursor_id: int) -> None:
        if self._find(context, index, cursor_id) is None:
            raise CommandError("Cursor does not exist")
        del self._open[cursor_id]

    def on_tick(self) -> None:
        self._open = {number: cursor for number, cursor in self._open.items() if self._is_valid(cursor)}

    on_metadata_changed = on_tick

    def _is_valid(self, cursor: _Cursor) -> bool:
        is_idle = self._database.monotonic_ms - cursor.used_ms > cursor.options.idle_ms
        return not is_idle and catalog.INDEX + cursor.schema.name in self._database.metadata

    def _find(self, context: Context, index: bytes, cursor_id: int) -> _Cursor | None:
        schema, cursor = catalog.resolve(context, index), self._open.get(cursor_id)
        if cursor is None or not cursor.belongs_to(context, schema):
            return None
        catalog.check_access(context, cursor.schema)  # The name may now be that of an index of other keys.
        return cursor if self._is_valid(cursor) else None
