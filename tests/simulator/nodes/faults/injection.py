"""How a fault is declared, and what it gets to work with."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random

from pyredis_cluster.chaos.workloads import tag_slot
from pyredis_cluster.errors import OperatorError

from ..load import Load
from ..machine.disk import Directory
from ..settings import Settings
from ..truth import Truth
from ..world import Node, World

Steps = Iterator[None]
"""A lasting fault yields once it is in effect, and undoes itself when it is resumed. If it never yields, it does not
count. A momentary fault returns None instead."""


@dataclass(frozen=True)
class Fault:
    """A kind of fault. A planned one is an operator's action, which may lose nothing."""

    name: str
    inject: Callable[[Injection], Steps | None]
    weight: float
    is_planned: bool
    runs_alone: bool
    applies: Callable[[Settings], object]


FAULTS: dict[str, Fault] = {}


def fault(
    weight: float = 1,
    *,
    is_planned: bool = False,
    runs_alone: bool = False,
    applies: Callable[[Settings], object] = lambda _: True,
) -> Callable[[Callable[[Injection], Steps | None]], None]:
    """Register a fault under the name of its function."""

    def register(inject: Callable[[Injection], Steps | None]) -> None:
        name = inject.__name__.replace("_", "-")
        FAULTS[name] = Fault(name, inject, weight, is_planned, runs_alone, applies)

    return register


@dataclass
class Injection:
    """One use of a fault.

    Attributes:
        backups: An earlier data directory of each node.
    """

    fault: Fault
    label: str
    world: World
    load: Load
    truth: Truth
    backups: dict[Node, Directory]
    rng: Random

    def choose(self, nodes: Sequence[Node]) -> Node:
        """Return a running node, often the one whose state has just changed, or raise OperatorError."""
        running = [node for node in nodes if node.is_running]
        if not running:
            raise OperatorError("no node qualifies")
        last_writer = self.world.timeline.last_writer
        return self.rng.choices(running, [len(running) if node.machine is last_writer else 1 for node in running])[0]

    def list_owners(self, tag: str) -> list[Node]:
        """Return the nodes that take themselves for the primary of a hash tag."""
        primaries, is_cluster = self.world.list_primaries(), self.world.settings.is_cluster
        return [node for node in primaries if not is_cluster or node.data.cluster.owns_all([tag_slot(tag)])]

    def hit(self, *nodes: Node, detail: object = "") -> None:
        """Record that the fault is about to affect these nodes."""
        self.world.timeline.note("FAULT", f"{self.label} {' '.join(node.name for node in nodes)} {detail}".rstrip())

    def hit_one(self, nodes: Sequence[Node] | None = None, detail: object = "") -> Node:
        node = self.choose(self.world.nodes if nodes is None else nodes)
        self.hit(node, detail=detail)
        return node

    def sleep_up_to(self, seconds: float) -> None:
        self.world.scheduler.sleep(self.rng.uniform(0, seconds) * self.world.settings.slowdown)

    def start_or_undo(self, node: Node, undo: Callable[[], object]) -> Steps:
        """Start a node with wrong files. If the node rejects its data, the operator stops it and undoes the mistake."""
        last_ready_s, node.may_exit = node.ready_s, True
        node.start()
        yield
        is_rejected = node.ready_s == last_ready_s or not node.is_ready or node.data.state.is_damaged
        if is_rejected and node not in self.world.retired:
            self.hit(node, detail="is undone")
            node.machine.cut_power()
            undo()
