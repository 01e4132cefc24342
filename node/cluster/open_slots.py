"""Copy the MIGRATING and IMPORTING states between the cluster core and the journal (see `journal.open_slots`)."""

from __future__ import annotations

import logging

from pyredis_cluster.gossip.core import ClusterCore

from ..journal.journal import Journal
from ..journal.open_slots import IMPORTING, MIGRATING, OpenSlot

log = logging.getLogger("pyredis")


def replicate_open_slots(core: ClusterCore, journal: Journal) -> None:
    """Journal any change to a primary's open slots."""
    current = {
        slot: OpenSlot(state, partner.id.encode())
        for state, slots in ((MIGRATING, core.slot_map.migrating), (IMPORTING, core.slot_map.importing))
        for slot, partner in slots.items()
    }
    for entry in journal.open_slots.update(current):
        journal.append_control(entry)


def inherit_open_slots(core: ClusterCore, journal: Journal) -> None:
    """Continue the previous primary's migrations after a promotion."""
    slot_map = core.slot_map
    for slot, (state, node_id) in journal.open_slots.by_slot.items():
        owner = slot_map.owners[slot]
        partner = core.nodes.get(node_id.decode(errors="replace"))
        if partner is not None:
            partner = core.roles.current_primary(partner)
        if state == IMPORTING and owner is not core.myself and (source := partner or owner) is not None:
            slot_map.importing[slot] = source
        elif state == MIGRATING and owner is core.myself and partner is not None and partner is not owner:
            slot_map.migrating[slot] = partner
        else:
            continue
        log.info("Slot %d is still %s after the failover.", slot, state.decode().lower())
    if slot_map.importing or slot_map.migrating:
        core.persist()
