"""Apply the rules of `node/findings` to what this node knows, without asking any other."""

from collections.abc import Iterator, Mapping

from ...findings.kinds import Finding, Kind
from ...findings.members import MemberState, examine_members
from ...findings.reports import Info, examine_backup, examine_catalog, examine_node
from ..base import Server
from ..data_node import DataNode


def describe_members(server: Server) -> dict[str, MemberState]:
    """Return the members by ID, or none without cluster mode."""
    if not (isinstance(server, DataNode) and server.config.cluster_enabled):
        return {}
    core = server.cluster.core
    return {
        node.id: MemberState(
            name=node.id,
            primary_id=node.primary_id,
            has_slots=node.serves_slots,
            is_voter=node.id in core.view.voter_ids(),
            is_up=node is core.myself or not (node.failed or core.detector.evidence(node)),
            location=(node.record.zone, node.known_ip),
        )
        for node in core.nodes.values()
    }


def examine_server(server: Server, info: Info, members: Mapping[str, MemberState]) -> Iterator[Finding]:
    """Yield the findings about this node and its cluster."""
    if not (isinstance(server, DataNode) and server.catalog):
        yield from examine_node(server.run_id, info, has_slots=True, is_replica=False)
        return
    myself = members[server.cluster.my_id]
    yield from examine_node(myself.name, info, has_slots=myself.has_slots, is_replica=bool(myself.primary_id))
    yield from examine_catalog(myself.name, server.catalog.list_problems(), server.catalog.list_differences())
    yield from examine_backup(info)
    yield from examine_members(members, int(info["cluster_slots_assigned"]))
    # The tools also compare the shard's copies to suggest a successor, which a single node cannot do.
    for member in members.values():
        can_lead = info["cluster_is_leader"] == "1" if member is myself else member.is_up
        if member.has_slots and not can_lead:
            yield Finding(Kind.NO_LEADER, f"the shard of {member.name} has no leader")
