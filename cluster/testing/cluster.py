"""A cluster of real nodes for a test."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of

from ..admin.connections import NodeLink
from ..admin.membership import fail_over
from ..admin.plan import Address
from ..admin.topology import Absentee, Member, Topology, read_member
from ..admin.waiting import READY_TIMEOUT_S, unready, wait_until_members
from ..errors import OperatorError
from ..local.ports import GATEWAY_PORT_OFFSET
from ..resharding.migrate_keys import finish_slot, migrate, open_slot
from .ensemble import Ensemble, Managed, Settings
from .node import Node


class LocalCluster(Managed):
    """LocalCluster(shards=3, replicas=1, settings={"cluster-node-timeout": 500}): a cluster on free ports.

        with LocalCluster() as cluster:
            client = redis.RedisCluster.from_url(cluster.url)

    `replicas` is how many each primary has. `settings` are directives of redis.conf, for all nodes. `port` is the first
    node's where an application expects it at a certain one; the others follow it. Any number of clusters run side by
    side. Each ends with its `with` block, or `stop`, and in any case with the process that started it.
    """

    def __init__(
        self, shards: int = 3, replicas: int = 1, *, settings: Settings | None = None, port: int | None = None
    ) -> None:
        self._ensemble = Ensemble(shards, replicas, settings, port)
        self.nodes: Sequence[Node] = tuple(Node(self._ensemble, place) for place in range(self._ensemble.size))
        """All nodes. As they are started, the first ones are the primaries, in the order of their slots."""

    def __repr__(self) -> str:
        return f"<LocalCluster {' '.join(str(node.port) for node in self.nodes)}>"

    @property
    def url(self) -> str:
        """The `redis://` URL of a node that runs: a cluster's client finds the others through it."""
        return next((node for node in self.nodes if node.responsive), self.nodes[0]).url

    @property
    def gateway_url(self) -> str:
        """The `redis://` URL for clients that know no cluster, such as celery: a gateway, and an unsharded database."""
        node = next((node for node in self.nodes if node.responsive), self.nodes[0])
        return f"redis://127.0.0.1:{node.port + GATEWAY_PORT_OFFSET}/1"

    def primary_for(self, key: str | bytes, database: int = 0) -> Node:
        """primary_for("cart:7") -> the node that owns the key's slot now.

        Databases 1 to 15 are unsharded: each lives on one node. After `kill` that is the dead one until its replica
        has taken over: `wait_until_ok` waits for that.
        """
        slot = pinned_slot_of(database) if database else _slot_of(key)
        with self._topology() as topology:
            owner = topology.owners.get(slot)
            if owner is None:
                nobody = f"nobody owns slot {slot}, where {key!r} belongs"
                raise OperatorError(nobody if topology.members else "no node of the cluster runs")
            view = topology.members[owner].myself if owner in topology.members else topology.absentees[owner].view
            return self._node_at(view.address)

    def replicas_of(self, primary: Node) -> list[Node]:
        """replicas_of(primary) -> the replicas of that node which run."""
        with self._topology() as topology:
            node_id = topology.find_id(str(primary.port))
            return [self._node_at(replica.address) for replica in topology.replicas_of(node_id)]

    def failover(self, key: str | bytes) -> Node:
        """failover("cart:7") -> the new primary of the key's slot, after an orderly failover, which loses nothing.

        OperatorError where the primary, or every replica of it, doesn't run.
        """
        self._ensemble.hurt = True
        old = self.primary_for(key)
        with self._topology() as topology:
            return self._node_at(fail_over(topology, topology.find(str(old.port)), None).address)

    def partition(self, *sides: Iterable[Node]) -> None:
        """partition([a, b]): a and b hear each other, but none of the other nodes, nor these them. `heal` ends that.

        With several lists, each is a side of its own. Nodes in none of them are one more side. Clients reach all nodes:
        a primary that can't reach a majority soon refuses writes (CLUSTERDOWN), and a replica on the other side takes
        over after `cluster-node-timeout`, 2,000 ms unless the settings say otherwise.
        """
        self._ensemble.hurt = True
        side_of = {node: number for number, side in enumerate(sides, start=1) for node in side}
        for node in self.nodes:
            if node.responsive:
                others = [other.port for other in self.nodes if side_of.get(other) != side_of.get(node)]
                node.call("DEBUG", "CUT-OFF", *others)

    def heal(self) -> None:
        """heal(): all nodes hear each other again. `wait_until_ok` waits until they agree."""
        self._ensemble.call_all("DEBUG", "CUT-OFF")

    def move_slot(self, key: str | bytes, to: Node) -> None:
        """move_slot("cart:7", node): the key's slot, with all its keys, belongs to that primary now.

        Clients that don't know yet are redirected (MOVED).
        """
        with self.moving_slot(key, to):
            pass
        self.wait_until_ok()

    @contextmanager
    def moving_slot(self, key: str | bytes, to: Node) -> Iterator[None]:
        """with moving_slot("cart:7", node): the key's slot is half way to that primary, which has it afterwards.

        The key itself has gone over already: clients are sent after it (ASK), and for keys that aren't there yet. Other
        keys of the slot are still where they were. Commands with keys on both sides get TRYAGAIN.
        """
        self._ensemble.hurt = True
        slot, name = _slot_of(key), key.encode() if isinstance(key, str) else key
        owner = self.primary_for(key)
        if owner is to:
            raise OperatorError(f"{key!r} belongs to the node on port {to.port} already")
        with self._topology() as topology:
            source, target = topology.find(str(owner.port)), topology.find(str(to.port))
            open_slot(slot, source, target)
            migrate(slot, [name], 0, source, target, replace=False)
            yield
            others = [primary for primary in topology.primaries if primary not in (source, target)]
            finish_slot(slot, source, target, others, False, lambda count: None)

    def expire_now(self, *keys: str | bytes) -> None:
        """expire_now("session:7"): the key's time to live has just ended, whether it had one or not."""
        for key in keys:
            self.primary_for(key).call("DEBUG", "EXPIRE", key)

    def describe(self) -> str:
        """describe() -> what the report of a failed test shows: the state, the last commands, the ends of the logs."""
        from .report import cluster_state, describe  # which import much that no other test needs

        with self._topology() as topology:
            return describe(cluster_state(topology), self.commands_seen, self._ensemble.local)

    def _links(self) -> list[NodeLink]:
        """A new link to each node that runs: a frozen one is not waited for."""
        access = self._ensemble.access
        return [NodeLink(Address(node.host, node.port), access) for node in self.nodes if node.responsive]

    def _topology(self) -> Topology:
        """What the nodes that run say, to be closed after use."""
        members = {member.node_id: member for member in map(read_member, self._links())}
        absentees = {
            view.node_id: Absentee(view, "it doesn't run")
            for member in members.values()
            for view in member.views.values()
            if view.node_id not in members
        }
        return Topology(members, absentees)

    def _node_at(self, address: Address | None) -> Node:
        return next(node for node in self.nodes if address is not None and node.port == address.port)

    def wait_until_ok(self, timeout_s: float = READY_TIMEOUT_S) -> None:
        """wait_until_ok(): until the nodes that run serve every slot, agree on who owns which, and are in sync.

        ClusterUnready says what is missing after `timeout_s`.
        """
        links = self._links()
        running = {link.address for link in links}

        def missing(members: list[Member]) -> str | None:
            for view in members[0].views.values():
                if view.slot_count and view.address not in running:
                    return f"{view.address} doesn't run, and nobody has taken its place"
            return unready(members)

        try:
            wait_until_members(links, missing, timeout_s)
        finally:
            for link in links:
                link.close()


def _slot_of(key: str | bytes) -> int:
    return key_slot(key.encode() if isinstance(key, str) else key)
