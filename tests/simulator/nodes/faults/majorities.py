"""Changes of the catalog by majorities that have as little in common as possible.

A change usually reaches every node within milliseconds, so other faults rarely leave it on a bare majority.
"""

import signal
from contextlib import ExitStack
from functools import partial

from pyredis_cluster.errors import OperatorError

from ..catalog import SETTINGS, has_accepted_change, read_version
from ..world import Node
from .injection import Injection, Steps, fault
from .membership import changing_members, count_vacancies, joining
from .state_files import replacing_catalog

STAGE_TIMEOUT_S = 1.5


def _kill(run: Injection, stack: ExitStack, nodes: list[Node]) -> None:
    run.hit(*nodes, detail="stop")
    for node in nodes:
        node.process.terminate(signal.SIGKILL)
        stack.callback(node.start)


def _list_minority(run: Injection, nodes: list[Node]) -> list[Node]:
    """Return as many of the first nodes as the cluster can do without."""
    return nodes[: (len(run.world.data_nodes) - 1) // 2]


def _wait_until_served(run: Injection, nodes: list[Node]) -> None:
    """Give nodes some time to catch up, which the missing ones may prevent."""
    scheduler, slowdown = run.world.scheduler, run.world.settings.slowdown
    deadline_s = scheduler.now_s + STAGE_TIMEOUT_S * slowdown
    while scheduler.now_s < deadline_s:
        if all(node.is_ready and len(node.core.nodes) > 1 and node.core.health.confirmed for node in nodes):
            return
        scheduler.sleep(0.02 * slowdown)


@fault(2, applies=lambda settings: settings.is_cluster)
def alternate_majorities(run: Injection) -> Steps:
    """Make a change while some nodes are down, and the next one with those nodes in place of the first majority.

    The first proposer may crash before it announces its change. In between, nodes may join, or a file may be lost.
    """
    world, rng, catalog = run.world, run.rng, run.load.catalog
    nodes = rng.sample(world.data_nodes, len(world.data_nodes))
    if not all(node.is_ready and not node.may_exit for node in nodes):
        raise OperatorError("a node is down already")
    absent = _list_minority(run, nodes)
    proposer, *voters = nodes[len(absent) :]
    with changing_members(run), ExitStack() as joins, ExitStack() as restarts:
        _kill(run, restarts, absent)
        if rng.random() < 0.5:
            version = read_version(proposer)
            crash = partial(_kill, run, restarts, [proposer])
            proposer.interrupt_when(lambda: read_version(proposer) > version, crash)
        catalog.change(proposer, rng)
        proposer.process.before_output = None
        interlude = rng.choice(["nothing", "file", "joins"])
        if interlude == "file" and voters[-1].is_ready:
            _kill(run, restarts, voters[-1:])
            restarts.enter_context(replacing_catalog(run, voters[-1]))
            absent.append(voters[-1])
        elif interlude == "joins":
            for node in absent:
                node.start()
            absent += joins.enter_context(joining(run, count_vacancies(world)))
            _wait_until_served(run, absent)
        _kill(run, restarts, _list_minority(run, [proposer, *voters]))
        for node in absent:
            node.start()
        _wait_until_served(run, absent)
        catalog.change(run.choose(absent), rng)
        yield


@fault(3, applies=lambda settings: settings.is_cluster)
def overtake_proposer(run: Injection) -> Steps:
    """Freeze a proposer that has its promises, and another one that has had its change chosen. Thaw them in turn.

    The two may not reach each other, so that only the other voters keep their changes apart.
    """
    world, rng = run.world, run.rng
    ready = [node for node in world.data_nodes if node.is_ready]
    if len(ready) < 2:
        raise OperatorError("too few nodes are up")
    primaries = world.list_primaries()
    first, second = rng.sample(primaries if len(primaries) > 1 and rng.random() < 0.5 else ready, 2)
    paths = [(first.machine, second.machine), (second.machine, first.machine)] * (rng.random() < 0.7)
    run.hit(first, second)
    processes, version, threads = [first.process, second.process], read_version(second), []
    with world.network.cut(paths):
        for node, condition in (
            (first, partial(has_accepted_change, first)),
            (second, lambda: read_version(second) > version),
        ):
            node.interrupt_when(condition, node.process.freeze)
            threads.append(world.operator.spawn("catalog", partial(run.load.catalog.change, node, rng, SETTINGS)))
            world.scheduler.sleep(0.1 * world.settings.slowdown)
            node.process.before_output = None
        processes[0].thaw()
        yield
    for process in (*processes, first.process, second.process):
        process.thaw()
    for thread in threads:
        thread.join()
