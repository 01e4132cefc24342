"""The primaries of a cluster or a standalone server, and which of them serves each key."""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from functools import cached_property

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from .._util.closeable import Closeable
from ..admin.connections import Access, AdminConnection
from ..admin.plan import Address
from ..admin.topology import ClusterIdentity, Member, Topology, parse_info, read_topology, read_without_cluster_mode
from ..errors import ClusterUnready, NodeRefused, OperatorError
from ..resharding.slot_keys import slot_in, unsharded_databases


def reject_unfinished_import(primaries: Iterable[Member]) -> None:
    """Raise OperatorError if a primary is the target of an import, because its data is incomplete."""
    for primary in primaries:
        if primary.is_importing:
            raise OperatorError(f"{primary.address} holds an unfinished import. Finish it, or run `import --abandon`.")


class Layout(Closeable):
    """A topology in which every slot is served. Leaving a `with` block closes the connections of its members.

    Attributes:
        primaries: All reachable primaries apart from witnesses.
        shards: Those of them that have slots.
        unsharded: The databases whose keys all share one slot.

    Raises:
        ClusterUnready: If a slot has no reachable primary.
    """

    def __init__(self, topology: Topology, unsharded: frozenset[int]) -> None:
        if problem := topology.describe_unserved_slots():
            raise ClusterUnready(problem)
        self.topology = topology
        self.unsharded = unsharded
        self.primaries = topology.primaries
        self.shards = [primary for primary in self.primaries if self.slots_of(primary)]

    @cached_property
    def owners(self) -> list[str]:
        """The ID of each slot's primary."""
        return [self.topology.owners[slot] for slot in range(SLOT_COUNT)]

    def slots_of(self, primary: Member) -> list[int]:
        return self.topology.owned[primary.node_id]

    def find_owner(self, database: int, key: bytes) -> str:
        """Return the ID of the primary that serves a key."""
        return self.topology.owners[slot_in(database, key, self.unsharded)]

    @property
    def is_cluster(self) -> bool:
        return self.shards[0].info.get("cluster_enabled") == "1"

    @property
    def has_open_slots(self) -> bool:
        """Whether slots are being moved key by key."""
        return any(primary.myself.migrating or primary.myself.importing for primary in self.primaries)

    def open_connections(self, stack: ExitStack) -> dict[str, AdminConnection]:
        """Return a new connection to each primary by ID, closed with the stack."""
        return {
            primary.node_id: stack.enter_context(AdminConnection(primary.address, primary.connection.access))
            for primary in self.primaries
        }

    def close(self) -> None:
        self.topology.close()


class Servers:
    """A cluster or a standalone server. It remembers the nodes that it finds, so it outlives its seeds."""

    def __init__(self, seeds: Sequence[Address], access: Access) -> None:
        self._seeds = list(seeds)
        self._access = access
        self._identity = ClusterIdentity()

    def read(self) -> Layout:
        """Read the current layout. A standalone server is one shard with all slots."""
        try:
            topology = read_topology(self._seeds, self._access, self._identity)
        except NodeRefused:
            if (standalone := self._read_standalone()) is None:
                raise
            return Layout(Topology({standalone.node_id: standalone}), frozenset())
        with ExitStack() as on_failure:
            on_failure.enter_context(topology)
            # Redis has no unsharded databases, and hosted services often forbid CONFIG.
            ours = next((member for member in topology.primaries if member.is_pyredis), None)
            layout = Layout(topology, unsharded_databases(ours.connection) if ours else frozenset())
            on_failure.pop_all()
        return layout

    def _read_standalone(self) -> Member | None:
        with AdminConnection(self._seeds[0], self._access) as connection:
            info = parse_info(connection.call("INFO").decode(errors="replace"))
            if info.get("cluster_enabled") == "1":
                return None
            return read_without_cluster_mode(connection, allow_standalone=True)
