"""Slips between two clusters that share a network and a secret. Neither may change because of the other."""

from math import inf

from ..settings import Settings
from ..timeline import Violation
from ..world import NEIGHBOR_KEY, World
from .injection import Injection, Steps, fault
from .membership import changing_members
from .state_files import start_as_duplicate


def _has_neighbor(settings: Settings) -> bool:
    return settings.has_neighbor


def check_separation(world: World) -> None:
    """Check the members of both clusters, and the neighbor's slots, keys and catalog. Other checks cover ours."""

    def find_down() -> str | None:
        down = (node for node in world.neighbors if not (node.is_ready and node.core.health.ok))
        return next((f"{node} of the other cluster is down" for node in down), None)

    world.wait_until("unavailable", find_down)
    ids = {node.core.myself.id for node in world.neighbors}
    for node in world.data_nodes:
        if node.is_ready and not ids.isdisjoint(node.core.nodes):
            raise Violation("merged", f"{node} knows a node of the other cluster")
    for node in world.neighbors:
        catalog = node.core.myself.record.catalog
        if node.core.nodes.keys() != ids or node.core.slot_map.unassigned or catalog.version != 1:
            raise Violation("merged", f"{node} has the members {[*node.core.nodes]} and the catalog {catalog}")
    keys = [key for node in world.neighbors for key in node.data.keyspace.databases[0].keys()]  # noqa: SIM118
    if keys != [NEIGHBOR_KEY]:
        raise Violation("merged", f"the other cluster has the keys {keys}")


@fault(6, applies=_has_neighbor)
def meet_neighbor(run: Injection) -> Steps:
    world = run.world
    with changing_members(run):  # A node that is joining is still empty.
        pair = [run.choose(world.data_nodes), run.choose(world.neighbors)]
        inviter, invited = run.rng.sample(pair, 2)
        run.hit(inviter, invited)
        access = world.neighbor_access if inviter in world.neighbors else world.access
        inviter.call("CLUSTER", "MEET", invited.address.host, invited.address.port, access=access)
    yield
    if inviter in world.neighbors:  # A restart ends the invitation, which a node that is emptied later would accept.
        inviter.machine.cut_power()
        inviter.start()
    check_separation(world)


@fault(6, runs_alone=True, applies=_has_neighbor)
def reuse_address(run: Injection) -> Steps:
    """Stop a member, and restart a node of the other cluster at its address, as an orchestrator may."""
    world = run.world
    away, moved = run.choose(world.data_nodes), run.choose(world.neighbors)
    run.hit(away, moved)
    for node in (away, moved):
        node.machine.cut_power()
    own = moved.address
    moved.move_to(away.address)
    moved.start()
    world.address_reused_until_s = inf
    yield
    world.address_reused_until_s = world.scheduler.now_s
    moved.machine.cut_power()
    moved.move_to(own)
    world.network.machines[away.address.host] = away.machine
    for node in (away, moved):
        node.start()
    check_separation(world)


@fault(3, runs_alone=True, applies=_has_neighbor)
def nodes_conf_of_neighbor(run: Injection) -> Steps:
    yield from start_as_duplicate(run, run.world.neighbors)
    check_separation(run.world)
