"""Apply the rules of `node/findings` to all nodes, and add the findings that need a comparison of nodes."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges
from pyredis_cluster.node.findings.kinds import Finding, Kind
from pyredis_cluster.node.findings.members import MemberState, examine_members
from pyredis_cluster.node.findings.reports import Info, examine_backup, examine_catalog, examine_node

from .._util.invocation import format_command
from .._util.terminal import counted
from ..admin.acl import describe_differences, list_users
from ..admin.catalog import read_catalog, read_status
from ..admin.connections import in_parallel
from ..admin.durability import MIN_REPLICAS
from ..admin.persistence import is_persistent
from ..admin.recovery import describe_outages
from ..admin.settings import read_shared_settings
from ..admin.topology import Member, NodeView, Topology, on_each
from ..admin.waiting import describe_disagreement
from ..errors import OperatorError
from ..local.target import Target
from ..resharding.fix_plan import PrimaryState, SlotRepair, plan_fix
from ..resharding.slot_keys import count_keys

CLOCK_SKEW_MAX_S = 1
_MEANT_TO_DIFFER = frozenset({"replica-priority", "replica-announced", "cluster-replica-no-failover"})


class FindingGroup(NamedTuple):
    """The findings of one kind, as `check` and the dashboard show them."""

    kind: str
    severity: str
    details: list[str]
    remedy: str


@dataclass(slots=True)
class Findings:
    """The result of a check. `repairs` is what `fix` would do."""

    found: list[Finding] = field(default_factory=list)
    repairs: list[SlotRepair] = field(default_factory=list)

    @property
    def problems(self) -> list[str]:
        return [detail for kind, detail in self.found if kind.severity == "problem"]

    @property
    def ok(self) -> bool:
        return not self.problems

    def group(self, target: Target) -> list[FindingGroup]:
        """Group the findings by kind, the most severe first, with remedies that apply to `target`."""
        return [
            FindingGroup(str(kind), kind.severity, [*details], _format_remedy(kind, target))
            for kind in Kind
            if (details := dict.fromkeys(each.detail for each in self.found if each.kind is kind))
        ]


def _format_remedy(kind: Kind, target: Target) -> str:
    if kind is Kind.NODE_UNREACHABLE and target.local:
        return f"Run `{format_command('start', *target.where)}` to start the stopped nodes."
    return kind.remedy.replace("pyredis-cluster fix", format_command("fix", *target.where))


def check_cluster(topology: Topology, *, with_repairs: bool = True) -> Findings:
    """Check a cluster. `with_repairs` counts each slot's keys and reads the catalog. Without it, there is no I/O."""
    found = [Finding(Kind.NODE_UNREACHABLE, str(node)) for node in topology.unreachable.values()]
    members = sorted(topology.members.values(), key=lambda member: str(member.address))
    for member in members:
        info, has_slots = {**member.info, **member.cluster_info}, bool(member.myself.slot_count)
        found += examine_node(str(member.address), info, has_slots=has_slots, is_replica=not member.is_primary)
    if topology.is_standalone:
        return Findings(found)
    found += examine_members(_describe_members(topology), len(topology.owners))
    found += (Finding(Kind.NO_LEADER, outage) for outage in describe_outages(topology))
    found += examine_backup(min((member.info for member in members), key=_rank_backup_report, default={}))
    for compare in (_compare_views, _compare_clocks, _compare_modules, _compare_durability):
        found += compare(members)
    kinds = {finding.kind for finding in found}
    if not with_repairs or Kind.NOT_JOINED in kinds:  # `fix` does not form a cluster.
        return Findings(found)
    found += _check_catalog([member for member in members if member.has_catalog])
    if Kind.SYNC_WITHOUT_AOF in kinds and _read_entry(members, "appendonly") != "no":
        found.append(Finding(Kind.AOF_OFF_UNCONFIRMED, "the AOF is off in sync mode, but the catalog does not say so"))
    repairs = plan_repairs(topology)
    found += (Finding(Kind.BROKEN_SLOTS, detail) for detail in describe_repairs(repairs))
    return Findings(found, repairs)


