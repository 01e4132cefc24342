"""Nodes that join and leave while other faults go on. The operator repeats a command that those make fail."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.membership import add_node, choose_primary, forget_node
from pyredis_cluster.admin.topology import Member, Topology, read_member, read_topology
from pyredis_cluster.errors import OperatorError

from ..settings import Settings
from ..timeline import Violation
from ..world import Node, World
from .injection import Injection, Steps, fault

EXTRA_NODES_MAX = 2
REMOVAL_ATTEMPTS = 3
JOIN_TIMEOUT_FACTOR = 5
"""One attempt of the tool may wait for longer than a recovery takes."""


def can_empty_a_node(settings: Settings) -> bool:
    """An empty node accepts the invitation of any cluster, and a neighbor may still be repeating one."""
    return settings.is_cluster and not settings.has_neighbor


@contextmanager
def changing_members(run: Injection) -> Iterator[None]:
    """Keep other changes of the members out, as the guide asks: "Remove one node at a time"."""
    world = run.world
    if world.is_changing_members:
        raise OperatorError("the members are being changed")
    world.is_changing_members = True
    try:
        yield
    finally:
        world.is_changing_members = False


def add(world: World, node: Node, members: Sequence[Node], shard_id: str = "") -> None:
    """Run `add-node` until an empty node is a member. If a fault interrupts that, it may remain a spare primary.

    With `shard_id`, the node becomes a replica in that shard, if the shard has slots. The tool cannot tell a shard
    whose replica will return from one whose replica is being replaced.
    """
    deadline_s = world.scheduler.now_s + JOIN_TIMEOUT_FACTOR * world.recovery_timeout_s
    while True:
        try:
            with (
                read_topology([each.address for each in members], world.access) as topology,
                AdminConnection(node.address, world.access) as connection,
            ):
                new, named = read_member(connection), _find_primary(members, topology, shard_id)
                if new.node_id in topology.members and len(new.views) > 1:
                    if named and new.is_primary and not new.myself.ranges:
                        connection.call("CLUSTER", "REPLICATE", named.node_id)
                    return
                if node not in world.data_nodes:
                    world.data_nodes.append(node)
                add_node(topology, connection, named or choose_primary(topology, new.location))
                return
        except OperatorError as error:
            world.timeline.note("", f"[add-node of {node} failed: {error}]")
            if world.scheduler.now_s > deadline_s:
                raise Violation("unavailable", f"{node} cannot join: {error}") from None
        world.scheduler.sleep(world.settings.timeout_ms / 1000)


def _find_primary(members: Sequence[Node], topology: Topology, shard_id: str) -> Member | None:
    """Return a shard's primary, or None if the shard has no slots. Raise OperatorError while that primary is away."""
    known = (each for member in members if member.is_ready for each in member.core.nodes.values())
    owner_ids = {each.id for each in known if each.owned and each.record.shard_id == shard_id}
    primary = next((each for each in topology.primaries if each.node_id in owner_ids), None)
    if owner_ids and primary is None:
        raise OperatorError(f"shard {shard_id} has no reachable primary")
    return primary


def remove(world: World, node_id: str, remaining: Sequence[Node]) -> bool:
    """Run `del-node` a few times, and return whether the node is gone. The tool refuses while its shard needs it."""
    for _ in range(REMOVAL_ATTEMPTS):
        try:
            with read_topology([each.address for each in remaining], world.access) as topology:
                forget_node(topology, node_id)
            return True
        except OperatorError as error:
            world.timeline.note("", f"[del-node failed: {error}]")
        world.scheduler.sleep(world.settings.timeout_ms / 1000)

    def find_disagreement() -> str | None:
        verdicts = {node_id in each.core.nodes if each.is_ready else None for each in remaining}
        return (
            f"{remaining} do not agree on whether {node_id} is a member"
            if verdicts - {True} and verdicts - {False}
            else None
        )

    world.wait_until("unavailable", find_disagreement)
    return node_id not in remaining[0].core.nodes


def count_vacancies(world: World) -> int:
    """Return how many more nodes a run can afford."""
    return world.settings.shards * (1 + world.settings.replicas) + EXTRA_NODES_MAX - len(world.data_nodes)


@contextmanager
def joining(run: Injection, count: int) -> Iterator[list[Node]]:
    """Add new machines during the block, all at once, and wait for that after it."""
    world, members = run.world, [*run.world.data_nodes]
    nodes = [world.create_data_node() for _ in range(count)]
    for node in nodes:
        run.hit(node, detail="joins")
        node.start()
    threads = [world.operator.spawn("add-node", partial(add, world, node, members)) for node in nodes]
    try:
        yield nodes
    finally:
        for thread in threads:
            thread.join()


@fault(1.5, is_planned=True, applies=lambda settings: settings.is_cluster)
def join(run: Injection) -> Steps:
    if not (count := min(run.rng.randint(1, 2), count_vacancies(run.world))):
        raise OperatorError("the cluster is large enough")
    with changing_members(run), joining(run, count):
        yield


@fault(2, is_planned=True, applies=can_empty_a_node)
def leave(run: Injection) -> None:
    """Remove a replica that its shard can spare, or a primary without slots."""
    world = run.world
    size_min = 1 + max(min(1, world.settings.replicas), world.settings.min_sync_replicas)
    shards = world.list_shards() if len(world.data_nodes) > 3 else []
    spare = [node for shard in shards if len(shard) > size_min for node in shard[1:]]
    spare += [primary for primary, *replicas in shards if not replicas and not primary.core.myself.owned]
    with changing_members(run):
        node = run.hit_one(spare)
        if remove(world, node.core.myself.id, [each for each in world.data_nodes if each is not node]):
            world.retire(node)
