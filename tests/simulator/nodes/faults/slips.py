"""The operator's mistakes with `apply`. A cluster's run ends with one, and `--fault wrong-unit` adds more."""

from contextlib import suppress
from dataclasses import replace

from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.errors import OperatorError

from ..timeline import Violation
from ..world import World
from .injection import Injection, fault
from .neighbor import check_separation
from .planner import CLUSTER_NAME, choose_spec, start_runner, watch_until_matched


def _name_cluster(run: Injection) -> None:
    run.choose(run.world.data_nodes).call("CATALOG", "SET", "cluster-name", CLUSTER_NAME)


def _require_refusal(world: World, spec: ClusterSpec, *, may_create: bool = False) -> None:
    def on_step(line: str) -> None:
        if not line.startswith("waiting"):
            raise Violation("unguarded", f"apply begins with: {line}")

    try:
        start_runner(world, spec, on_step, may_create=may_create).converge(timeout_s=0.2)
    except OperatorError as error:
        world.timeline.note("", f"[apply refuses: {error}]")
    else:
        raise Violation("unguarded", "apply reports success")


@fault(0, is_planned=True, applies=lambda settings: settings.is_cluster)
def wrong_unit(run: Injection) -> None:
    _name_cluster(run)
    entries = {"maxmemory": "2", "maxmemory-policy": run.rng.choice(["allkeys-lru", "noeviction"])}
    _require_refusal(run.world, replace(choose_spec(run), entries=entries))


@fault(0, is_planned=True, applies=lambda settings: settings.is_cluster)
def file_of_another_cluster(run: Injection) -> None:
    _name_cluster(run)
    _require_refusal(run.world, ClusterSpec(1, 0, (run.hit_one(run.world.list_primaries()).address,), name="staging"))


@fault(0, is_planned=True, runs_alone=True, applies=lambda settings: settings.has_neighbor)
def wrong_address(run: Injection) -> None:
    """Apply a file that has nodes of both clusters, and can log in to both."""
    world = run.world
    _name_cluster(run)
    nodes = [run.hit_one(world.neighbors), *run.rng.sample(world.data_nodes, run.rng.randint(0, len(world.data_nodes)))]
    run.rng.shuffle(nodes)
    entries = {"requirepass": str(world.neighbor_access.password)}
    spec = ClusterSpec(1, 0, tuple(node.address for node in nodes), entries=entries, name=CLUSTER_NAME)
    _require_refusal(world, spec, may_create=run.rng.random() < 0.5)
    check_separation(world)


@fault(0, is_planned=True, runs_alone=True, applies=lambda settings: settings.is_cluster)
def rival_files(run: Injection) -> None:
    """Apply two files at about the same time. The cluster must end up as one of them says."""

    def apply() -> None:
        run.sleep_up_to(run.rng.choice([0, 0.5]))
        with suppress(OperatorError):
            start_runner(run.world, choose_spec(run)).converge()

    _name_cluster(run)
    for thread in [run.world.operator.spawn("apply", apply) for _ in range(2)]:
        thread.join()
    watch_until_matched(run)
