"""SCAN over all primaries, one shard after another.

A key that exists throughout the scan is returned at least once, unless its slot migrates during the scan. A cursor is
valid on one node only, so a shard whose primary changes is scanned again from the start.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..protocol.errors import ClientError
from ..protocol.resp import Argument, encode_command
from ..transport.socket_stream import Address
from .operations import Operation, Operations
from .routing import Nodes, Request


def scan_options(match: Argument | None, count: int | None, type_name: str | None) -> list[Argument]:
    """Return the arguments of SCAN that follow the cursor."""
    named = ((b"MATCH", match), (b"COUNT", count), (b"TYPE", type_name))
    return [word for name, value in named if value is not None for word in (name, value)]


class ScanState:
    """The position of a scan. `done` is true after the last page."""

    def __init__(self, operations: Operations, options: Sequence[bytes], nodes: Nodes | None = None) -> None:
        self.done = False
        self._nodes = nodes
        self._operations = operations
        self._options = options
        self._remaining: list[int | Address] | None = None
        """One slot of each remaining shard, or the remaining explicit targets."""
        self._cursor: Any = b"0"
        self._address: Address | None = None

    def next_page(self) -> Operation[list[Any]]:
        """Return the next page of keys, which may be empty."""
        operations = self._operations
        if self._remaining is None:
            yield from operations.refresh_nodes()
            router, nodes = operations.router, self._nodes
            found = router.slots.one_slot_of_each_shard() if nodes is None else router.addresses(nodes)
            self._remaining = list(reversed(found))
        if not self._remaining:
            self.done = True
            return []
        target = self._remaining[-1]
        slot, fixed = (target, None) if isinstance(target, int) else (None, target)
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
            self._remaining.pop()
            self.done = not self._remaining
        return list(keys)
