"""Plan slot assignments and slot moves. These functions are deterministic and do no I/O."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import floor, inf

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..errors import PlanError

PRIMARIES_MIN = 1
# redis-cli's default. A smaller imbalance is not worth a migration.
REBALANCE_THRESHOLD_PERCENT = 2.0


@dataclass(frozen=True, slots=True, order=True)
class Address:
    """A node's host and client port. `hostname` is the one that it announces, which its certificate should have."""

    host: str
    port: int
    hostname: str = field(default="", compare=False, repr=False)
    is_reached_by_name: bool = field(default=False, compare=False, repr=False)

    @property
    def endpoint(self) -> str:
        """What this process connects to. Other nodes always use `host`."""
        return self.hostname if self.is_reached_by_name else self.host

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse HOST:PORT or [IPV6]:PORT, or raise PlanError."""
        if "@" in text:  # Do not repeat what may be a password.
            raise PlanError("an address with a login must be a URL, such as redis://user:password@host:7000")
        host, separator, port = text.rpartition(":")
        host = host.removeprefix("[").removesuffix("]")
        if not separator or not host or not port.isdecimal() or not 0 < int(port) < 65536:
            raise PlanError(f"'{text}' is not an address of the form HOST:PORT")
        return cls(host, int(port))


@dataclass(frozen=True, slots=True)
class ShardLayout:
    """One shard of a new cluster. Its slot range is inclusive."""

    primary: Address
    replicas: tuple[Address, ...]
    first_slot: int
    last_slot: int


@dataclass(frozen=True, slots=True)
class Move:
    """Slots, in ascending order, that move from one node ID to another."""

    source: str
    target: str
    slots: tuple[int, ...]


def allocate_slots(primary_count: int) -> list[tuple[int, int]]:
    """Divide all slots into inclusive ranges whose sizes differ by at most one.

    The bounds match redis-cli's: 0-5460, 5461-10922 and 10923-16383 for three primaries.
    """
    if not PRIMARIES_MIN <= primary_count <= SLOT_COUNT:
        raise PlanError(f"a cluster has {PRIMARIES_MIN} to {SLOT_COUNT} primaries, not {primary_count}")
    bounds = [(2 * index * SLOT_COUNT + primary_count) // (2 * primary_count) for index in range(primary_count + 1)]
    return [(low, high - 1) for low, high in pairwise(bounds)]


def choose_replicas(given: int | None, data_nodes: int) -> int:
    """Return the replicas per primary, by default 1. Three nodes become three primaries, as with redis-cli."""
    if given is not None:
        return given
    return 0 if data_nodes in (1, 3) else 1


def lacks_spare_voter(voters: int, replicas: int) -> bool:
    """Return whether a cluster has replicas, but the loss of one node leaves no majority to promote or drop one."""
    return replicas > 0 and voters < 3


def plan_layout(nodes: Sequence[Address], replicas: int) -> list[ShardLayout]:
    """Lay out a new cluster on one host. The primaries come first, and leftover nodes become additional replicas.

    Raises:
        PlanError: If a node is listed twice or there are too few nodes for one shard.
    """
    if len(set(nodes)) != len(nodes):
        twice = next(node for node in nodes if list(nodes).count(node) > 1)
        raise PlanError(f"{twice} is listed twice")
    if replicas < 0:
        raise PlanError("--replicas must not be negative")
    primary_count = len(nodes) // (replicas + 1)
    if primary_count < PRIMARIES_MIN:
        raise PlanError(
            f"{len(nodes)} node{'s' * (len(nodes) != 1)} cannot form a shard with {replicas} "
            f"replica{'s' * (replicas != 1)}: each shard needs {replicas + 1} nodes"
        )
    return [
        ShardLayout(nodes[index], tuple(nodes[index + primary_count :: primary_count]), first, last)
        for index, (first, last) in enumerate(allocate_slots(primary_count))
    ]


def complete_weights(node_ids: Collection[str], given: Mapping[str, float]) -> dict[str, float]:
    """Return each node's weight, which is 1 by default. Raise PlanError for an unknown node or an invalid weight."""
    if unknown := given.keys() - node_ids:
        raise PlanError(f"a weight is given for {min(unknown)}, which is not a primary of the cluster")
    weights = {node_id: given.get(node_id, 1.0) for node_id in node_ids}
    if not any(weights.values()) or not all(0 <= weight < inf for weight in weights.values()):
        raise PlanError("weights must not be negative or infinite, and at least one must be positive")
    return weights


