"""Kill a node with `appendfsync always` at random times, and count the acknowledged writes that it loses.

python -m tests.chaos.aof_kills --rounds 1000 [--power-cut] [--appendfsync no]
"""

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

from tests.support.power_cut import cut_power, node_command
from tests.support.processes import ServerProcess, wait_until

from .aof_load import Load

RUN_MAX_S = 0.4
"""The longest time between a node's first acknowledged write and its kill."""

KEY_DELAY_US = "500"
"""A per-key delay in rewrites, so that kills land during them."""

REPORT_ROUNDS = 10


def kill_rounds(
    directory: Path, rounds: int, random: Random, *, power_cut: bool, rewrites: bool = True, appendfsync: str = "always"
) -> Iterator[tuple[int, int]]:
    """Return (steps acknowledged, steps lost) for each kill. With `power_cut`, the page cache is lost too."""
    data, kept = directory.resolve() / "data", directory.resolve() / "kept"
    data.mkdir()
    options = {"dir": str(data), "appendonly": "yes", "appendfsync": appendfsync, "rdb_key_save_delay": KEY_DELAY_US}
    command = node_command(kept) if power_cut else [sys.executable, "-m", "pyredis_cluster.node"]
    node, load = ServerProcess(command, directory, options), Load(random, rewrites=rewrites)
    try:
        for _ in range(rounds):
            acknowledged = _kill_under_load(node, load, random.uniform(0, RUN_MAX_S))
            if power_cut:
                cut_power(data, kept)
            node.start()
            yield acknowledged, load.lost(node.port)
    finally:
        node.stop()


def _kill_under_load(node: ServerProcess, load: Load, after_s: float) -> int:
    """Return the number of acknowledged steps."""
    before = load.acknowledged
    threads = load.start(node.port)
    wait_until(lambda: load.acknowledged > before, "a write is acknowledged")
    time.sleep(after_s)
    node.kill()
    for thread in threads:
        thread.join()
    return load.acknowledged - before


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.aof_kills", description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--power-cut", action="store_true", help="what was not fsynced is lost, too")
    parser.add_argument("--appendfsync", default="always", choices=("always", "everysec", "no"))
    parser.add_argument("--seed", type=int, default=1, help="of the load and of the moments")
    options = parser.parse_args()
    acknowledged = lost = 0
    directory = Path(tempfile.mkdtemp(prefix="aof-kills-"))
    print(f"in {directory}, which stays there if anything is wrong", flush=True)
    rounds = kill_rounds(
        directory, options.rounds, Random(options.seed), power_cut=options.power_cut, appendfsync=options.appendfsync
    )
    for number, (more, missing) in enumerate(rounds, 1):
        acknowledged, lost = acknowledged + more, lost + missing
        if missing or number % REPORT_ROUNDS == 0 or number == options.rounds:
            print(f"{number} kills, {acknowledged} steps acknowledged, {lost} lost", flush=True)
    if not lost:
        shutil.rmtree(directory)
    sys.exit(lost > 0)


if __name__ == "__main__":
    main()
