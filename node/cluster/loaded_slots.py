"""Reconcile the loaded keys with the slot map at startup (Redis: verifyClusterConfigWithData)."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.slot_set import mask_of

from ..storage.codecs.errors import LoadError
from ..storage.keyspace.keyspace import Keyspace

log = logging.getLogger("pyredis")


def require_membership(core: ClusterCore, keyspace: Keyspace) -> None:
    """Raise LoadError if nodes.conf names no cluster for the loaded keys, which a cluster's node has written."""
    # 1. A's nodes.conf is lost, and its replica B takes over. 2. A starts alone, and claims the slots of its keys.
    # 3. Clients still have A's address, so both A and B acknowledge writes to those slots.
    is_new = len(core.nodes) == 1 and not core.myself.record.slots
    if is_new and any(map(len, keyspace.databases)) and not core.config.allow_data_loss:
        raise LoadError(
            "The data files have a cluster's keys, but nodes.conf has been lost or names no cluster, so another node "
            "may be serving those keys. Check `cluster-config-file`. To add this node again, move its data files "
            "away and run `pyredis-cluster del-node` and `add-node`. To serve the keys as a separate cluster, start "
            "once with `cluster-allow-data-loss yes`."
        )


def list_unowned_slots(core: ClusterCore, keyspace: Keyspace) -> list[int]:
    """Return the slots for which this primary has loaded keys, although it neither owns nor imports them.

    In another node's slot, such keys are left over from a migration, and may be stale or incomplete.
    """
    if not any(map(len, keyspace.databases)):
        return []
    if core.myself.is_witness:
        log.warning(
            "This node is a witness, so the loaded keys are not accessible. To read them, start a "
            "standalone node on a copy of the data files."
        )
        return []
    owners, importing = core.slot_map.owners, core.slot_map.importing
    slots = [slot for slot in keyspace.list_used_slots() if owners[slot] is not core.myself and slot not in importing]
    for slot in slots:
        if owners[slot] is not None:
            log.info("I have keys for slot %d, which is assigned to another node. Deleting them once it agrees.", slot)
    return slots


def claim_unassigned(core: ClusterCore, slots: Iterable[int]) -> None:
    """Claim those of the slots that have no owner. The node must be confirmed: an old nodes.conf may lack an owner."""
    free = [slot for slot in slots if core.slot_map.owners[slot] is None and core.myself.is_primary]
    for slot in free:
        log.info("I have keys for unassigned slot %d. Taking responsibility for it.", slot)
    if free:
        core.change_self(slots=core.myself.record.slots | mask_of(free))
