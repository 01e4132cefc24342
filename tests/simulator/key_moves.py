"""Migrate slots key by key with CLUSTER SETSLOT and MIGRATE.

Like `pyredis-cluster fix`, each step follows from the slots that the primaries report as open. A migration therefore
continues after a failover, and one that an old disk brings back is finished again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.errors import ClusterError

from .journal import EMPTY, KEY_SLOTS, MISSING

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode


def open_slots(nodes: list[SimNode]) -> list[int]:
    """Return the slots that any of `nodes` is migrating or importing."""
    slots: set[int] = set()
    for node in nodes:
        if node.core is not None and (node.core.slot_map.migrating or node.core.slot_map.importing):
            slots.update(node.core.slot_map.migrating, node.core.slot_map.importing)
    return sorted(slots)


def advance(simulation: Simulation, slot: int, target: SimNode | None = None) -> bool:
    """Try the next step for an open slot, or open it for `target`. Return False if the cluster is not ready."""
    primaries = [node for node in simulation.nodes if node.running and node.live_core().myself.is_primary]
    owners = [node for node in primaries if node.live_core().myself.owned >> slot & 1]
    if len(owners) != 1 or not owners[0].accepts_writes() or any(move.slots >> slot & 1 for move in simulation.moves):
        return False
    source, core = owners[0], owners[0].live_core()
    if any(node.live_core().view.digest != core.view.digest for node in primaries):
        return False
    partner = core.slot_map.migrating.get(slot)
    if partner is not None and partner.is_primary:
        target = simulation.find_node(partner.id)
    elif target is None:
        target = next((node for node in primaries if slot in node.live_core().slot_map.importing), source)
    if target is None or not target.accepts_writes() or not simulation.reachable(source, target):
        return False
    source.update()
    target.update()
    with suppress(ClusterError):
        _step(slot, source, target)
    source.apply()
    target.apply()
    return True


def _step(slot: int, source: SimNode, target: SimNode) -> None:
    simulation, key = source.simulation, KEY_SLOTS.index(slot)
    partner = source.live_core().slot_map.migrating.get(slot)
    if target is source:
        step = "stable"
        admin.set_slot_stable(source.live_core(), slot)
    elif slot not in target.live_core().slot_map.importing:
        step = "importing"
        admin.set_slot_importing(target.live_core(), slot, source.id)
    elif partner is None or partner.id != target.id:
        step = "migrating"
        admin.set_slot_migrating(source.live_core(), slot, target.id)
    elif source.head.values[key] is not MISSING:
        step = "migrate"
        simulation.ledger.on_import(source, target, [key], is_atomic=False)
        target.store([key], source.head.values)
        source.store([key], EMPTY)
    else:
        step = "node"
        simulation.ledger.on_import(source, target, [key], is_atomic=False)
        epoch = target.live_core().myself.config_epoch
        for node in (target, source):
            admin.set_slot_node(node.live_core(), slot, target.id, keys=node.count_keys(slot), now_ms=node.clock())
        if target.count_keys(slot) and target.live_core().myself.config_epoch == epoch:
            simulation.fail(f"the config epoch of {target.index} does not cover the keys of slot {slot}")
    simulation.trace_event(source, "moves", f"slot {slot} to {target.index}: {step}")
