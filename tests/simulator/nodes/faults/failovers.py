"""Faults that force a choice among copies. The others are mostly over before an election ends."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from pyredis_cluster.chaos.workloads import tag_slot
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.messages import Kind

from ..datagrams import between, drop_kinds, reject_kinds
from ..settings import Settings
from ..world import Node, World
from .injection import FAULTS, Injection, Steps, fault

QUIET_ATTEMPTS_MAX = 10


def _has_failovers(settings: Settings) -> bool:
    return settings.topology != "standalone" and settings.replicas > 0


def take_down(run: Injection, node: Node, stack: ExitStack) -> None:
    """Make a node useless in one of four ways, until the stack is closed."""
    way = run.rng.choice(["crash", "power cut", "freeze", "partition"])
    run.hit(node, detail=way)
    stack.callback(node.start)
    if way == "crash":
        node.process.terminate(signal.SIGKILL)
    elif way == "power cut":
        node.machine.cut_power()
    elif way == "freeze":
        node.process.freeze()
        stack.callback(node.process.thaw)
    else:
        stack.enter_context(run.world.partition([node]))


@fault(4, applies=_has_failovers)
def failover_with_lag(run: Injection) -> Steps:
    """Let one replica fall behind, and then lose the primary until it has been replaced."""
    world = run.world
    lagging = run.hit_one(world.list_replicas())
    [primary] = [shard[0] for shard in world.list_shards() if lagging in shard][:1] or [run.choose(world.data_nodes)]
    with ExitStack() as stack:
        stack.enter_context(world.partition([lagging], [primary]))
        run.load.burst()
        run.sleep_up_to(0.2)
        take_down(run, run.choose([primary]), stack)
        promotion = "+switch-master" if world.sentinels else "election won"
        world.timeline.wait_for_line(promotion, 3 * world.settings.timeout_ms / 1000)
        yield


def _wait_until_quiet(world: World, primary: Node, interval_s: float) -> None:
    """Give the writes that are under way, also through gateways, some time to be committed."""
    journal = primary.data.journal
    with world.network.cut([(each.machine, node.machine) for each in world.applications for node in world.nodes]):
        for _ in range(QUIET_ATTEMPTS_MAX):
            offset = journal.offset
            world.scheduler.sleep(3 * interval_s)
            if journal.offset == offset:
                return


@contextmanager
def _hiding(world: World, node: Node) -> Iterator[None]:
    """Cut a node off during the block. The others get ICMP errors, so they mark it as failed before it notices."""
    others = [each for each in world.data_nodes if each is not node]
    with (
        world.network.filter_datagrams(between(others, [node], reject_kinds({*Kind}))),
        world.network.filter_datagrams(between([node], others, drop_kinds({*Kind}))),
        world.stall_exchanges([node], others),
        world.stall_streams(world.nodes, [node]),
    ):
        yield


@fault(3, applies=lambda settings: settings.is_sync and settings.replicas > settings.min_sync_replicas)
def replace_quiet_primary(run: Injection) -> Steps:
    """Hide a primary with one reader behind a firewall, and write the reader's key on its successor.

    Only the end of its lease keeps that primary from a stale read. Other faults rarely test the lease. In a partition,
    the primary stops before the others mark it as failed, and its successor commits nothing until then. And a write
    that cannot be committed holds up the reads that could reveal it.
    """
    world, tag = run.world, run.rng.choice(run.load.tags)
    primary = run.choose(run.list_owners(tag))
    successor = run.choose([node for first, *others in world.list_shards() if first is primary for node in others])
    key, interval_s = f"lease:{{{tag}}}", 0.01 * world.settings.slowdown

    def read() -> None:
        with suppress(OperatorError), primary.connect() as connection:
            while world.scheduler.now_s < end_s:
                connection.call("GET", key)
                world.scheduler.sleep(interval_s)

    def write() -> bool:
        with suppress(OperatorError):
            return bool(successor.call("INCR", key))
        return False

    run.hit(primary, successor)
    with world.network.cut([(each.machine, primary.machine) for each in world.applications]):
        _wait_until_quiet(world, primary, interval_s)
        end_s = world.scheduler.now_s + world.settings.timeout_ms / 1000
        reader = world.operator.spawn("reader", read)
        world.scheduler.sleep(interval_s / 2)  # The reader gets a lease.
        with _hiding(world, primary):
            if run.rng.random() < 0.8:  # That is faster, so an expiry or a PING is less likely to come first.
                run.truth.rules.on_forced(successor)
                successor.call("CLUSTER", "FAILOVER", "FORCE")
            while world.scheduler.now_s < end_s and not write():
                world.scheduler.sleep(interval_s)
            world.scheduler.sleep(2 * interval_s)
            end_s = 0
            yield
    reader.join()


def _can_lose(world: World, node: Node) -> bool:
    """Return whether the documentation promises that a settled deployment keeps all its slots without this node."""
    settings = world.settings
    if node in world.sentinels:
        return True
    [shard] = (each for each in world.list_shards() if node in each)
    is_replaceable = node is not shard[0] or len(shard) > 1
    if not settings.is_cluster:
        return is_replaceable
    has_enough_copies = len(shard) - 2 >= settings.min_sync_replicas
    return is_replaceable and has_enough_copies and len(world.data_nodes) > 2


@fault(3, runs_alone=True, applies=_has_failovers)
def outage(run: Injection) -> Steps:
    """Lose one node until the others accept writes to every slot. This is TigerBeetle's liveness mode."""
    world = run.world
    nodes = run.rng.choice([world.list_primaries(), [*world.data_nodes, *world.sentinels]])
    victim = run.choose([node for node in nodes if _can_lose(world, node)])

    def accepts_write(node: Node, tag: str) -> bool:
        if world.settings.is_cluster and not node.data.cluster.owns_all([tag_slot(tag)]):
            return False
        try:
            return bool(node.call("INCR", f"outage:{{{tag}}}"))
        except OperatorError:
            return False

    def find_unserved() -> str | None:
        primaries = [node for node in world.list_primaries() if node is not victim]
        unserved = (tag for tag in run.load.tags if not any(accepts_write(node, tag) for node in primaries))
        return next((f"without {victim}, no node serves slot {tag_slot(tag)}" for tag in unserved), None)

    with ExitStack() as stack:
        take_down(run, victim, stack)
        world.wait_until("unavailable", find_unserved, 0.1)
        yield


@fault(12, runs_alone=True, applies=lambda settings: settings.is_slow_cluster and settings.replicas)
def slow_outage(run: Injection) -> Steps | None:
    """Make outages more frequent on slow machines, which have few faults."""
    return FAULTS["outage"].inject(run)
