"""What goes wrong in a Sentinel group."""

from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.node.replication.lineage import Conflict

from ..truth import Truth
from ..world import Node, World
from .injection import FAULTS, Injection, Steps, fault
from .operations import shut_down

_STAGES = ("+vote-for-leader", "+elected-leader", "+selected-slave", "+promoted-slave", "+slave-reconf-sent")
_INTERRUPTIONS = ("crash", "power-cut", "freeze", "partition", "full-disk", "sentinel-failover")


@fault(6, applies=lambda settings: settings.has_sentinels)
def interrupted_failover(run: Injection) -> Steps:
    """Cause a failover, and add a fault at one of its stages. That favors the Sentinel that has just logged it."""
    world, stopped = run.world, None
    if run.rng.random() < 0.3:
        run.hit_one(world.sentinels).call("SENTINEL", "FAILOVER", SERVICE_NAME)
    else:
        stopped = run.hit_one(world.list_primaries())
        stopped.machine.cut_power()
    try:
        if world.timeline.wait_for_line(run.rng.choice(_STAGES), 4 * world.settings.timeout_ms / 1000):
            name = run.rng.choice(_INTERRUPTIONS)
            run.label += f": {name}"
            yield from FAULTS[name].inject(run) or [None]
    finally:
        if stopped:
            stopped.start()


@fault(2, applies=lambda settings: settings.has_sentinels)
def freeze_sentinels(run: Injection) -> Steps:
    """Freeze all Sentinels for several timeouts, perhaps just after they have reconnected to a restarted group."""
    world, rng = run.world, run.rng
    stopped = rng.sample(world.data_nodes, rng.choice([0, 1, len(world.data_nodes)]))
    run.hit(*world.sentinels, *stopped)
    primaries = world.list_primaries()
    for node in stopped:
        node.machine.cut_power()
    for node in stopped:
        if node in primaries:
            node.start()
    run.sleep_up_to(rng.choice([0, 0.5]))
    frozen = [each.process for each in world.sentinels]
    for process in frozen:
        process.freeze()
    run.sleep_up_to(3)
    for node in stopped:
        node.start()
    yield
    for process in frozen:
        process.thaw()


def _follow(replica: Node, upstream: Node) -> None:
    replica.call("REPLICAOF", upstream.address.host, upstream.address.port)


@fault(2, is_planned=True, applies=lambda settings: settings.has_sentinels and settings.replicas > 1)
def chain_replicas(run: Injection) -> None:
    """Let one replica follow another, until a Sentinel corrects that."""
    upstream = run.choose(run.world.list_replicas())
    _follow(
        run.hit_one([each for each in run.world.list_replicas() if each is not upstream], f"to {upstream}"), upstream
    )


@fault(3, is_planned=True, applies=lambda settings: settings.has_sentinels)
def stray_primary(run: Injection) -> Steps:
    """Promote a replica by hand, perhaps with a replica of its own, and write to it. Then disturb the real primary."""
    world, rng = run.world, run.rng
    # A leader is a replica only while it hands over. To promote it then would lift its fence, and not make a stray.
    stray = run.hit_one([node for node in world.list_replicas() if not run.truth.is_leader(node)])
    others = [each for each in world.list_replicas() if each is not stray]
    if others and rng.random() < 0.7:
        _follow(rng.choice(others), stray)
        run.sleep_up_to(0.1)
    stray.call("REPLICAOF", "NO", "ONE")
    stray.call("INCR", "stray")
    run.load.burst()
    run.sleep_up_to(0.5)
    if rng.random() < 0.6:
        yield from shut_down(
            run, run.hit_one([each for each in world.list_primaries() if each is not stray], "restarts")
        )
    else:
        yield from FAULTS[rng.choice(["crash", "freeze"])].inject(run) or [None]


def keep_diverged_primary(world: World, truth: Truth) -> None:
    """Choose the primary's copy if a replica asks for an operator's choice, and no Sentinel is about to choose."""
    if not all(node.is_ready for node in world.nodes) or any(each.monitor.is_urgent for each in world.sentinels):
        return
    links = [node.data.replication.link for node in world.data_nodes]
    ports = {link.port for link in links if link and link.conflict is Conflict.DIVERGED}
    for primary in world.data_nodes:
        is_serving = not (primary.data.state.is_replica or primary.data.replication.guard.ahead)
        if primary.address.port in ports and is_serving and truth.is_leader(primary):
            world.timeline.note("", f"[the operator keeps the data of {primary}]")
            primary.call("REPLICAOF", "NO", "ONE")
