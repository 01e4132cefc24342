"""Spread each shard over availability zones and hosts.

Zones and hosts are failure domains. A layout is optimal when every domain's nodes are divided evenly among the shards:
no shard has two more of them than another. Hosts are nested in zones, so both can always be optimal at once. Nodes
without a zone count as one zone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import zip_longest
from math import ceil
from typing import NamedTuple, TypeVar

from ..errors import PlanError

T = TypeVar("T")


class Location(NamedTuple):
    """Where a node runs. `zone` is its `availability-zone`, or ""."""

    zone: str
    host: str


_Domain = tuple[str, ...]
"""A prefix of a Location: (zone, host), (zone,), or () for the whole cluster."""


def assign_shards(locations: Sequence[Location], shard_count: int) -> list[list[int]]:
    """Divide nodes among shards optimally, with the primaries spread over zones and hosts too.

    Returns:
        For each shard, indexes into `locations`: the primary, then the replicas.
    """
    zones = _group(range(len(locations)), lambda node: locations[node].zone)
    order = _interleave(_interleave(_group(zone, lambda node: locations[node].host)) for zone in zones)
    shards = [order[first::shard_count] for first in range(shard_count)]

    # Each call of _even_out lowers the sum of the squared counts of nodes per shard and domain, so the loop ends.
    domains = dict.fromkeys(location[:depth] for depth in (1, 2) for location in locations)
    counts = [_count_domains(locations[node] for node in shard) for shard in shards]
    is_even = False
    while not is_even:
        is_even = True
        for domain in domains:
            shares = [count.get(domain, 0) for count in counts]
            if max(shares) - min(shares) > 1:
                is_even = False
                pair = shares.index(max(shares)), shares.index(min(shares))
                for index, shard in zip(pair, _even_out(shards[pair[0]], shards[pair[1]], locations), strict=True):
                    shards[index] = shard
                    counts[index] = _count_domains(locations[node] for node in shard)
    return shards


def _group(items: Iterable[T], key: Callable[[T], _Domain | str]) -> list[list[T]]:
    groups: dict[_Domain | str, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return list(groups.values())


def _interleave(groups: Iterable[list[int]]) -> list[int]:
    """Take one node from each group in turn, starting with the largest group."""
    rounds = zip_longest(*sorted(groups, key=len, reverse=True))
    return [node for nodes in rounds for node in nodes if node is not None]


def _count_domains(locations: Iterable[Location]) -> Counter[_Domain]:
    return Counter(location[:depth] for location in locations for depth in (1, 2))


def _even_out(left: list[int], right: list[int], locations: Sequence[Location]) -> tuple[list[int], list[int]]:
    """Redistribute the replicas of two shards so that their counts differ by at most one in every domain.

    Nodes are paired within hosts, the leftovers within zones, and the rest across zones. Each pair is then split
    between the shards, which leaves at most one node per domain unmatched.
    """
    pairs: list[list[int]] = []
    unpaired = left + right
    for depth in (2, 1, 0):
        groups = _group(unpaired, lambda node: locations[node][:depth])  # noqa: B023 - called before `depth` changes
        unpaired = [group.pop() for group in groups if len(group) % 2]
        pairs += [group[at : at + 2] for group in groups for at in range(0, len(group), 2)]
    new_left, new_right = left[:1], right[:1]
    for pair in (*pairs, unpaired):
        sides = (new_right, new_left) if right[0] in pair[:1] or left[0] in pair[1:] else (new_left, new_right)
        for node, side in zip(pair, sides, strict=False):
            if node != side[0]:
                side.append(node)
    return new_left, new_right


def place_replica(shards: Mapping[str, Sequence[Location]], location: Location) -> str:
    """Choose the shard for a new replica: the smallest, then the one with the fewest nodes in its zone and on its host.

    Args:
        shards: The locations of each shard's nodes, by the ID of its primary.
        location: Where the new replica runs.

    Raises:
        PlanError: If there are no shards.
    """
    if not shards:
        raise PlanError("the cluster has no primary that a replica could follow")

    def rank(primary_id: str) -> tuple[int, int, int, str]:
        counts = _count_domains(shards[primary_id])
        return len(shards[primary_id]), counts[location[:1]], counts[location], primary_id

    return min(shards, key=rank)


def find_placement_warnings(shards: Mapping[str, Sequence[Location]]) -> list[str]:
    """Describe the shards that depend too much on one zone or host.

    A shard is reported if a domain holds all of its nodes although the cluster has other domains, or more of them
    than in an optimal layout.

    Args:
        shards: The locations of each shard's nodes, by the name to show for the shard.
    """
    totals = _count_domains(location for shard in shards.values() for location in shard)
    node_count = sum(map(len, shards.values()))
    warnings = []
    for name, shard in shards.items():
        reported: dict[_Domain, int] = {}
        for domain, count in _count_domains(shard).items():  # each zone comes before its hosts
            is_only_domain = totals[domain] == node_count
            if count < 2 or is_only_domain or domain == ("",) or reported.get(domain[:1]) == count:
                continue
            where = f"on host {domain[1]}" if len(domain) == 2 else f"in zone {domain[0]}"
            if count == len(shard):
                warnings.append(f"all {count} nodes of shard {name} are {where}: add a replica elsewhere")
            elif count > ceil(totals[domain] / len(shards)):
                warnings.append(
                    f"{count} of the {len(shard)} nodes of shard {name} are {where}: "
                    "swap a replica with another shard (CLUSTER REPLICATE)"
                )
            else:
                continue
            reported[domain] = count
    return warnings