def _describe_members(topology: Topology) -> dict[str, MemberState]:
    is_redis = any(not member.is_pyredis for member in topology.members.values())

    def describe(view: NodeView) -> MemberState:
        member = topology.members.get(view.node_id)
        return MemberState(
            name=topology.name_of(view.node_id),
            primary_id=view.primary_id,
            has_slots=bool(view.slot_count),
            is_voter=bool(view.slot_count) if is_redis else view.is_voter,
            is_up=member is not None,
            location=member.location if member else (),
        )

    return {node_id: describe(view) for node_id, view in topology.views.items()}


def _rank_backup_report(info: Info) -> tuple[float, int]:
    """Prefer the latest backup, which a node may have missed, and then the node that has needed one the longest."""
    needed_s = int(info["uptime_in_seconds"]) if info.get("cluster_has_persistence") == "1" else 0
    return float(info.get("cluster_last_backup_age_seconds", inf)), -needed_s


def _compare_views(members: Sequence[Member]) -> Iterator[Finding]:
    for member in members:
        if len(member.views) == 1 < len(members) and member.myself.slot_count:
            yield Finding(
                Kind.SEPARATE_CLUSTER,
                f"{member.address} serves slots as a cluster of its own, probably because its files are from before it "
                "met any other node, or because it has forgotten them all",
            )
        if failing := sum(view.is_failing for view in member.views.values()):
            yield Finding(Kind.PEERS_FAILING, f"{member.address} sees {counted(failing, 'failing node')}")
    if disagreement := describe_disagreement(members):
        yield Finding(Kind.SLOT_MAPS_DIFFER, disagreement)


def _compare_clocks(members: Sequence[Member]) -> Iterator[Finding]:
    """Bound each clock's offset from ours by the round trip, so that a slow reply never counts as skew."""
    lower_bounds, upper_bounds = [], []
    for member in members:
        if time_us := member.info.get("server_time_usec"):
            asked_s, answered_s = member.read_between_s
            lower_bounds.append((int(time_us) / 1e6 - answered_s, member.address))
            upper_bounds.append((int(time_us) / 1e6 - asked_s, member.address))
    if lower_bounds:
        (ahead_s, ahead), (behind_s, behind) = max(lower_bounds), min(upper_bounds)
        if (skew_s := ahead_s - behind_s) > CLOCK_SKEW_MAX_S:
            yield Finding(Kind.CLOCK_SKEW, f"the clock of {ahead} is {skew_s:.1f} s ahead of that of {behind}")


def _check_catalog(members: Sequence[Member]) -> Iterator[Finding]:
    """Compare the nodes' users and settings with the catalog, and with each other."""
    statuses, users = {}, {}
    results = on_each(lambda member: (read_status(member.connection), list_users(member.connection)), members)
    for member, result in zip(members, results, strict=True):
        if isinstance(result, OperatorError):
            yield Finding(Kind.CATALOG_UNREADABLE, f"cannot check users and settings: {result}")
        else:
            statuses[member.address], users[str(member.address)] = result
    latest = max((status.version for status in statuses.values()), default=0)
    for address, status in statuses.items():
        yield from examine_catalog(str(address), status.list_problems(latest), status.differences)
    for difference in describe_differences(users):
        yield Finding(Kind.USERS_DIFFER, f"the nodes differ in user {difference}")
    reported = {each.removeprefix("setting ") for status in statuses.values() for each in status.differences}
    yield from _compare_settings([member for member in members if member.address in statuses], reported)


def _compare_settings(members: Sequence[Member], reported: set[str]) -> Iterator[Finding]:
    """Compare the primaries' persistence, and each replica's settings with its primary's unless they are `reported`."""
    by_id = {}
    results = on_each(lambda member: read_shared_settings(member.connection), members)
    for member, result in zip(members, results, strict=True):
        if isinstance(result, OperatorError):
            yield Finding(Kind.CATALOG_UNREADABLE, f"cannot compare the settings of {member.address}")
        else:
            by_id[member.node_id] = member, result
    unsynced = [
        f"{member.address} has `appendfsync {own['appendfsync']}`, so a power cut can lose acknowledged writes"
        for member, own in by_id.values()
        if member.is_sync and not member.myself.is_witness
        if own["appendonly"] == "yes" and own["appendfsync"] != "always"
    ]
    if unsynced and _read_entry(members, "appendfsync") in (None, "always"):
        yield from (Finding(Kind.SYNC_WITHOUT_FSYNC, detail) for detail in unsynced)
    holders = [(member, is_persistent(own)) for member, own in by_id.values() if member.myself.slot_count]
    if any(saves for _, saves in holders):
        for member in (member for member, saves in holders if not saves):
            yield Finding(Kind.SETTINGS_DIFFER, f"{member.address} does not save its keys, unlike the other primaries")
    for replica, own in by_id.values():
        if replica.myself.primary_id not in by_id:
            continue
        primary, expected = by_id[replica.myself.primary_id]
        for name in sorted((own.keys() & expected.keys()) - _MEANT_TO_DIFFER - reported):
            if own[name] != expected[name]:
                detail = f"replica {replica.address} differs from its primary {primary.address} in {name}"
                may_be_secret = "." in name  # It belongs to a module.
                values = "" if may_be_secret else f": {own[name]!r} instead of {expected[name]!r}"
                yield Finding(Kind.SETTINGS_DIFFER, detail + values)


