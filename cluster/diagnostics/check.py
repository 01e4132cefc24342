"""Find cluster problems: failing or disagreeing nodes, slots without a single owner, and stray keys."""

from __future__ import annotations

from dataclasses import dataclass, field

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

from ..admin.connections import in_parallel
from ..admin.placement import find_placement_warnings
from ..admin.topology import Member, Topology
from ..admin.waiting import describe_disagreement
from ..resharding.fix_plan import PrimaryState, SlotRepair, plan_fix
from ..resharding.slot_keys import count_keys


@dataclass(slots=True)
class Findings:
    """The result of a check. `repairs` is what `fix` would do. Warnings do not fail the check."""

    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    repairs: list[SlotRepair] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        return not self.problems


def check_cluster(topology: Topology) -> Findings:
    """Check a cluster. This counts the keys of every slot on every primary."""
    findings = Findings()
    for unreachable_node in topology.unreachable.values():
        view = unreachable_node.view
        findings.problems.append(f"{view.address or view.node_id} is unreachable: {unreachable_node.reason}")
    members = sorted(topology.members.values(), key=lambda member: str(member.address))
    for member in members:
        if not member.state_ok:
            state = member.cluster_info.get("cluster_state", "unknown")
            findings.problems.append(f"{member.address} reports cluster_state:{state}")
        if not member.link_up:
            findings.problems.append(f"replica {member.address} is not in sync with its primary")
        failing = sum(1 for view in member.views.values() if view.failed or "pfail" in view.flags)
        if failing:
            findings.problems.append(f"{member.address} sees {failing} failing node{'s' * (failing != 1)}")
    if text := describe_disagreement(members):
        findings.problems.append(text)
    for primary in topology.primaries:
        if primary.myself.slot_count and not topology.replicas_of(primary.node_id):
            findings.warnings.append(f"{primary.address} has no replica: its slots become unavailable if it fails")
    findings.warnings += find_placement_warnings(
        {str(topology.members[node_id].address): shard for node_id, shard in topology.locate_shards().items()}
    )
    findings.repairs = plan_repairs(topology)
    findings.problems += _describe_repairs(findings.repairs)
    unowned = SLOT_COUNT - len(topology.owners)
    if unowned:
        findings.problems.append(f"{unowned} of {SLOT_COUNT} slots are not covered")
    return findings


def find_outage(topology: Topology) -> str | None:
    """Return why some slots are not served, or None if all are."""
    unserved = SLOT_COUNT - sum(map(len, topology.owned.values()))
    if unserved:
        return f"{unserved} slots have no reachable primary"
    for primary in topology.primaries:
        if primary.myself.slot_count and not primary.state_ok:
            return f"{primary.address} reports cluster_state:{primary.cluster_info.get('cluster_state', 'unknown')}"
    return None


def _describe_repairs(repairs: list[SlotRepair]) -> list[str]:
    by_problem: dict[str, list[int]] = {}
    for repair in repairs:
        by_problem.setdefault(repair.problem, []).append(repair.slot)
    return [f"slots {format_slots(slots)}: each {problem}" for problem, slots in by_problem.items()]


def plan_repairs(topology: Topology, with_unreachable: bool = False) -> list[SlotRepair]:
    """Plan what `fix` would do. The slots of unreachable primaries are reassigned only if `with_unreachable` is set."""
    if with_unreachable:
        return plan_fix(in_parallel(read_primary_state, topology.primaries), frozenset())
    elsewhere = frozenset(
        slot
        for unreachable_node in topology.unreachable.values()
        for slot in unreachable_node.view.slots
        if topology.owners.get(slot) == unreachable_node.view.node_id
    )
    return plan_fix(in_parallel(read_primary_state, topology.primaries), elsewhere)


def read_primary_state(member: Member) -> PrimaryState:
    """Read a primary's owned slots, open slots and key count per slot."""
    return PrimaryState(
        node_id=member.node_id,
        config_epoch=member.myself.config_epoch,
        owned=frozenset(member.myself.slots),
        migrating=member.myself.migrating,
        importing=member.myself.importing,
        key_counts={slot: count for slot, count in enumerate(count_keys(member.link, range(SLOT_COUNT))) if count},
    )


FORMATTED_RANGES_MAX = 8


def format_slots(slots: list[int]) -> str:
    """Format slots as ranges, such as "1-3 7". A long list is truncated."""
    ranges = [f"{first}-{last}" if last > first else str(first) for first, last in slot_ranges(slots)]
    shown = " ".join(ranges[:FORMATTED_RANGES_MAX])
    return shown if len(ranges) <= FORMATTED_RANGES_MAX else f"{shown} and {len(ranges) - FORMATTED_RANGES_MAX} more"
