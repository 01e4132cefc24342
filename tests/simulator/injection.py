"""Inject scheduled faults into a simulated cluster."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from pyredis_cluster.gossip.model.effects import Persist

from .faults import ScheduledFault
from .moves import SlotMove
from .prng import Prng

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore

    from .cluster import Simulation
    from .hosts import SimNode

GROWTH_MAX = 3
"""The most nodes that the operator adds in a run."""
MOVES_MAX = 4
"""The most concurrent slot migrations."""
SLOTS_MAX = 2000
"""The most slots in a partial migration."""


def inject(simulation: Simulation, fault: ScheduledFault) -> None:
    """Inject a fault, or skip it if the cluster's state does not allow it."""
    rng = Prng(fault.seed)
    detail = _INJECTORS[fault.kind](simulation, rng)
    if detail is not None:
        simulation.report.injected[fault.kind] += 1
        simulation.trace_event(None, fault.kind, f"#{fault.number} {detail}")


def _random_node(simulation: Simulation, rng: Prng) -> SimNode:
    return simulation.nodes[rng.randrange(len(simulation.nodes))]


def _duration_ms(rng: Prng, low: float, high: float) -> float:
    """Return a log-uniform duration between 10**low and 10**high."""
    return float(10 ** rng.uniform(low, high))


def _partition(simulation: Simulation, rng: Prng) -> str:
    near = [node for node in simulation.nodes if rng.random() < 0.5]
    far = [node for node in simulation.nodes if node not in near]
    duration_ms = _duration_ms(rng, 2.5, 4)
    simulation.cut(near, far, duration_ms)
    simulation.cut(far, near, duration_ms)
    return f"{[node.index for node in near]} for {duration_ms:.0f} ms"


def _one_way(simulation: Simulation, rng: Prng) -> str:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 2.5, 4)
    others = [other for other in simulation.nodes if other is not node and rng.random() < 0.8]
    if rng.random() < 0.5:
        simulation.cut([node], others, duration_ms)
    else:
        simulation.cut(others, [node], duration_ms)
    return f"{node.index} for {duration_ms:.0f} ms"


def _isolation(simulation: Simulation, rng: Prng) -> str:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 2.5, 4)
    simulation.cut([node], simulation.nodes, duration_ms)
    simulation.cut(simulation.nodes, [node], duration_ms)
    return f"{node.index} for {duration_ms:.0f} ms"


def _pause(simulation: Simulation, rng: Prng) -> str | None:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 2, 4)
    if not node.running:
        return None
    simulation.pause(node, duration_ms)
    return f"{node.index} for {duration_ms:.0f} ms"


def _crash_then(
    change: Callable[[SimNode, Prng], None],
) -> Callable[[Simulation, Prng], str | None]:
    """Return a fault that kills a process, applies `change` to its host and restarts it later."""

    def fault(simulation: Simulation, rng: Prng) -> str | None:
        node, down_ms = _random_node(simulation, rng), _duration_ms(rng, 2, 4.3)
        if node.core is None:
            return None
        simulation.crash(node)
        change(node, rng)
        node.load_ms = _duration_ms(rng, 0, 3.3)
        simulation.at(simulation.now_ms + down_ms, simulation.restart, node)
        return f"{node.index} for {down_ms:.0f} ms"

    return fault


def _torn_disk(simulation: Simulation, rng: Prng) -> str | None:
    node = _random_node(simulation, rng)
    if node.core is None or not simulation.operator.may_lose(node):
        return None
    simulation.crash(node)
    node.nodes_file.tear(rng)
    assert node.nodes_file.is_corrupt(), f"{node.id} would start with a torn nodes.conf"
    simulation.operator.replace(node, machine=False)
    return str(node.index)


def _lost_disk(simulation: Simulation, rng: Prng) -> str | None:
    node = _random_node(simulation, rng)
    if node.core is None or not simulation.operator.may_lose(node):
        return None
    simulation.crash(node)
    simulation.operator.rejoin_empty(node, _duration_ms(rng, 2, 4))
    return str(node.index)


