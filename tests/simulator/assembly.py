"""Build an already formed cluster without handshakes, for experiments on large clusters.

Joining n nodes one by one sends O(n^2) records. Here all cores share the same record objects.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.nodes_conf import SavedState
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

if TYPE_CHECKING:
    from .hosts import SimNode


def assemble(nodes: Sequence[SimNode], replicas: int, *, diskless: bool = False) -> None:
    """Start `nodes` as an established cluster with `replicas` replicas per primary.

    This takes O(n^2) time and memory: about 6 s and 0.5 GB for 1,000 nodes. If no node will be restarted, `diskless`
    avoids keeping a nodes.conf for each.
    """
    records = _records(nodes, replicas)
    digest = 0
    for node in nodes:
        node.diskless = diskless
        node.start(SavedState(node.id, records, current_epoch=len(nodes), unsharded_databases=(1, 0)))
        core = node.core
        assert core is not None
        records[node.id] = core.myself.record
        digest ^= core.myself.digest
    for node in nodes:
        core = node.core
        assert core is not None
        core.confirm()
        core.leadership.is_recovering = False
        core.view.digest = digest ^ core.unsharded_databases.digest
        now_ms = node.clock()
        for member in core.nodes.values():
            member.record = records[member.id]
            member.boot = member.record.boot
            member.owned = member.record.slots
            if member is not core.myself:
                member.heard_at_ms = member.contact_at_ms = now_ms
        node.apply()


def _records(nodes: Sequence[SimNode], replicas: int) -> dict[str, NodeRecord]:
    primaries = nodes[: max(1, len(nodes) // (replicas + 1))]
    bounds = [index * SLOT_COUNT // len(primaries) for index in range(len(primaries) + 1)]
    records: dict[str, NodeRecord] = {}
    for index, node in enumerate(nodes):
        ip, bus_port = node.address
        shard = primaries[index % len(primaries)].id
        if index < len(primaries):
            slots = slot_set.range_mask(bounds[index], bounds[index + 1] - 1)
            epoch, primary_id = index + 1, ""
        else:
            slots, epoch, primary_id = 0, 0, shard
        records[node.id] = NodeRecord(
            node.id, ip=ip, port=7000, bus_port=bus_port, shard_id=shard, primary_id=primary_id,
            config_epoch=epoch, slots=slots,
        )  # fmt: skip
    return records
