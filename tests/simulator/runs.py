"""The parameters of a randomized run, and how to play, replay and shrink it."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pyredis_cluster.gossip.model.config import ClusterConfig

from .cluster import Report, Simulation
from .faults import Faults, ScheduledFault, draw_schedule, parse
from .prng import Prng
from .shrinking import shrink

MINUTE_MS = 60_000.0
COMMAND = "python -m tests.simulator"
NODES = (2, 9)
REPLICAS_MAX = 2


@dataclass(frozen=True, slots=True)
class Run:
    """A cluster shape, a seed and the faults to inject. Equal runs produce equal traces."""

    seed: int
    nodes: int = 6
    replicas: int = 1
    minutes: float = 1.0
    faults: str = "all"
    node_timeout_ms: int = 2000
    durability: str = "async"
    min_sync_replicas: int = 0
    cores: int = 0

    def command(self) -> str:
        """Return the command line that replays this run."""
        sync = f" --durability sync --min-sync-replicas {self.min_sync_replicas}" if self.durability == "sync" else ""
        cores = f" --cores {self.cores}" if self.cores else ""
        return (
            f"{COMMAND} --seed {self.seed} --nodes {self.nodes} --replicas {self.replicas} "
            f"--minutes {self.minutes:g} --faults {self.faults} --node-timeout {self.node_timeout_ms}{sync}{cores}"
        )

    def simulation(self, trace: Callable[[str], None] | None = None) -> Simulation:
        config = ClusterConfig(self.node_timeout_ms)
        config.sync_durability, config.min_sync_replicas = self.durability == "sync", self.min_sync_replicas
        return Simulation(self.seed, self.nodes, self.replicas, config, self._fault_rates(), trace, self.cores)

    def _fault_rates(self) -> Faults:
        return parse(self.faults, is_sync=self.durability == "sync")

    def schedule(self) -> list[ScheduledFault]:
        return draw_schedule(self.seed, self._fault_rates(), self.minutes * MINUTE_MS)

    def play(
        self, trace: Callable[[str], None] | None = None, schedule: Sequence[ScheduledFault] | None = None
    ) -> Report:
        """Play the run and return its report. Raises AssertionError if safety or liveness is violated."""
        simulation = self.simulation(trace)
        simulation.create()
        simulation.run_with_faults(self.minutes * MINUTE_MS, schedule)
        return simulation.report

    def minimize(self, attempts_max: int) -> list[ScheduledFault]:
        """Return a minimal failing subset of this run's faults, using at most `attempts_max` replays."""
        return shrink(self.schedule(), self._fails, attempts_max)

    def _fails(self, schedule: Sequence[ScheduledFault]) -> bool:
        try:
            self.play(schedule=schedule)
        except AssertionError:
            return True
        return False


def random_run(seed: int, minutes: float, faults: str, durability: str = "async") -> Run:
    """Return a run whose cluster shape depends on the seed."""
    rng = Prng(seed)
    low, high = NODES
    nodes = low + rng.randrange(high - low + 1)
    if durability == "sync":
        replicas = min(1 + rng.randrange(REPLICAS_MAX), nodes - 1)
        return Run(
            seed,
            nodes,
            replicas,
            minutes,
            faults,
            durability=durability,
            min_sync_replicas=rng.randrange(2),
            cores=rng.randrange(3),
        )
    replicas = min(rng.randrange(REPLICAS_MAX + 1), nodes - 1)
    return Run(seed, nodes, replicas, minutes, faults, cores=rng.randrange(3))