def _replacement(simulation: Simulation, rng: Prng) -> str | None:
    node = _random_node(simulation, rng)
    if not simulation.operator.may_lose(node):
        return None
    simulation.crash(node)
    simulation.operator.replace(node, machine=True)
    return str(node.index)


def _meet(simulation: Simulation, rng: Prng) -> str | None:
    if simulation.operator.added >= GROWTH_MAX:
        return None
    return str(simulation.operator.add().index)


def _forget(simulation: Simulation, rng: Prng) -> str | None:
    node = _random_node(simulation, rng)
    if node.core is None or node.core.myself.is_primary or not simulation.operator.may_lose(node):
        return None
    return str(node.index) if simulation.operator.remove_and_reset(node) else None


def _fail_over(mode: str) -> Callable[[Simulation, Prng], str | None]:
    def fault(simulation: Simulation, rng: Prng) -> str | None:
        replicas = [node for node in simulation.nodes if node.core is not None and not node.core.myself.is_primary]
        if not replicas:
            return None
        node = replicas[rng.randrange(len(replicas))]
        return str(node.index) if simulation.operator.fail_over(node, mode) else None

    return fault


def _reshard(simulation: Simulation, rng: Prng) -> str | None:
    owners = [node for node in simulation.nodes if node.core is not None and node.core.myself.owned]
    empty = [node for node in simulation.nodes if node.core is not None and _leads_empty_shard(node.core)]
    if not owners or len(owners) + len(empty) < 2 or len(simulation.moves) >= MOVES_MAX:
        return None
    source = owners.pop(rng.randrange(len(owners)))
    targets = owners + empty
    target = targets[rng.randrange(len(targets))]
    assert source.core is not None
    slots = _random_slots(source.core.myself.owned, rng)
    move = SlotMove(simulation, source, target, slots)
    if not move.start(rng.uniform(20, 2000)):
        return None
    return f"{slots.bit_count()} slots from {source.index} to {target.index}"


def _leads_empty_shard(core: ClusterCore) -> bool:
    myself = core.myself
    return myself.is_primary and not myself.owned and bool(core.member_index.replicas_of(myself.id))


def _random_slots(owned: int, rng: Prng) -> int:
    """Return a random range of the owned slots, or occasionally all of them."""
    if rng.random() < 0.1:
        return owned
    first = rng.randrange(owned.bit_length())
    span = owned >> first << first & (1 << first + 1 + rng.randrange(SLOTS_MAX)) - 1
    return span or owned & -owned


def _reject(simulation: Simulation, rng: Prng) -> str:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 2, 4)
    share = 1.0 if rng.random() < 0.3 else 0.5
    observers = [other for other in simulation.nodes if other is not node and rng.random() < share]
    simulation.network.reject(observers, node, simulation.now_ms + duration_ms)
    return f"{node.index} to {[other.index for other in observers]} for {duration_ms:.0f} ms"


def _lose_tail(node: SimNode, rng: Prng) -> None:
    if rng.random() < 0.3:
        node.roll_back(node.backup)
    else:
        node.lose_writes(1 + rng.randrange(20))
    if rng.random() < 0.5:
        node.nodes_file.lose_unsynced()


def _lose_data(node: SimNode, rng: Prng) -> None:
    node.lose_data()


def _old_config(simulation: Simulation, rng: Prng) -> str | None:
    """Restore an old nodes.conf, if every quorum has another node that knows what the file lacks."""
    if not simulation.is_healthy() or simulation.nodes[0].live_core().view.blocking_quorum(0) < 2:
        return None
    for node in simulation.nodes:
        node.nodes_file.save(Persist(node.live_core().snapshot(), durable=True))  # Even after a power cut.
    return _crash_then(_restore_config)(simulation, rng)


