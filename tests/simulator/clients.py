"""The commands of a simulated host's clients, and the replies that sync mode holds (`node.cluster.held_output`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from .journal import Entry, Value, keys_in
from .prng import Prng

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore

    from .cluster import Simulation
    from .hosts import SimNode

LARGE_WRITE_SHARE: Final = 0.03
LARGE_WRITE_BYTES: Final = 1000
"""Other entries have one byte, so a discarded tail can end at a higher offset than much later data."""


@dataclass(slots=True)
class _Batch:
    """A reply that is held until `offset` is committed. See `History` for `required` and `period`."""

    offset: int
    created_ms: float
    ran_at_ms: float
    keys: list[int]
    values: list[Value]
    required: list[Value]
    period: int


class Clients:
    """Runs commands, each of which reads or writes all keys that the host serves."""

    def __init__(self, simulation: Simulation, host: SimNode, rng: Prng) -> None:
        self._simulation = simulation
        self._host = host
        self._rng = rng
        self.are_active = self.are_writing = True
        self.large_write_share = LARGE_WRITE_SHARE
        self.has_too_few_replicas = False
        self._batches: list[_Batch] = []
        self._holds_replies = self._could_commit = False
        self._committed_offset = 0
        self._keys: tuple[int, list[int]] = (0, [])

    def run(self, is_write: bool) -> None:
        if self.are_active:
            self.run_command(is_write and self.are_writing)

    def run_command(self, is_write: bool) -> None:
        """Run a command unless the host rejects it. A write that is not allowed now becomes a read."""
        host, core = self._host, self._host.core
        if core is None or not host.is_serving():
            return
        slots = host.readable_slots(core)
        if slots != self._keys[0]:
            self._keys = slots, keys_in(slots)
        keys = self._keys[1]
        if keys and is_write and host.accepts_writes() and not slots & host.held:
            self._write(keys)
        if keys and self._simulation.config.sync_durability:
            self._answer(keys)

    def _write(self, keys: list[int]) -> None:
        host, ledger = self._host, self._simulation.ledger
        is_large = self._rng.random() < self.large_write_share
        entry = Entry(host.head, LARGE_WRITE_BYTES if is_large else 1)
        entry.values = values = entry.values.copy()
        for key in keys:
            values[key] = Value(values[key], ledger.loss_count)
        host.append(entry)
        ledger.on_write(host, keys)

    # Sync mode

    def on_durability_changed(self, core: ClusterCore) -> None:
        leadership = core.leadership
        if core.durability.is_sync and core.myself.is_primary and not leadership.halt_reason:
            sync_set = leadership.chosen or core.durability.set_of(core.myself)
            replicas = len(sync_set.in_sync_ids()) - 1 if sync_set is not None else 0
            has_too_few = replicas < core.config.min_sync_replicas
            if has_too_few and not self.has_too_few_replicas and self._committed_offset < self._host.head.offset:
                self.discard_replies()
            self._holds_replies, self.has_too_few_replicas = True, has_too_few
        else:
            self.reset()  # Async mode would send the held replies, but it promises nothing.
        if leadership.can_commit() and not self._could_commit:
            self._simulation.at(self._simulation.now_ms, self.run, True)  # A client has been retrying.
        self._could_commit = leadership.can_commit()

    def discard_replies(self) -> None:
        self._batches.clear()

    def reset(self) -> None:
        self.discard_replies()
        self._holds_replies = self.has_too_few_replicas = self._could_commit = False
        self._committed_offset = 0

    def _answer(self, keys: list[int]) -> None:
        head, history, now_ms = self._host.head, self._simulation.history, self._simulation.now_ms
        period = -1 if history.is_suspended else history.period
        batch = _Batch(head.offset, self._host.clock(), now_ms, keys, head.values, history.latest, period)
        if self._holds_replies:
            self._batches.append(batch)
            self.release(has_new_output=True)
        else:
            self._reply(batch)

    def _reply(self, batch: _Batch) -> None:
        history = self._simulation.history
        if batch.period == history.period and not history.is_suspended:
            history.on_reply(self._host, batch.keys, batch.required, batch.values, batch.ran_at_ms)

    def update_commit(self) -> int:
        """Advance the committed offset as far as the followers allow, and return it."""
        leadership = self._host.live_core().leadership
        if leadership.can_commit():
            acknowledged = leadership.followers.acknowledged_offset(self._host.head.offset)
            self._committed_offset = max(self._committed_offset, acknowledged)
        return self._committed_offset

    def release(self, *, has_new_output: bool = False) -> None:
        """Send the held replies that are committed and covered by a lease."""
        if not self._batches:
            return
        core, batches = self._host.live_core(), self._batches
        followers = core.leadership.followers
        committed = self.update_commit() if core.leadership.can_commit() else -1
        lease_until_ms = followers.lease_until_ms()
        while batches and batches[0].offset <= committed and batches[0].created_ms < lease_until_ms:
            self._reply(batches.pop(0))
        needs_lease = bool(batches) and batches[-1].created_ms >= lease_until_ms
        if needs_lease:
            followers.need_lease(batches[-1].created_ms)
        if (has_new_output or needs_lease) and followers.is_renewal_due(self._host.clock()):
            core.advance(self._host.clock())
            followers.renew_lease()
            self._host.apply()