def _read_entry(members: Sequence[Member], name: str) -> str | None:
    with suppress(OperatorError):
        return read_catalog(members).get(name)
    return None


def _compare_modules(members: Sequence[Member]) -> Iterator[Finding]:
    """Describe each module that differs between data nodes. That is no failure, as every rolling upgrade causes it."""
    data_nodes = [member for member in members if not member.myself.is_witness]
    for name in sorted({name for member in data_nodes for name in member.modules}):
        addresses: dict[str, list[str]] = {}
        for member in data_nodes:
            state = f"version {member.modules[name]}" if name in member.modules else "missing"
            addresses.setdefault(state, []).append(str(member.address))
        if len(addresses) > 1:
            states = "; ".join(f"{state} on {', '.join(nodes)}" for state, nodes in sorted(addresses.items()))
            yield Finding(Kind.MODULES_DIFFER, f"the nodes differ in the module {name}: {states}")


def _compare_durability(members: Sequence[Member]) -> Iterator[Finding]:
    lagging = [str(member.address) for member in members if not member.is_sync]
    if 0 < len(lagging) < len(members):
        yield Finding(
            Kind.DURABILITY_DIFFERS, f"the nodes disagree on cluster-durability: it is async on {', '.join(lagging)}"
        )
    minimums = {member.min_sync_replicas for member in members if member.is_sync and not member.myself.is_witness}
    if len(minimums) > 1:
        values = ", ".join(map(str, sorted(minimums)))
        yield Finding(
            Kind.DURABILITY_DIFFERS, f"the nodes disagree on {MIN_REPLICAS} ({values}), so a failover can change it"
        )


def find_outage(topology: Topology) -> str | None:
    """Return why some slots are not served, or None if all are."""
    if unserved := topology.describe_unserved_slots():
        return unserved
    for primary in topology.primaries:
        if primary.myself.slot_count and not primary.state_ok:
            return f"{primary.address} reports cluster_state:{primary.cluster_info.get('cluster_state', 'unknown')}"
        if primary.myself.slot_count and primary.lacks_leadership:
            return f"{primary.address} is not the leader of its shard"
    return None


def describe_repairs(repairs: list[SlotRepair]) -> list[str]:
    """Return one line for each kind of problem, with its slots."""
    by_problem: dict[str, list[int]] = {}
    for repair in repairs:
        by_problem.setdefault(repair.problem, []).append(repair.slot)
    return [
        f"slot {slots[0]} {problem}" if len(slots) == 1 else f"slots {format_slots(slots)}: each {problem}"
        for problem, slots in by_problem.items()
    ]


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
        # A slot that has moved as a whole is still marked, but closing it hides no keys.
        moves = primary.myself.migrating.items()
        stalled |= {slot for slot, target in moves if target in topology.unreachable}.intersection(primary.myself.slots)
        # A source that got the final CLUSTER SETSLOT NODE first is the only node to know where the slot went.
        for node_id in topology.unreachable.keys() & primary.views.keys():
            stalled.update(slot for slot in primary.views[node_id].slots if slot not in topology.owners)
    return stalled


def find_abandoned_slots(topology: Topology, repairs: Sequence[SlotRepair]) -> list[int]:
    """Return the unowned slots that `repairs` assign empty, if an unreachable or removed node may have their keys."""
    has_removals = any(each.info.get("cluster_removed_nodes", "0") != "0" for each in topology.members.values())
    if not has_removals and all(each.view.primary_id for each in topology.unreachable.values()):
        return []
    return [repair.slot for repair in repairs if repair.is_vacant and repair.slot not in topology.owners]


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
