"""Delete the keys of slots that this node does not own, in short time slices.

A key is deleted only while another live primary claims its slot and no incoming job is filling it. The deletions are
replicated as DEL commands of bounded size.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice

import trio

from ...execution.blocking import Blocking
from ...execution.context import NodeContext
from ...host.clock import start_time_slice
from ...networking.reactor import Reactor
from ..cluster import Cluster

TIME_SLICE_NS = 2_000_000
KEYS_PER_DEL = 64
UNDECIDED_INTERVAL_SECONDS = 0.05
"""How often to recheck slots whose owner is missing, has failed or has not announced its claim."""


@dataclass(eq=False)
class SlotPurge:
    """The queue of slots to purge, and the task that works through it."""

    context: NodeContext
    blocking: Blocking
    reactor: Reactor
    cluster: Cluster
    on_progress: Callable[[], None]

    def __post_init__(self) -> None:
        self._slots: dict[int, None] = {}
        self._wake = trio.Event()

    def add(self, slots: Iterable[int]) -> None:
        """Queue the slots that have keys. Their owner is checked again before each deletion."""
        count = self.context.keyspace.count_in_slot
        self._slots.update((slot, None) for slot in slots if count(slot))
        if self._slots:
            self._wake.set()

    def clear(self) -> None:
        """Empty the queue."""
        self._slots.clear()

    @property
    def is_active(self) -> bool:
        """Whether any slot is queued."""
        return bool(self._slots)

    def has_pending(self, slots: Sequence[int]) -> bool:
        """Return whether any of `slots` is still queued."""
        return bool(self._slots) and any(slot in self._slots for slot in reversed(slots))  # Purged last.

    def run_slice(self) -> bool:
        """Delete keys for up to TIME_SLICE_NS, and return whether there were any."""
        if self.context.state.is_loading or self.context.expiry_rule.is_halted:
            # The load restores its file's replication offset, so a partial sync would never repair a deletion.
            return False
        if self.blocking.pauses.is_offset_final:
            return False
        cluster, keyspace = self.cluster, self.context.keyspace
        has_time = start_time_slice(TIME_SLICE_NS)
        removed = False
        for slot in [*self._slots]:
            while database := next((each for each in keyspace.databases if len(each.keys_in_slot(slot))), None):
                if not cluster.is_foreign(slot):
                    break
                keys = [*islice(database.keys_in_slot(slot), KEYS_PER_DEL)]
                for key in keys:
                    database.drop(key, 1, b"")  # No keyspace event, because the key still exists elsewhere.
                self.context.journal.append(database.index, [b"DEL", *keys])
                removed = True
                if not has_time():
                    return True
            if database is None or cluster.is_ours(slot):
                del self._slots[slot]
        return removed

    async def run(self) -> None:
        """Purge queued slots until cancelled."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            while self._slots:
                removed = self.reactor.batch(self.run_slice)
                self.on_progress()
                await trio.sleep(0 if removed else UNDECIDED_INTERVAL_SECONDS)
