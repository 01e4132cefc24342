"""How a drill is declared and run, and the steps that drills share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from pyredis_cluster.chaos.workloads import tag_slot
from pyredis_cluster.errors import NodeRefused, OperatorError

from ...checks import allowing_agreement, find_unrecovered
from ...settings import Settings
from ...world import Node, World
from ..injection import Injection, fault

DRILLS_PER_FAULT = 4
ALL_DRILLS_RATE = 0.2
_FALSE_ALARMS = "as failing", "+sdown", "MASTER timeout", "Disconnecting timedout"

Perform = Callable[[Injection], None]


class _Drill(NamedTuple):
    """An operation that raises OperatorError unless it has its effect."""

    name: str
    perform: Perform
    applies: Callable[[Settings], object]
    stops_nodes: bool


class Impossible(Exception):
    """Earlier faults have left no shard on which this drill could run."""


DRILLS: list[_Drill] = []


def drill(applies: Callable[[Settings], object], *, stops_nodes: bool = False) -> Callable[[Perform], None]:
    """Register a drill under the name of its function. Unless it `stops_nodes`, no node may be taken for failed."""
    return lambda perform: DRILLS.append(_Drill(perform.__name__.replace("_", "-"), perform, applies, stops_nodes))


@fault(1, is_planned=True, runs_alone=True)
def drills(run: Injection) -> None:
    run_drills(run, DRILLS)


def run_drills(run: Injection, choices: list[_Drill]) -> None:
    world, label = run.world, run.label
    usable = [each for each in choices if each.applies(world.settings)]
    run.rng.shuffle(usable)
    _wait_for_signs_of_life(world)
    for each in usable if run.rng.random() < ALL_DRILLS_RATE else usable[:DRILLS_PER_FAULT]:
        run.label, first_line = f"{label}: {each.name}", len(world.timeline.lines)
        with world.requiring_progress(f"the drill {each.name}"), suppress(Impossible):
            each.perform(run)
            wait_for_recovery(run)
            if not each.stops_nodes:
                require_not_logged(run, first_line, *_FALSE_ALARMS)


def _wait_for_signs_of_life(world: World) -> None:
    """Let each Sentinel see that earlier faults are over. Until its next PING, it may still mark a node as down."""
    start_s = world.scheduler.now_s

    def find_silent() -> str | None:
        elapsed_ms = (world.scheduler.now_s - start_s) * 1000
        for sentinel in world.sentinels:
            for each in sentinel.monitor.group.instances:
                if each.silence_ms > elapsed_ms and not each.is_down:
                    return f"{sentinel} waits for {each.address}"
        return None

    world.wait_until("unavailable", find_silent)


def wait_for_recovery(run: Injection) -> None:
    with allowing_agreement(run.world, run.load):
        run.world.wait_until("unavailable", lambda: find_unrecovered(run.world) or _find_late_follower(run))


def _find_late_follower(run: Injection) -> str | None:
    """After a partition, a replica's link stays silent until TCP retransmits, so it may yet leave the in-sync set."""
    for node in run.world.list_primaries() if run.world.settings.is_cluster else ():
        owed_ms = [node.core.now_ms - each.owed_since_ms for each in node.core.leadership.followers._followers.values()]
        if node.core.durability.is_sync and max(owed_ms, default=0) > node.core.config.absence_max_ms / 2:
            return f"{node} waits for a replica"
    return None


def require(run: Injection, condition: Callable[[], object], problem: str, *, with_load: bool = True) -> None:
    if with_load:
        run.load.burst()
    run.world.wait_until("stalled", lambda: None if condition() else f"{run.label}: {problem}", 0.005)


def find_line(run: Injection, first_line: int, *texts: str) -> str | None:
    return next((line for line in run.world.timeline.lines[first_line:] if any(text in line for text in texts)), None)


def require_not_logged(run: Injection, first_line: int, *texts: str) -> None:
    if line := find_line(run, first_line, *texts):
        raise OperatorError(f"it has caused {line.strip()!r}")


def require_rejected(node: Node, error: str, *command: object) -> None:
    """Require an error reply that contains this text."""
    try:
        reply = node.call(*command)
    except NodeRefused as refusal:
        if error not in refusal.message:
            raise
    else:
        raise OperatorError(f"{node} answers {command} with {reply!r}, not with {error!r}")


def require_reply(node: Node, expected: object, *command: object) -> None:
    if (reply := node.call(*command)) != expected:
        raise OperatorError(f"{node} answers {command} with {reply!r}, not with {expected!r}")


@contextmanager
def configured(node: Node, name: str, value: object) -> Iterator[None]:
    """Change a directive during the block."""
    _, original = node.call("CONFIG", "GET", name)
    node.call("CONFIG", "SET", name, value)
    yield
    node.call("CONFIG", "SET", name, original)


def _list_tags(run: Injection, primary: Node) -> list[str]:
    is_cluster = run.world.settings.is_cluster
    return [tag for tag in run.load.tags if not is_cluster or primary.data.cluster.owns_all([tag_slot(tag)])]


def choose_key(run: Injection, primary: Node) -> str:
    """Return the name of a counter on a primary from `choose_shard`."""
    return f"drill:{{{run.rng.choice(_list_tags(run, primary))}}}"


def list_shards(run: Injection, *, count_min: int = 1) -> list[list[Node]]:
    """Return the shards that have slots. End the drill if there are too few."""
    shards = [
        each for each in run.world.list_shards() if not run.world.settings.is_cluster or each[0].core.myself.owned
    ]
    if len(shards) < count_min:
        raise Impossible
    return shards


def choose_shard(run: Injection, *, size_min: int = 1) -> list[Node]:
    """Return a shard that the clients use, with its primary first. End the drill if none is large enough."""
    if not (shards := [each for each in list_shards(run) if len(each) >= size_min and _list_tags(run, each[0])]):
        raise Impossible
    run.hit(*(shard := run.rng.choice(shards)))
    return shard
