"""Compare the loaded keys with nodes.conf at startup (Redis: verifyClusterConfigWithData)."""

import logging
from collections.abc import Iterable

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.position import Position
from pyredis_cluster.gossip.model.slot_set import mask_of

from ..execution.context import NodeContext
from ..storage.codecs.errors import WrongDataError
from ..storage.journal.epoch import SENTINEL_SHARD_ID
from ..storage.keyspace.keyspace import Keyspace

log = logging.getLogger("pyredis")

_FOREIGN_DATA_REMEDY = (
    "Check `dir`, `cluster-enabled` and `cluster-config-file`. To start empty, move the data files away. To serve "
    "these keys here, although their shard may be serving them too, start once with `cluster-allow-data-loss yes`"
)
_LOST_DATA_REMEDY = (
    "Check `dir`, `appenddirname` and the volume. If the files are gone for good, and no other node has the shard's "
    "writes, start once with `cluster-allow-data-loss yes`"
)


def require_own_data(context: NodeContext, core: ClusterCore | None) -> None:
    """Raise WrongDataError unless the loaded keys belong to this node's shard.

    Args:
        context: The node, whose files have just been loaded. A standalone server's and Redis's files name no shard.
            They may fill any node that would keep all of their keys.
        core: None for a standalone server. A standalone replica may follow a member, and so have its data.
    """
    # 1. B replaces A. 2. A starts alone, and serves its keys. 3. Clients still have A's address, so both take writes.
    # Or: 1. A starts with the files of another shard. 2. A serves its slots as empty, and deletes the loaded keys.
    shard_id = context.journal.epoch.shard_id
    if context.config.cluster_allow_data_loss:
        return
    if shard_id in ("", SENTINEL_SHARD_ID):
        if core is not None and (slot := _find_foreign_slot(core, context.keyspace)) is not None:
            problem = f"The data files name no shard, and have keys of another shard's slot {slot}"
            raise WrongDataError(f"{problem}. {_FOREIGN_DATA_REMEDY}")
        return
    if core is None:
        problem = "" if context.state.is_replica else "`cluster-enabled` is off"
    elif core.view.is_unassigned():
        problem = f"{context.config.cluster_config_file} is new, or names no cluster"
    else:
        is_member = shard_id == core.myself.record.shard_id
        problem = "" if is_member else f"{context.config.cluster_config_file} names another shard"
    if problem and any(map(len, context.keyspace.databases)):
        problem = f"The data files have the keys of the cluster shard {shard_id[:8]}, but {problem}"
        raise WrongDataError(f"{problem}. {_FOREIGN_DATA_REMEDY}")


def require_latest_data(context: NodeContext, core: ClusterCore, *, offset: int, has_found_aof: bool) -> None:
    """Raise WrongDataError if this node's shard is in sync mode, and the node can tell that its files lack writes.

    `offset` is the replication offset of the loaded data.
    """
    # 1. All members of the in-sync set restart with a wrong `dir`. 2. An empty or stale copy leads, and takes writes.
    # 3. The operator corrects `dir`, and that copy overwrites the good ones.
    config, myself = context.config, core.myself
    is_guaranteed = core.durability.set_of(myself) is not None and (core.my_primary() or myself).serves_slots
    if config.cluster_allow_data_loss or not (core.copies.has_aof and is_guaranteed):
        return
    shard_id, config_epoch, epoch, offset = context.journal.epoch.position(offset)
    if not has_found_aof:
        problem = "its AOF is missing"
    elif shard_id != myself.record.shard_id and any(map(len, context.keyspace.databases)):
        problem = "its data files are another server's"
    elif Position(config_epoch, epoch, offset) < myself.record.final_position:
        problem = "its data files are from before its last shutdown"
    else:
        return
    raise WrongDataError(f"This node is in sync mode, but {problem}. {_LOST_DATA_REMEDY}")


def _find_foreign_slot(core: ClusterCore, keyspace: Keyspace) -> int | None:
    owners, kept = core.slot_map.owners, (None, core.my_primary() or core.myself)
    slots = keyspace.list_used_slots()
    return next((slot for slot in slots if owners[slot] not in kept and slot not in core.slot_map.importing), None)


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
