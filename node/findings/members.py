"""The rules about the members as a whole: the majority, slot coverage and placement."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import ceil
from typing import NamedTuple

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from .kinds import Finding, Kind

Domain = tuple[str, ...]
"""A failure domain: (zone, host), (zone,), or () for the whole cluster."""
_NO_ZONE = ("",)


class MemberState(NamedTuple):
    """A member as a node or a tool sees it. `location` is its zone and host, and matters only if it is up."""

    name: str
    primary_id: str | None
    has_slots: bool
    is_voter: bool
    is_up: bool
    location: Domain


def examine_members(members: Mapping[str, MemberState], assigned_slots: int) -> Iterator[Finding]:
    """Yield the findings about a cluster, given its members by ID. O(members)."""
    yield from _examine_voters([member for member in members.values() if member.is_voter])
    if len(members) == 1 and not assigned_slots:
        yield Finding(Kind.NOT_JOINED, "the node has no slots, and knows no other node")
    elif assigned_slots < SLOT_COUNT:
        yield Finding(Kind.BROKEN_SLOTS, f"{SLOT_COUNT - assigned_slots} of {SLOT_COUNT} slots are not covered")
    shards = {node_id: [each.location] for node_id, each in members.items() if each.is_up and each.has_slots}
    for member in members.values():
        if member.is_up and member.primary_id in shards:
            shards[member.primary_id].append(member.location)
    yield from examine_placement({members[node_id].name: shard for node_id, shard in shards.items()})


def count_survivable_failures(members: Iterable[MemberState]) -> int:
    """Return how many more voters can fail before the majority is lost. It is negative if that has happened."""
    are_up = [member.is_up for member in members if member.is_voter]
    return sum(are_up) - (len(are_up) // 2 + 1)


def _examine_voters(voters: Sequence[MemberState]) -> Iterator[Finding]:
    dead = [voter.name for voter in voters if not voter.is_up]
    for name in dead:
        yield Finding(Kind.DEAD_VOTER, f"{name} does not respond, but still counts as a voter")
    if len(voters) < 2:
        return
    margin, tally = count_survivable_failures(voters), f"{len(voters) - len(dead)} of {len(voters)} voters respond"
    if margin < 0:
        yield Finding(Kind.MAJORITY_LOST, f"{tally}, which is no majority")
    else:
        kind = Kind.MAJORITY_MARGIN if margin else Kind.MAJORITY_AT_RISK
        yield Finding(kind, f"{tally}, so the majority survives {margin} more failure{'s' * (margin != 1)}")
    if not dead:
        yield from examine_voter_placement([voter.location for voter in voters])


def examine_voter_placement(voters: Sequence[Domain]) -> Iterator[Finding]:
    """Yield the first zone or host without which no majority remains, unless it holds the whole cluster."""
    for domain, count in count_domains(voters).items():
        if 1 < count < len(voters) <= 2 * count and domain != _NO_ZONE:
            detail = f"{count} of {len(voters)} voters are {_describe(domain)}, so no failover is possible without it"
            yield Finding(Kind.MAJORITY_IN_ONE_ZONE, detail)
            return


def count_domains(locations: Iterable[Domain]) -> Counter[Domain]:
    """Count the nodes in each zone and on each host. A zone comes before its hosts."""
    return Counter(location[:depth] for location in locations for depth in (1, 2))


def examine_placement(shards: Mapping[str, Sequence[Domain]]) -> Iterator[Finding]:
    """Yield what depends too much on one node, host or zone. A domain that holds the whole cluster is not reported.

    Args:
        shards: The locations of each shard's nodes, the primary first, by the name to show for the shard.
    """
    totals = count_domains(location for shard in shards.values() for location in shard)
    node_count = sum(map(len, shards.values()))

    def find_shared_domains(locations: Iterable[Domain]) -> dict[Domain, int]:
        counts = count_domains(locations).items()
        return {each: count for each, count in counts if count > 1 and totals[each] < node_count and each != _NO_ZONE}

    for name, shard in shards.items():
        if len(shard) == 1:
            yield Finding(Kind.NO_REPLICA, f"{name} has no replica: its slots become unavailable if it fails")
        reported: dict[Domain, int] = {}
        for domain, count in find_shared_domains(shard).items():
            if reported.get(domain[:1]) == count:
                continue
            nodes = f"{len(shard)} nodes of shard {name} are {_describe(domain)}"
            if count == len(shard):
                yield Finding(Kind.SHARD_IN_ONE_ZONE, f"all {nodes}")
            elif count > ceil(totals[domain] / len(shards)):
                yield Finding(Kind.SHARD_UNEVEN, f"{count} of the {nodes}")
            else:
                continue
            reported[domain] = count
    for domain, count in find_shared_domains(shard[0] for shard in shards.values()).items():
        if count == len(shards):
            yield Finding(Kind.PRIMARIES_IN_ONE_ZONE, f"all {count} primaries are {_describe(domain)}")
            break


def _describe(domain: Domain) -> str:
    return f"on host {domain[1]}" if len(domain) == 2 else f"in zone {domain[0]}"
