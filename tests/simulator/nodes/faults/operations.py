"""What operators and applications do to running nodes."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial

from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.membership import add_node, forget_node
from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.chaos.workloads import tag_slot
from pyredis_cluster.errors import NodeUnreachable, OperatorError
from pyredis_cluster.gossip.model.slot_set import slots_of
from pyredis_cluster.resharding import reshard as resharding
from pyredis_cluster.resharding.migrate_slots import start_job
from pyredis_cluster.resharding.reshard import Goal, Resharder

from ..catalog import SETTINGS
from ..checks import find_unrecovered
from ..machine.process import CALL_COST_NS
from ..settings import Settings
from ..world import Node
from .injection import Injection, Steps, fault

SETSLOT_TIMEOUT_MS = 60_000


def _has_shards(settings: Settings) -> bool:
    return settings.shards > 1


def _has_elections(settings: Settings) -> bool:
    return settings.is_cluster and settings.replicas > 0


# Restarts and failovers


def shut_down(run: Injection, node: Node, *options: str) -> Steps:
    process = node.process
    with suppress(NodeUnreachable):
        node.call("SHUTDOWN", *options, timeout_ms=20_000)
    if run.world.scheduler.wait(process, lambda: not process.is_alive, 0.1):
        yield
        node.start()


@fault(2, is_planned=True)
def restart(run: Injection) -> Steps:
    options = run.rng.choice([(), ("FAILOVER",)]) if _has_elections(run.world.settings) else ()
    return shut_down(run, run.hit_one(run.world.data_nodes, " ".join(options)), *options)


@fault(2, is_planned=True, applies=_has_elections)
def failover(run: Injection) -> None:
    run.hit_one(run.world.list_replicas()).call("CLUSTER", "FAILOVER")


@fault(0.5, applies=_has_elections)
def forced_failover(run: Injection) -> None:
    replica = run.hit_one(run.world.list_replicas())
    run.truth.rules.on_forced(replica)
    replica.call("CLUSTER", "FAILOVER", "FORCE")


@fault(0.7, is_planned=True, applies=lambda settings: settings.is_cluster and not settings.is_sync)
def bump_epoch(run: Injection) -> None:
    """Run BUMPEPOCH alone or in a transaction, as `fix` does, on a node that may have just been replaced."""
    bump = ("CLUSTER", "BUMPEPOCH")
    with run.hit_one(run.world.list_primaries()).connect() as connection:
        connection.pipeline(run.rng.choice([[bump], [("MULTI",), bump, ("EXEC",)]]))


@fault(2, is_planned=True, applies=lambda settings: settings.has_sentinels)
def sentinel_failover(run: Injection) -> None:
    run.hit_one(run.world.sentinels).call("SENTINEL", "FAILOVER", SERVICE_NAME)


@fault(3, is_planned=True, runs_alone=True, applies=lambda settings: settings.topology == "standalone")
def coordinated_failover(run: Injection) -> Steps:
    """Run FAILOVER there and back, because the clients know only the first node."""
    world = run.world
    first, second = run.hit_one(world.data_nodes[:1]), run.choose(world.data_nodes[1:2])

    def hand_over(primary: Node, replica: Node) -> None:
        primary.call(
            "FAILOVER", "TO", replica.address.host, replica.address.port, "TIMEOUT", 10 * world.settings.timeout_ms
        )
        world.wait_until("unavailable", lambda: None if primary.data.replication.link_up else f"{primary} has no link")
        world.wait_until("unavailable", lambda: find_unrecovered(world))

    hand_over(first, second)
    yield
    hand_over(second, first)


@fault(is_planned=True, applies=lambda settings: settings.is_cluster and not settings.is_sync)
def switch_durability(run: Injection) -> Steps:
    """Run in sync mode for a while. The checks stay those of async mode."""
    run.hit_one(run.world.data_nodes).call("CONFIG", "SET", "cluster-durability", "sync")
    yield
    run.choose(run.world.data_nodes).call("CONFIG", "SET", "cluster-durability", "async")


@fault(4, is_planned=True, applies=lambda settings: settings.is_cluster)
def change_catalog(run: Injection) -> None:
    """Change users, settings and indexes through several nodes at once."""
    nodes = [run.hit_one(run.world.data_nodes) for _ in range(run.rng.randint(1, 3))]
    changes = [partial(run.load.catalog.change, node, run.rng) for node in nodes]
    for thread in [run.world.operator.spawn("catalog", change) for change in changes]:
        thread.join()


# Membership


def _can_spare_a_replica(settings: Settings) -> bool:
    return _has_shards(settings) and settings.replicas > 0 and not settings.min_sync_replicas


@fault(0.7, is_planned=True, applies=_can_spare_a_replica)
def move_replica(run: Injection) -> None:
    primary = run.choose(run.world.list_primaries())
    replica = run.hit_one(run.world.list_replicas(), f"to {primary}")
    replica.call("CLUSTER", "REPLICATE", primary.core.myself.id)


@fault(2, is_planned=True, runs_alone=True, applies=lambda each: _can_spare_a_replica(each) and not each.has_neighbor)
def rejoin(run: Injection) -> Steps:
    """Run `del-node` and `add-node` on a replica. The catalog changes meanwhile, and another replica may be down."""
    world = run.world
    node, primary = run.hit_one(world.list_replicas()), run.choose(world.list_primaries())
    node_id, remaining = node.core.myself.id, [each for each in world.data_nodes if each is not node]
    others = [each for each in world.list_replicas() if each is not node]
    with ExitStack() as stack:
        if others and run.rng.random() < 0.7:
            absent = run.hit_one(others, "is down")
            absent.machine.cut_power()
            stack.callback(absent.start)
            run.sleep_up_to(0.3)
        for _ in range(run.rng.randrange(3)):
            change = partial(run.load.catalog.change, run.choose(remaining), run.rng)
            stack.callback(world.operator.spawn("catalog", change).join)
        with read_topology([primary.address], world.access) as topology:
            forget_node(topology, node_id)

    def find_unaware() -> str | None:
        unaware = (each for each in remaining if node_id in each.core.nodes)
        return world.find_stopped() or next((f"{each} still knows {node}" for each in unaware), None)

    world.wait_until("unavailable", find_unaware)
    run.load.catalog.change(node, run.rng)
    for _ in range(run.rng.choice([0, 5])):  # As a cluster of its own, it overtakes the catalog's version.
        node.call("CATALOG", "CREATE")
        node.call("CATALOG", "SET", SETTINGS[0], 1_000_000)
    if run.rng.random() < 0.5:
        node.call("CLUSTER", "RESET", "HARD")
    yield
    with read_topology([primary.address], world.access) as topology, AdminConnection(node.address, world.access) as new:
        add_node(topology, new, topology.members[primary.core.myself.id])


@fault(0.3, is_planned=True, applies=_can_spare_a_replica)
def drain_shard(run: Injection) -> None:
    """Move all slots of a primary, which may then become a replica of the target."""
    source, target, _ = plan_move(run)
    with AdminConnection(source.address, run.world.access) as connection:
        start_job(connection, [*slots_of(source.core.myself.record.slots)], target.core.myself.id)


# Slot migrations


def plan_move(run: Injection, primaries: Sequence[Node] = ()) -> tuple[Node, Node, int]:
    """Choose a source, a target and a slot, by default among all primaries."""
    primaries, slot = primaries or run.world.list_primaries(), run.rng.choice(run.load.slots)
    source = run.choose([node for node in primaries if node.data.cluster.owns_all([slot])])
    if run.world.is_changing_members:  # An empty primary is about to become a replica, or to leave.
        primaries = [node for node in primaries if node.core.myself.owned]
    target = run.choose([node for node in primaries if node is not source])
    run.hit(detail=f"slot {slot} from {source} to {target}")
    return source, target, slot


@fault(6, is_planned=True, applies=_has_shards)
def migrate_slots(run: Injection) -> None:
    source, target, slot = plan_move(run)
    rate = run.rng.choice([(), ("MAXRATE", 5000)])
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id, *rate)
    run.load.burst()
    if run.rng.random() < 0.2:
        run.sleep_up_to(run.rng.choice([0.02, 0.3]))
        source.call("CLUSTER", "CANCELSLOTMIGRATIONS")


@fault(0.5, is_planned=True, applies=_has_shards)
def reshard(run: Injection) -> None:
    _, target, slot = plan_move(run)
    run_reshard(run, target, slot)


def run_reshard(run: Injection, target: Node, slot: int) -> None:
    """Run the tool, which retries through failovers."""
    shard = next(members for members in run.world.list_shards() if target in members)
    if not run.world.settings.is_slow:  # Its target may be dissolved meanwhile, and a minute of waiting is expensive.
        resharding.STALL_TIMEOUT_S = 5
    goal = Goal(frozenset(node.core.myself.id for node in shard), (slot,))
    Resharder([node.address for node in run.world.data_nodes], run.world.access, [goal], lambda _: None).run()


@fault(1.5, is_planned=True, applies=_has_shards)
def import_slots(run: Injection) -> None:
    source, target, slot = plan_move(run)
    if run.world.settings.min_sync_replicas and [target] in run.world.list_shards():
        raise OperatorError("a spare would retry until it has a replica")
    target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
    if run.load.wipes_databases:  # Each flush makes the import start again, so it might never end.
        run.sleep_up_to(0.3)
        target.call("CLUSTER", "MIGRATION", "CANCEL", "ALL")
    elif run.rng.random() < 0.3:
        run.sleep_up_to(run.rng.choice([0.02, 0.3]))
        run.rng.choice([source, target]).call("CLUSTER", "MIGRATION", "CANCEL", "ALL")


def list_setslot_steps(run: Injection, source: Node, target: Node, slot: int) -> list[Callable[[], object]]:
    """Return the requests with which `redis-cli --cluster reshard` moves a slot. An error reply ends its work."""
    source_id, target_id = source.core.myself.id, target.core.myself.id
    bystanders = [node for node in run.world.list_primaries() if node not in (source, target)]

    def set_slot(node: Node, action: str, node_id: str) -> Callable[[], object]:
        return partial(node.call, "CLUSTER", "SETSLOT", slot, action, node_id, timeout_ms=SETSLOT_TIMEOUT_MS)

    def move_keys() -> None:
        if keys := source.call("CLUSTER", "GETKEYSINSLOT", slot, 10):  # A fault has interfered.
            source.call("MIGRATE", target.address.host, target.address.port, "", 0, 1000, "KEYS", *keys)

    opening = [set_slot(target, "IMPORTING", source_id), set_slot(source, "MIGRATING", target_id)]
    return [*opening, move_keys, *(set_slot(node, "NODE", target_id) for node in (target, source, *bystanders))]


@fault(3, is_planned=True, applies=_has_shards)
def setslot(run: Injection) -> None:
    """Move a slot as redis-cli does. The tool may stop at any step, and the operator may close the slot at any time."""
    source, target, slot = plan_move(run)
    steps = list_setslot_steps(run, source, target, slot)
    if run.rng.random() < 0.4:
        steps = steps[: run.rng.randrange(1, len(steps))]
    if run.rng.random() < 0.2:
        run.world.operator.spawn("stable", partial(_close_slot, run, run.rng.choice([source, target]), slot))
    for step in steps:
        run.load.swarm.hammer(slot)
        step()
        run.sleep_up_to(run.rng.choice([0, 0.05]))


def _close_slot(run: Injection, node: Node, slot: int) -> None:
    run.sleep_up_to(0.05)
    with suppress(OperatorError):
        node.call("CLUSTER", "SETSLOT", slot, "STABLE")


# Files


@fault(1.5, is_planned=True, applies=lambda settings: settings.persistence != "none")
def save(run: Injection) -> None:
    command = run.rng.choice(["SAVE", "BGSAVE", "BGSAVE SCHEDULE", "DEBUG RELOAD"])
    run.hit_one(run.world.data_nodes, command).call(*command.split())


@fault(3, is_planned=True, applies=lambda settings: settings.has_aof)
def rewrite_aof(run: Injection) -> None:
    run.hit_one(run.world.data_nodes).call("BGREWRITEAOF")


@fault(is_planned=True, applies=lambda settings: settings.has_aof and not settings.is_sync)
def pause_aof(run: Injection) -> Steps:
    """Run without the AOF for a while. Either turn it on again, or save and restart with it."""
    node = run.hit_one(run.world.data_nodes)
    node.call("CONFIG", "SET", "appendonly", "no")
    run.load.burst()
    run.sleep_up_to(0.1)
    if run.rng.random() < 0.5:
        yield from shut_down(run, node, "SAVE")
    else:
        yield
        node.call("CONFIG", "SET", "appendonly", "yes")


# Clients


@fault()
def slow_command(run: Injection) -> None:
    duration_s = run.rng.choice([0.1, 0.7, 1.5])
    run.hit_one(run.world.data_nodes, f"{duration_s} s").call("DEBUG", "SLEEP", duration_s, timeout_ms=2000)


@fault()
def busy_script(run: Injection) -> Steps:
    """Run a script that writes, and is slow enough for the node to serve other clients meanwhile."""
    node = run.hit_one(run.world.list_primaries())
    is_cluster = run.world.settings.is_cluster
    for tag in [tag for tag in run.load.tags if not is_cluster or node.data.cluster.owns_all([tag_slot(tag)])][:1]:
        script = "for i = 1, 10 do redis.call('INCR', KEYS[1]) for j = 1, 100000 do end end"
        node.machine.call_cost_ns = run.rng.choice([300, 1500]) * CALL_COST_NS
        try:
            node.call("EVAL", script, 1, f"busy:{{{tag}}}", timeout_ms=3000)
        finally:
            node.machine.call_cost_ns = CALL_COST_NS
        yield


@fault()
def kill_clients(run: Injection) -> None:
    kind = run.rng.choice(["normal", "master", "replica"])
    run.hit_one(run.world.data_nodes, kind).call("CLIENT", "KILL", "TYPE", kind)


@fault(0.5)
def pause_clients(run: Injection) -> None:
    options = run.rng.choice([20, 700]), run.rng.choice(["WRITE", "ALL"])
    run.hit_one(run.world.data_nodes, options).call("CLIENT", "PAUSE", *options)
