"""SCAN over all primaries: one page at a time, shard after shard.

Redis's guarantee holds while no slot changes hands: a key that is there from start to end is returned at
least once. A shard whose primary changes is scanned again from its start, since a cursor is worth nothing
elsewhere. A slot that migrates during the scan may be missed or seen twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..protocol.errors import ClientError
from ..protocol.resp import Argument, encode_command, to_bytes
from ..transport.socket_stream import Address
from .operations import Operation, Operations
from .routing import Nodes, Request


def scan_options(match: Argument | None, count: int | None, type_name: str | None) -> list[bytes]:
    """scan_options(match, count, type_name) -> the arguments of SCAN after the cursor."""
    named = ((b"MATCH", match), (b"COUNT", count), (b"TYPE", type_name))
    return [word for name, value in named if value is not None for word in (name, to_bytes(value))]


class ScanState:
    """Where a scan stands. `done` after the last page."""

    def __init__(self, operations: Operations, options: Sequence[bytes], nodes: Nodes | None = None) -> None:
        self.done = False
        self._nodes = nodes
        self._operations = operations
        self._options = options
        self._places: list[int | Address] | None = None
        """A slot of each shard that is still to be scanned, or the nodes that were named."""
        self._cursor: Any = b"0"
        self._address: Address | None = None

    def next_page(self) -> Operation[list[Any]]:
        """next_page() -> some keys, maybe none. Raises ClientError."""
        operations = self._operations
        if self._places is None:
            yield from operations.refresh_nodes()
            router, nodes = operations.router, self._nodes
            found = router.slots.one_slot_of_each_shard() if nodes is None else router.addresses(nodes)
            self._places = list(reversed(found))
        if not self._places:
            self.done = True
            return []
        place = self._places[-1]
        slot, fixed = (place, None) if isinstance(place, int) else (None, place)
        payload = encode_command([b"SCAN", self._cursor, *self._options])
        request = Request(payload, slot=slot, fixed=fixed, repeatable=True)
        yield from operations.run([request])
        if isinstance(request.reply, ClientError):
            raise request.reply
        cursor, keys = request.reply
        if self._address not in (None, request.target):
            self._address, self._cursor = None, b"0"
            return []
        self._address = request.target
        self._cursor = cursor.encode() if isinstance(cursor, str) else cursor
        if self._cursor == b"0":
            self._address = None
            self._places.pop()
            self.done = not self._places
        return list(keys)
