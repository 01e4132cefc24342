"""The CPU time that the bus takes, on cores that the hosts share. Its batches mirror `node.cluster.bus`.

The costs are rounded from a profile of 100 nodes on two cores, where each process wakes up with cold caches.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from pyredis_cluster.gossip.core import BATCH_MAX

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode

WAKEUP_MS: Final = 0.35
RECEIVE_MS: Final = 0.05
RUMOR_MS: Final = 0.005
SEND_MS: Final = 0.035
FULL_STATE_MS: Final = 0.6
FULL_STATE_PER_MEMBER_MS: Final = 0.005
"""The cost of saving nodes.conf, or of one frame of a sync."""
INBOX_MAX: Final = 4096
"""How many datagrams fit into the socket buffer of a running process."""

Job = tuple[Callable[..., None], tuple[Any, ...]]


class Process:
    """The work that a host's process has waiting, and the CPU time that its current time slice has taken."""

    def __init__(self) -> None:
        self.datagrams: deque[Job] = deque()
        self.tasks: list[Job] = []
        self.is_runnable = self.is_running = self.is_batching = False
        self.spent_ms = 0.0

    def spend(self, cost_ms: float) -> None:
        if self.is_running:
            self.spent_ms += cost_ms

    def spend_on_full_state(self, members: int) -> None:
        self.spend(FULL_STATE_MS + FULL_STATE_PER_MEMBER_MS * members)


class Scheduler:
    """Runs the hosts in turn. With 0 `cores`, work is done at once and takes no time."""

    def __init__(self, simulation: Simulation, cores: int) -> None:
        self._simulation = simulation
        self.cores = self._idle_cores = cores
        self._run_queue: deque[SimNode] = deque()
        self.busy_ms = 0.0
        """The CPU time of all hosts so far."""

    def submit_datagram(self, host: SimNode, action: Callable[..., None], *arguments: Any) -> None:
        """Run the handler of a datagram or a refusal as part of a batch."""
        if not self.cores:
            action(*arguments)
        elif len(host.process.datagrams) < INBOX_MAX:
            host.process.datagrams.append((action, arguments))
            self._wake(host)

    def submit_task(self, host: SimNode, action: Callable[..., None], *arguments: Any) -> None:
        """Run a tick or a step of a sync after the next batch."""
        if not self.cores:
            action(*arguments)
        else:
            host.process.tasks.append((action, arguments))
            self._wake(host)

    def _wake(self, host: SimNode) -> None:
        if not host.process.is_runnable:
            host.process.is_runnable = True
            self._run_queue.append(host)
            self._dispatch()

    def _dispatch(self) -> None:
        while self._idle_cores and self._run_queue:
            self._idle_cores -= 1
            self._run(self._run_queue.popleft())

    def _run(self, host: SimNode) -> None:
        process = host.process
        process.is_running = process.is_batching = True
        process.spent_ms = WAKEUP_MS
        for _ in range(min(BATCH_MAX, len(process.datagrams))):
            action, arguments = process.datagrams.popleft()
            action(*arguments)
        process.is_batching = False
        if host.running:
            host.apply()
        tasks, process.tasks = process.tasks, []
        for action, arguments in tasks:
            action(*arguments)
        self.busy_ms += process.spent_ms
        self._simulation.at(self._simulation.now_ms + process.spent_ms, self._release, host)
        process.is_running, process.spent_ms = False, 0.0

    def _release(self, host: SimNode) -> None:
        self._idle_cores += 1
        host.process.is_runnable = bool(host.process.datagrams or host.process.tasks)
        if host.process.is_runnable:
            self._run_queue.append(host)
        self._dispatch()
