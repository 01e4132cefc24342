"""Whether a node is ready: it serves its data, and a rolling restart may stop the next node."""

import json
from collections import Counter

from pyredis_cluster.gossip.model.member import ClusterNode

from ...execution.admission import Admission
from ..base import Server
from ..data_node import DataNode
from ..info.info import section_fields
from .findings import describe_members

_REJECTIONS = {
    Admission.LOADING: "loading",
    Admission.ASYNC_LOADING: "loading",
    Admission.DAMAGED: "its data files are damaged",
    Admission.BEHIND: "a replica has later data",
    Admission.CATALOG: "not caught up with its cluster's catalog",
    Admission.BUSY_SCRIPT: "busy with a script",
}


def find_unreadiness(server: Server) -> str | None:
    """Return why the node is not ready, or None if it is. O(members)."""
    if server.state.is_shutting_down:
        return "shutting down"
    if server.tls.has_expired:
        return "its TLS certificate has expired"
    for check, reason in _REJECTIONS.items():
        if server.context.admission.has(check):
            return reason
    if not isinstance(server, DataNode):
        return None
    if server.append_only.is_waiting:
        return "its append-only file is being rebuilt"
    if server.state.is_replica and not server.replication.link_up:
        return "not connected to its primary"
    if server.config.cluster_enabled:
        return _find_missing_role(server) or _find_lag(server)
    return None


def _find_missing_role(server: DataNode) -> str | None:
    myself, nodes = server.cluster.core.myself, server.cluster.core.nodes.values()
    owners = [node.id for node in nodes if node.serves_slots]
    if not owners or myself.is_learner:
        return "not a member of a cluster yet"
    if any(node is not myself and _endpoint_of(node) == _endpoint_of(myself) and node.failed for node in nodes):
        return "the member that it has replaced still counts as a voter"
    if myself.serves_slots or myself.primary_id or myself.is_witness:
        return None
    # 1. A replica loses its volume. 2. It joins again, and counts as ready. 3. A rollout stops the shard's only copy.
    replicas = Counter(member.primary_id for member in describe_members(server).values() if member.is_up)
    if min(replicas[owner] for owner in owners) < _parse_desired_replicas(server.config.cluster_spec):
        return "empty, while a shard lacks a replica"
    return None


def _parse_desired_replicas(spec: str) -> int:
    """Return the replicas per shard that `apply` has stored, or 0 if it does not manage the cluster."""
    try:
        return int(json.loads(spec)["replicas"])
    except ValueError, KeyError, TypeError:
        return 0


def _endpoint_of(node: ClusterNode) -> tuple[str, int, int]:
    return node.record.hostname or node.known_ip, node.record.port, node.record.tls_port


def _find_lag(server: DataNode) -> str | None:
    core = server.cluster.core
    if not core.health.ok:
        return "the cluster state is fail"
    sync_state = section_fields(server, "cluster").get("cluster_sync_state")
    if sync_state == "out_of_sync":
        return "not in its shard's in-sync set"
    if sync_state in ("starting", "halted"):
        return "not the leader of its shard"
    primary = core.nodes.get(core.myself.primary_id)
    if primary is not None and core.copies.offset_of(primary) > server.replication.offset:
        return "behind its primary"
    return None
