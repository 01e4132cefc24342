"""Find cluster problems: failing or disagreeing nodes, slots without a single owner, and stray keys."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

from ..admin.acl import describe_differences, list_users
from ..admin.catalog import read_catalog, read_status
from ..admin.connections import in_parallel
from ..admin.durability import ALLOW_DATA_LOSS, MIN_REPLICAS, describe_write_error
from ..admin.placement import find_placement_warnings
from ..admin.recovery import describe_outages
from ..admin.topology import Member, Topology, on_each
from ..admin.waiting import describe_disagreement
from ..errors import OperatorError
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


def check_cluster(topology: Topology, *, with_repairs: bool = True) -> Findings:
    """Check a cluster. `with_repairs` counts each slot's keys and reads the catalog. Without it, there is no I/O."""
    findings = Findings()
    for unreachable_node in topology.unreachable.values():
        view = unreachable_node.view
        findings.problems.append(f"{view.address or view.node_id} is unreachable: {unreachable_node.reason}")
    members = sorted(topology.members.values(), key=lambda member: str(member.address))
    for member in members:
        if not member.state_ok:
            state = member.cluster_info.get("cluster_state", "unknown")
            findings.problems.append(f"{member.address} reports cluster_state:{state}")
        if len(member.views) == 1 < len(members) and member.myself.slot_count:
            findings.problems.append(
                f"{member.address} serves slots as a cluster of its own, probably because its files are from before it "
                "met any other node. Stop it, then run `check` again. To add it back, start it in an empty directory."
            )
        if error := member.info.get("cluster_set_aside_error"):
            findings.problems.append(
                f"{member.address} may have writes that no other node has, and does not sync until it has saved them: "
                f"{error}. Repair its disk, and do not stop or reset it."
            )
        elif not member.link_up:
            findings.problems.append(f"replica {member.address} is not in sync with its primary")
        if "damaged" in member.info.get("cluster_data_flags", ""):
            findings.problems.append(
                f"{member.address} has damaged data files, and waits for a good copy. If there is none, stop it and "
                "run `pyredis-cluster inspect --repair` on its directory."
            )
        elif problem := describe_write_error(member):
            findings.problems.append(problem)
        elif not member.copy.is_healthy:
            findings.problems.append(
                f"{member.myself.role} {member.address} cannot write to its disk, or has failed to apply a command. "
                "See its log."
            )
        if paths := member.info.get("cluster_set_aside_files"):
            findings.warnings.append(
                f"{member.address} may have had writes that no other node had when it was overwritten. "
                f"Its data of that time is in {paths}. Delete that when you no longer need it."
            )
        if paths := member.info.get("cluster_moved_keys_files"):
            findings.warnings.append(
                f"{member.address} moved keys with MIGRATE that their target may have lost. Copies are in {paths}. "
                "To restore missing keys, send a file to the slot's owner with `redis-cli --pipe`. Then delete it."
            )
        if errors := int(member.info.get("internal_errors", 0)):
            findings.problems.append(
                f"{member.address} reports internal_errors:{errors}, which indicates a bug in the node or a module. "
                "Its log has the tracebacks. CONFIG RESETSTAT clears the count."
            )
        failing = sum(1 for view in member.views.values() if view.failed or "pfail" in view.flags)
        if failing:
            findings.problems.append(f"{member.address} sees {failing} failing node{'s' * (failing != 1)}")
    if disagreement := describe_disagreement(members):
        findings.problems.append(disagreement)
    for primary in () if topology.is_standalone else topology.primaries:
        if primary.myself.slot_count and not topology.replicas_of(primary.node_id):
            findings.warnings.append(f"{primary.address} has no replica: its slots become unavailable if it fails")
    if any(primary.is_importing for primary in topology.primaries):
        findings.warnings.append(
            "an import is unfinished, so keys neither expire nor are evicted. "
            "Finish it with `import SOURCE --cutover`, or end it with `import --abandon`."
        )
    if topology.is_standalone:
        return findings
    findings.warnings += find_placement_warnings(
        {str(topology.members[node_id].address): shard for node_id, shard in topology.locate_shards().items()}
    )
    findings.warnings += _find_module_differences(members)
    findings.problems += describe_outages(topology)
    if topology.is_sync:
        findings.warnings += _find_sync_warnings(members)
    if with_repairs:
        _check_catalog([member for member in members if member.has_catalog], findings)
        findings.repairs = plan_repairs(topology)
    findings.problems += _describe_repairs(findings.repairs)
    unowned = SLOT_COUNT - len(topology.owners)
    if unowned:
        findings.problems.append(f"{unowned} of {SLOT_COUNT} slots are not covered")
    return findings