def _restore_config(node: SimNode, rng: Prng) -> None:
    node.nodes_file.restore_backup()
    node.votes.clear()
    if rng.random() < 0.3:
        node.roll_back(node.backup)


def _fill_disk(simulation: Simulation, rng: Prng) -> str:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 3, 4.5)
    node.set_disk_full(True)
    simulation.at(simulation.now_ms + duration_ms, node.set_disk_full, False)
    return f"{node.index} for {duration_ms:.0f} ms"


def _shut_down(simulation: Simulation, rng: Prng) -> str | None:
    node, down_ms = _random_node(simulation, rng), _duration_ms(rng, 2, 4.3)
    if not node.running or node.has_disk_error():
        return None
    node.replication.flush()
    node.announce_stop()
    simulation.crash(node)
    simulation.at(simulation.now_ms + down_ms, simulation.restart, node)
    return f"{node.index} for {down_ms:.0f} ms"


def _fail_command(simulation: Simulation, rng: Prng) -> str | None:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 2.5, 4.2)
    if not node.in_sync():
        return None
    node.data = node.data._replace(is_partial=True)
    node.replication.stall(duration_ms)
    node.live_core().on_link_lost(node.shard(), node.clock())
    node.apply()
    return f"{node.index} for {duration_ms:.0f} ms"


def _fail_over_with_tool(simulation: Simulation, rng: Prng) -> str | None:
    node = simulation.operator.choose_successor(_random_node(simulation, rng).shard())
    return str(node.index) if node is not None and simulation.operator.fail_over(node, "force") else None


def _crash_shard(simulation: Simulation, rng: Prng) -> str:
    def crash(node: SimNode, change: Callable[[SimNode, Prng], None], down_ms: float) -> None:
        if node.core is not None and not simulation.is_recovering:
            simulation.crash(node)
            change(node, rng)
            simulation.at(simulation.now_ms + down_ms, simulation.restart, node)

    shard = _random_node(simulation, rng).shard()
    victims = [node for node in simulation.nodes if node.shard() == shard and rng.random() < 0.9]
    for node in victims:
        change = (_keep_disk, _lose_tail, _lose_data)[rng.randrange(3)]
        simulation.at(simulation.now_ms + _duration_ms(rng, -1, 2.5), crash, node, change, _duration_ms(rng, 1, 3.7))
    return str([node.index for node in victims])


def _switch(simulation: Simulation, rng: Prng) -> str | None:
    node, duration_ms = _random_node(simulation, rng), _duration_ms(rng, 1, 3.5)
    return f"{node.index} for {duration_ms:.0f} ms" if simulation.operator.switch_mode(node, duration_ms) else None


def _keep_disk(node: SimNode, rng: Prng) -> None:
    pass


_INJECTORS: dict[str, Callable[[Simulation, Prng], str | None]] = {
    "partitions": _partition,
    "one_way": _one_way,
    "isolations": _isolation,
    "pauses": _pause,
    "crashes": _crash_then(_keep_disk),
    "old_disks": _crash_then(lambda node, rng: node.nodes_file.lose_unsynced()),
    "forgotten_writes": _crash_then(lambda node, rng: node.nodes_file.forget_last_write()),
    "torn_disks": _torn_disk,
    "lost_disks": _lost_disk,
    "replacements": _replacement,
    "meets": _meet,
    "forgets": _forget,
    "failovers": _fail_over(""),
    "forced_failovers": _fail_over("force"),
    "takeovers": _fail_over("takeover"),
    "reshards": _reshard,
    "rejections": _reject,
    "lost_tails": _crash_then(_lose_tail),
    "lost_data": _crash_then(_lose_data),
    "shard_crashes": _crash_shard,
    "switches": _switch,
    "old_configs": _old_config,
    "full_disks": _fill_disk,
    "shutdowns": _shut_down,
    "failed_commands": _fail_command,
    "tool_failovers": _fail_over_with_tool,
}
