"""SCAN over all primaries. A key that exists throughout the scan is returned at least once, or the scan raises.

A *pass* iterates over one node. Each page comes with the node's own list of its slots, and the pass covers the slots
that the node had at every page. Further passes follow the other slots to their new nodes.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce
from operator import or_
from typing import Any, Final

from pyredis_cluster.gossip.model.slot_set import ALL_SLOTS, mask_of, range_mask, slots_of

from ..protocol.errors import ClientError, ResponseError, TryAgainError, reply_error
from ..protocol.resp import Argument, encode_command, encode_commands, to_bytes
from ..transport.socket_stream import Address, Wire
from .effects import Sleep
from .operations import Operation, Operations
from .routing import Deployment, Next, Nodes, Request, Router, last_reply
from .slot_map import as_text

DEFAULT_COUNT: Final = 1000
"""With the server's default of 10, the list of slots would cost more than the keys."""
_INFO: Final = (b"INFO", b"server")
_SLOT_QUERIES: Final = ((b"CLUSTER", b"NODES"), (b"CLUSTER", b"INFO"))
"""CLUSTER SLOTS would show neither a half-moved slot nor a primary that has lost its data."""


def scan_options(match: Argument | None, count: int | None, type_name: str | None) -> list[Argument]:
    """Return the arguments of SCAN that follow the cursor."""
    named = ((b"MATCH", match), (b"COUNT", DEFAULT_COUNT if count is None else count), (b"TYPE", type_name))
    return [word for name, value in named if value is not None for word in (name, value)]


class _PageRequest(Request):
    """A SCAN, followed by commands that describe the node. Their replies, or errors, are in `details`."""

    __slots__ = ("details",)
    details: list[Any]

    def receive(self, replies: list[Any], router: Router, now_ms: float) -> Next:
        page, *self.details = replies
        return router.on_reply(self, page, now_ms)


@dataclass(slots=True)
class _Pass:
    """An iteration over one node. `parts` has the bits of `ScanState._pending` that it can still cover."""

    parts: int
    route: int
    """The slot that leads to the node, or its index among the explicit targets."""
    cursor: bytes = b"0"
    address: Address | None = None
    wire: Wire | None = None
    run_id: str = ""


