"""Reconcile the loaded keys with the slot map at startup (Redis: verifyClusterConfigWithData)."""

from __future__ import annotations

import logging

from pyredis_cluster.gossip.core import ClusterCore

from ..storage.keyspace.keyspace import Keyspace

log = logging.getLogger("pyredis")


def adopt_loaded_slots(core: ClusterCore, keyspace: Keyspace) -> list[int]:
    """Claim the unassigned slots for which this primary has loaded keys.

    Returns:
        The slots of other nodes for which keys were loaded, to be purged. Such keys are left over from a migration,
        and may be stale or incomplete. Slots opened with CLUSTER SETSLOT IMPORTING keep theirs.
    """
    if not any(map(len, keyspace.databases)):
        return []
    if core.myself.is_witness:
        log.warning("This node is a witness, so the loaded keys are not accessible.")
        return []
    free, foreign = 0, []
    for slot in keyspace.list_used_slots():
        owner = core.slot_map.owners[slot]
        if owner is core.myself or slot in core.slot_map.importing:
            continue
        if owner is None:
            log.info("I have keys for unassigned slot %d. Taking responsibility for it.", slot)
            free |= 1 << slot
        else:
            log.info("I have keys for slot %d, which is assigned to another node. Deleting them once it agrees.", slot)
            foreign.append(slot)
    if free:
        core.change_self(slots=core.myself.record.slots | free)
    return foreign
