"""Run the differential test for a given time, with and without TLS and the C extension."""

import argparse
import random
import time
from collections import Counter
from contextlib import ExitStack

from .deployment import TIMEOUT_S, Cluster, Standalone
from .differences import ALLOWED
from .grammar import COMMANDS
from .runner import explore, sweep


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="seed of the first batch")
    parser.add_argument("--timeout", type=float, default=TIMEOUT_S, help="seconds to wait for a missing reply")
    parser.add_argument("--self-check", action="store_true", help="compare two standalone servers")
    options = parser.parse_args()
    counts = Counter({f"allowed: {area}": 0 for area in ALLOWED})
    seed, deadline = options.seed, time.monotonic() + options.minutes * 60
    try:
        while (remaining_s := deadline - time.monotonic()) > 0:
            tls, pure_python = bool(seed & 1), bool(seed & 2)
            print(f"--seed {seed}: {tls=}, {pure_python=}", flush=True)
            with ExitStack() as stack:
                oracle = Standalone(stack, pure_python=pure_python)
                subject = (Standalone if options.self_check else Cluster)(stack, tls=tls, pure_python=pure_python)
                sweep(oracle, subject, counts, random_seed=seed, examples=2)
                explore(oracle, subject, counts, random_seed=seed, duration_s=remaining_s, timeout_s=options.timeout)
            seed += 1
    finally:
        counts[f"distinct commands, of {len(COMMANDS)}"] = sum(f"command {name}" in counts for name in COMMANDS)
        for name, count in sorted(counts.items()):
            if not name.startswith("command "):
                print(f"{count:>10,} {name}")


if __name__ == "__main__":
    main()
