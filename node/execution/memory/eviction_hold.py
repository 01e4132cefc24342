"""The rule that a node evicts only for what applications add, and shrinks to `maxmemory` only when told to.

A tool cannot know that its step fits, because other steps and index builds change the memory after it has looked:

1. `reshard` finds that the keys fit. 2. `apply` finds that the target fits into a lower limit. 3. The keys arrive.

Nor can a node know why the data that it has loaded or replicated is too large:

1. A replica is down. 2. `restore` overfills its primary. 3. The replica catches up. 4. It is promoted.

So a hold begins with a step, a tighter limit, a promotion or the start of a cluster node. Nothing about it is saved or
replicated. If the data turns out not to fit, the node's size becomes its limit.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from ...host.allocated import LibraryMemory
from ..client import Client
from ..context import NodeContext

LIMIT_SETTINGS: Final = frozenset({"maxmemory", "maxmemory-policy"})

FULL_SHARE: Final = 100
FULL_MIN_BYTES: Final = 256 << 10
"""A node is merely full if it is within 1/100 of its limit, or within this many bytes."""

OVERRUN_SHARE: Final = 20
"""Background work may exceed the limit by 1/20, so that a full node or its replica can rebuild the indexes it had."""


class Phase(Enum):
    """`begin` leads to the first phase and `end` to the last. `review` moves only forward."""

    RECEIVING = auto()
    """Keys are arriving. Nothing is evicted, and writes get OOM over `maxmemory`."""
    SETTLING = auto()
    """The size is not known yet. Only added keys cause eviction, and writes get OOM beyond the overrun."""
    RAISED = auto()
    """The data did not fit. Added keys cause eviction, and so does growth beyond the raised limit."""
    OFF = auto()


class EvictionHold:
    """How far a node may stay over `maxmemory`.

    Args:
        is_receiving: Returns whether keys are being loaded or migrated to this node.
        is_settling: Returns whether the node's size may still change without a write, as by indexing.

    Attributes:
        tools: The connections of the tools whose steps are running.
        raised_limit_bytes: The limit that replaces `maxmemory` in the phase RAISED, and otherwise 0.
    """

    def __init__(self, context: NodeContext, is_receiving: Callable[[], bool], is_settling: Callable[[], bool]) -> None:
        self.tools: set[Client] = set()
        # A standalone server's config file is as direct an order to shrink as CONFIG SET.
        self.phase = Phase.RECEIVING if context.config.cluster_enabled else Phase.OFF
        self.raised_limit_bytes = 0
        self._keyspace, self._expiry_rule = context.keyspace, context.expiry_rule
        self._is_receiving, self._is_settling = is_receiving, is_settling
        self._received_keys = 0
        self._reviewed_dirty: int | None = None

    def begin(self, tool: Client | None = None) -> None:
        """Put eviction on hold, for at least as long as `tool` stays connected."""
        self._become(Phase.RECEIVING)
        if tool is not None:
            self.tools.add(tool)

    def end(self) -> None:
        """Let the node shrink to `maxmemory`, unless a step is running."""
        self._become(Phase.RECEIVING if self._is_step_running() else Phase.OFF)

    def _become(self, phase: Phase) -> None:
        self.phase, self.raised_limit_bytes, self._reviewed_dirty = phase, 0, None

    def is_active(self) -> bool:
        """Return whether growth must not cause eviction."""
        if self._expiry_rule.is_importing:
            self.begin()
        return self.phase in _ACTIVE

    def review(self, limit_bytes: int, measure_over_bytes: Callable[[], int]) -> None:
        """Move on as far as possible."""
        if self.phase is Phase.RECEIVING and not self._is_step_running() and not self._is_receiving():
            self.phase, self._received_keys = Phase.SETTLING, self._count_keys()
        # While a library loads, its reserve would make the data seem to fit.
        if self.phase not in _COUNTING or self._is_settling() or LibraryMemory.reserved_bytes:
            return
        if (over_bytes := measure_over_bytes()) <= _margin_bytes(limit_bytes):
            self._become(Phase.OFF)
            self._reviewed_dirty = self._keyspace.dirty
        elif self.phase is Phase.SETTLING and not self.count_added_keys():  # Those are evicted first.
            self.phase, self.raised_limit_bytes = Phase.RAISED, limit_bytes + over_bytes
            self._reviewed_dirty = self._keyspace.dirty

    def allowance_bytes(self, limit_bytes: int) -> int:
        """Return by how much the node may exceed `maxmemory` before it evicts or rejects writes."""
        if self.phase is Phase.SETTLING:
            return limit_bytes // OVERRUN_SHARE
        # Until the first write, a full node must not evict for its margin, or for the connection of a tool.
        idle_bytes = 2 * _margin_bytes(limit_bytes) if self._keyspace.dirty == self._reviewed_dirty else 0
        return max(0, self.raised_limit_bytes - limit_bytes) + idle_bytes

    def count_added_keys(self) -> int:
        """Return how many keys a node over `maxmemory` must evict to have no more than it received."""
        # A limit in bytes alone would ratchet up: 1. A promoted replica has some overhead, which becomes part of its
        # limit. 2. The overhead is freed, and new keys take its place. 3. The next replica has them, and its overhead.
        if self.phase not in _COUNTING or self._is_step_running():
            return 0
        return max(0, self._count_keys() - self._received_keys)

    def _count_keys(self) -> int:
        return sum(database.size for database in self._keyspace.databases)

    def _is_step_running(self) -> bool:
        return bool(self.tools) or self._expiry_rule.is_importing


_ACTIVE: Final = Phase.RECEIVING, Phase.SETTLING
_COUNTING: Final = Phase.SETTLING, Phase.RAISED


def _margin_bytes(limit_bytes: int) -> int:
    return max(limit_bytes // FULL_SHARE, FULL_MIN_BYTES)
