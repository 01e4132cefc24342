"""Delete a simulated primary's keys in the slots of other nodes, as `node.migration.purge` does."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyredis_cluster.gossip.detection.convergence import ConvergenceCheck
from pyredis_cluster.gossip.model.slot_set import ALL_SLOTS

from .journal import EMPTY, KEY_SLOTS, MISSING, keys_in

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore

    from .hosts import SimNode


class Purge:
    """The keys to delete as soon as another live primary claims their slots."""

    def __init__(self, host: SimNode) -> None:
        self._host = host
        self._keys: list[int] = []
        self._promotion_check: ConvergenceCheck | None = None

    def add(self, slots: int) -> None:
        self._keys += [key for key in keys_in(slots) if key not in self._keys]
        self.run()

    def on_promotion(self) -> None:
        self._promotion_check = self._host.live_core().start_convergence_check()

    def clear(self) -> None:
        self._keys, self._promotion_check = [], None

    def run(self) -> None:
        host, core = self._host, self._host.live_core()
        if self._promotion_check is not None and self._promotion_check.is_reached():
            self._keys, self._promotion_check = keys_in(ALL_SLOTS), None
        if not self._keys or host.is_halted():
            return
        left = [key for key in self._keys if host.head.values[key] is not MISSING]
        self._keys = [key for key in left if not self._is_ours(core, KEY_SLOTS[key])]
        if foreign := [key for key in self._keys if _is_foreign(core, KEY_SLOTS[key])]:
            host.store(foreign, EMPTY)

    def _is_ours(self, core: ClusterCore, slot: int) -> bool:
        is_importing = bool(self._host.arriving >> slot & 1)
        return is_importing or core.slot_map.owners[slot] is core.myself


def _is_foreign(core: ClusterCore, slot: int) -> bool:
    owner = core.slot_map.owners[slot]
    if owner is None or owner.failed or not owner.record.slots >> slot & 1:
        return False
    return core.leadership.may_purge_slots_of(owner)
