"""What a scripted test needs in place of a random plan. See `tests.support.simulated`."""

from collections.abc import Callable, Mapping

from . import checks
from .machine.disk import File
from .run import create_world
from .settings import SHORT_TIMES, Persistence, SentinelSettings, Settings, Topology
from .world import Node, World

KEY_BY_KEY = {"cluster-migrate-key-by-key": "yes"}
"""The directives of a script that moves keys with MIGRATE."""


def build_world(
    topology: Topology,
    *,
    seed: int = 1,
    shards: int = 1,
    replicas: int = 1,
    is_sync: bool = False,
    persistence: Persistence = "none",
    uses_hostnames: bool = False,
    password: str | None = None,
    directives: Mapping[str, object] = {},
    limits: Mapping[str, int] = {},
    sentinel: SentinelSettings | None = None,
    slow_s: float = 0,
) -> World:
    """Return a world with these `Settings`. All other directives but `SHORT_TIMES` have their defaults.

    `slow_s` is the longest fsync and round trip, and must be one of `SLOW_TIMEOUTS_MS`.
    """
    implied: dict[str, object] = {**SHORT_TIMES, "save": "3600 1" if persistence == "rdb" else '""'}
    if persistence not in ("none", "rdb"):
        implied |= {"appendonly": "yes", "appendfsync": persistence}
    implied["cluster-durability"] = "sync" if is_sync else "async"
    if password:
        implied |= dict.fromkeys(["requirepass", "masterauth"], password)
    modes = is_sync, persistence, uses_hostnames, password
    details = {**implied, **directives}, {**limits}, sentinel or SentinelSettings()
    settings = Settings(topology, shards, replicas, *modes, *details)
    return create_world(seed, settings.slow_down(sync_s=slow_s, round_trip_s=slow_s) if slow_s else settings)


def run_script(world: World, script: Callable[[], None]) -> None:
    def main() -> None:
        if world.nodes:
            world.deploy()
            settle(world)
        world.timeline.note("", "[the script starts]")
        script()
        world.scheduler.sleep(0)  # Raise a violation that has just been found.

    world.scheduler.run(world.operator.spawn("main", main))


def settle(world: World) -> None:
    """Wait until all nodes run and agree, and every copy has every write."""
    if world.sentinels:
        world.wait_until("unavailable", lambda: checks.find_unrecovered(world) or checks.find_reported_problem(world))
    world.wait_until("unavailable", lambda: checks.find_lag(world), 0.005)


def wait_for(world: World, condition: Callable[[], object]) -> None:
    world.wait_until("timeout", lambda: None if condition() else "the condition stays false", 0.002)


def run_inside(world: World, node: Node, action: Callable[[], object]) -> object:
    """Call a function from a node's next cron run, where it has the node's clock and event loop."""
    results: list[object] = []
    node.data.cron.append(lambda: None if results else results.append(action()))
    wait_for(world, lambda: results)
    return results[0]


def read_set_aside(node: Node) -> list[bytes]:
    """Return the content of each file that a node has set aside."""
    entries = node.machine.disk.root.walk()
    return [bytes(file.data) for name, file in entries if name.startswith("set-aside-") and isinstance(file, File)]
