"""What the planner knows about a cluster, as immutable values."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Self

from ..admin.placement import Location
from ..admin.plan import Address


@dataclass(frozen=True)
class Node:
    """A member, or a listed node that could join.

    Attributes:
        is_listed: Whether the spec has it. For a node that does not answer: whether the spec may have it.
        is_up: Whether it answers, and is in touch with the majority.
        is_failed: Whether the cluster has declared it failed.
        is_admitted: Whether it votes, and has the cluster's users and settings. Until then it gets no data.
        problem: Why it neither leads its shard nor is in sync, or "".
        may_lead: False with `replica-priority 0`.
        may_get_keys: False for a node that a watcher has found too small, or not to save its keys.
    """

    id: str
    address: Address | None
    location: Location = Location("", "")  # noqa: RUF009 - immutable
    primary_id: str | None = None
    slots: tuple[int, ...] = field(default=(), repr=False, hash=False)
    is_member: bool = True
    is_listed: bool = True
    is_witness: bool = False
    is_up: bool = True
    is_failed: bool = False
    is_admitted: bool = True
    problem: str = ""
    may_lead: bool = True
    may_get_keys: bool = True

    def __str__(self) -> str:
        return str(self.address or self.id)

    @property
    def is_usable(self) -> bool:
        """Whether a shard may be placed on it."""
        return self.is_listed and self.is_up and self.may_get_keys and not self.is_witness

    @property
    def is_ready(self) -> bool:
        return self.is_up and self.is_admitted and not self.problem


@dataclass(frozen=True)
class ClusterState:
    """A cluster at one moment. Before it is formed, its only member is the first listed node.

    Attributes:
        nodes: Those that are listed come first, in the order of the spec.
        silent: Why each listed address that does not answer could not be read.
        conflicts: What rules out any change, such as a node of another cluster or a shard without a leader.
        catalog_version: `catalog` is at least this recent.
    """

    nodes: tuple[Node, ...] = ()
    silent: tuple[str, ...] = ()
    conflicts: tuple[str, ...] = ()
    catalog: Mapping[str, str] = field(default_factory=dict, repr=False)
    is_sync: bool = False
    min_sync_replicas: int = 0
    catalog_version: int = 0

    @property
    def owners(self) -> list[Node]:
        """The primaries that have slots, ordered by their first."""
        return sorted((node for node in self.nodes if node.slots), key=lambda node: node.slots[0])

    def shard_of(self, node: Node) -> list[Node]:
        """Return a node's primary, or the node itself, followed by its replicas."""
        primary_id = node.primary_id or node.id
        members = (each for each in self.nodes if (each.primary_id or each.id) == primary_id)
        return sorted(members, key=lambda each: each.id != primary_id)

    def changed(self, nodes: Iterable[Node], **changes: Any) -> Self:
        """Return the state with new attributes for some nodes."""
        ids = {node.id for node in nodes}
        return replace(self, nodes=tuple(replace(node, **changes) if node.id in ids else node for node in self.nodes))