def apportion(weights: Mapping[str, float], total: int, preferred: Mapping[str, int]) -> dict[str, int]:
    """Divide `total` in proportion to `weights` by the largest remainder method.

    Ties go to the node with the larger `preferred` count. Passing the current counts minimizes the slots to move.
    """
    weight_sum = sum(weights.values())
    exact = {node_id: total * weight / weight_sum for node_id, weight in weights.items()}
    shares = {node_id: floor(share) for node_id, share in exact.items()}
    open_ids = [node_id for node_id, weight in weights.items() if weight > 0]
    open_ids.sort(key=lambda node_id: (shares[node_id] - exact[node_id], -preferred.get(node_id, 0), node_id))
    for node_id in open_ids[: total - sum(shares.values())]:
        shares[node_id] += 1
    return shares


def rebalance_plan(
    owned: Mapping[str, Sequence[int]],
    weights: Mapping[str, float] | None = None,
    threshold_percent: float = REBALANCE_THRESHOLD_PERCENT,
) -> list[Move]:
    """Return the fewest moves that make the slot counts proportional to the weights.

    The default weight is 1, and weight 0 empties a node. Nothing moves if every node is within `threshold_percent` of
    its share.
    """
    counts = {node_id: len(slots) for node_id, slots in owned.items()}
    shares = apportion(complete_weights(owned, weights or {}), sum(counts.values()), counts)
    if not any(_outside_threshold(counts[n], shares[n], threshold_percent) for n in owned):
        return []
    surplus = {n: _take_slots(owned[n], counts[n] - shares[n]) for n in owned if counts[n] > shares[n]}
    deficit = {n: shares[n] - counts[n] for n in owned if counts[n] < shares[n]}
    return _match(surplus, deficit)


def _outside_threshold(count: int, share: int, threshold_percent: float) -> bool:
    if count == share:
        return False
    if count == 0 or share == 0:
        return True
    return abs(100.0 - 100.0 * share / count) > threshold_percent


def _match(surplus: Mapping[str, list[int]], deficit: dict[str, int]) -> list[Move]:
    """Match surpluses to deficits, largest first, which keeps the number of moves low."""
    moves: list[Move] = []
    targets = sorted(deficit, key=lambda node_id: (-deficit[node_id], node_id))
    for source in sorted(surplus, key=lambda node_id: (-len(surplus[node_id]), node_id)):
        slots = surplus[source]
        while slots:
            target = targets[0]
            taken, slots = slots[: deficit[target]], slots[deficit[target] :]
            moves.append(Move(source, target, tuple(taken)))
            deficit[target] -= len(taken)
            if not deficit[target]:
                targets.pop(0)
    return moves


def _take_slots(owned: Iterable[int], count: int) -> list[int]:
    """Return the `count` highest slots, so that a contiguous range stays contiguous."""
    slots = sorted(owned)
    return slots[len(slots) - count :]


def reshard_plan(owned: Mapping[str, Sequence[int]], sources: Sequence[str], target: str, count: int) -> list[Move]:
    """Plan moving `count` slots to `target`. Each source contributes in proportion to the slots that it owns."""
    if count < 1:
        raise PlanError("the number of slots to move must be at least 1")
    if target in sources:
        raise PlanError("the target cannot also be a source")
    for node_id in (*sources, target):
        if node_id not in owned:
            raise PlanError(f"{node_id} is not a primary of the cluster")
    available = {source: len(owned[source]) for source in dict.fromkeys(sources)}
    if sum(available.values()) < count:
        raise PlanError(
            f"the source{'s own' if len(available) > 1 else ' owns'} {sum(available.values())} slots, "
            f"fewer than the {count} to be moved"
        )
    shares = apportion({source: float(number) for source, number in available.items()}, count, available)
    return [Move(source, target, tuple(_take_slots(owned[source], share))) for source, share in shares.items() if share]