class ScanState:
    """The position of a scan."""

    def __init__(self, operations: Operations, options: Sequence[bytes], nodes: Nodes | None = None) -> None:
        self._nodes = nodes
        self._operations = operations
        self._router = operations.router
        self._options = options
        self._targets: list[Address] = []
        self._pending: int | None = None
        """A bit for each slot that no pass has covered. Without slots to check, a bit for each server."""
        self._pass: _Pass | None = None
        self._slot_queries: Sequence[Sequence[bytes]] = ()
        """The commands that show a node's slots, if those can move."""
        self._futile_passes = 0
        self._waited_ms = 0.0

    @property
    def done(self) -> bool:
        return self._pending == 0

    def next_page(self) -> Operation[list[Any]]:
        """Return the next page of keys, which may be empty. Raises ClientError."""
        if self._pending is None:
            self._pending = yield from self._list_parts()
        if not self._pending:
            return []
        current = self._pass = self._pass or self._begin_pass(self._pending)
        request = yield from self._fetch(current)
        if not (yield from self._is_same_process(current, request)):
            current.parts = 0
        own = _read_own_slots(request.details) if self._slot_queries else 1 << current.route
        current.parts &= own
        current.cursor, current.wire = to_bytes(request.reply[0]), request.wire
        if not current.parts:
            self._pass = None
            yield from self._back_off()
            # Without full coverage, a slot may have no node. A working node and a new map must agree on that.
            if own and self._slot_queries:
                assigned = reduce(or_, map(_parse_slots, as_text(request.details[0]).splitlines()))
                shards = self._router.slots.shards
                self._pending &= assigned | mask_of(slot for slot, shard in enumerate(shards) if shard is not None)
            return []
        if current.cursor == b"0":
            self._pending &= ~current.parts
            self._pass, self._futile_passes, self._waited_ms = None, 0, 0.0
        return list(request.reply[1])

    def _list_parts(self) -> Operation[int]:
        yield from self._operations.refresh_nodes()
        slots = self._router.slots
        if self._nodes is not None:
            self._targets = self._router.addresses(self._nodes)
            return (1 << len(self._targets)) - 1
        if self._router.deployment is not Deployment.CLUSTER:
            return mask_of(slots.one_slot_of_each_shard())
        self._slot_queries = _SLOT_QUERIES
        return ALL_SLOTS  # The slot map may be from a node that is still joining.

    def _begin_pass(self, pending: int) -> _Pass:
        """Take the node with the most pending slots. In the order of slots, a scan would chase a reshard's target."""
        by_node: dict[Address, list[int]] = {}
        for slot in slots_of(pending if self._slot_queries else 0):
            if shard := self._router.slots.shards[slot]:
                by_node.setdefault(shard.primary, []).append(slot)
        return _Pass(pending, max(by_node.values(), key=len)[-1] if by_node else next(slots_of(pending)))

    def _fetch(self, current: _Pass) -> Operation[_PageRequest]:
        """Ask the node of a pass, which may be losing slots. Only if that fails, go by the slot map."""
        commands: list[Sequence[bytes]] = [(b"SCAN", current.cursor, *self._options), *self._slot_queries]
        if current.address is None:
            commands.append(_INFO)
        payload, part = encode_commands(commands), current.route
        for node in [self._targets[part]] if self._targets else dict.fromkeys([current.address, None]):
            request = _PageRequest(payload, slot=part, fixed=node, repeatable=True, count=len(commands))
            yield from self._operations.run([request])
            if not isinstance(request.reply, ClientError):
                return request
        raise request.reply

    def _is_same_process(self, current: _Pass, request: _PageRequest) -> Operation[bool]:
        """Return whether a page comes from the process that has issued its cursor. Another has other hash seeds."""
        if current.address is None:
            current.address, current.run_id = request.target, _parse_run_id(request.details[-1])
            return True
        if current.address != request.target:
            return False
        if current.wire is request.wire or (current.wire and not current.wire.has_ended()):
            return True
        info = Request(encode_command(_INFO), fixed=current.address, repeatable=True)
        yield from self._operations.run([info])
        return current.run_id != "" and current.run_id == _parse_run_id(info.reply)

    def _back_off(self) -> Operation[None]:
        """Wait after a pass that has covered nothing. The time that the caller takes between pages does not count."""
        self._futile_passes += 1
        options, pause_ms = self._router.options, self._router.backoff_ms(self._futile_passes)
        self._waited_ms += pause_ms
        if self._futile_passes > options.attempts_max or self._waited_ms > options.retry_timeout_ms:
            raise TryAgainError("TRYAGAIN The scan is incomplete, because a slot is still migrating or a shard is down")
        yield Sleep(pause_ms)
        yield from self._operations.refresh_nodes()


def _parse_run_id(info: Any) -> str:
    found = re.search(r"run_id:(\w+)", as_text(info))
    return found[1] if found else ""


def _read_own_slots(replies: list[Any]) -> int:
    """Return the slots of which a node has all keys, given its replies to `_SLOT_QUERIES`."""
    if isinstance(info := last_reply(replies[:2]), ResponseError):
        raise reply_error(
            f"{info.message}. scan_iter needs CLUSTER NODES and CLUSTER INFO to follow slots that move: "
            "allow them, or pass target_nodes='primaries' to scan without that guarantee"
        )
    # A primary that has restarted empty lists its slots until a replica has taken them over.
    if "cluster_state:fail" in as_text(info):
        return 0
    before, flag, after = as_text(replies[0]).partition(" myself,")
    line = before.rpartition("\n")[2] + flag + after.partition("\n")[0]
    return _parse_slots(line) & ~mask_of(map(int, re.findall(r"\[(\d+)->-", line)))


def _parse_slots(line: str) -> int:
    """Return the slots in a line of CLUSTER NODES."""
    ranges = (word.partition("-") for word in line.split()[8:] if not word.startswith("["))
    return sum(range_mask(int(first), int(last or first)) for first, _, last in ranges)
