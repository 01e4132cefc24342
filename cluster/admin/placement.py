"""Spread each shard over availability zones and hosts.

Zones and hosts are failure domains. A layout is optimal when every domain's nodes are divided evenly among the shards:
no shard has two more of them than another. Hosts are nested in zones, so both can always be optimal at once. Nodes
without a zone count as one zone.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import product
from typing import NamedTuple, Protocol

from pyredis_cluster.node.findings.members import count_domains

from ..errors import PlanError


class Location(NamedTuple):
    """Where a node runs. `zone` is its `availability-zone`, or ""."""

    zone: str
    host: str


class Located(Protocol):
    @property
    def location(self) -> Location: ...


def count_neighbors(node: Located, others: Iterable[Located]) -> tuple[int, int]:
    """Return how many of the others are in a node's zone, and how many are on its host."""
    in_zone = [each.location for each in others if each.location.zone == node.location.zone and each is not node]
    return len(in_zone), in_zone.count(node.location)


def _cost_of_exchange(group: Sequence[Located], leaving: Located | None, joining: Located | None) -> tuple[int, int]:
    """Return how many more pairs of a group's nodes would share a zone, and how many more a host."""
    staying = [each for each in group if each is not leaving]
    before, after = (count_neighbors(node, staying) if node else (0, 0) for node in (leaving, joining))
    return after[0] - before[0], after[1] - before[1]


def arrange_shards[T: Located](
    current: Sequence[Sequence[T]], spares: Sequence[T], pinned: Collection[T], size: int, *, keeps_spares: bool
) -> list[list[T]]:
    """Return the nodes that each shard should have, moving few of them.

    Args:
        current: The nodes that each has now. Among equals, the last leaves first.
        spares: The nodes that are in no shard.
        pinned: The nodes that must not move.
        size: How many nodes a shard needs.
        keeps_spares: Whether the remaining nodes stay out, instead of being divided among the shards too.
    """
    shards, pool, pinned = [[*each] for each in current], [*spares], {*pinned}
    homes = {node: shard for shard in shards for node in shard}
    for shard in shards:
        while len(shard) > size:
            movable = {node: count_neighbors(node, shard) for node in reversed(shard) if node not in pinned}
            pool.append(max(movable, key=movable.__getitem__))
            shard.remove(pool[-1])

    while pool and ((smallest := min(map(len, shards))) < size or not keeps_spares):
        choices = product((each for each in shards if len(each) == smallest), pool)
        shard, node = min(
            choices, key=lambda pair: (homes.get(pair[1]) is not pair[0], count_neighbors(pair[1], pair[0]))
        )
        shard.append(node)
        pool.remove(node)

    while _improve(shards, pool, pinned, homes):
        pass
    return shards


def _improve[T: Located](
    shards: list[list[T]], pool: list[T], pinned: Collection[T], homes: Mapping[T, list[T]]
) -> bool:
    """Make the exchange that best separates neighbors, or else saves a move. Return False if none does."""
    best, least = None, (0, 0, 0)
    for shard, other in product(shards, [pool, *shards]):
        is_smaller = other is not pool and len(other) < len(shard)
        for leaving, joining in product(shard, [*other, None] if is_smaller else other):
            if other is shard or leaving in pinned or joining in pinned:
                continue
            here = _cost_of_exchange(shard, leaving, joining)
            there = (0, 0) if other is pool else _cost_of_exchange(other, joining, leaving)
            trips = [(leaving, shard, other), (joining, other, shard)]
            moves = sum((homes.get(node) is old) - (homes.get(node) is new) for node, old, new in trips if node)
            if (cost := (here[0] + there[0], here[1] + there[1], moves)) < least:
                best, least = trips, cost
    for node, old, new in best or ():
        if node:
            old.remove(node)
            new.append(node)
    return best is not None


def choose_promotion[T: Located](shards: Sequence[Sequence[T]]) -> T | None:
    """Return the replica to promote next in order to spread the primaries, or None if they are spread.

    Args:
        shards: Each primary, followed by the replicas that may replace it.
    """

    def rank(chain: Mapping[int, T]) -> tuple[int, ...]:
        counts = count_domains(chain.get(index, shard[0]).location for index, shard in enumerate(shards))
        crowding = (sum(count**2 for domain, count in counts.items() if len(domain) == depth) for depth in (1, 2))
        return *crowding, len(chain)

    crowded = [domain for domain, count in count_domains(shard[0].location for shard in shards).items() if count > 1]
    best = min((chain for start in crowded for chain in _list_chains(shards, start)), key=rank, default=None)
    return [*best.values()][-1] if best else None


def _list_chains[T: Located](shards: Sequence[Sequence[T]], start: tuple[str, ...]) -> list[dict[int, T]]:
    """Return the shortest series of failovers that passes a primary from one zone or host to each other.

    If A has too many and shares no shard with C, B hands one to C, and then takes one from A. A series has the new
    primaries by the index of their shard.
    """
    chains: dict[tuple[str, ...], dict[int, T]] = {start: {}}
    queue, depth = [start], len(start)
    for domain in queue:
        for index, (primary, *replicas) in enumerate(shards):
            for replica in replicas if primary.location[:depth] == domain else ():
                if (end := replica.location[:depth]) not in chains:
                    chains[end] = chains[domain] | {index: replica}
                    queue.append(end)
    return [*chains.values()]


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
        counts = count_domains(shards[primary_id])
        return len(shards[primary_id]), counts[location[:1]], counts[location], primary_id

    return min(shards, key=rank)
