"""Restarting a whole cluster while it serves: node by node, each primary only after a replica has taken its place.

That is how a cluster gets another version of the program, or a setting that is read at start alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..admin.connections import Access
from ..admin.membership import fail_over
from ..admin.topology import Member, Topology, read_topology
from ..errors import OperatorError
from .fork_server import ForkServer
from .launcher import LocalCluster


def restart_in_turn(cluster: LocalCluster, access: Access, tell: Callable[[str], None]) -> None:
    """restart_in_turn(cluster, access, tell): each node once, replicas first; the cluster is whole after each of them.

    OperatorError, before anything is stopped, where a primary with slots has no replica that could take over.
    """
    cluster.wait_until_whole(access)
    with read_topology(cluster.addresses, access) as topology:
        for primary in topology.primaries:
            if primary.myself.slot_count and not topology.replicas_of(primary.node_id):
                raise OperatorError(f"{primary.address} has no replica: nobody would serve its slots meanwhile")
        ports = [member.address.port for member in sorted(topology.members.values(), key=_rank)]
    with _forking(cluster):
        for port in ports:
            with read_topology(cluster.addresses, access) as topology:
                _hand_over(topology, topology.find(str(port)), tell)
            node = cluster.node_at(port)
            cluster.stop([node])
            cluster.start([node], access)
            cluster.wait_until_whole(access)
            tell(f"{port} restarted")


@contextmanager
def _forking(cluster: LocalCluster) -> Iterator[None]:
    """All nodes are forked from one process, which imports their modules once."""
    if cluster.command.argv or cluster.fork_server:
        yield
        return
    try:
        with ForkServer() as cluster.fork_server:
            yield
    finally:
        cluster.fork_server = None


def _rank(member: Member) -> bool:
    return member.is_primary


def _hand_over(topology: Topology, node: Member, tell: Callable[[str], None]) -> None:
    if node.is_primary and node.myself.slot_count:
        tell(f"{fail_over(topology, node, None).address.port} takes over from {node.address.port}")
