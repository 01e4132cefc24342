"""Drills of a cluster with the default settings, whose disks are old, full or missing."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import deepcopy
from functools import partial
from math import inf

from pyredis_cluster.chaos.workloads import find_tags
from pyredis_cluster.errors import NodeUnreachable, OperatorError
from pyredis_cluster.gossip.model.nodes_conf import load

from ...machine.disk import Directory
from ...settings import Settings
from ...world import DATA_DIRECTORY, NODES_FILE, Node, World
from ..injection import Injection, fault
from ..state_files import put_file, read_file
from .drill import (
    DRILLS,
    Impossible,
    choose_key,
    choose_shard,
    configured,
    drill,
    require,
    require_rejected,
    require_reply,
    run_drills,
    wait_for_recovery,
)
from .scratch import scratch_server
from .slots import choose_move, list_unused_slots

PAUSE_MAX_S = 0.5


def _is_default(settings: Settings) -> bool:
    return settings.is_sync and settings.persistence == "always" and not settings.is_slow


def _has_default_replicas(settings: Settings) -> bool:
    return _is_default(settings) and settings.replicas > 0


@fault(1, runs_alone=True, applies=_is_default)
def durability_drills(run: Injection) -> None:
    """Run only these drills, because few seeds have their settings."""
    run_drills(run, [each for each in DRILLS if each.perform.__module__ == __name__])


def copy_volume(node: Node) -> Directory:
    node.machine.disk.sync_all()
    return deepcopy(node.machine.disk.find(DATA_DIRECTORY))


def restore_volume(node: Node, volume: Directory) -> None:
    node.machine.cut_power()
    directory = node.machine.disk.find(DATA_DIRECTORY)
    directory.change(dict.fromkeys(directory.entries) | deepcopy(volume.entries))
    node.machine.disk.sync_all()


def stop_cleanly(world: World, *nodes: Node) -> None:
    """Shut nodes down at the same time, and keep them down until they are started."""

    def stop(node: Node) -> None:
        node.is_supervised = False
        for _ in range(3):  # A primary that loses its replicas may close the connection after AUTH.
            with suppress(NodeUnreachable):
                node.call("SHUTDOWN", timeout_ms=20_000)

    for thread in [world.operator.spawn("stop", partial(stop, node)) for node in nodes]:
        thread.join()
    world.wait_until("stalled", lambda: next((f"{node} runs" for node in nodes if node.is_running), None), 0.002)
    for node in nodes:
        node.is_supervised = True


def leads_without(leader: Node, *others: Node) -> bool:
    """Return whether a node can commit, and waits for none of the others."""
    if not leader.is_ready or not leader.core.leadership.can_commit():
        return False
    return not any(node.core.myself.id in leader.core.leadership.chosen.in_sync_ids() for node in others)


def _choose_pair(run: Injection) -> tuple[Node, Node, list[Node]]:
    """Return a primary, one of its replicas and the other replicas, if the cluster can do without any of them."""
    wait_for_recovery(run)
    if len(run.world.data_nodes) < 3:
        raise Impossible
    primary, replica, *others = choose_shard(run, size_min=2)
    return primary, replica, others


@contextmanager
def _full_disk(node: Node) -> Iterator[None]:
    node.may_exit, node.machine.disk.free_bytes = True, 0
    yield
    node.machine.disk.free_bytes = inf


def _forget_votes(run: Injection, node: Node) -> None:
    """Tell the audits that a stopped node is about to get an earlier nodes.conf."""
    saved = load(read_file(node.machine.disk, NODES_FILE).decode())
    node.forgotten_epoch = max(node.forgotten_epoch, saved.last_vote_epoch)
    node.forgotten_promises.update(saved.promises.values())


@drill(lambda settings: _is_default(settings) and settings.shards > 2, stops_nodes=True)
def forget_a_migration(run: Injection) -> None:
    """A majority starts with the nodes.conf files from before a slot has moved, and its new owner returns later."""
    world, (source, target, _) = run.world, choose_move(run)
    late = next(shard for shard in world.list_shards() if target in shard)
    early = [node for node in world.data_nodes if node not in late]
    if len(early) <= len(late) or not (unused := list_unused_slots(run, source)):
        raise Impossible
    slot = run.rng.choice(unused)
    [[key]] = find_tags({"": range(slot, slot + 1)}, 1).values()
    source.call("SET", key, "moved")
    old = {node: read_file(node.machine.disk, NODES_FILE) for node in early}
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
    require(run, lambda: all(job.state.is_final for job in source.data.migrations.jobs()), "the job does not end")
    wait_for_recovery(run)
    if not target.data.cluster.owns_all([slot]):  # A client's flush has ended the job.
        raise Impossible
    stop_cleanly(world, *world.data_nodes)
    for node, content in old.items():
        _forget_votes(run, node)
        put_file(node.machine.disk, NODES_FILE, content)
        node.start()
    world.scheduler.sleep(4 * world.settings.timeout_ms / 1000)
    for node in late:
        node.start()
    wait_for_recovery(run)
    if not any(node.data.cluster.owns_all([slot]) for node in late if node.core.myself.is_primary):
        raise OperatorError(f"slot {slot} has returned to the shard of {source}")


@drill(lambda settings: _has_default_replicas(settings) and settings.replicas == 1, stops_nodes=True)
def return_on_an_older_volume(run: Injection) -> None:
    """A primary drops its dead replica, and is then rolled back. It must wait for that replica."""
    primary, replica, others = _choose_pair(run)
    if others or len(run.world.data_nodes) < 5:
        raise Impossible
    key, volume = choose_key(run, primary), copy_volume(primary)
    primary.call("INCR", key)
    replica.machine.cut_power()
    require(run, lambda: leads_without(primary, replica), f"{replica} stays in sync")
    primary.machine.cut_power()
    _forget_votes(run, primary)
    restore_volume(primary, volume)
    run.truth.on_files_changed(primary)
    primary.start()
    run.world.scheduler.sleep(4 * run.world.settings.timeout_ms / 1000)
    require_rejected(primary, "CLUSTERDOWN", "GET", key)
    replica.start()


@drill(_has_default_replicas, stops_nodes=True)
def lose_a_replica_after_a_clean_stop(run: Injection) -> None:
    primary, replica, others = _choose_pair(run)
    stop_cleanly(run.world, *run.world.data_nodes)
    for node in run.world.data_nodes:
        if node is not replica:
            node.start()
    require(run, lambda: any(leads_without(node, replica) for node in (primary, *others)), "the shard stays down")
    replica.start()


@drill(_has_default_replicas, stops_nodes=True)
def fill_the_disk_of_a_primary(run: Injection) -> None:
    primary, replica, others = _choose_pair(run)
    with _full_disk(primary):
        require(run, lambda: any(map(leads_without, (replica, *others))), f"{primary} does not hand over")


@drill(_has_default_replicas, stops_nodes=True)
def crash_beside_a_full_disk(run: Injection) -> None:
    """A primary crashes and returns while its replica cannot write. A copy that can write must end up leading."""
    primary, replica, others = _choose_pair(run)
    with _full_disk(replica):
        run.sleep_up_to(0.5)
        primary.machine.cut_power()
        run.sleep_up_to(2)
        primary.start()
        require(run, lambda: any(map(leads_without, (primary, *others))), "no healthy copy leads")


@drill(_has_default_replicas, stops_nodes=True)
def freeze_a_replica(run: Injection) -> None:
    """The shard goes on without the replica, which redirects reads once it knows that."""
    primary, replica, others = _choose_pair(run)
    if len(others) < primary.data.config.min_sync_replicas:
        raise Impossible
    scheduler, key = run.world.scheduler, choose_key(run, primary)
    with configured(primary, "cluster-node-timeout", 2000), run.world.stall_streams([replica], [primary]):
        scheduler.sleep(2 * run.world.settings.timeout_ms / 1000)  # After a stall, a leader is patient.
        replica.process.freeze()
        started_s = scheduler.now_s
        primary.call("INCR", key)
        if scheduler.now_s - started_s > PAUSE_MAX_S:
            raise OperatorError(f"{primary} has waited for {scheduler.now_s - started_s:.2f} s")
        replica.process.thaw()
        require(run, lambda: not replica.core.durability.is_intact() and replica.core.health.ok, "it stays in sync")
        with replica.connect() as connection:
            connection.call("READONLY")
            require_rejected(connection, "MOVED", "GET", key)


@drill(_has_default_replicas)
def write_more_than_the_limit_of_replicas(run: Injection) -> None:
    primary, *_ = _choose_pair(run)
    key, chosen = choose_key(run, primary) + "large", primary.core.leadership.chosen
    with configured(primary, "client-output-buffer-limit", "replica 1kb 0 0"):
        primary.call("SET", key, bytes(primary.data.config.repl_backlog_size + 2000), timeout_ms=5000)
        primary.call("DEL", key)
    if primary.core.leadership.chosen != chosen:
        raise OperatorError(f"{primary} has dropped a replica")


@drill(_is_default)
def copy_a_key_to_another_server(run: Injection) -> None:
    primary, *_ = choose_shard(run)
    key, password = choose_key(run, primary), run.world.settings.password
    with scratch_server(run) as other:
        value = primary.call("INCR", key)
        primary.call("MIGRATE", *other.client_endpoint, key, 0, 1000, "COPY", *(["AUTH", password] if password else []))
        require_reply(other, b"%d" % value, "GET", key)
