"""Restart a cluster one node at a time without downtime, to upgrade it or to change a start-up setting."""

import subprocess
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress

from ..admin.connections import Access
from ..admin.losses import Risk
from ..admin.membership import fail_over
from ..admin.settings import read_settings
from ..admin.topology import Member, Topology, read_topology
from ..errors import NodeRefused, OperatorError
from .fork_server import ForkServer
from .launcher import LaunchedCluster, LaunchedNode

TRIAL_TIMEOUT_S = 120.0


def rolling_restart(
    cluster: LaunchedCluster, access: Access, report: Callable[[str], None], allowed: Collection[Risk] = ()
) -> None:
    """Restart replicas, then primaries after a failover. Wait for the cluster to be ready before and after each.

    Raises:
        OperatorError: Before any restart, if a node is stopped or a primary that owns or imports slots has no replica
            to spare. Before a node is stopped, if that node would not start again.
    """
    cluster.require_cluster_mode()
    cluster.require_directories()
    if stopped := [node.port for node in cluster.nodes if not node.alive]:
        raise OperatorError(f"node {stopped[0]} is not running. Start it before a rolling restart.")
    cluster.require_login(access)
    cluster.wait_until_ready(access)
    with read_topology(cluster.addresses, access) as topology:
        for primary in (each for each in topology.primaries + topology.witnesses if cluster.find_node(each.node_id)):
            is_serving = primary.myself.slot_count or primary.myself.importing
            if is_serving and not topology.replicas_of(primary.node_id):
                raise OperatorError(f"{primary.address} has no replica to serve its slots during the restart")
            if is_serving and len(topology.replicas_of(primary.node_id)) <= primary.min_sync_replicas:
                raise OperatorError(
                    f"{primary.address} would reject writes while a node of its shard restarts. "
                    "Add a replica, or lower `min-sync-replicas`."
                )
        members = sorted(topology.members.values(), key=_rank)
        nodes = {member.node_id: node for member in members if (node := cluster.find_node(member.node_id))}
    with _shared_fork_server(cluster):
        for node_id, node in nodes.items():
            with read_topology(cluster.addresses, access) as topology:
                _require_able_to_start(cluster, node, topology.find(node_id))
                _hand_over(topology, topology.find(node_id), report, allowed)
            cluster.wait_until_ready(access)  # Other voters may have failed during the trial or the handover.
            cluster.stop([node])
            cluster.start([node], access)
            cluster.wait_until_ready(access)
            report(f"{node.port} restarted")
    for member in members:
        if member.node_id not in nodes:
            report(f"{member.address} was not restarted, because it is not a local node")


@contextmanager
def _shared_fork_server(cluster: LaunchedCluster) -> Iterator[None]:
    """Share one fork server between all restarts."""
    if cluster.command.argv or cluster.fork_server:
        yield
        return
    try:
        with ForkServer() as cluster.fork_server:
            yield
    finally:
        cluster.fork_server = None


def _require_able_to_start(cluster: LaunchedCluster, node: LaunchedNode, member: Member) -> None:
    if cluster.command.argv:  # Another program may have other directives.
        return
    command = [sys.executable, "-P", "-m", "pyredis_cluster.local.trial_start", cluster.prepare_config(node).name]
    with suppress(NodeRefused):  # CONFIG may be hidden.
        command += read_settings(member.connection, ("port", "tls-port", "gateway-port", "metrics-port")).values()
    try:
        subprocess.run(
            command, cwd=cluster.node_directory(node.port), capture_output=True, timeout=TRIAL_TIMEOUT_S, check=True
        )
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        reason = (error.stderr or b"").decode(errors="replace").strip() or error
        raise OperatorError(f"node {node.port} would not start again, so it was left running:\n{reason}") from None


def _rank(member: Member) -> bool:
    return member.is_primary


def _hand_over(topology: Topology, node: Member, report: Callable[[str], None], allowed: Collection[Risk]) -> None:
    if node.is_primary and (node.myself.slot_count or topology.replicas_of(node.node_id)):
        successor = fail_over(topology, node.node_id, None, allowed=allowed)
        report(f"{successor.address.port} takes over from {node.address.port}")
