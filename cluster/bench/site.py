"""The benchmark's environment and problem sizes."""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from .measure import Repeats
from .results import Figure
from .servers import OURS, BenchServer, Cores, Launch, Programs, running


@dataclass(frozen=True, slots=True)
class Scale:
    """Problem sizes. `keys` is for operations on the whole dataset, and `keys_many` for measuring pauses."""

    requests: int = 100_000
    keyspace: int = 1_000_000
    repeats: int = 3
    keys: int = 1_000_000
    keys_many: int = 5_000_000
    collections: int = 100_000
    collection_elements: int = 10_000
    large_collections: int = 50
    strings: int = 200_000
    reads: int = 500_000


QUICK = Scale(
    requests=50_000,
    keyspace=100_000,
    repeats=1,
    keys=100_000,
    keys_many=200_000,
    collections=50_000,
    large_collections=20,
    strings=40_000,
    reads=200_000,
)
"""Gives rough results in a few minutes."""


@dataclass(frozen=True, slots=True)
class Site:
    """Starts servers in temporary directories and cleans up after them. `report` receives progress messages."""

    programs: Programs
    cores: Cores
    home: Path
    report: Callable[[str], None]
    _numbers: Iterator[int] = field(default_factory=itertools.count)

    @contextmanager
    def directory(self, name: str) -> Iterator[Path]:
        """Yield a temporary directory for a server."""
        path = self.home / f"{name}-{next(self._numbers)}"
        path.mkdir()
        try:
            yield path
        finally:
            shutil.rmtree(path, ignore_errors=True)

    @contextmanager
    def server(
        self, name: str, *, clustered: bool = False, settings: Mapping[str, str] | None = None, anywhere: bool = False
    ) -> Iterator[BenchServer]:
        """Yield a ready server, pinned to the servers' core unless `anywhere` is set."""
        program = dict(self.programs.servers())[name]
        cores = self.cores.server | self.cores.clients if anywhere else self.cores.server
        with (
            self.directory(name) as home,
            running(Launch(name, program, home, cores, clustered, settings or {})) as server,
        ):
            yield server

    @contextmanager
    def pair(
        self, *, clustered: bool, settings: Mapping[str, str] | None = None
    ) -> Iterator[tuple[BenchServer, BenchServer]]:
        """Yield pyredis-node and redis-server with the same settings."""
        with ExitStack() as stack:
            ours, redis = (
                stack.enter_context(self.server(name, clustered=clustered, settings=settings))
                for name, _ in self.programs.servers()
            )
            yield ours, redis


def measure_in_turn(
    site: Site, repeats: Repeats, tests: Sequence[tuple[Figure, Callable[[BenchServer], float]]]
) -> None:
    """Run each (figure, function) test on both standalone servers, and append the results to the figure."""
    with site.pair(clustered=False) as servers:
        for repeat in range(repeats.count):
            for figure, measure in tests:
                if not repeats.should_repeat(repeat):
                    return
                for server in servers:
                    site.report(f"{figure.what}: {server.name}")
                    (figure.ours if server.name == OURS else figure.redis).append(measure(server))