def _check_catalog(members: Sequence[Member], findings: Findings) -> None:
    """Compare the nodes' users and settings with the catalog, and with each other."""
    statuses, users, catalog = {}, {}, {}
    results = on_each(lambda member: (read_status(member.connection), list_users(member.connection)), members)
    for member, result in zip(members, results, strict=True):
        if isinstance(result, OperatorError):
            findings.warnings.append(f"cannot check users and settings: {result}")
        else:
            statuses[member.address], users[str(member.address)] = result
    latest = max((status.version for status in statuses.values()), default=0)
    for address, status in statuses.items():
        findings.problems += (f"{address} {problem}" for problem in status.list_problems(latest))
        if status.differences:
            findings.warnings.append(f"{address} differs from the catalog in {', '.join(status.differences)}")
    findings.problems += (f"the nodes differ in user {each}. Run `acl apply`." for each in describe_differences(users))
    data_nodes = [member for member in members if member.is_sync and not member.myself.is_witness]
    if volatile := ", ".join(str(member.address) for member in data_nodes if member.info["aof_enabled"] == "0"):
        with suppress(OperatorError):
            catalog = read_catalog(members)
        (findings.warnings if catalog.get("appendonly") == "no" else findings.problems).append(
            f"the AOF is off on {volatile}, so a crash of a whole shard loses acknowledged writes despite sync mode. "
            "Run `config set appendonly yes appendfsync always`."
        )


def _find_module_differences(members: Sequence[Member]) -> Iterator[str]:
    """Describe each module that differs between data nodes. That is no failure, as every rolling upgrade causes it."""
    data_nodes = [member for member in members if not member.myself.is_witness]
    for name in sorted({name for member in data_nodes for name in member.modules}):
        addresses: dict[str, list[str]] = {}
        for member in data_nodes:
            state = f"version {member.modules[name]}" if name in member.modules else "missing"
            addresses.setdefault(state, []).append(str(member.address))
        if len(addresses) > 1:
            states = "; ".join(f"{state} on {', '.join(nodes)}" for state, nodes in sorted(addresses.items()))
            yield (
                f"the nodes differ in the module {name}: {states}. "
                "Load the same version on all nodes, or its data may fail to replicate or migrate."
            )


def _find_sync_warnings(members: Sequence[Member]) -> Iterator[str]:
    if lagging := [str(member.address) for member in members if not member.is_sync]:
        yield (
            f"the nodes disagree on cluster-durability: it is async on {', '.join(lagging)}. "
            "The mode spreads by gossip, so check their bus connections."
        )
    minimums = {member.min_sync_replicas for member in members if member.is_sync and not member.myself.is_witness}
    if len(minimums) > 1:
        yield (
            f"the nodes disagree on {MIN_REPLICAS} ({', '.join(map(str, sorted(minimums)))}), so a failover can "
            "change it. Use `config set` to give all the same."
        )
    for member in members:
        if member.sync_state == "out_of_sync":
            yield (
                f"replica {member.address} is not in the in-sync set, so it cannot take over. "
                "It rejoins once it has caught up. If it does not, see its log."
            )
        if member.allows_data_loss:
            yield f"{member.address} has `{ALLOW_DATA_LOSS} yes`. Run `CONFIG SET {ALLOW_DATA_LOSS} no` on it."


def find_outage(topology: Topology) -> str | None:
    """Return why some slots are not served, or None if all are."""
    unserved = SLOT_COUNT - sum(map(len, topology.owned.values()))
    if unserved:
        return f"{unserved} slots have no reachable primary"
    for primary in topology.primaries:
        if primary.myself.slot_count and not primary.state_ok:
            return f"{primary.address} reports cluster_state:{primary.cluster_info.get('cluster_state', 'unknown')}"
        if primary.myself.slot_count and primary.lacks_leadership:
            return f"{primary.address} is not the leader of its shard"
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


def find_stalled_slots(topology: Topology) -> set[int]:
    """Return the slots that are migrating to an unreachable node. Closing them would hide the keys that it has."""
    stalled: set[int] = set()
    for primary in topology.primaries:
        stalled.update(slot for slot, target in primary.myself.migrating.items() if target in topology.unreachable)
        # A source that got the final CLUSTER SETSLOT NODE first is the only node to know where the slot went.
        for node_id in topology.unreachable.keys() & primary.views.keys():
            stalled.update(slot for slot in primary.views[node_id].slots if slot not in topology.owners)
    return stalled


def find_stranded_replica(topology: Topology, slots: Sequence[int]) -> Member | None:
    """Return a replica that has keys in `slots` but no reachable primary. Reassigning them would discard its keys."""
    primary_ids = {primary.node_id for primary in topology.primaries}
    orphans = (each for each in topology.members.values() if each.myself.primary_id not in (None, *primary_ids))
    return next((orphan for orphan in orphans if any(count_keys(orphan.connection, slots))), None)


def read_primary_state(member: Member) -> PrimaryState:
    """Read a primary's owned slots, open slots and key count per slot."""
    return PrimaryState(
        node_id=member.node_id,
        config_epoch=member.myself.config_epoch,
        owned=frozenset(member.myself.slots),
        migrating=member.myself.migrating,
        importing=member.myself.importing,
        key_counts={
            slot: count for slot, count in enumerate(count_keys(member.connection, range(SLOT_COUNT))) if count
        },
    )


FORMATTED_RANGES_MAX = 8


def format_slots(slots: list[int]) -> str:
    """Format slots as ranges, such as "1-3 7". A long list is truncated."""
    ranges = [f"{first}-{last}" if last > first else str(first) for first, last in slot_ranges(slots)]
    shown = " ".join(ranges[:FORMATTED_RANGES_MAX])
    return shown if len(ranges) <= FORMATTED_RANGES_MAX else f"{shown} and {len(ranges) - FORMATTED_RANGES_MAX} more"
