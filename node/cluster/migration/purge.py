"""Delete the keys of slots that this node does not own, in short time slices.

A key is deleted only while another live primary claims its slot and no incoming job is filling it. The deletions are
replicated as DEL commands of bounded size.

Unless a migration has shown that another node has the keys, they are set aside first:
1. A owns a slot with keys. 2. An operator assigns the slot to B by force. 3. A's keys are the only copy.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

import trio

from ...execution.blocking import Blocking
from ...execution.context import NodeContext
from ...host.clock import start_time_slice
from ...networking.reactor import Reactor
from ...persistence.set_aside import SetAsideFiles
from ..cluster import Cluster

log = logging.getLogger("pyredis")

TIME_SLICE_NS = 2_000_000
KEYS_PER_DEL = 64
UNDECIDED_INTERVAL_SECONDS = 0.05
"""How often to recheck slots whose owner is missing, has failed or has not announced its claim."""
SAVE_PAUSE_MIN_SECONDS, SAVE_PAUSE_MAX_SECONDS = 1, 8
"""The pause after a save doubles between these limits, so that slots that are lost one by one share a few files."""


@dataclass(eq=False)
class SlotPurge:
    """The queue of slots to purge, and the two tasks that work through it."""

    context: NodeContext
    blocking: Blocking
    reactor: Reactor
    cluster: Cluster
    set_aside: SetAsideFiles
    on_progress: Callable[[], None]

    def __post_init__(self) -> None:
        self._slots: dict[int, None] = {}
        self._unsaved: set[int] = set()
        self._saving: set[int] = set()
        self._wake = trio.Event()
        self._wake_saver = trio.Event()
        self._save_error = ""

    def add(self, slots: Iterable[int]) -> None:
        """Queue slots whose keys another node has. Their owner is checked again before each deletion."""
        count = self.context.keyspace.count_in_slot
        self._slots.update((slot, None) for slot in slots if count(slot))
        if self._slots:
            self._wake.set()

    def add_lost(self, slots: Iterable[int]) -> None:
        """Queue slots whose keys may exist nowhere else, and so must be set aside."""
        if lost := [*filter(self.context.keyspace.count_in_slot, slots)]:
            self._unsaved.update(lost)
            self._wake_saver.set()
            self.add(lost)

    def clear(self) -> None:
        """Empty the queue."""
        self._slots.clear()
        self._unsaved.clear()
        self._saving.clear()

    @property
    def save_error(self) -> str:
        """Why the keys of lost slots cannot be set aside, if so."""
        return self._save_error if self._unsaved or self._saving else ""

    @property
    def is_active(self) -> bool:
        """Whether any slot is queued."""
        return bool(self._slots)

    def has_pending(self, slots: Sequence[int]) -> bool:
        """Return whether any of `slots` is still queued."""
        return bool(self._slots) and any(slot in self._slots for slot in reversed(slots))  # Purged last.

    def has_copy(self, slot: int) -> bool:
        """Return whether `slot` is queued, and its keys are on another node or have been set aside."""
        return slot in self._slots and slot not in self._unsaved and slot not in self._saving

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
                if not (cluster.is_foreign(slot) and self.has_copy(slot)):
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
                self._unsaved.discard(slot)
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

    async def run_saves(self) -> None:
        """Set aside the keys of lost slots until cancelled."""
        while True:
            await self._wake_saver.wait()
            self._wake_saver = trio.Event()
            pause_seconds = SAVE_PAUSE_MIN_SECONDS
            while self._unsaved:
                if due := {*filter(self.cluster.is_foreign, self._unsaved)}:
                    await self._save(due)
                    await trio.sleep(pause_seconds)
                    pause_seconds = min(2 * pause_seconds, SAVE_PAUSE_MAX_SECONDS)
                else:
                    await trio.sleep(UNDECIDED_INTERVAL_SECONDS)

    async def _save(self, slots: set[int]) -> None:
        self._unsaved -= slots  # A slot that returns and is lost again meanwhile needs another save.
        self._saving = slots
        save = partial(self.set_aside.save_slots_in_background, self.context.clock.real_unix_ms, sorted(slots))
        try:
            while self._saving and (self.context.state.is_loading or not self.reactor.batch(save)):
                await trio.sleep(UNDECIDED_INTERVAL_SECONDS)
        except OSError:
            self._save_error = self.set_aside.error
            log.warning("Keeping the keys of slots that another node owns. Saving them failed: %s", self._save_error)
            self._unsaved |= self._saving & self._slots.keys()
        else:
            self._save_error = ""
        self._saving = set()
