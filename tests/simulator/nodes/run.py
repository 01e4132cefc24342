"""One run: deploy, and then for each episode inject its faults, wait for recovery and check everything."""

import hashlib
import traceback
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby

from pyredis_cluster.chaos.history import Event, Operation
from pyredis_cluster.chaos.workloads import UniqueWrites
from pyredis_cluster.errors import NodeRefused, OperatorError

from . import checks
from .bugs import BUGS
from .faults import FAULTS, Injection
from .faults.sentinel import keep_diverged_primary
from .invariants import ElectionAudit, NodeAudit, RestartAudit, SentinelAudit
from .load import BURST_S, CREATE_INDEX, INDEX, Load
from .machine.disk import Directory
from .machine.event_loop import seed_trio
from .plan import Plan, Step
from .reach import Reach
from .settings import Settings
from .stdlib import count_only, simulate_stdlib
from .timeline import Violation
from .truth import Truth
from .world import DATA_DIRECTORY, Node, World

SAVE_RATE = 0.5
"""The share of episodes that start with all writes on all disks."""
FLUSH_RATE = 0.3
"""The share of runs that start with FLUSHALL, which a node then meets again whenever it replays its AOF."""
FAULT_TIMEOUT_S = 300
FAULT_RECOVERIES_MAX = 10
"""On slow machines, a fault may instead take this many times as long as a recovery. One `apply` has many steps."""
LOG_WAIT_S = 0.2
MOMENT_S = 0.03
"""The time for the effects of a momentary fault to show, after which the episode may wait for recovery."""


@dataclass(frozen=True)
class Result:
    """The outcome of a run.

    Attributes:
        violation: Its kind, a colon and the details, or "" if there was none.
        trace: A digest of the timeline and of every operation, with their times.
        faults: How many of each kind took effect.
        counts: The amount of work, for the summary.
        reached: How often each command had an effect, and each rare path was taken.
    """

    violation: str
    trace: str
    timeline: list[str]
    faults: Counter[str]
    counts: Counter[str] = field(default_factory=Counter)
    reached: Counter[str] = field(default_factory=Counter)

    @property
    def kind(self) -> str:
        return self.violation.partition(":")[0]


def create_world(seed: int, settings: Settings) -> World:
    """Turn this process into a simulation, with the invariants that are checked all the time."""
    world = World(seed, settings)
    settings.apply_limits()
    seed_trio(seed)
    simulate_stdlib(world.scheduler, world.create_rng("stdlib"))
    world.network.on_datagram.append(ElectionAudit(world).on_datagram)
    if world.sentinels:
        audit = SentinelAudit(world)
        world.network.on_send += audit.on_send, RestartAudit(world).on_send
        world.timeline.watchers[audit] = None
    return world


