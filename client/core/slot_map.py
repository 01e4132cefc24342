"""The client's cached slot map, loaded from CLUSTER SLOTS and updated by MOVED redirects."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..protocol.errors import ProtocolViolationError
from ..transport.socket_stream import Address

UNKNOWN_HOST = "?"


@dataclass(frozen=True, slots=True)
class Shard:
    """A primary and the replicas that serve the same slots, with the availability zone of each node that has one."""

    primary: Address
    replicas: tuple[Address, ...] = ()
    zones: Mapping[Address, str] = field(default_factory=dict, compare=False)


SlotRange = tuple[int, int, Shard]


def as_text(value: Any) -> str:
    """Convert a reply value to str, with or without `decode_responses`."""
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)


def parse_slots(reply: Any, answered_by: Address, remap: Callable[[Address], Address] | None = None) -> list[SlotRange]:
    """Parse a CLUSTER SLOTS reply into (first slot, last slot, shard) ranges.

    A null or empty host means the host that answered. `?` (no hostname announced) means the `ip` in the node's
    metadata.

    Raises:
        ProtocolViolationError: If the reply is malformed.
    """
    try:
        ranges = []
        for first, last, primary, *replicas in reply:
            if not 0 <= first <= last < SLOT_COUNT:
                raise ValueError(f"slots {first}-{last}")
            nodes = [_node_address(node, answered_by) for node in (primary, *replicas)]
            if remap is not None:
                nodes = [remap(node) for node in nodes]
            zones = {
                address: zone
                for address, node in zip(nodes, (primary, *replicas), strict=True)
                if (zone := _metadata(node).get("availability-zone"))
            }
            ranges.append((first, last, Shard(nodes[0], tuple(nodes[1:]), zones)))
        return ranges
    except (TypeError, ValueError, IndexError) as error:
        raise ProtocolViolationError(f"malformed CLUSTER SLOTS reply: {error}") from error


def _node_address(node: Any, answered_by: Address) -> Address:
    host = as_text(node[0]) if node[0] else ""
    if host == UNKNOWN_HOST:
        host = _metadata(node).get("ip", "")
    return host or answered_by[0], int(node[1])


def _metadata(node: Any) -> dict[str, str]:
    return parse_fields(node[3]) if len(node) > 3 else {}


def parse_fields(fields: Any) -> dict[str, str]:
    """Convert a RESP3 map, or a RESP2 array of names and values, to text."""
    if isinstance(fields, dict):
        return {as_text(name): as_text(value) for name, value in fields.items()}
    return {as_text(name): as_text(value) for name, value in zip(fields[::2], fields[1::2], strict=False)}


class SlotMap:
    """The shard of each slot, or None where it is unknown.

    A thread that reads during `adopt` or `move` sees either the old or the new shard of a slot.
    """

    def __init__(self) -> None:
        self.shards: list[Shard | None] = [None] * SLOT_COUNT
        self._by_primary: dict[Address, Shard] = {}
        self._representatives: list[int] | None = None

    def adopt(self, ranges: Iterable[SlotRange]) -> None:
        """Replace the whole map."""
        shards: list[Shard | None] = [None] * SLOT_COUNT
        by_primary: dict[Address, Shard] = {}
        for first, last, shard in ranges:
            # All ranges of a shard share one object, because shards are compared by identity.
            shard = by_primary.setdefault(shard.primary, shard)
            shards[first : last + 1] = [shard] * (last + 1 - first)
        self.shards = shards
        self._by_primary = by_primary
        self._representatives = None

    def move(self, slot: int, primary: Address) -> None:
        """Apply a MOVED redirect."""
        shard = self._by_primary.get(primary)
        if shard is None:
            # The replicas of a new primary are unknown until the next refresh.
            shard = Shard(primary)
            self._by_primary = {**self._by_primary, primary: shard}
        self.shards[slot] = shard
        self._representatives = None

    def primaries(self) -> list[Address]:
        """Return the addresses of all primaries that serve slots."""
        return list(self._by_primary)

    def is_primary(self, node: Address | None) -> bool:
        """Return whether a node is a primary that serves slots."""
        return node in self._by_primary

    def nodes(self) -> list[Address]:
        """Return the addresses of all primaries and replicas."""
        nodes = {}
        for shard in list(self._by_primary.values()):
            for address in (shard.primary, *shard.replicas):
                nodes[address] = True
        return list(nodes)

    def one_slot_of_each_shard(self) -> list[int]:
        """Return the lowest slot of each shard, in ascending order."""
        slots = self._representatives
        if slots is None:
            first: dict[Address, int] = {}
            for slot, shard in enumerate(self.shards):
                if shard is not None:
                    first.setdefault(shard.primary, slot)
            self._representatives = slots = list(first.values())
        return slots
