"""Run many seeds in parallel: `python -m tests.simulator.soak`.

The cluster's shape varies with the seed. Each failure is printed with the command that replays it, and the run goes on.
"""

import gc
import multiprocessing
import sys
import time
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field
from pathlib import Path

from .faults import parse
from .runs import random_run

CHUNK_SEEDS = 10


@dataclass(slots=True)
class Tally:
    """The combined results of several seeds."""

    seeds: int = 0
    minutes: float = 0.0
    messages: int = 0
    promotions: int = 0
    overlaps: int = 0
    recovery_max_ms: float = 0.0
    cpu_seconds: float = 0.0
    faults: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)

    def add(self, other: Tally) -> None:
        for name in ("seeds", "messages", "promotions", "overlaps", "minutes", "cpu_seconds"):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.recovery_max_ms = max(self.recovery_max_ms, other.recovery_max_ms)
        self.faults += other.faults
        self.failures += other.failures

    def text(self) -> str:
        rate = self.messages / self.cpu_seconds if self.cpu_seconds else 0.0
        return (
            f"{self.seeds} seeds, {self.minutes / 60:.1f} virtual hours, {self.messages} messages, {rate:.0f} a second "
            f"of CPU time, {self.promotions} failovers, {self.overlaps} of live primaries, recovered within "
            f"{self.recovery_max_ms:.0f} ms, {len(self.failures)} broken invariants"
        )


def play(seeds: range, minutes: float, faults: str, durability: str = "async") -> Tally:
    """Run the seeds in this process."""
    gc.disable()
    gc.freeze()  # Exclude the imported modules from the collection after each seed.
    tally = Tally()
    for seed in seeds:
        run = random_run(seed, minutes, faults, durability)
        simulation = run.simulation()
        began_ns = time.process_time_ns()
        try:
            simulation.create()
            simulation.run_with_faults(minutes * 60_000.0)
        except Exception as error:
            tally.failures.append(f"{type(error).__name__}: {error}\n  {run.command()}")
        report = simulation.report
        tally.cpu_seconds += (time.process_time_ns() - began_ns) / 1e9
        tally.seeds += 1
        tally.minutes += simulation.now_ms / 60_000
        tally.messages += report.messages
        tally.promotions += report.promotions
        tally.overlaps += report.overlaps
        tally.recovery_max_ms = max(tally.recovery_max_ms, report.recovery_ms)
        tally.faults += report.injected + Counter(report.datagrams)
        gc.collect()
    return tally


def soak(
    chunks: Iterable[range], minutes: float, faults: str, jobs: int, report: Path, durability: str = "async"
) -> Tally:
    """Run the chunks in `jobs` processes, appending a line for each to `report`."""
    total = Tally()
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("forkserver")) as pool, report.open("a") as out:
        pending = {pool.submit(play, seeds, minutes, faults, durability): seeds for seeds in chunks}
        for future in as_completed(pending):
            seeds = pending[future]
            try:
                tally = future.result()
            except BrokenProcessPool as error:
                tally = Tally(failures=[f"{error} in seeds {seeds.start} to {seeds.stop - 1}"])
            total.add(tally)
            lines = [f"seeds {seeds.start}-{seeds.stop - 1}: {tally.text()}", *tally.failures]
            out.write("\n".join(lines) + "\n")
            out.flush()
            for failure in tally.failures:
                print(failure, flush=True)
    return total


def main(arguments: list[str] | None = None) -> int:
    """Run the soak test, and return 1 if any seed failed."""
    parser = ArgumentParser(prog="python -m tests.simulator.soak", description="Simulate many clusters.")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=10_000)
    parser.add_argument("--minutes", type=float, default=10.0, help="virtual minutes for each seed")
    parser.add_argument("--jobs", type=int, default=2, help="processes")
    parser.add_argument("--faults", default="all")
    parser.add_argument("--durability", choices=["async", "sync"], default="async")
    parser.add_argument("--report", type=Path, default=Path("build/soak.txt"))
    options = parser.parse_args(arguments)
    parse(options.faults)
    options.report.parent.mkdir(parents=True, exist_ok=True)
    end = options.first + options.seeds
    chunks = [range(start, min(start + CHUNK_SEEDS, end)) for start in range(options.first, end, CHUNK_SEEDS)]
    total = soak(chunks, options.minutes, options.faults, options.jobs, options.report, options.durability)
    faults = ", ".join(f"{name} {count}" for name, count in sorted(total.faults.items()))
    print(f"{total.text()}\nfaults: {faults}\nreport: {options.report}")
    return 1 if total.failures else 0


if __name__ == "__main__":
    sys.exit(main())
