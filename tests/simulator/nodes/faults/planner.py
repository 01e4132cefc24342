"""`apply`, while other faults go on. These take long, so a run has them only on request: `--fault apply`."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from pyredis_cluster.apply import runner, steps
from pyredis_cluster.apply.runner import MATCHES, Runner, Watcher
from pyredis_cluster.apply.spec import ClusterSpec, Contact
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.resharding import reshard

from ..checks import fix_open_slots
from ..machine.disk import Directory
from ..timeline import Violation
from ..world import DATA_DIRECTORY, Node, World
from .injection import Injection, fault
from .membership import changing_members

CONVERGENCE_TIMEOUT_S = 120
CLUSTER_NAME = "simulated"


def start_runner(
    world: World, spec: ClusterSpec, report: Callable[[str], None] | None = None, **options: Any
) -> Runner:
    steps.SLOTS_PER_STEP = reshard.BATCH_SLOTS_MAX = 4096
    return Runner(spec, world.access, report or partial(world.timeline.note, "apply"), **options)


@contextmanager
def watching(world: World, listed: Sequence[Node], copies: int = 1) -> Iterator[list[str]]:
    """Run `apply --watch` during the block. Yields a list with the latest status of each copy."""
    steps.SLOTS_PER_STEP = reshard.BATCH_SLOTS_MAX = 4096
    statuses, is_running = [""] * copies, True
    contact = Contact(CLUSTER_NAME, tuple(node.address for node in listed))

    def watch(index: int) -> None:
        for status in Watcher(lambda: contact, world.access, partial(world.timeline.note, "apply")).watch():
            if status not in ("", statuses[index]):
                world.timeline.note("apply", status)
            statuses[index] = status
            if not is_running:
                return

    threads = [world.operator.spawn("apply", partial(watch, index)) for index in range(copies)]
    yield statuses
    is_running = False
    for thread in threads:
        thread.join()


def wipe(node: Node) -> None:
    """Turn a machine off and delete all of its node's files, including its identity."""
    node.machine.cut_power()
    directory = node.machine.disk.find(DATA_DIRECTORY)
    assert isinstance(directory, Directory)
    directory.change(dict.fromkeys(directory.entries))
    node.machine.disk.sync_all()


def _describe(world: World, shards: int, replicas: int) -> ClusterSpec:
    return ClusterSpec(shards, replicas, tuple(node.address for node in world.data_nodes), name=CLUSTER_NAME)


def choose_spec(run: Injection) -> ClusterSpec:
    """Choose any number of shards and replicas that the nodes allow."""
    settings = run.world.settings
    replicas = run.rng.randint(max(min(1, settings.replicas), settings.min_sync_replicas), 2)
    replicas = min(replicas, len(run.world.data_nodes) - 1)  # A node may have left.
    shards = run.rng.randint(1, len(run.world.data_nodes) // (1 + replicas))
    run.hit(detail=f"{shards}x{1 + replicas}")
    return _describe(run.world, shards, replicas)


def _store(run: Injection, spec: ClusterSpec) -> None:
    run.choose(run.world.data_nodes).call("CATALOG", "SET", "cluster-name", spec.name, "cluster-spec", spec.encode())


def watch_until_matched(run: Injection) -> None:
    """Run one or two watchers with stale files and without their pauses, and replace them now and then."""
    world = run.world
    runner.SETTLE_S, runner.ABSENCE_S, runner.WATCH_POLL_S = 0, 0.5, 0.3
    deadline_s, statuses = world.scheduler.now_s + CONVERGENCE_TIMEOUT_S, [""]
    with run.load.swarm.pausing("FLUSHALL"):  # Each flush fails the migration, so a slow one might never end.
        while {*statuses} != {MATCHES}:
            if world.scheduler.now_s > deadline_s:
                raise Violation("unavailable", f"apply ends with {statuses}")
            listed = run.rng.sample(world.data_nodes, 2) + world.neighbors
            with watching(world, listed, run.rng.randint(1, 2)) as statuses:
                run.sleep_up_to(1.5)
            if "fix`" in statuses[0]:
                with suppress(OperatorError):
                    fix_open_slots(world)


@fault(0, is_planned=True, applies=lambda settings: settings.is_cluster)
def apply(run: Injection) -> None:
    if any(thread.name == "apply" and not thread.is_done for thread in run.world.operator.threads):
        raise OperatorError("another spec is being applied")
    with changing_members(run):  # It would remove a node that another fault adds meanwhile.
        _store(run, choose_spec(run))
        watch_until_matched(run)


@fault(0, runs_alone=True, applies=lambda settings: settings.is_cluster and settings.replicas)
def lose_volume(run: Injection) -> None:
    shards = [shard for shard in run.world.list_shards() if shard[0].core.myself.owned]
    if len(sizes := {*map(len, shards)}) > 1 or sizes == {1}:
        raise OperatorError("no spec describes these shards")
    _store(run, _describe(run.world, len(shards), len(shards[0]) - 1))
    wipe(node := run.hit_one(run.world.data_nodes))
    run.truth.on_files_changed(node)
    run.sleep_up_to(1)
    node.start()
    watch_until_matched(run)
