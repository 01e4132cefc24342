"""Drills of a cluster's members and its catalog."""

import signal
from itertools import product

from pyredis_cluster.admin.catalog import CHANGE_TIMEOUT_MS
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.errors import OperatorError

from ...settings import Settings
from ...world import NODES_FILE
from ..injection import Injection
from ..membership import count_vacancies
from ..state_files import put_file, read_file
from .drill import (
    choose_shard,
    configured,
    drill,
    list_shards,
    require,
    wait_for_recovery,
)


def _is_fast_cluster(settings: Settings) -> bool:
    return settings.is_cluster and not settings.is_slow


@drill(lambda settings: settings.is_cluster)
def change_catalog(run: Injection) -> None:
    """A change waits for about 20 fsyncs in a row, so on slow disks it gets the time that the tools give it."""
    node, timeout_ms = run.hit_one(run.world.data_nodes), CHANGE_TIMEOUT_MS if run.world.settings.is_slow else None
    node.call("CATALOG", "SET", "latency-monitor-threshold", run.rng.randrange(10**6, 10**7), timeout_ms=timeout_ms)


@drill(_is_fast_cluster)
def replicate_a_future_replica(run: Injection) -> None:
    """Let one new node follow another, which then becomes a replica. Both must end up with the same primary."""
    world, (primary, *_) = run.world, choose_shard(run)
    if count_vacancies(world) < 2:
        return
    middle, last = nodes = [world.create_data_node() for _ in range(2)]
    world.data_nodes += nodes
    for node in nodes:
        node.start()
        primary.call("CLUSTER", "MEET", *node.client_endpoint)
    for node, upstream in (last, middle), (middle, primary):
        wait_for_recovery(run)
        node.call("CLUSTER", "REPLICATE", upstream.core.myself.id)
    require(run, lambda: last.core.myself.primary_id == primary.core.myself.id, f"{last} follows a replica")
    for node in nodes:
        wait_for_recovery(run)
        primary.call("CLUSTER", "FORGET", node.core.myself.id)
        world.retire(node)


@drill(lambda settings: _is_fast_cluster(settings) and not settings.has_neighbor, stops_nodes=True)
def change_address(run: Injection) -> None:
    """Restart a member at another address, and then at its own again. With hostnames, all may move at once."""
    world = run.world
    nodes = (
        world.data_nodes if world.settings.uses_hostnames and run.rng.random() < 0.5 else [run.choose(world.data_nodes)]
    )
    run.hit(*nodes)
    for old, new in ("10.0.0.", "10.0.2."), ("10.0.2.", "10.0.0."):
        for node in nodes:
            node.process.terminate(signal.SIGKILL)
            node.move_to(Address(node.address.host.replace(old, new), node.address.port))
        for node in nodes:
            node.start()
        wait_for_recovery(run)
        for node, member in product(nodes, world.data_nodes):
            if member.core.nodes[node.core.myself.id].address != node.bus_endpoint:
                raise OperatorError(f"{member} has the old address of {node}")


@drill(_is_fast_cluster, stops_nodes=True)
def restore_nodes_conf(run: Injection) -> None:
    """Restart a member with a nodes.conf that lacks several versions of its own record."""
    node = run.hit_one(run.world.data_nodes)
    old = read_file(node.machine.disk, NODES_FILE)
    for _ in range(3):
        with configured(node, "cluster-announce-human-nodename", "renamed"):
            wait_for_recovery(run)
    node.machine.cut_power()
    put_file(node.machine.disk, NODES_FILE, old)
    node.start()


@drill(
    lambda each: _is_fast_cluster(each) and each.shards > 1 and each.replicas > 1 and not each.is_sync, stops_nodes=True
)
def orphan_a_primary(run: Injection) -> None:
    """Stop all replicas of a primary. Exactly one replica of a larger shard must come to its aid."""
    (orphan, *stopped), *_, largest = sorted(list_shards(run, count_min=2), key=len)
    if not stopped or len(largest) < 3:
        return

    def count_helpers() -> int:
        return sum(node.core.myself.primary_id == orphan.core.myself.id for node in run.world.list_replicas())

    run.hit(*stopped)
    for node in stopped:
        node.process.terminate(signal.SIGKILL)
    require(run, lambda: count_helpers() == 1, f"{orphan} does not get one replica")
    for node in stopped:
        node.start()