class Run:
    """Carries out a plan. That changes the process for good, so `isolation` forks one for it."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        if plan.bug:
            BUGS[plan.bug].edit.apply()
        self._world = world = create_world(plan.seed, plan.settings)
        NodeAudit(world)
        self._reach = Reach(world)
        self._load = Load(world)
        count_only(self._load.slots)
        self._history = self._load.history
        self._truth = Truth(world)
        self._probes = UniqueWrites(self._load.tags)
        self._backups: dict[Node, Directory] = {}
        self._faults = Counter[str]()
        self._counts = Counter[str]()

    def execute(self) -> Result:
        world, violation = self._world, ""
        try:
            world.scheduler.run(world.operator.spawn("main", self._main))
        except Violation as error:
            violation = str(error)
        except OperatorError as error:
            violation = f"unavailable: {error}"
        except Exception as error:
            violation = f"internal-error: {error!r}\n{traceback.format_exc()}"
        operations = [(op.start_s, op.end_s, op.result, op.error) for op in self._history.select(Operation)]
        trace = hashlib.sha1(repr((world.timeline.lines, operations)).encode()).hexdigest()[:16]
        self._counts.update({"checked requests": len(operations), "writes with an effect": self._reach.writes})
        return Result(violation, trace, world.timeline.lines, self._faults, self._counts, self._reach.counts)

    def _main(self) -> None:
        world = self._world
        world.deploy()
        self._settle()
        if world.create_rng("flush").random() < FLUSH_RATE:
            for node in world.list_primaries():
                node.call("FLUSHALL")
        if self._load.has_index:
            self._wait_until("unavailable", self._create_index)
        self._read_back([])
        for episode, steps in groupby(self._plan.steps, lambda step: step.episode):
            self._run_episode(episode, steps)
        world.timeline.note("", "[final checks]")
        self._read_back(self._history.events)
        self._wait_until("unavailable", checks.find_reported_problem, 0.2)
        if world.settings.has_aof:
            world.create_rng("reload").choice(world.data_nodes).call("DEBUG", "LOADAOF")
            self._settle()
            checks.check_copies(world)
        self._load.close()
        self._wait_until("leak", checks.find_leak)

    @staticmethod
    def _create_index(world: World) -> None:
        if INDEX.encode() not in (node := world.list_primaries()[0]).call("FT._LIST"):  # After a timeout it may exist.
            node.call(*CREATE_INDEX)

    def _run_episode(self, episode: int, steps: Iterable[Step]) -> None:
        world, rng, first_event = self._world, self._world.create_rng(f"episode {episode}"), len(self._history.events)
        self._settle()
        if world.settings.persistence != "none" and rng.random() < SAVE_RATE:
            self._save()
        node = rng.choice(world.data_nodes)
        directory = node.machine.disk.find(DATA_DIRECTORY)
        assert isinstance(directory, Directory)
        self._backups[node] = deepcopy(directory)

        world.timeline.note("", f"[episode {episode}: the shards are {world.list_shards()}]")
        with self._load.running():
            self._inject_all(steps)
            world.timeline.note("", "[the faults have stopped]")
            with checks.allowing_agreement(world, self._load):
                self._wait_until("unavailable", self._recover)
        self._wait_until("unavailable", self._repair, 0.2)
        self._settle()
        for node in world.nodes:
            node.may_exit = False

        self._truth.check()
        checks.check_copies(world)
        self._load.catalog.check()
        self._read_back(self._history.events[first_event:])
        if self._load.has_index:
            self._wait_until("unavailable", lambda _: self._check_search(rng.choice(world.list_primaries())))

    def _inject_all(self, steps: Iterable[Step]) -> None:
        world = self._world
        threads = {step: world.operator.spawn("fault", partial(self._inject, step)) for step in steps}
        timeout_s = max(FAULT_TIMEOUT_S, FAULT_RECOVERIES_MAX * world.recovery_timeout_s)
        for step, thread in threads.items():
            with world.requiring_progress(f"the fault {step.fault}"):
                if not world.scheduler.wait(thread, lambda: thread.is_done, timeout_s):  # noqa: B023
                    raise OperatorError("it does not end")

    def _inject(self, step: Step) -> None:
        world, fault, rng = self._world, FAULTS[step.fault], self._world.create_rng(str(step))
        world.scheduler.sleep(step.delay_s)
        for _ in range(step.log_lines):
            world.scheduler.wait_for_change(world.timeline, LOG_WAIT_S / step.log_lines)
        self._load.burst()
        world.scheduler.sleep(0 if step.log_lines else rng.uniform(0, BURST_S))
        try:
            steps = fault.inject(Injection(fault, str(step), world, self._load, self._truth, self._backups, rng))
            for _ in steps or [None]:
                self._faults[fault.name] += 1
                world.scheduler.sleep(step.hold_s if steps else MOMENT_S)
                world.timeline.note("", f"[{step} ends]")
        except OperatorError as error:
            world.timeline.note("", f"[{step} failed: {error}]")

    # Recovery

    def _wait_until(self, kind: str, find_problem: Callable[[World], str | None], interval_s: float = 0.03) -> None:
        def attempt() -> str | None:
            try:
                return find_problem(self._world)
            except OperatorError as error:
                return str(error)

        self._world.wait_until(kind, attempt, interval_s)

    def _recover(self, world: World) -> str | None:
        if world.sentinels:
            keep_diverged_primary(world, self._truth)
        return checks.find_unrecovered(world)

    def _settle(self) -> None:
        if self._world.sentinels:
            self._wait_until("unavailable", checks.find_reported_problem, 0.2)
        self._wait_until("unavailable", checks.find_lag, 0.005)

    def _repair(self, world: World) -> str | None:
        """Finish what the operator has begun, and a fault has interrupted."""
        if problem := checks.find_unrecovered(world):
            return problem
        if world.data_nodes[0].data.state.is_synchronous and not world.settings.is_sync:
            world.data_nodes[0].call("CONFIG", "SET", "cluster-durability", "async")
            return "the cluster stays in sync mode"
        if checks.has_open_slots(world):
            checks.fix_open_slots(world)
            return "slots stay open"
        for node in world.data_nodes:
            if world.settings.has_aof and not node.data.config.appendonly:
                node.call("CONFIG", "SET", "appendonly", "yes")
        return None

    def _save(self) -> None:
        """Get all writes onto all disks, so that no later crash may lose them. Only `appendfsync no` needs help."""
        world = self._world
        for node in world.data_nodes:
            if world.settings.persistence == "no":
                node.machine.disk.sync_all()
            if world.settings.has_aof:
                self._truth.on_saved(node)
            else:
                with suppress(NodeRefused):  # A child is saving.
                    node.call("SAVE")
        if world.settings.has_aof:
            checks.wait_for_fsyncs(world)
            self._settle()

    # Checks that send commands

    def _read_back(self, events: list[Event]) -> None:
        """Write to every slot, read the keys of these events, and check the histories of those keys."""
        keys = {event.key for event in events if isinstance(event, Operation) and not self._load.wipes_databases}
        reads = [request for each in (*self._load.workloads, self._probes) for request in each.final_reads()]
        driver = self._load.connect("direct" if self._world.settings.is_cluster else "bundled", "checker")
        with closing(driver.client):
            driver.read_all([*map(self._probes.write, self._load.tags), *(each for each in reads if each.key in keys)])
        relevant = (event for event in self._history.events if not isinstance(event, Operation) or event.key in keys)
        self._counts.update(checks.check_operations([*relevant, *self._truth.replies.losses]))

    def _check_search(self, node: Node) -> str | None:
        if not self._world.settings.is_cluster and self._truth.has_rewound:
            with suppress(NodeRefused):  # Its definition may have been lost with the keys.
                node.call(*CREATE_INDEX)
        return checks.check_search(self._world, node)
