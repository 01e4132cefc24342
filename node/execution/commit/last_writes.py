"""Find out whether a read could reveal a write that is not committed yet, as MemoryDB's key tracker does."""

from collections.abc import Callable
from typing import Final
from zlib import crc32

from ...protocol.parser import RequestParser
from ...storage.journal.backlog import Backlog
from ..client import Client
from ..command import CHECK_STATUS, Command
from ..context import NodeContext
from ..dispatch.dispatcher import Dispatcher

TABLE_SIZE: Final = 1 << 14
"""Keys with the same hash share an entry, so a read may wait for a write to another key."""
INDEXED_MAX_BYTES: Final = 8 << 20
"""A longer stretch of the journal counts as a write to every key, because parsing it would stall the node."""

_CHANGES_NO_KEY: Final = frozenset({b"PING", b"REPLCONF", b"SELECT", b"MULTI", b"EXEC", b"PUBLISH", b"SPUBLISH"})


class LastWrites:
    """A fixed table with the offset of the last write to each key.

    The table is filled from the journal, and only once a read asks. So it misses no kind of write, such as an expiry
    or an eviction, and writers do not pay for it.
    """

    def __init__(self, context: NodeContext, dispatcher: Dispatcher, get_backlog: Callable[[], Backlog | None]) -> None:
        self._journal = context.journal
        self._commands = context.table
        self._dispatcher = dispatcher
        self._get_backlog = get_backlog
        self._offsets = [0] * TABLE_SIZE
        self._indexed_offset = self._journal.offset
        self._keyless_offset = self._journal.offset
        """That of the last write which may have changed any key."""

    def on_read(self, client: Client, command: Command, args: list[bytes], began_offset: int) -> None:
        """Raise `Client.revealed_offset` for a command that has changed nothing, and has begun at `began_offset`."""
        if command.check_mask & CHECK_STATUS:
            return
        offset, committed = self._journal.offset, self._dispatcher.committed_offset
        origin = client if client.connection is not None else client.origin
        # A read appends to the journal when it deletes an expired key.
        if not command.reads_only_its_keys or began_offset != offset or origin.waiting_offset > committed:
            origin.revealed_offset = max(origin.revealed_offset, offset)
            return
        if self._indexed_offset != offset:
            self._index_journal()
        is_revealing = self._keyless_offset > committed and command.has_keys
        for position in (command.single_key,) if command.single_key else command.key_positions(args):
            key = args[position]
            if self._offsets[crc32(key) % TABLE_SIZE] > committed or (
                command.can_see_linked_keys and client.db.list_linked_keys(key)
            ):
                is_revealing = True
        if is_revealing:
            origin.revealed_offset = max(origin.revealed_offset, offset)

    def _index_journal(self) -> None:
        start, end = max(self._indexed_offset, self._dispatcher.committed_offset), self._journal.offset
        backlog, self._indexed_offset = self._get_backlog(), end
        if backlog is None or not backlog.holds(start + 1) or end - start > INDEXED_MAX_BYTES:
            self._keyless_offset = end
            return
        for args in RequestParser(INDEXED_MAX_BYTES).feed(backlog.read(start + 1, end - start)):
            if args[0].upper() not in _CHANGES_NO_KEY:
                command = self._commands.find_for_replay(args)
                positions = command.key_positions(args) if command is not None and command.changes_data else ()
                for position in positions:
                    self._offsets[crc32(args[position]) % TABLE_SIZE] = end
                if not positions:
                    self._keyless_offset = end
