"""`apply`, while other faults go on. These take long, so a run has them only on request: `--fault apply`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from pyredis_cluster.apply import runner, steps
from pyredis_cluster.apply.runner import MATCHES, Runner
from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.resharding import reshard

from ..checks import fix_open_slots
from ..machine.disk import Directory
from ..timeline import Violation
from ..world import DATA_DIRECTORY, Node, World
from .injection import Injection, fault

CONVERGENCE_TIMEOUT_S = 120


def start_runner(world: World, spec: ClusterSpec) -> Runner:
    steps.SLOTS_PER_STEP = reshard.BATCH_SLOTS_MAX = 4096
    return Runner(spec, world.access, partial(world.timeline.note, "apply"))


@contextmanager
def watching(world: World, load: Callable[[], ClusterSpec], copies: int = 1) -> Iterator[list[str]]:
    """Run `apply --watch` during the block. Yields a list with the latest status of each copy."""
    statuses, is_running = [""] * copies, True

    def watch(index: int) -> None:
        for status in start_runner(world, load()).watch(load):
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


def _watch_until_matched(run: Injection, shards: int, replicas: int) -> None:
    """Run one or two watchers without their pauses, and replace them with new ones now and then."""
    world = run.world
    spec = ClusterSpec(shards, replicas, tuple(node.address for node in world.data_nodes))
    runner.SETTLE_S, runner.ABSENCE_S, runner.WATCH_POLL_S = 0, 0.5, 0.3
    deadline_s, statuses = world.scheduler.now_s + CONVERGENCE_TIMEOUT_S, [""]
    while {*statuses} != {MATCHES}:
        if world.scheduler.now_s > deadline_s:
            raise Violation("unavailable", f"apply ends with {statuses}")
        with watching(world, lambda: spec, run.rng.randint(1, 2)) as statuses:
            run.sleep_up_to(1.5)
        if "fix`" in statuses[0]:
            with suppress(OperatorError):
                fix_open_slots(world)


@fault(0, is_planned=True, applies=lambda settings: settings.is_cluster)
def apply(run: Injection) -> None:
    """Choose any number of shards and replicas that the nodes allow."""
    world, count = run.world, len(run.world.data_nodes)
    if any(thread.name == "apply" and not thread.is_done for thread in world.operator.threads):
        raise OperatorError("another spec is being applied")
    replicas = run.rng.randint(min(1, world.settings.replicas), 2)
    shards = run.rng.randint(1, count // (1 + replicas))
    run.hit(detail=f"{shards}x{1 + replicas}")
    _watch_until_matched(run, shards, replicas)


@fault(0, runs_alone=True, applies=lambda settings: settings.is_cluster and settings.replicas)
def lose_volume(run: Injection) -> None:
    shards = [shard for shard in run.world.list_shards() if shard[0].core.myself.owned]
    if len(sizes := {*map(len, shards)}) > 1 or sizes == {1}:
        raise OperatorError("no spec describes these shards")
    wipe(node := run.hit_one(run.world.data_nodes))
    run.truth.on_files_changed(node)
    run.sleep_up_to(1)
    node.start()
    _watch_until_matched(run, len(shards), len(shards[0]) - 1)
